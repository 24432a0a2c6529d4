//! One real server of each kind.

use leasehold_testkit::Scratch;
use leasehold_testkit::etcd::EtcdServer;
use leasehold_testkit::postgres::{PostgresOptions, PostgresServer};
use leasehold_testkit::redis::RedisServer;
use leasehold_testkit::zk::{ZkOptions, ZkServer};

pub(crate) struct Servers {
    redis: RedisServer,
    etcd: EtcdServer,
    pub(crate) postgres: PostgresServer,
    zk: ZkServer,
    files: Scratch,
}

impl Servers {
    pub(crate) fn start() -> Self {
        std::thread::scope(|scope| {
            // Above the stock connection limits: fifteen migrating fleets share these servers at the same time.
            let zk = scope.spawn(|| ZkOptions::new().line("maxClientCnxns=0").start());
            let postgres = scope.spawn(|| PostgresOptions::new().set("max_connections", "900").start());
            let etcd = scope.spawn(EtcdServer::plain);
            Servers {
                redis: RedisServer::plain().expect("apt-get install redis-server"),
                etcd: etcd.join().expect("no panic").expect("apt-get install etcd-server etcd-client"),
                postgres: postgres.join().expect("no panic").expect("apt-get install postgresql"),
                zk: zk.join().expect("no panic").expect("apt-get install zookeeper"),
                files: Scratch::new(),
            }
        })
    }

    /// The stores, each in a place of its own that `pair` names.
    pub(crate) fn urls(&self, pair: &str) -> [String; 6] {
        let tick = ZkOptions::TICK.as_millis();
        [
            format!("memory://{pair}"),
            format!("sqlite://{}", self.files.join(format!("{pair}.db")).display()),
            format!("{}?namespace={pair}", self.redis.url()),
            format!("etcd://{}/{pair}", self.etcd.addr()),
            format!("zk://{}/{pair}?tick={tick}ms", self.zk.addr()),
            format!("postgres://postgres@{}/postgres?namespace={pair}", self.postgres.addr()),
        ]
    }
}
