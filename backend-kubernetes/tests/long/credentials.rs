//! Where a client finds its credentials. The lookup runs in a child, whose whole environment the test supplies.

use std::ffi::OsStr;
use std::process::Command;

use leasehold_testkit::{Scratch, test_name};

use super::*;

/// Set for the child: its namespace.
const CHILD: &str = "LEASEHOLD_TEST_NAMESPACE";
const GRANTED: &str = "outcome: Ok(true)";

/// In the child, tries a new name with the default credentials, prints the outcome and returns true.
async fn is_child() -> bool {
    let Ok(namespace) = std::env::var(CHILD) else { return false };
    let mut config = KubernetesConfig::new(namespace);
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

    let (home, path) = (dir.join(""), std::env::var_os("PATH").expect("set"));
    let (host, port) = (SERVER.addr().ip().to_string(), SERVER.addr().port().to_string());
    let mut command = Command::new("unshare");
    command.args(["--map-root-user", "--mount", "sh", "-c", MOUNT]).arg(&home);
    command.arg(std::env::current_exe().expect("this test"));
    let env = [
        (CHILD, OsStr::new("pod")),
        ("HOME", home.as_os_str()),
        ("PATH", path.as_os_str()),
        ("KUBERNETES_SERVICE_HOST", OsStr::new(&host)),
        ("KUBERNETES_SERVICE_PORT", OsStr::new(&port)),
    ];
    let said = outcome(command, test_name!("a_pod_uses_its_service_account"), &env);
    assert!(said.contains(GRANTED), "{said}");
}

#[tokio::test]
async fn a_plugin_that_is_slower_than_a_call_still_renews_its_token() {
    create_namespace("slow-plugin").await;
    let answer = |expiry: &str| {
        let status = json!({"token": ADMIN_TOKEN, "expirationTimestamp": expiry});
        format!("echo '{}'\n", json!({"apiVersion": "client.authentication.k8s.io/v1", "status": status}))
    };
    // An expired token makes every request run the plugin.
    let script = file(&answer("2001-01-01T00:00:00Z"));
    let exec = format!(
        "exec: {{apiVersion: client.authentication.k8s.io/v1, command: sh, args: ['{}']}}",
        script.display()
    );
    let mut config = config("slow-plugin", &exec);
    (config.connect_timeout, config.op_timeout) = (Duration::from_secs(5), Duration::from_secs(5));
    let store = until("connected", async || connect(config.clone()).await.ok()).await;
    std::fs::write(&script, format!("sleep 6\n{}", answer("2999-01-01T00:00:00Z"))).expect("a scratch file");
    let name = "job".parse().expect("a name");
    assert_eq!(store.inspect(&name).await.expect_err("too slow").kind(), ErrorKind::Timeout);
    until("the new token is used", async || store.inspect(&name).await.ok()).await;
}
