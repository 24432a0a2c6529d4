//! The short statement for a name that this client released last: it grants only what the general one would.

use leasehold_core::{ErrorKind, LeaseAdmin, Token};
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
        leasehold_core::LeaseBackend::release(own, &keeping).await.expect("answered");
        let settings = fixture.server.sql("SELECT string_agg(setting, ' ' ORDER BY n) FROM commits");
        assert_eq!(settings, "off on on", "{mode:?}: release, grant, release that keeps the name");
    }
}
