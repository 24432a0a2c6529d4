//! An account of the shared server whose password changes, or whose table refuses every write with an error number.

use std::net::SocketAddr;
use std::sync::Arc;

use leasehold_conformance::{OverTcp, Trouble, TroubledServer};
use leasehold_core::{BackendContext, BackendError, LeaseBackend, async_trait};
use leasehold_mysql::MysqlConfig;
use leasehold_testkit::PasswordFile;

use super::{address, sql, table_for};

const WRITES: [&str; 3] = ["INSERT", "UPDATE", "DELETE"];

pub(crate) struct Troubled {
    /// Also the user.
    namespace: String,
    password: PasswordFile,
    trouble: Trouble,
}

impl Troubled {
    pub(crate) fn start(trouble: Trouble) -> Self {
        let password = PasswordFile::new("secret");
        let user = table_for(&password.path());
        sql(&format!(
            "CREATE USER {user}@localhost IDENTIFIED BY '{}'; GRANT ALL ON app.* TO {user}@localhost",
            password.latest()
        ));
        Troubled { namespace: user, password, trouble }
    }

    fn refuse_writes(&self, number: u16) -> String {
        let namespace = &self.namespace;
        let trigger = |write| {
            format!(
                "CREATE TRIGGER {namespace}_{write} BEFORE {write} ON {namespace}_records FOR EACH ROW \
                 SIGNAL SQLSTATE 'HY000' SET MYSQL_ERRNO = {number};"
            )
        };
        WRITES.map(trigger).concat()
    }
}

#[async_trait]
impl OverTcp for Troubled {
    fn server(&self) -> SocketAddr {
        address()
    }

    async fn connect_at(
        &self,
        context: BackendContext,
        addr: SocketAddr,
    ) -> Result<Arc<dyn LeaseBackend>, BackendError> {
        // MySQL's `caching_sha2_password` needs TLS for the first login with a password, so `sslmode` keeps its default.
        let params = [("namespace", self.namespace.clone()), ("password_file", self.password.path())];
        let (hosts, login) =
            ([(addr.ip().to_string(), Some(addr.port()))], Some((self.namespace.clone(), None)));
        Ok(Arc::new(
            leasehold_mysql::connect(MysqlConfig::from_params(&hosts, "app", login, params)?, context)
                .await?,
        ))
    }
}

#[async_trait]
impl TroubledServer for Troubled {
    async fn begin(&self) -> Result<(), String> {
        sql(&match self.trouble {
            Trouble::NewCredentials => {
                format!("ALTER USER {}@localhost IDENTIFIED BY '{}'", self.namespace, self.password.rotate())
            }
            // The account's hourly limit, which could not be lifted for the open sessions.
            Trouble::Throttling => self.refuse_writes(1226),
            _ => self.refuse_writes(31_999),
        });
        Ok(())
    }

    async fn end(&self) -> Result<(), String> {
        self.password.publish();
        sql(&WRITES.map(|write| format!("DROP TRIGGER IF EXISTS {}_{write};", self.namespace)).concat());
        Ok(())
    }
}
