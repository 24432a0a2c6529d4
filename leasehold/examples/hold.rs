//! Holds a lock without an async runtime until its input ends, and keeps printing its process ID and token.
//! It exits with 76 if the lease is lost. The last argument is the TTL in seconds.
//!
//! ```sh
//! cargo run -p leasehold --example hold -- sqlite:///tmp/leases.db job 3   # in two terminals; Ctrl-D releases
//! ```

use std::process::ExitCode;
use std::time::Duration;
use std::{io, process, thread};

fn main() -> Result<ExitCode, Box<dyn std::error::Error>> {
    let args: Vec<_> = std::env::args().skip(1).collect();
    let [url, name, ttl] = &args[..] else {
        return Err("usage: hold STORE_URL NAME TTL".into());
    };
    let ttl = Duration::try_from_secs_f64(ttl.parse()?)?;
    let client = leasehold::blocking::client(url)?;
    let lease = client.lock(name).ttl(ttl).acquire()?;

    let input = thread::spawn(|| io::copy(&mut io::stdin(), &mut io::sink()));
    while !input.is_finished() && lease.check().is_ok() {
        println!("{} {}", process::id(), lease.token());
        thread::sleep(Duration::from_millis(20));
    }
    Ok(if lease.complete().is_ok() { ExitCode::SUCCESS } else { ExitCode::from(76) })
}
