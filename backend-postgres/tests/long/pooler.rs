//! Behind PgBouncer, declared or not.

use std::sync::Arc;
use std::time::Duration;

use leasehold_core::{
    ErrorKind, LeaseBackend, LeaseClient, Released, RenewAnswer, Settings, Wait, WaitMode, Watchdog,
};
use leasehold_postgres::xact::{Xact, XactAttempt};
use leasehold_postgres::{Fence, Mode, Pooler, PostgresBackend, PostgresConfig};
use leasehold_testkit::postgres::{PgBouncer, PostgresServer};
use sqlx::{ConnectOptions, Connection};

use crate::support::*;

fn server() -> PostgresServer {
    PostgresServer::plain().expect("apt-get install postgresql")
}

fn pooled(pooler: &PgBouncer) -> PostgresConfig {
    let mut config = config(pooler.addr());
    config.pooler = Pooler::Transaction;
    config
}

/// A pooler that was not declared is found, whether it refuses startup options or drops them. Rows work through it;
/// session-level locks are refused.
#[tokio::test]
async fn an_undeclared_pooler_is_found() {
    let server = server();
    let watchdog = Watchdog::start().expect("a watchdog");
    for settings in ["", "ignore_startup_parameters = options"] {
        let pooler = PgBouncer::start(&server, 2, settings).expect("apt-get install pgbouncer");
        let mut config = config(pooler.addr());
        let backend = PostgresBackend::connect(config.clone(), watchdog.context()).await.expect("connect");
        assert_eq!(backend.profile().name, PostgresBackend::POOLED.name);
        release(&backend, &grant(&backend, "n", TTL).await).await;
        config.mode = Mode::Advisory;
        let error = PostgresBackend::connect(config, watchdog.context()).await.expect_err("refused");
        assert_eq!(error.kind(), ErrorKind::ConfigInvalid, "{error}");
        assert!(error.message().contains("pooler=session"), "{error}");
    }
}

/// The pooler checks the password itself, and refuses it with another code than the server.
#[tokio::test]
async fn a_wrong_password_is_no_outage_behind_a_pooler() {
    let (server, files) = (server(), leasehold_testkit::Scratch::readable_by_all());
    std::fs::write(files.join("users"), "\"postgres\" \"right\"\n").expect("own directory");
    let watchdog = Watchdog::start().expect("a watchdog");
    for method in ["scram-sha-256", "md5"] {
        let settings = format!("auth_type = {method}\nauth_file = {}", files.join("users").display());
        let pooler = PgBouncer::start(&server, 2, &settings).expect("apt-get install pgbouncer");
        let mut config = pooled(&pooler);
        config.password = Some(leasehold_postgres::Secret::new("wrong"));
        let error = PostgresBackend::connect(config, watchdog.context()).await.expect_err("refused");
        assert_eq!(error.kind(), ErrorKind::PermissionDenied, "{method}: {error}");
    }
}

/// Declared, it serves: many clients on two server connections, no statement of one meets another's session.
#[tokio::test(flavor = "multi_thread")]
async fn a_declared_pooler_serves() {
    let server = server();
    let pooler = PgBouncer::start(&server, 2, "").expect("apt-get install pgbouncer");
    let watchdog = Watchdog::start().expect("a watchdog");
    let backend = PostgresBackend::connect(pooled(&pooler), watchdog.context()).await.expect("connect");
    assert_eq!(backend.profile().wait, WaitMode::Poll);
    let held = grant(&backend, "held", TTL).await;
    let mut tasks = Vec::new();
    for task in 0..12 {
        let backend = PostgresBackend::connect(pooled(&pooler), watchdog.context()).await.expect("connect");
        let client = LeaseClient::new(backend, &watchdog);
        tasks.push(tokio::spawn(async move {
            let mut last = None;
            for _ in 0..5 {
                let name = name(&format!("n{}", task % 3));
                let lease = client
                    .acquire(&name, &Settings::new().ttl(TTL), Wait::AtMost(TTL * 2))
                    .await
                    .expect("granted");
                assert!(Some(lease.token()) > last);
                last = Some(lease.token());
                lease.release().await.expect("released");
            }
        }));
    }
    for task in tasks {
        task.await.expect("no panic");
    }
    assert!(matches!(renew(&backend, &held).await, RenewAnswer::Renewed { .. }));
    // Nothing of ours stays with a server connection.
    let left = server.sql("SELECT count(*) FROM pg_locks WHERE locktype = 'advisory'");
    assert_eq!(left, "0");
    let settings =
        server.sql("SELECT count(*) FROM pg_stat_activity WHERE state LIKE 'idle in transaction%'");
    assert_eq!(settings, "0");
}

