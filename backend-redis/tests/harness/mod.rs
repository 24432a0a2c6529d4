//! Redis servers as stores to be judged: a plain one behind a proxy that loses replies; one with TLS, client
//! certificates and a user who may do the least that is needed; a primary that Sentinels watch; and a cluster.
//! The last two are secured in the same way.
#![allow(dead_code, unreachable_pub)] // each test binary uses a part of it

use std::net::SocketAddr;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use leasehold_conformance::{Fault, FaultInjector, Harness, OverTcp};
use leasehold_core::{BackendContext, BackendError, LeaseBackend, LeaseName, async_trait};
use leasehold_redis::{Address, RedisBackend, RedisConfig, Secret};
use leasehold_testkit::proxy::{Action, Ending, Framing, Proxy, When};
use leasehold_testkit::redis::{
    ClientAuth, Persistence, RedisCluster, RedisOptions, RedisSentinels, RedisServer,
};
use leasehold_testkit::tls::Pki;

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

/// Client certificate and login.
fn log_in(config: &mut RedisConfig, pki: &Pki) {
    let client = pki.client();
    (config.tls.ca, config.tls.cert, config.tls.key) = (Some(pki.ca()), Some(client.cert), Some(client.key));
    (config.user, config.password) = (Some(USER.to_owned()), Some(Secret::new(PASSWORD)));
}

/// A shared server, and how to reach it.
pub struct Place {
    server: RedisServer,
    proxy: Option<Proxy>,
    pki: Option<Pki>,
}

static PLAIN: LazyLock<Result<Place, String>> = LazyLock::new(|| {
    let server = RedisServer::plain().map_err(|e| e.to_string())?;
    let proxy = Proxy::start(server.addr(), Framing::Resp).map_err(|e| e.to_string())?;
    Ok(Place { server, proxy: Some(proxy), pki: None })
});

static TLS: LazyLock<Result<Place, String>> = LazyLock::new(|| {
    let pki = Pki::new().map_err(|e| e.to_string())?;
    let server = RedisOptions::new()
        .tls(&pki, &pki.server(), ClientAuth::Required)
        .user(USER, PASSWORD, suite_rights())
        .start()
        .map_err(|e| e.to_string())?;
    Ok(Place { server, proxy: None, pki: Some(pki) })
});

/// One of the servers.
pub struct Redis {
    name: &'static str,
    place: &'static LazyLock<Result<Place, String>>,
    namespace: String,
}

/// The plain one.
pub fn plain() -> Redis {
    Redis { name: "redis", place: &PLAIN, namespace: NAMESPACE.to_owned() }
}

/// The one with TLS and an access list.
pub fn tls() -> Redis {
    Redis { name: "redis-tls", place: &TLS, namespace: NAMESPACE.to_owned() }
}

impl Redis {
    fn place(&self) -> Result<&'static Place, String> {
        self.place.as_ref().map_err(Clone::clone)
    }

    fn config(&self) -> RedisConfig {
        let place = self.place().expect("looked at before");
        self.config_at(place.proxy.as_ref().map_or(place.server.port(), Proxy::port))
    }

    fn config_at(&self, port: u16) -> RedisConfig {
        let place = self.place().expect("looked at before");
        let host = "127.0.0.1".to_owned();
        let mut config = RedisConfig::new(match &place.pki {
            Some(_) => Address::Tls { host, port },
            None => Address::Tcp { host, port },
        });
        // The suite connects eight at a time, on a machine that may be busy.
        config.connect_timeout = Duration::from_secs(20);
        if let Some(pki) = &place.pki {
            log_in(&mut config, pki);
        }
        config.namespace = self.namespace.parse().expect("legal");
        config
    }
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
        self.place()
            .err()
            .map(|why| format!("no Redis server could be started ({why}): apt-get install redis-server"))
    }

    async fn connect(&self, context: BackendContext) -> Result<Arc<dyn LeaseBackend>, BackendError> {
        Ok(Arc::new(RedisBackend::connect(self.config(), context).await?))
    }

    fn fault(&self) -> Option<&dyn FaultInjector> {
        Some(self)
    }

    fn over_tcp(&self) -> Result<&dyn OverTcp, &'static str> {
        Ok(self)
    }

    fn isolated(&self, namespace: &str) -> Result<Box<dyn Harness>, &'static str> {
        Ok(Box::new(Redis { namespace: namespace.to_owned(), ..*self }))
    }
}

