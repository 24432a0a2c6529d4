//! Watchers, and the notifications of a conversion.

use std::time::Duration;

use leasehold_core::{Convert, ErrorKind, LeaseBackend, Observe, RenewAnswer, Watcher};
use leasehold_postgres::{Mode, Pooler};
use leasehold_testkit::postgres::PostgresOptions;
use tokio::time::timeout;

use crate::support::*;

const QUIET: Duration = Duration::from_millis(300);

async fn signalled(watcher: &mut dyn Watcher) {
    timeout(SOON, watcher.changed()).await.expect("signalled");
}

#[tokio::test]
async fn a_grant_is_marked_once_and_without_a_flush() {
    for (mode, table) in [(Mode::Rows, "leases"), (Mode::Advisory, "locks")] {
        let Fixture { backend, server, .. } = &Fixture::patient(mode).await;
        release(backend, &grant(backend, "free", TTL).await).await;
        let held = [grant(backend, "a", TTL).await, grant(backend, "b", TTL).await];
        server.sql(&format!(
            "CREATE TABLE writes (name text, setting text);
             CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
                 INSERT INTO writes VALUES (NEW.name, current_setting('synchronous_commit')); RETURN NULL; END $$;
             CREATE TRIGGER note AFTER UPDATE ON leasehold.{table} FOR EACH ROW EXECUTE FUNCTION note()"
        ));
        let mut watcher = backend.watch(&["a", "free", "absent", "b"].map(name)).await.expect("watching");
        for statements in [2, 1] {
            let before = backend.counters().statements;
            watcher.inspect().await.expect("answered");
            timeout(QUIET, watcher.changed()).await.expect_err("nothing has changed");
            assert_eq!(backend.counters().statements - before, statements, "{mode:?}");
        }
        let writes = server.sql("SELECT string_agg(name || ' ' || setting, ', ' ORDER BY name) FROM writes");
        assert_eq!(writes, "a off, b off", "{mode:?}");
        release(backend, &held[1]).await;
        signalled(&mut *watcher).await;
    }
}

#[tokio::test]
async fn a_locked_row_is_not_waited_for_and_its_release_is_not_missed() {
    let fixture = Fixture::patient(Mode::Rows).await;
    let backend = &fixture.backend;
    let (free, locked) = (grant(backend, "a", TTL).await, grant(backend, "b", TTL).await);
    let mut user = fixture.user().await;
    run(&mut user, "BEGIN; SELECT FROM leasehold.leases WHERE name = 'b' FOR UPDATE").await;
    let mut watcher = backend.watch(&["a", "b"].map(name)).await.expect("watching");
    watcher.inspect().await.expect("answered");
    assert_eq!([fixture.field("a", "waited"), fixture.field("b", "waited")], ["t", "f"]);
    assert!(matches!(renew(backend, &free).await, RenewAnswer::Renewed { .. }));
    run(&mut user, "COMMIT").await;
    release(backend, &locked).await;
    assert_eq!(fixture.field("b", "waited"), "f", "the release has notified nobody");
    signalled(&mut *watcher).await;
}

#[tokio::test]
async fn a_watcher_without_a_listener_polls_and_writes_nothing() {
    let fixture = Fixture::with(PostgresOptions::new(), |config| {
        be_patient(config, Mode::Rows);
        config.pooler = Pooler::Session;
    });
    let fixture = fixture.await;
    let backend = &fixture.backend;
    let held = grant(backend, "n", TTL).await;
    let mut watcher = backend.watch(&[name("n")]).await.expect("watching");
    watcher.inspect().await.expect("answered");
    timeout(QUIET, watcher.changed()).await.expect_err("nothing has changed");
    assert_eq!((fixture.field("n", "waited").as_str(), backend.counters().listener_connects), ("f", 0));
    release(backend, &held).await;
    // The name is taken again before the next poll.
    grant(backend, "n", TTL).await;
    signalled(&mut *watcher).await;
}

fn reader() -> leasehold_core::AcquireRequest {
    let mut asked = request("n", TTL);
    asked.mode = leasehold_core::Mode::Shared;
    asked
}

#[tokio::test]
async fn a_conversion_notifies_and_keeps_the_queue() {
    let fixture = Fixture::patient(Mode::Rows).await;
    let backend = fixture.rival().await;
    let writer = grant(&backend, "n", TTL).await;
    let mut watcher = backend.watch(&[name("n")]).await.expect("watching");
    watcher.inspect().await.expect("answered");
    let mut waiter = backend.waiter(&reader()).await.expect("queued");
    let seen = refusal(&backend, "n", TTL).await;
    backend.convert(&writer.claim(), &reader()).await.expect("answered").expect("converted");
    signalled(&mut *watcher).await;
    timeout(SOON, waiter.wait(&seen)).await.expect("notified");
    let seen = backend.inspect_many(&[name("n")]).await.expect("answered");
    assert_eq!(seen[0].waiting, Some(1));
}

#[tokio::test]
async fn an_expired_corrupt_or_advisory_grant_is_not_converted() {
    let fixture = Fixture::patient(Mode::Rows).await;
    let (from, to) = (grant(&fixture.backend, "n", TTL).await.claim(), reader());
    fixture.server.sql("UPDATE leasehold.leases SET expires_at = now()");
    assert!(fixture.backend.convert(&from, &to).await.expect("answered").is_none());
    fixture.server.sql("UPDATE leasehold.leases SET expires_at = now() + '1h', format = 2");
    assert_eq!(fixture.backend.convert(&from, &to).await.expect_err("corrupt").kind(), ErrorKind::Corrupt);
    let Fixture { backend, .. } = &Fixture::patient(Mode::Advisory).await;
    assert!(backend.facets().convert.is_none());
    assert_eq!(backend.convert(&from, &to).await.expect_err("refused").kind(), ErrorKind::Unsupported);
}
