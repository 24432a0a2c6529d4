//! Links that are slow, silent or gone, servers that stop and come back, and callers who go away.

use std::sync::Arc;
use std::time::Duration;

use leasehold_core::backend::Member;
use leasehold_core::{
    Effect, ErrorKind, LeaseAdmin, LeaseBackend, LeaseClient, ReleaseRequest, Released, RenewAnswer,
    Settings, TryAcquire,
};
use leasehold_postgres::{Host, Mode};
use leasehold_testkit::postgres::PostgresOptions;
use leasehold_testkit::proxy::{Action, Direction, Ending, Peer, When};

use crate::shared;
use crate::support::*;

/// All connections for calls are in use, by statements that wait: renewals go on.
#[tokio::test(flavor = "multi_thread")]
async fn an_exhausted_pool_delays_no_renewal() {
    let fixture = Fixture::with(PostgresOptions::new(), |config| {
        (config.connections, config.op_timeout) = (Some(1), TTL / 3);
    })
    .await;
    let held = grant(&fixture.backend, "held", TTL).await;
    let blocked = grant(&fixture.backend, "blocked", TTL).await;
    release(&fixture.backend, &blocked).await;
    let mut user = fixture.user().await;
    run(&mut user, "BEGIN; SELECT FROM leasehold.leases WHERE name = 'blocked' FOR UPDATE").await;
    let backend = fixture.backend.clone();
    let waiting = tokio::spawn(async move { grant(&backend, "blocked", TTL).await });
    until_blocked(&fixture.server, Duration::ZERO).await;
    for _ in 0..5 {
        assert!(matches!(renew(&fixture.backend, &held).await, RenewAnswer::Renewed { .. }));
    }
    assert!(!waiting.is_finished(), "the danger was there: the only connection was in use");
    run(&mut user, "COMMIT").await;
    waiting.await.expect("granted");
}

/// Raising the floor locks the tables. A client that hears nothing more, like one that is frozen, must not keep them locked.
#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_stalls_while_it_raises_the_floor_blocks_no_renewal() {
    const LOCKS: &str = "SELECT count(*) FROM pg_locks WHERE mode = 'ShareRowExclusiveLock'";
    let fixture = Fixture::patient(Mode::Rows).await;
    let rival = fixture.rival().await;
    // A name is no SQL, whatever it looks like.
    let held = grant(&rival, "it's $1; ü\\", TTL).await;
    for call in ["raise_floor", "raise_epoch", "raise_floor_while"] {
        let stalled = fixture.proxy.once(When::reply_to_request().containing("LOCK TABLE"), Action::Hold);
        let (backend, name, token) = (fixture.backend.clone(), held.name.clone(), held.token);
        let raising = tokio::spawn(async move {
            match call {
                "raise_floor" => backend.raise_floor(None, token).await.map(|()| true),
                "raise_epoch" => backend.raise_epoch().await.map(|epoch| epoch == 1),
                _ => backend.raise_floor_while(&name, token, token).await,
            }
        });
        until("the server has answered", SOON, async || (stalled.hits() == 1).then_some(())).await;
        assert_eq!(fixture.server.sql(LOCKS), "0", "{call}");
        assert!(matches!(renew(&rival, &held).await, RenewAnswer::Renewed { .. }), "{call}");
        assert!(!raising.is_finished(), "the danger was there: {call} had not heard the answer");
        stalled.release();
        assert!(raising.await.expect("no panic").expect(call), "{call}");
    }
}

/// B14, I7: a delayed acquire that arrives after its client gave up is refused by the server.
#[tokio::test(flavor = "multi_thread")]
async fn a_delayed_acquire_leaves_nothing_behind() {
    let fixture = Fixture::with(PostgresOptions::new(), |config| config.op_timeout = shared::LIMIT).await;
    let acquire_of = |text: &str| When::request().containing(text);
    shared::delayed_acquire(&fixture, SOON, acquire_of, |text| fixture.field(text, "owner").is_empty()).await;
}

