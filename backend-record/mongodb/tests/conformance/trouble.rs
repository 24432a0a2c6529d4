//! A server that turns its clients away.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use leasehold_conformance::{OverTcp, Trouble, TroubledServer};
use leasehold_core::{BackendContext, BackendError, LeaseBackend, async_trait};
use leasehold_mongodb::MongodbConfig;
use leasehold_testkit::Scratch;
use leasehold_testkit::mongodb::bson::doc;
use leasehold_testkit::mongodb::{MongoServer, TEST_COMMANDS};

const USER: &str = "app";
const COMMANDS: [&str; 5] = ["aggregate", "find", "findAndModify", "update", "delete"];
const RATE_LIMIT_EXCEEDED: i32 = 462;
const UNASSIGNED_CODE: i32 = 9_999_999;

/// It has its own server, which has only one fail point for commands. That checks each login, although it requires none.
pub(crate) struct Troubled {
    server: MongoServer,
    trouble: Trouble,
    passwords: AtomicU32,
    dir: Scratch,
}

impl Troubled {
    pub(crate) fn start(trouble: Trouble) -> Result<Self, String> {
        let server = MongoServer::start(&[TEST_COMMANDS]).map_err(|error| error.to_string())?;
        let troubled = Troubled { server, trouble, passwords: AtomicU32::new(0), dir: Scratch::in_memory() };
        let user = doc! { "createUser": USER, "pwd": troubled.password(), "roles": ["readWrite"] };
        troubled.server.try_run("app", user)?;
        troubled.publish_password()?;
        Ok(troubled)
    }

    fn password(&self) -> String {
        format!("dummy{}", self.passwords.load(Ordering::Relaxed))
    }

    fn publish_password(&self) -> Result<(), String> {
        let (new, path) = (self.dir.join("new"), self.dir.join("password"));
        std::fs::write(&new, self.password())
            .and_then(|()| std::fs::rename(new, path))
            .map_err(|it| it.to_string())
    }

    fn set_failing(&self, mode: &str) {
        match self.trouble {
            Trouble::Throttling => {
                self.server.fail(
                    &COMMANDS,
                    mode,
                    RATE_LIMIT_EXCEEDED,
                    &["SystemOverloadedError", "RetryableError"],
                );
            }
            _ => self.server.fail(&COMMANDS, mode, UNASSIGNED_CODE, &[]),
        }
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
        let (hosts, login) = ([(addr.ip().to_string(), Some(addr.port()))], Some((USER.to_owned(), None)));
        let params = [("password_file", self.dir.join("password").display().to_string())];
        let config = MongodbConfig::from_params(false, &hosts, "app", login, params)?;
        Ok(Arc::new(leasehold_mongodb::connect(config, context).await?))
    }

    fn calls_are_one_request(&self) -> bool {
        false
    }
}

#[async_trait]
impl TroubledServer for Troubled {
    async fn begin(&self) -> Result<(), String> {
        if self.trouble == Trouble::NewCredentials {
            self.passwords.fetch_add(1, Ordering::Relaxed);
            return self.server.try_run("app", doc! { "updateUser": USER, "pwd": self.password() }).map(drop);
        }
        self.set_failing("alwaysOn");
        Ok(())
    }

    async fn end(&self) -> Result<(), String> {
        if self.trouble == Trouble::NewCredentials {
            return self.publish_password();
        }
        self.set_failing("off");
        Ok(())
    }
}
