//! The conformance suite on MariaDB, or on MySQL if `LEASEHOLD_TEST_MYSQL` names its programs.

use std::net::SocketAddr;
use std::process::ExitCode;
use std::sync::{Arc, LazyLock};

use leasehold_conformance::{Fault, FaultInjector, Harness, OverTcp, main as suite};
use leasehold_core::{BackendContext, BackendError, LeaseBackend, LeaseName, OwnerId, async_trait};
use leasehold_mysql::{MysqlConfig, Namespace, SslMode};
use leasehold_testkit::mysql::{MYSQL, MysqlServer};
use leasehold_testkit::{Deployments, Tier};

static SERVER: LazyLock<MysqlServer> = LazyLock::new(|| {
    MysqlServer::start(&[]).unwrap_or_else(|error| panic!("cannot start the server: {error}"))
});

fn main() -> ExitCode {
    Deployments::default()
        .with("mysql", Tier::Default, || {
            LazyLock::force(&SERVER);
            suite(|| Box::new(Mysql { namespace: OwnerId::random().fingerprint() }))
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
        self.connect_at(context, SERVER.addr()).await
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

    fn isolated(&self, namespace: &str) -> Result<Box<dyn Harness>, &'static str> {
        Ok(Box::new(Mysql { namespace: namespace.to_owned() }))
    }
}

#[async_trait]
impl OverTcp for Mysql {
    fn server(&self) -> SocketAddr {
        SERVER.addr()
    }

    async fn connect_at(
        &self,
        context: BackendContext,
        addr: SocketAddr,
    ) -> Result<Arc<dyn LeaseBackend>, BackendError> {
        let mut config = MysqlConfig::new(addr.ip().to_string(), "app", "root");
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
        SERVER.sql(&match fault {
            Fault::CorruptRecord => format!("REPLACE INTO {table} VALUES (x'{key}', 'foreign', '{{}}')"),
            _ => format!("DELETE FROM {table} WHERE name = x'{key}'"),
        });
        Ok(())
    }
}