/// Somebody else was faster, as the server tells it: the statement is run again, behind a pooler too.
#[tokio::test]
async fn a_serialisation_failure_costs_no_call() {
    let server = server();
    let pooler = PgBouncer::start(&server, 2, "").expect("apt-get install pgbouncer");
    let watchdog = Watchdog::start().expect("a watchdog");
    let connect = async |config| PostgresBackend::connect(config, watchdog.context()).await.expect("connect");
    let backends = [connect(config(server.addr())).await, connect(pooled(&pooler)).await];
    // Two writes of three fail. What a sequence has counted is not rolled back.
    server.sql(
        "CREATE SEQUENCE writes;
         CREATE FUNCTION outrun() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
             IF nextval('writes') % 3 <> 0 THEN
                 RAISE EXCEPTION 'could not serialize access' USING ERRCODE = '40001';
             END IF;
             RETURN NEW;
         END $$;
         CREATE TRIGGER outrun BEFORE INSERT OR UPDATE ON leasehold.leases FOR EACH ROW EXECUTE FUNCTION outrun()",
    );
    for (backend, text) in backends.iter().zip(["plain", "pooled"]) {
        let before = backend.counters().statements;
        let held = grant(backend, text, TTL).await;
        assert!(matches!(renew(backend, &held).await, RenewAnswer::Renewed { .. }), "{text}");
        assert!(matches!(release(backend, &held).await, Released::Released), "{text}");
        assert_eq!(backend.counters().statements - before, 9, "{text}: the danger was there");
    }
}

/// A server that ends behind the pooler, and comes back.
#[tokio::test(flavor = "multi_thread")]
async fn a_restart_behind_a_pooler_costs_no_lease() {
    let server = server();
    let pooler = PgBouncer::start(&server, 2, "server_login_retry = 1").expect("apt-get install pgbouncer");
    let watchdog = Watchdog::start().expect("a watchdog");
    let backend = PostgresBackend::connect(pooled(&pooler), watchdog.context()).await.expect("connect");
    let client = LeaseClient::with_backend(Arc::new(backend.clone()), &watchdog);
    let lease =
        client.acquire(&name("n"), &Settings::new().ttl(TTL), Wait::AtMost(SOON)).await.expect("granted");
    server.restart().expect("it starts again");
    until("renewals go through", TTL, async || lease.renew().await.ok()).await;
    assert!(lease.check().is_ok());
    assert!(backend.inspect(&name("n")).await.is_ok_and(|seen| seen.holder().is_some()));
    lease.release().await.expect("released");
    tokio::time::timeout(Duration::from_secs(20), backend.close()).await.expect("closed");
}

/// Transactions of a user's own, behind the same pooler: each finds other server connections, and no statement there.
#[tokio::test(flavor = "multi_thread")]
async fn transactions_behind_a_pooler_find_their_statements() {
    let server = server();
    server.sql(&leasehold_postgres::schema_sql(&leasehold_postgres::Namespace::default()));
    let pooler = PgBouncer::start(&server, 3, "").expect("apt-get install pgbouncer");
    let options = sqlx::postgres::PgConnectOptions::new_without_pgpass()
        .host("127.0.0.1")
        .port(pooler.addr().port())
        .username("postgres")
        .database("postgres")
        .extra_float_digits(None);
    let mut users = Vec::new();
    for _ in 0..3 {
        users.push(options.connect().await.expect("connect"));
    }
    let (xact, fence) = (Xact::default(), Fence::default());
    for round in 1..=8 {
        // All are open at once, so that none has the connection that it had before.
        let mut open = Vec::new();
        for (n, user) in users.iter_mut().enumerate() {
            let mut tx = user.begin().await.expect("begun");
            let name = name(&format!("n{n}"));
            let taken = xact.try_acquire(&mut tx, &name).await.expect("answered");
            assert!(matches!(taken, XactAttempt::Granted(_)), "{taken:?}");
            fence.check(&mut tx, &name, token(round)).await.expect("accepted");
            open.push(tx);
        }
        for tx in open {
            tx.commit().await.expect("committed");
        }
        users.rotate_left(1);
    }
}

