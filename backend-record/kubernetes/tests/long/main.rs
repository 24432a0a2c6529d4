//! Permissions, credentials, manifests and client-go, on a real API server.

mod beside_scheduler;
mod client_go;
mod credentials;
#[path = "../support/mod.rs"]
mod support;

use std::sync::LazyLock;
use std::time::{Duration, Instant};

use leasehold_core::{
    AcquireRequest, Attempt, BackendError, Effect, ErrorKind, Grant, LeaseBackend, LeaseClient, OwnerId,
    Page, ReleaseRequest, RenewAnswer, Renewal, Thoroughness, Token, Verification, Watchdog,
};
use leasehold_kubernetes::KubernetesConfig;
use leasehold_record::RecordBackend;
use leasehold_testkit::kubernetes::{ADMIN_TOKEN, AUDITED, KubeServer};
use leasehold_testkit::tls::Pki;
use serde_json::{Value, json};
use support::{SERVER, create_namespace, file, request};

static WATCHDOG: LazyLock<Watchdog> = LazyLock::new(|| Watchdog::start().expect("a watchdog"));
const TTL: Duration = Duration::from_secs(600);
/// For what takes seconds on an idle machine. Far below a third of `TTL`, when a holder renews anyway.
const WITHIN: Duration = Duration::from_secs(90);

fn config(namespace: &str, user: &str) -> KubernetesConfig {
    let mut config = support::config(namespace, SERVER.addr(), user);
    (config.connect_timeout, config.op_timeout) = (Duration::from_secs(20), Duration::from_secs(20));
    config
}

async fn connect(config: KubernetesConfig) -> Result<RecordBackend, BackendError> {
    leasehold_kubernetes::connect(config, WATCHDOG.context()).await
}

/// Creates the namespace if it is missing.
async fn admin(namespace: &str) -> RecordBackend {
    create_namespace(namespace).await;
    connect(config(namespace, &format!("token: {ADMIN_TOKEN}"))).await.expect("connected")
}

