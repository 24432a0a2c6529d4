//! The fence inside a transaction of the user's own, and the trigger.

use std::time::Duration;

use leasehold_core::{Fenced, FencedStore, LeaseClient, RenewAnswer, Settings, Stale, TryAcquire};
use leasehold_postgres::{Fence, FenceError, Namespace};
use leasehold_testkit::postgres::{PostgresOptions, PostgresServer};
use sqlx::{Connection, Executor};

use crate::support::*;

/// Mark and write are committed together; a late writer changes nothing.
#[tokio::test]
async fn a_stale_transaction_is_refused_and_a_rolled_back_one_leaves_no_mark() {
    let fixture = Fixture::new().await;
    let (fence, mut user) = (Fence::default(), fixture.user().await);
    run(&mut user, "CREATE TABLE report (day text)").await;
    let outside = fence.check_on(&mut user, &name("n"), token(9)).await;
    assert!(matches!(outside, Err(FenceError::NoTransaction)), "{outside:?}");
    let mut tx = user.begin().await.expect("begun");
    fence.check(&mut tx, &name("n"), token(8)).await.expect("the first");
    run(&mut tx, "INSERT INTO report VALUES ('monday')").await;
    tx.commit().await.expect("committed");

    let mut tx = user.begin().await.expect("begun");
    let stale = fence.check(&mut tx, &name("n"), token(7)).await.expect_err("late");
    assert!(
        matches!(stale, FenceError::Stale(Stale { presented, highest }) if (presented, highest) == (token(7), token(8))),
        "{stale}"
    );
    tx.rollback().await.expect("rolled back");

    let mut tx = user.begin().await.expect("begun");
    fence.check(&mut tx, &name("n"), token(9)).await.expect("larger");
    tx.rollback().await.expect("rolled back");
    let mut tx = user.begin().await.expect("begun");
    fence.check(&mut tx, &name("n"), token(8)).await.expect("the mark of 9 was rolled back");
    tx.commit().await.expect("committed");
    assert_eq!(fixture.server.sql("SELECT count(*) FROM report"), "1");
    // The store's own fence is the same.
    let answer = fixture.backend.advance(&name("n"), token(5)).await.expect("answered");
    assert!(matches!(answer, Fenced::Stale(Stale { highest, .. }) if highest == token(8)), "{answer:?}");
}

/// An open transaction that holds the fence delays no renewal, and neither does a pool for calls that is exhausted by those who
/// wait for that fence: the watchdog keeps a lease without ever finding it at risk.
#[tokio::test(flavor = "multi_thread")]
async fn no_lease_is_at_risk_beside_an_open_transaction() {
    const SHORT: Duration = Duration::from_secs(6);
    let fixture = Fixture::with(PostgresOptions::new(), |config| {
        (config.connections, config.op_timeout) = (Some(1), TTL);
    })
    .await;
    let client = LeaseClient::new(fixture.backend.clone(), &fixture.watchdog);
    let tried = client.try_acquire(&name("n"), &Settings::new().ttl(SHORT)).await.expect("answered");
    let TryAcquire::Granted(lease) = tried else { panic!("{tried:?}") };
    let mut user = fixture.user().await;
    let mut tx = user.begin().await.expect("begun");
    Fence::default().check(&mut tx, &name("n"), lease.token()).await.expect("accepted");
    let (late, token) = (fixture.backend.clone(), lease.token());
    let writing = tokio::spawn(async move { late.advance(&name("n"), token).await });
    until_blocked(&fixture.server, Duration::ZERO).await;
    let mut states = lease.states();
    states.mark_unchanged();
    let later = now() + SHORT * 2;
    until("it is renewed", TTL, async || (lease.valid_until().expect("still held") > later).then_some(()))
        .await;
    assert!(!states.has_changed().expect("held"), "{:?}", lease.state());
    assert!(!writing.is_finished(), "the danger was there: the only connection was in use");
    tx.commit().await.expect("committed");
    assert!(matches!(writing.await.expect("no panic"), Ok(Fenced::Accepted)));
}

