//! An ensemble of three: its leader is killed, frozen and made to move, a member fails or lags, the majority is gone.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use leasehold_core::{Attempt, Lease, LeaseAdmin, LeaseBackend, RenewAnswer, Settings, TryAcquire};
use leasehold_testkit::zk::{ZkEnsemble, ZkOptions, ZkServer};
use leasehold_zk::{ZkBackend, ZkConfig};

use crate::support::*;

/// Each test has three servers: those of several tests at once are too many for a small machine.
static ONE_AT_A_TIME: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

/// The ttl of what is held while something happens to the leader.
const LONG: Duration = Duration::from_secs(6);
/// Leases of each process.
const LEASES: usize = 10;
/// Each connects to any member: so many miss the leader once in a hundred thousand runs.
const PROCESSES_MAX: usize = 30;

fn settings(addrs: &[SocketAddr]) -> ZkConfig {
    let mut config = config(addrs[0]);
    config.endpoints = addrs.iter().copied().map(endpoint).collect();
    config.tick = ZkOptions::TICK;
    config
}

/// Whether a session that keeps this process's names is connected to this member.
fn is_at(process: &Rival, ensemble: &ZkEnsemble, member: usize) -> bool {
    let connected = ensemble.servers()[member].ask("cons").expect("it answers");
    let ours = process.backend.sessions();
    ours.iter().any(|session| connected.contains(&format!("sid=0x{:x}", session.id().0)))
}

/// What became of leases that were held while something was done to the leader.
#[derive(Debug)]
#[allow(dead_code, reason = "shown")]
struct Held {
    leases: usize,
    lost: usize,
    /// How long nobody could be granted anything.
    away: Duration,
}

/// Holds leases over all members while `strike` is done to the leader, until each was renewed afterwards or is lost.
async fn hold_while(strike: impl FnOnce(&ZkEnsemble, usize)) -> Held {
    let ensemble = ZkOptions::new().start_ensemble().expect(NEEDS);
    let leader = ensemble.leader();
    let (mut processes, mut leases): (Vec<Rival>, Vec<Lease>) = (Vec::new(), Vec::new());
    // Some are connected to the leader, and some are not.
    let mixed = |processes: &[Rival]| {
        let at = processes.iter().filter(|process| is_at(process, &ensemble, leader)).count();
        at > 0 && at < processes.len()
    };
    while !mixed(&processes) {
        assert!(processes.len() < PROCESSES_MAX, "nobody is connected to the leader, or everybody");
        let process = Rival::with(settings(&ensemble.addrs())).await;
        for n in 0..LEASES {
            let name = name(&format!("{}/{n}", processes.len()));
            match process.client.try_acquire(&name, &Settings::new().ttl(LONG)).await.expect("acquire") {
                TryAcquire::Granted(lease) => leases.push(lease),
                TryAcquire::Held(seen) => panic!("{name} is held: {seen:?}"),
            }
        }
        processes.push(process);
    }
    let struck = now();
    strike(&ensemble, leader);
    let others: Vec<SocketAddr> = ensemble
        .servers()
        .iter()
        .enumerate()
        .filter(|(at, _)| *at != leader)
        .map(|(_, s)| s.addr())
        .collect();
    let rival = async || {
        let watchdog = leasehold_core::Watchdog::start().expect("a watchdog");
        let mut settings = settings(&others);
        settings.connect_timeout = ZkConfig::CONNECT_TIMEOUT;
        let backend = ZkBackend::connect(settings, watchdog.context()).await.ok()?;
        Some(Rival {
            client: leasehold_core::LeaseClient::new(backend.clone(), &watchdog),
            backend,
            watchdog,
        })
    };
    let (rival, _) = until("the others elect a leader", Duration::from_secs(30), rival).await;
    grant(&rival.backend, "other", TTL).await;
    let away = now().since(struck);
    // A deadline after this moment rests on a renewal that the new leader has answered.
    let proven = now() + LONG;
    let settled = async || {
        let is_settled = |lease: &Lease| lease.state().is_over() || lease.valid_until() > Some(proven);
        leases.iter().all(is_settled).then_some(())
    };
    until("each lease is renewed, or lost", LONG * 3, settled).await;
    let mut lost = 0;
    for lease in &leases {
        if lease.check().is_err() {
            lost += 1;
            println!("{}: {:?}", lease.name(), lease.state());
        } else {
            let seen = refusal(&rival.backend, lease.name().as_str(), LONG).await;
            assert_eq!(seen.holder.map(|holder| holder.token), Some(lease.token()));
        }
    }
    let held = Held { leases: leases.len(), lost, away };
    println!("{held:?}");
    held
}

