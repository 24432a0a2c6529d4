//! The binary of the last release beside the current one, on one store: each reads the other's data, and they exclude
//! each other.
//!
//! `cargo xtask test released` builds the release and names its directory in `LEASEHOLD_TEST_RELEASED`.

#![cfg(all(feature = "etcd", feature = "postgres", feature = "redis", feature = "sqlite", feature = "zk"))]

mod data;
mod detached;
mod facts;
mod jobs;
mod limits;
mod migration;
mod periods;
mod primitives;
mod turns;
mod waiters;

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use leasehold_testkit::azurite::{ACCOUNT, AzuriteServer, CONTAINER, KEY};
use leasehold_testkit::etcd::EtcdServer;
use leasehold_testkit::kubernetes::KubeServer;
use leasehold_testkit::minio::{BUCKET, KEY_ID, MinioServer, SECRET};
use leasehold_testkit::mongodb::MongoServer;
use leasehold_testkit::mysql::MysqlServer;
use leasehold_testkit::postgres::PostgresServer;
use leasehold_testkit::redis::{RedisOptions, RedisServer};
use leasehold_testkit::zk::ZkServer;
use leasehold_testkit::{Proc, Scratch, boot_now, eventually};
use serde_json::Value;

use crate::common::{Bench, Ran, SOON, finish, finish_started};

const RELEASED_VERSION: &str = "0.1.6";
const RELEASED: &str = "released";
const CURRENT: &str = "current";
const LABEL: &str = "wéb \"1\" 東京";
/// A waiter that missed its notification polls after five seconds.
const WOKEN_WITHIN: Duration = Duration::from_secs(3);
/// Every guarantee that a migration to SQLite can lose.
const ACCEPTED: &str = "durability,short-ttl,long-ttl,ttl-change,min-hold,lock-delay,order,notify";

#[test]
#[ignore = "needs the released binaries: `cargo xtask test released`"]
fn sqlite() {
    let scratch = Scratch::new();
    check(&format!("sqlite://{}", scratch.join("leases.db").display()));
}

#[test]
#[ignore = "needs the released binaries: `cargo xtask test released`"]
fn redis() {
    // It saves snapshots, as a stock server does. Otherwise a raised epoch would require `min_epoch`.
    let server = RedisOptions::new().config("save", "3600 1").start().expect("a server");
    check(&server.url());
}

#[test]
#[ignore = "needs the released binaries: `cargo xtask test released`"]
fn etcd() {
    let server = EtcdServer::plain().expect("a server");
    check(&format!("etcd://{}", server.addr()));
}

#[test]
#[ignore = "needs the released binaries: `cargo xtask test released`"]
fn postgres() {
    let server = PostgresServer::plain().expect("a server");
    check(&format!("postgres://postgres@{}/postgres", server.addr()));
}

#[test]
#[ignore = "needs the released binaries: `cargo xtask test released`"]
fn postgres_advisory() {
    let server = PostgresServer::plain().expect("a server");
    check(&format!("postgres://postgres@{}/postgres?mode=advisory", server.addr()));
}

#[test]
#[ignore = "needs the released binaries: `cargo xtask test released`"]
fn zk() {
    let server = ZkServer::plain().expect("a server");
    check(&format!("zk://{}", server.addr()));
}

#[test]
#[ignore = "needs the released binaries: `cargo xtask test released`"]
fn quorum() {
    let servers = [(); 3].map(|()| RedisServer::plain().expect("a server"));
    let hosts = servers.each_ref().map(|server| server.addr().to_string());
    check(&format!("redis+quorum://{}", hosts.join(",")));
}

#[test]
#[ignore = "needs the released binaries: `cargo xtask test released`"]
fn mysql() {
    let server = MysqlServer::start(&[]).expect("a server");
    check(&format!("mysql://root@{}/app", server.addr()));
}

#[test]
#[ignore = "needs the released binaries: `cargo xtask test released`"]
fn kubernetes() {
    let server = KubeServer::start(&[]).expect("a server");
    server.kubectl(&["create", "namespace", "jobs"]);
    // S3 covers records without a queue.
    check(&format!("k8s://jobs?kubeconfig={}&skew=0&queue=true", server.admin().display()));
}

#[test]
#[ignore = "needs the released binaries: `cargo xtask test released`"]
fn s3() {
    let (server, scratch) = (MinioServer::start().expect("a server"), Scratch::new());
    let secret = scratch.join("secret");
    std::fs::write(&secret, SECRET).expect("written");
    let query = format!("endpoint={}&skew=0&password_file={}", server.endpoint(), secret.display());
    check(&format!("s3://{KEY_ID}@{BUCKET}/app?{query}"));
}

