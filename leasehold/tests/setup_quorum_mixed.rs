//! The suite on a quorum of different stores: Redis, memory and SQLite.

mod servers;

use std::sync::LazyLock;

use leasehold_conformance::{Store, setup_main};
use leasehold_testkit::Scratch;
use leasehold_testkit::redis::RedisServer;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

static REDIS: LazyLock<RedisServer> =
    LazyLock::new(|| RedisServer::plain().expect("apt-get install redis-server"));

/// A quorum of its own for each case.
fn quorum() -> Store {
    let (files, place) = (Scratch::new(), format!("case{}", fastrand::u64(..)));
    let connect = move |context| {
        let nodes = [
            format!("{}?namespace={place}", REDIS.url()),
            format!("memory://{place}"),
            format!("sqlite://{}", files.join("leases.db").display()),
        ];
        let nodes = nodes.map(|url| format!("node={}", utf8_percent_encode(&url, NON_ALPHANUMERIC)));
        servers::connect_in(format!("quorum:?{}", nodes.join("&")), context)
    };
    Store::of_any("quorum-mixed", connect).ignoring(include_str!("ignored_quorum.txt"))
}

setup_main!(quorum);
