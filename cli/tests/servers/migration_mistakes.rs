//! An operator's ordinary mistakes end in a refusal that changes nothing, or in clients that keep working.

#![cfg(all(feature = "redis", feature = "sqlite"))]

use leasehold_testkit::Proc;
use leasehold_testkit::redis::{Keep, Persistence, RedisOptions, RedisServer};

use crate::common::{Bench, Ran, field, finish_started};

const ACCEPT: &str = "durability,short-ttl,long-ttl,ttl-change,min-hold,lock-delay,order,notify";

/// A server that can make an epoch durable, and takes no snapshot of its own during a test.
fn saving() -> RedisOptions {
    RedisOptions::new().persistence(Persistence::Snapshot).config("save", "3600 1")
}

/// Two Redis servers. Jobs have used the first.
struct Fleet {
    bench: Bench,
    servers: [RedisServer; 2],
    old: String,
    new: String,
}

impl Fleet {
    fn new() -> Self {
        let start = || saving().start().expect("a server");
        let servers = [start(), start()];
        let [old, new] = servers.each_ref().map(|server| format!("redis://{}/0", server.addr()));
        let fleet = Fleet { bench: Bench::new(), servers, old, new };
        fleet.runs(&fleet.old);
        fleet
    }

    fn by_stores(&self, action: &[&str], from: &str, to: &str) -> Ran {
        self.bench.ran(&[&["migrate", "--from", from, "--to", to], action].concat())
    }

    #[track_caller]
    fn prepare(&self, from: &str, to: &str) -> String {
        succeeded(self.by_stores(&["prepare"], from, to)).trim().to_owned()
    }

    #[track_caller]
    fn migrate(&self, action: &str, url: &str) -> String {
        succeeded(self.bench.ran(&["migrate", action, "--store", url, "--accept", ACCEPT, "-o", "json"]))
    }

    fn run(&self, url: &str) -> Ran {
        self.bench.ran(&["run", "--store", url, "-n", "job", "-c", "echo $LEASEHOLD_TOKEN"])
    }

    /// Returns the job's token.
    #[track_caller]
    fn runs(&self, url: &str) -> u64 {
        succeeded(self.run(url)).trim().parse().expect("a token")
    }

    /// Holds `job` until [`Fleet::stop`], and then runs `last`.
    fn hold(&self, url: &str, last: &str) -> Proc {
        let script = format!("echo >held; until [ -e stop ]; do sleep 0.05; done; {last}");
        let job = self.bench.start(&["--store", url, "--ttl", "6s", "--steps", "j", "job", "-c", &script]);
        self.bench.written("held");
        job
    }

    #[track_caller]
    fn stop(&self, job: Proc) {
        std::fs::write(self.bench.path("stop"), "").expect("written");
        succeeded(finish_started(job));
    }

    /// Runs a command that must be refused, and must write to neither server.
    #[track_caller]
    fn refuses(&self, message: &str, command: impl FnOnce() -> Ran) {
        let writes = || {
            self.servers
                .each_ref()
                .map(|server| server.info("persistence")["rdb_changes_since_last_save"].clone())
        };
        let before = writes();
        let ran = command();
        assert!(ran.code == 78 && ran.stdout.is_empty() && ran.stderr.contains(message), "{ran:?}");
        assert_eq!(writes(), before, "a store was changed: {ran:?}");
    }
}

#[track_caller]
fn succeeded(ran: Ran) -> String {
    assert_eq!(ran.code, 0, "{ran:?}");
    ran.stdout
}

/// Its client neither waits after a restart, nor writes a note about the server before it is refused.
fn without_delay(url: &str) -> String {
    format!("{url}?recovery_delay=0")
}

fn database_1(url: &str) -> String {
    url.replace("/0", "/1")
}

#[test]
fn a_client_that_swaps_the_stores_is_refused() {
    let fleet = Fleet::new();
    let (old, new) = (&fleet.old, &fleet.new);
    let url = fleet.prepare(old, new);
    let (id, _) = url.split_once("&from=").expect("a migration URL");
    fleet.refuses("no record of this migration id", || fleet.run(&format!("{id}&from={new}&to={old}")));
    fleet.refuses("other direction", || fleet.run(&format!("migrate:?from={new}&to={old}")));
    assert_eq!(fleet.run(&url).stderr, "");
}

