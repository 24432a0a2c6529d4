//! Each kind of lock, and a whole `leasehold run`, takes as many sequential round trips as the benchmark page says.
//!
//! Another store needs a row in that table, and a test here that starts its server.

mod lockstep;

use std::net::SocketAddr;

use leasehold::{Error, LeaseClient};
use leasehold_testkit::own_process;
use leasehold_testkit::proxy::{Framing, Proxy};

use crate::common::Bench;

const PAGE: &str = include_str!("../../../../dev/bench/README.md");
/// The first uses of a name open connections, load scripts and create records.
const WARM_UPS: usize = 3;
/// A heartbeat, the check of an idle connection or the first use of a permit adds round trips, so the lowest count is taken.
/// A count is too low only if the machine is so slow that closing gives up before its last request.
const COUNTS_MAX: usize = 8;

#[derive(Clone, Copy, Debug)]
enum Kind {
    Lock,
    ReadLock,
    Permit,
    LockAll,
    OnceFor,
}

/// In the order of the table's columns. The last column is for `run`.
const KINDS: [Kind; 5] = [Kind::Lock, Kind::ReadLock, Kind::Permit, Kind::LockAll, Kind::OnceFor];

async fn take_and_release(client: &LeaseClient, kind: Kind) -> Result<(), Error> {
    let lock = client.lock(format!("{kind:?}"));
    match kind {
        Kind::Lock => lock.acquire().await?.complete().await?,
        Kind::ReadLock => lock.shared().acquire().await?.complete().await?,
        Kind::Permit => lock.limit(4).acquire().await?.complete().await?,
        Kind::LockAll => client.lock_all(["a", "b", "c"]).acquire().await?.complete().await?,
        Kind::OnceFor => {
            let job = lock.once_for(fastrand::u64(..).to_string());
            job.complete(job.acquire().await?.expect("a new key")).await?;
        }
    }
    Ok(())
}

/// The counts in the row of `store`.
fn published(store: &str) -> Vec<u32> {
    let (_, section) = PAGE.split_once("\n## Round trips\n").expect("the section");
    let mut lines = section.lines().take_while(|line| !line.starts_with("## "));
    let row = lines.find_map(|line| line.strip_prefix(&format!("| {store} |"))).expect("the store's row");
    row.split_terminator('|').map(|cell| cell.trim().parse().expect("a count")).collect()
}

fn lowest_count(proxy: &Proxy, expected: u32, work: impl Fn() + Sync) -> u32 {
    (0..WARM_UPS).for_each(|_| work());
    let mut lowest = u32::MAX;
    for _ in 0..COUNTS_MAX {
        lowest = lowest.min(lockstep::count(proxy, &work));
        if lowest <= expected {
            break;
        }
    }
    lowest
}

/// Compares the counts on `server` with the row of `store`. `url` gets the address at which clients reach the server.
fn check(store: &str, server: SocketAddr, url: impl FnOnce(SocketAddr) -> String) {
    let (bench, proxy) = (Bench::new(), Proxy::start(server, Framing::Reads).expect("a proxy"));
    let (url, expected) = (url(proxy.addr()), published(store));
    let runtime = leasehold::current_thread_runtime().expect("a runtime");
    let client = runtime.block_on(leasehold::client(&url)).expect("connected").without_clean_up();
    let count = |(kind, expected): (Kind, &u32)| {
        lowest_count(&proxy, *expected, || {
            runtime.block_on(take_and_release(&client, kind)).expect("granted")
        })
    };
    let mut counted: Vec<_> = KINDS.into_iter().zip(&expected).map(count).collect();
    runtime.block_on(client.shutdown(crate::common::SOON));
    let run = || {
        let mut program = bench.program();
        program.env("LEASEHOLD_NO_CLEAN_UP", "1").args(["--store", &url, "run", "job", "--", "true"]);
        let output = program.output().expect("the program starts");
        assert!(output.status.success(), "{output:?}");
    };
    // The proxy cannot hold the TCP handshake.
    counted.push(1 + lowest_count(&proxy, expected[KINDS.len()] - 1, run));
    assert_eq!(
        counted, expected,
        "{store}: the counts of {KINDS:?} and `run`, and those of dev/bench/README.md"
    );
}

#[cfg(feature = "redis")]
#[test]
fn on_redis() {
    own_process!();
    let server = leasehold_testkit::redis::RedisServer::plain().expect("a server");
    check("Redis", server.addr(), |addr| format!("redis://{addr}"));
}

#[cfg(feature = "postgres")]
#[test]
fn on_postgres() {
    own_process!();
    let server = leasehold_testkit::postgres::PostgresServer::plain().expect("a server");
    check("PostgreSQL rows", server.addr(), |addr| format!("postgres://postgres@{addr}/postgres"));
}

#[cfg(feature = "mysql")]
#[test]
fn on_mariadb() {
    own_process!();
    let server = leasehold_testkit::mysql::MysqlServer::start(&[]).expect("a server");
    check("MariaDB", server.addr(), |addr| format!("mysql://root@{addr}/app"));
}

#[cfg(feature = "etcd")]
#[test]
fn on_etcd() {
    own_process!();
    let server = leasehold_testkit::etcd::EtcdServer::plain().expect("a server");
    check("etcd", server.addr(), |addr| format!("etcd://{addr}"));
}

#[cfg(feature = "zk")]
#[test]
fn on_zookeeper() {
    own_process!();
    let server = leasehold_testkit::zk::ZkOptions::stock().start().expect("a server");
    check("ZooKeeper", server.addr(), |addr| format!("zk://{addr}/app"));
}

#[cfg(feature = "mongodb")]
#[test]
#[ignore = "needs a server that only --full installs"]
fn on_mongodb() {
    own_process!();
    let server = leasehold_testkit::mongodb::MongoServer::start(&[]).expect("a server");
    check("MongoDB", server.addr(), |addr| format!("mongodb://{addr}/app"));
}

#[cfg(feature = "kubernetes")]
#[test]
#[ignore = "needs a server that only --full installs"]
fn on_kubernetes() {
    use leasehold_testkit::kubernetes::{ADMIN_TOKEN, KubeServer};

    own_process!();
    let (bench, server) = (Bench::new(), KubeServer::start(&[]).expect("a server"));
    server.kubectl(&["create", "namespace", "jobs"]);
    check("Kubernetes", server.addr(), |addr| {
        let (path, text) = (bench.path("config"), server.kubeconfig(addr, &format!("token: {ADMIN_TOKEN}")));
        std::fs::write(&path, text).expect("own directory");
        format!("k8s://jobs?kubeconfig={path}")
    });
}

#[cfg(feature = "s3")]
#[test]
#[ignore = "needs a server that only --full installs"]
fn on_s3() {
    use leasehold_testkit::minio::{BUCKET, KEY_ID, MinioServer, SECRET};

    own_process!();
    let server = MinioServer::start().expect("a server");
    check("S3", server.addr(), |addr| format!("s3://{KEY_ID}:{SECRET}@{BUCKET}/app?endpoint=http://{addr}"));
}

#[cfg(feature = "azure")]
#[test]
#[ignore = "needs a server that only --full installs"]
fn on_azure() {
    use leasehold_testkit::azurite::{self, AzuriteServer};

    own_process!();
    let server = AzuriteServer::start().expect("a server");
    check("Azure", server.addr(), |addr| azurite::url(addr, "app"));
}