/// An acquire that waits for a lock until its caller has gone is not granted afterwards, and its release comes behind it.
#[tokio::test(flavor = "multi_thread")]
async fn an_attempt_that_waits_for_a_lock_is_not_granted_after_its_time() {
    const LIMIT: Duration = Duration::from_millis(1_000);
    let fixture = Fixture::with(PostgresOptions::new(), |config| config.op_timeout = LIMIT).await;
    let first = grant(&fixture.backend, "n", TTL).await;
    release(&fixture.backend, &first).await;
    let mut user = fixture.user().await;
    run(&mut user, "BEGIN; SELECT FROM leasehold.leases WHERE name = 'n' FOR UPDATE").await;
    let mine = request("n", TTL);
    let error = try_attempt(&fixture.backend, &mine).await.expect_err("it is locked");
    assert_eq!((error.kind(), error.effect()), (ErrorKind::Unavailable, Effect::None), "{error}");
    assert!(error.message().contains("locked"), "{error}");
    // The caller goes away in the middle: the server ends what it was doing, and closes the connection.
    let backend = fixture.backend.clone();
    let dropped = tokio::spawn(async move { try_attempt(&backend, &request("n", TTL)).await });
    until_blocked(&fixture.server, Duration::ZERO).await;
    dropped.abort();
    let waiting = "SELECT count(*) FROM pg_stat_activity WHERE wait_event_type = 'Lock'";
    until("the server ends it", SOON, async || (fixture.server.sql(waiting) == "0").then_some(())).await;
    run(&mut user, "COMMIT").await;
    assert_eq!(fixture.field("n", "owner"), "");
    grant(&fixture.backend, "n", TTL).await;
}

/// An operator cancels a statement: what became of it is unknown, and nothing is asked on its connection any more.
#[tokio::test(flavor = "multi_thread")]
async fn a_cancelled_statement_is_unknown_and_ends_its_connection() {
    let fixture = Fixture::with(PostgresOptions::new(), |config| config.op_timeout = TTL / 2).await;
    let first = grant(&fixture.backend, "n", TTL).await;
    release(&fixture.backend, &first).await;
    let mut user = fixture.user().await;
    run(&mut user, "BEGIN; SELECT FROM leasehold.leases WHERE name = 'n' FOR UPDATE").await;
    let backend = fixture.backend.clone();
    let waiting = tokio::spawn(async move { try_attempt(&backend, &request("n", TTL)).await });
    until_blocked(&fixture.server, Duration::ZERO).await;
    let its = fixture.server.sql("SELECT pid FROM pg_stat_activity WHERE wait_event_type = 'Lock'");
    assert_eq!(fixture.server.sql(&format!("SELECT pg_cancel_backend({its})")), "t");
    let error = waiting.await.expect("no panic").expect_err("cancelled");
    assert_eq!((error.kind(), error.effect()), (ErrorKind::Timeout, Effect::Unknown), "{error}");
    let left = format!("SELECT count(*) FROM pg_stat_activity WHERE pid = {its}");
    until("its connection ends", SOON, async || (fixture.server.sql(&left) == "0").then_some(())).await;
    run(&mut user, "COMMIT").await;
    grant(&fixture.backend, "n", TTL).await;
}

/// A release that overtakes its acquire, which has not committed yet, waits for it and ends what it was granted.
#[tokio::test(flavor = "multi_thread")]
async fn a_release_waits_for_its_own_acquire() {
    for had_a_row in [false, true] {
        let fixture = Fixture::new().await;
        if had_a_row {
            let held = grant(&fixture.backend, "n", TTL).await;
            release(&fixture.backend, &held).await;
        }
        // What an acquire of this owner does, stopped just before its commit.
        let mine = request("n", TTL);
        let owner = mine.owner.to_hex();
        let mut user = fixture.user().await;
        run(
            &mut user,
            &format!(
                "BEGIN; INSERT INTO leasehold.leases (name, owner, token, token_at, expires_at, acquired_at)
                 VALUES ('n', '\\x{owner}', 9, now(), now() + interval '1 h', now())
                 ON CONFLICT (name) DO UPDATE SET owner = excluded.owner, expires_at = excluded.expires_at"
            ),
        )
        .await;
        let backend = fixture.backend.clone();
        let claim = mine.claim();
        let releasing =
            tokio::spawn(async move { backend.release(&ReleaseRequest::new(claim, now())).await });
        until_blocked(&fixture.server, Duration::ZERO).await;
        run(&mut user, "COMMIT").await;
        let released = releasing.await.expect("no panic");
        assert!(matches!(released, Ok(Released::Released)), "{released:?}");
        assert_eq!(fixture.field("n", "owner"), "", "a grant is left that nobody knows of");
    }
}

