//! What the tests of this folder share: a server of its own for each test, and the calls that all make.
#![allow(dead_code, unreachable_pub, missing_docs)] // each test binary uses a part of it

use std::net::SocketAddr;
use std::time::Duration;

pub use leasehold_conformance::fixtures::*;
use leasehold_core::{AcquireRequest, Mode, Watchdog};
use leasehold_redis::{Address, RedisBackend, RedisConfig, Secret};
use leasehold_testkit::proxy::{Framing, Proxy};
use leasehold_testkit::redis::{RedisOptions, RedisServer};

/// A server, and a backend that reaches it through a proxy.
pub struct Fixture {
    pub backend: RedisBackend,
    pub watchdog: Watchdog,
    pub proxy: Proxy,
    pub server: RedisServer,
}

impl Fixture {
    pub async fn new() -> Self {
        Self::with(RedisOptions::new(), |_| {}).await
    }

    /// With other options of the server, and another configuration.
    pub async fn with(options: RedisOptions, change: impl FnOnce(&mut RedisConfig)) -> Self {
        let server = options.start().expect("apt-get install redis-server");
        let proxy = Proxy::start(server.addr(), Framing::Resp).expect("a proxy");
        let watchdog = Watchdog::start().expect("a watchdog");
        let mut config = config(proxy.addr());
        change(&mut config);
        let backend = RedisBackend::connect(config, watchdog.context()).await.expect("connect");
        Fixture { backend, watchdog, proxy, server }
    }

    /// Another client, straight to the server.
    pub async fn rival(&self) -> RedisBackend {
        RedisBackend::connect(config(self.server.addr()), self.watchdog.context()).await.expect("connect")
    }

    /// The value of a key, as a person sees it.
    pub fn value(&self, key: &str) -> Option<String> {
        self.server.must(["GET", key]).text()
    }

    /// How long a key lives, in ms.
    pub fn pttl(&self, key: &str) -> i64 {
        self.server.must(["PTTL", key]).integer().expect("a number")
    }

    /// All keys, sorted.
    pub fn keys(&self) -> Vec<String> {
        let mut keys: Vec<String> =
            self.server.must(["KEYS", "*"]).items().iter().filter_map(|k| k.text()).collect();
        keys.sort();
        keys
    }
}

/// With the documented ACL, and an append-only file.
pub async fn least_privileged() -> Fixture {
    let line = include_str!("../../../dev/setups/redis/users.acl");
    let rights = line.split_once("resetkeys").expect("keys come first").1.trim();
    let options = RedisOptions::new()
        .password("admin")
        .user("app", "pw", rights.replace("NAMESPACE", "default"))
        .config("appendonly", "yes")
        .config("auto-aof-rewrite-percentage", "0");
    Fixture::with(options, |config| {
        (config.user, config.password) = (Some("app".to_owned()), Some(Secret::new("pw")));
    })
    .await
}

/// A request to read a name.
pub fn reading(text: &str, ttl: Duration) -> AcquireRequest {
    let mut wanted = request(text, ttl);
    wanted.mode = Mode::Shared;
    wanted
}

pub fn config(addr: SocketAddr) -> RedisConfig {
    RedisConfig::new(Address::Tcp { host: addr.ip().to_string(), port: addr.port() })
}

/// The key of a plain name.
pub fn key(text: &str, what: char) -> String {
    format!("lh:default:{{{text}}}:{what}")
}
