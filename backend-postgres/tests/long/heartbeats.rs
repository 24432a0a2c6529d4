//! What idle waiters write, and when their entries go.

use std::time::Duration;

use leasehold_core::{Contention, LeaseBackend, Permits, queue_ticket};
use leasehold_postgres::{Mode, Namespace, PostgresBackend};
use leasehold_testkit::postgres::PostgresOptions;
use leasehold_testkit::proxy::{Action, When};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::support::*;

const LONG_TTL: Duration = Duration::from_secs(600);
const NOW_MS: &str = "(extract(epoch FROM now()) * 1000)::bigint";

async fn connect(fixture: &Fixture, role: &str) -> PostgresBackend {
    let mut config = config(fixture.server.addr());
    be_patient(&mut config, Mode::Rows);
    config.user = role.to_owned();
    PostgresBackend::connect(config, fixture.watchdog.context()).await.expect("connect")
}

fn number(fixture: &Fixture, sql: &str) -> u64 {
    fixture.server.sql(sql).parse().expect("a number")
}

/// Adds waiters for `text`, ten to a client. They wait until the tasks are dropped.
async fn idle_waiters(fixture: &Fixture, role: &str, text: &str, count: usize) -> JoinSet<()> {
    let mut tasks = JoinSet::new();
    for _ in 0..count / 10 {
        add_ten_waiters(&connect(fixture, role).await, text, &mut tasks).await;
    }
    tasks
}

async fn add_ten_waiters(backend: &PostgresBackend, text: &str, tasks: &mut JoinSet<()>) {
    let seen = refusal(backend, text, TTL).await;
    for _ in 0..10 {
        let mut waiter = backend.waiter(&request(text, TTL)).await.expect("queued");
        let seen = seen.clone();
        tasks.spawn(async move {
            loop {
                waiter.wait(&seen).await;
            }
        });
    }
}

/// Waits until every entry that is in the queue now has been extended or has expired.
async fn until_refreshed(fixture: &Fixture, text: &str) {
    let latest = fixture.field(text, "(SELECT max(left(e, 13)) FROM unnest(queue) AS e)");
    let is_past = format!("{NOW_MS} > {latest} AND '{latest}' < ALL (queue)");
    until("the entries are refreshed", 3 * SOON, async || {
        tokio::time::sleep(Duration::from_millis(200)).await;
        (fixture.field(text, &is_past) == "t").then_some(())
    })
    .await;
}

const TICKETS: &str = "ARRAY(SELECT right(e, 8) FROM unnest(queue) AS e)";

#[tokio::test(flavor = "multi_thread")]
async fn idle_waiters_write_in_proportion_to_their_number() {
    let options = PostgresOptions::new().set("autovacuum", "off").set("full_page_writes", "off");
    let fixture = Fixture::with(options, |config| be_patient(config, Mode::Rows)).await;
    let mut rates = Vec::new();
    for (text, count) in [("few", 10), ("many", 100)] {
        grant(&fixture.backend, text, LONG_TTL).await;
        let mut waiters = idle_waiters(&fixture, "postgres", text, count).await;
        let order = fixture.field(text, TICKETS);
        until_refreshed(&fixture, text).await;
        let read = || {
            [
                number(&fixture, "SELECT pg_current_wal_insert_lsn() - '0/0'"),
                number(&fixture, &format!("SELECT {NOW_MS}")),
            ]
        };
        let before = read();
        until_refreshed(&fixture, text).await;
        until_refreshed(&fixture, text).await;
        let after = read();
        rates.push((after[0] - before[0]) * 1000 / (after[1] - before[1]));
        assert_eq!(fixture.field(text, TICKETS), order, "a waiter has lost its place");
        waiters.shutdown().await;
        until("all have left", SOON, async || (fixture.field(text, "queue IS NULL") == "t").then_some(()))
            .await;
    }
    println!("bytes of WAL per second for 10 and 100 waiters: {rates:?}");
    assert!(rates[1] <= 12 * rates[0], "{rates:?}");
}