/// An open transaction that holds the fence delays other writers, and no call about the lease.
#[tokio::test(flavor = "multi_thread")]
async fn an_open_transaction_delays_no_renewal() {
    let fixture = Fixture::new().await;
    let held = grant(&fixture.backend, "n", TTL).await;
    let mut user = fixture.user().await;
    let mut tx = user.begin().await.expect("begun");
    Fence::default().check(&mut tx, &name("n"), held.token).await.expect("accepted");
    for _ in 0..3 {
        assert!(matches!(renew(&fixture.backend, &held).await, RenewAnswer::Renewed { .. }));
    }
    release(&fixture.backend, &held).await;
    let next = grant(&fixture.backend, "n", TTL).await;
    // The next holder's write waits for the open one, and comes after it.
    let late = fixture.backend.clone();
    let token = next.token;
    let writing = tokio::spawn(async move { late.advance(&name("n"), token).await });
    until_blocked(&fixture.server, Duration::ZERO).await;
    tx.commit().await.expect("committed");
    assert!(matches!(writing.await.expect("no panic"), Ok(Fenced::Accepted)));
}

/// A table with the trigger refuses stale tokens from writers that know nothing of leasehold.
#[tokio::test]
async fn a_trigger_refuses_stale_tokens() {
    let fixture = Fixture::new().await;
    let mut user = fixture.user().await;
    run(&mut user, "CREATE SCHEMA app; CREATE TABLE app.\"Report\" (day text, fence bigint)").await;
    let sql = Fence::default().trigger_sql("app.Report", "fence", &name("it's n"));
    run(&mut user, &sql).await;
    run(&mut user, &sql).await;
    run(&mut user, "INSERT INTO app.\"Report\" VALUES ('monday', 8)").await;
    let late = user.execute("INSERT INTO app.\"Report\" VALUES ('tuesday', 7)").await.expect_err("late");
    let stale = Fence::stale(&late, token(7)).expect("it is told");
    assert_eq!(stale, Stale { presented: token(7), highest: token(8) });
    let late = user.execute("UPDATE app.\"Report\" SET day = 'x', fence = 6").await.expect_err("late");
    assert!(Fence::stale(&late, token(6)).is_some(), "{late}");
    let none = user.execute("INSERT INTO app.\"Report\" VALUES ('x', NULL)").await.expect_err("no token");
    assert!(
        Fence::stale(&none, token(6)).is_none() && none.to_string().contains("no fencing token"),
        "{none}"
    );
    run(&mut user, "INSERT INTO app.\"Report\" VALUES ('wednesday', 9)").await;
    assert_eq!(fixture.server.sql("SELECT count(*) FROM app.\"Report\""), "2");
    // The fence inside a transaction is the same mark.
    let mut tx = user.begin().await.expect("begun");
    let stale = Fence::default().check(&mut tx, &name("it's n"), token(8)).await;
    assert!(matches!(stale, Err(FenceError::Stale(_))), "{stale:?}");
}

/// Who writes to a table with the trigger needs no right on leasehold's own tables, and gets none.
#[tokio::test]
async fn writers_need_no_right_on_the_fence() {
    let fixture = Fixture::new().await;
    let mut user = fixture.user().await;
    run(&mut user, "CREATE TABLE report (day text, fence bigint)").await;
    run(&mut user, &Fence::default().trigger_sql("report", "fence", &name("n"))).await;
    run(&mut user, "CREATE ROLE writer; GRANT INSERT ON report TO writer; SET ROLE writer").await;
    run(&mut user, "INSERT INTO report VALUES ('monday', 8)").await;
    let late = user.execute("INSERT INTO report VALUES ('tuesday', 7)").await.expect_err("late");
    let stale = Fence::stale(&late, token(7)).expect("it is told");
    assert_eq!(stale, Stale { presented: token(7), highest: token(8) });
    user.execute("UPDATE leasehold.fence SET highest = 1").await.expect_err("no right");
    let may_use = "SELECT has_function_privilege('writer', 'leasehold.reject_stale()', 'EXECUTE')";
    assert_eq!(fixture.server.sql(may_use), "f", "a table of its own could raise every mark");
}

