//! An example of a third-party backend, which keeps leases in a directory.
//!
//! ```sh
//! cargo run -p leasehold-conformance --example dir_backend -- /tmp/leases
//! ```
//!
//! The program holds a lease for two seconds; run two at once to see one wait. `tests/dir` runs the suite on the backend.

mod backend;

use std::time::Duration;

use backend::DirBackend;
use leasehold_core::{LeaseClient, Settings, Wait, Watchdog};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let dir = std::env::args().nth(1).ok_or("usage: dir_backend DIRECTORY")?;
    let watchdog = Watchdog::start()?;
    let client = LeaseClient::new(DirBackend::open(dir, watchdog.context())?, &watchdog);
    let name = "example".parse()?;
    let lease = client.acquire(&name, &Settings::new(), Wait::AtMost(Duration::from_secs(60))).await?;
    println!("held with token {}", lease.token());
    lease.run(tokio::time::sleep(Duration::from_secs(2))).await?;
    lease.release().await?;
    client.shutdown(Duration::from_secs(1)).await;
    Ok(())
}
