//! etcd servers as stores to be judged: a stock one behind a proxy that loses replies; one with TLS, client certificates,
//! and a user who may do the least that is needed; and three members that vote, secured in the same way.
#![allow(dead_code, unreachable_pub)] // each test binary uses a part of it

use std::net::SocketAddr;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use leasehold_conformance::{Fault, FaultInjector, Harness, OverTcp};
use leasehold_core::{BackendContext, BackendError, LeaseBackend, LeaseName, async_trait};
use leasehold_etcd::{Endpoint, EtcdBackend, EtcdConfig, Secret};
use leasehold_testkit::etcd::{EtcdCluster, EtcdOptions, EtcdServer};
use leasehold_testkit::proxy::{Action, Ending, Framing, Proxy, When};
use leasehold_testkit::tls::Pki;

/// The prefix of the runs.
pub const PREFIX: &str = "conformance";
/// The user of the run with authentication.
const USER: &str = "app";
const PASSWORD: &str = "p@ss:w/rd%";

/// A shared server, and how to reach it.
pub struct Place {
    pub server: EtcdServer,
    pub proxy: Proxy,
    pub pki: Option<Pki>,
}

static PLAIN: LazyLock<Result<Place, String>> = LazyLock::new(|| {
    let server = EtcdServer::plain().map_err(|e| e.to_string())?;
    let proxy = Proxy::start(server.addr(), Framing::Reads).map_err(|e| e.to_string())?;
    Ok(Place { server, proxy, pki: None })
});

static TLS: LazyLock<Result<Place, String>> = LazyLock::new(|| {
    let pki = Pki::new().map_err(|e| e.to_string())?;
    // Each case logs in several times, and several run at once: the cheapest hash of passwords there is.
    let options = EtcdOptions::new().tls(&pki, &pki.server(), true).arg("--bcrypt-cost=4");
    let server = options.start().map_err(|e| e.to_string())?;
    restrict(&server);
    let proxy = Proxy::start(server.addr(), Framing::Reads).map_err(|e| e.to_string())?;
    Ok(Place { server, proxy, pki: Some(pki) })
});

/// Enables authentication, with the shipped role for the user.
fn restrict(server: &EtcdServer) {
    let script = include_str!("../../../dev/setups/etcd/role.sh");
    assert!(include_str!("../../docs.md").contains(script), "docs.md shows other rights");
    server.must(["user", "add", USER, "--new-user-password", PASSWORD]);
    for line in script.replace("PREFIX", PREFIX).replace("USER", USER).lines() {
        server.must(line.split(' ').skip(1));
    }
    server.enable_auth();
}

/// Another prefix within the user's rights.
fn scratch(namespace: &str) -> String {
    format!("{PREFIX}/{namespace}")
}

/// A stock server.
pub struct Etcd {
    name: &'static str,
    place: &'static LazyLock<Result<Place, String>>,
    prefix: String,
}

/// The plain one.
pub fn plain() -> Etcd {
    Etcd { name: "etcd", place: &PLAIN, prefix: PREFIX.to_owned() }
}

/// The one with TLS and authentication.
pub fn tls() -> Etcd {
    Etcd { name: "etcd-tls", place: &TLS, prefix: PREFIX.to_owned() }
}

impl Etcd {
    fn place(&self) -> Result<&'static Place, String> {
        self.place.as_ref().map_err(Clone::clone)
    }
}

#[async_trait]
impl Harness for Etcd {
    fn name(&self) -> &'static str {
        self.name
    }

    fn is_required(&self) -> bool {
        true
    }

    fn unavailable(&self) -> Option<String> {
        let why = self.place().err()?;
        Some(format!("no etcd server could be started ({why}): apt-get install etcd-server etcd-client"))
    }

    async fn connect(&self, context: BackendContext) -> Result<Arc<dyn LeaseBackend>, BackendError> {
        let place = self.place().expect("looked at before");
        self.connect_at(context, place.proxy.addr()).await
    }

    fn over_tcp(&self) -> Result<&dyn OverTcp, &'static str> {
        Ok(self)
    }

    fn fault(&self) -> Option<&dyn FaultInjector> {
        Some(self)
    }

    fn isolated(&self, namespace: &str) -> Result<Box<dyn Harness>, &'static str> {
        Ok(Box::new(Etcd { prefix: scratch(namespace), ..*self }))
    }
}

#[async_trait]
impl OverTcp for Etcd {
    fn server(&self) -> SocketAddr {
        self.place().expect("looked at before").server.addr()
    }

    async fn connect_at(
        &self,
        context: BackendContext,
        addr: SocketAddr,
    ) -> Result<Arc<dyn LeaseBackend>, BackendError> {
        let place = self.place().expect("looked at before");
        connect_to(context, &self.prefix, &[addr], place.pki.as_ref()).await
    }
}

