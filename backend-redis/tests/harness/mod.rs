//! Redis servers as stores to be judged: a plain one behind a proxy that loses replies; one with TLS, client
//! certificates and a user who may do the least that is needed; a primary that Sentinels watch; and a cluster.
//! The last two are secured in the same way.
#![allow(dead_code, unreachable_pub)] // each test binary uses a part of it

use std::net::SocketAddr;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use leasehold_conformance::endurance::{self, Condition, Misconduct, ServerControl};
use leasehold_conformance::{
    Fault, FaultInjector, Harness, LossyServer, OverTcp, ReplicaSet, StartLossyServer, StartReplicaSet,
    StartTroubledServer, Trouble, TroubledServer,
};
use leasehold_core::{BackendContext, BackendError, LeaseBackend, LeaseName, async_trait};
use leasehold_redis::{Address, RedisBackend, RedisConfig, Secret};
use leasehold_testkit::proxy::{Action, Ending, Framing, Proxy, When};
use leasehold_testkit::redis::{
    ClientAuth, Keep, Persistence, RedisCluster, RedisOptions, RedisSentinels, RedisServer,
};
use leasehold_testkit::tls::Pki;

mod lossy;
mod replica_set;
mod troubled;

use lossy::Snapshots;
use replica_set::Pair;
use troubled::Troubled;

/// The namespace of the runs.
pub const NAMESPACE: &str = "conformance";
/// The user of the run with an access list, as docs.md has it.
pub const USER: &str = "leasehold";
const PASSWORD: &str = "p@ss:w/rd%";

/// The least rights, as they are shipped.
pub fn least_rights() -> String {
    let line = include_str!("../../../dev/setups/redis/users.acl");
    assert!(include_str!("../../docs.md").contains(line), "docs.md shows other rights");
    rights_in(line)
}

fn rights_in(line: &str) -> String {
    let rights = line.split_once("resetkeys").expect("keys come first").1;
    rights.trim().replace("NAMESPACE", NAMESPACE)
}

/// The least rights, in the suite's scratch namespaces too.
fn suite_rights() -> String {
    format!("{} ~lh:scratch*:* &lh:scratch*:*", least_rights())
}

/// Longer than a busy machine is silent: what a failover does has tests of its own.
const NEVER_DOWN: Duration = Duration::from_secs(30);

static PKI: LazyLock<Pki> = LazyLock::new(|| Pki::new().expect("certificates"));
/// Of the default user, as whom servers and Sentinels log in to each other.
const PEERS: &str = "between-peers";

fn secured(rights: String) -> RedisOptions {
    RedisOptions::new()
        .tls(&PKI, &PKI.server(), ClientAuth::Required)
        .password(PEERS)
        .user(USER, PASSWORD, rights)
}

/// A primary or replica whose user has the least rights, and those that docs.md adds for the set-up.
fn replicated(more_rights: &str) -> RedisOptions {
    let options = secured(format!("{} +wait +config|get {more_rights}", suite_rights()));
    options.config("masterauth", PEERS).persistence(Persistence::AppendAlways)
}

/// The servers of one deployment, which all cases share.
#[allow(clippy::large_enum_variant)] // one value for each static
enum Servers {
    Plain(RedisServer, Proxy),
    Tls(RedisServer),
    /// Nobody replaces the first primary.
    Watched(RedisSentinels),
    Cluster(RedisCluster),
}

type Started = LazyLock<Result<Servers, String>>;

static PLAIN: Started = LazyLock::new(|| {
    // The endurance group restarts it.
    let persistence = if endurance::is_requested() { Persistence::AppendAlways } else { Persistence::Off };
    let server = RedisOptions::new().persistence(persistence).start().map_err(|e| e.to_string())?;
    let proxy = Proxy::start(server.addr(), Framing::Resp).map_err(|e| e.to_string())?;
    Ok(Servers::Plain(server, proxy))
});

static TLS: Started = LazyLock::new(|| {
    let options = RedisOptions::new().tls(&PKI, &PKI.server(), ClientAuth::Required);
    options.user(USER, PASSWORD, suite_rights()).start().map(Servers::Tls).map_err(|e| e.to_string())
});

static WATCHED: Started = LazyLock::new(|| {
    let sentinel = secured(rights_in(include_str!("../../../dev/setups/redis/sentinel.acl")));
    let started = RedisSentinels::start_with(&replicated(""), &sentinel, 1, NEVER_DOWN);
    started.map(Servers::Watched).map_err(|e| e.to_string())
});

static CLUSTER: Started = LazyLock::new(|| {
    let started = RedisCluster::start(&replicated("+cluster|nodes"), 3, NEVER_DOWN);
    started.map(Servers::Cluster).map_err(|e| e.to_string())
});

/// One namespace of a deployment.
pub struct Redis {
    name: &'static str,
    started: &'static Started,
    namespace: String,
}

