//! Quorums of real servers.

use std::sync::LazyLock;

use leasehold_conformance::Store;
use leasehold_testkit::Scratch;
use leasehold_testkit::redis::RedisServer;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

use crate::support;

static NODES: LazyLock<Vec<RedisServer>> = LazyLock::new(|| support::redis(5));
static REDIS: LazyLock<RedisServer> =
    LazyLock::new(|| RedisServer::plain().expect("apt-get install redis-server"));

/// Five Redis servers.
pub(crate) fn redis() -> Store {
    redis_in("default").isolating(redis_in)
}

fn redis_in(namespace: &str) -> Store {
    let options = format!("connect_timeout=20s&namespace={namespace}");
    let url = move || support::redis_quorum(&NODES, &options);
    Store::of_any("quorum-redis", move |context| support::connect_in(url(), context)).across_hosts()
}

/// Redis, memory and SQLite; a new quorum for each case.
pub(crate) fn mixed() -> Store {
    let (files, place) = (Scratch::new(), format!("case{}", fastrand::u64(..)));
    let connect = move |context| {
        let nodes = [
            format!("{}?namespace={place}", REDIS.url()),
            format!("memory://{place}"),
            format!("sqlite://{}", files.join("leases.db").display()),
        ];
        let nodes = nodes.map(|url| format!("node={}", utf8_percent_encode(&url, NON_ALPHANUMERIC)));
        support::connect_in(format!("quorum:?{}", nodes.join("&")), context)
    };
    Store::of_any("quorum-mixed", connect).isolating(|_| mixed())
}