#[test]
#[ignore = "needs the released binaries: `cargo xtask test released`"]
fn mongodb() {
    let server = MongoServer::start(&[]).expect("a server");
    check(&server.url());
}

#[test]
#[ignore = "needs the released binaries: `cargo xtask test released`"]
fn azure() {
    let (server, scratch) = (AzuriteServer::start().expect("a server"), Scratch::new());
    // `migrate prepare` prints no URL that contains a key.
    let key = scratch.join("key");
    std::fs::write(&key, KEY).expect("written");
    let query = format!("endpoint=http://{}/{ACCOUNT}&skew=0&password_file={}", server.addr(), key.display());
    check(&format!("az://{ACCOUNT}@{CONTAINER}/app?{query}"));
}

/// The release's binary and the current one, on the store at `url`.
fn clients<'a>(bench: &'a Bench, url: &str) -> [Client<'a>; 2] {
    let folder = std::env::var_os("LEASEHOLD_TEST_RELEASED").expect("run `cargo xtask test released`");
    let programs =
        [(RELEASED, Path::new(&folder).join("leasehold")), (CURRENT, env!("CARGO_BIN_EXE_leasehold").into())];
    let [old, new] =
        programs.map(|(version, program)| Client { bench, program, version, url: url.to_owned(), env: &[] });
    assert!(
        old.ok(&["--version"]).stdout.contains(RELEASED_VERSION),
        "the release was not built from its own source"
    );
    [old, new]
}

fn check(url: &str) {
    let bench = Bench::new();
    let [old, new] = clients(&bench, url);
    // The release goes first, so that it creates the schema and writes before the current version has touched the store.
    let token = data::is_read(&old, &new, "old-new");
    data::is_read(&new, &old, "new-old");
    // Side by side, because these mostly wait for renewals and polls.
    std::thread::scope(|scope| {
        for (name, first, second) in [("old-new", &old, &new), ("new-old", &new, &old)] {
            let thread = std::thread::Builder::new().name(format!("{} {name}", old.store()));
            thread.spawn_scoped(scope, move || cooperate(first, second, name)).expect("a thread");
        }
        if old.has_queue() {
            waiters::check(&old, &new);
        }
    });
    // Alone, because another client's clean-up would raise the token floors that these compare.
    let differences = jobs::differences(&old, &new);
    contend(&old, &new);
    turns::check(&old, &new);
    // The keys are fenced values on every store, so the fastest one suffices.
    if old.store() == "redis" {
        periods::keeps_many_keys(&old, &new);
    }
    if old.store() == "redis+quorum" {
        primitives::pins_a_quorum(&old, &new);
    } else {
        finishes_migration(&old, &new, token);
    }
    assert!(differences.is_empty(), "jobs differ; DESIGN.md says what to do\n{}", differences.join("\n"));
}

/// One direction: `first` writes, and `second` acts on it.
fn cooperate(first: &Client<'_>, second: &Client<'_>, name: &str) {
    excludes_and_wakes(first, second, &format!("held/{name}"));
    forces_out(first, second, &format!("forced/{name}"));
    revokes(first, second, &format!("revoked/{name}"));
    primitives::check(first, second, name);
    limits::check(first, second, name);
    periods::check(first, second, name);
    if !matches!(first.store(), "advisory" | "redis+quorum" | "zk") {
        detached::check(first, second, name);
    }
}

/// One binary on one store.
#[derive(Clone)]
struct Client<'a> {
    bench: &'a Bench,
    program: PathBuf,
    /// [`RELEASED`] or [`CURRENT`].
    version: &'a str,
    url: String,
    env: &'a [(&'a str, &'a str)],
}

/// A `run` whose job ends when its input is closed.
struct Holder<'a> {
    bench: &'a Bench,
    proc: Proc,
    /// The prefix of the job's files.
    id: String,
}

impl<'a> Client<'a> {
    /// The URL's scheme, or `advisory`.
    fn store(&self) -> &str {
        if self.url.ends_with("mode=advisory") {
            "advisory"
        } else {
            self.url.split(':').next().expect("a scheme")
        }
    }

    fn has_queue(&self) -> bool {
        !matches!(self.store(), "redis+quorum" | "s3" | "az")
    }

    fn has_readers(&self) -> bool {
        !matches!(self.store(), "redis+quorum" | "advisory")
    }

    /// Without a queue, the release's readers form groups, which current ones do not join.
    fn shares_with_other_version(&self) -> bool {
        self.has_readers() && self.has_queue()
    }

    fn command(&self, args: &[&str]) -> Command {
        let program = self.program.to_str().expect("UTF-8");
        let mut command = self.bench.program_around(&[&[program], args].concat());
        command.env("LEASEHOLD_STORE", &self.url).env("PROGRAM", program).envs(self.env.iter().copied());
        command
    }