#[test]
fn a_client_with_a_mistyped_file_is_refused() {
    let fleet = Fleet::new();
    fleet.runs("sqlite:a.db");
    let url = fleet.prepare("sqlite:a.db", &fleet.new);
    fleet.refuses("does not exist", || fleet.run(&url.replace("a.db", "b.db")));
    assert!(!fleet.bench.exists("b.db"));
    fleet.refuses("not paired", || fleet.run(&format!("migrate:?from=sqlite:b.db&to={}", fleet.new)));
    fleet.refuses("no record of this migration id", || fleet.run(&url.replace("a.db", "b.db")));
    fleet.runs(&url);
}

#[test]
fn a_source_without_its_namespace_is_not_paired() {
    let fleet = Fleet::new();
    let bare = database_1(&fleet.old);
    let old = format!("{bare}?namespace=app&op_timeout=3s");
    fleet.runs(&old);
    fleet.refuses("no sign of use", || fleet.by_stores(&["prepare"], &bare, &fleet.new));
    let url = fleet.prepare(&old, &fleet.new);
    let wrong = url.replace("namespace=app&", "");
    fleet
        .refuses("source store has no record", || fleet.bench.ran(&["migrate", "finish", "--store", &wrong]));
    fleet.runs(&url);
    succeeded(fleet.by_stores(&["prepare", "--allow-unused-source"], &bare, &database_1(&fleet.new)));
}

#[test]
fn a_coordinator_with_another_target_is_refused() {
    let fleet = Fleet::new();
    let (url, other) = (fleet.prepare(&fleet.old, &fleet.new), database_1(&fleet.new));
    let wrong = url.replace(&fleet.new, &other);
    fleet
        .refuses("target store has no record", || fleet.bench.ran(&["migrate", "finish", "--store", &wrong]));
    fleet.refuses("another migration", || fleet.by_stores(&["prepare"], &fleet.old, &other));
    assert_eq!(fleet.by_stores(&["finish"], &fleet.old, &other).code, 78);
    assert_eq!(field(&fleet.migrate("status", &url), "stage").as_deref(), Some("source"));
    fleet.runs(&url);
    // After an abort, clients keep their URL until the next migration starts.
    fleet.migrate("abort", &url);
    fleet.prepare(&fleet.old, &other);
    fleet.runs(&url);
}

#[test]
fn the_plain_target_is_refused_from_prepare_until_the_end() {
    for end in ["abort", "finish"] {
        let fleet = Fleet::new();
        let leases_only = "ACL SETUSER app on >pw ~lh:* &lh:* -@all +evalsha +eval +info +time +ping +get +getrange +set +del +pexpire +pttl +publish +subscribe +unsubscribe";
        fleet.servers[1].must(leases_only.split(' '));
        let urls = [fleet.new.clone(), fleet.servers[1].url_as("app", "pw")];
        let url = fleet.prepare(&fleet.old, &fleet.new);
        for action in ["status", "start"] {
            fleet.migrate(action, &url);
            for plain in &urls {
                fleet.refuses("unfinished migration", || fleet.run(&without_delay(plain)));
            }
        }
        fleet.migrate(end, &url);
        for plain in &urls {
            fleet.runs(plain);
        }
    }
}

#[tokio::test]
async fn a_library_client_of_the_plain_target_is_refused_until_the_finish() {
    use leasehold::migrate::{Goal, Migration, Moved};

    let fleet = Fleet::new();
    fleet.prepare(&fleet.old, &fleet.new);
    let watchdog = leasehold::Watchdog::start().expect("threads");
    let source = leasehold::connect(&fleet.old, &watchdog).await.expect("connected");
    let target = leasehold::connect(&fleet.new, &watchdog).await.expect("connected");
    let client = leasehold::LeaseClient::with_backend(std::sync::Arc::clone(&target), &watchdog);
    let (name, settings) = ("job".parse().expect("a name"), leasehold::Settings::new());
    let refused = client.try_acquire(&name, &settings).await.expect_err("it would exclude no client");
    assert!(refused.to_string().contains("unfinished migration"), "{refused}");
    // A coordinator works through the same connection.
    let migration = Migration::new(source, target, watchdog.context()).expect("both can take part");
    while migration.step(Goal::Finish { over_strangers: false }).await.expect("a step") != Moved::Done {}
    assert!(matches!(client.try_acquire(&name, &settings).await, Ok(leasehold::TryAcquire::Granted(_))));
}

