//! Readers and permits against transactions that commit while their statement waits for a lock.

use std::time::Duration;

use futures_util::future::join_all;
use leasehold_core::{
    AcquireRequest, Attempt, Contention, HolderInfo, LeaseBackend, LeaseClient, Mode as Hold, Permits,
    RenewAnswer, Renewal, Semaphore,
};
use leasehold_postgres::{Mode, Pooler, PostgresBackend};
use leasehold_testkit::postgres::PostgresOptions;

use crate::support::*;

const LIMIT: &[u8] = b"as the caller knows it";

fn semaphore() -> Semaphore {
    Semaphore::named(&name("s")).expect("short enough")
}

fn wants(permits: Permits) -> AcquireRequest {
    let mut request = request(semaphore().queue().as_str(), TTL);
    (request.mode, request.limit_record) = (Hold::Permits(permits), Some(LIMIT.into()));
    request
}

fn reader() -> AcquireRequest {
    let mut request = request("n", TTL);
    request.mode = Hold::Shared;
    request
}

async fn with_limit() -> Fixture {
    let fixture = Fixture::patient(Mode::Rows).await;
    let values = fixture.backend.facets().fenced.expect("fenced values");
    values.put(&semaphore().limit(), Semaphore::LIMIT_KEY, LIMIT, token(1)).await.expect("answered");
    fixture
}

/// The refusal of a request whose snapshot precedes `change`.
async fn refused_after(fixture: &Fixture, change: &str, request: &AcquireRequest) -> Contention {
    let mut user = fixture.user().await;
    run(&mut user, &format!("BEGIN; {change}")).await;
    let commit = async {
        until_blocked(&fixture.server, Duration::ZERO).await;
        run(&mut user, "COMMIT").await;
    };
    let (Attempt::Held(seen), ()) = tokio::join!(attempt(&fixture.backend, request), commit) else {
        panic!("granted in spite of {change}");
    };
    let taken =
        format!("SELECT count(*) FROM leasehold.leases WHERE owner = '\\x{}'", request.owner.to_hex());
    assert_eq!(fixture.server.sql(&taken), "0", "{change}");
    seen
}

