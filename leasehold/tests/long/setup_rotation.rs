//! Passwords and certificates are rotated while a lease is held. The server changes first, so that the holder is locked
//! out until its files follow.

#![cfg(all(feature = "etcd", feature = "postgres", feature = "redis", feature = "zk"))]

use std::fs;
use std::time::Duration;

use leasehold::{Lease, LeaseClient, Settings, TryAcquire, Wait, Watchdog, connect};
use leasehold_conformance::fixtures::{name, until};
use leasehold_testkit::Scratch;
use leasehold_testkit::etcd::EtcdOptions;
use leasehold_testkit::postgres::PostgresOptions;
use leasehold_testkit::redis::{ClientAuth, Keep, Persistence, RedisOptions};
use leasehold_testkit::tls::Pki;
use leasehold_testkit::zk::ZkOptions;

/// A restart and a first handshake take seconds on a busy machine.
const PATIENCE: Duration = Duration::from_secs(30);
const OLD: &str = "0ld-s3cret";
const NEW: &str = "n3w-s3cret";

fn settings() -> Settings {
    Settings::new().ttl(PATIENCE * 4)
}

/// A holder and a rival, both connected before any rotation.
struct Clients {
    lease: Lease,
    rival: LeaseClient,
    pki: Pki,
    /// Their password, and their copies of the certificates.
    files: Scratch,
    _running: (LeaseClient, Watchdog),
}

fn deploy(pki: &Pki, files: &Scratch) {
    for (from, to) in [(pki.ca(), "tls_ca"), (pki.client().cert, "tls_cert"), (pki.client().key, "tls_key")] {
        fs::copy(from, files.join(to)).expect("own directory");
    }
}

impl Clients {
    /// `url` ends where parameters follow.
    async fn connect(url: &str, pki: &Pki) -> Self {
        let (files, watchdog) = (Scratch::new(), Watchdog::start().expect("threads"));
        deploy(pki, &files);
        fs::write(files.join("password_file"), OLD).expect("own directory");
        let params = ["tls_ca", "tls_cert", "tls_key", "password_file"];
        let params = params.map(|param| format!("{param}={}", files.join(param).display())).join("&");
        let url = format!("{url}{params}&connect_timeout=20s&op_timeout=10s");
        let client = async || {
            let backend = connect(&url, &watchdog).await.expect("connected");
            LeaseClient::with_operation_timeout(backend, &watchdog, PATIENCE)
        };
        let (holder, rival) = (client().await, client().await);
        let lease = holder.acquire(&name("n"), &settings(), Wait::AtMost(PATIENCE)).await.expect("granted");
        Clients { lease, rival, pki: pki.clone(), files, _running: (holder, watchdog) }
    }

    /// A new authority signs new certificates for both sides.
    async fn rotate_certificates(&self, restart_server: impl FnOnce()) {
        self.pki.rotate().expect("certificates");
        restart_server();
        self.is_locked_out_until(|| deploy(&self.pki, &self.files)).await;
    }

    /// The server accepts only [`NEW`] by now, and has ended the old logins.
    async fn rotate_password(&self) {
        self.is_locked_out_until(|| fs::write(self.files.join("password_file"), NEW).expect("own directory"))
            .await;
    }

    async fn is_locked_out_until(&self, files_follow: impl FnOnce()) {
        // Twice: the first may fail only because its connection was closed.
        for _ in 0..2 {
            let renewed = tokio::time::timeout(Duration::from_secs(2), self.lease.renew()).await;
            assert!(!matches!(renewed, Ok(Ok(()))), "the danger: the old credentials are refused");
        }
        files_follow();
        let (_, took) = until("renewed", PATIENCE, async || self.lease.renew().await.ok()).await;
        println!("renewed {took:?} after the files were replaced");
        let attempt = async || self.rival.try_acquire(&name("n"), &settings()).await.ok();
        let (tried, _) = until("the rival gets an answer", PATIENCE, attempt).await;
        assert!(!matches!(tried, TryAcquire::Granted(_)), "two holders");
    }

