//! Each source of credentials. The variables of all sources are set, and lead to mocks.

use std::time::{Duration, Instant};

use leasehold_azure::AzureConfig;
use leasehold_core::{ErrorKind, LeaseBackend};
use leasehold_record::RecordBackend;
use leasehold_testkit::Scratch;

use crate::checks::{PATIENCE, WATCHDOG, assert_refused, hold, request};
use crate::mock::{Fault, Mock};
use crate::parse;
use crate::support::connect;

struct Cloud {
    store: Mock,
    metadata: Mock,
    login: Mock,
    dir: Scratch,
}

impl Cloud {
    fn start() -> Self {
        let [store, metadata, login] = [Fault::None; 3].map(Mock::start);
        let dir = Scratch::new();
        std::fs::write(dir.join("token"), "hidden-assertion").expect("written");
        Cloud { store, metadata, login, dir }
    }

    /// `overrides` precede the variables.
    fn config_with(&self, query: &str, overrides: &str) -> AzureConfig {
        let env = format!(
            "{overrides} AZURE_STORAGE_ACCOUNT=shop AZURE_STORAGE_KEY=hiddenKey000 AZURE_STORAGE_SAS_TOKEN=?sv=1&sig=hidden%2Bsas \
             AZURE_STORAGE_CONNECTION_STRING=AccountName=shop;SharedAccessSignature=sig=hidden-string \
             IDENTITY_ENDPOINT={}/msi/token IDENTITY_HEADER=hidden-header AZURE_AUTHORITY_HOST={}/ AZURE_TENANT_ID=tenant \
             AZURE_CLIENT_ID=client AZURE_CLIENT_SECRET=hidden-secret AZURE_FEDERATED_TOKEN_FILE={}",
            self.metadata.endpoint,
            self.login.endpoint,
            self.dir.join("token").display(),
        );
        parse(&format!("leases?endpoint={}&{query}", self.store.endpoint), &env).expect("valid")
    }

    fn config(&self, source: &str) -> AzureConfig {
        self.config_with(&format!("credentials={source}"), "")
    }

    /// Those of the store, the metadata service and the login service.
    fn connections(&self) -> [usize; 3] {
        [&self.store, &self.metadata, &self.login].map(|mock| mock.state().connections)
    }

    fn last_request(&self) -> String {
        format!("{:?}", self.store.state().requests.last().expect("a request"))
    }
}

