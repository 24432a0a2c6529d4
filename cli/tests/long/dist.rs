//! The release archive, and its static program in roots that have nothing else. `cargo xtask test dist` runs these tests.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use leasehold_testkit::kubernetes::KubeServer;
use leasehold_testkit::redis::RedisServer;
use leasehold_testkit::{Port, Proc, Process, Scratch, children_of, eventually, needs};
use serde_json::Value;

use crate::common::{Ran, SOON, finish};

/// User and group of the image and of the example manifests.
const USER: &str = "65532:65532";

#[track_caller]
fn printed(command: &mut Command) -> String {
    let ran = Ran::from(command.output().expect("it is installed"));
    assert_eq!(ran.code, 0, "{command:?}: {ran:?}");
    ran.stdout.trim_end().to_owned()
}

/// Verifies and unpacks the archive.
fn unpacked() -> Scratch {
    let folder = std::env::var_os("LEASEHOLD_TEST_DIST").expect("run `cargo xtask test dist`");
    let script =
        r#"sha256sum --check SHA256SUMS && tar -xzf leasehold-*.tar.gz --strip-components=1 -C "$0""#;
    let contents = Scratch::new();
    printed(Command::new("sh").args(["-c", script]).arg(contents.path()).current_dir(folder));
    contents
}

/// A root file system with the program and these files.
fn root_with(files: &[(&str, &str)]) -> Scratch {
    let root = Scratch::new();
    // Not a copy: another test's fork could keep it open for writing, and then it cannot be executed.
    std::fs::rename(unpacked().join("leasehold"), root.join("leasehold")).expect("moved");
    for (name, text) in files {
        let file = root.join(name);
        std::fs::create_dir_all(file.parent().expect("a folder")).expect("made");
        std::fs::write(file, text).expect("written");
    }
    printed(Command::new("chmod").args(["-R", "a+rX"]).arg(root.path()));
    root
}

/// Runs the arguments that follow as PID 1, with `/proc` as the only mount.
fn contained(root: &Path, user: &str) -> Command {
    std::fs::create_dir_all(root.join("proc")).expect("a mount point");
    let mut command = Command::new("unshare");
    command.env_clear().env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin").stdin(Stdio::null());
    command.args(["--pid", "--fork"]).arg(format!("--mount-proc={}/proc", root.display()));
    command.arg("chroot").arg(format!("--userspec={user}")).arg("--groups=").arg(root);
    command
}

#[test]
#[ignore = "needs the archive: `cargo xtask test dist`"]
fn the_archive_has_every_feature_its_manuals_and_its_notices() {
    let contents = unpacked();
    let version = printed(Command::new(contents.join("leasehold")).arg("version"));
    let manifest: toml::Table = toml::from_str(include_str!("../../Cargo.toml")).expect("TOML");
    let declared = manifest["features"].as_table().expect("a table").keys();
    let mut features: Vec<&str> = declared.map(String::as_str).filter(|name| *name != "default").collect();
    features.sort_unstable();
    assert!(version.ends_with(&format!("\nfeatures: {}", features.join(" "))), "{version}");
    let (_, commit) = version.split_once("\ncommit: ").expect("a commit");
    assert_eq!(commit.chars().take_while(char::is_ascii_hexdigit).count(), 40, "{version}");
    for (file, text) in [
        ("man1/leasehold-run.1", "max\\-hold"),
        ("completions/leasehold.bash", "max-hold"),
        ("completions/leasehold.fish", "max-hold"),
        ("completions/_leasehold", "max-hold"),
        ("LICENSE-APACHE", "Apache License"),
        ("notices/crates.txt", "\nkube-client v"),
        ("notices/crates.txt", "Tokio Contributors"),
        ("notices/musl.txt", "Rich Felker"),
        ("notices/rust.html", "Rust Standard Library"),
    ] {
        assert!(contents.read(file).contains(text), "{file} lacks {text:?}");
    }
}

#[test]
#[ignore = "needs the archive: `cargo xtask test dist`"]
fn a_host_name_is_resolved_without_shared_libraries() {
    needs!(Root);
    let server = RedisServer::plain().expect("a server");
    let root = root_with(&[("etc/hosts", "127.0.0.1 localhost\n")]);
    let mut run = contained(root.path(), USER);
    run.env("LEASEHOLD_STORE", format!("redis://localhost:{}", server.port()));
    let ran = finish(run.args(["/leasehold", "run", "nightly", "--", "/leasehold", "list"]));
    assert!(ran.code == 0 && ran.stdout.contains("nightly"), "{ran:?}");
}

