//! Credentials that change under a running client.

use std::time::Instant;

use super::*;

const WITHIN: Duration = Duration::from_secs(60);

/// A client of a server that accepts one token.
struct Rotation {
    mock: Mock,
    dir: Scratch,
}

impl Rotation {
    fn new() -> Self {
        let rotation = Rotation { mock: Mock::start(), dir: Scratch::new() };
        rotation.accept("one");
        rotation
    }

    fn accept(&self, token: &str) {
        self.mock.state().token = Some(token.to_owned());
    }

    fn write(&self, name: &str, text: &str) {
        std::fs::write(self.dir.join("new"), text).expect("a scratch file");
        std::fs::rename(self.dir.join("new"), self.dir.join(name)).expect("a scratch file");
    }

    /// Sets the plugin's script, which ends by printing `token` in YAML.
    fn plugin(&self, first: &str, token: &str, expiry: &str) {
        let answer = format!("status: {{token: {token}, expirationTimestamp: \"{expiry}\"}}");
        let dir = self.dir.path().display();
        self.write("plugin", &format!("cd '{dir}' || exit; echo >> runs\n{first}\necho '{answer}'\n"));
    }

    fn runs(&self) -> usize {
        self.dir.read("runs").len()
    }

    async fn connect(&self, user: &str) -> RecordBackend {
        self.write("config", &kubeconfig(&self.mock, "", user));
        let query = format!("kubeconfig={}&context=mock&op_timeout=30s", self.dir.join("config").display());
        let config = parse("jobs", &query).expect("a URL");
        leasehold_kubernetes::connect(config, WATCHDOG.context()).await.expect("connected")
    }

    async fn connect_by_plugin(&self) -> RecordBackend {
        let script = self.dir.join("plugin");
        self.connect(&format!("exec: {{command: sh, args: ['{}']}}", script.display())).await
    }
}

async fn read(backend: &RecordBackend) -> Result<(), BackendError> {
    backend.inspect(&"job".parse().expect("a name")).await.map(drop)
}

/// No read may fail meanwhile.
async fn read_until(backend: &RecordBackend, what: &str, is_done: impl Fn() -> bool + Send) {
    let began = Instant::now();
    while !is_done() {
        read(backend).await.expect(what);
        assert!(began.elapsed() < WITHIN, "not within {WITHIN:?}: {what}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

#[tokio::test]
async fn a_plugin_runs_once_at_the_start_and_once_after_a_rejection() {
    let rotation = Rotation::new();
    rotation.plugin("", "one", "2999-01-01T00:00:00Z");
    let backend = rotation.connect_by_plugin().await;
    read(&backend).await.expect("accepted");
    assert_eq!(rotation.runs(), 1);

    rotation.plugin("echo \"$KUBERNETES_EXEC_INFO\" > request", "two", "2999-01-01T00:00:00Z");
    rotation.accept("two");
    let (first, second) = tokio::join!(read(&backend), read(&backend));
    first.and(second).expect("renewed within the call");
    assert_eq!(rotation.runs(), 2);
    let request: Value = serde_json::from_str(&rotation.dir.read("request")).expect("JSON");
    assert_eq!(request["spec"], json!({"interactive": false}));

    rotation.plugin("exit 1", "three", "2999-01-01T00:00:00Z");
    rotation.accept("three");
    let error = read(&backend).await.expect_err("no token");
    assert_eq!((error.kind(), error.effect()), (ErrorKind::Unavailable, Effect::None), "{error}");
}

#[tokio::test]
async fn a_token_that_is_due_stays_in_use_while_its_plugin_fails_or_hangs() {
    const DUE: &str = "2001-01-01T00:00:00Z";
    let rotation = Rotation::new();
    rotation.plugin("", "one", DUE);
    let backend = rotation.connect_by_plugin().await;
    rotation.plugin("touch failed; exit 1", "none", DUE);
    read_until(&backend, "the plugin fails", || rotation.dir.join("failed").exists()).await;

    rotation.plugin("touch hangs; while [ -e hangs ]; do sleep 0.1; done", "two", DUE);
    read_until(&backend, "the plugin hangs", || rotation.dir.join("hangs").exists()).await;
    let runs = rotation.runs();
    for _ in 0..5 {
        read(&backend).await.expect("no call waits for the plugin");
    }
    assert_eq!(rotation.runs(), runs);

    rotation.mock.state().token = None;
    std::fs::remove_file(rotation.dir.join("hangs")).expect("a scratch file");
    read_until(&backend, "the new token is used", || rotation.mock.state().last_token == "two").await;
}

#[tokio::test]
async fn a_changed_kubeconfig_supplies_credentials_only_for_the_same_server() {
    let rotation = Rotation::new();
    let backend = rotation.connect("token: one").await;
    rotation.accept("two");
    rotation.write("config", &kubeconfig(&Mock::start(), "", "token: two"));
    assert_eq!(read(&backend).await.expect_err("rejected").kind(), ErrorKind::PermissionDenied);
    rotation.write("config", &kubeconfig(&rotation.mock, "", "token: two"));
    read(&backend).await.expect("renewed within the call");
}

#[tokio::test]
async fn a_plugin_gets_none_of_the_input() {
    const CHILD: &str = "LEASEHOLD_TEST_PIPED";
    if std::env::var_os(CHILD).is_some() {
        let rotation = Rotation::new();
        rotation.plugin("cat > input", "one", "2999-01-01T00:00:00Z");
        rotation.connect_by_plugin().await;
        assert_eq!(rotation.dir.read("input"), "");
        assert_eq!(std::io::read_to_string(std::io::stdin()).expect("readable"), "for the job");
        return;
    }
    let dir = Scratch::new();
    std::fs::write(dir.join("input"), "for the job").expect("a scratch file");
    let output = std::process::Command::new(std::env::current_exe().expect("this test"))
        .args(["--exact", leasehold_testkit::test_name!("a_plugin_gets_none_of_the_input")])
        .env(CHILD, "1")
        .stdin(std::fs::File::open(dir.join("input")).expect("a scratch file"))
        .output()
        .expect("started");
    let said = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && said.contains(" 1 passed"), "{said}");
}
