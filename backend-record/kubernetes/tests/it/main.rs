//! URLs, object names, credentials and the mapping to and from a Lease, without an API server.

mod mock;
mod renewal;

use std::sync::LazyLock;
use std::time::Duration;

use futures_util::TryStreamExt;
use leasehold_core::{
    AcquireRequest, Attempt, BackendError, Effect, ErrorKind, Grant, HolderInfo, LeaseBackend, LostCause,
    OwnerId, ReleaseRequest, RenewAnswer, Renewal, Watchdog,
};
use leasehold_kubernetes::{KubernetesConfig, object_name};
use leasehold_record::RecordBackend;
use leasehold_testkit::Scratch;
use leasehold_testkit::tls::{Pki, Unusual};
use mock::{Mock, NOW};
use serde_json::{Value, json};

static WATCHDOG: LazyLock<Watchdog> = LazyLock::new(|| Watchdog::start().expect("a watchdog"));
const TTL: Duration = Duration::from_millis(599_500);

fn parse(host: &str, query: &str) -> Result<KubernetesConfig, String> {
    let params = query.split('&').filter_map(|pair| pair.split_once('='));
    let (host, port) = host.split_once(':').map_or((host, None), |(host, port)| (host, port.parse().ok()));
    KubernetesConfig::from_params(&[(host.to_owned(), port)], "", None, params)
        .map_err(|error| error.to_string())
}

fn kubeconfig(mock: &Mock, cluster: &str, user: &str) -> String {
    format!(
        "contexts: [{{name: mock, context: {{cluster: mock, user: mock}}}}]\n\
         clusters: [{{name: mock, cluster: {{server: 'http://{}', {cluster}}}}}]\nusers: [{{name: mock, user: {{{user}}}}}]\n",
        mock.addr
    )
}

async fn connect_with(kubeconfig: Option<&str>, context: &str) -> Result<RecordBackend, BackendError> {
    let dir = Scratch::new();
    kubeconfig.inspect(|text| std::fs::write(dir.join("config"), text).expect("a scratch file"));
    let query =
        format!("kubeconfig={}&context={context}&skew=0&op_timeout=30s", dir.join("config").display());
    leasehold_kubernetes::connect(parse("jobs", &query).expect("a URL"), WATCHDOG.context()).await
}

async fn connect(mock: &Mock) -> RecordBackend {
    connect_with(Some(&kubeconfig(mock, "", "token: dummy")), "mock").await.expect("connected")
}

/// The attempt of a process that has just started.
async fn try_once(mock: &Mock) -> Result<Attempt, BackendError> {
    let (name, now) = ("job".parse().expect("a name"), WATCHDOG.context().now());
    let mut request = AcquireRequest::new(name, OwnerId::random(), TTL, now);
    request.holder_info = HolderInfo::new("web-1", [("zone", "a")]).expect("legal");
    connect(mock).await.acquire(&request).await
}

async fn grant(mock: &Mock) -> Grant {
    match try_once(mock).await {
        Ok(Attempt::Granted(grant)) => grant,
        other => panic!("not granted: {other:?}"),
    }
}

async fn renew(mock: &Mock, grant: &Grant) -> RenewAnswer {
    let renewal = Renewal::new(grant.claim(), TTL, WATCHDOG.context().now());
    connect(mock).await.renew(&[renewal]).await.remove(0).expect("an answer")
}

fn job(mock: &Mock) -> Value {
    mock.state().leases["job"].clone()
}

fn edit_spec(mock: &Mock, field: &str, value: impl Into<Value>) {
    mock.state().leases.get_mut("job").expect("a Lease")["spec"][field] = value.into();
}

/// A Lease of client-go for 60 s, which the server last changed at `written`.
fn plant(mock: &Mock, written: Option<&str>) {
    let lease = json!({
        "metadata": {
            "name": "job", "uid": "1", "resourceVersion": "1", "labels": {"team": "a"},
            "managedFields": written.map(|time| json!([{"time": "2001-01-01T00:00:00Z"}, {"time": time}])),
        },
        "spec": {
            "holderIdentity": "go-1", "leaseDurationSeconds": 60, "leaseTransitions": 7,
            "renewTime": "2001-01-01T00:00:00.000000Z", "later": true,
        },
    });
    mock.state().leases.insert("job".to_owned(), lease);
}