#[test]
fn another_applications_store_is_not_taken_for_the_destroyed_source() {
    const DESTROYED: [&str; 4] = ["finish", "--old-store-is-destroyed", "--longest-ttl", "1s"];
    let fleet = Fleet::new();
    let (url, theirs) = (fleet.prepare(&fleet.old, &fleet.new), database_1(&fleet.old));
    fleet.runs(&theirs);
    fleet.migrate("start", &url);
    let given_up = |url: &str| fleet.bench.ran(&[&["migrate", "--store", url][..], &DESTROYED].concat());
    fleet.refuses("was prepared", || fleet.by_stores(&DESTROYED, &theirs, &fleet.new));
    fleet.refuses("is not empty", || given_up(&url.replace(&fleet.old, &theirs)));
    fleet.refuses("not lost", || given_up(&url));
    fleet.runs(&theirs);

    let before = fleet.runs(&url);
    fleet.servers[0].restart(Keep::Nothing).expect("restarted");
    assert!(succeeded(given_up(&url)).contains("min_epoch="));
    assert!(fleet.runs(&url) > before);
    assert_eq!(fleet.run(&fleet.old).code, 78, "the empty source is sealed");
}

#[test]
fn a_coordinator_that_swaps_the_stores_is_refused() {
    let fleet = Fleet::new();
    fleet.refuses("no sign of use", || fleet.by_stores(&["prepare"], &fleet.new, &fleet.old));
    let url = fleet.prepare(&fleet.old, &fleet.new);
    fleet.refuses("another migration", || fleet.by_stores(&["prepare"], &fleet.new, &fleet.old));
    assert_eq!(fleet.by_stores(&["finish"], &fleet.new, &fleet.old).code, 78);
    fleet.runs(&url);
    fleet.runs(&fleet.old);
}

#[test]
fn clients_outlive_the_source_after_the_finish() {
    let fleet = Fleet::new();
    let (source, url) = (&fleet.servers[0], fleet.prepare(&fleet.old, &fleet.new));
    source.must(["SAVE"]);
    fleet.migrate("finish", &url);
    let job = fleet.hold(&url, "true");
    let is_excluded = || assert_eq!(fleet.run(&url).code, 75, "it is held in the target");

    // From a snapshot that says that the migration has not started.
    source.restart(Keep::Data).expect("restarted");
    is_excluded();
    assert_eq!(field(&fleet.migrate("status", &url), "seal_lost").as_deref(), Some("true"));
    fleet.migrate("finish", &url);
    assert_eq!(fleet.run(&without_delay(&fleet.old)).code, 78, "it is sealed again");
    source.restart(Keep::Nothing).expect("restarted");
    is_excluded();
    source.freeze();
    is_excluded();
    source.kill();
    is_excluded();
    assert_eq!(field(&fleet.migrate("status", &url), "stage").as_deref(), Some("final"));
    fleet.stop(job);
    fleet.runs(&url);
}

#[test]
fn the_target_does_not_matter_before_the_start() {
    let fleet = Fleet::new();
    let (target, url) = (&fleet.servers[1], fleet.prepare(&fleet.old, &fleet.new));
    target.freeze();
    let ran = fleet.run(&url);
    assert!(ran.code == 0 && ran.stderr.contains("target store"), "{ran:?}");
    target.kill();
    let job = fleet.hold(&url, "true");
    assert!(fleet.bench.ran(&["doctor", "--store", &url]).stdout.contains("LH041"));

    // It comes back empty, and a client that connected without it follows.
    target.restart(Keep::Nothing).expect("restarted");
    assert_eq!(succeeded(fleet.bench.ran(&["migrate", "prepare", "--store", &url])).trim(), url);
    fleet.migrate("finish", &url);
    assert_eq!(fleet.run(&fleet.new).code, 75);
    fleet.stop(job);
}