#[async_trait]
impl OverTcp for Redis {
    fn server(&self) -> SocketAddr {
        self.place().expect("looked at before").server.addr()
    }

    async fn connect_at(
        &self,
        context: BackendContext,
        addr: SocketAddr,
    ) -> Result<Arc<dyn LeaseBackend>, BackendError> {
        Ok(Arc::new(RedisBackend::connect(self.config_at(addr.port()), context).await?))
    }
}

#[async_trait]
impl FaultInjector for Redis {
    fn offers(&self, fault: Fault) -> Result<(), &'static str> {
        match fault {
            Fault::LoseRecord | Fault::CorruptRecord => Ok(()),
            Fault::LoseNextReply if self.place().is_ok_and(|place| place.proxy.is_some()) => Ok(()),
            Fault::LoseNextReply => Err("which reply it is cannot be read on an encrypted connection"),
            _ => Err("nobody wrote it yet"),
        }
    }

    async fn inject(&self, fault: Fault, name: &LeaseName) -> Result<(), String> {
        let place = self.place()?;
        if fault != Fault::LoseNextReply {
            return spoil(&place.server, &self.namespace, fault, name);
        }
        let proxy = place.proxy.as_ref().ok_or("no proxy")?;
        let tag = format!("{{{}}}", name.percent_encoded());
        let calls = When::reply_to_request().containing("EVALSHA").containing(tag);
        let _rule = proxy.once(calls, Action::Lose(Ending::Reset));
        Ok(())
    }
}

/// Takes the record of a name away, or puts something else there.
fn spoil(server: &RedisServer, namespace: &str, fault: Fault, name: &LeaseName) -> Result<(), String> {
    let key = format!("lh:{namespace}:{{{}}}:l", name.percent_encoded());
    match fault {
        Fault::LoseRecord => drop(server.must(["DEL", &key])),
        Fault::CorruptRecord => drop(server.must(["SET", &key, "{\"owner\":1}"])),
        _ => return Err("nobody wrote it yet".to_owned()),
    }
    Ok(())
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

static WATCHED: LazyLock<Result<RedisSentinels, String>> = LazyLock::new(|| {
    let sentinel = secured(rights_in(include_str!("../../../dev/setups/redis/sentinel.acl")));
    RedisSentinels::start_with(&replicated(""), &sentinel, 1, NEVER_DOWN).map_err(|e| e.to_string())
});

/// The primary that Sentinels tell, whose replica has each grant before it is told.
pub struct Watched {
    namespace: String,
}

/// The one that Sentinels watch.
pub fn watched() -> Watched {
    Watched { namespace: NAMESPACE.to_owned() }
}

impl Watched {
    fn servers(&self) -> Result<&'static RedisSentinels, String> {
        WATCHED.as_ref().map_err(Clone::clone)
    }

    /// The first primary: nobody replaces it.
    fn primary(&self) -> &'static RedisServer {
        &self.servers().expect("looked at before").servers()[0]
    }
}

/// A client that waits for the one replica that each primary has.
async fn connect_waiting(
    context: BackendContext,
    namespace: &str,
    address: Address,
) -> Result<Arc<dyn LeaseBackend>, BackendError> {
    let mut config = RedisConfig::new(address);
    config.connect_timeout = Duration::from_secs(20);
    config.namespace = namespace.parse().expect("legal");
    config.wait_replicas = 1;
    log_in(&mut config, &PKI);
    Ok(Arc::new(RedisBackend::connect(config, context).await?))
}

#[async_trait]
impl Harness for Watched {
    fn name(&self) -> &'static str {
        "redis-sentinel"
    }

    fn is_required(&self) -> bool {
        true
    }

    fn unavailable(&self) -> Option<String> {
        let why = self.servers().err()?;
        Some(format!("no Redis servers could be started ({why}): apt-get install redis-server"))
    }

    async fn connect(&self, context: BackendContext) -> Result<Arc<dyn LeaseBackend>, BackendError> {
        let addrs = self.servers().expect("looked at before").addrs();
        let sentinels = addrs.iter().map(|addr| (addr.ip().to_string(), addr.port())).collect();
        let primary = RedisSentinels::NAME.to_owned();
        connect_waiting(context, &self.namespace, Address::Sentinel { sentinels, primary, encrypted: true })
            .await
    }

    fn fault(&self) -> Option<&dyn FaultInjector> {
        Some(self)
    }

    fn over_tcp(&self) -> Result<&dyn OverTcp, &'static str> {
        Ok(self)
    }

    fn isolated(&self, namespace: &str) -> Result<Box<dyn Harness>, &'static str> {
        Ok(Box::new(Watched { namespace: namespace.to_owned() }))
    }
}