#[test]
fn urls_are_read_and_mistakes_are_refused_with_advice() {
    let config = parse("jobs", "").expect("valid");
    assert_eq!((config.has_queue, config.skew, config.kubeconfig), (false, Duration::from_secs(1), None));
    let config = parse("jobs", "queue=true&skew=250ms&context=prod").expect("valid");
    assert_eq!(
        (config.has_queue, config.skew.as_millis(), config.context.as_deref()),
        (true, 250, Some("prod"))
    );
    for (host, query, advice) in [
        ("", "", "k8s://NAMESPACE"),
        ("Jobs", "", "lower-case"),
        ("api.example.com", "", "lower-case"),
        (&"a".repeat(64), "", "at most 63"),
        ("jobs:6443", "", "kubeconfig"),
        ("jobs", "skew=2h", "0 to 1h"),
        ("jobs", "connections=0", "1 to 1000"),
        ("jobs", "kubconfig=x", "did you mean \"kubeconfig\""),
    ] {
        let error = parse(host, query).expect_err(advice);
        assert!(error.contains(advice), "{host}?{query}: {error}");
    }
}

#[test]
fn a_name_is_kept_only_if_kubernetes_accepts_it() {
    for name in ["job", "0", "kube-scheduler", "a1b2.example.com", &"a".repeat(253)] {
        assert_eq!(object_name(&format!("lease/{name}")), name);
    }
    for name in ["Job", "a/b", "a_b", "-a", "a-.b", "a..b", "..", "é", "leasehold-meta", &"a".repeat(254)] {
        let object = object_name(&format!("lease/{name}"));
        assert_eq!(object.strip_prefix("leasehold-lease-").map(str::len), Some(32), "{name}");
    }
    assert_eq!(object_name("values/abc"), "leasehold-values-ba7816bf8f01cfea414140de5dae2223");
    assert_eq!(object_name("meta"), "leasehold-meta");
}

#[tokio::test]
async fn the_spec_shows_a_holder_a_kept_name_and_a_free_one_as_client_go_expects() {
    let mock = Mock::start();
    for (transitions, keep_for) in [(0, Duration::ZERO), (1, Duration::from_secs(5))] {
        let grant = grant(&mock).await;
        let expected = json!({
            "holderIdentity": format!("web-1_{}", grant.owner.fingerprint()), "leaseDurationSeconds": 601,
            "acquireTime": NOW, "renewTime": NOW, "leaseTransitions": transitions,
        });
        assert_eq!(job(&mock)["spec"], expected);
        assert_eq!(job(&mock)["metadata"]["labels"], json!({"leasehold/kind": "lease"}));
        let mut release = ReleaseRequest::new(grant.claim(), WATCHDOG.context().now());
        release.keep_for = keep_for;
        connect(&mock).await.release(&release).await.expect("released");
        let spec = &job(&mock)["spec"];
        let expected = if keep_for.is_zero() { json!(["", 1]) } else { json!(["leasehold-kept", 6]) };
        assert_eq!(json!([spec["holderIdentity"], spec["leaseDurationSeconds"]]), expected);
    }
}

#[tokio::test]
async fn a_foreign_holder_expires_by_the_servers_times_and_keeps_its_other_fields() {
    let mock = Mock::start();
    for written in [None, Some("2026-01-01T00:08:00Z")] {
        plant(&mock, written);
        let Ok(Attempt::Held(seen)) = try_once(&mock).await else { panic!("taken at {written:?}") };
        assert_eq!(seen.holder.expect("shown").info.label(), "go-1");
    }
    assert_eq!(mock.state().puts, 0);
    plant(&mock, Some("2026-01-01T00:07:58Z"));
    grant(&mock).await;
    let lease = job(&mock);
    let found = json!([
        lease["spec"]["leaseTransitions"],
        lease["spec"]["later"],
        lease["metadata"]["labels"]["team"]
    ]);
    assert_eq!(found, json!([8, true, "a"]));
}

