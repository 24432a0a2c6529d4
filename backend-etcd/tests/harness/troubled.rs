//! A server of its own, whose password changes, or which cannot decode the requests for a prefix.

use std::net::SocketAddr;
use std::sync::Arc;

use leasehold_conformance::{OverTcp, Trouble, TroubledServer};
use leasehold_core::{BackendContext, BackendError, LeaseBackend, async_trait};
use leasehold_etcd::{EtcdBackend, EtcdConfig};
use leasehold_testkit::PasswordFile;
use leasehold_testkit::etcd::{EtcdOptions, EtcdServer};
use leasehold_testkit::proxy::{Framing, Proxy, When};

use super::{PREFIX, USER};

pub(crate) struct Troubled {
    server: EtcdServer,
    link: Proxy,
    /// Only for new credentials.
    password: Option<PasswordFile>,
}

impl Troubled {
    pub(crate) fn start(trouble: Trouble) -> Result<Self, String> {
        let server = EtcdOptions::new().arg("--bcrypt-cost=4").start().map_err(|e| e.to_string())?;
        let password = (trouble == Trouble::NewCredentials).then(|| PasswordFile::new("secret"));
        if let Some(password) = &password {
            server.add_user(USER, &password.latest(), PREFIX);
            server.enable_auth();
        }
        let link = Proxy::start(server.addr(), Framing::Reads).map_err(|e| e.to_string())?;
        Ok(Troubled { server, link, password })
    }
}

/// Makes the first key claim to be longer than its request. The server answers with gRPC's code for an internal error.
fn garble(request: &mut [u8]) {
    if let Some(length) = request.windows(PREFIX.len() + 1).position(|it| it.ends_with(PREFIX.as_bytes())) {
        request[length] = 0xff;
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
        let mut params = vec![("connect_timeout", "20s".to_owned())];
        if let Some(file) = &self.password {
            params.extend([("user", USER.to_owned()), ("password_file", file.path())]);
        }
        let hosts = [(addr.ip().to_string(), Some(addr.port()))];
        let config = EtcdConfig::from_params("etcd", hosts, PREFIX, None, params)?;
        Ok(Arc::new(EtcdBackend::connect(config, context).await?))
    }
}

#[async_trait]
impl TroubledServer for Troubled {
    async fn begin(&self) -> Result<(), String> {
        match &self.password {
            Some(file) => self.server.set_password(USER, &file.rotate()).map_err(|e| e.to_string())?,
            None => drop(self.link.rewrite(When::request(), |request| garble(request))),
        }
        Ok(())
    }

    async fn end(&self) -> Result<(), String> {
        self.password.iter().for_each(PasswordFile::publish);
        self.link.heal();
        Ok(())
    }
}