/// The leader is started again, as for an update, and another one leads.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_moves_costs_no_lease() {
    let _alone = ONE_AT_A_TIME.lock().await;
    let held = hold_while(|ensemble, leader| {
        ensemble.servers()[leader].restart().expect("it starts again");
        println!("member {leader} led, now {} does", ensemble.leader());
    })
    .await;
    assert_eq!(held.lost, 0, "{held:?}");
}

/// The leader is killed, and stays away.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_killed_leader_costs_no_lease() {
    let _alone = ONE_AT_A_TIME.lock().await;
    let held = hold_while(|ensemble, leader| ensemble.servers()[leader].kill()).await;
    assert_eq!(held.lost, 0, "{held:?}");
}

/// The leader stands still: its clients have to find out by themselves.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_frozen_leader_costs_no_lease() {
    let _alone = ONE_AT_A_TIME.lock().await;
    let held = hold_while(|ensemble, leader| ensemble.servers()[leader].freeze()).await;
    assert_eq!(held.lost, 0, "{held:?}");
}

/// How long the session is that keeps this process's names, as the member tells that it is connected to.
fn session_timeout(process: &Rival, member: &ZkServer) -> Duration {
    let connected = member.ask("cons").expect("it answers");
    let mut shortest = Duration::MAX;
    for session in process.backend.sessions() {
        let id = format!("sid=0x{:x},", session.id().0);
        let line = connected.lines().find(|line| line.contains(&id)).expect("it is connected there");
        let (_, timeout) = line.split_once(",to=").expect("its timeout");
        let ms = timeout.split(',').next().and_then(|ms| ms.parse().ok()).expect("a number");
        // The other one keeps no names, and is as long as can be.
        shortest = shortest.min(Duration::from_millis(ms));
    }
    shortest
}

/// A follower answers a heartbeat, and fails before it has told the leader, which counts the session from an earlier sign of
/// life. Nobody else is granted the name before the holder's time is over (I1, I3).
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_that_fails_after_a_heartbeat_gives_no_name_away() {
    const HELD_FOR: Duration = Duration::from_secs(4);
    /// Shorter than between two pings of the client: nobody hears of it for so long.
    const SILENCE: Duration = Duration::from_millis(450);
    /// In some the leader hears of the heartbeat all the same.
    const SCENES_MAX: usize = 8;
    let _alone = ONE_AT_A_TIME.lock().await;
    // It is not given up while it stands still.
    let ensemble = ZkOptions::new().sync_limit(100).start_ensemble().expect(NEEDS);
    let rival = Rival::with(settings(&[ensemble.servers()[ensemble.leader()].addr()])).await;
    for scene in 0..SCENES_MAX {
        let follower = &ensemble.servers()[ensemble.follower()];
        let holder = Rival::with(settings(&[follower.addr()])).await;
        let text = format!("n{scene}");
        let held = grant(&holder.backend, &text, HELD_FOR).await;
        let session = session_timeout(&holder, follower);
        renew(&holder.backend, &held).await;
        // The time itself is meant: the leader counts from before it.
        tokio::time::sleep(SILENCE).await;
        let answer = renew(&holder.backend, &held).await;
        follower.freeze();
        let RenewAnswer::Renewed { anchor, ttl, .. } = answer else { panic!("{answer:?}") };
        let free = async || match try_attempt(&rival.backend, &request(&text, HELD_FOR)).await {
            Ok(Attempt::Granted(_)) => Some(now()),
            _ => None,
        };
        let (free, _) = until("the name is free", HELD_FOR * 4, free).await;
        follower.thaw();
        let end = anchor + ttl;
        assert!(free >= end, "two hold for {:?}", end.since(free));
        println!("free {:?} after the holder's end", free.since(end));
        if free < anchor + session {
            // The session was counted from before the heartbeat: that was the danger.
            return;
        }
    }
    panic!("the leader heard of each heartbeat");
}

