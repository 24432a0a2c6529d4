//! Several real processes on one file.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use leasehold_core::{
    LeaseBackend, LeaseClient, LeaseState, LostCause, Settings, TryAcquire, Wait, Watchdog,
};
use leasehold_testkit::test_name;
use sqlx::Executor;

use crate::support::*;

fn settings(ttl: Duration) -> Settings {
    Settings::new().ttl(ttl)
}

async fn client(path: &Path) -> (Watchdog, LeaseClient) {
    let watchdog = Watchdog::start().expect("watchdog");
    let backend = connect(path.to_owned(), &watchdog).await;
    let client = LeaseClient::new(backend, &watchdog);
    (watchdog, client)
}

/// These tests measure times and start many processes: one after another.
static ONE_AT_A_TIME: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

const CYCLES: usize = 150;

/// Plays the other process.
#[test]
#[ignore = "a part that other tests of this file start as a process"]
fn child() {
    let path = PathBuf::from(std::env::var(FILE).expect("a file"));
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().expect("runtime");
    runtime.block_on(async {
        match std::env::var(ROLE).expect("a role").as_str() {
            "count" => count(&path).await,
            "create" => {
                let (_watchdog, client) = client(&path).await;
                let own = name(&format!("process/{}", std::process::id()));
                assert!(matches!(
                    client.try_acquire(&own, &settings(TTL)).await.expect("answers"),
                    TryAcquire::Granted(_)
                ));
                println!("created");
            }
            "obey" => obey(&path).await,
            "churn" => {
                let (_watchdog, client) = client(&path).await;
                println!("ready");
                for n in 0..u64::MAX {
                    let lease =
                        client.acquire(&name("n"), &settings(KILL_TTL), Wait::Forever).await.expect("held");
                    tokio::time::sleep(Duration::from_micros(n % 7 * 900)).await;
                    lease.release_grant().await.expect("released");
                }
            }
            "block" => {
                // What a careless program does: it holds the write lock 3 s at a time.
                let mut raw = raw(path).await;
                println!("ready");
                for _ in 0..3 {
                    raw.execute("BEGIN EXCLUSIVE").await.expect("locked");
                    tokio::time::sleep(Duration::from_secs(3)).await;
                    raw.execute("COMMIT").await.expect("unlocked");
                    tokio::time::sleep(Duration::from_millis(200)).await;
                }
            }
            "block long" => {
                let mut raw = raw(path).await;
                raw.execute("BEGIN EXCLUSIVE").await.expect("locked");
                println!("ready");
                tokio::time::sleep(Duration::from_secs(5)).await;
                raw.execute("COMMIT").await.expect("unlocked");
            }
            role => panic!("no role {role}"),
        }
    });
}

/// Measures how late the machine wakes a thread. A bound on the product's own delay does not count that time.
struct Machine(Arc<AtomicBool>, std::thread::JoinHandle<Duration>);

impl Machine {
    fn watch() -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = Arc::clone(&stop);
        let thread = std::thread::spawn(move || {
            let mut longest = Duration::ZERO;
            while !stopped.load(Ordering::Relaxed) {
                let before = Instant::now();
                std::thread::sleep(Duration::from_millis(5));
                longest = longest.max(before.elapsed().saturating_sub(Duration::from_millis(5)));
            }
            longest
        });
        Machine(stop, thread)
    }

    fn longest_stall(self) -> Duration {
        self.0.store(true, Ordering::Relaxed);
        self.1.join().expect("it only sleeps")
    }
}

/// Adds one to a number in a file, many times, under the lease.
async fn count(path: &Path) {
    let (_watchdog, client) = client(path).await;
    let number = path.with_extension("count");
    for _ in 0..CYCLES {
        let lease = client
            .acquire(&name("counter"), &settings(TTL), Wait::AtMost(Duration::from_secs(60)))
            .await
            .expect("held");
        let seen: u64 = fs::read_to_string(&number).expect("there").trim().parse().expect("a number");
        let mut tokens =
            fs::OpenOptions::new().append(true).open(path.with_extension("tokens")).expect("there");
        writeln!(tokens, "{}", lease.token()).expect("written");
        fs::write(&number, (seen + 1).to_string()).expect("written");
        lease.check().expect("still held");
        lease.release().await.expect("released");
    }
    println!("counted");
}