/// The server's clock is set forward, so that a grant runs out in the store while its holder believes: the next one has a
/// larger token, and the first is refused.
#[tokio::test]
async fn whom_a_stepped_clock_ended_early_is_refused() {
    let fixture = Fixture::new().await;
    let held = grant(&fixture.backend, "n", TTL).await;
    // As a clock sees it that has gone an hour ahead.
    fixture.server.sql("UPDATE leasehold.leases SET expires_at = expires_at - interval '1 h'");
    assert_fenced_out(&fixture.rival().await, &held).await;
}

/// The tables go back to a state before the last grant.
#[tokio::test]
async fn a_holder_that_a_restored_copy_lacks_is_fenced_out() {
    let fixture = Fixture::new().await;
    release(&fixture.backend, &grant(&fixture.backend, "n", TTL).await).await;
    fixture.server.sql(
        "CREATE TABLE old_leases AS TABLE leasehold.leases; CREATE TABLE old_meta AS TABLE leasehold.meta",
    );
    let held = grant(&fixture.backend, "n", TTL).await;
    fixture.server.sql(
        "TRUNCATE leasehold.leases, leasehold.meta;
         INSERT INTO leasehold.leases TABLE old_leases; INSERT INTO leasehold.meta TABLE old_meta",
    );
    assert_fenced_out(&fixture.rival().await, &held).await;
}

/// Without its tables the fence says what to do.
#[tokio::test]
async fn a_fence_that_was_not_prepared_says_so() {
    let server = PostgresServer::plain().expect("apt-get install postgresql");
    let mut user = user(&server).await;
    let mut tx = user.begin().await.expect("begun");
    let other = Fence::new(&Namespace::new("other").expect("legal"));
    let error = other.check(&mut tx, &name("n"), token(1)).await.expect_err("no tables");
    assert!(matches!(error, FenceError::NotPrepared), "{error}");
}