/// The plain server.
pub fn plain() -> Redis {
    Redis { name: "redis", started: &PLAIN, namespace: NAMESPACE.to_owned() }
}

/// The server with TLS and an access list.
pub fn tls() -> Redis {
    Redis { name: "redis-tls", started: &TLS, ..plain() }
}

/// The primary that Sentinels watch. Its replica acknowledges each grant.
pub fn watched() -> Redis {
    Redis { name: "redis-sentinel", started: &WATCHED, ..plain() }
}

/// Three primaries, whose replicas acknowledge each grant.
pub fn clustered() -> Redis {
    Redis { name: "redis-cluster", started: &CLUSTER, ..plain() }
}

impl Redis {
    fn servers(&self) -> &'static Servers {
        self.started.as_ref().expect("checked by `unavailable`")
    }

    /// The primary that has the keys with this hash tag.
    fn primary(&self, tag: &str) -> &'static RedisServer {
        match self.servers() {
            Servers::Plain(server, _) | Servers::Tls(server) => server,
            Servers::Watched(sentinels) => &sentinels.servers()[0],
            Servers::Cluster(cluster) => cluster.primary_of(tag),
        }
    }

    async fn connect_to(
        &self,
        context: BackendContext,
        address: Address,
    ) -> Result<Arc<dyn LeaseBackend>, BackendError> {
        let mut config = RedisConfig::new(address);
        // The suite connects eight at a time, on a machine that may be busy.
        if !endurance::is_requested() {
            config.connect_timeout = Duration::from_secs(20);
        }
        config.namespace = self.namespace.parse().expect("legal");
        if !matches!(self.servers(), Servers::Plain(..)) {
            let client = PKI.client();
            (config.tls.ca, config.tls.cert, config.tls.key) =
                (Some(PKI.ca()), Some(client.cert), Some(client.key));
            (config.user, config.password) = (Some(USER.to_owned()), Some(Secret::new(PASSWORD)));
        }
        if matches!(self.servers(), Servers::Watched(_) | Servers::Cluster(_)) {
            // Each primary has one.
            config.wait_replicas = 1;
        }
        Ok(Arc::new(RedisBackend::connect(config, context).await?))
    }
}

fn host_and_port(addr: &SocketAddr) -> (String, u16) {
    (addr.ip().to_string(), addr.port())
}

#[async_trait]
impl Harness for Redis {
    fn name(&self) -> &'static str {
        self.name
    }

    fn is_required(&self) -> bool {
        true
    }

    fn unavailable(&self) -> Option<String> {
        let why = self.started.as_ref().err()?;
        Some(format!("no Redis server could be started ({why}): apt-get install redis-server"))
    }

    async fn connect(&self, context: BackendContext) -> Result<Arc<dyn LeaseBackend>, BackendError> {
        match self.servers() {
            Servers::Plain(_, proxy) => self.connect_at(context, proxy.addr()).await,
            Servers::Tls(server) => self.connect_at(context, server.addr()).await,
            Servers::Watched(watched) => {
                let sentinels = watched.addrs().iter().map(host_and_port).collect();
                let primary = RedisSentinels::NAME.to_owned();
                self.connect_to(context, Address::Sentinel { sentinels, primary, encrypted: true }).await
            }
            Servers::Cluster(cluster) => {
                // One of them is enough to find the others.
                let nodes = vec![host_and_port(&cluster.addrs()[0])];
                let backend = self.connect_to(context, Address::Cluster { nodes, encrypted: true }).await?;
                // One name on each primary. The first call to a node includes a handshake, for which a call with the
                // shortest ttl has no time while eight cases start at once.
                for name in ["a", "b", "c"] {
                    backend.inspect(&name.parse().expect("legal")).await?;
                }
                Ok(backend)
            }
        }
    }

    fn fault(&self) -> Option<&dyn FaultInjector> {
        Some(self)
    }

    fn over_tcp(&self) -> Result<&dyn OverTcp, &'static str> {
        // Without starting the servers.
        if std::ptr::eq(self.started, &CLUSTER) {
            Err("nodes tell each other's own addresses")
        } else {
            Ok(self)
        }
    }

    fn spans_hosts(&self) -> bool {
        true
    }

    fn replica_set(&self) -> Result<StartReplicaSet, &'static str> {
        let start = match self.started.as_ref() {
            Ok(Servers::Watched(_)) => Pair::watched,
            Ok(Servers::Cluster(_)) => Pair::clustered,
            _ => return Err("this deployment has one server"),
        };
        Ok(Box::pin(async move { Ok(Box::new(start()?) as Box<dyn ReplicaSet>) }))
    }

    fn lossy_server(&self) -> Result<StartLossyServer, &'static str> {
        if !std::ptr::eq(self.started, &PLAIN) {
            return Err("the plain deployment runs this case");
        }
        Ok(Box::pin(async { Ok(Box::new(Snapshots::start()?) as Box<dyn LossyServer>) }))
    }

    fn troubled_server(&self, trouble: Trouble) -> Result<StartTroubledServer, &'static str> {
        if !std::ptr::eq(self.started, &PLAIN) {
            return Err("the plain deployment runs this case");
        }
        let server = self.primary("");
        Ok(Box::pin(
            async move { Ok(Box::new(Troubled::start(server, trouble)?) as Box<dyn TroubledServer>) },
        ))
    }

    fn control(&self) -> &dyn ServerControl {
        self
    }

    fn isolated(&self, namespace: &str) -> Result<Box<dyn Harness>, &'static str> {
        Ok(Box::new(Redis { namespace: namespace.to_owned(), ..*self }))
    }
}

