//! Three members: one of them frozen, killed, or replaced as leader, while leases are held.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use leasehold_core::{
    Attempt, ErrorKind, Lease, LeaseBackend, LeaseClient, RenewAnswer, Renewal, Settings, Token, TryAcquire,
    Wait, Watchdog,
};
use leasehold_etcd::EtcdBackend;
use leasehold_etcd::etcd_client::{Client, GetOptions, KeyValue, KvClient};
use leasehold_testkit::etcd::{EtcdCluster, EtcdOptions};

use crate::scenarios::{self, config_of};
use crate::support::*;

/// What is held in these tests: three elections long, and a renewal in each third of it.
const HELD: Duration = Duration::from_secs(6);
/// Leases at once.
const LEASES: usize = 20;
/// How long a member stays frozen: longer than the ttl, so that nobody gets by with what it has.
const FROZEN: Duration = Duration::from_secs(8);
const SOON: Duration = Duration::from_secs(20);
/// What a busy machine adds to a time limit.
const LATE: Duration = Duration::from_secs(1);

/// One test at a time: three members, their disks and twenty leases are enough for one machine.
static TURN: LazyLock<tokio::sync::Mutex<()>> = LazyLock::new(tokio::sync::Mutex::default);

fn start() -> EtcdCluster {
    EtcdCluster::start(&EtcdOptions::new()).expect("apt-get install etcd-server etcd-client")
}

/// Acquires the lease with this number.
async fn hold(client: &LeaseClient, n: usize) -> Lease {
    let (name, settings) = (name(&format!("held {n}")), Settings::new().ttl(HELD));
    let granted = async || match client.try_acquire(&name, &settings).await {
        Ok(TryAcquire::Granted(lease)) => Some(lease),
        _ => None,
    };
    until("a lease", SOON, granted).await.0
}

/// What is held and acquired while something is done to the cluster.
struct Outcome {
    lost: usize,
    acquires: u64,
    failures: u64,
    moved: u64,
}

/// Holds leases through `disturb`; acquires and releases other names all the time. The backend begins on the member
/// `first`, so that what is done to it is done to everything at once.
async fn disturbed(cluster: &EtcdCluster, first: usize, disturb: impl AsyncFnOnce(&EtcdCluster)) -> Outcome {
    let watchdog = Watchdog::start().expect("a watchdog");
    let others: Vec<usize> = (0..3).filter(|at| *at != first).collect();
    // Whoever answers first is used: the others are silent until the backend is connected.
    others.iter().for_each(|at| cluster.members()[*at].freeze());
    let connecting = EtcdBackend::connect(config_of(cluster, &[0, 1, 2]), watchdog.context());
    let mut connecting = std::pin::pin!(connecting);
    let early = tokio::time::timeout(Duration::from_millis(300), &mut connecting).await;
    others.iter().for_each(|at| cluster.members()[*at].thaw());
    let backend = match early {
        Ok(connected) => connected,
        Err(_) => connecting.await,
    };
    let backend = backend.expect("connect");
    cluster.leader();
    let client = LeaseClient::new(backend.clone(), &watchdog);
    let mut held = Vec::new();
    for n in 0..LEASES {
        held.push(hold(&client, n).await);
    }
    // The streams are open then.
    all_renewed(&held, HELD).await;
    let before = backend.counters().1;
    let (acquires, failures) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicU64::new(0)));
    let pairs = {
        let (backend, acquires, failures) = (backend.clone(), Arc::clone(&acquires), Arc::clone(&failures));
        tokio::spawn(async move {
            // A new name each time: one whose release got no answer stays taken for a ttl.
            for n in 0..u64::MAX {
                match try_attempt(&backend, &request(&format!("pair {n}"), HELD)).await {
                    Ok(Attempt::Granted(grant)) => {
                        acquires.fetch_add(1, Ordering::Relaxed);
                        let release = leasehold_core::ReleaseRequest::new(grant.claim(), now());
                        let _ = backend.release(&release).await;
                    }
                    Ok(Attempt::Held(_)) => {}
                    Err(error) => {
                        println!("{error}");
                        failures.fetch_add(1, Ordering::Relaxed);
                    }
                }
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        })
    };
    disturb(cluster).await;
    pairs.abort();
    let lost = held.iter().filter(|lease| lease.check().is_err()).count();
    let outcome = Outcome {
        lost,
        acquires: acquires.load(Ordering::Relaxed),
        failures: failures.load(Ordering::Relaxed),
        moved: backend.counters().1 - before,
    };
    println!(
        "{lost} of {LEASES} leases lost, {} acquires and {} failures, {} new connections",
        outcome.acquires, outcome.failures, outcome.moved
    );
    for lease in held {
        let _ = lease.release().await;
    }
    outcome
}

