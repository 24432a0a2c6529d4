//! Setup mistakes, permissions, TLS, tokens, lists and `doctor`, on Azurite.

#[path = "../../../object/tests/checks/mod.rs"]
mod checks;
#[allow(dead_code, reason = "it only issues a token here")]
#[path = "../it/mock.rs"]
mod mock;
#[path = "../support/mod.rs"]
mod support;

use std::sync::LazyLock;

use checks::{assert_listed_in_order, assert_refused, awkward_names, findings, hold, listed, request};
use futures_util::future::join_all;
use leasehold_azure::{Application, AzureConfig, Credentials, Secret};
use leasehold_core::{Attempt, ErrorKind, LeaseBackend, Page};
use leasehold_testkit::azurite::{AzuriteServer, CONTAINER};
use leasehold_testkit::tls::Pki;
use mock::{Fault, Mock};
use support::connect;

static SERVER: LazyLock<AzuriteServer> = LazyLock::new(|| AzuriteServer::start().expect("a server"));

fn config(prefix: &str) -> AzureConfig {
    support::config(SERVER.endpoint(), prefix)
}

fn with_sas(container: &str, permissions: &str) -> AzureConfig {
    let mut config = config("least");
    config.container = container.to_owned();
    config.credentials = Some(Credentials::Sas(Secret::new(SERVER.sas(container, permissions))));
    config
}

#[tokio::test]
async fn a_wrong_key_or_account_is_refused() {
    let mut config = config("wrong");
    config.credentials = Some(Credentials::Key(Secret::new("d3Jvbmc=")));
    assert_refused(connect(&config).await, ErrorKind::PermissionDenied, "credentials");
    config.account = "other".to_owned();
    config.endpoint = Some(format!("http://{}/other", SERVER.addr()));
    assert_refused(connect(&config).await, ErrorKind::ConfigInvalid, "account");
}

#[tokio::test]
async fn clients_that_start_together_create_the_container_and_one_wins() {
    let mut config = config("app");
    config.container = "together".to_owned();
    let backends = join_all((0..32).map(|_| connect(&config))).await;
    let attempts = backends.into_iter().map(async |it| it.expect("connected").acquire(&request("job")).await);
    let attempts = join_all(attempts).await.into_iter().map(|attempt| attempt.expect("answered"));
    assert_eq!(attempts.filter(|attempt| matches!(attempt, Attempt::Granted(_))).count(), 1);
}

#[tokio::test]
async fn the_documented_signature_suffices_and_a_missing_permission_is_named() {
    assert!(include_str!("../../../../docs/stores/azure.md").contains("--permissions rwdl"));
    let backend = connect(&with_sas(CONTAINER, "rwdl")).await.expect("connected");
    hold(&backend, "job").await;
    backend.facets().admin.expect("offered").prepare().await.expect("nothing to create");
    assert_eq!(listed(&backend, &Page::first()).await, ["job"]);
    assert_eq!(findings(&backend).await, [""; 0]);

    assert_refused(connect(&with_sas(CONTAINER, "wdl")).await, ErrorKind::PermissionDenied, "read (r)");
    assert_refused(connect(&with_sas(CONTAINER, "rdl")).await, ErrorKind::PermissionDenied, "write (w)");
    let backend = connect(&with_sas(CONTAINER, "rw")).await.expect("connected");
    hold(&backend, "other").await;
    let listed = backend.facets().admin.expect("offered").list("", &Page::first()).await;
    assert_refused(listed, ErrorKind::PermissionDenied, "list (l)");
    assert_refused(
        connect(&with_sas("absent", "rwdl")).await,
        ErrorKind::PermissionDenied,
        "may not create it",
    );
}

#[tokio::test]
async fn blobs_of_other_programs_are_refused_and_unchanged() {
    let backend = connect(&config("foreign")).await.expect("connected");
    let blobs = ["foreign/lease/D9NM4.json", "foreign/leasehold-probe.txt"];
    for blob in blobs {
        SERVER.put(blob, "mine");
    }
    assert_refused(backend.acquire(&request("job")).await, ErrorKind::Corrupt, "not written by leasehold");
    assert_refused(connect(&config("foreign")).await, ErrorKind::Corrupt, "another prefix");
    assert_eq!(
        blobs.map(|blob| SERVER.request("GET", &format!("/{CONTAINER}/{blob}"), &[], "")),
        ["mine"; 2]
    );
}

