//! A certificate that rustls refuses is explained with its cause and a remedy, and `tls_ca` replaces the system's roots.

#![cfg(any(feature = "etcd", feature = "redis", feature = "zk"))]

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use leasehold::{ErrorKind, Watchdog, connect};
use leasehold_testkit::tls::{Identity, Pki, Unusual};

/// A first handshake on a busy machine takes seconds.
const PATIENCE: Duration = Duration::from_secs(20);

/// What a refused server certificate is explained with: its cause, and the remedy.
const SERVER_FAULTS: [(Unusual, [&str; 2]); 5] = [
    (Unusual::Version1, ["server's certificate is X.509 version 1", "-extfile"]),
    (Unusual::SelfSignedCa, ["CA:TRUE", "CA:FALSE"]),
    (Unusual::NameInCnOnly, ["Common Name (CN) alone", "subjectAltName="]),
    (Unusual::UnsupportedSignature, ["signature algorithm", "SHA-256"]),
    (Unusual::UnsupportedKey, ["unsupported", "P-256"]),
];

const CLIENT_FAULTS: [(Unusual, [&str; 2]); 4] = [
    (Unusual::Version1, ["(tls_cert) is X.509 version 1", "-extfile"]),
    (Unusual::UnsupportedKey, ["(tls_key) is of an unsupported kind", "P-256"]),
    (Unusual::EncryptedKey, ["passphrase", "openssl pkey"]),
    (Unusual::EncryptedTraditionalKey, ["passphrase", "openssl pkey"]),
];

fn trusting(url: &str, ca: &Path) -> String {
    format!("{url}tls_ca={}&connect_timeout={}s", ca.display(), PATIENCE.as_secs())
}

async fn assert_explained(url: &str, words: [&str; 2]) {
    let watchdog = Watchdog::start().expect("threads");
    let error = connect(url, &watchdog).await.expect_err(words[0]);
    assert!(matches!(error.kind(), ErrorKind::ConfigInvalid | ErrorKind::PermissionDenied), "{error}");
    assert!(words.iter().all(|word| error.to_string().contains(word)), "no {words:?} in: {error}");
}

/// `start` runs a server with a certificate, and returns it with its URL.
async fn explains_certificates<S>(
    faults: &[(Unusual, [&str; 2])],
    start: impl Fn(&Pki, &Identity) -> (S, String),
) {
    let pki = Pki::new().expect("certificates");
    for (kind, words) in faults {
        let identity = pki.unusual(*kind).expect("apt-get install openssl");
        let (_server, url) = start(&pki, &identity);
        let ca = if *kind == Unusual::SelfSignedCa { identity.cert } else { pki.ca() };
        assert_explained(&trusting(&url, &ca), *words).await;
    }
    // The remedy for a self-signed certificate works.
    let identity = pki.unusual(Unusual::SelfSignedLeaf).expect("apt-get install openssl");
    let (_server, url) = start(&pki, &identity);
    let watchdog = Watchdog::start().expect("threads");
    connect(&trusting(&url, &identity.cert), &watchdog).await.expect("trusted").close().await;
    checks_the_clients_files(&url, &identity.cert, &pki).await;
}

/// Client files that rustls does not load are explained, and `tls_ca` replaces the system's roots.
async fn checks_the_clients_files(url: &str, ca: &Path, pki: &Pki) {
    let presenting = |Identity { cert, key }: Identity| {
        format!("{}&tls_cert={}&tls_key={}", trusting(url, ca), cert.display(), key.display())
    };
    for (kind, words) in CLIENT_FAULTS {
        assert_explained(&presenting(pki.unusual(kind).expect("apt-get install openssl")), words).await;
    }
    let mismatched = Identity { key: pki.server().key, ..pki.client() };
    assert_explained(&presenting(mismatched), ["is not the key of", "matching key"]).await;

    let child = Command::new(std::env::current_exe().expect("this test binary"))
        .args([leasehold_testkit::test_name!("child_with_system_roots"), "--exact", "--ignored"])
        .env("SSL_CERT_FILE", ca)
        .env_remove("SSL_CERT_DIR")
        .env(CHILD_URL, url)
        .env(CHILD_CA, pki.foreign_ca())
        .output()
        .expect("it starts");
    let stdout = String::from_utf8_lossy(&child.stdout);
    assert!(child.status.success() && stdout.contains("1 passed"), "{stdout}");
}

const CHILD_URL: &str = "LEASEHOLD_TEST_TLS_URL";
const CHILD_CA: &str = "LEASEHOLD_TEST_TLS_CA";

#[tokio::test]
#[ignore = "a child process, whose system roots hold the server's authority"]
async fn child_with_system_roots() {
    let (Ok(url), Some(other_ca)) = (std::env::var(CHILD_URL), std::env::var_os(CHILD_CA)) else { return };
    let watchdog = Watchdog::start().expect("threads");
    let by_system = format!("{url}connect_timeout={}s", PATIENCE.as_secs());
    connect(&by_system, &watchdog).await.expect("the system trusts it").close().await;
    assert_explained(&trusting(&url, other_ca.as_ref()), ["not trusted", "tls_ca"]).await;
}

#[cfg(feature = "etcd")]
#[tokio::test]
async fn etcds() {
    explains_certificates(&SERVER_FAULTS, |pki, identity| {
        let options = leasehold_testkit::etcd::EtcdOptions::new().tls(pki, identity, false);
        let server = options.start().expect("apt-get install etcd-server");
        let url = format!("etcds://{}/?", server.addr());
        (server, url)
    })
    .await;
}

#[cfg(feature = "redis")]
#[tokio::test]
async fn rediss() {
    use leasehold_testkit::redis::{ClientAuth, RedisOptions};
    explains_certificates(&SERVER_FAULTS, |pki, identity| {
        let options = RedisOptions::new().tls(pki, identity, ClientAuth::None);
        let server = options.start().expect("apt-get install redis-server");
        let url = format!("rediss://{}/0?", server.addr());
        (server, url)
    })
    .await;
}

/// One fault only: a JVM is slow to start, and the handshake is the same code as for Redis.
#[cfg(feature = "zk")]
#[tokio::test]
async fn zks() {
    explains_certificates(&SERVER_FAULTS[..1], |pki, identity| {
        let options = leasehold_testkit::zk::ZkOptions::new().tls(pki, identity, false);
        let server = options.start().expect("apt-get install zookeeper");
        let url = format!("zks://{}/?", server.secure_addr());
        (server, url)
    })
    .await;
}