#[test]
fn a_source_that_loses_the_pairing_before_the_start_is_paired_again() {
    let fleet = Fleet::new();
    let url = fleet.prepare(&fleet.old, &fleet.new);
    fleet.servers[0].restart(Keep::Nothing).expect("restarted");
    assert_eq!(fleet.run(&url).code, 78);
    let again = fleet.bench.ran(&["migrate", "prepare", "--store", &url, "--allow-unused-source"]);
    assert_eq!(succeeded(again).trim(), url);
    fleet.runs(&url);
}

#[test]
fn plan_changes_and_creates_nothing() {
    let fleet = Fleet::new();
    let changes =
        || fleet.servers.each_ref().map(|s| s.info("persistence")["rdb_changes_since_last_save"].clone());
    let before = changes();
    for to in [&*fleet.new, "sqlite:new.db"] {
        assert!(succeeded(fleet.by_stores(&["plan"], &fleet.old, to)).contains("both stores can take part"));
    }
    assert_eq!(changes(), before);
    assert!(!fleet.bench.exists("new.db"));
}

#[test]
fn names_and_passwords_work_and_a_job_survives_the_last_step() {
    let fleet = Fleet::new();
    let target = saving().password("p%41+=&").start().expect("a server");
    let new = format!("redis://:p%2541%2B%3D%26@{}", target.addr());
    let configure = |prod: &str| {
        let stores = [("old", &*fleet.old), ("new", &new), ("prod", prod)];
        let text = stores.map(|(name, url)| format!("[stores.{name}]\nurl = \"{url}\"\n")).concat();
        std::fs::write(fleet.bench.path("leasehold.toml"), text).expect("written");
    };
    configure(&fleet.old);
    let url = fleet.prepare("old", "new");
    assert!(url.ends_with("&from=old&to=new"), "{url}");
    let printed = fleet.prepare(&fleet.old, &new);
    fleet.runs(&printed.replace("TARGET_URL", &new));
    assert!(!printed.contains("2541"), "{printed}");

    configure(&url);
    let program = env!("CARGO_BIN_EXE_leasehold");
    let job = fleet.hold("prod", &format!("'{program}' check && '{program}' step job two -- true"));
    fleet.migrate("start", "prod");
    let refused = fleet.run(&printed.replace("TARGET_URL", &new.replace("p%25", "wrong")));
    assert!(refused.code == 77 && refused.stderr.contains("target store: "), "{refused:?}");
    fleet.migrate("finish", "prod");
    configure(&new);
    fleet.stop(job);
}

#[test]
fn doctor_and_history_see_through_the_url() {
    let fleet = Fleet::new();
    let record = |url: &str, owner| {
        succeeded(fleet.bench.ran(&[
            "run",
            "--store",
            url,
            "--history",
            "auto",
            "--owner",
            owner,
            "job",
            "true",
        ]))
    };
    let history = |url: &str| succeeded(fleet.bench.ran(&["history", "--store", url, "job"]));
    record("sqlite:a.db", "early");
    let url = fleet.prepare("sqlite:a.db", "sqlite:b.db");
    for (action, owner) in [("start", "during"), ("finish", "after")] {
        fleet.migrate(action, &url);
        record(&url, owner);
    }
    assert!(history("sqlite:a.db").contains("during") && history("sqlite:b.db").contains("after"));
    assert!(["early", "during", "after"].iter().all(|owner| history(&url).contains(owner)));

    let url = fleet.prepare(&fleet.old, &format!("{}?allow_eviction=1", fleet.new));
    record(&url, "without-table");
    // A local file belongs to one store, and that of the target outlasts the migration.
    assert!([&url, &fleet.new].iter().all(|url| history(url).contains("without-table")));
    fleet.servers[1].must(["CONFIG", "SET", "maxmemory-policy", "allkeys-lru"]);
    let examined = fleet.bench.ran(&["doctor", "--store", &url]).stdout;
    assert!(examined.contains("LH201 warning: target store: "), "{examined}");
}

