//! The stores prefer the crypto provider that the program has installed. `dev/providers` covers other builds of rustls.

#![cfg(all(feature = "etcd", feature = "postgres", feature = "redis", feature = "zk"))]

use std::net::TcpListener;

use leasehold::{ErrorKind, Watchdog, connect};
use leasehold_backend_common::rustls::crypto::{CryptoProvider, ring};
use leasehold_testkit::own_process;
use leasehold_testkit::tls::Pki;

#[tokio::test]
#[expect(deprecated, reason = "ring is the only provider of this build")]
async fn an_installed_provider_without_cipher_suites_is_reported() {
    own_process!();
    CryptoProvider { cipher_suites: Vec::new(), ..ring::default_provider() }
        .install_default()
        .expect("the first");
    let (pki, watchdog) = (Pki::new().expect("certificates"), Watchdog::start().expect("threads"));
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let addr = listener.local_addr().expect("bound");
    for store in ["etcds://", "postgres://app@", "rediss://", "zks://"] {
        let url = format!("{store}{addr}/0?tls_ca={}", pki.ca().display());
        let error = connect(&url, &watchdog).await.expect_err(store);
        assert_eq!(error.kind(), ErrorKind::ConfigInvalid, "{error}");
        assert!(error.to_string().contains("no usable crypto provider"), "{error}");
    }
}