/// B03: a counter that only the lease protects is exact, and tokens strictly increase in the order of grants.
#[tokio::test]
async fn four_processes_count_exactly() {
    let _turn = ONE_AT_A_TIME.lock().await;
    const PROCESSES: usize = 4;
    let fixture = Fixture::new().await;
    fs::write(fixture.path().with_extension("count"), "0").expect("made");
    fs::write(fixture.path().with_extension("tokens"), "").expect("made");
    let started = Instant::now();
    let children: Vec<_> = (0..PROCESSES)
        .map(|_| in_role(test_name!("child"), "count", &fixture.path()).spawn().expect("started"))
        .collect();
    for child in children {
        let output = child.wait_with_output().expect("ended");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stdout));
    }
    let counted = fs::read_to_string(fixture.path().with_extension("count")).expect("there");
    let tokens = fs::read_to_string(fixture.path().with_extension("tokens")).expect("there");
    let tokens: Vec<u64> = tokens.lines().map(|line| line.parse().expect("a token")).collect();
    let took = started.elapsed();
    println!(
        "{counted} cycles of {PROCESSES} processes in {took:?}, {:?} a cycle",
        took / (4 * CYCLES as u32)
    );
    assert_eq!(counted, (PROCESSES * CYCLES).to_string());
    assert_eq!(tokens.len(), PROCESSES * CYCLES);
    assert!(tokens.windows(2).all(|pair| pair[0] < pair[1]), "{tokens:?}");
}

/// Many processes start at once on a file that is not there yet.
#[tokio::test]
async fn processes_that_create_the_file_together_all_succeed() {
    let _turn = ONE_AT_A_TIME.lock().await;
    for _ in 0..3 {
        let dir = tempfile::tempdir().expect("dir");
        let path = dir.path().join("made/together/leases.db");
        let children: Vec<_> =
            (0..8).map(|_| in_role(test_name!("child"), "create", &path).spawn().expect("started")).collect();
        for child in children {
            let output = child.wait_with_output().expect("ended");
            assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stdout));
        }
        let held: i64 = sqlx::query_scalar("SELECT count(*) FROM leasehold_leases")
            .fetch_one(&mut raw(path).await)
            .await
            .expect("count");
        assert_eq!(held, 8);
    }
}

/// Takes and gives the name as it is told to on standard input.
async fn obey(path: &Path) {
    let (_watchdog, client) = client(path).await;
    let mut lease = None;
    println!("ready");
    let mut line = String::new();
    while std::io::stdin().read_line(&mut line).expect("a line") > 0 {
        match std::mem::take(&mut line).trim() {
            "take" => {
                let taken = client.acquire(&name("n"), &settings(TTL), Wait::Forever).await.expect("held");
                lease = Some(taken);
                println!("taken");
            }
            "give" => {
                let at = now().as_nanos();
                lease.take().expect("taken before").release().await.expect("released");
                println!("gave {at}");
            }
            other => panic!("told {other}"),
        }
    }
}

