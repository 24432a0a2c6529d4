//! Clients of both modes in one schema, with the rights that the manual prescribes.

use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use leasehold_core::{
    AcquireRequest, Attempt, ForceRelease, LeaseAdmin, LeaseBackend, LeaseClient, Mode as Hold, Page,
    Permits, Released, RenewAnswer, Semaphore, Token,
};
use leasehold_postgres::xact::{Xact, XactAttempt};
use leasehold_postgres::{Mode, Namespace, PostgresBackend, rights_sql};
use sqlx::Connection as _;

use crate::support::*;

/// A server, a client in rows, and an advisory one.
async fn fleet() -> (Fixture, PostgresBackend, PostgresBackend) {
    let fixture = Fixture::patient(Mode::Rows).await;
    fixture.server.sql(&format!("CREATE ROLE app LOGIN; {}", rights_sql(&Namespace::default(), "app")));
    let connect = async |mode| {
        let mut config = config(fixture.server.addr());
        be_patient(&mut config, mode);
        config.user = "app".to_owned();
        PostgresBackend::connect(config, fixture.watchdog.context()).await.expect("connect")
    };
    let (rows, advisory) = (connect(Mode::Rows).await, connect(Mode::Advisory).await);
    (fixture, rows, advisory)
}

/// A writer, a reader and a permit in rows, each with the stored name that it takes.
fn kinds() -> [(AcquireRequest, String); 3] {
    let semaphore = Semaphore::named(&name("s")).expect("short enough");
    let (mut reader, mut permit) = (request("r", TTL), request(semaphore.queue().as_str(), TTL));
    (reader.mode, permit.mode) = (Hold::Shared, Hold::Permits(Permits::new(1, 1)));
    [
        (request("w", TTL), "w".to_owned()),
        (reader, "r".to_owned()),
        (permit, semaphore.permit(0).as_str().to_owned()),
    ]
}

/// Far ahead of the clock, so that only what is stored orders tokens.
fn ahead() -> Token {
    Token::from_parts(1, Token::NATIVE_MAX - 1_000).expect("legal")
}

#[tokio::test]
async fn every_kind_excludes_the_other_mode_and_tokens_rise() {
    let (_fixture, rows, advisory) = fleet().await;
    rows.raise_floor(None, ahead()).await.expect("raised");
    for (asked, stored) in kinds() {
        let mut last = ahead();
        // From the second round on, the short statements are tried first.
        for _ in 0..3 {
            let held = grant(&advisory, &stored, TTL).await;
            assert!(held.token > last, "{stored}");
            assert!(matches!(attempt(&rows, &asked).await, Attempt::Held(_)), "{stored}");
            release(&advisory, &held).await;
            let next = granted(&rows, &asked).await;
            assert!(next.token > held.token, "{stored}");
            assert_eq!(refusal(&advisory, &stored, TTL).await.holder.map(|it| it.token), Some(next.token));
            release(&rows, &next).await;
            last = next.token;
        }
    }
}

#[tokio::test]
async fn the_short_statements_pass_no_holder_of_the_other_mode() {
    let (_fixture, rows, advisory) = fleet().await;
    for (own, other, text) in [(&rows, &advisory, "a"), (&advisory, &rows, "b")] {
        release(own, &grant(own, text, TTL).await).await;
        let held = grant(other, text, TTL).await;
        assert_eq!(refusal(own, text, TTL).await.holder.map(|it| it.token), Some(held.token));
    }
}

/// Release 0.1.6 writes an advisory grant only to the table `locks`.
#[tokio::test]
async fn a_grant_without_a_claim_is_respected() {
    let (fixture, rows, _) = fleet().await;
    for (asked, stored) in kinds() {
        release(&rows, &granted(&rows, &asked).await).await;
        fixture.server.sql(&format!(
            "INSERT INTO leasehold.locks (name, owner, token, token_at, expires_at, acquired_at)
             VALUES ('{stored}', '\\x{}', {}, now(), now() + '1 h', now())",
            "ab".repeat(16),
            ahead()
        ));
        assert!(matches!(attempt(&rows, &asked).await, Attempt::Held(_)), "{stored}");
        fixture.server.sql("UPDATE leasehold.locks SET owner = NULL, expires_at = 'epoch'");
        assert!(granted(&rows, &asked).await.token > ahead(), "{stored}");
    }
}

