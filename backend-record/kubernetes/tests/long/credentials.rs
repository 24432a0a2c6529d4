//! Where a client finds its credentials. The lookup runs in a child, whose whole environment the test supplies.

use std::ffi::OsStr;
use std::path::Path;
use std::process::Command;

use leasehold_testkit::{Scratch, test_name};

use super::*;

/// Set for the child: its namespace, or nothing for that of its pod.
const CHILD: &str = "LEASEHOLD_TEST_NAMESPACE";
const GRANTED: &str = "outcome: Ok(true)";

/// In the child, tries a new name with the default credentials, prints the outcome and returns true.
async fn is_child() -> bool {
    let Ok(namespace) = std::env::var(CHILD) else { return false };
    let hosts = Vec::from_iter((!namespace.is_empty()).then_some((namespace, None)));
    let mut config = match KubernetesConfig::from_params(&hosts, "", None, None::<(&str, &str)>) {
        Ok(config) => config,
        Err(error) => {
            println!("outcome: {error}");
            return true;
        }
    };
    (config.connect_timeout, config.op_timeout) = (Duration::from_secs(20), Duration::from_secs(20));
    let attempt = async { acquire(&connect(config).await?, &OwnerId::random().to_hex(), TTL).await };
    println!("outcome: {:?}", attempt.await.map(|grant| grant.is_some()).map_err(|error| error.to_string()));
    true
}

/// What the child prints. `command` starts this test binary.
fn outcome(mut command: Command, test: &str, env: &[(&str, &OsStr)]) -> String {
    command.args(["--exact", test, "--nocapture"]).env_clear().envs(env.iter().copied());
    let output = command.output().expect("started");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).into_owned()
}

#[tokio::test]
async fn kubeconfig_precedes_the_home_directory_and_its_missing_files_are_skipped() {
    if is_child().await {
        return;
    }
    create_namespace("lookup").await;
    let (good, home) = (SERVER.admin(), Scratch::new());
    let (wrong, missing) = (file(&SERVER.kubeconfig(SERVER.addr(), "token: wrong")), home.join("missing"));
    std::fs::create_dir(home.join(".kube")).expect("a scratch directory");
    for (at_home, listed, expected) in [
        (None, vec![], "there is no kubeconfig"),
        (Some(&good), vec![], GRANTED),
        (Some(&good), vec![&missing], "failed to read kubeconfig"),
        (Some(&good), vec![&wrong, &good], "rejected the credentials"),
        (Some(&wrong), vec![&missing, &good, &wrong], GRANTED),
    ] {
        if let Some(path) = at_home {
            std::fs::copy(path, home.join(".kube/config")).expect("a scratch file");
        }
        let (listed, home) = (std::env::join_paths(listed).expect("no colons"), home.join(""));
        let said = outcome(
            Command::new(std::env::current_exe().expect("this test")),
            test_name!("kubeconfig_precedes_the_home_directory_and_its_missing_files_are_skipped"),
            &[(CHILD, OsStr::new("lookup")), ("HOME", home.as_os_str()), ("KUBECONFIG", listed.as_os_str())],
        );
        assert!(said.contains(expected), "{listed:?}: {said}");
    }
}

#[tokio::test]
async fn a_pod_uses_its_service_account() {
    /// The account's path is fixed, so the child gets a `/var/run` of its own.
    const MOUNT: &str = r#"account=/var/run/secrets/kubernetes.io/serviceaccount
        mount -n -t tmpfs tmpfs /var/run && mkdir -p $account && cp "$0"/* $account && exec "$@""#;
    if is_child().await {
        return;
    }
    let (token, dir) = (apply_role("pod").await, Scratch::new());
    let user = format!("token: {token}");
    until("the Role applies", async || connect(config("pod", &user)).await.ok()).await;
    let text = SERVER.kubeconfig(SERVER.addr(), &user);
    let authority = text.split('\'').find(|part| part.ends_with("ca.pem")).expect("an authority");
    std::fs::copy(authority, dir.join("ca.crt")).expect("a scratch file");
    std::fs::write(dir.join("token"), token).expect("a scratch file");
    std::fs::write(dir.join("namespace"), "pod").expect("a scratch file");

    let path = std::env::var_os("PATH").expect("set");
    let (host, port) = (SERVER.addr().ip().to_string(), SERVER.addr().port().to_string());
    let in_pod = |namespace: &str, home: &str| {
        let mut command = Command::new("unshare");
        command.args(["--map-root-user", "--mount", "sh", "-c", MOUNT]).arg(dir.path());
        command.arg(std::env::current_exe().expect("this test"));
        let home = dir.join(home);
        let env = [
            (CHILD, OsStr::new(namespace)),
            ("HOME", home.as_os_str()),
            ("PATH", path.as_os_str()),
            ("KUBERNETES_SERVICE_HOST", OsStr::new(&host)),
            ("KUBERNETES_SERVICE_PORT", OsStr::new(&port)),
        ];
        outcome(command, test_name!("a_pod_uses_its_service_account"), &env)
    };
    // The Role covers one namespace. A file stands in for a home that cannot be entered, since root enters any directory.
    for (namespace, home) in [("pod", ""), ("", ""), ("pod", "token")] {
        let said = in_pod(namespace, home);
        assert!(said.contains(GRANTED), "{namespace:?}, {home:?}: {said}");
    }
    std::fs::remove_file(dir.join("namespace")).expect("a scratch file");
    let said = in_pod("", "");
    assert!(said.contains("write k8s://NAMESPACE"), "{said}");
}

#[tokio::test]
async fn a_replaced_client_certificate_is_picked_up_without_a_failed_call() {
    let pki = Pki::new().expect("certificates");
    let server = KubeServer::start(&[&format!("--client-ca-file={}", pki.ca().display())]).expect("a server");
    server.kubectl(&[
        "create",
        "clusterrolebinding",
        "client",
        "--clusterrole=cluster-admin",
        "--user=client",
    ]);
    let config_of = |user: &str| {
        let mut config = KubernetesConfig::new("default");
        config.kubeconfig = Some(file(&server.kubeconfig(server.addr(), user)));
        (config.connect_timeout, config.op_timeout) = (Duration::from_secs(20), Duration::from_secs(20));
        config
    };
    let by_plugin =
        |answer: &Path| config_of(&format!("exec: {{command: cat, args: ['{}']}}", answer.display()));
    let (cert, key) = (pki.client().cert, pki.client().key);
    let credential = || {
        let [cert, key] = [&cert, &key].map(|path| std::fs::read_to_string(path).expect("readable"));
        json!({"status": {"clientCertificateData": cert, "clientKeyData": key}}).to_string()
    };
    let (answer, old) = (file(&credential()), by_plugin(&file(&credential())));
    let by_files =
        config_of(&format!("client-certificate: '{}', client-key: '{}'", cert.display(), key.display()));
    let mut held = Vec::new();
    for (name, config) in [("files", by_files), ("plugin", by_plugin(&answer))] {
        let store = until("the binding applies", async || connect(config.clone()).await.ok()).await;
        held.push((acquire(&store, name, TTL).await.expect("allowed").expect("free"), store));
    }

    // The server follows its file of authorities.
    pki.rotate().expect("certificates");
    std::fs::write(&answer, credential()).expect("a scratch file");
    until("the old certificate is rejected", async || connect(old.clone()).await.err()).await;
    for (grant, store) in &held {
        renew(store, grant).await;
        release(store, grant).await;
    }
}