#[async_trait]
impl FaultInjector for Etcd {
    fn offers(&self, fault: Fault) -> Result<(), &'static str> {
        match fault {
            Fault::LoseRecord | Fault::CorruptRecord => Ok(()),
            Fault::LoseNextReply if self.place().is_ok_and(|place| place.pki.is_none()) => Ok(()),
            Fault::LoseNextReply => Err("which reply it is cannot be read on an encrypted connection"),
            _ => Err("nobody wrote it yet"),
        }
    }

    async fn inject(&self, fault: Fault, name: &LeaseName) -> Result<(), String> {
        let place = self.place()?;
        let key = format!("{}/lease/{name}", self.prefix);
        match fault {
            Fault::LoseRecord => drop(place.server.must(["del", &key])),
            Fault::CorruptRecord => drop(place.server.must(["put", &key, "{\"owner\":1}"])),
            Fault::LoseNextReply => {
                let calls = When::reply_to_request().containing(key);
                let _rule = place.proxy.once(calls, Action::Lose(Ending::Reset));
            }
            _ => return Err("nobody wrote it yet".to_owned()),
        }
        Ok(())
    }
}

static PKI: LazyLock<Pki> = LazyLock::new(|| Pki::new().expect("certificates"));

static THREE: LazyLock<Result<EtcdCluster, String>> = LazyLock::new(|| {
    let options = EtcdOptions::new().tls(&PKI, &PKI.server(), true);
    let cluster = EtcdCluster::start(&options).map_err(|e| e.to_string())?;
    restrict(&cluster.members()[0]);
    Ok(cluster)
});

/// Three members, of which a client knows all.
pub struct Cluster {
    prefix: String,
}

/// The one with three members.
pub fn cluster() -> Cluster {
    Cluster { prefix: PREFIX.to_owned() }
}

impl Cluster {
    fn members(&self) -> Result<&'static EtcdCluster, String> {
        THREE.as_ref().map_err(Clone::clone)
    }
}

/// A client of the members at `addrs`.
async fn connect_to(
    context: BackendContext,
    prefix: &str,
    addrs: &[SocketAddr],
    pki: Option<&Pki>,
) -> Result<Arc<dyn LeaseBackend>, BackendError> {
    let endpoint = |addr: &SocketAddr| Endpoint { host: addr.ip().to_string(), port: addr.port() };
    let mut config = EtcdConfig::new(addrs.iter().map(endpoint));
    config.prefix = prefix.to_owned();
    // The suite connects eight at a time, on a machine that may be busy.
    config.connect_timeout = Duration::from_secs(20);
    if let Some(pki) = pki {
        let client = pki.client();
        config.encrypted = true;
        (config.tls.ca, config.tls.cert, config.tls.key) =
            (Some(pki.ca()), Some(client.cert), Some(client.key));
        (config.user, config.password) = (Some(USER.to_owned()), Some(Secret::new(PASSWORD)));
    }
    Ok(Arc::new(EtcdBackend::connect(config, context).await?))
}

#[async_trait]
impl Harness for Cluster {
    fn name(&self) -> &'static str {
        "etcd-cluster"
    }

    fn is_required(&self) -> bool {
        true
    }

    fn unavailable(&self) -> Option<String> {
        let why = self.members().err()?;
        Some(format!("no cluster could be started ({why}): apt-get install etcd-server etcd-client"))
    }

    async fn connect(&self, context: BackendContext) -> Result<Arc<dyn LeaseBackend>, BackendError> {
        connect_to(context, &self.prefix, &self.members().expect("looked at before").addrs(), Some(&PKI))
            .await
    }

    fn over_tcp(&self) -> Result<&dyn OverTcp, &'static str> {
        Ok(self)
    }

    fn fault(&self) -> Option<&dyn FaultInjector> {
        Some(self)
    }

    fn isolated(&self, namespace: &str) -> Result<Box<dyn Harness>, &'static str> {
        Ok(Box::new(Cluster { prefix: scratch(namespace) }))
    }
}

/// Through one member alone: what is done to the link to it is not to be healed by another.
#[async_trait]
impl OverTcp for Cluster {
    fn server(&self) -> SocketAddr {
        self.members().expect("looked at before").addrs()[0]
    }

    async fn connect_at(
        &self,
        context: BackendContext,
        addr: SocketAddr,
    ) -> Result<Arc<dyn LeaseBackend>, BackendError> {
        connect_to(context, &self.prefix, &[addr], Some(&PKI)).await
    }
}

#[async_trait]
impl FaultInjector for Cluster {
    fn offers(&self, fault: Fault) -> Result<(), &'static str> {
        match fault {
            Fault::LoseRecord | Fault::CorruptRecord => Ok(()),
            Fault::LoseNextReply => Err("nobody knows which member is asked, and another one answers"),
            _ => Err("nobody wrote it yet"),
        }
    }

    async fn inject(&self, fault: Fault, name: &LeaseName) -> Result<(), String> {
        let server = &self.members()?.members()[0];
        let key = format!("{}/lease/{name}", self.prefix);
        match fault {
            Fault::LoseRecord => drop(server.must(["del", &key])),
            Fault::CorruptRecord => drop(server.must(["put", &key, "{\"owner\":1}"])),
            _ => return Err("nobody wrote it yet".to_owned()),
        }
        Ok(())
    }
}
