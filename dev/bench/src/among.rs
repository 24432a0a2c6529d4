//! One name among many processes that know nothing of each other but the store.
//!
//! 1. Each process opens the store, says so, and waits for a word.
//! 2. All get it at once. From then on each acquires the name, holds it for `HOLD`, and releases it.
//! 3. Each prints how long it waited for every grant, and how often it was refused meanwhile. Whoever is woken for nothing
//!    is refused once more.

use std::io::{BufRead, BufReader, Write};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use leasehold_core::{LeaseName, Settings, Wait};
use leasehold_testkit::Proc;

use crate::memory::{Failure, runtime};
use crate::place::Opened;

/// First argument of each process.
const PEER: &str = "--among-peer";
/// How long each holds the name.
const HOLD: Duration = Duration::from_millis(1);
/// Longer than all the others take.
const PATIENCE: Duration = Duration::from_secs(120);

/// How it went.
#[derive(Debug)]
pub struct Among {
    /// From the word until the last process had its last grant.
    pub took: Duration,
    /// For each grant, in ms.
    pub waited_ms: Vec<f64>,
    /// Tries that were refused, for all grants together.
    pub refused: u64,
}

/// One of the processes.
#[derive(Debug)]
pub struct Peer {
    url: String,
    rounds: usize,
}

impl Peer {
    /// The peer that the arguments of this process ask for, if they do.
    pub fn from_args() -> Option<Self> {
        let mut args = std::env::args().skip(1);
        (args.next()? == PEER).then_some(())?;
        Some(Peer { url: args.next()?, rounds: args.next()?.parse().ok()? })
    }

    /// Takes part.
    ///
    /// # Errors
    /// The store's.
    pub fn run(&self) -> Result<(), Failure> {
        let name: LeaseName = "bench/among".parse()?;
        runtime()?.block_on(async {
            let leases = Opened::open(&self.url).await?;
            println!("ready");
            std::io::stdin().read_line(&mut String::new())?;
            let mut waited = Vec::with_capacity(self.rounds);
            for _ in 0..self.rounds {
                let (asked, mut refused) = (Instant::now(), 0u32);
                let (settings, wait) = (Settings::new(), Wait::AtMost(PATIENCE));
                let acquiring = leases.client().acquire_observed(&name, &settings, wait, |_| refused += 1);
                let lease = acquiring.await?;
                waited.push((asked.elapsed(), refused));
                tokio::time::sleep(HOLD).await;
                lease.release().await?;
            }
            for (waited, refused) in waited {
                println!("{} {refused}", waited.as_secs_f64() * 1_000.0);
            }
            Ok(())
        })
    }
}

/// Hands one name of the store that `url` names around among `count` processes, `rounds` times to each.
///
/// # Errors
/// The store's, or a process's.
pub fn processes(url: &str, count: usize, rounds: usize) -> Result<Among, Failure> {
    let mut peers = Vec::with_capacity(count);
    for _ in 0..count {
        let mut command = Command::new(std::env::current_exe()?);
        command.arg(PEER).arg(url).arg(rounds.to_string()).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut peer = Proc::spawn(&mut command)?;
        let output = peer.child_mut().stdout.take().ok_or("the peer's output is piped")?;
        peers.push((peer, BufReader::new(output).lines()));
    }
    for (_, said) in &mut peers {
        match said.next().transpose()?.as_deref() {
            Some("ready") => {}
            other => return Err(format!("a process did not open the store: {other:?}").into()),
        }
    }
    let began = Instant::now();
    for (peer, _) in &mut peers {
        peer.child_mut().stdin.take().ok_or("the peer's input is piped")?.write_all(b"go\n")?;
    }
    let (mut waited_ms, mut refused) = (Vec::with_capacity(count * rounds), 0);
    for (_, said) in &mut peers {
        for line in said {
            let line = line?;
            let (waited, tries) = line.split_once(' ').ok_or_else(|| format!("a process said {line:?}"))?;
            waited_ms.push(waited.parse()?);
            refused += tries.parse::<u64>()?;
        }
    }
    let took = began.elapsed();
    for (peer, _) in &mut peers {
        let status = peer.wait(PATIENCE, "it had all its grants");
        if !status.success() {
            return Err(format!("one of {count} processes failed ({status})").into());
        }
    }
    if waited_ms.len() == count * rounds {
        Ok(Among { took, waited_ms, refused })
    } else {
        Err("grants are missing".into())
    }
}