async fn until<T>(what: &str, mut look: impl AsyncFnMut() -> Option<T>) -> T {
    let began = Instant::now();
    loop {
        if let Some(found) = look().await {
            return found;
        }
        assert!(began.elapsed() < WITHIN, "not within {WITHIN:?}: {what}");
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

async fn acquire(store: &RecordBackend, name: &str, ttl: Duration) -> Result<Option<Grant>, BackendError> {
    let request =
        AcquireRequest::new(name.parse().expect("a name"), OwnerId::random(), ttl, WATCHDOG.context().now());
    Ok(match store.acquire(&request).await? {
        Attempt::Granted(grant) => Some(grant),
        Attempt::Held(_) => None,
    })
}

async fn renew(store: &RecordBackend, grant: &Grant) {
    let answer = store.renew(&[Renewal::new(grant.claim(), TTL, WATCHDOG.context().now())]).await.remove(0);
    assert!(matches!(answer, Ok(RenewAnswer::Renewed { .. })), "{answer:?}");
}

async fn release(store: &RecordBackend, grant: &Grant) {
    store.release(&ReleaseRequest::new(grant.claim(), WATCHDOG.context().now())).await.expect("released");
}

async fn findings(store: &RecordBackend) -> Vec<&'static str> {
    let found = store.facets().examine.expect("offered").examine().await.expect("examined");
    found.iter().map(|finding| finding.diagnosis.id).collect()
}

/// Applies the manifests' Role, and returns a token of its service account.
async fn apply_role(namespace: &str) -> String {
    create_namespace(namespace).await;
    SERVER.kubectl(&["apply", "--namespace", namespace, "-f", "manifests/role.yaml"]);
    SERVER.kubectl(&["create", "token", "leasehold", "--namespace", namespace])
}

/// Replaces that Role's rule, and waits until `doctor` shows it.
async fn set_rule(namespace: &str, store: &RecordBackend, verbs: &[&str], names: &[&str], expected: &[&str]) {
    let rule = json!({"apiGroups": ["coordination.k8s.io"], "resources": ["leases"], "verbs": verbs, "resourceNames": names});
    let path = format!("/apis/rbac.authorization.k8s.io/v1/namespaces/{namespace}/roles/leasehold");
    assert_eq!(request("PATCH", &path, json!({"rules": [rule]})).await.0, 200);
    until("doctor shows the new rule", async || (findings(store).await == expected).then_some(())).await;
}

#[tokio::test]
async fn the_minimal_role_suffices_and_a_missing_permission_is_explained() {
    let user = format!("token: {}", apply_role("role").await);
    let store = until("the Role applies", async || connect(config("role", &user)).await.ok()).await;
    assert_eq!(findings(&store).await, ["LH803", "LH805"]);
    let client = LeaseClient::new(store.clone(), &WATCHDOG);
    for lock in [client.lock("job"), client.lock("Any/name").shared(), client.lock("pool").limit(2)] {
        let lease = lock.try_acquire().await.expect("free");
        lease.renew().await.expect("renewed");
        lease.release().await.expect("released");
    }
    let denied = |error: BackendError, verb: &str| {
        assert_eq!((error.kind(), error.effect()), (ErrorKind::PermissionDenied, Effect::None), "{error}");
        assert!(error.message().contains(verb) && error.message().contains("bind a Role"), "{error}");
    };
    denied(
        store.facets().admin.expect("offered").list("", &Page::first()).await.expect_err("no list"),
        "cannot list",
    );
    denied(connect(config("elsewhere", &user)).await.expect_err("no Role there"), "cannot get");

    set_rule("role", &store, &["get"], &[], &["LH801", "LH802", "LH803", "LH805"]).await;
    denied(acquire(&store, "job", TTL).await.expect_err("read-only"), "cannot update");
    let names = ["named", "leasehold-meta"];
    set_rule("role", &store, &["get", "create", "update"], &names, &["LH802", "LH803", "LH805", "LH806"])
        .await;
    renew(&store, &acquire(&store, "named", TTL).await.expect("allowed").expect("free")).await;
    denied(acquire(&store, "job", TTL).await.expect_err("not named"), "cannot get");
    let verified = store.facets().examine.expect("offered").verify_rules(Thoroughness::Quick).await;
    assert_eq!(verified.expect("no failure"), Verification::default());
}

#[tokio::test]
async fn a_missing_namespace_a_wrong_token_and_a_wrong_authority_are_explained() {
    let (user, stranger) = (format!("token: {ADMIN_TOKEN}"), Pki::new().expect("certificates"));
    let mut distrusting = config("default", &user);
    let text = SERVER.kubeconfig(SERVER.addr(), &user);
    let trusted = text.split('\'').find(|part| part.ends_with("ca.pem")).expect("an authority");
    distrusting.kubeconfig = Some(file(&text.replace(trusted, &stranger.ca().display().to_string())));
    for (config, kind, advice) in [
        (config("absent", &user), ErrorKind::ConfigInvalid, "create the namespace"),
        (config("default", "token: wrong"), ErrorKind::PermissionDenied, "rejected the credentials"),
        (distrusting, ErrorKind::ConfigInvalid, "certificate-authority"),
    ] {
        let error = connect(config).await.expect_err(advice);
        assert_eq!((error.kind(), error.effect()), (kind, Effect::None), "{error}");
        assert!(error.message().contains(advice), "{error}");
    }
}

#[tokio::test]
async fn a_missing_namespace_is_noticed_whichever_connection_opens_first() {
    for _ in 0..20 {
        let error = connect(config("mistyped", &format!("token: {ADMIN_TOKEN}"))).await.expect_err("missing");
        assert!(error.message().contains("create the namespace"), "{error}");
    }
}

#[tokio::test]
async fn a_namespace_that_is_being_deleted_is_explained() {
    let store = admin("ending").await;
    // No controller finishes the deletion.
    assert_eq!(request("DELETE", "/api/v1/namespaces/ending", Value::Null).await.0, 200);
    let create = async || acquire(&store, &OwnerId::random().to_hex(), TTL).await.err();
    let error = until("new Leases are refused", create).await;
    assert!(error.message().contains("is being deleted; use another"), "{error}");
}

#[tokio::test]
async fn the_empty_leases_of_a_chart_work_and_are_not_collected() {
    create_namespace("chart").await;
    let mut objects = ["meta", "lease/job", "values/job"].map(leasehold_kubernetes::object_name);
    for name in &objects {
        let path = "/apis/coordination.k8s.io/v1/namespaces/chart/leases";
        assert_eq!(request("POST", path, json!({"metadata": {"name": name}})).await.0, 201);
    }
    let store = admin("chart").await;
    let (fenced, name) = (store.facets().fenced.expect("offered"), "job".parse().expect("a name"));
    let first = acquire(&store, "job", TTL).await.expect("an answer").expect("free");
    fenced.put(&name, "key", b"value", first.token).await.expect("written");
    assert_eq!(fenced.list(&name, "").await.expect("listed"), ["key"]);
    release(&store, &first).await;
    release(&store, &acquire(&store, "own", TTL).await.expect("an answer").expect("free")).await;

    assert_eq!(store.facets().admin.expect("offered").collect_garbage().await.expect("collected"), 1);
    let left = SERVER.kubectl(&[
        "get",
        "leases",
        "--namespace",
        "chart",
        "-o",
        "jsonpath={.items[*].metadata.name}",
    ]);
    objects.sort();
    assert_eq!(left, objects.join(" "));
    assert!(acquire(&store, "job", TTL).await.expect("an answer").expect("free").token > first.token);
}

#[tokio::test]
async fn the_server_accepts_the_example_workloads() {
    apply_role("examples").await;
    // For a workload, as opposed to a pod, a violation is only a warning.
    SERVER.kubectl(&["label", "namespace", "examples", "pod-security.kubernetes.io/warn=restricted"]);
    let apply = ["apply", "-n", "examples", "--validate=strict", "--warnings-as-errors", "-f", "manifests"];
    let applied = SERVER.kubectl(&apply);
    assert!(applied.contains("poddisruptionbudget.policy/scheduler created"), "{applied}");
    assert!(applied.contains("cronjob.batch/report created"), "{applied}");
    assert!(applied.contains("deployment.apps/scheduler created"), "{applied}");
}

#[tokio::test]
async fn a_rotated_token_file_is_picked_up_without_a_failed_call() {
    let old = apply_role("rotation").await;
    let token = file(&old);
    let user = format!("tokenFile: '{}'", token.display());
    let store = until("the Role applies", async || connect(config("rotation", &user)).await.ok()).await;
    let grant = acquire(&store, "job", TTL).await.expect("allowed").expect("free");
    // The tokens of an account end with it.
    SERVER.kubectl(&["delete", "serviceaccount", "leasehold", "--namespace", "rotation"]);
    std::fs::write(&token, apply_role("rotation").await + "\n").expect("a scratch file");
    let old = config("rotation", &format!("token: {old}"));
    until("the old token is rejected", async || connect(old.clone()).await.err()).await;
    renew(&store, &grant).await;
    release(&store, &grant).await;
}

#[tokio::test]
async fn a_credential_plugin_is_not_run_for_each_connection() {
    create_namespace("plugin").await;
    let runs = file("");
    let answer = json!({"apiVersion": "client.authentication.k8s.io/v1", "status": {"token": ADMIN_TOKEN}});
    let script = file(&format!("echo >> {}\necho '{answer}'\n", runs.display()));
    let exec = format!(
        "exec: {{apiVersion: client.authentication.k8s.io/v1, command: sh, args: ['{}']}}",
        script.display()
    );
    let store = connect(config("plugin", &exec)).await.expect("connected");
    let at_start = std::fs::read(&runs).expect("readable");
    let names = ["a", "b", "c", "d"].map(|name| name.parse().expect("a name"));
    store.facets().observe.expect("offered").inspect_many(&names).await.expect("inspected");
    assert_eq!(std::fs::read(&runs).expect("readable"), at_start);
}

#[tokio::test]
async fn kubectl_shows_the_holder() {
    let client = LeaseClient::new(admin("shown").await, &WATCHDOG);
    let lease = client.lock("job").ttl(TTL).label("web-1").try_acquire().await.expect("free");
    let table = SERVER.kubectl(&["get", "lease", "--namespace", "shown", "--no-headers"]);
    assert_eq!(
        table.split_whitespace().take(2).collect::<Vec<_>>(),
        ["job", &format!("web-1_{}", lease.fingerprint())]
    );
}

#[tokio::test]
async fn values_fit_up_to_the_limit_and_larger_ones_change_nothing() {
    let store = admin("values").await;
    let (fenced, name) = (store.facets().fenced.expect("offered"), "n".repeat(512).parse().expect("a name"));
    for (key, kib) in [("a", 64), ("b", 64), ("c", 61)] {
        fenced.put(&name, key, &vec![0; kib << 10], Token::FIRST).await.expect("it fits");
    }
    let error = fenced.put(&name, "d", &[0; 2 << 10], Token::LAST).await.expect_err("too large");
    assert_eq!((error.kind(), error.effect()), (ErrorKind::ConfigInvalid, Effect::None));
    assert!(error.message().contains("smaller values"), "{error}");
    assert_eq!(fenced.list(&name, "").await.expect("listed"), ["a", "b", "c"]);
}

#[tokio::test]
async fn a_lease_with_a_strategy_is_refused_and_unchanged() {
    // A stock server drops the field.
    let options = [
        "--feature-gates=CoordinatedLeaderElection=true",
        "--runtime-config=coordination.k8s.io/v1beta1=true",
    ];
    let server = KubeServer::start(&options).expect("a server");
    let lease = json!({
        "apiVersion": "coordination.k8s.io/v1", "kind": "Lease",
        "metadata": {"name": "job", "namespace": "kube-system"}, "spec": {"strategy": "OldestEmulationVersion"},
    });
    let before =
        server.kubectl(&["create", "-o", "json", "-f", &file(&lease.to_string()).display().to_string()]);
    let mut config = config("kube-system", "");
    config.kubeconfig = Some(server.admin());
    let error =
        acquire(&connect(config).await.expect("connected"), "job", TTL).await.expect_err("coordinated");
    assert_eq!((error.kind(), error.effect()), (ErrorKind::Unsupported, Effect::None));
    assert_eq!(server.kubectl(&["get", "lease", "job", "--namespace", "kube-system", "-o", "json"]), before);
}

#[tokio::test]
async fn an_acquire_takes_three_requests_and_a_renewal_and_a_release_two() {
    let store = admin(AUDITED).await;
    let mut counted = SERVER.audited().len();
    let mut since_last = || {
        let log = SERVER.audited();
        let new = &log[std::mem::replace(&mut counted, log.len())..];
        let verb =
            |line| serde_json::from_str::<Value>(line).expect("JSON")["verb"].as_str().map(str::to_owned);
        // A hold of over a second starts a watch.
        new.lines().filter_map(verb).filter(|verb| verb != "watch").collect::<Vec<_>>()
    };
    for _ in ["a new name", "a used name"] {
        let grant = acquire(&store, "job", TTL).await.expect("an answer").expect("free");
        assert_eq!(since_last(), ["get", "update", "get"]);
        renew(&store, &grant).await;
        assert_eq!(since_last(), ["get", "update"]);
        release(&store, &grant).await;
        assert_eq!(since_last(), ["get", "update"]);
    }
}

#[tokio::test]
#[ignore = "a measurement: run it with --ignored --nocapture"]
async fn time_from_a_resignation_to_the_next_leader() {
    let clients =
        [admin("handover").await, admin("handover").await].map(|store| LeaseClient::new(store, &WATCHDOG));
    let mut term = clients[0].election("office").campaign().await.expect("elected");
    let mut times = Vec::new();
    for round in 1..=21 {
        let election = clients[round % 2].election("office");
        let next = tokio::spawn(async move { (election.campaign().await.expect("elected"), Instant::now()) });
        // Between two of the reads that a waiter with a watch makes once a second.
        tokio::time::sleep(Duration::from_millis(1_300)).await;
        let resigned = Instant::now();
        term.resign().await.expect("resigned");
        let elected;
        (term, elected) = next.await.expect("no panic");
        times.push(elected.checked_duration_since(resigned).expect("elected after the resignation"));
    }
    times.sort();
    println!(
        "resignation to next leader: median {:?}, longest {:?} of {}",
        times[10],
        times[20],
        times.len()
    );
}
