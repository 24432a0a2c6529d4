//! The API server of a test binary, and requests to it that do not go through the backend.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;
use std::time::Duration;

use kube_client::config::Kubeconfig;
use leasehold_backend_common::Params;
use leasehold_backend_common::net::install_crypto_provider;
use leasehold_core::OwnerId;
use leasehold_kubernetes::KubernetesConfig;
use leasehold_testkit::Scratch;
use leasehold_testkit::kubernetes::KubeServer;
use serde_json::{Value, json};

pub(crate) static SERVER: LazyLock<KubeServer> = LazyLock::new(|| {
    KubeServer::start(&[]).unwrap_or_else(|error| panic!("cannot start the API server: {error}"))
});
static FILES: LazyLock<Scratch> = LazyLock::new(Scratch::in_memory);

/// A new file with this text.
pub(crate) fn file(text: &str) -> PathBuf {
    let path = FILES.join(OwnerId::random().to_hex());
    std::fs::write(&path, text).expect("a scratch file");
    path
}

/// `user` is a field of a kubeconfig's user.
pub(crate) fn config(namespace: &str, addr: SocketAddr, user: &str) -> KubernetesConfig {
    let mut config = KubernetesConfig::new(namespace);
    (config.kubeconfig, config.skew) = (Some(file(&SERVER.kubeconfig(addr, user))), Duration::ZERO);
    config
}

/// A request of the administrator. A `PATCH` merges.
pub(crate) async fn request(method: &str, path: &str, body: Value) -> (u16, Value) {
    request_with(&SERVER.admin(), method, path, body).await
}

/// A request of a kubeconfig's user. A reply that is not JSON, as when the server throttles, is `Null`.
pub(crate) async fn request_with(kubeconfig: &Path, method: &str, path: &str, body: Value) -> (u16, Value) {
    let file = Kubeconfig::read_from(kubeconfig).expect("a kubeconfig");
    let mut config = kube_client::Config::try_from(file).expect("a context");
    config.proxy_url = None;
    let kind = if method == "PATCH" { "application/merge-patch+json" } else { "application/json" };
    let body = if body.is_null() { Vec::new() } else { body.to_string().into_bytes() };
    let request = http::Request::builder().method(method).uri(path).header("content-type", kind);
    // Beside MongoDB, the build has two providers, and rustls chooses neither.
    install_crypto_provider(&Params::new("k8s", &[])).expect("a provider");
    let client = kube_client::Client::try_from(config).expect("a client");
    let response = client.send(request.body(body.into()).expect("a request")).await.expect("a response");
    let status = response.status().as_u16();
    let bytes = response.into_body().collect_bytes().await.expect("a body");
    (status, serde_json::from_slice(&bytes).unwrap_or_default())
}

pub(crate) async fn create_namespace(name: &str) {
    let (status, said) = request("POST", "/api/v1/namespaces", json!({"metadata": {"name": name}})).await;
    assert!(matches!(status, 201 | 409), "{said}");
}

pub(crate) fn lease_path(namespace: &str, object: &str) -> String {
    format!("/apis/coordination.k8s.io/v1/namespaces/{namespace}/leases/{object}")
}
