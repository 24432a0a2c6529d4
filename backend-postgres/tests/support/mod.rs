//! What the tests of this folder share: a server of its own for each test, and the calls that all make.
#![allow(dead_code, unreachable_pub, missing_docs)] // each test binary uses a part of it

use std::net::SocketAddr;
use std::time::Duration;

pub use leasehold_conformance::fixtures::*;
use leasehold_core::Watchdog;
use leasehold_postgres::{Host, Mode, PostgresBackend, PostgresConfig};
use leasehold_testkit::postgres::{PostgresOptions, PostgresServer};
use leasehold_testkit::proxy::{Action, Framing, Proxy, When};
use sqlx::postgres::{PgConnectOptions, PgConnection};
use sqlx::{ConnectOptions, Executor};

/// Far more than a round trip on a busy machine, far less than any ttl here.
pub const SOON: Duration = Duration::from_secs(10);

/// A server, and a backend that reaches it through a proxy.
pub struct Fixture {
    pub backend: PostgresBackend,
    pub watchdog: Watchdog,
    pub proxy: Proxy,
    pub server: PostgresServer,
}

impl Fixture {
    pub async fn new() -> Self {
        Self::with(PostgresOptions::new(), |_| {}).await
    }

    /// With time limits that a busy machine does not reach.
    pub async fn patient(mode: Mode) -> Self {
        Self::with(PostgresOptions::new(), |config| be_patient(config, mode)).await
    }

    /// With other options of the server, and another configuration.
    pub async fn with(options: PostgresOptions, change: impl FnOnce(&mut PostgresConfig)) -> Self {
        let server = options.start().expect("apt-get install postgresql");
        let proxy = Proxy::start(server.addr(), Framing::Reads).expect("a proxy");
        let watchdog = Watchdog::start().expect("a watchdog");
        let mut config = config(proxy.addr());
        change(&mut config);
        let backend = PostgresBackend::connect(config, watchdog.context()).await.expect("connect");
        Fixture { backend, watchdog, proxy, server }
    }

    /// Another client, straight to the server.
    pub async fn rival(&self) -> PostgresBackend {
        let config = config(self.server.addr());
        PostgresBackend::connect(config, self.watchdog.context()).await.expect("connect")
    }

    /// One field of a name's row, as a person sees it; empty where there is none.
    pub fn field(&self, text: &str, field: &str) -> String {
        self.server.sql(&format!("SELECT {field} FROM leasehold.leases WHERE name = '{text}'"))
    }

    /// The owner's part of a session of a user's own.
    pub async fn user(&self) -> PgConnection {
        user(&self.server).await
    }
}

/// A connection of a user's own, as the superuser.
pub async fn user(server: &PostgresServer) -> PgConnection {
    let options = PgConnectOptions::new_without_pgpass()
        .host("127.0.0.1")
        .port(server.port())
        .username("postgres")
        .database("postgres");
    options.connect().await.expect("connect")
}

pub async fn run(connection: &mut PgConnection, sql: &str) {
    connection.execute(sqlx::AssertSqlSafe(sql.to_owned())).await.expect("it runs");
}

pub fn config(addr: SocketAddr) -> PostgresConfig {
    let host = Host::Tcp { host: addr.ip().to_string(), port: addr.port() };
    PostgresConfig::new(host, "postgres", "postgres")
}

/// Sets the mode, and time limits that a busy machine does not reach.
pub fn be_patient(config: &mut PostgresConfig, mode: Mode) {
    (config.mode, config.op_timeout, config.connect_timeout) = (mode, SOON, SOON);
}

/// Until a statement of leasehold waits for a lock, for at least so long.
pub async fn until_blocked(server: &PostgresServer, for_at_least: Duration) {
    let ms = for_at_least.as_millis();
    let blocked = format!(
        "SELECT count(*) FROM pg_stat_activity WHERE wait_event_type = 'Lock'
            AND application_name LIKE 'leasehold%' AND clock_timestamp() - query_start > '{ms}ms'"
    );
    until("a statement waits for a lock", SOON, async || (server.sql(&blocked) != "0").then_some(())).await;
}

/// An acquire that waits for the lock of a row that somebody has locked; returns how much of its ttl is left in the
/// store once it is granted, and how long it waited at least.
pub async fn left_after_a_wait_for_the_lock() -> (Duration, Duration) {
    const WAITED: Duration = Duration::from_secs(2);
    let fixture = Fixture::with(PostgresOptions::new(), |config| config.op_timeout = TTL / 2).await;
    let first = grant(&fixture.backend, "n", TTL).await;
    release(&fixture.backend, &first).await;
    let mut user = fixture.user().await;
    run(&mut user, "BEGIN; SELECT FROM leasehold.leases WHERE name = 'n' FOR UPDATE").await;
    let backend = fixture.backend.clone();
    let waiting = tokio::spawn(async move { grant(&backend, "n", TTL).await });
    until_blocked(&fixture.server, WAITED).await;
    run(&mut user, "COMMIT").await;
    waiting.await.expect("it was granted");
    let ms = fixture.field("n", "(extract(epoch FROM expires_at - acquired_at) * 1000)::bigint");
    // Reckoned in one row by one clock, so that nothing slow spoils it.
    (Duration::from_millis(ms.parse().expect("a number")), WAITED)
}

/// Whether an attempt is granted that is held on the way until its caller has given it up, and then arrives.
pub async fn late_attempt_is_granted() -> bool {
    let limit = Duration::from_millis(400);
    let fixture = Fixture::with(PostgresOptions::new(), |config| config.op_timeout = limit).await;
    // The statement is known to the connection, so that what is held is the whole attempt.
    let known = grant(&fixture.backend, "known", TTL).await;
    release(&fixture.backend, &known).await;
    let held = fixture.proxy.once(When::request().containing("late"), Action::Hold);
    let mine = request("late", TTL);
    try_attempt(&fixture.backend, &mine).await.expect_err("given up");
    assert_eq!(held.hits(), 1, "the danger was there");
    let calls = || {
        fixture.server.sql("SELECT count(*) FROM pg_stat_activity WHERE application_name = 'leasehold calls'")
    };
    held.release();
    // Its connection ends behind it: then it has arrived.
    until("it arrives", SOON, async || (calls() == "0").then_some(())).await;
    !fixture.field("late", "owner").is_empty()
}
