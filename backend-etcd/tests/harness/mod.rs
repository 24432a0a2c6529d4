//! etcd servers as stores to be judged: a stock one behind a proxy that loses replies; one with TLS, client certificates,
//! and a user who may do the least that is needed; and three members that vote, secured in the same way.
#![allow(dead_code, unreachable_pub)] // each test binary uses a part of it

use std::net::SocketAddr;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use etcd_client::{AlarmAction, AlarmType, Client};
use leasehold_conformance::endurance::{self, Condition, Misconduct, ServerControl};
use leasehold_conformance::{
    Fault, FaultInjector, Harness, OverTcp, StartReplicaSet, StartTroubledServer, Trouble, TroubledServer,
};
use leasehold_core::{BackendContext, BackendError, LeaseBackend, LeaseName, async_trait};
use leasehold_etcd::{Endpoint, EtcdBackend, EtcdConfig, Secret};
use leasehold_testkit::etcd::{EtcdCluster, EtcdOptions, EtcdServer};
use leasehold_testkit::proxy::{Action, Ending, Framing, Proxy, When};
use leasehold_testkit::tls::Pki;

mod replica_set;
mod troubled;

/// The prefix of the runs.
pub const PREFIX: &str = "conformance";
/// The user of the run with authentication.
const USER: &str = "app";
const PASSWORD: &str = "p@ss:w/rd%";

static PKI: LazyLock<Pki> = LazyLock::new(|| Pki::new().expect("certificates"));

/// The servers of one deployment, which all cases share.
#[allow(clippy::large_enum_variant)] // one value for each static
enum Servers {
    Plain(EtcdServer, Proxy),
    Tls(EtcdServer, Proxy),
    Cluster(EtcdCluster),
}

type Started = LazyLock<Result<Servers, String>>;

static PLAIN: Started = LazyLock::new(|| {
    let server = EtcdServer::plain().map_err(|e| e.to_string())?;
    let proxy = Proxy::start(server.addr(), Framing::Reads).map_err(|e| e.to_string())?;
    Ok(Servers::Plain(server, proxy))
});

static TLS: Started = LazyLock::new(|| {
    // Each case logs in several times, and several run at once: the cheapest hash of passwords there is.
    let options = EtcdOptions::new().tls(&PKI, &PKI.server(), true).arg("--bcrypt-cost=4");
    let server = options.start().map_err(|e| e.to_string())?;
    restrict(&server);
    let proxy = Proxy::start(server.addr(), Framing::Reads).map_err(|e| e.to_string())?;
    Ok(Servers::Tls(server, proxy))
});

static CLUSTER: Started = LazyLock::new(|| {
    let options = EtcdOptions::new().tls(&PKI, &PKI.server(), true);
    let cluster = EtcdCluster::start(&options).map_err(|e| e.to_string())?;
    restrict(&cluster.members()[0]);
    Ok(Servers::Cluster(cluster))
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

/// One prefix of a deployment.
pub struct Etcd {
    name: &'static str,
    started: &'static Started,
    prefix: String,
}

/// The plain server.
pub fn plain() -> Etcd {
    Etcd { name: "etcd", started: &PLAIN, prefix: PREFIX.to_owned() }
}

/// The server with TLS and authentication.
pub fn tls() -> Etcd {
    Etcd { name: "etcd-tls", started: &TLS, ..plain() }
}

/// Three members, of which a client knows all.
pub fn cluster() -> Etcd {
    Etcd { name: "etcd-cluster", started: &CLUSTER, ..plain() }
}

impl Etcd {
    fn servers(&self) -> &'static Servers {
        self.started.as_ref().expect("checked by `unavailable`")
    }

    fn first_member(&self) -> &'static EtcdServer {
        match self.servers() {
            Servers::Plain(server, _) | Servers::Tls(server, _) => server,
            Servers::Cluster(cluster) => &cluster.members()[0],
        }
    }

    async fn connect_to(
        &self,
        context: BackendContext,
        addrs: &[SocketAddr],
    ) -> Result<Arc<dyn LeaseBackend>, BackendError> {
        let endpoint = |addr: &SocketAddr| Endpoint { host: addr.ip().to_string(), port: addr.port() };
        let mut config = EtcdConfig::new(addrs.iter().map(endpoint));
        config.prefix = self.prefix.clone();
        // The suite connects many at a time, on a machine that may be busy.
        if !endurance::is_requested() {
            config.connect_timeout = Duration::from_secs(20);
        }
        if !matches!(self.servers(), Servers::Plain(..)) {
            let client = PKI.client();
            config.encrypted = true;
            (config.tls.ca, config.tls.cert, config.tls.key) =
                (Some(PKI.ca()), Some(client.cert), Some(client.key));
            (config.user, config.password) = (Some(USER.to_owned()), Some(Secret::new(PASSWORD)));
        }
        Ok(Arc::new(EtcdBackend::connect(config, context).await?))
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

    /// Cases sleep for multiples of etcd's shortest TTL, which is twice the usual one. TLS and logins need the processors.
    fn cases_at_once(&self) -> usize {
        if std::ptr::eq(self.started, &PLAIN) { 12 } else { 8 }
    }

    fn unavailable(&self) -> Option<String> {
        let why = self.started.as_ref().err()?;
        Some(format!("no etcd server could be started ({why}): apt-get install etcd-server etcd-client"))
    }

    async fn connect(&self, context: BackendContext) -> Result<Arc<dyn LeaseBackend>, BackendError> {
        match self.servers() {
            Servers::Plain(_, proxy) | Servers::Tls(_, proxy) => self.connect_at(context, proxy.addr()).await,
            Servers::Cluster(cluster) => self.connect_to(context, &cluster.addrs()).await,
        }
    }

    fn over_tcp(&self) -> Result<&dyn OverTcp, &'static str> {
        Ok(self)
    }

    fn fault(&self) -> Option<&dyn FaultInjector> {
        Some(self)
    }

    fn replica_set(&self) -> Result<StartReplicaSet, &'static str> {
        if std::ptr::eq(self.started, &CLUSTER) {
            Ok(Box::pin(replica_set::start()))
        } else {
            Err("this deployment has one member")
        }
    }

    fn troubled_server(&self, trouble: Trouble) -> Result<StartTroubledServer, &'static str> {
        if !std::ptr::eq(self.started, &PLAIN) {
            return Err("the plain deployment runs this case");
        }
        if trouble == Trouble::Throttling {
            return Err("etcd throttles only while thousands of writes wait to be applied");
        }
        Ok(Box::pin(
            async move { Ok(Box::new(troubled::Troubled::start(trouble)?) as Box<dyn TroubledServer>) },
        ))
    }

    fn control(&self) -> &dyn ServerControl {
        self
    }

    fn isolated(&self, namespace: &str) -> Result<Box<dyn Harness>, &'static str> {
        // Within the user's rights.
        Ok(Box::new(Etcd { prefix: format!("{PREFIX}/{namespace}"), ..*self }))
    }
}