#[tokio::test(flavor = "multi_thread")]
async fn permits_rest_on_nothing_that_changed_during_their_statement() {
    let fixture = with_limit().await;
    // As a client that takes permits one by one.
    let take = |index: u32| {
        format!(
            "INSERT INTO leasehold.leases (name, owner, token, token_at, expires_at, acquired_at)
             VALUES ('s#permit-{index}', decode(md5(''), 'hex'), 5, now(), now() + '1h', now())
             ON CONFLICT (name) DO UPDATE SET owner = excluded.owner, expires_at = excluded.expires_at"
        )
    };
    let mut lowered = Permits::new(1, 1);
    lowered.span = 3;
    // The first time, the rows are missing.
    for (index, permits) in [(1, Permits::new(2, 2)), (1, Permits::new(2, 2)), (2, lowered), (2, lowered)] {
        let seen = refused_after(&fixture, &take(index), &wants(permits)).await;
        assert_eq!(seen.holder.map(|holder| holder.token), Some(token(5)), "{permits:?}");
        fixture.server.sql("UPDATE leasehold.leases SET owner = NULL, expires_at = 'epoch'");
    }
    for change in ["UPDATE leasehold.fence_values SET value = 'new'", "DELETE FROM leasehold.fence_values"] {
        assert!(refused_after(&fixture, change, &wants(Permits::new(1, 2))).await.is_outdated, "{change}");
        fixture.server.sql("UPDATE leasehold.fence_values SET value = 'as the caller knows it'");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_crowd_gets_exactly_the_permits_that_there_are() {
    let fixture = with_limit().await;
    let requests: Vec<_> = (0..40).map(|_| wants(Permits::new(2, 61))).collect();
    let attempts = join_all(requests.iter().map(|request| attempt(&fixture.backend, request))).await;
    assert_eq!(attempts.iter().filter(|attempt| matches!(attempt, Attempt::Granted(_))).count(), 30);
    let held = "SELECT count(*), count(DISTINCT owner) FROM leasehold.leases WHERE expires_at > now()";
    assert_eq!(fixture.server.sql(held), "60|30");
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_readers_keep_each_other_under_one_owner() {
    let fixture = Fixture::patient(Mode::Rows).await;
    let backend = &fixture.backend;
    let requests: Vec<_> = (0..16).map(|_| reader()).collect();
    let grants = join_all(requests.iter().map(|request| granted(backend, request))).await;
    assert!(grants.iter().all(|grant| grant.token == grants[0].token));
    let (leaving, staying) = grants.split_at(8);
    let renewals: Vec<_> = staying.iter().map(|grant| Renewal::new(grant.claim(), TTL, now())).collect();
    let releases = join_all(leaving.iter().map(|grant| release(backend, grant)));
    let (answers, _) = tokio::join!(backend.renew(&renewals), releases);
    assert!(answers.iter().all(|answer| matches!(answer, Ok(RenewAnswer::Renewed { .. }))), "{answers:?}");
    assert_eq!(backend.inspect(&name("n")).await.expect("answered").holders.len(), 8);

    assert_eq!(HolderInfo::from_json(&fixture.field("n", "info")), leasehold_core::ReaderList::group_info());
    let owner = fixture.field("n", "encode(owner, 'hex')");
    assert!(owner.len() == 32 && grants.iter().all(|grant| grant.owner.to_hex() != owner));
    // A forced release, and a grant after it.
    let replace = "UPDATE leasehold.leases SET owner = decode(md5(''), 'hex'), info = '', token = token + 1";
    assert!(refused_after(&fixture, replace, &reader()).await.holder.is_some_and(|holder| !holder.is_shared));
    assert!(matches!(renew(backend, &staying[0]).await, RenewAnswer::Lost(_)));
}

#[tokio::test(flavor = "multi_thread")]
async fn readers_make_way_for_a_writer_behind_a_pooler() {
    let fixture = Fixture::patient(Mode::Rows).await;
    for pooler in [Pooler::Transaction, Pooler::Session] {
        let holder = reader();
        let mut config = config(fixture.server.addr());
        be_patient(&mut config, Mode::Rows);
        config.pooler = pooler;
        let pooled = PostgresBackend::connect(config, fixture.watchdog.context()).await.expect("connect");
        let (held, writer) = (granted(&fixture.backend, &holder).await, request("n", TTL));
        let mut waiter = pooled.waiter(&writer).await.expect("a waiter");
        let seen = refusal(&pooled, "n", TTL).await;
        waiter.wait(&seen).await;
        let later = attempt(&fixture.backend, &reader()).await;
        assert!(matches!(&later, Attempt::Held(seen) if seen.is_behind_writer), "{pooler:?}: {later:?}");
        release(&fixture.backend, &held).await;
        release(&pooled, &granted(&pooled, &writer).await).await;
        assert_eq!(fixture.field("n", "queue IS NULL"), "t", "{pooler:?}: the entry stays");
    }
}

#[tokio::test]
async fn a_reader_and_a_permit_take_one_statement_each_way() {
    let fixture = with_limit().await;
    let backend = &fixture.backend;
    release(backend, &granted(backend, &wants(Permits::new(1, 4))).await).await;
    for request in [reader(), wants(Permits::new(1, 4))] {
        let before = backend.counters().statements;
        let held = granted(backend, &request).await;
        renew(backend, &held).await;
        release(backend, &held).await;
        assert_eq!(backend.counters().statements - before, 3, "{:?}", request.mode);
    }
}

#[tokio::test]
async fn a_thousand_permits_are_granted_together() {
    let fixture = with_limit().await;
    let all = granted(&fixture.backend, &wants(Permits::new(1000, 1000))).await;
    assert_eq!((all.name, all.further.len()), (semaphore().permit(0), 999));
}

#[tokio::test]
async fn a_permit_of_an_idle_semaphore_reads_as_many_buffers_under_any_limit() {
    const ROUNDS: u64 = 20;
    const BUFFERS: &str = "SELECT sum(shared_blks_hit + shared_blks_read) FROM pg_stat_statements";
    let options = PostgresOptions::new().set("shared_preload_libraries", "pg_stat_statements");
    let fixture =
        Fixture::with(options.set("autovacuum", "off"), |config| be_patient(config, Mode::Rows)).await;
    let client = LeaseClient::new(fixture.backend.clone(), &fixture.watchdog);
    // Every permit has been used before.
    fixture.server.sql(
        "CREATE EXTENSION pg_stat_statements;
         INSERT INTO leasehold.leases (name, token, token_at, expires_at, acquired_at)
         SELECT s || '#permit-' || n, 1, now(), 'epoch', now() FROM unnest('{8,1000}'::text[]) AS s, generate_series(0, 4999) AS n;
         ANALYZE leasehold.leases",
    );
    let buffers = async |limit: u32| {
        let lock = client.lock(limit.to_string()).limit(limit);
        lock.run(async |_| ()).await.expect("the limit is stored");
        fixture.server.sql("SELECT pg_stat_statements_reset()");
        for _ in 0..ROUNDS {
            lock.run(async |_| ()).await.expect("free");
        }
        fixture.server.sql(BUFFERS).parse::<u64>().expect("a number") / ROUNDS
    };
    let (small, large) = (buffers(8).await, buffers(1_000).await);
    println!("buffers per permit: {small} of 8, {large} of 1,000");
    assert!(large < small * 3 / 2 && large <= 120, "{small} and {large}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_first_permit_of_a_name_takes_two_more_statements() {
    let Fixture { backend, watchdog, .. } = &Fixture::with(PostgresOptions::new(), |config| {
        be_patient(config, Mode::Rows);
        // The first client of a new store would write its note.
        config.recovery_delay = false;
    })
    .await;
    let client = LeaseClient::new(backend.clone(), watchdog).without_clean_up();
    // A client sends its first statements as text, and the later ones prepared.
    for name in ["a", "b", "c", "d", "e", "f"] {
        for statements in [4, 2] {
            let before = backend.counters().statements;
            client.lock(name).limit(4).run(async |_| ()).await.expect("free");
            assert_eq!(backend.counters().statements - before, statements, "{name}");
        }
    }
}