/// Each statement has its snapshot before the other mode's grant commits, and then waits for the row.
#[tokio::test(flavor = "multi_thread")]
async fn a_grant_that_commits_during_an_attempt_refuses_it() {
    let (fixture, rows, advisory) = fleet().await;
    let mut user = fixture.user().await;
    let owner = "ab".repeat(16);
    for (asked, stored) in kinds() {
        release(&rows, &granted(&rows, &asked).await).await;
        // The first transaction on a name creates its row in `locks`, so nothing but its claim is in the way.
        let mut tx = user.begin().await.expect("begun");
        let taken = Xact::default().try_acquire(&mut tx, &name(&stored)).await.expect("answered");
        assert!(matches!(taken, XactAttempt::Granted(_)), "{taken:?}");
        let hold = format!("owner = '\\x{owner}', expires_at = now() + '1 h' WHERE name = '{stored}'");
        run(&mut tx, &format!("UPDATE leasehold.locks SET {hold}")).await;
        let commit = async {
            until_blocked(&fixture.server, Duration::ZERO).await;
            tx.commit().await.expect("committed");
        };
        let (answer, ()) = tokio::join!(attempt(&rows, &asked), commit);
        assert!(matches!(answer, Attempt::Held(_)), "{stored}: {answer:?}");
    }
    for (text, is_guessed) in [("new", false), ("known", true)] {
        if is_guessed {
            release(&advisory, &grant(&advisory, text, TTL).await).await;
        }
        let hold = format!(
            "BEGIN; INSERT INTO leasehold.leases (name, owner, token, token_at, expires_at, acquired_at)
             VALUES ('{text}', '\\x{owner}', 7, now(), now() + '1 h', now())
             ON CONFLICT (name) DO UPDATE SET owner = excluded.owner, expires_at = excluded.expires_at"
        );
        run(&mut user, &hold).await;
        let commit = async {
            until_blocked(&fixture.server, Duration::ZERO).await;
            run(&mut user, "COMMIT").await;
        };
        let (seen, ()) = tokio::join!(refusal(&advisory, text, TTL), commit);
        assert!(seen.holder.is_some(), "{text}: {seen:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn racing_clients_keep_a_lock_and_a_limit() {
    let (fixture, rows, advisory) = fleet().await;
    let clients = [rows, advisory].map(|backend| LeaseClient::new(backend, &fixture.watchdog));
    for limit in [None, Some(2)] {
        let (inside, last) = (AtomicU32::new(0), AtomicU64::new(0));
        let work = async |client: &LeaseClient| {
            for _ in 0..25 {
                let lease = match limit {
                    Some(limit) => client.lock("pool").limit(limit).wait(TTL).acquire().await,
                    None => client.lock("one").wait(TTL).acquire().await,
                };
                let lease = lease.expect("granted");
                assert!(inside.fetch_add(1, Ordering::SeqCst) < limit.unwrap_or(1));
                let token = lease.token().get();
                assert!(last.swap(token, Ordering::SeqCst) < token || limit.is_some());
                tokio::time::sleep(Duration::from_millis(2)).await;
                inside.fetch_sub(1, Ordering::SeqCst);
                lease.complete().await.expect("released");
            }
        };
        join_all(clients.iter().cycle().take(6).map(work)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_waiter_gets_the_name_long_before_the_other_modes_grant_would_expire() {
    let (fixture, rows, advisory) = fleet().await;
    let [rows, advisory] = [rows, advisory].map(|backend| LeaseClient::new(backend, &fixture.watchdog));
    let lock = |client: &LeaseClient, kind: &str| match kind {
        "permit" => client.lock("pool").limit(1),
        "reader" => client.lock("doc").shared(),
        _ => client.lock("doc"),
    };
    for ((holder, held), (waiter, wanted)) in [
        ((&rows, "writer"), (&advisory, "writer")),
        ((&advisory, "writer"), (&rows, "writer")),
        ((&rows, "reader"), (&advisory, "writer")),
        ((&advisory, "writer"), (&rows, "reader")),
        ((&rows, "permit"), (&advisory, "permit")),
        ((&advisory, "permit"), (&rows, "permit")),
    ] {
        let lease = lock(holder, held).ttl(TTL * 10).acquire().await.expect("granted");
        let waiting = lock(waiter, wanted).wait(TTL);
        let releasing = async {
            tokio::time::sleep(Duration::from_millis(700)).await;
            let at = Instant::now();
            lease.complete().await.expect("released");
            at
        };
        let ((next, granted_at), released_at) =
            tokio::join!(async { (waiting.acquire().await, Instant::now()) }, releasing);
        next.expect("granted").complete().await.expect("released");
        let lag = granted_at.checked_duration_since(released_at).expect("not before the release");
        assert!(lag < SOON / 2, "{wanted} after {held}: {lag:?}");
    }
}

#[tokio::test]
async fn a_lock_and_a_permit_of_different_modes_exclude_each_other() {
    let (fixture, rows, advisory) = fleet().await;
    let [rows, advisory] = [rows, advisory].map(|backend| LeaseClient::new(backend, &fixture.watchdog));
    for (one, other, text) in [(&rows, &advisory, "a"), (&advisory, &rows, "b")] {
        let (lock, permit) = (one.lock(text), other.lock(text).limit(2));
        for (first, second) in [(&lock, &permit), (&permit, &lock)] {
            let held = first.try_acquire().await.expect("granted");
            assert!(second.try_acquire().await.is_err_and(|error| error.is_held()), "{text}");
            held.complete().await.expect("released");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lock_in_rows_sees_a_first_advisory_permit_that_its_snapshot_has_missed() {
    let (fixture, rows, advisory) = fleet().await;
    let [rows, advisory] = [rows, advisory].map(|backend| LeaseClient::new(backend, &fixture.watchdog));
    fixture.server.sql(
        "CREATE FUNCTION stall() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
             PERFORM pg_advisory_xact_lock(7); RETURN NEW; END $$;
         CREATE TRIGGER stall BEFORE INSERT ON leasehold.leases FOR EACH ROW
           WHEN (NEW.name = 'n' AND NEW.owner IS NOT NULL) EXECUTE FUNCTION stall()",
    );
    let mut user = fixture.user().await;
    run(&mut user, "SELECT pg_advisory_lock(7)").await;
    let overtaking = async {
        until_blocked(&fixture.server, Duration::ZERO).await;
        let permit = advisory.lock("n").limit(2).try_acquire().await.expect("granted");
        run(&mut user, "SELECT pg_advisory_unlock(7)").await;
        permit
    };
    let lock = rows.lock("n");
    let (answer, _permit) = tokio::join!(lock.try_acquire(), overtaking);
    assert!(answer.as_ref().is_err_and(|error| error.is_held()), "{answer:?}");
}

#[tokio::test]
async fn a_transaction_and_a_grant_in_rows_exclude_each_other() {
    let (fixture, rows, _) = fleet().await;
    let (xact, mut user) = (Xact::default(), fixture.user().await);
    let held = grant(&rows, "n", TTL).await;
    let mut tx = user.begin().await.expect("begun");
    assert_eq!(xact.try_acquire(&mut tx, &name("n")).await.expect("answered"), XactAttempt::Held);
    assert!(matches!(renew(&rows, &held).await, RenewAnswer::Renewed { .. }));
    tx.commit().await.expect("committed");
    release(&rows, &held).await;

    let mut tx = user.begin().await.expect("begun");
    let XactAttempt::Granted(token) = xact.try_acquire(&mut tx, &name("n")).await.expect("answered") else {
        panic!("held by nobody")
    };
    refusal(&rows, "n", TTL).await;
    tx.commit().await.expect("committed");
    assert!(held.token < token && token < grant(&rows, "n", TTL).await.token);
}

#[tokio::test]
async fn a_transaction_and_the_permits_of_its_name_exclude_each_other() {
    let (fixture, rows, advisory) = fleet().await;
    let (xact, mut user) = (Xact::default(), fixture.user().await);
    let watchdog = leasehold_core::Watchdog::global().expect("threads");
    for (backend, text) in [(rows, "a"), (advisory, "b")] {
        let pool = LeaseClient::new(backend, &watchdog).lock(text).limit(2);
        let permit = pool.try_acquire().await.expect("granted");
        let mut tx = user.begin().await.expect("begun");
        assert_eq!(xact.try_acquire(&mut tx, &name(text)).await.expect("answered"), XactAttempt::Held);
        tx.commit().await.expect("committed");
        permit.release().await.expect("released");

        let mut tx = user.begin().await.expect("begun");
        let taken = xact.try_acquire(&mut tx, &name(text)).await.expect("answered");
        assert!(matches!(taken, XactAttempt::Granted(_)), "{taken:?}");
        assert!(pool.try_acquire().await.is_err(), "a permit beside the transaction");
        tx.commit().await.expect("committed");
        pool.acquire().await.expect("granted").release().await.expect("released");
    }
}

#[tokio::test]
async fn an_operator_sees_and_ends_the_grants_of_either_mode() {
    let (_fixture, rows, advisory) = fleet().await;
    for (holder, operator, text) in [(&rows, &advisory, "a"), (&advisory, &rows, "b")] {
        let held = grant(holder, text, TTL).await;
        let seen = operator.inspect(&name(text)).await.expect("answered");
        assert_eq!(seen.holder().map(|it| it.token), Some(held.token));
        let listed = operator.list("", &Page::first()).await.expect("answered");
        assert_eq!(listed.iter().map(|it| it.name.as_str()).collect::<Vec<_>>(), [text]);
        let forced = ForceRelease::new(name(text), held.token, "operator", "test", Duration::ZERO, now());
        assert!(matches!(operator.force_release(&forced).await, Ok(Released::Released)));
        release(operator, &grant(operator, text, TTL).await).await;
        assert!(matches!(renew(holder, &held).await, RenewAnswer::Lost(_)));
    }
}

#[tokio::test]
async fn an_advisory_client_collects_its_claims() {
    let (fixture, _, advisory) = fleet().await;
    release(&advisory, &grant(&advisory, "free", TTL).await).await;
    grant(&advisory, "held", TTL).await;
    advisory.collect(Duration::ZERO).await.expect("collected");
    assert_eq!(fixture.server.sql("SELECT string_agg(name, ' ') FROM leasehold.leases"), "held");
}