async fn read_until(backend: &RecordBackend, is_done: impl Fn() -> bool + Send) {
    let began = Instant::now();
    while !is_done() {
        backend.inspect(&request("job").name).await.expect("no call fails");
        assert!(began.elapsed() < PATIENCE, "the credentials are not fetched again");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

#[tokio::test]
async fn a_url_that_names_no_source_contacts_nothing() {
    let cloud = Cloud::start();
    assert_refused(connect(&cloud.config_with("", "")).await, ErrorKind::ConfigInvalid, "no credentials");
    assert_eq!(cloud.connections(), [0; 3]);
}

#[tokio::test]
async fn a_key_or_signature_is_used_without_any_service() {
    for (source, sent) in [
        ("key", "SharedKey shop:"),
        ("sas", "?sv=1&sig=hidden%2Bsas"),
        ("connection-string", "?sig=hidden-string"),
    ] {
        let cloud = Cloud::start();
        let backend = connect(&cloud.config(source)).await.expect(source);
        hold(&backend, "job").await;
        assert!(cloud.last_request().contains(sent), "{}", cloud.last_request());
        assert_eq!(cloud.last_request().contains("hidden"), source != "key", "a key is never sent");
        assert_eq!(cloud.connections()[1..], [0; 2], "{source}");
        assert!(!format!("{backend:?}").contains("hidden"));
    }
}

#[tokio::test]
async fn an_identity_asks_only_its_own_service_and_never_falls_back() {
    for (source, method, path, proof) in [
        ("managed-identity", "GET", "/msi/token?", "hidden-header"),
        ("workload-identity", "POST", "/tenant/oauth2/v2.0/token", "hidden-assertion"),
        ("client-secret", "POST", "/tenant/oauth2/v2.0/token", "hidden-secret"),
    ] {
        let cloud = Cloud::start();
        let (own, other) =
            if method == "GET" { (&cloud.metadata, &cloud.login) } else { (&cloud.login, &cloud.metadata) };
        for (status, code, kind) in [
            (400, "invalid_request", ErrorKind::PermissionDenied),
            (401, "invalid_client", ErrorKind::PermissionDenied),
            (400, "temporarily_unavailable", ErrorKind::Unavailable),
            (404, "", ErrorKind::Unavailable),
            (410, "", ErrorKind::Unavailable),
            (429, "", ErrorKind::Unavailable),
            (500, "", ErrorKind::Unavailable),
        ] {
            own.state().fault = Fault::Answers(method, status, code);
            let refused = connect(&cloud.config(source)).await;
            assert!(!format!("{refused:?}").contains("hidden"), "{refused:?}");
            assert_refused(refused, kind, &format!("gave no keys (HTTP {status})"));
        }
        assert_eq!(cloud.connections()[0], 0, "{source}");

        own.state().fault = Fault::None;
        own.state().requests.clear();
        hold(&connect(&cloud.config(source)).await.expect(source), "job").await;
        let asked = own.state().requests.clone();
        assert!(asked.len() == 1 && asked[0].path.starts_with(path), "{asked:?}");
        let asked = format!("{asked:?}");
        assert!(asked.contains(proof) && asked.contains("client_id=client"), "{asked}");
        assert_eq!((asked.matches("hidden").count(), other.state().connections), (1, 0), "{asked}");
        let sent = cloud.last_request();
        assert!(sent.contains("Bearer hidden-token") && sent.matches("hidden").count() == 1, "{sent}");
    }
}

#[tokio::test]
async fn unusable_credentials_are_refused_before_any_request() {
    let cloud = Cloud::start();
    for (source, variable, advice) in [
        ("key", "AZURE_STORAGE_KEY=sv=1&sig=hidden", "credentials=sas"),
        ("sas", "AZURE_STORAGE_SAS_TOKEN=hiddenKey00=", "malformed"),
        ("sas", "AZURE_STORAGE_SAS_TOKEN=https://host/leases?sv=1&sig=hidden", "only the query"),
        ("managed-identity", "IDENTITY_HEADER=hidden\n", "line break"),
        ("workload-identity", "AZURE_FEDERATED_TOKEN_FILE=absent", "AZURE_FEDERATED_TOKEN_FILE"),
        ("client-secret", "AZURE_TENANT_ID=a/b", "AZURE_TENANT_ID"),
    ] {
        let refused = connect(&cloud.config_with(&format!("credentials={source}"), variable)).await;
        assert!(!format!("{refused:?}").contains("hidden"), "{refused:?}");
        assert_refused(refused, ErrorKind::ConfigInvalid, advice);
    }
    assert_eq!(cloud.connections(), [0; 3]);
}

#[tokio::test]
async fn a_token_or_secret_is_not_sent_over_a_network_without_tls() {
    let cloud = Cloud::start();
    // It is no loopback address, but without the check it would still lead only to the mock.
    let exposed = |mock: &Mock| mock.endpoint.replace("127.0.0.1", "[::ffff:127.0.0.1]");
    let mut to_store = cloud.config("managed-identity");
    to_store.endpoint = Some(exposed(&cloud.store));
    let to_login = format!("AZURE_AUTHORITY_HOST={}", exposed(&cloud.login));
    for config in [to_store, cloud.config_with("credentials=client-secret", &to_login)] {
        assert_refused(
            leasehold_azure::connect(config, WATCHDOG.context()).await,
            ErrorKind::ConfigInvalid,
            "https://",
        );
    }
    assert_eq!(cloud.connections(), [0; 3]);
}

#[tokio::test]
async fn a_token_that_is_no_header_value_is_refused() {
    let cloud = Cloud::start();
    cloud.login.state().token.0 = "line\\nbreak";
    assert_refused(connect(&cloud.config("client-secret")).await, ErrorKind::Unavailable, "not printable");
}

#[tokio::test]
async fn a_token_stays_in_use_until_the_next_one_arrives() {
    let cloud = Cloud::start();
    // It is due for renewal from the start.
    cloud.login.state().token = ("old", 60);
    let backend = connect(&cloud.config("workload-identity")).await.expect("connected");
    cloud.login.state().fault = Fault::Answers("POST", 500, "");
    let fetches = cloud.login.count("POST", "/token");
    read_until(&backend, || cloud.login.count("POST", "/token") >= fetches + 2).await;
    std::fs::write(cloud.dir.join("token"), "rotated").expect("written");
    cloud.login.state().token = ("new", 3600);
    cloud.login.state().fault = Fault::None;
    read_until(&backend, || cloud.last_request().contains("Bearer new")).await;
    assert!(cloud.login.state().requests.pop().expect("a request").body.contains("rotated"));
}

#[tokio::test]
async fn a_signature_in_a_file_can_be_replaced() {
    for (source, before) in
        [("sas", ""), ("connection-string", "BlobEndpoint=http://unused;SharedAccessSignature=")]
    {
        let cloud = Cloud::start();
        let file = cloud.dir.join("sas");
        std::fs::write(&file, format!("{before}sig=old\n")).expect("written");
        let config = cloud.config(&format!("{source}&password_file={}", file.display()));
        let backend = connect(&config).await.expect("connected");
        assert!(cloud.last_request().contains("sig=old"));
        std::fs::write(&file, format!("{before}sig=new\n")).expect("written");
        read_until(&backend, || cloud.last_request().contains("sig=new")).await;
    }
}

#[tokio::test]
async fn a_broken_connection_does_not_repeat_the_signature() {
    let cloud = Cloud::start();
    cloud.store.state().fault = Fault::CutsWrites;
    let error = connect(&cloud.config("sas")).await.expect_err("cut");
    assert!(
        error.message().contains("broke") && !format!("{error} {error:?}").contains("hidden"),
        "{error:?}"
    );
}