/// The row's own token must not stand in for the writer's; and a second fence leaves the first in place.
#[tokio::test]
async fn an_update_has_to_write_the_token_of_every_fence() {
    let fixture = Fixture::new().await;
    let mut user = fixture.user().await;
    run(&mut user, "CREATE TABLE r (id int PRIMARY KEY, v text, a bigint, \"{name} b\" bigint)").await;
    run(&mut user, &Fence::default().trigger_sql("r", "a", &name("{column}"))).await;
    // As earlier versions made it.
    run(&mut user, "CREATE TRIGGER leasehold_fence BEFORE INSERT ON r FOR EACH ROW EXECUTE FUNCTION leasehold.reject_stale('old', 'a')").await;
    let old = "SELECT count(*) FROM pg_trigger WHERE tgname = 'leasehold_fence'";
    run(&mut user, &Fence::default().trigger_sql("r", "{name} b", &name("second"))).await;
    assert_eq!(fixture.server.sql(old), "1", "it fences another column");
    run(&mut user, &Fence::default().trigger_sql("r", "a", &name("{column}"))).await;
    assert_eq!(fixture.server.sql(old), "0");
    run(&mut user, "INSERT INTO r VALUES (1, 'one', 8, 8), (2, 'two', 8, 8)").await;
    run(&mut user, "UPDATE r SET v = 'same token', a = 8, \"{name} b\" = 8").await;
    for (sql, word) in [
        ("UPDATE r SET v = 'x'", "no fencing token"),
        ("UPDATE r SET v = 'x', a = 8", "no fencing token"),
        ("UPDATE r SET a = 8, \"{name} b\" = 8; UPDATE r SET v = 'x'", "no fencing token"),
        ("INSERT INTO r VALUES (1, 'x', 8, 8) ON CONFLICT (id) DO UPDATE SET v = 'x'", "no fencing token"),
        ("INSERT INTO r VALUES (3, 'x', 7, 8)", "stale"),
        ("INSERT INTO r VALUES (3, 'x', 8, 7)", "stale"),
    ] {
        let error = user.execute(sql).await.expect_err(sql);
        assert!(error.to_string().contains(word), "{sql}: {error}");
    }
    assert_eq!(
        fixture.server.sql("SELECT string_agg(name, ' ' ORDER BY name) FROM leasehold.fence"),
        "second {column}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_purge_removes_the_value_of_a_writer_that_it_waited_for() {
    let fixture = Fixture::patient(leasehold_postgres::Mode::Rows).await;
    let mut user = fixture.user().await;
    let mut tx = user.begin().await.expect("begun");
    Fence::default().put(&mut tx, &name("n"), "key", b"late", token(7)).await.expect("accepted");
    let backend = fixture.backend.clone();
    let purging = tokio::spawn(async move { backend.purge(&name("n"), token(8)).await });
    until_blocked(&fixture.server, Duration::ZERO).await;
    tx.commit().await.expect("committed");
    assert!(matches!(purging.await.expect("no panic"), Ok(Fenced::Accepted)));
    assert!(fixture.backend.get(&name("n"), "key").await.expect("answered").is_none());
}

/// An index row has 2,704 bytes and a notification 8,000. Random text does not compress.
#[tokio::test]
async fn the_largest_name_key_and_value_fit_the_servers_limits() {
    use leasehold_core::{FENCED_KEY_BYTES_MAX, FENCED_VALUE_BYTES_MAX, LeaseName};
    let fixture = Fixture::patient(leasehold_postgres::Mode::Rows).await;
    let mut random = fastrand::Rng::with_seed(1);
    let mut text = |bytes| (0..bytes).map(|_| random.alphanumeric()).collect::<String>();
    let (long, key, value) =
        (text(LeaseName::BYTES_MAX), text(FENCED_KEY_BYTES_MAX), text(FENCED_VALUE_BYTES_MAX));
    let held = grant(&fixture.backend, &long, TTL).await;
    fixture.backend.put(&held.name, &key, value.as_bytes(), held.token).await.expect("written");
    let read = fixture.backend.get(&held.name, &key).await.expect("answered").expect("there");
    assert_eq!(read.value, value.as_bytes());
    fixture.server.sql("UPDATE leasehold.leases SET waited = true");
    release(&fixture.backend, &held).await;
}

/// A frozen writer would otherwise keep the mark locked against its successor.
#[tokio::test]
async fn a_transaction_that_locks_a_mark_has_an_idle_timeout() {
    const SHOW: &str = "SELECT current_setting('idle_in_transaction_session_timeout')";
    let fixture = Fixture::patient(leasehold_postgres::Mode::Rows).await;
    let (fence, n, mut user) = (Fence::default(), name("n"), fixture.user().await);
    run(&mut user, "CREATE TABLE report (token bigint)").await;
    run(&mut user, &fence.trigger_sql("report", "token", &n)).await;
    for (own, expected) in [("0", "30s"), ("1d", "30s"), ("10min", "10min"), ("20500ms", "20500ms")] {
        run(&mut user, &format!("SET idle_in_transaction_session_timeout = '{own}'")).await;
        for way in ["check", "stale", "put", "trigger"] {
            let mut tx = user.begin().await.expect("begun");
            match way {
                "check" => fence.check(&mut tx, &n, token(8)).await.expect("accepted"),
                "stale" => assert!(fence.check(&mut tx, &n, token(7)).await.is_err()),
                "put" => fence.put(&mut tx, &n, "k", b"v", token(8)).await.expect("accepted"),
                _ => run(&mut tx, "INSERT INTO report VALUES (8)").await,
            }
            let inside: String = sqlx::query_scalar(SHOW).fetch_one(&mut *tx).await.expect("shown");
            let same = "SELECT count(DISTINCT setting) FROM pg_settings \
                        WHERE name IN ('tcp_user_timeout', 'idle_in_transaction_session_timeout')";
            let values: i64 = sqlx::query_scalar(same).fetch_one(&mut *tx).await.expect("shown");
            assert_eq!(values, 1, "the socket has another limit after {way}");
            tx.commit().await.expect("committed");
            let after: String = sqlx::query_scalar(SHOW).fetch_one(&mut user).await.expect("shown");
            assert_eq!((inside.as_str(), after.as_str()), (expected, own), "{way}");
        }
    }
}