/// A member that lags knows an earlier holder. Who asks there is told the present one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_lags_shows_no_earlier_holder() {
    const ROUNDS: usize = 20;
    let _alone = ONE_AT_A_TIME.lock().await;
    // It is not given up while it stands still.
    let ensemble = ZkOptions::new().sync_limit(100).start_ensemble().expect(NEEDS);
    let (follower, leader) =
        (&ensemble.servers()[ensemble.follower()], &ensemble.servers()[ensemble.leader()]);
    let (there, here) =
        (Rival::with(settings(&[follower.addr()])).await, Rival::with(settings(&[leader.addr()])).await);
    let operator = Operator::at(follower.addr()).await;
    let mut held = grant(&here.backend, "n", TTL).await;
    let (mut stale, mut rounds) = (0, 0);
    // Whether the thawed member reads the question or the change first is a race between its threads.
    while rounds < ROUNDS || (stale == 0 && rounds < 20 * ROUNDS) {
        rounds += 1;
        let before = operator.children(&dir("n")).await;
        follower.freeze();
        release(&here.backend, &held).await;
        held = grant(&here.backend, "n", TTL).await;
        // Both are asked while it stands still: it has their questions before it hears of the change.
        let plain = tokio::spawn({
            let client = operator.0.clone();
            async move { client.list_children(&dir("n")).await }
        });
        let backend = there.backend.clone();
        let asked = tokio::spawn(async move { backend.inspect(&name("n")).await });
        // Nobody tells when a question has arrived at a process that stands still. One that is late meets no earlier
        // holder, and is not counted.
        tokio::time::sleep(Duration::from_millis(50)).await;
        follower.thaw();
        stale += usize::from(plain.await.expect("no panic").expect("answered") == before);
        let seen = asked.await.expect("no panic").expect("answered");
        assert_eq!(seen.holder().map(|holder| holder.token), Some(held.token), "an earlier holder is shown");
    }
    println!("{stale} of {rounds} plain looks saw the earlier holder");
    assert!(stale > 0, "the member never lagged");
}

/// Without a majority nothing is granted, and every call ends in time.
#[tokio::test]
async fn no_majority_is_told_in_time() {
    let _alone = ONE_AT_A_TIME.lock().await;
    let ensemble = ZkOptions::new().start_ensemble().expect(NEEDS);
    let mut settings = settings(&ensemble.addrs());
    settings.op_timeout = Duration::from_millis(1_500);
    let rival = Rival::with(settings).await;
    let held = grant(&rival.backend, "n", TTL).await;
    let leader = ensemble.leader();
    for (at, server) in ensemble.servers().iter().enumerate() {
        if at != leader {
            server.kill();
        }
    }
    for _ in 0..3 {
        let started = Instant::now();
        match try_attempt(&rival.backend, &request("other", TTL)).await {
            Err(error) => assert!(error.is_retryable(), "{error}"),
            Ok(Attempt::Held(seen)) => panic!("nobody holds it: {seen:?}"),
            Ok(Attempt::Granted(grant)) => panic!("granted without a majority: {grant:?}"),
        }
        // A leader that has just lost its followers may not know it yet.
        let renewed = try_renew(&rival.backend, &held).await;
        assert!(renewed.is_err(), "renewed without a majority: {renewed:?}");
        assert!(started.elapsed() < Duration::from_secs(6), "after {:?}", started.elapsed());
    }
    assert!(rival.backend.probe().await.is_err());
    for (at, server) in ensemble.servers().iter().enumerate() {
        if at != leader {
            server.restart().expect("it starts");
        }
    }
    // What it holds is still its own.
    let (answer, _) =
        until("a renewal", Duration::from_secs(25), async || try_renew(&rival.backend, &held).await.ok())
            .await;
    anchor(&answer);
}
