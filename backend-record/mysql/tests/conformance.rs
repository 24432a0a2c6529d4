//! The conformance suite on MariaDB, or on MySQL if `LEASEHOLD_TEST_MYSQL` names its programs.

use std::net::SocketAddr;
use std::process::ExitCode;
use std::sync::{Arc, LazyLock, Mutex, RwLock};
use std::time::Duration;

use leasehold_conformance::endurance::{self, Condition, Misconduct, ServerControl};
use leasehold_conformance::{
    Fault, FaultInjector, Harness, LossyServer, OverTcp, StartLossyServer, StartTroubledServer, Trouble,
    TroubledServer, main as suite,
};
use leasehold_core::{BackendContext, BackendError, LeaseBackend, LeaseName, async_trait};
use leasehold_mysql::{MysqlConfig, Namespace, SslMode, schema_sql};
use leasehold_testkit::mysql::{MYSQL, MysqlServer};
use leasehold_testkit::{Deployments, Tier};

#[path = "harness/lossy.rs"]
mod lossy;
#[path = "harness/troubled.rs"]
mod troubled;

static SERVER: LazyLock<RwLock<MysqlServer>> = LazyLock::new(|| {
    let stock_limit = endurance::is_requested().then(|| "--max-connections=151".to_owned());
    let started = MysqlServer::start(stock_limit.as_slice());
    RwLock::new(started.unwrap_or_else(|error| panic!("cannot start the server: {error}")))
});

fn sql(statements: &str) -> String {
    SERVER.read().expect("no panic").sql(statements)
}

fn address() -> SocketAddr {
    SERVER.read().expect("no panic").addr()
}

/// While a table is created, statements on other tables can wait for most of a second, which ends the suite's short leases.
/// So the cases share a table, and this many for isolated cases are created before the first one runs.
const TABLES: usize = 96;

/// The account of the endurance group. It has rights by table, because only those can be revoked from an open session.
const USER: &str = "worker";

fn grant(namespace: &str) {
    sql(&format!("GRANT ALL ON `{namespace}_records` TO {USER}@localhost"));
}

/// The namespace that stands for the one that the suite asks for.
fn table_for(namespace: &str) -> String {
    static ASKED: Mutex<Vec<String>> = Mutex::new(Vec::new());
    let mut asked = ASKED.lock().expect("no panic");
    let at = asked.iter().position(|known| known == namespace).unwrap_or_else(|| {
        if endurance::is_requested() {
            grant(&format!("suite{}", asked.len()));
        }
        asked.push(namespace.to_owned());
        asked.len() - 1
    });
    format!("suite{at}")
}

fn main() -> ExitCode {
    Deployments::default()
        .with("mysql", Tier::Default, || {
            let create = |at| schema_sql(&Namespace::new(&format!("suite{at}")).expect("legal"));
            sql(&(0..TABLES).map(create).collect::<String>());
            sql(&format!("CREATE USER {USER}@localhost"));
            suite(|| Box::new(Mysql { namespace: table_for("") }))
        })
        .run()
}

struct Mysql {
    namespace: String,
}

#[async_trait]
impl Harness for Mysql {
    fn name(&self) -> &'static str {
        "mysql"
    }

    async fn connect(&self, context: BackendContext) -> Result<Arc<dyn LeaseBackend>, BackendError> {
        self.connect_at(context, address()).await
    }

    fn cases_at_once(&self) -> usize {
        // MySQL takes more CPU time per login, and some cases log in for each request that they stall.
        if std::env::var_os(MYSQL).is_some() { 6 } else { 12 }
    }

    fn over_tcp(&self) -> Result<&dyn OverTcp, &'static str> {
        Ok(self)
    }

    fn fault(&self) -> Option<&dyn FaultInjector> {
        Some(self)
    }

    fn lossy_server(&self) -> Result<StartLossyServer, &'static str> {
        Ok(Box::pin(async { Ok(Box::new(lossy::Unflushed::start()?) as Box<dyn LossyServer>) }))
    }

    fn troubled_server(&self, trouble: Trouble) -> Result<StartTroubledServer, &'static str> {
        Ok(Box::pin(
            async move { Ok(Box::new(troubled::Troubled::start(trouble)) as Box<dyn TroubledServer>) },
        ))
    }

    fn control(&self) -> &dyn ServerControl {
        self
    }

    fn isolated(&self, namespace: &str) -> Result<Box<dyn Harness>, &'static str> {
        Ok(Box::new(Mysql { namespace: table_for(namespace) }))
    }
}

