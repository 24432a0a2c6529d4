//! What a read lock costs beside other readers, and that their traffic does not hold it up.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use leasehold_core::{Attempt, Grant, LeaseBackend, Released, RenewAnswer};
use leasehold_etcd::EtcdBackend;
use leasehold_etcd::etcd_client::Client;
use leasehold_testkit::etcd::EtcdOptions;
use leasehold_testkit::proxy::{Action, Direction, When};

use crate::readers::{LONG, assert_covers, reader};
use crate::support::*;

/// With the lowest `--max-txn-ops` that is supported.
async fn start() -> Fixture {
    Fixture::with(EtcdOptions::new().arg("--max-txn-ops=16"), |config| config.op_timeout = TTL).await
}

async fn leave(backend: &EtcdBackend, grant: &Grant) {
    let released = release(backend, grant).await;
    assert!(matches!(released, Released::Released), "{released:?}");
}

async fn within<T>(most: u64, backend: &EtcdBackend, call: impl Future<Output = T>) -> T {
    let before = backend.counters().0;
    let output = call.await;
    let made = backend.counters().0 - before;
    assert!(made <= most, "expected at most {most} requests, got {made}");
    output
}

/// Takes 50 read locks in each of so many clients, and checks the server's counts. The TTL is long, because the leases that
/// age meanwhile depend on the machine's speed.
async fn check_cost(fixture: &Fixture, clients: u64) {
    let backends = join_all((0..clients).map(|_| fixture.rival())).await;
    let counts = || (fixture.server.proposals(), fixture.server.metric("etcd_debugging_lease_granted_total"));
    let (before, locks) = (counts(), clients * 50);
    let read = async |backend: &EtcdBackend| {
        let mut tokens = Vec::new();
        for _ in 0..50 {
            let grant = granted(backend, &reader(LONG)).await;
            tokens.push(grant.token);
            leave(backend, &grant).await;
        }
        tokens
    };
    let groups = BTreeSet::from_iter(join_all(backends.iter().map(read)).await.concat());
    let after = counts();
    let (writes, leases, joins) = (after.0 - before.0, after.1 - before.1, locks - groups.len() as u64);
    let requests: u64 = backends.iter().map(|backend| backend.counters().0).sum();
    println!(
        "{locks} read locks: {joins} joins, {requests} requests, {writes} Raft writes, {leases} etcd leases"
    );
    assert!(joins > locks / 2, "expected most readers to overlap");
    assert!(
        writes * 2 <= locks * 7 && leases * 5 <= locks,
        "expected at most 3.5 writes and 0.2 leases each"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn overlapping_read_locks_cost_few_writes_and_hardly_any_etcd_leases() {
    check_cost(&start().await, 16).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn read_locks_cost_no_more_beside_a_reader_with_a_longer_ttl() {
    let fixture = start().await;
    let long = granted(&fixture.backend, &reader(LONG * 2)).await;
    check_cost(&fixture, 1).await;
    assert_covers(&fixture.backend, &long).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn queued_readers_wake_enter_and_leave_with_a_constant_number_of_requests() {
    const READERS: u64 = 60;
    let fixture = start().await;
    let (backend, rival) = (&fixture.backend, &fixture.rival().await);
    let writer = grant(rival, "n", LONG).await;
    let asked: Vec<_> = (0..READERS).map(|_| reader(LONG)).collect();
    let before = backend.counters().0;
    let waiters = join_all(asked.iter().map(async |asked| {
        let waiter = backend.waiter(asked).await.expect("queued");
        let Attempt::Held(seen) = attempt(backend, asked).await else { panic!("granted beside a writer") };
        (asked, waiter, seen)
    }))
    .await;
    leave(rival, &writer).await;
    // A client makes one attempt on a name at a time, and here they take longer than a queue entry's TTL in all.
    fixture.proxy.latency(Direction::ToServer, Duration::from_millis(60), Duration::ZERO);
    let turn = tokio::sync::Mutex::new(());
    let grants = join_all(waiters.into_iter().map(async |(asked, mut waiter, seen)| {
        waiter.wait(&seen).await;
        let _turn = turn.lock().await;
        granted(backend, asked).await
    }))
    .await;
    fixture.proxy.latency(Direction::ToServer, Duration::ZERO, Duration::ZERO);
    for grant in &grants {
        leave(backend, grant).await;
    }
    let made = backend.counters().0 - before;
    println!("{READERS} queued readers: {made} requests");
    assert!(made <= READERS * 8, "expected three to queue, two to enter and two to leave");
    assert!(!fixture.has(&key("n")));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_distant_reader_joins_renews_and_leaves_beside_brief_near_ones() {
    let fixture = start().await;
    let far = &fixture.backend;
    fixture.proxy.latency(Direction::ToServer, Duration::from_millis(40), Duration::ZERO);
    // One near client starts a group with each lock, and three keep moving the record.
    for clients in [1, 3] {
        let (is_done, locks) = (Cell::new(false), Cell::new(0));
        let backends = join_all((0..clients).map(|_| fixture.rival())).await;
        let near = join_all(backends.iter().map(async |near| {
            while !is_done.get() {
                leave(near, &granted(near, &reader(TTL)).await).await;
                locks.set(locks.get() + 1);
            }
        }));
        let distant = async {
            for _ in 0..4 {
                let grant = within(10, far, granted(far, &reader(LONG))).await;
                let renewed = within(8, far, renew(far, &grant)).await;
                assert!(matches!(renewed, RenewAnswer::Renewed { .. }), "{renewed:?}");
                within(10, far, leave(far, &grant)).await;
            }
            is_done.set(true);
        };
        tokio::join!(near, distant);
        assert!(locks.get() >= 8, "only {} near locks", locks.get());
    }
}

/// An attempt that has seen the rival's read lock, and whose write arrives after `meanwhile`.
async fn overtaken<T>(
    fixture: &Fixture,
    rival: &EtcdBackend,
    meanwhile: impl AsyncFnOnce(Grant) -> T,
) -> (Attempt, T) {
    let (first, backend, asked) = (granted(rival, &reader(LONG)).await, &fixture.backend, reader(LONG));
    // After this, the client has an etcd lease, and reads before it writes.
    leave(backend, &granted(backend, &reader(LONG)).await).await;
    let write = fixture.proxy.always(When::request().containing("leasehold-etcd reader 1"), Action::Hold);
    let overtaking = async {
        write.hit().await;
        let output = meanwhile(first).await;
        write.cancel();
        write.release();
        output
    };
    tokio::join!(within(4, backend, attempt(backend, &asked)), overtaking)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_join_enters_whichever_group_holds_the_name_when_it_arrives() {
    let fixture = start().await;
    let rival = &fixture.rival().await;
    let (answer, next) = overtaken(&fixture, rival, async |first| {
        leave(rival, &first).await;
        granted(rival, &reader(LONG)).await
    })
    .await;
    assert!(matches!(&answer, Attempt::Granted(grant) if grant.token == next.token), "{answer:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_join_that_meets_a_writer_above_stale_keys_is_refused_and_leaves_no_key() {
    let fixture = start().await;
    let rival = &fixture.rival().await;
    let mut operator = Client::connect([fixture.server.addr().to_string()], None).await.expect("connect");
    let (answer, writer) = overtaken(&fixture, rival, async |_| {
        operator.delete(key("n"), None).await.expect("deleted");
        grant(rival, "n", TTL).await
    })
    .await;
    let Attempt::Held(seen) = answer else { panic!("granted beside a writer") };
    assert_eq!(seen.holder.map(|holder| holder.token), Some(writer.token));
    assert_eq!(fixture.keys().iter().filter(|key| key.contains("/reader/")).count(), 1);
    assert!(matches!(renew(rival, &writer).await, RenewAnswer::Renewed { .. }));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_join_on_an_older_etcd_lease_does_not_cut_a_later_deadline_short() {
    let fixture = start().await;
    let rival = &fixture.rival().await;
    let operator = Client::connect([fixture.server.addr().to_string()], None).await.expect("connect");
    let lease = async || operator.kv_client().get(key("n"), None).await.expect("read").kvs()[0].lease();
    let (answer, youngest) = overtaken(&fixture, rival, async |first| {
        assert!(matches!(renew(rival, &first).await, RenewAnswer::Renewed { .. }));
        lease().await
    })
    .await;
    assert!(matches!(answer, Attempt::Granted(_)), "{answer:?}");
    assert_eq!(lease().await, youngest, "after a join that had not read the renewal");
    granted(&fixture.backend, &reader(LONG)).await;
    assert_eq!(lease().await, youngest, "after one that had");
}