/// Straight to the only primary: Sentinels know of no proxy.
#[async_trait]
impl OverTcp for Redis {
    fn server(&self) -> SocketAddr {
        self.primary("").addr()
    }

    async fn connect_at(
        &self,
        context: BackendContext,
        addr: SocketAddr,
    ) -> Result<Arc<dyn LeaseBackend>, BackendError> {
        let (host, port) = host_and_port(&addr);
        let address = match self.servers() {
            Servers::Plain(..) => Address::Tcp { host, port },
            _ => Address::Tls { host, port },
        };
        self.connect_to(context, address).await
    }
}

#[async_trait]
impl FaultInjector for Redis {
    fn offers(&self, fault: Fault) -> Result<(), &'static str> {
        match fault {
            Fault::LoseRecord | Fault::CorruptRecord => Ok(()),
            Fault::LoseNextReply => match self.started.as_ref() {
                Ok(Servers::Plain(..)) => Ok(()),
                Ok(Servers::Watched(_)) => Err("Sentinels know of no proxy that could lose it"),
                Ok(Servers::Cluster(_)) => Err("nodes know of no proxy that could lose it"),
                _ => Err("which reply it is cannot be read on an encrypted connection"),
            },
            _ => Err("nobody wrote it yet"),
        }
    }

    async fn inject(&self, fault: Fault, name: &LeaseName) -> Result<(), String> {
        let tag = format!("{{{}}}", name.percent_encoded());
        let key = format!("lh:{}:{tag}:l", self.namespace);
        match (fault, self.servers()) {
            (Fault::LoseRecord, _) => drop(self.primary(&tag).must(["DEL", &key])),
            (Fault::CorruptRecord, _) => drop(self.primary(&tag).must(["SET", &key, "{\"owner\":1}"])),
            (Fault::LoseNextReply, Servers::Plain(_, proxy)) => {
                let calls = When::reply_to_request().containing("EVALSHA").containing(tag);
                let _rule = proxy.once(calls, Action::Lose(Ending::Reset));
            }
            _ => return Err("nobody wrote it yet".to_owned()),
        }
        Ok(())
    }
}

#[async_trait]
impl ServerControl for Redis {
    fn offers(&self, condition: Condition) -> Result<(), &'static str> {
        match condition {
            _ if !std::ptr::eq(self.started, &PLAIN) => Err("the harness disturbs only the plain server"),
            Condition::Denial | Condition::BlockedWrites | Condition::Restart | Condition::Full => Ok(()),
            _ => Err("the harness can only deny requests, block writes, fill the server or restart it"),
        }
    }

    async fn begin(&self, condition: Condition) -> Result<(), String> {
        match condition {
            Condition::Restart => self.primary("").stop(),
            Condition::Denial => drop(self.primary("").must(["ACL", "SETUSER", "default", "-@scripting"])),
            Condition::Full => drop(self.primary("").must(["CONFIG", "SET", "maxmemory", "1"])),
            _ => drop(self.primary("").must(["CONFIG", "SET", "min-replicas-to-write", "1"])),
        }
        Ok(())
    }

    async fn end(&self, condition: Condition) -> Result<Misconduct, String> {
        match condition {
            Condition::Restart => self.primary("").restart(Keep::Data).map_err(|e| e.to_string())?,
            Condition::Denial => drop(self.primary("").must(["ACL", "SETUSER", "default", "+@all"])),
            Condition::Full => drop(self.primary("").must(["CONFIG", "SET", "maxmemory", "0"])),
            _ => drop(self.primary("").must(["CONFIG", "SET", "min-replicas-to-write", "0"])),
        }
        Ok(Misconduct::default())
    }

    fn has_size(&self) -> bool {
        !std::ptr::eq(self.started, &CLUSTER)
    }

    async fn size(&self) -> Result<u64, String> {
        Ok(self.primary("").must(["KEYS", &format!("lh:{}:*", self.namespace)]).items().len() as u64)
    }
}