    async fn hand_over(self) {
        let (token, name, settings) = (self.lease.token(), name("n"), settings());
        let waiting = self.rival.acquire(&name, &settings, Wait::AtMost(PATIENCE));
        let (next, _released) = tokio::join!(waiting, self.lease.release());
        assert!(next.expect("released long before it would expire").token() > token);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a set-up of its own: `cargo xtask test setups`"]
async fn a_lease_on_redis_outlives_rotation() {
    let pki = Pki::new().expect("certificates");
    let options = RedisOptions::new().persistence(Persistence::AppendAlways).user("app", OLD, "~* &* +@all");
    // Redis 7.0 replays the transactions of its log with the rights of the default user.
    let options = options.password("unused");
    let server = options.tls(&pki, &pki.server(), ClientAuth::Required).start().expect("a server");
    let clients = Clients::connect(&format!("rediss://app@{}/0?", server.addr()), &pki).await;
    clients.rotate_certificates(|| server.restart(Keep::Data).expect("restarted")).await;
    server.must(["ACL", "SETUSER", "app", "resetpass", &format!(">{NEW}")]);
    server.must(["CLIENT", "KILL", "USER", "app"]);
    clients.rotate_password().await;
    clients.hand_over().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a set-up of its own: `cargo xtask test setups`"]
async fn a_lease_on_postgres_outlives_rotation() {
    let pki = Pki::new().expect("certificates");
    let options =
        PostgresOptions::new().access("hostssl all all 127.0.0.1/32 scram-sha-256 clientcert=verify-ca");
    let server = options.tls(&pki, &pki.server()).start().expect("a server");
    server.sql(&format!("CREATE ROLE app LOGIN PASSWORD '{OLD}'; GRANT CREATE ON DATABASE postgres TO app"));
    let url = format!("postgres://app@{}/postgres?sslmode=verify-full&", server.addr());
    let clients = Clients::connect(&url, &pki).await;
    clients.rotate_certificates(|| server.restart().expect("restarted")).await;
    server.sql(&format!("ALTER ROLE app PASSWORD '{NEW}'"));
    server.restart().expect("restarted");
    clients.rotate_password().await;
    clients.hand_over().await;
}

/// Changing the password also revokes the user's auth tokens.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "a set-up of its own: `cargo xtask test setups`"]
async fn a_lease_on_etcd_outlives_rotation() {
    let pki = Pki::new().expect("certificates");
    let server = EtcdOptions::new().tls(&pki, &pki.server(), true).start().expect("a server");
    server.add_user("app", OLD, "leasehold/");
    server.enable_auth();
    let clients = Clients::connect(&format!("etcds://app@{}/leasehold?", server.addr()), &pki).await;
    clients.rotate_certificates(|| server.restart().expect("restarted")).await;
    // `user passwd` reads standard input.
    server.must(["user", "delete", "app"]);
    server.must(["role", "delete", "app"]);
    server.add_user("app", NEW, "leasehold/");
    clients.rotate_password().await;
    clients.hand_over().await;
}

/// A digest password is the identity that owns the nodes, so a running client keeps the one it started with.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "a set-up of its own: `cargo xtask test setups`"]
async fn a_lease_on_zookeeper_outlives_rotation() {
    let pki = Pki::new().expect("certificates");
    let options = ZkOptions::new().sessions(Duration::from_secs(1), PATIENCE * 4);
    let server = options.tls(&pki, &pki.server(), true).start().expect("a server");
    let clients = Clients::connect(&format!("zks://app@{}/leasehold?", server.secure_addr()), &pki).await;
    fs::write(clients.files.join("password_file"), NEW).expect("own directory");
    clients.rotate_certificates(|| server.restart().expect("restarted")).await;
    clients.hand_over().await;
}
