//! Connections of waiters, and what a client leaves behind on the server.

use leasehold_core::{Grant, LeaseBackend, LeaseClient, RenewAnswer, Renewal, Settings, Wait, Watchdog};
use leasehold_postgres::{Mode, Namespace, PostgresBackend};
use leasehold_testkit::postgres::PostgresServer;

use crate::support::*;

async fn connect(server: &PostgresServer, watchdog: &Watchdog, mode: Mode, role: &str) -> PostgresBackend {
    let mut config = config(server.addr());
    be_patient(&mut config, mode);
    config.user = role.to_owned();
    PostgresBackend::connect(config, watchdog.context()).await.expect("connect")
}

async fn until_connections(server: &PostgresServer, role: &str, expected: &str) {
    let sql = format!(
        "SELECT coalesce(string_agg(application_name, ', ' ORDER BY application_name), '')
           FROM pg_stat_activity WHERE usename = '{role}'"
    );
    until(&format!("{role} has {expected:?}"), SOON, async || (server.sql(&sql) == expected).then_some(()))
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_waiter_keeps_one_connection_and_a_holder_two() {
    let (server, watchdog) =
        (PostgresServer::plain().expect("a server"), Watchdog::start().expect("threads"));
    server.sql("CREATE ROLE waiter LOGIN SUPERUSER");
    for (mode, holding) in [
        (Mode::Rows, "leasehold calls, leasehold renewals"),
        (Mode::Advisory, "leasehold lock, leasehold renewals"),
    ] {
        let holder = connect(&server, &watchdog, mode, "postgres").await;
        let held = grant(&holder, "n", TTL).await;
        let backend = connect(&server, &watchdog, mode, "waiter").await;
        let mut waiter = backend.waiter(&request("n", TTL)).await.expect("listening");
        let before = backend.counters().connects;
        let seen = refusal(&backend, "n", TTL).await;
        let waiting = tokio::spawn(async move {
            waiter.wait(&seen).await;
            // Its queue entry would keep the name from the new owner below.
            waiter.leave().await;
        });
        until_connections(&server, "waiter", "leasehold waiting").await;
        if mode == Mode::Rows {
            assert_eq!(backend.counters().connects, before, "the attempt went over the listener");
        }
        release(&holder, &held).await;
        waiting.await.expect("woken");
        let taken = grant(&backend, "n", TTL).await;
        until_connections(&server, "waiter", holding).await;
        release(&backend, &taken).await;
        backend.close().await;
    }
}

/// The limit of a role counts like that of the server.
#[tokio::test(flavor = "multi_thread")]
async fn a_waiter_keeps_no_connection_near_the_limit() {
    let (server, watchdog) =
        (PostgresServer::plain().expect("a server"), Watchdog::start().expect("threads"));
    let holder = connect(&server, &watchdog, Mode::Rows, "postgres").await;
    server.sql("CREATE ROLE waiter LOGIN CONNECTION LIMIT 3");
    server.sql(&leasehold_postgres::rights_sql(&Namespace::default(), "waiter"));
    let held = grant(&holder, "n", TTL).await;
    let backend = connect(&server, &watchdog, Mode::Rows, "waiter").await;
    let client = LeaseClient::new(backend.clone(), &watchdog);
    let waiting =
        tokio::spawn(async move { client.acquire(&name("n"), &Settings::new(), Wait::AtMost(TTL)).await });
    until_connections(&server, "waiter", "").await;
    assert_eq!(backend.counters().listener_connects, 0);
    // It listens when there is room, and stops when there is none again.
    server.sql("ALTER ROLE waiter CONNECTION LIMIT 20");
    until_connections(&server, "waiter", "leasehold waiting").await;
    server.sql("ALTER ROLE waiter CONNECTION LIMIT 3");
    until_connections(&server, "waiter", "").await;
    release(&holder, &held).await;
    assert!(waiting.await.expect("no panic").expect("granted").token() > held.token);
}

/// A reader renews its slot and its group at the same time.
#[tokio::test(flavor = "multi_thread")]
async fn concurrent_renewals_share_a_connection_when_the_server_is_full() {
    let (server, watchdog) =
        (PostgresServer::plain().expect("a server"), Watchdog::start().expect("threads"));
    connect(&server, &watchdog, Mode::Rows, "postgres").await;
    server.sql("CREATE ROLE reader LOGIN");
    server.sql(&leasehold_postgres::rights_sql(&Namespace::default(), "reader"));
    let backend = connect(&server, &watchdog, Mode::Rows, "reader").await;
    let (slot, group) = (grant(&backend, "slot", TTL).await, grant(&backend, "group", TTL).await);
    let renew = async |grant: &Grant| {
        backend.renew(&[Renewal::new(grant.claim(), TTL, watchdog.context().now())]).await.remove(0)
    };
    renew(&slot).await.expect("the connection for renewals is open");
    // Each renewal now outlasts a refused login.
    server.sql(
        "CREATE FUNCTION slow() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN PERFORM pg_sleep(0.5); RETURN NEW; END $$;
         CREATE TRIGGER slow BEFORE UPDATE ON leasehold.leases FOR EACH ROW EXECUTE FUNCTION slow();
         ALTER ROLE reader CONNECTION LIMIT 1",
    );
    let connects = backend.counters().connects;
    let answers = tokio::join!(renew(&slot), renew(&group));
    assert!(
        matches!(answers, (Ok(RenewAnswer::Renewed { .. }), Ok(RenewAnswer::Renewed { .. }))),
        "{answers:?}"
    );
    assert_eq!(backend.counters().connects, connects + 1);
}

#[tokio::test]
async fn a_reload_does_not_switch_synchronous_commit_off() {
    let fixture = Fixture::patient(Mode::Rows).await;
    fixture.server.sql(
        "CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql AS
         $$ BEGIN NEW.revoked_by := current_setting('synchronous_commit') || ' ' || current_setting('work_mem'); RETURN NEW; END $$;
         CREATE TRIGGER note BEFORE INSERT ON leasehold.leases FOR EACH ROW EXECUTE FUNCTION note()",
    );
    fixture.server.sql("ALTER SYSTEM SET synchronous_commit = off");
    fixture.server.sql("ALTER SYSTEM SET work_mem = '77MB'");
    fixture.server.sql("SELECT pg_reload_conf()");
    let mut round = 0;
    let (seen, _) = until("the session has reloaded", SOON, async || {
        round += 1;
        grant(&fixture.backend, &format!("n{round}"), TTL).await;
        Some(fixture.field(&format!("n{round}"), "revoked_by")).filter(|seen| seen.ends_with("77MB"))
    })
    .await;
    assert_eq!(seen, "on 77MB");
}

#[tokio::test]
async fn short_processes_collect_old_rows() {
    let fixture = Fixture::patient(Mode::Rows).await;
    fixture.server.sql(
        "INSERT INTO leasehold.leases (name, token, token_at, expires_at, acquired_at)
         SELECT 'old' || n, n, 'epoch', 'epoch', 'epoch' FROM generate_series(1, 9000) AS n",
    );
    until("only the recent row is left", SOON * 3, async || {
        let backend = connect(&fixture.server, &fixture.watchdog, Mode::Rows, "postgres").await;
        let client = LeaseClient::new(backend, &fixture.watchdog);
        client.lock("n").run(async |_| ()).await.expect("ran");
        assert_eq!(client.shutdown(SOON).await, 0);
        (fixture.server.sql("SELECT count(*) FROM leasehold.leases") == "1").then_some(())
    })
    .await;
}

/// With order numbers or timestamps, every pass finds new names behind the last one that it saw.
#[tokio::test]
async fn old_rows_are_collected_while_names_rise() {
    for (mode, table) in [(Mode::Rows, "leasehold.leases"), (Mode::Advisory, "leasehold.locks")] {
        let fixture = Fixture::patient(mode).await;
        let sql = |text: String| fixture.server.sql(&text);
        sql(format!(
            "INSERT INTO {table} (name, token, token_at, expires_at, acquired_at)
             VALUES ('a', 1, 'epoch', 'epoch', 'epoch'), ('b', 2, now(), 'epoch', now())"
        ));
        let client = LeaseClient::new(fixture.backend.clone(), &fixture.watchdog).with_hurried_clean_up();
        // The first pass finds `b` too recent.
        for (round, old) in ["a", "b"].into_iter().enumerate() {
            sql(format!("UPDATE {table} SET token_at = 'epoch' WHERE name = '{old}'"));
            client.lock(format!("order/{round}")).run(async |_| ()).await.expect("ran");
            let is_gone = || sql(format!("SELECT name FROM {table} WHERE name = '{old}'")).is_empty();
            until(&format!("{old} is collected from {table}"), SOON, async || is_gone().then_some(())).await;
        }
    }
}