/// The pooler answers for a server that is down. That must not end a wait as an internal error.
#[tokio::test]
async fn a_server_that_is_down_behind_its_pooler_is_retryable() {
    let server = server();
    let pooler = PgBouncer::start(&server, 2, "query_wait_timeout = 1").expect("apt-get install pgbouncer");
    let watchdog = Watchdog::start().expect("a watchdog");
    let backend = PostgresBackend::connect(pooled(&pooler), watchdog.context()).await.expect("connect");
    server.stop();
    until("an error of the pooler's own", Duration::from_secs(30), async || {
        let error = try_attempt(&backend, &request("n", TTL)).await.expect_err("no server");
        assert!(error.is_retryable(), "{error}");
        error.message().contains("08P01").then_some(())
    })
    .await;
}

/// Waiters give their connections up, so that more of them than the pool has leave room for the holder.
#[tokio::test(flavor = "multi_thread")]
async fn a_pooler_in_session_mode_serves() {
    let server = server();
    let watchdog = Watchdog::start().expect("a watchdog");
    for (declared, mode) in
        [(Pooler::None, Mode::Rows), (Pooler::Session, Mode::Rows), (Pooler::Session, Mode::Advisory)]
    {
        let pooler = PgBouncer::start(&server, 4, "pool_mode = session").expect("apt-get install pgbouncer");
        let mut config = config(pooler.addr());
        be_patient(&mut config, mode);
        config.pooler = declared;
        let connect =
            async || PostgresBackend::connect(config.clone(), watchdog.context()).await.expect("connect");
        let holder = connect().await;
        let held = grant(&holder, "n", TTL).await;
        let mut tasks = Vec::new();
        for _ in 0..6 {
            let client = LeaseClient::new(connect().await, &watchdog);
            tasks.push(tokio::spawn(async move {
                let lease = client.acquire(&name("n"), &Settings::new(), Wait::AtMost(TTL * 2)).await;
                lease.expect("granted").release().await.expect("released");
                client.shutdown(SOON).await;
            }));
        }
        assert!(matches!(renew(&holder, &held).await, RenewAnswer::Renewed { .. }));
        release(&holder, &held).await;
        holder.close().await;
        for task in tasks {
            task.await.expect("no panic");
        }
    }
}

/// The client's connection to the pooler outlives the server's, so the look at the login proves nothing.
#[tokio::test]
async fn a_standby_behind_a_pooler_answers_no_read() {
    use leasehold_core::{FencedStore, LeaseAdmin, Page};
    let server = server();
    let pooler = PgBouncer::start(&server, 2, "server_login_retry = 1").expect("apt-get install pgbouncer");
    let watchdog = Watchdog::start().expect("a watchdog");
    let mut backends = Vec::new();
    for _ in 0..3 {
        let mut config = pooled(&pooler);
        be_patient(&mut config, Mode::Rows);
        backends.push(PostgresBackend::connect(config, watchdog.context()).await.expect("connect"));
    }
    backends[0].put(&name("n"), "key", b"value", token(1)).await.expect("written");
    std::fs::write(format!("{}/standby.signal", server.sql("SHOW data_directory")), "").expect("written");
    server.restart().expect("it starts again");
    for error in [
        backends[0].get(&name("n"), "key").await.expect_err("get"),
        FencedStore::list(&backends[1], &name("n"), "").await.expect_err("keys"),
        LeaseAdmin::list(&backends[2], "", &Page::first()).await.expect_err("names"),
    ] {
        assert!(error.is_retryable() && error.message().contains("standby"), "{error}");
    }
}
