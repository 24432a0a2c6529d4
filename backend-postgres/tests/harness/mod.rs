//! PostgreSQL servers as stores to be judged, behind a proxy that loses replies: plain, with a standby, and with a pooler in between.
#![allow(dead_code, unreachable_pub)] // each test binary uses a part of it

use std::net::SocketAddr;
use std::sync::{Arc, LazyLock, Once};
use std::time::Duration;

use leasehold_conformance::endurance::{self, Condition, Misconduct, ServerControl};
use leasehold_conformance::{
    Fault, FaultInjector, Harness, LossyServer, OverTcp, StartLossyServer, StartTroubledServer, Trouble,
    TroubledServer,
};
use leasehold_core::{BackendContext, BackendError, LeaseBackend, LeaseName, async_trait};
use leasehold_postgres::{
    Host, Mode, Namespace, Pooler, PostgresBackend, PostgresConfig, rights_sql, schema_sql,
};
use leasehold_testkit::postgres::{PgBouncer, PostgresOptions, PostgresServer};
use leasehold_testkit::proxy::{Action, Ending, Framing, Proxy, When};

mod lossy;
mod troubled;

use lossy::Unsynced;
use troubled::Troubled;

/// A shared server, and how to reach it.
pub struct Place {
    server: PostgresServer,
    /// Between the clients and the server.
    pooler: Option<PgBouncer>,
    /// Every commit waits for it.
    _standby: Option<PostgresServer>,
    proxy: Proxy,
}

impl Place {
    /// What clients take for the server.
    fn addr(&self) -> SocketAddr {
        self.pooler.as_ref().map_or(self.server.addr(), PgBouncer::addr)
    }
}

/// The role of a program that runs: it has the rights that are printed for it, and the one that `forget_fenced` adds.
const ROLE: &str = "app";

static PLAIN: LazyLock<Result<Place, String>> = LazyLock::new(|| {
    let server = prepared()?;
    let proxy = Proxy::start(server.addr(), Framing::Reads).map_err(|e| e.to_string())?;
    Ok(Place { server, pooler: None, _standby: None, proxy })
});

static REPLICATED: LazyLock<Result<Place, String>> = LazyLock::new(|| {
    let server = prepared()?;
    let standby = PostgresOptions::new().standby_of(&server).start();
    let standby = standby.map_err(|e| e.to_string())?;
    server.wait_for_standby_at_commit();
    let proxy = Proxy::start(server.addr(), Framing::Reads).map_err(|e| e.to_string())?;
    Ok(Place { server, pooler: None, _standby: Some(standby), proxy })
});

/// Far fewer server connections than clients, so that a transaction finds another one than that before it.
static POOLED: LazyLock<Result<Place, String>> = LazyLock::new(|| {
    let server = prepared()?;
    let pooler = PgBouncer::start(&server, 16, "").map_err(|e| e.to_string())?;
    let proxy = Proxy::start(pooler.addr(), Framing::Reads).map_err(|e| e.to_string())?;
    Ok(Place { server, pooler: Some(pooler), _standby: None, proxy })
});

fn prepared() -> Result<PostgresServer, String> {
    prepared_with(PostgresOptions::new())
}

/// A server with the tables, and the role with the rights that are printed for it.
fn prepared_with(options: PostgresOptions) -> Result<PostgresServer, String> {
    let server = options.start().map_err(|e| e.to_string())?;
    let namespace = Namespace::default();
    let grants = include_str!("../../../dev/setups/postgres/grants.sql");
    let rights = rights_sql(&namespace, ROLE).replace('"', "");
    assert!(rights.lines().filter(|line| line.starts_with("GRANT")).eq(grants.lines()), "{rights}");
    let printed = format!("{}{grants}", schema_sql(&namespace));
    server.try_sql(&format!("CREATE ROLE {ROLE} LOGIN; {printed}")).map_err(|e| e.to_string())?;
    Ok(server)
}

/// One of the modes, on one server.
pub struct Postgres {
    name: &'static str,
    mode: Mode,
    place: &'static LazyLock<Result<Place, String>>,
    /// A way of its own to the pooler: the end of a transaction says nothing of the name that it is about, so that only
    /// this case's may pass there.
    own_link: Option<Proxy>,
    /// A namespace other than the default one, and whether its tables have been created.
    scratch: Option<(Namespace, Once)>,
}

/// Leases in rows.
pub fn rows() -> Postgres {
    Postgres { name: "postgres", mode: Mode::Rows, place: &PLAIN, own_link: None, scratch: None }
}

/// Leases that are session-level locks.
pub fn advisory() -> Postgres {
    Postgres { name: "postgres-advisory", mode: Mode::Advisory, place: &PLAIN, own_link: None, scratch: None }
}