/// The silent waiter keeps its session, as a frozen process does.
#[tokio::test(flavor = "multi_thread")]
async fn a_silent_waiter_is_dropped_from_the_middle_with_or_without_heartbeats() {
    for may_read_locks in [true, false] {
        let fixture = Fixture::patient(Mode::Rows).await;
        fixture.server.sql("CREATE ROLE app LOGIN");
        fixture.server.sql(&leasehold_postgres::rights_sql(&Namespace::default(), "app"));
        if !may_read_locks {
            fixture.server.sql("REVOKE SELECT ON pg_locks FROM PUBLIC");
        }
        grant(&fixture.backend, "n", LONG_TTL).await;
        let _front = idle_waiters(&fixture, "app", "n", 10).await;
        let wanted = request("n", TTL);
        let ticket = queue_ticket(&wanted.owner);
        let mut silent = fixture.backend.waiter(&wanted).await.expect("queued");
        let _back = idle_waiters(&fixture, "app", "n", 10).await;
        let others = fixture.field("n", &format!("array_remove({TICKETS}, '{ticket}')"));
        let seen = refusal(&fixture.backend, "n", TTL).await;
        let has_heartbeat = format!(
            "SELECT count(*) FROM pg_locks
              WHERE objsubid = 1 AND classid::bigint::bit(32) # hashtext('n')::bit(32) = x'{ticket}'"
        );
        until("it has a heartbeat", SOON, async || {
            timeout(Duration::from_millis(500), silent.wait(&seen)).await.expect_err("the name is held");
            (number(&fixture, &has_heartbeat) == 1).then_some(())
        })
        .await;
        until("it is dropped", 2 * SOON, async || (fixture.field("n", TICKETS) == others).then_some(()))
            .await;
        let locks = number(&fixture, "SELECT count(*) FROM pg_locks WHERE objsubid = 1");
        assert!(locks <= 22, "{locks} locks for 21 waiters");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn heartbeats_keep_the_modes_of_entries() {
    let fixture = Fixture::patient(Mode::Rows).await;
    let (backend, queue) = (&fixture.backend, "leasehold:permit-gate/s");
    grant(backend, "n", LONG_TTL).await;
    grant(backend, "s#permit-0", LONG_TTL).await;
    let mut tasks = JoinSet::new();
    let modes =
        [("n", leasehold_core::Mode::Shared), (queue, leasehold_core::Mode::Permits(Permits::new(2, 2)))];
    for (text, mode) in modes.into_iter().cycle().take(12) {
        let mut wanted = request(text, TTL);
        wanted.mode = mode;
        let mut waiter = backend.waiter(&wanted).await.expect("queued");
        tasks.spawn(async move {
            loop {
                waiter.wait(&Contention::new(None, Some(LONG_TTL))).await;
            }
        });
    }
    let notes = "ARRAY(SELECT left(substr(e, 14), -8) FROM unnest(queue) AS e)";
    for (text, expected) in [("n", "{r,r,r,r,r,r}"), (queue, "{p2,p2,p2,p2,p2,p2}")] {
        until_refreshed(&fixture, text).await;
        assert_eq!(fixture.field(text, notes), expected);
    }
    assert!(number(&fixture, "SELECT count(*) FROM pg_locks WHERE objsubid = 1") >= 10, "no heartbeats");
}

#[tokio::test(flavor = "multi_thread")]
async fn waiters_keep_their_places_while_a_heartbeat_gets_no_response() {
    let fixture = Fixture::patient(Mode::Rows).await;
    // As a holder, the client keeps a connection beside the listener's.
    grant(&fixture.backend, "n", LONG_TTL).await;
    let held = fixture.proxy.always(When::request().containing("pg_try_advisory_lock_shared"), Action::Hold);
    let mut waiters = JoinSet::new();
    add_ten_waiters(&fixture.backend, "n", &mut waiters).await;
    let order = fixture.field("n", TICKETS);
    for _ in 0..2 {
        until_refreshed(&fixture, "n").await;
        assert_eq!(fixture.field("n", TICKETS), order, "a waiter has lost its place");
    }
    assert!(held.hits() > 0, "no heartbeat was sent");
}
