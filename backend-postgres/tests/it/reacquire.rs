//! The short statement for a name that this client released last: it grants only what the general one would.

use leasehold_core::{Attempt, ErrorKind, LeaseAdmin, LeaseBackend, Token};
use leasehold_postgres::{Mode, PostgresBackend};

use crate::support::*;

#[tokio::test]
async fn a_wrong_guess_costs_one_statement_and_breaks_no_promise() {
    for mode in [Mode::Rows, Mode::Advisory] {
        let fixture = Fixture::patient(mode).await;
        let (own, mut config) = (&fixture.backend, config(fixture.server.addr()));
        be_patient(&mut config, mode);
        let rival = PostgresBackend::connect(config, fixture.watchdog.context()).await.expect("connect");
        let pair = async |name| {
            let before = own.counters().statements;
            let held = grant(own, name, TTL).await;
            let statements = own.counters().statements - before;
            release(own, &held).await;
            (held.token, statements)
        };
        let (first, _) = pair("n").await;
        let (second, statements) = pair("n").await;
        assert!(second > first && statements == 1, "{mode:?}: {statements}");

        // Ahead of the clock, so that only the row and the floors order tokens.
        let floor = Token::from_parts(1, Token::NATIVE_MAX - 100).expect("legal");
        rival.raise_floor(None, floor).await.expect("raised");
        let (lifted, statements) = pair("n").await;
        assert!(lifted > floor && statements == 2, "{mode:?}: {lifted}, {statements}");
        assert_eq!(pair("n").await.0.get(), lifted.get() + 1);
        let mut asked = request("n", TTL);
        asked.token_floor = Token::from_parts(1, Token::NATIVE_MAX - 1).ok();
        let last = granted(own, &asked).await;
        assert!(Some(last.token) > asked.token_floor);
        release(own, &last).await;
        let used_up = try_attempt(own, &request("n", TTL)).await.expect_err("no token is left");
        assert_eq!(used_up.kind(), ErrorKind::TokenRegression, "{used_up}");

        pair("taken").await;
        let held = grant(&rival, "taken", TTL).await;
        assert_eq!(refusal(own, "taken", TTL).await.holder.map(|holder| holder.token), Some(held.token));
        release(&rival, &held).await;
        let locks = "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory'";
        until("no lock is left", SOON, async || (fixture.server.sql(locks) == "0").then_some(())).await;
    }
}

/// A release does not wait for the disk. The setting must end with it: the next grant uses the same connection.
#[tokio::test]
async fn only_a_release_that_frees_the_name_is_not_flushed() {
    for (mode, table) in [(Mode::Rows, "leases"), (Mode::Advisory, "locks")] {
        let fixture = Fixture::patient(mode).await;
        let own = &fixture.backend;
        let first = grant(own, "n", TTL).await;
        fixture.server.sql(&format!(
            "CREATE TABLE commits (n serial, setting text);
             CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
                 INSERT INTO commits (setting) VALUES (current_setting('synchronous_commit')); RETURN NULL; END $$;
             CREATE TRIGGER note AFTER UPDATE ON leasehold.{table} FOR EACH ROW EXECUTE FUNCTION note()"
        ));
        release(own, &first).await;
        let mut keeping = leasehold_core::ReleaseRequest::new(grant(own, "n", TTL).await.claim(), now());
        keeping.keep_for = TTL;
        LeaseBackend::release(own, &keeping).await.expect("answered");
        let settings = fixture.server.sql("SELECT string_agg(setting, ' ' ORDER BY n) FROM commits");
        assert_eq!(settings, "off on on", "{mode:?}: release, grant, release that keeps the name");
    }
}

#[tokio::test]
async fn a_notified_waiter_takes_its_turn_and_no_other() {
    let fixture = Fixture::patient(Mode::Rows).await;
    let own = &fixture.backend;
    let held = grant(own, "n", TTL).await;
    let (first, second) = (request("n", TTL), request("n", TTL));
    let mut ahead = own.waiter(&first).await.expect("queued");
    let mut behind = own.waiter(&second).await.expect("queued");
    assert!(ahead.is_blocked() && behind.is_blocked());
    let seen = refusal(own, "n", TTL).await;
    release(own, &held).await;
    ahead.wait(&seen).await;
    // The hint is for the name, so the waiter behind uses it.
    assert!(matches!(attempt(own, &second).await, Attempt::Held(_)), "the queue was passed over");
    let next = granted(own, &first).await;
    release(own, &next).await;
    behind.wait(&seen).await;
    let before = own.counters().statements;
    assert!(granted(own, &second).await.token > next.token);
    assert_eq!(own.counters().statements - before, 1);
    // Only the short statement dates both by the start of its transaction.
    let row = "SELECT queue IS NULL AND NOT waited AND token_at = acquired_at FROM leasehold.leases";
    assert_eq!(fixture.server.sql(row), "t");
}
