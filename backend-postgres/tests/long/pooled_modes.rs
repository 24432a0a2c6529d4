//! Clients behind PgBouncer beside direct ones.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use leasehold_core::{LeaseClient, Lock};
use leasehold_postgres::{Mode, Pooler, PostgresBackend};
use leasehold_testkit::postgres::PgBouncer;
use tokio::task::JoinSet;

use crate::support::*;

struct Mixed {
    pooler: PgBouncer,
    fixture: Fixture,
}

impl Mixed {
    async fn new() -> Self {
        let fixture = Fixture::patient(Mode::Rows).await;
        Mixed {
            pooler: PgBouncer::start(&fixture.server, 4, "").expect("apt-get install pgbouncer"),
            fixture,
        }
    }

    async fn client(&self, is_pooled: bool) -> LeaseClient {
        let Fixture { server, watchdog, .. } = &self.fixture;
        let mut config = config(if is_pooled { self.pooler.addr() } else { server.addr() });
        be_patient(&mut config, Mode::Rows);
        config.pooler = if is_pooled { Pooler::Transaction } else { Pooler::None };
        LeaseClient::new(
            PostgresBackend::connect(config, watchdog.context()).await.expect("connect"),
            watchdog,
        )
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn pooled_and_direct_readers_share() {
    let mixed = Mixed::new().await;
    let (direct, pooled) = (mixed.client(false).await, mixed.client(true).await);
    for (text, clients) in [("a", [&direct, &pooled, &direct]), ("b", [&pooled, &direct, &pooled])] {
        let mut readers = Vec::new();
        for client in clients {
            readers.push(client.lock(text).shared().try_acquire().await.expect("no writer"));
        }
        assert!(readers.iter().all(|reader| reader.token() == readers[0].token()));
        assert_eq!(pooled.inspect(&name(text)).await.expect("answered").holders.len(), 3);
    }
}

/// Three clients keep a name busy, and one on the other kind of connection wants it in a mode that conflicts with theirs.
#[tokio::test(flavor = "multi_thread")]
async fn neither_kind_of_client_starves_the_other() {
    type Wants = fn(Lock) -> Lock;
    const HOLD: Duration = Duration::from_millis(600);
    let rows: [(&str, Wants, Wants); 5] = [
        ("writer-among-writers", |it| it, |it| it),
        ("writer-among-readers", |it| it, Lock::shared),
        ("reader-among-writers", Lock::shared, |it| it),
        ("all-permits", |it| it.limit(4).permits(4), |it| it.limit(4)),
        ("one-permit", |it| it.limit(2), |it| it.limit(2).permits(2)),
    ];
    let mixed = Mixed::new().await;
    for (is_pooled, (text, own, others)) in rows.into_iter().flat_map(|row| [(false, row), (true, row)]) {
        let (text, mut loops) = (format!("{text}-{is_pooled}"), JoinSet::new());
        let [grants, inside] = [(); 2].map(|()| Arc::new(AtomicU32::new(0)));
        let clients =
            join_all([!is_pooled, !is_pooled, !is_pooled, is_pooled].map(|it| mixed.client(it))).await;
        for (nth, client) in (0..3).zip(&clients) {
            let (lock, grants, inside) =
                (others(client.lock(&text)), Arc::clone(&grants), Arc::clone(&inside));
            loops.spawn(async move {
                // Staggered, so that holders that can overlap always do.
                tokio::time::sleep(HOLD * nth / 3).await;
                loop {
                    let lease = lock.acquire().await.expect("granted");
                    grants.fetch_add(1, Ordering::SeqCst);
                    inside.fetch_add(1, Ordering::SeqCst);
                    tokio::time::sleep(HOLD).await;
                    inside.fetch_sub(1, Ordering::SeqCst);
                    lease.complete().await.expect("held");
                }
            });
        }
        let count = || grants.load(Ordering::SeqCst);
        let (before, _) = until("the name is busy", TTL, async || Some(count()).filter(|n| *n >= 3)).await;
        let lease = tokio::time::timeout(TTL, own(clients[3].lock(&text)).acquire()).await;
        let lease = lease.expect(&text).expect("granted");
        let passed = count() - before;
        println!("{text}: granted after {passed} others");
        assert_eq!(inside.load(Ordering::SeqCst), 0, "{text}");
        assert!(passed <= 9 && loops.try_join_next().is_none(), "{text}: {passed}");
        loops.shutdown().await;
        lease.complete().await.expect("held");
        join_all(clients.iter().map(|client| client.shutdown(SOON))).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_four_polling_writers_have_an_entry() {
    let mixed = Mixed::new().await;
    let (fixture, client) = (&mixed.fixture, mixed.client(true).await);
    let _reader = client.lock("n").shared().acquire().await.expect("free");
    let seen = refusal(&fixture.backend, "n", TTL).await;
    let join = async || {
        let mut waiter = client.backend().waiter(&request("n", TTL)).await.expect("a waiter");
        waiter.wait(&seen).await;
        waiter
    };
    let _waiters = join_all((0..8).map(|_| join())).await;
    assert_eq!(fixture.field("n", "cardinality(queue)"), "4");
    // A further one does not wait for the locks that a join takes.
    let mut user = fixture.user().await;
    run(
        &mut user,
        "BEGIN; SELECT pg_advisory_xact_lock('leasehold.meta'::regclass::oid::int, hashtext('n'))",
    )
    .await;
    tokio::time::timeout(SOON / 2, async { join().await.leave().await }).await.expect("it takes no lock");
}