/// Straight to the primary: Sentinels know of no proxy.
#[async_trait]
impl OverTcp for Watched {
    fn server(&self) -> SocketAddr {
        self.primary().addr()
    }

    async fn connect_at(
        &self,
        context: BackendContext,
        addr: SocketAddr,
    ) -> Result<Arc<dyn LeaseBackend>, BackendError> {
        connect_waiting(
            context,
            &self.namespace,
            Address::Tls { host: addr.ip().to_string(), port: addr.port() },
        )
        .await
    }
}

#[async_trait]
impl FaultInjector for Watched {
    fn offers(&self, fault: Fault) -> Result<(), &'static str> {
        match fault {
            Fault::LoseRecord | Fault::CorruptRecord => Ok(()),
            Fault::LoseNextReply => Err("Sentinels know of no proxy that could lose it"),
            _ => Err("nobody wrote it yet"),
        }
    }

    async fn inject(&self, fault: Fault, name: &LeaseName) -> Result<(), String> {
        spoil(self.primary(), &self.namespace, fault, name)
    }
}

static CLUSTER: LazyLock<Result<RedisCluster, String>> = LazyLock::new(|| {
    RedisCluster::start(&replicated("+cluster|nodes"), 3, NEVER_DOWN).map_err(|e| e.to_string())
});

/// Three primaries, whose replicas have each grant before it is told.
pub struct Clustered {
    namespace: String,
}

/// The cluster.
pub fn clustered() -> Clustered {
    Clustered { namespace: NAMESPACE.to_owned() }
}

impl Clustered {
    fn cluster(&self) -> Result<&'static RedisCluster, String> {
        CLUSTER.as_ref().map_err(Clone::clone)
    }
}

#[async_trait]
impl Harness for Clustered {
    fn name(&self) -> &'static str {
        "redis-cluster"
    }

    fn is_required(&self) -> bool {
        true
    }

    fn unavailable(&self) -> Option<String> {
        let why = self.cluster().err()?;
        Some(format!("no Redis cluster could be started ({why}): apt-get install redis-server"))
    }

    async fn connect(&self, context: BackendContext) -> Result<Arc<dyn LeaseBackend>, BackendError> {
        // One of them is enough to find the others.
        let addr = self.cluster().expect("looked at before").addrs()[0];
        let nodes = vec![(addr.ip().to_string(), addr.port())];
        let backend =
            connect_waiting(context, &self.namespace, Address::Cluster { nodes, encrypted: true }).await?;
        // One name on each primary. The first call to a node includes a handshake, for which a call with the shortest ttl
        // has no time while eight cases start at once.
        for name in ["a", "b", "c"] {
            backend.inspect(&name.parse().expect("legal")).await?;
        }
        Ok(backend)
    }

    fn fault(&self) -> Option<&dyn FaultInjector> {
        Some(self)
    }

    fn over_tcp(&self) -> Result<&dyn OverTcp, &'static str> {
        Err("nodes tell each other's own addresses")
    }

    fn spans_hosts(&self) -> bool {
        true
    }

    fn isolated(&self, namespace: &str) -> Result<Box<dyn Harness>, &'static str> {
        Ok(Box::new(Clustered { namespace: namespace.to_owned() }))
    }
}

#[async_trait]
impl FaultInjector for Clustered {
    fn offers(&self, fault: Fault) -> Result<(), &'static str> {
        match fault {
            Fault::LoseRecord | Fault::CorruptRecord => Ok(()),
            Fault::LoseNextReply => Err("nodes know of no proxy that could lose it"),
            _ => Err("nobody wrote it yet"),
        }
    }

    async fn inject(&self, fault: Fault, name: &LeaseName) -> Result<(), String> {
        let key = format!("{{{}}}", name.percent_encoded());
        spoil(self.cluster()?.primary_of(&key), &self.namespace, fault, name)
    }
}