    #[track_caller]
    fn exits(&self, code: i32, args: &[&str]) -> Ran {
        let ran = finish(&mut self.command(args));
        assert_eq!(ran.code, code, "{} {args:?}: {ran:?}", self.program.display());
        ran
    }

    #[track_caller]
    fn ok(&self, args: &[&str]) -> Ran {
        self.exits(0, args)
    }

    #[track_caller]
    fn json(&self, args: &[&str]) -> Value {
        serde_json::from_str(&self.ok(args).stdout).expect("JSON")
    }

    /// Acquires and releases a name, and returns the token.
    #[track_caller]
    fn token(&self, flags: &[&str], name: &str) -> u64 {
        let args = [&["run", "-w", "20s"], flags, &[name, "printenv", "LEASEHOLD_TOKEN"]].concat();
        self.ok(&args).stdout.trim().parse().expect("a token")
    }

    /// Waits until `count` callers are in the queue of the lock or semaphore.
    #[track_caller]
    fn wait_for_waiters(&self, name: &str, count: usize) {
        eventually(SOON, &format!("{} sees {count} waiters for {name}", self.version), || {
            let seen = self.json(&["inspect", name, "-o", "json"]);
            (seen["waiting"] == count || seen["permits"]["taken"][0]["waiting"] == count).then_some(())
        });
    }

    fn start(&self, flags: &[&str], name: &str) -> Holder<'a> {
        self.start_with(flags, name, "true")
    }

    /// The job first runs `script`, with the prefix of its files in `$id`.
    fn start_with(&self, flags: &[&str], name: &str, script: &str) -> Holder<'a> {
        static JOBS: AtomicU32 = AtomicU32::new(0);
        let id = format!("job-{}", JOBS.fetch_add(1, Ordering::Relaxed));
        let job = format!("id={id}\n{script}\necho $LEASEHOLD_TOKEN >$id.token; read -r _ || true");
        let events = std::fs::File::create(self.bench.path(&format!("{id}.events"))).expect("a file");
        let mut command = self.command(&[&["run", "--json"], flags, &[name, "sh", "-c", &job]].concat());
        let proc = Proc::spawn(command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(events))
            .expect("it starts");
        Holder { bench: self.bench, proc, id }
    }
}

impl Holder<'_> {
    /// Waits until the job runs.
    #[track_caller]
    fn token(&self) -> u64 {
        self.bench.written(&format!("{}.token", self.id)).parse().expect("a token")
    }

    fn events(&self) -> String {
        std::fs::read_to_string(self.bench.path(&format!("{}.events", self.id))).expect("its stderr")
    }

    /// Waits for the first refusal, which costs far less than polling the store.
    #[track_caller]
    fn refused(self) -> Self {
        eventually(SOON, "the waiter is refused", || self.events().contains("\"waiting\"").then_some(()));
        self
    }

    fn has_started(&self) -> bool {
        self.bench.exists(&format!("{}.token", self.id))
    }

    /// Lets the job succeed, and returns the events.
    #[track_caller]
    fn end(mut self) -> String {
        self.proc.child_mut().stdin = None;
        self.exits(0)
    }

    /// Waits for the exit, and returns the events.
    #[track_caller]
    fn exits(mut self, code: i32) -> String {
        let status = self.proc.wait(SOON, "its job is over");
        assert_eq!(status.code(), Some(code), "{}", self.events());
        self.events()
    }
}

/// A later version may add fields.
#[track_caller]
fn assert_includes(read: &Value, written: &Value) {
    for (field, value) in written.as_object().expect("an object") {
        assert_eq!(&read[field], value, "{field} of {read}");
    }
}

fn excludes_and_wakes(first: &Client<'_>, second: &Client<'_>, name: &str) {
    let holder = first.start(&["--owner", LABEL, "--meta", "job=a=b ü"], name);
    let token = holder.token();
    second.exits(75, &["run", "-n", name, "true"]);
    let own = first.json(&["inspect", name, "-o", "json"])["holders"][0].take();
    let listed = second.json(&["list", name, "-o", "json"])[0].take();
    for inspection in [second.json(&["inspect", name, "-o", "json"]), listed] {
        let read = &inspection["holders"][0];
        assert_eq!(
            [&read["label"], &read["meta"]["job"], &read["token"]],
            [LABEL, "a=b ü", &token.to_string()]
        );
        for field in ["meta", "fingerprint"] {
            assert_eq!(read[field], own[field], "{field}");
        }
        // Each node of a quorum has its own time of the grant, and any of them may be the one that is reported.
        let spread = Duration::from_secs(u64::from(first.url.contains("quorum")));
        let [read, own] = [read, &own]
            .map(|it| it["acquired_at"].as_str().map(|text| humantime::parse_rfc3339(text).expect("a time")));
        let apart = read.zip(own).map(|(read, own)| read.max(own).duration_since(read.min(own)).unwrap());
        assert!(read == own || apart.is_some_and(|apart| apart <= spread), "acquired at {read:?}, {own:?}");
    }
    second.ok(&["check", name, "--token", &token.to_string()]);

    let waiter = second.start(&[], name).refused();
    // The waiter subscribes after its first refusal, and then tries once more.
    std::thread::sleep(Duration::from_millis(500));
    assert!(!waiter.has_started(), "two holders of {name}");
    holder.end();
    let released = boot_now();
    assert!(waiter.token() > token);
    assert!(boot_now() - released < WOKEN_WITHIN, "the release of {name} did not wake the waiter");
    waiter.end();
}