#[async_trait]
impl OverTcp for Mysql {
    fn server(&self) -> SocketAddr {
        address()
    }

    async fn connect_at(
        &self,
        context: BackendContext,
        addr: SocketAddr,
    ) -> Result<Arc<dyn LeaseBackend>, BackendError> {
        let user = if endurance::is_requested() { USER } else { "root" };
        let mut config = MysqlConfig::new(addr.ip().to_string(), "app", user);
        (config.port, config.ssl_mode) = (addr.port(), Some(SslMode::Disable));
        config.namespace = Namespace::new(&self.namespace)?;
        Ok(Arc::new(leasehold_mysql::connect(config, context).await?))
    }

    fn calls_are_one_request(&self) -> bool {
        false
    }
}

#[async_trait]
impl FaultInjector for Mysql {
    fn offers(&self, fault: Fault) -> Result<(), &'static str> {
        match fault {
            Fault::LoseRecord | Fault::CorruptRecord => Ok(()),
            _ => Err("the link cases lose each reply of a call in turn"),
        }
    }

    async fn inject(&self, fault: Fault, name: &LeaseName) -> Result<(), String> {
        let key: String =
            format!("lease/{}", name.as_str()).bytes().map(|byte| format!("{byte:02x}")).collect();
        let table = format!("`{}_records`", self.namespace);
        sql(&match fault {
            Fault::CorruptRecord => format!("REPLACE INTO {table} VALUES (x'{key}', 'foreign', '{{}}')"),
            _ => format!("DELETE FROM {table} WHERE name = x'{key}'"),
        });
        Ok(())
    }
}

/// Waits until the session that blocks writes is, or is no longer, asleep with its lock.
async fn until_backup(is_running: bool) {
    let sessions = "SELECT count(*) FROM information_schema.processlist WHERE info LIKE 'DO SLEEP%'";
    let began = std::time::Instant::now();
    while (sql(sessions) != "0") != is_running {
        assert!(began.elapsed() < Duration::from_secs(30), "the backup did not begin or end");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

#[async_trait]
impl ServerControl for Mysql {
    fn offers(&self, condition: Condition) -> Result<(), &'static str> {
        match condition {
            Condition::Denial | Condition::BlockedWrites | Condition::Restart => Ok(()),
            _ => Err("the harness can only deny requests, block writes or restart the server"),
        }
    }

    async fn begin(&self, condition: Condition) -> Result<(), String> {
        if condition == Condition::Restart {
            SERVER.write().expect("no panic").crash();
            return Ok(());
        }
        if condition == Condition::Denial {
            sql(&format!("REVOKE ALL ON `{}_records` FROM {USER}@localhost", self.namespace));
            return Ok(());
        }
        // The lock lasts as long as its session.
        let backup = format!("FLUSH TABLES WITH READ LOCK; DO SLEEP({})", endurance::OUTAGE.as_secs());
        std::thread::spawn(move || sql(&backup));
        until_backup(true).await;
        Ok(())
    }

    async fn end(&self, condition: Condition) -> Result<Misconduct, String> {
        match condition {
            Condition::Denial => grant(&self.namespace),
            Condition::Restart => {
                SERVER.write().expect("no panic").start_again().map_err(|error| error.to_string())?;
            }
            _ => until_backup(false).await,
        }
        Ok(Misconduct::default())
    }

    fn has_size(&self) -> bool {
        true
    }

    async fn size(&self) -> Result<u64, String> {
        let said = sql(&format!("SELECT count(*) FROM `{}_records`", self.namespace));
        said.parse().map_err(|_| said)
    }
}
