//! A server of its own, whose password changes, or whose tables refuse every write with an error code.

use std::net::SocketAddr;
use std::sync::Arc;

use leasehold_conformance::{OverTcp, Trouble, TroubledServer};
use leasehold_core::{BackendContext, BackendError, LeaseBackend, async_trait};
use leasehold_postgres::{Host, Mode, PostgresBackend, PostgresConfig};
use leasehold_testkit::PasswordFile;
use leasehold_testkit::postgres::{PostgresOptions, PostgresServer};

use super::{ROLE, prepared_with};

pub(crate) struct Troubled {
    server: PostgresServer,
    password: PasswordFile,
    trouble: Trouble,
    mode: Mode,
}

impl Troubled {
    pub(crate) fn start(trouble: Trouble, mode: Mode) -> Result<Self, String> {
        // SCRAM would cost each login of an unoptimised client a large part of its timeout.
        let server = prepared_with(PostgresOptions::new().access("host all all 127.0.0.1/32 password"))?;
        let troubled = Troubled { server, password: PasswordFile::new("secret"), trouble, mode };
        troubled.set_password(&troubled.password.latest())?;
        Ok(troubled)
    }

    fn sql(&self, sql: &str) -> Result<(), String> {
        self.server.try_sql(sql).map(drop).map_err(|e| e.to_string())
    }

    fn set_password(&self, password: &str) -> Result<(), String> {
        self.sql(&format!("ALTER ROLE {ROLE} PASSWORD '{password}'"))
    }

    fn refuse_writes(&self, code: &str) -> Result<(), String> {
        let triggers = ["leases", "locks"].map(|table| {
            format!("CREATE TRIGGER refuse BEFORE INSERT OR UPDATE OR DELETE ON leasehold.{table} EXECUTE FUNCTION refuse()")
        });
        self.sql(&format!(
            "CREATE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RAISE SQLSTATE '{code}'; END $$; {}",
            triggers.join("; ")
        ))
    }
}

#[async_trait]
impl OverTcp for Troubled {
    fn server(&self) -> SocketAddr {
        self.server.addr()
    }

    async fn connect_at(
        &self,
        context: BackendContext,
        addr: SocketAddr,
    ) -> Result<Arc<dyn LeaseBackend>, BackendError> {
        let hosts = vec![Host::Tcp { host: addr.ip().to_string(), port: addr.port() }];
        let params = [("password_file", &*self.password.path()), ("connect_timeout", "20s")];
        let login = Some((ROLE.to_owned(), None));
        let mut config = PostgresConfig::from_params(hosts, Some("postgres".to_owned()), login, params)?;
        config.mode = self.mode;
        Ok(Arc::new(PostgresBackend::connect(config, context).await?))
    }

    fn leases_outlive_connections(&self) -> bool {
        self.mode == Mode::Rows
    }
}

#[async_trait]
impl TroubledServer for Troubled {
    async fn begin(&self) -> Result<(), String> {
        match self.trouble {
            Trouble::NewCredentials => self.set_password(&self.password.rotate()),
            // PostgreSQL has no rate limit. This code is `insufficient_resources`.
            Trouble::Throttling => self.refuse_writes("53000"),
            _ => self.refuse_writes("ZZ001"),
        }
    }

    async fn end(&self) -> Result<(), String> {
        self.password.publish();
        self.sql("DROP FUNCTION IF EXISTS refuse CASCADE")
    }
}