/// B14: the reply is lost, the client gives up, and the name is free again within the operation timeout.
#[tokio::test(flavor = "multi_thread")]
async fn lost_replies_leave_nothing_behind() {
    let fixture = Fixture::with(PostgresOptions::new(), |config| config.op_timeout = shared::LIMIT).await;
    shared::lost_replies(&fixture, SOON, || !fixture.field("n", "token").is_empty()).await;
}

/// Every call of a backend ends within its time limit when the link swallows everything, and it recovers.
#[tokio::test(flavor = "multi_thread")]
async fn a_silent_link_ends_every_call_and_is_made_anew() {
    const LIMIT: Duration = Duration::from_millis(1_200);
    let fixture = Fixture::with(PostgresOptions::new(), |config| config.op_timeout = LIMIT).await;
    let held = grant(&fixture.backend, "n", TTL).await;
    fixture.proxy.half_open(Peer::Server);
    let started = std::time::Instant::now();
    let error = try_attempt(&fixture.backend, &request("m", TTL)).await.expect_err("nobody answers");
    assert_eq!((error.kind(), error.effect()), (ErrorKind::Timeout, Effect::Unknown), "{error}");
    assert!(started.elapsed() < LIMIT * 2 + SOON, "{:?}", started.elapsed());
    // All silent connections were given up with that one: the next calls go through.
    assert!(matches!(renew(&fixture.backend, &held).await, RenewAnswer::Renewed { .. }));
    grant(&fixture.backend, "m", TTL).await;
}

/// One attempt is all that a short lease has time for on a connection that has gone silent, whether it stands or is
/// being opened. What a black hole has held back arrives when it is gone.
#[tokio::test(flavor = "multi_thread")]
async fn a_connection_that_went_silent_costs_no_short_lease() {
    shared::silent_connections("leasehold renewals").await;
}

/// The core gives a renewal up long before its lease is over. Then there is no time for another connection that is as
/// silent: the next try has a new one.
#[tokio::test(flavor = "multi_thread")]
async fn a_renewal_that_was_given_up_leaves_no_silent_connection() {
    let fixture = Fixture::new().await;
    let (one, two) = (grant(&fixture.backend, "one", TTL).await, grant(&fixture.backend, "two", TTL).await);
    let idle = || {
        fixture.server.sql(
            "SELECT count(*) FROM pg_stat_activity WHERE application_name = 'leasehold renewals' AND state = 'idle'",
        )
    };
    // Two at once open a connection more.
    until("there are two connections", SOON, async || {
        _ = tokio::join!(renew(&fixture.backend, &one), renew(&fixture.backend, &two));
        (idle() == "2").then_some(())
    })
    .await;
    assert!(fixture.proxy.half_open(Peer::Server) >= 2, "the danger was there");
    let given_up = tokio::time::timeout(Duration::from_millis(200), try_renew(&fixture.backend, &one)).await;
    assert!(given_up.is_err(), "{given_up:?}");
    assert!(matches!(renew(&fixture.backend, &one).await, RenewAnswer::Renewed { .. }));
}

/// On a slow link a login takes longer than those have time for who wait for it: it goes on without them, and serves the
/// next one.
#[tokio::test(flavor = "multi_thread")]
async fn a_login_outlasts_its_callers() {
    /// Of which a login needs four, and a call on a new connection two.
    const ANSWER: Duration = Duration::from_millis(150);
    const PATIENCE: Duration = Duration::from_millis(550);
    let fixture = Fixture::new().await;
    let held = grant(&fixture.backend, "n", TTL).await;
    fixture.proxy.latency(Direction::ToClient, ANSWER, Duration::ZERO);
    for is_renewal in [true, false] {
        fixture.proxy.cut();
        until("an answer", TTL, async || {
            let asking = async {
                if is_renewal {
                    try_renew(&fixture.backend, &held).await.is_ok()
                } else {
                    try_attempt(&fixture.backend, &request("m", TTL)).await.is_ok()
                }
            };
            tokio::time::timeout(PATIENCE, asking).await.is_ok_and(|is_answered| is_answered).then_some(())
        })
        .await;
    }
}