#[tokio::test]
async fn a_blob_lease_of_another_program_is_named() {
    let backend = connect(&config("leased")).await.expect("connected");
    let (fenced, name) = (backend.facets().fenced.expect("offered"), request("job").name);
    let put = async |value| fenced.put(&name, "key", value, leasehold_core::Token::FIRST).await;
    put(b"first").await.expect("written");
    let path = format!("/{CONTAINER}/leased/values/D9NM4.json?comp=lease");
    SERVER.request("PUT", &path, &["x-ms-lease-action: acquire", "x-ms-lease-duration: -1"], "");
    assert_refused(put(b"other").await, ErrorKind::PermissionDenied, "break that lease");
}

#[tokio::test]
async fn every_name_is_listed_in_order_under_the_longest_prefix() {
    let backend = connect(&config(&"p=".repeat(90))).await.expect("connected");
    assert_listed_in_order(&backend, &awkward_names()).await;
}

#[tokio::test]
async fn a_list_continues_beyond_one_request_and_skips_other_blobs() {
    let backend = connect(&config("many")).await.expect("connected");
    // It ends the first page, so Azurite makes its name the marker.
    let last_of_page = config("many").blob_name("lease/510") + "%26notes";
    SERVER.put(&last_of_page, "mine");
    let names: Vec<_> = (0..530).map(|number| format!("{number:03}")).collect();
    for names in names.chunks(8) {
        join_all(names.iter().map(|name| hold(&backend, name))).await;
    }
    assert_eq!(listed(&backend, &Page::first()).await, names);
}

#[tokio::test]
async fn doctor_reports_soft_delete() {
    let server = AzuriteServer::start().expect("a server");
    let backend = connect(&support::config(server.endpoint(), "app")).await.expect("connected");
    assert_eq!(findings(&backend).await, [""; 0]);
    let policy = "<DeleteRetentionPolicy><Enabled>true</Enabled><Days>7</Days></DeleteRetentionPolicy>";
    let properties = format!("<StorageServiceProperties>{policy}</StorageServiceProperties>");
    server.request("PUT", "/?restype=service&comp=properties", &[], &properties);
    assert_eq!(findings(&backend).await, ["LH922"]);
}

/// An unsigned token for Azure Storage, which is valid until 2200.
const TOKEN: &str = "eyJhbGciOiJub25lIn0.eyJhdWQiOiJodHRwczovL3N0b3JhZ2UuYXp1cmUuY29tIiwiaXNzIjoiaHR0cHM6Ly9zdH\
                     Mud2luZG93cy5uZXQvIiwiaWF0IjowLCJuYmYiOjAsImV4cCI6NzI1ODExODQwMH0.";

#[tokio::test]
async fn the_server_is_verified_and_accepts_an_identitys_token() {
    let pki = Pki::new().expect("certificates");
    let server =
        AzuriteServer::start_tls(&pki.ca(), &pki.server().cert, &pki.server().key).expect("a server");
    let mut config = support::config(server.endpoint(), "tls");
    for ca in [None, Some(pki.foreign_ca())] {
        config.tls_ca = ca;
        assert_refused(connect(&config).await, ErrorKind::ConfigInvalid, "tls_ca");
    }
    config.tls_ca = Some(pki.ca());
    hold(&connect(&config).await.expect("trusted"), "with a key").await;

    let (login, mut application) = (Mock::start(Fault::None), Application::new("tenant", "client"));
    application.authority = Some(login.endpoint.clone());
    config.credentials = Some(Credentials::ClientSecret { application, secret: Secret::new("secret") });
    assert_refused(connect(&config).await, ErrorKind::PermissionDenied, "rejected the credentials");
    login.state().token.0 = TOKEN;
    hold(&connect(&config).await.expect("authorised"), "with a token").await;

    config.endpoint = Some(SERVER.endpoint().replace("http:", "https:"));
    assert_refused(connect(&config).await, ErrorKind::ConfigInvalid, "does not speak TLS");
}