#[test]
fn a_url_without_an_id_works_with_a_warning() {
    let fleet = Fleet::new();
    let url = format!("migrate:?from={}&to={}", fleet.old, fleet.new);
    for ran in [fleet.run(&url), fleet.by_stores(&["start"], &fleet.old, &fleet.new)] {
        assert!(ran.code == 0 && ran.stderr.contains("leasehold migrate prepare"), "{ran:?}");
    }
    // A migration that has started gets an id too.
    fleet.migrate("finish", &fleet.prepare(&fleet.old, &fleet.new));
    fleet.runs(&url);
}

#[test]
fn tokens_rise_over_a_data_loss_after_an_abort_and_after_a_finish() {
    let fleet = Fleet::new();
    // As a quorum is, or a store that an earlier migration has left.
    succeeded(fleet.bench.ran(&["epoch", "raise", "--store", &fleet.new]));
    let url = fleet.prepare(&fleet.old, &fleet.new);
    fleet.migrate("start", &url);
    let during = fleet.runs(&url);
    fleet.migrate("abort", &url);
    let before = fleet.runs(&fleet.old);
    fleet.servers[0].restart(Keep::Nothing).expect("restarted");
    assert!(during < before && before < fleet.runs(&fleet.old));

    let finished = fleet.migrate("finish", &fleet.prepare(&fleet.old, &fleet.new));
    let plain = field(&finished, "plain_url").expect("it is printed");
    let before = fleet.runs(&plain);
    fleet.servers[1].restart(Keep::Nothing).expect("restarted");
    assert!(fleet.runs(&fleet.new) < before, "the risk is there");
    assert!(fleet.runs(&plain) > before);
    // Not even a wrong one reopens a sealed store.
    assert_eq!(fleet.run(&format!("{}?min_epoch=99", fleet.old)).code, 78);
}

#[test]
fn a_server_without_persistence_serves_only_the_url_with_its_epoch() {
    let fleet = Fleet::new();
    fleet.servers[1].must(["CONFIG", "SET", "save", ""]);
    let url = fleet.prepare(&fleet.old, &fleet.new);
    let finished = fleet.migrate("finish", &url);
    assert_eq!(field(&finished, "needs_min_epoch").as_deref(), Some("true"));
    fleet.refuses("Set min_epoch=", || fleet.run(&without_delay(&fleet.new)));
    let plain = field(&finished, "plain_url").expect("it is printed");
    assert!(fleet.runs(&url) < fleet.runs(&plain));

    let raised = succeeded(fleet.bench.ran(&["epoch", "raise", "--store", &fleet.new]));
    let (_, later) = raised.split_once("are refused: give clients this URL: ").expect(&raised);
    fleet.refuses("Set min_epoch=", || fleet.run(&plain));
    let before = fleet.runs(later.trim());
    fleet.servers[1].restart(Keep::Nothing).expect("restarted");
    assert!(fleet.runs(later.trim()) > before);
}

#[cfg(feature = "zk")]
#[test]
fn zookeepers_limits_break_no_job() {
    let fleet = Fleet::new();
    let server = leasehold_testkit::zk::ZkOptions::stock().start().expect("a server");
    let [first, second] = ["a", "b"].map(|root| format!("zk://{}/{root}", server.addr()));
    let url = fleet.prepare(&fleet.old, &first);
    succeeded(fleet.bench.ran(&["run", "--store", &url, "--ttl", "5m", "--lock-delay", "1s", "job", "true"]));

    let prepared = fleet.by_stores(&["prepare", "--allow-unused-source"], &second, &fleet.new);
    let url = succeeded(prepared).trim().to_owned();
    for action in ["status", "start"] {
        fleet.migrate(action, &url);
        fleet.runs(&url);
        let run = |ttl| fleet.bench.ran(&["run", "--store", &url, "--ttl", ttl, "job", "true"]);
        succeeded(run("35s"));
        let too_long = run("40s");
        assert!(too_long.code != 0 && too_long.stderr.contains("35s"), "{too_long:?}");
    }
}