/// A frozen server answers nobody: every call ends in time, and what is held is still there afterwards.
#[tokio::test(flavor = "multi_thread")]
async fn a_frozen_server_ends_every_call() {
    const LIMIT: Duration = Duration::from_millis(600);
    let fixture = Fixture::with(PostgresOptions::new(), |config| {
        (config.op_timeout, config.connect_timeout) = (LIMIT, LIMIT);
    })
    .await;
    let held = grant(&fixture.backend, "n", TTL).await;
    fixture.server.freeze();
    for _ in 0..2 {
        let started = std::time::Instant::now();
        try_attempt(&fixture.backend, &request("m", TTL)).await.expect_err("nobody answers");
        try_renew(&fixture.backend, &held).await.expect_err("nobody answers");
        fixture.backend.inspect(&name("n")).await.expect_err("nobody answers");
        assert!(started.elapsed() < LIMIT * 3 + SOON, "{:?}", started.elapsed());
    }
    fixture.server.thaw();
    let (answer, took) =
        until("the renewal", TTL, async || try_renew(&fixture.backend, &held).await.ok()).await;
    assert!(matches!(answer, RenewAnswer::Renewed { .. }), "{answer:?} after {took:?}");
}

/// B57, B15: connections that are ended by an operator, and a server that is killed and comes back, cost no lease.
#[tokio::test(flavor = "multi_thread")]
async fn ended_connections_and_restarts_cost_no_lease() {
    let fixture = Fixture::new().await;
    let client = LeaseClient::with_backend(Arc::new(fixture.backend.clone()), &fixture.watchdog);
    let TryAcquire::Granted(lease) =
        client.try_acquire(&name("n"), &Settings::new().ttl(TTL)).await.expect("answered")
    else {
        panic!("held by nobody")
    };
    for round in 0..3 {
        let ended = fixture.server.terminate("application_name LIKE 'leasehold%'");
        assert!(ended >= 1, "the danger was there: {ended} in round {round}");
        lease.check().expect("still held");
        // One call may have found its connection dead; the next one has another.
        until("calls go through", SOON, async || {
            try_attempt(&fixture.backend, &request("n", TTL)).await.ok()
        })
        .await;
    }
    fixture.server.restart().expect("it starts again");
    let (seen, _) = until("an answer", TTL, async || fixture.backend.inspect(&name("n")).await.ok()).await;
    assert_eq!(seen.holder().map(|holder| holder.token), Some(lease.token()), "it was on the disk");
    lease.renew().await.expect("renewed");
    let token = lease.token();
    lease.release().await.expect("released");
    assert!(grant(&fixture.backend, "n", TTL).await.token > token);
}

/// However many call, a server that is away is asked at most once a pause.
#[tokio::test(flavor = "multi_thread")]
async fn reconnects_are_bounded() {
    const WAIT: Duration = Duration::from_secs(3);
    let fixture = Fixture::with(PostgresOptions::new(), |config| {
        // One try to listen lasts as long as its timeout, and two must fit into the wait.
        (config.op_timeout, config.connect_timeout) = (Duration::from_secs(1), Duration::from_secs(2));
    })
    .await;
    let held = grant(&fixture.backend, "n", TTL).await;
    let waiter = fixture.backend.waiter(&request("n", TTL)).await.expect("listening");
    let before = fixture.backend.counters();
    let failures = shared::calls_during_an_outage(&fixture, &held, WAIT).await;
    let after = fixture.backend.counters();
    let connects = after.connects - before.connects;
    let listens = after.listener_connects - before.listener_connects;
    println!("{failures} calls failed, {connects} connects, {listens} to listen");
    assert!(failures >= 40, "the danger was there: {failures}");
    // Two places: 25, 50, … 800 ms and then once a second, each shortened by up to a half.
    assert!((4..=30).contains(&connects), "{connects} tries to connect in {WAIT:?}");
    assert!((2..=15).contains(&listens), "{listens} tries to listen in {WAIT:?}");
    fixture.proxy.heal();
    let (answer, took) = until("renewed", TTL, async || try_renew(&fixture.backend, &held).await.ok()).await;
    assert!(matches!(answer, RenewAnswer::Renewed { .. }), "{answer:?}");
    assert!(took < SOON, "back after {took:?}");
    drop(waiter);
}