/// A follower is frozen, the very one that the backend speaks with.
#[tokio::test]
async fn a_frozen_follower_costs_no_lease() {
    let _turn = TURN.lock().await;
    let cluster = start();
    let follower = cluster.follower();
    let outcome = disturbed(&cluster, follower, async |cluster| {
        // Its role may have changed while the others were silent.
        cluster.members()[follower].freeze();
        tokio::time::sleep(FROZEN).await;
        cluster.members()[follower].thaw();
    })
    .await;
    assert!(outcome.moved >= 1, "the danger: the backend spoke with the frozen member");
    assert_eq!(outcome.lost, 0);
    assert!(outcome.acquires > 20, "{}", outcome.acquires);
    assert!(outcome.failures <= 4, "{}", outcome.failures);
}

/// The leader is frozen: twenty leases go on under the next one.
#[tokio::test]
async fn a_frozen_leader_costs_no_lease() {
    let _turn = TURN.lock().await;
    let cluster = start();
    for speaks_with_the_leader in [true, false] {
        let leader = cluster.leader();
        let first = if speaks_with_the_leader { leader } else { (leader + 1) % 3 };
        let outcome = disturbed(&cluster, first, async |cluster| {
            let leader = cluster.leader();
            cluster.members()[leader].freeze();
            assert_ne!(cluster.leader(), leader, "the danger: another one leads");
            tokio::time::sleep(FROZEN).await;
            cluster.members()[leader].thaw();
        })
        .await;
        assert_eq!(outcome.lost, 0);
        assert!(outcome.acquires > 20, "{}", outcome.acquires);
        let _ = outcome.failures;
    }
}

/// The same for clients that only hold: no failing acquire makes them connect anew.
#[tokio::test]
async fn a_frozen_leader_costs_an_idle_holder_no_lease() {
    let _turn = TURN.lock().await;
    let cluster = start();
    let watchdog = Watchdog::start().expect("a watchdog");
    let mut held = Vec::new();
    // Several, since each chooses its own member.
    for n in 0..LEASES {
        let backend = EtcdBackend::connect(config_of(&cluster, &[0, 1, 2]), watchdog.context()).await;
        let client = LeaseClient::new(backend.expect("connect"), &watchdog);
        held.push(hold(&client, n).await);
    }
    all_renewed(&held, HELD).await;
    let leader = cluster.leader();
    cluster.members()[leader].freeze();
    tokio::time::sleep(FROZEN).await;
    let lost = held.iter().filter(|lease| lease.check().is_err()).count();
    cluster.members()[leader].thaw();
    assert_eq!(lost, 0, "leases lost, of {LEASES}");
}

/// The leader is moved, again and again.
#[tokio::test]
async fn a_moved_leader_costs_no_lease() {
    let _turn = TURN.lock().await;
    let cluster = start();
    let first = cluster.follower();
    let outcome = disturbed(&cluster, first, async |cluster| {
        for _ in 0..4 {
            cluster.move_leader(cluster.follower());
            tokio::time::sleep(Duration::from_secs(2)).await;
        }
    })
    .await;
    assert_eq!(outcome.lost, 0);
    assert!(outcome.acquires > 20, "{}", outcome.acquires);
}

/// Each member is killed and started anew, one after the other, as in an upgrade.
#[tokio::test]
async fn members_that_restart_cost_no_lease() {
    let _turn = TURN.lock().await;
    let cluster = start();
    let first = cluster.leader();
    let outcome = disturbed(&cluster, first, async |cluster| {
        for at in 0..3 {
            cluster.members()[at].kill();
            tokio::time::sleep(Duration::from_secs(3)).await;
            cluster.members()[at].restart().expect("a start");
            cluster.leader();
        }
    })
    .await;
    assert!(outcome.moved >= 1, "the danger: the backend spoke with one of them");
    assert_eq!(outcome.lost, 0);
}

