//! A user of the plain server whose password changes, or whose scripts are answered with an error.

use std::net::SocketAddr;
use std::sync::Arc;

use leasehold_conformance::{OverTcp, Trouble, TroubledServer};
use leasehold_core::{BackendContext, BackendError, LeaseBackend, OwnerId, async_trait};
use leasehold_redis::{Address, RedisBackend, RedisConfig};
use leasehold_testkit::PasswordFile;
use leasehold_testkit::proxy::{Framing, Proxy, When};
use leasehold_testkit::redis::RedisServer;

pub(crate) struct Troubled {
    server: &'static RedisServer,
    link: Proxy,
    /// Also the namespace.
    user: String,
    password: PasswordFile,
    trouble: Trouble,
}

impl Troubled {
    pub(crate) fn start(server: &'static RedisServer, trouble: Trouble) -> Result<Self, String> {
        let (user, password) = (format!("u{}", OwnerId::random().fingerprint()), PasswordFile::new("secret"));
        server.must(["ACL", "SETUSER", &user, "on", "~*", "&*", "+@all", &format!(">{}", password.latest())]);
        let link = Proxy::start(server.addr(), Framing::Resp).map_err(|e| e.to_string())?;
        Ok(Troubled { server, link, user, password, trouble })
    }

    /// Has the server run a script that returns `error` in place of each of the client's.
    fn refuse_scripts(&self, error: &str) {
        let script = format!("return redis.error_reply('{error}')");
        let command = format!("*3\r\n$4\r\nEVAL\r\n${}\r\n{script}\r\n$1\r\n0\r\n", script.len());
        self.link.rewrite(When::request().containing("\r\nEVAL"), move |request| {
            *request = command.clone().into()
        });
    }
}

#[async_trait]
impl OverTcp for Troubled {
    fn server(&self) -> SocketAddr {
        self.link.addr()
    }

    async fn connect_at(
        &self,
        context: BackendContext,
        addr: SocketAddr,
    ) -> Result<Arc<dyn LeaseBackend>, BackendError> {
        let address = Address::Tcp { host: addr.ip().to_string(), port: addr.port() };
        let (user, file) = (&*self.user, &*self.password.path());
        let params =
            [("user", user), ("password_file", file), ("namespace", user), ("connect_timeout", "20s")];
        Ok(Arc::new(RedisBackend::connect(RedisConfig::from_params(address, None, params)?, context).await?))
    }
}

#[async_trait]
impl TroubledServer for Troubled {
    async fn begin(&self) -> Result<(), String> {
        match self.trouble {
            Trouble::NewCredentials => {
                self.server.must([
                    "ACL",
                    "SETUSER",
                    &self.user,
                    "resetpass",
                    &format!(">{}", self.password.rotate()),
                ]);
            }
            Trouble::Throttling => self.refuse_scripts("BUSY Redis is busy running a script."),
            _ => self.refuse_scripts("SOMETHINGNEW The server cannot do that now."),
        }
        Ok(())
    }

    async fn end(&self) -> Result<(), String> {
        self.password.publish();
        self.link.heal();
        Ok(())
    }
}