/// B90: whenever the caller goes away, nothing is left: another client gets the name within the operation timeout.
#[tokio::test(flavor = "multi_thread")]
async fn dropped_attempts_leave_nothing_behind() {
    shared::dropped_attempts(Duration::from_micros(400), 5).await;
}

/// The first of several hosts takes connections and says nothing, as one does that hangs: the primary is found all the same,
/// and when the hosts change places in the middle too.
#[tokio::test(flavor = "multi_thread")]
async fn a_silent_host_hides_no_primary() {
    let silent = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    let fixture = Fixture::with(PostgresOptions::new(), |config| {
        let port = silent.local_addr().expect("bound").port();
        config.hosts.insert(0, Host::Tcp { host: "127.0.0.1".to_owned(), port });
    })
    .await;
    let held = grant(&fixture.backend, "n", TTL).await;
    assert!(fixture.backend.waiter(&request("n", TTL)).await.is_ok(), "whoever waits finds it too");
    // Connections are made anew: the last primary is asked first.
    fixture.proxy.cut();
    until("renewed", SOON, async || try_renew(&fixture.backend, &held).await.ok()).await;
    drop(fixture);
    let standby = PostgresOptions::new().standby().start().expect("a server");
    let fixture = Fixture::with(PostgresOptions::new(), |config| {
        let (ip, port) = (standby.addr().ip().to_string(), standby.port());
        config.hosts.push(Host::Tcp { host: ip, port });
    })
    .await;
    fixture.proxy.black_hole();
    fixture.proxy.cut();
    // Nobody is a primary any more: that is told, and not kept for a fact.
    try_attempt(&fixture.backend, &request("m", TTL)).await.expect_err("no primary");
    fixture.proxy.heal();
    until("granted", SOON, async || try_attempt(&fixture.backend, &request("m", TTL)).await.ok()).await;
}

/// A client that freezes, or is cut off, while it raises the epoch has both tables locked. The server ends its transaction.
#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_hangs_before_its_commit_blocks_nobody_for_good() {
    let fixture = Fixture::new().await;
    let rival = fixture.rival().await;
    let lost = fixture.proxy.always(When::request().containing("COMMIT\0"), Action::Lose(Ending::Hang));
    let error = fixture.backend.raise_epoch().await.expect_err("its commit never arrives");
    assert!(lost.hits() > 0 && error.is_retryable(), "{error}");
    let held = grant(&rival, "n", TTL).await;
    assert_eq!(held.token.epoch(), 0, "rolled back");
}

/// The clean-up runs on the I/O thread, which has no connection for calls yet. A login would outlast the flush.
#[tokio::test(flavor = "multi_thread")]
async fn a_flush_on_a_slow_link_undoes_a_cancelled_acquire() {
    let fixture = Fixture::patient(Mode::Rows).await;
    let client = LeaseClient::new(fixture.backend.clone(), &fixture.watchdog);
    // Preparing the statement would double its round trip, beyond what a flush takes for silence.
    grant(&fixture.backend, "earlier", TTL).await;
    fixture.proxy.latency(Direction::ToClient, Duration::from_millis(1_400), Duration::ZERO);
    let (rival, lock) = (fixture.rival().await, client.lock("job"));
    let is_taken = async || rival.inspect(&name("job")).await.expect("a response").holder().is_some();
    tokio::select! {
        answer = lock.try_acquire() => panic!("the response came before the cancellation: {answer:?}"),
        _ = until("the server grants", SOON, async || is_taken().await.then_some(())) => {}
    }
    client.flush(Duration::MAX).await;
    assert!(!is_taken().await);
}