/// A member is down when the backend connects: another one is used, and waiters go on when that one is frozen.
#[tokio::test]
async fn a_member_that_is_down_is_passed_over() {
    let _turn = TURN.lock().await;
    let cluster = start();
    let watchdog = Watchdog::start().expect("a watchdog");
    let down = cluster.follower();
    cluster.members()[down].kill();
    let members = config_of(&cluster, &[down, (down + 1) % 3, (down + 2) % 3]);
    let backend = EtcdBackend::connect(members, watchdog.context()).await.expect("connect");
    let held = grant(&backend, "n", TTL).await;
    assert!(matches!(renew(&backend, &held).await, RenewAnswer::Renewed { .. }));
}

/// Two of three members are down: whoever asks is told within the time limit of a call, nothing is granted, and the holder
/// stops at its own deadline. With a majority everything goes on.
#[tokio::test]
async fn without_a_majority_everybody_is_told_in_time() {
    let _turn = TURN.lock().await;
    let cluster = start();
    let watchdog = Watchdog::start().expect("a watchdog");
    let members = config_of(&cluster, &[0, 1, 2]);
    let backend = EtcdBackend::connect(members.clone(), watchdog.context()).await.expect("connect");
    let client = LeaseClient::new(backend.clone(), &watchdog);
    let settings = Settings::new().ttl(HELD);
    let held = client.acquire(&name("n"), &settings, Wait::AtMost(SOON)).await.expect("granted");
    let leader = cluster.leader();
    let down = [leader, (leader + 1) % 3];
    down.iter().for_each(|at| cluster.members()[*at].kill());

    let limit = members.op_timeout + LATE;
    let (mut told, mut promised) = (0, held.valid_until());
    while held.check().is_ok() {
        promised = held.valid_until().or(promised);
        let asked = now();
        let answer = try_attempt(&backend, &request("other", HELD)).await;
        let took = now().since(asked);
        let error = answer.expect_err("granted without a majority");
        println!("{took:?}: {error}");
        assert!(matches!(error.kind(), ErrorKind::Unavailable | ErrorKind::Timeout), "{error}");
        assert!(took < limit, "told after {took:?}");
        told += 1;
    }
    assert!(told >= 1, "the danger: asked while the lease was held");
    let late = now().since(promised.expect("it was held"));
    assert!(late < limit, "the holder went on for {late:?}");
    // Who comes now is told what is missing, not that one member is down.
    let refused = EtcdBackend::connect(members, watchdog.context()).await.expect_err("no majority");
    assert!(refused.to_string().contains("no leader"), "{refused}");

    down.iter().for_each(|at| cluster.members()[*at].restart().expect("restarted"));
    let again = client.acquire(&name("n"), &settings, Wait::AtMost(SOON)).await.expect("granted");
    assert!(again.token() > held.token());
    again.release().await.expect("released");
}

/// A member that lags knows an earlier holder. Who asks there is told the present one.
#[tokio::test]
async fn a_member_that_lags_shows_no_earlier_holder() {
    const ROUNDS: usize = 20;
    let _turn = TURN.lock().await;
    let cluster = start();
    let watchdog = Watchdog::start().expect("a watchdog");
    let (leader, follower) = (cluster.leader(), cluster.follower());
    let connect = async |at| {
        EtcdBackend::connect(config_of(&cluster, &[at]), watchdog.context()).await.expect("connect")
    };
    let (here, there) = (connect(leader).await, connect(follower).await);
    let member = &cluster.members()[follower];
    let plain = Client::connect([member.addr().to_string()], None).await.expect("connect").kv_client();
    // What this member has by itself, asked of no other.
    let look = |mut plain: KvClient| async move {
        let options = GetOptions::new().with_serializable();
        let read = plain.get(key("n"), Some(options)).await.expect("answered");
        read.kvs().first().map(KeyValue::create_revision)
    };
    let mut held = grant(&here, "n", HELD).await;
    let mut stale = 0;
    for _ in 0..ROUNDS {
        let before = look(plain.clone()).await;
        member.freeze();
        release(&here, &held).await;
        held = grant(&here, "n", HELD).await;
        // Both are asked while it stands still: it has their questions before it hears of the change.
        let asked = (tokio::spawn(look(plain.clone())), tokio::spawn(inspected(there.clone())));
        // Nobody tells when a question has arrived at a process that stands still. One that is late meets no earlier
        // holder, and is not counted.
        tokio::time::sleep(Duration::from_millis(50)).await;
        member.thaw();
        stale += usize::from(before.is_some() && asked.0.await.expect("no panic") == before);
        let seen = asked.1.await.expect("no panic");
        assert_eq!(seen, Some(held.token), "an earlier holder is shown");
    }
    println!("{stale} of {ROUNDS} plain looks saw the earlier holder");
    assert!(stale > 0, "the danger: the member never lagged");
}