/// Leases in rows, behind a pooler in transaction mode.
pub fn pooled() -> Postgres {
    let place = POOLED.as_ref().ok();
    let own_link = place.and_then(|place| Proxy::start(place.addr(), Framing::Reads).ok());
    Postgres { name: "postgres-pooler", mode: Mode::Rows, place: &POOLED, own_link, scratch: None }
}

/// Leases in rows, on a primary whose commits wait for a standby.
pub fn replicated() -> Postgres {
    Postgres { name: "postgres-standby", place: &REPLICATED, ..rows() }
}

impl Postgres {
    fn place(&self) -> Result<&'static Place, String> {
        self.place.as_ref().map_err(Clone::clone)
    }

    /// What loses this store's replies.
    fn link(&self) -> &Proxy {
        self.own_link.as_ref().unwrap_or_else(|| &self.place().expect("looked at before").proxy)
    }

    fn config_at(&self, port: u16) -> PostgresConfig {
        let host = Host::Tcp { host: "127.0.0.1".to_owned(), port };
        let mut config = PostgresConfig::new(host, "postgres", ROLE);
        config.mode = self.mode;
        if let Some((namespace, created)) = &self.scratch {
            // The role may not create tables.
            let sql = format!("{}{}", schema_sql(namespace), rights_sql(namespace, ROLE));
            created.call_once(|| drop(self.place().expect("looked at before").server.sql(&sql)));
            config.namespace = namespace.clone();
        }
        config.pooler = if self.is_pooled() { Pooler::Transaction } else { Pooler::None };
        // The suite connects eight at a time, on a machine that may be busy.
        if !endurance::is_requested() {
            config.connect_timeout = Duration::from_secs(20);
        }
        config
    }

    fn is_pooled(&self) -> bool {
        std::ptr::eq(self.place, &POOLED)
    }

    fn schema(&self) -> &str {
        self.scratch.as_ref().map_or("leasehold", |(namespace, _)| namespace.as_str())
    }

    fn table(&self) -> &'static str {
        match self.mode {
            Mode::Advisory => "leasehold.locks",
            _ => "leasehold.leases",
        }
    }
}

#[async_trait]
impl Harness for Postgres {
    fn name(&self) -> &'static str {
        self.name
    }

    fn is_required(&self) -> bool {
        true
    }

    fn unavailable(&self) -> Option<String> {
        self.place()
            .err()
            .map(|why| format!("no PostgreSQL server could be started ({why}): apt-get install postgresql"))
    }

    async fn connect(&self, context: BackendContext) -> Result<Arc<dyn LeaseBackend>, BackendError> {
        Ok(Arc::new(PostgresBackend::connect(self.config_at(self.link().port()), context).await?))
    }

    fn fault(&self) -> Option<&dyn FaultInjector> {
        self.scratch.is_none().then_some(self)
    }

    fn over_tcp(&self) -> Result<&dyn OverTcp, &'static str> {
        Ok(self)
    }

    fn lossy_server(&self) -> Result<StartLossyServer, &'static str> {
        if !std::ptr::eq(self.place, &PLAIN) {
            return Err("the plain deployments run this case");
        }
        let mode = self.mode;
        Ok(Box::pin(async move { Ok(Box::new(Unsynced::start(mode)?) as Box<dyn LossyServer>) }))
    }

    fn troubled_server(&self, trouble: Trouble) -> Result<StartTroubledServer, &'static str> {
        if !std::ptr::eq(self.place, &PLAIN) {
            return Err("the plain deployments run this case");
        }
        let mode = self.mode;
        Ok(Box::pin(async move { Ok(Box::new(Troubled::start(trouble, mode)?) as Box<dyn TroubledServer>) }))
    }

    fn control(&self) -> &dyn ServerControl {
        self
    }

    fn isolated(&self, namespace: &str) -> Result<Box<dyn Harness>, &'static str> {
        let scratch = Some((Namespace::new(namespace).expect("legal"), Once::new()));
        Ok(Box::new(Postgres { own_link: None, scratch, ..*self }))
    }
}

#[async_trait]
impl OverTcp for Postgres {
    fn server(&self) -> SocketAddr {
        self.place().expect("looked at before").addr()
    }

    async fn connect_at(
        &self,
        context: BackendContext,
        addr: SocketAddr,
    ) -> Result<Arc<dyn LeaseBackend>, BackendError> {
        Ok(Arc::new(PostgresBackend::connect(self.config_at(addr.port()), context).await?))
    }

    fn leases_outlive_connections(&self) -> bool {
        self.mode == Mode::Rows
    }

    fn calls_are_one_request(&self) -> bool {
        !self.is_pooled()
    }
}