#[tokio::test]
async fn an_emptied_holder_is_repaired_and_a_takeover_is_a_loss() {
    let mock = Mock::start();
    let grant = grant(&mock).await;
    let spec = job(&mock)["spec"].clone();
    edit_spec(&mock, "holderIdentity", "");
    assert!(matches!(try_once(&mock).await, Ok(Attempt::Held(_))));
    assert!(matches!(renew(&mock, &grant).await, RenewAnswer::Renewed { .. }));
    assert_eq!(job(&mock)["spec"], spec);

    edit_spec(&mock, "holderIdentity", "go-1");
    assert!(matches!(renew(&mock, &grant).await, RenewAnswer::Lost(LostCause::Taken { .. })));
    edit_spec(&mock, "holderIdentity", "");
    edit_spec(&mock, "leaseTransitions", 1);
    assert!(matches!(renew(&mock, &grant).await, RenewAnswer::Lost(_)));
    // The displaced holder may still be working.
    assert!(matches!(try_once(&mock).await, Ok(Attempt::Held(_))));
}

#[tokio::test]
async fn objects_that_cannot_be_judged_are_refused_and_unchanged() {
    let mock = Mock::start();
    for (field, value, kind) in [
        ("strategy", json!("OldestEmulationVersion"), ErrorKind::Unsupported),
        ("leaseDurationSeconds", Value::Null, ErrorKind::Corrupt),
    ] {
        plant(&mock, Some("2001-01-01T00:00:00Z"));
        edit_spec(&mock, field, value);
        let error = try_once(&mock).await.expect_err(field);
        assert_eq!((error.kind(), error.effect()), (kind, Effect::None));
        assert!(error.message().contains("use another name"), "{error}");
    }
    let foreign = job(&mock);
    mock.state().leases.insert("leasehold-meta".to_owned(), foreign);
    let error = connect_with(Some(&kubeconfig(&mock, "", "")), "mock").await.expect_err("not a record");
    assert_eq!((error.kind(), mock.state().puts), (ErrorKind::Corrupt, 0));
}

#[tokio::test]
async fn a_failed_write_is_sent_once() {
    for (status, effect) in [(504, Effect::Unknown), (503, Effect::Unknown), (429, Effect::None)] {
        let mock = Mock::start();
        mock.state().failure = Some(status);
        let error = try_once(&mock).await.expect_err("failed");
        assert_eq!((error.kind(), error.effect(), mock.state().puts), (ErrorKind::Unavailable, effect, 1));
    }
}

#[tokio::test]
async fn only_listed_statuses_are_permanent() {
    let mock = Mock::start();
    for (statuses, kind, effect) in [
        (&[410, 421, 460][..], ErrorKind::Unavailable, Effect::Unknown),
        (&[302, 400, 404, 422], ErrorKind::ConfigInvalid, Effect::None),
        (&[403], ErrorKind::PermissionDenied, Effect::None),
    ] {
        for &status in statuses {
            mock.state().failure = Some(status);
            let error = try_once(&mock).await.expect_err("failed");
            assert_eq!((error.kind(), error.effect()), (kind, effect), "{status}: {error}");
        }
    }
    mock.state().failure = Some(403);
    mock.state().reason = Some("leases \"job\" is forbidden: not yet ready to handle request");
    let error = try_once(&mock).await.expect_err("starting");
    assert_eq!((error.kind(), error.effect()), (ErrorKind::Unavailable, Effect::None), "{error}");
}

#[tokio::test]
async fn retry_after_holds_requests_back() {
    for retry_after in ["retry-after: 60\r\n", "retry-after: Thu, 01 Jan 2026 00:11:00 GMT\r\n"] {
        let mock = Mock::start();
        let backend = connect(&mock).await;
        mock.state().failure = Some(429);
        for headers in ["", retry_after, ""] {
            mock.state().headers = headers;
            let request = AcquireRequest::new(
                "job".parse().expect("a name"),
                OwnerId::random(),
                TTL,
                WATCHDOG.context().now(),
            );
            let error = backend.acquire(&request).await.expect_err("throttled");
            assert_eq!((error.kind(), error.effect()), (ErrorKind::Unavailable, Effect::None), "{error}");
        }
        assert_eq!(mock.state().puts, 2, "{retry_after}");
    }
}