/// A waiter learns of a release in another process from the watch on the file, long before it would look by
/// itself: after half a second of waiting its looks are more than 100 ms apart.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_release_in_another_process_wakes_promptly() {
    let _turn = ONE_AT_A_TIME.lock().await;
    const ROUNDS: usize = 11;
    let fixture = Fixture::new().await;
    let client = LeaseClient::new(fixture.backend.clone(), &fixture.watchdog);
    let mut other = Killed(
        in_role(test_name!("child"), "obey", &fixture.path()).stdin(Stdio::piped()).spawn().expect("started"),
    );
    let mut tell = other.0.stdin.take().expect("piped");
    let mut answers = BufReader::new(other.0.stdout.take().expect("piped")).lines();
    let mut answer = |word: &str| loop {
        let line = answers.next().expect("alive").expect("a line");
        if let Some((_, rest)) = line.split_once(word) {
            return rest.trim().to_owned();
        }
    };
    answer("ready");
    let mut took = Vec::new();
    for _ in 0..ROUNDS {
        writeln!(tell, "take").expect("told");
        answer("taken");
        let waiting = client.clone();
        let waiting = tokio::spawn(async move {
            let lease = waiting.acquire(&name("n"), &settings(TTL), Wait::Forever).await.expect("held");
            (now().as_nanos(), lease)
        });
        // Long enough for the pauses between looks to grow; nothing else tells how far they are.
        tokio::time::sleep(Duration::from_millis(500)).await;
        let machine = Machine::watch();
        writeln!(tell, "give").expect("told");
        let gave: u64 = answer("gave ").parse().expect("nanoseconds");
        let (got, lease) = waiting.await.expect("joined");
        took.push(Duration::from_nanos(got.saturating_sub(gave)).saturating_sub(machine.longest_stall()));
        lease.release().await.expect("released");
    }
    took.sort();
    println!("from the call of release in one process to the grant in another: {took:?}");
    // Both commits, the release's and the grant's, are in it: a busy disk may hold up a round or two.
    assert!(took[ROUNDS * 3 / 4] < Duration::from_millis(70), "three quarters of them: {took:?}");
}

const KILL_TTL: Duration = Duration::from_millis(600);

/// B51: a holder that is killed at any point blocks the name no longer than its ttl.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_killed_holder_blocks_for_one_ttl_at_most() {
    let _turn = ONE_AT_A_TIME.lock().await;
    const KILLS: u64 = 14;
    let fixture = Fixture::new().await;
    let client = LeaseClient::new(fixture.backend.clone(), &fixture.watchdog);
    let (mut held_when_killed, mut last) = (0, token(1));
    for n in 0..KILLS {
        let mut holder =
            Killed(in_role(test_name!("child"), "churn", &fixture.path()).spawn().expect("started"));
        let mut lines = BufReader::new(holder.0.stdout.take().expect("piped")).lines();
        while !lines.next().expect("alive").expect("a line").contains("ready") {}
        tokio::time::sleep(Duration::from_micros(20_000 + n * 1_373 % 17_000)).await;
        holder.0.kill().expect("killed");
        holder.0.wait().expect("reaped");
        // By the store's own clock. How soon a waiter wakes after an expiry is a case of the conformance suite.
        let left = fixture.backend.inspect(&name("n")).await.expect("answered").free_in;
        assert!(left <= Some(KILL_TTL), "kill {n}: taken for {left:?}");
        held_when_killed += u32::from(left.is_some());
        let lease = client.acquire(&name("n"), &settings(TTL), Wait::AtMost(TTL)).await.expect("held");
        assert!(lease.token() > last);
        last = lease.token();
        lease.release().await.expect("released");
    }
    println!("{KILLS} kills, {held_when_killed} of them while the name was held");
    assert!(held_when_killed > 0, "the danger was there");
    let endless: i64 = sqlx::query_scalar("SELECT count(*) FROM leasehold_leases WHERE expires_us IS NULL")
        .fetch_one(&mut fixture.raw().await)
        .await
        .expect("count");
    assert_eq!(endless, 0);
}

/// Ticks every 10 ms on this runtime until it is stopped; the longest time between two ticks, less the machine's stall.
fn ticker() -> (tokio::sync::oneshot::Sender<()>, tokio::task::JoinHandle<Duration>) {
    let (stop, mut stopped) = tokio::sync::oneshot::channel();
    let ticking = tokio::spawn(async move {
        let (mut longest, mut last) = (Duration::ZERO, Instant::now());
        let machine = Machine::watch();
        let mut ticks = tokio::time::interval(Duration::from_millis(10));
        loop {
            tokio::select! {
                _ = &mut stopped => return longest.saturating_sub(machine.longest_stall()),
                _ = ticks.tick() => {
                    longest = longest.max(last.elapsed());
                    last = Instant::now();
                }
            }
        }
    });
    (stop, ticking)
}