/// Through one member alone, so that no other member hides a fault of the link.
#[async_trait]
impl OverTcp for Etcd {
    fn server(&self) -> SocketAddr {
        self.first_member().addr()
    }

    async fn connect_at(
        &self,
        context: BackendContext,
        addr: SocketAddr,
    ) -> Result<Arc<dyn LeaseBackend>, BackendError> {
        self.connect_to(context, &[addr]).await
    }
}

#[async_trait]
impl FaultInjector for Etcd {
    fn offers(&self, fault: Fault) -> Result<(), &'static str> {
        match fault {
            Fault::LoseRecord | Fault::CorruptRecord => Ok(()),
            Fault::LoseNextReply => match self.started.as_ref() {
                Ok(Servers::Plain(..)) => Ok(()),
                Ok(Servers::Cluster(_)) => Err("nobody knows which member is asked, and another one answers"),
                _ => Err("which reply it is cannot be read on an encrypted connection"),
            },
            _ => Err("nobody wrote it yet"),
        }
    }

    async fn inject(&self, fault: Fault, name: &LeaseName) -> Result<(), String> {
        let key = format!("{}/lease/{name}", self.prefix);
        match (fault, self.servers()) {
            (Fault::LoseRecord, _) => drop(self.first_member().must(["del", &key])),
            (Fault::CorruptRecord, _) => drop(self.first_member().must(["put", &key, "{\"owner\":1}"])),
            (Fault::LoseNextReply, Servers::Plain(_, proxy)) => {
                let _rule = proxy.once(When::reply_to_request().containing(key), Action::Lose(Ending::Reset));
            }
            _ => return Err("nobody wrote it yet".to_owned()),
        }
        Ok(())
    }
}

#[async_trait]
impl ServerControl for Etcd {
    fn offers(&self, condition: Condition) -> Result<(), &'static str> {
        match condition {
            Condition::Restart => Ok(()),
            Condition::Denial | Condition::Full if std::ptr::eq(self.started, &PLAIN) => Ok(()),
            _ => Err("the harness can only restart a server, or fill or deny requests on the plain one"),
        }
    }

    async fn begin(&self, condition: Condition) -> Result<(), String> {
        let server = self.first_member();
        if condition == Condition::Denial {
            // The clients have no login.
            server.must(["user", "add", "root", "--new-user-password", "denial"]);
            server.must(["user", "grant-role", "root", "root"]);
            server.must(["auth", "enable"]);
        } else if condition == Condition::Full {
            // The alarm that a server raises at its quota.
            let mut client =
                Client::connect([server.addr().to_string()], None).await.map_err(|e| e.to_string())?;
            client.alarm(AlarmAction::Activate, AlarmType::Nospace, None).await.map_err(|e| e.to_string())?;
        } else {
            server.kill();
        }
        Ok(())
    }

    async fn end(&self, condition: Condition) -> Result<Misconduct, String> {
        let server = self.first_member();
        if condition == Condition::Denial {
            server.must(["--user=root:denial", "auth", "disable"]);
            server.must(["user", "delete", "root"]);
        } else if condition == Condition::Full {
            server.must(["alarm", "disarm"]);
        } else {
            server.restart().map_err(|e| e.to_string())?;
        }
        Ok(Misconduct::default())
    }

    fn has_size(&self) -> bool {
        true
    }

    async fn size(&self) -> Result<u64, String> {
        let keys = self.first_member().must(["get", "--prefix", "--keys-only", &format!("{}/", self.prefix)]);
        Ok(keys.lines().filter(|line| !line.is_empty()).count() as u64)
    }
}