#[tokio::test]
async fn each_request_of_connecting_has_its_own_timeout_and_the_first_also_that_of_the_socket() {
    let (mock, dir) = (Mock::start(), Scratch::new());
    std::fs::write(dir.join("config"), kubeconfig(&mock, "", "token: dummy")).expect("a scratch file");
    let query =
        format!("kubeconfig={}&context=mock&op_timeout=2s&connect_timeout=30s", dir.join("config").display());
    mock.state().delays = [500, 2100].map(Duration::from_millis).into();
    leasehold_kubernetes::connect(parse("jobs", &query).expect("a URL"), WATCHDOG.context())
        .await
        .expect("connected");
}

#[tokio::test]
async fn a_scan_fetches_each_object_once() {
    let mock = Mock::start();
    let backend = connect(&mock).await;
    let names: Vec<_> = (0..1600).map(|number| format!("{number:04}")).collect();
    for name in &names {
        let lease = json!({"metadata": {"annotations": {"leasehold/key": format!("values/{name}")}}});
        mock.state().leases.insert(name.clone(), lease);
    }
    let listed =
        backend.facets().movable.expect("offered").fenced_names().map_ok(|name| name.as_str().to_owned());
    assert_eq!(listed.try_collect::<Vec<_>>().await.expect("listed"), names);
    assert_eq!(mock.state().lists, 4);
}

#[tokio::test]
async fn unusable_credentials_are_explained_without_their_secrets() {
    let mock = Mock::start();
    let plugin = |script: &str| {
        let exec = format!(
            "exec: {{apiVersion: client.authentication.k8s.io/v1, command: sh, args: [-c, '{script}']}}"
        );
        kubeconfig(&mock, "", &exec)
    };
    let proxied = kubeconfig(&mock, &format!("proxy-url: 'http://me:hunter2@{}'", mock.addr), "");
    let pki = Pki::new().expect("an authority");
    let old = pki.unusual(Unusual::Version1).expect("a certificate");
    let old = format!("client-certificate: '{}', client-key: '{}'", old.cert.display(), old.key.display());
    let authority = format!("certificate-authority: '{}'", pki.ca().display());
    for (text, context, advice) in [
        (Some(kubeconfig(&mock, &authority, &old)), "mock", "only version 3"),
        (None, "mock", "failed to read kubeconfig"),
        (Some("users: [{token: hunter2".to_owned()), "mock", "not valid"),
        (Some(kubeconfig(&mock, "", "token: hunter2")), "prod", "no such context"),
        (Some(kubeconfig(&mock, "", "tokenFile: absent")), "mock", "token file"),
        (Some(plugin("echo hunter2; exit 1")), "mock", "log in again"),
        (Some(kubeconfig(&mock, "", "exec: {command: ./absent, args: [hunter2]}")), "mock", "install it"),
        (Some(kubeconfig(&mock, "", "exec: {command: ./absent, installHint: Ask Kim}")), "mock", "Ask Kim"),
        (Some(proxied), "mock", "proxy-url"),
    ] {
        let error = connect_with(text.as_deref(), context).await.expect_err(advice);
        let shown = format!("{error} {error:?}");
        assert_eq!(error.kind(), ErrorKind::ConfigInvalid, "{shown}");
        assert!(shown.contains(advice) && !shown.contains("hunter2"), "{shown}");
    }
    mock.state().hides_date = true;
    let error = connect_with(Some(&kubeconfig(&mock, "", "")), "mock").await.expect_err("no clock");
    assert_eq!(error.kind(), ErrorKind::Unsupported);
}

#[tokio::test]
async fn a_token_stands_in_for_a_missing_token_file() {
    let mock = Mock::start();
    connect_with(Some(&kubeconfig(&mock, "", "tokenFile: absent, token: spare")), "mock")
        .await
        .expect("connected");
    assert!(mock.state().last_token.ends_with("spare"));
}