/// B29: the write lock is taken 3 s at a time, with gaps between; a lease of 4 s lives only if it is renewed in each gap.
#[tokio::test]
async fn a_lease_outlives_repeated_long_transactions_of_others() {
    let _turn = ONE_AT_A_TIME.lock().await;
    let fixture = Fixture::new().await;
    let client = LeaseClient::new(fixture.backend.clone(), &fixture.watchdog);
    let (stop, ticking) = ticker();
    let TryAcquire::Granted(lease) =
        client.try_acquire(&name("n"), &settings(Duration::from_secs(4))).await.expect("answers")
    else {
        panic!("held")
    };
    let started = Instant::now();
    let child = in_role(test_name!("child"), "block", &fixture.path()).spawn().expect("started");
    let mut blocker = tokio::task::spawn_blocking(move || child.wait_with_output());
    let mut at_risk = 0;
    let mut states = lease.states();
    loop {
        tokio::select! {
            output = &mut blocker => break assert!(output.expect("joined").expect("ended").status.success()),
            over = lease.lost() => panic!("lost after {:?}: {over:?}", started.elapsed()),
            changed = states.changed() => {
                changed.expect("the lease is there");
                at_risk += u32::from(matches!(*states.borrow_and_update(), LeaseState::AtRisk { .. }));
            }
        }
    }
    assert!(lease.check().is_ok(), "lost at the end");
    stop.send(()).expect("ticking");
    let longest = ticking.await.expect("joined");
    println!("held through {:?} of it, {at_risk} times at risk, longest tick {longest:?}", started.elapsed());
    assert!(started.elapsed() > Duration::from_secs(9), "it was blocked for long enough");
    assert!(longest < Duration::from_millis(110), "the runtime was blocked for {longest:?}");
    lease.release().await.expect("released");
}

/// B29: the write lock is taken for 5 s; a lease of 2 s ends on time, and the runtime goes on.
#[tokio::test]
async fn a_lease_is_lost_on_time_when_the_file_stays_locked() {
    let _turn = ONE_AT_A_TIME.lock().await;
    let ttl = Duration::from_secs(2);
    let fixture = Fixture::new().await;
    let client = LeaseClient::new(fixture.backend.clone(), &fixture.watchdog);
    let (stop, ticking) = ticker();
    let TryAcquire::Granted(lease) = client.try_acquire(&name("n"), &settings(ttl)).await.expect("answers")
    else {
        panic!("held")
    };
    let mut blocker =
        Killed(in_role(test_name!("child"), "block long", &fixture.path()).spawn().expect("started"));
    // The deadline moves with each renewal that gets through before the lock is taken.
    let mut deadline = lease.valid_until().expect("held");
    let machine = Machine::watch();
    let over = loop {
        tokio::select! {
            over = lease.lost() => break over,
            () = tokio::time::sleep(Duration::from_millis(20)) => deadline = lease.valid_until().unwrap_or(deadline),
        }
    };
    let told = now();
    println!("{over}: told {:?} after the deadline", told.since(deadline));
    assert!(matches!(over.state, LeaseState::Lost(LostCause::Expired)), "{over:?}");
    let late = told.since(deadline).saturating_sub(machine.longest_stall());
    assert!(late < Duration::from_millis(200), "{late:?} late");
    assert!(lease.check().is_err());
    assert!(blocker.0.try_wait().expect("asked").is_none(), "it was lost while the file was locked");
    stop.send(()).expect("ticking");
    let longest = ticking.await.expect("joined");
    println!("longest tick {longest:?}");
    assert!(longest < Duration::from_millis(110), "the runtime was blocked for {longest:?}");
}