#[async_trait]
impl FaultInjector for Postgres {
    fn offers(&self, fault: Fault) -> Result<(), &'static str> {
        match fault {
            Fault::LoseRecord | Fault::CorruptRecord => Ok(()),
            Fault::LoseNextReply if self.mode == Mode::Rows => Ok(()),
            Fault::LoseNextReply => Err("the connection that loses it is the lease, and is lost with it"),
            _ => Err("nobody wrote it yet"),
        }
    }

    async fn inject(&self, fault: Fault, name: &LeaseName) -> Result<(), String> {
        let place = self.place()?;
        let table = self.table();
        let literal = format!("'{}'", name.as_str().replace('\'', "''"));
        match fault {
            Fault::LoseRecord => {
                place.server.sql(&format!("DELETE FROM {table} WHERE name = {literal}"));
            }
            Fault::CorruptRecord => {
                place.server.sql(&format!("UPDATE {table} SET format = 99 WHERE name = {literal}"));
            }
            Fault::LoseNextReply => {
                // A transaction is applied by its last request. It begins as READ COMMITTED.
                let last = if self.is_pooled() { "COMMIT\0" } else { name.as_str() };
                let calls = When::reply_to_request().containing(last);
                let _rule = self.link().once(calls, Action::Lose(Ending::Reset));
            }
            _ => return Err("nobody wrote it yet".to_owned()),
        }
        Ok(())
    }
}

/// Waits until the session that blocks writes is, or is no longer, asleep with its lock.
async fn until_blocking(server: &PostgresServer, is_blocking: bool) {
    let sessions = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'";
    let began = std::time::Instant::now();
    while (server.sql(sessions) != "0") != is_blocking {
        assert!(began.elapsed() < Duration::from_secs(30), "the lock was not taken or released");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

#[async_trait]
impl ServerControl for Postgres {
    fn offers(&self, condition: Condition) -> Result<(), &'static str> {
        match condition {
            _ if self.mode == Mode::Advisory => Err("a lease ends with its connection"),
            Condition::Denial | Condition::BlockedWrites | Condition::Restart => Ok(()),
            _ => Err("the harness can only deny requests, block writes or restart the server"),
        }
    }

    async fn begin(&self, condition: Condition) -> Result<(), String> {
        let server = &self.place()?.server;
        if condition == Condition::Restart {
            server.stop();
            return Ok(());
        }
        if condition == Condition::Denial {
            server.sql(&format!("REVOKE UPDATE ON {}.leases FROM {ROLE}", self.schema()));
            return Ok(());
        }
        // As `CREATE INDEX` does.
        let blocking = format!(
            "SET statement_timeout = 0; BEGIN; LOCK TABLE {}.leases IN SHARE MODE; SELECT pg_sleep({}); COMMIT",
            self.schema(),
            endurance::OUTAGE.as_secs()
        );
        std::thread::spawn(move || server.sql(&blocking));
        until_blocking(server, true).await;
        Ok(())
    }

    async fn end(&self, condition: Condition) -> Result<Misconduct, String> {
        let server = &self.place()?.server;
        match condition {
            Condition::Restart => server.restart().map_err(|e| e.to_string())?,
            Condition::Denial => {
                drop(server.sql(&format!("GRANT UPDATE ON {}.leases TO {ROLE}", self.schema())))
            }
            _ => until_blocking(server, false).await,
        }
        Ok(Misconduct::default())
    }

    fn has_size(&self) -> bool {
        true
    }

    async fn size(&self) -> Result<u64, String> {
        let namespace = self.schema();
        let counts = ["leases", "locks", "fence", "fence_values"]
            .map(|it| format!("(SELECT count(*) FROM {namespace}.{it})"));
        let said = self.place()?.server.sql(&format!("SELECT {}", counts.join(" + ")));
        said.parse().map_err(|_| said)
    }

    /// Rows stay for five minutes after their grant.
    async fn age(&self) -> Result<(), String> {
        let namespace = self.schema();
        let updates = ["leases", "locks"]
            .map(|it| format!("UPDATE {namespace}.{it} SET token_at = token_at - interval '1 hour'"));
        self.place()?.server.try_sql(&updates.join("; ")).map(drop).map_err(|e| e.to_string())
    }

    /// The harness is a superuser, for whom connections are reserved. So it counts those that are left for others.
    async fn log_in(&self) -> Result<(), String> {
        let left = "SELECT current_setting('max_connections')::int - current_setting('superuser_reserved_connections')::int \
                    > count(*) FROM pg_stat_activity WHERE backend_type = 'client backend' AND pid <> pg_backend_pid()";
        let said = self.place()?.server.try_sql(left).map_err(|e| e.to_string())?;
        if said == "t" { Ok(()) } else { Err("only reserved connections are left".to_owned()) }
    }
}
