//! Many processes of one host on a ZooKeeper server with stock limits: how many succeed, and on how many connections.

use std::io::{BufRead, BufReader, Read};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use leasehold_core::{Settings, Wait};
use leasehold_testkit::Proc;
use leasehold_testkit::zk::{ZkOptions, ZkServer};

use crate::beside::Effort;
use crate::memory::{Failure, runtime};
use crate::place::Opened;
use crate::report::{Report, Target};

/// First argument of a process that takes part.
const PEER: &str = "--zk-connections-peer";
const WAITERS: usize = 100;
const JOBS: usize = 50;
/// The stock `maxClientCnxns`.
const LIMIT: usize = 60;
const PATIENCE: Duration = Duration::from_secs(120);
/// Between two starts.
const STAGGER: Duration = Duration::from_millis(20);

/// Takes part if this process was started for it: waits for a name, and holds it until its input ends.
pub fn take_part() -> Option<Result<(), Failure>> {
    let [flag, url, name] = std::env::args().skip(1).collect::<Vec<_>>().try_into().ok()?;
    let holding = async {
        let leases = Opened::open(&url).await?;
        let (name, settings) = (name.parse()?, Settings::new());
        let waits = |_: &_| println!("waiting");
        let lease = leases.client().acquire_observed(&name, &settings, Wait::AtMost(PATIENCE), waits).await?;
        println!("holding");
        std::io::stdin().read_to_end(&mut Vec::new())?;
        lease.check()?;
        lease.release().await?;
        Ok(())
    };
    (flag == PEER).then(|| runtime()?.block_on(holding))
}

/// Starts a process for each name, and returns when each holds or waits, or has failed.
fn start(url: &str, names: impl Iterator<Item = String>) -> Result<Vec<Proc>, Failure> {
    let mut peers = Vec::new();
    for name in names {
        let mut command = Command::new(std::env::current_exe()?);
        peers.push(Proc::spawn(
            command.args([PEER, url, &name]).stdin(Stdio::piped()).stdout(Stdio::piped()),
        )?);
        std::thread::sleep(STAGGER);
    }
    for peer in &mut peers {
        BufReader::new(peer.child_mut().stdout.as_mut().ok_or("no output")?).read_line(&mut String::new())?;
    }
    Ok(peers)
}

/// Lets the processes end, and counts those that succeed.
fn finish(mut peers: Vec<Proc>) -> f64 {
    peers.iter_mut().for_each(|peer| drop(peer.child_mut().stdin.take()));
    peers.iter_mut().map(|peer| f64::from(u8::from(peer.wait(PATIENCE * 2, "it gives up").success()))).sum()
}

/// Established connections to the server, from the kernel's table: asking the server would take one.
fn connections(server: &ZkServer) -> usize {
    let peer = format!(":{:04X}", server.addr().port());
    let is_open = |line: &&str| {
        let mut fields = line.split_ascii_whitespace().skip(2);
        fields.next().is_some_and(|remote| remote.ends_with(&peer)) && fields.next() == Some("01")
    };
    std::fs::read_to_string("/proc/net/tcp").unwrap_or_default().lines().filter(is_open).count()
}

/// Runs `work`, and returns the most connections that a sample every 20 ms saw meanwhile.
fn peak(server: &ZkServer, work: impl FnOnce() -> Result<(), Failure>) -> Result<f64, Failure> {
    /// Also after a panic.
    struct Stop<'a>(&'a AtomicBool);
    impl Drop for Stop<'_> {
        fn drop(&mut self) {
            self.0.store(true, Ordering::Relaxed);
        }
    }
    let is_done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let sampling = scope.spawn(|| {
            let mut most = 0;
            while !is_done.load(Ordering::Relaxed) {
                most = most.max(connections(server));
                std::thread::sleep(Duration::from_millis(20));
            }
            most
        });
        let stop = Stop(&is_done);
        work()?;
        drop(stop);
        Ok(sampling.join().map_err(|_| "the sampler panicked")? as f64)
    })
}

/// Measures both loads.
///
/// # Errors
/// The server's, or when no process can be started.
pub fn measure(report: &mut Report, _: Effort) -> Result<(), Failure> {
    let server = ZkOptions::stock().line(format!("maxClientCnxns={LIMIT}")).on_disk(true).start()?;
    let url = format!("zk://{}/bench?connect_timeout=20s", server.addr());
    let one = |name: &str| start(&url, std::iter::once(name.to_owned()));
    finish(one("warm")?);

    let at = format!("zk, {WAITERS} waiting processes");
    let most = peak(&server, || {
        let holder = one("queue")?;
        let waiters = start(&url, std::iter::repeat_n("queue".to_owned(), WAITERS))?;
        let served = finish(one("other")?) + finish(holder);
        report.check(
            format!("{at}: the holder and another client succeed"),
            served,
            "clients",
            Target::AtLeast(2.0),
        );
        let began = Instant::now();
        report.check(format!("{at}: finished"), finish(waiters), "clients", Target::AtLeast(WAITERS as f64));
        report.note(format!("{at}: the last one finishes after"), began.elapsed().as_secs_f64(), "s");
        Ok(())
    })?;
    report.check(format!("{at}: peak connections"), most, "connections", Target::AtMost(LIMIT as f64));

    let at = format!("zk, {JOBS} holding processes");
    let most = peak(&server, || {
        let jobs = start(&url, (0..JOBS).map(|n| format!("job{n}")))?;
        report.check(
            format!("{at}: connections"),
            connections(&server) as f64,
            "connections",
            Target::AtMost(JOBS as f64),
        );
        report.check(format!("{at}: held at once"), finish(jobs), "clients", Target::AtLeast(JOBS as f64));
        Ok(())
    })?;
    report.check(format!("{at}: peak connections"), most, "connections", Target::AtMost(LIMIT as f64));
    Ok(())
}