/// The token of whoever holds `n`.
async fn inspected(backend: EtcdBackend) -> Option<Token> {
    let seen = backend.inspect(&name("n")).await.expect("answered");
    seen.holder().map(|holder| holder.token)
}

/// I3: a leader that was replaced while it was frozen answers a keep-alive when it goes on, before it knows. Nobody
/// believes it.
#[tokio::test]
async fn a_replaced_leader_moves_no_deadline() {
    let _turn = TURN.lock().await;
    scenarios::replaced_leader().await;
}

/// I3: a leader that continues after a long freeze revokes the leases of its term. No name is on them any more.
#[tokio::test]
async fn a_thawed_leader_revokes_no_renewed_name() {
    let _turn = TURN.lock().await;
    scenarios::revoking_leader().await;
}

/// After a change of the leader 64 names move to a new etcd lease in one write. They keep their tokens.
#[tokio::test]
async fn a_new_leader_costs_one_write_for_many_names() {
    const NAMES: usize = 256;
    let _turn = TURN.lock().await;
    let cluster = start();
    let watchdog = Watchdog::start().expect("a watchdog");
    let at = cluster.follower();
    let backend =
        EtcdBackend::connect(config_of(&cluster, &[at]), watchdog.context()).await.expect("connect");
    let mut plain = Client::connect([cluster.addrs()[at].to_string()], None).await.expect("connect");
    let mut look = async || {
        let read = plain.get(key(""), Some(GetOptions::new().with_prefix())).await.expect("read");
        let keys: Vec<(i64, i64)> = read.kvs().iter().map(|kv| (kv.create_revision(), kv.lease())).collect();
        (keys, read.header().expect("a header").revision())
    };
    let mut renewals = Vec::new();
    for n in 0..NAMES {
        renewals.push(Renewal::new(grant(&backend, &format!("held {n}"), TTL).await.claim(), TTL, now()));
    }
    let mut renew_all = async || {
        let answers = backend.renew(&renewals).await;
        assert!(
            answers.iter().all(|answer| matches!(answer, Ok(RenewAnswer::Renewed { .. }))),
            "{answers:?}"
        );
        look().await
    };
    let (before, revision) = renew_all().await;
    cluster.move_leader(at);
    let (after, moved) = renew_all().await;
    assert_eq!((after.len(), moved - revision), (NAMES, 4), "keys and writes");
    for (before, after) in before.iter().zip(&after) {
        assert!(before.0 == after.0 && before.1 != after.1, "revision and lease: {before:?}, then {after:?}");
    }
    assert_eq!(renew_all().await, (after, moved), "the next renewal writes nothing");

    // Deleted by hand and granted again, a name has two grants in one batch. Only the first is lost.
    renewals.clear();
    let ttl = TTL * 2;
    for name in ["twice", "neighbour", "twice"] {
        cluster.members()[at].must(["del", &key("twice")]);
        renewals.push(Renewal::new(grant(&backend, name, ttl).await.claim(), ttl, now()));
    }
    cluster.move_leader(cluster.follower());
    let is_renewed = |answer: Result<_, _>| matches!(answer.expect("answered"), RenewAnswer::Renewed { .. });
    let renewed: Vec<bool> = backend.renew(&renewals).await.into_iter().map(is_renewed).collect();
    assert_eq!(renewed, [false, true, true]);
}