#[test]
#[ignore = "needs the archive: `cargo xtask test dist`"]
fn a_job_runs_from_the_image() {
    needs!(Root);
    let (contents, storage) = (unpacked(), Scratch::new());
    let buildah = |args: &[&str]| {
        let mut command = Command::new("buildah");
        command.arg("--root").arg(storage.join("root")).arg("--runroot").arg(storage.join("run"));
        printed(command.arg("--storage-driver=vfs").args(args).current_dir(contents.path()))
    };
    buildah(&["build", "--pull-never", "--tag=leasehold", "."]);
    let image: Value = serde_json::from_str(&buildah(&["inspect", "leasehold"])).expect("JSON");
    let config = &image["OCIv1"]["config"];
    assert_eq!(config["User"], USER);
    let root = PathBuf::from(buildah(&["mount", &buildah(&["from", "--pull-never", "leasehold"])]));

    let server = RedisServer::plain().expect("a server");
    let mut run = contained(&root, USER);
    run.env("LEASEHOLD_STORE", server.url()).arg(config["Entrypoint"][0].as_str().expect("an entry point"));
    let ran = finish(run.args(["run", "nightly", "--", "/usr/local/bin/leasehold", "list"]));
    assert!(ran.code == 0 && ran.stdout.contains("nightly"), "{ran:?}");
}

/// A candidate that finds the API server and its credentials as a pod does.
struct Pod {
    unshare: Proc,
    probes: Port,
}

impl Pod {
    fn start(root: &Scratch, server: &KubeServer) -> Self {
        let probes = Port::pick().expect("a port");
        let mut elect = contained(root.path(), USER);
        elect.env("KUBERNETES_SERVICE_HOST", server.addr().ip().to_string());
        elect.env("KUBERNETES_SERVICE_PORT", server.addr().port().to_string());
        elect.env("LEASEHOLD_STORE", "k8s://jobs");
        elect.args(["/leasehold", "elect", "--metrics-listen", &probes.number().to_string(), "scheduler"]);
        // No other program is there to be the command.
        elect.args(["--", "/leasehold", "--store", "memory://idle", "watch"]);
        Pod { unshare: Proc::spawn(&mut elect).expect("it starts"), probes }
    }

    fn status(&self, path: &str) -> Option<u16> {
        let mut stream = TcpStream::connect(("127.0.0.1", self.probes.number())).ok()?;
        stream.set_read_timeout(Some(SOON)).ok()?;
        stream.write_all(format!("GET {path} HTTP/1.1\r\nhost: x\r\n\r\n").as_bytes()).ok()?;
        let mut response = String::new();
        stream.read_to_string(&mut response).ok()?;
        response.split(' ').nth(1)?.parse().ok()
    }

    /// Waits until it is alive, and `/leader` has this status.
    #[track_caller]
    fn answers(&self, leader: u16, why: &str) {
        let seen = || (self.status("/healthz"), self.status("/leader"));
        eventually(3 * SOON, why, || (seen() == (Some(200), Some(leader))).then_some(()));
    }
}

#[test]
#[ignore = "needs the archive: `cargo xtask test dist`"]
fn a_pid_1_without_root_wins_an_election_and_answers_its_probes() {
    needs!(Root);
    let server = KubeServer::start(&[]).expect("a server");
    let role = concat!(env!("CARGO_MANIFEST_DIR"), "/../backend-record/kubernetes/manifests/role.yaml");
    server.kubectl(&["create", "namespace", "jobs"]);
    server.kubectl(&["apply", "--namespace=jobs", "-f", role]);
    let token = server.kubectl(&["create", "token", "leasehold", "--namespace=jobs"]);
    let ca = server.kubectl(&["config", "view", "-o=jsonpath={.clusters[0].cluster.certificate-authority}"]);
    let ca = std::fs::read_to_string(ca).expect("the server's CA");
    let root = root_with(&[
        ("var/run/secrets/kubernetes.io/serviceaccount/ca.crt", ca.as_str()),
        ("var/run/secrets/kubernetes.io/serviceaccount/namespace", "jobs"),
        ("var/run/secrets/kubernetes.io/serviceaccount/token", token.as_str()),
    ]);
    let holder = || {
        server.kubectl(&["get", "lease/scheduler", "--namespace=jobs", "-o=jsonpath={.spec.holderIdentity}"])
    };

    let mut leader = Pod::start(&root, &server);
    leader.answers(200, "the only candidate wins");
    let pid = children_of(leader.unshare.pid()).first().expect("unshare has forked").pid;
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).expect("it runs");
    assert!(
        status.contains(&format!("\t{pid}\t1\n")) && status.contains("\nUid:\t65532\t65532\t"),
        "{status}"
    );
    let first = holder();
    assert_ne!(first, "");

    let standby = Pod::start(&root, &server);
    standby.answers(503, "the standby listens");
    assert_eq!((leader.status("/leader"), holder()), (Some(200), first));

    // The kernel drops a signal that PID 1 does not handle.
    assert!(Process::open(pid).expect("it runs").signal(rustix::process::Signal::TERM));
    leader.unshare.wait(SOON, "its command ends on TERM");
    standby.answers(200, "the standby takes over");
}