fn forces_out(first: &Client<'_>, second: &Client<'_>, name: &str) {
    let holder = first.start(&["--ttl", "6s"], name);
    let token = holder.token();
    second.ok(&["force-release", name, "--token", &token.to_string(), "--by", "ops", "--reason", "rack 7"]);
    let events = holder.exits(76);
    assert!(events.contains("ops: rack 7"), "{events}");
    assert!(second.token(&[], name) > token);
}

/// The request goes one way and the refusal the other.
fn revokes(first: &Client<'_>, second: &Client<'_>, name: &str) {
    let holder = first.start(&["--ttl", "6s", "--on-revoke", "refuse"], name);
    holder.token();
    let asked = second.exits(75, &["revoke", name, "--by", "ops", "--reason", "an update"]);
    assert!(asked.stderr.contains("refuses"), "{asked:?}");
    let events = holder.end();
    assert!(events.contains("ops") && events.contains("an update"), "{events}");
}

/// Two clients of each version wait for one name at the same time.
fn contend(old: &Client<'_>, new: &Client<'_>) {
    const RUNS: usize = 3;
    let job = "echo $LEASEHOLD_TOKEN >>turns; sleep 0.05; echo $LEASEHOLD_TOKEN >>turns";
    let start = |client: &Client<'_>| {
        let mut command = client.command(&["run", "-w", "50s", "contended", "-c", job]);
        Proc::spawn(command.stderr(Stdio::piped())).expect("it starts")
    };
    for _ in 0..RUNS {
        for ran in [old, new, new, old].map(start).map(finish_started) {
            assert_eq!(ran.code, 0, "{ran:?}");
        }
    }
    let turns: Vec<u64> =
        new.bench.written("turns").lines().map(|line| line.parse().expect("a token")).collect();
    let is_one_job = |run: &[u64]| run.len() == 2;
    assert!(turns.len() == 8 * RUNS && turns.is_sorted(), "jobs overlapped or a token fell: {turns:?}");
    assert!(turns.chunk_by(u64::eq).all(is_one_job), "a token was granted twice: {turns:?}");
}

/// The release starts a migration and holds a name in both stores; the current version finishes it.
fn finishes_migration(old: &Client<'_>, new: &Client<'_>, value_token: u64) {
    let to = format!("sqlite://{}", old.bench.path("target.db"));
    let url = primitives::prepared_url(old, &to);
    let migrate = |client: &Client<'_>, words: &[&str]| {
        client.json(&[&["migrate"], words, &["--store", &url, "-o", "json"]].concat())
    };
    let [old_moving, new_moving] = [old, new].map(|client| Client { url: url.clone(), ..client.clone() });
    let target = Client { url: to.clone(), ..new.clone() };

    assert_eq!(migrate(old, &["start", "--accept", ACCEPTED])["stage"], "both");
    // On ZooKeeper, a migrating client of the release refuses the default TTL.
    let holder = old_moving.start(&["--ttl", "6s"], "moved");
    let token = holder.token();
    let status = migrate(new, &["status"]);
    assert_eq!((&status["stage"], &status["clients_in_both"]), (&"both".into(), &1.into()), "{status}");
    new_moving.exits(75, &["run", "-n", "--ttl", "6s", "moved", "true"]);

    assert_eq!(migrate(new, &["finish", "--accept", ACCEPTED])["stage"], "final");
    assert_eq!(migrate(old, &["status"])["stage"], "final");
    target.exits(75, &["run", "-n", "moved", "true"]);
    holder.end();
    let moved = target.token(&[], "moved");
    assert!(moved > token && old_moving.token(&["--ttl", "6s"], "moved") > moved);
    data::assert_value(&target, "old-new/values", value_token);
    // The source is sealed.
    old.exits(78, &["run", "-n", "moved", "true"]);
}
