//! A quorum of stock Redis servers under restarts, typos and migrations.

#![cfg(feature = "redis")]

use std::time::{Duration, Instant};

use leasehold_testkit::Proc;
use leasehold_testkit::redis::{Keep, Persistence, RedisOptions, RedisServer};

use crate::common::{Bench, Ran, finish_started};

const LEASEHOLD: &str = env!("CARGO_BIN_EXE_leasehold");
const PATIENCE: Duration = Duration::from_secs(40);

fn servers(count: usize) -> Vec<RedisServer> {
    let options = || RedisOptions::new().persistence(Persistence::Snapshot);
    (0..count).map(|_| options().start().expect("apt-get install redis-server")).collect()
}

fn url(servers: &[RedisServer], rest: &str) -> String {
    let hosts: Vec<String> = servers.iter().map(|server| server.addr().to_string()).collect();
    format!("redis+quorum://{}{rest}", hosts.join(","))
}

fn on(bench: &Bench, store: &str, args: &[&str]) -> Ran {
    bench.ran(&[&["--store", store], args].concat())
}

/// Founds the quorum, and returns the URL that pins it.
fn init(bench: &Bench, url: &str) -> String {
    let ran = on(bench, url, &["init"]);
    let pinned = ran.stdout.lines().last().unwrap_or_default();
    assert!(ran.code == 0 && pinned.starts_with(url) && pinned.contains("quorum_id="), "{ran:?}");
    pinned.to_owned()
}

fn hold(bench: &Bench, store: &str) -> Proc {
    let job = "echo up >up; until [ -e end ]; do sleep 0.05; done";
    let holder = bench.start(&["--store", store, "--ttl", "5m", "job", "-c", job]);
    bench.written("up");
    holder
}

fn token(bench: &Bench, store: &str) -> u64 {
    let ran = on(bench, store, &["run", "-w", "20s", "--ttl", "3s", "job", "-c", "echo $LEASEHOLD_TOKEN"]);
    ran.stdout.trim().parse().unwrap_or_else(|_| panic!("{ran:?}"))
}

/// Runs a job of one step and fails it, so that its log stays. Returns the output of the step's first run.
fn step(bench: &Bench, store: &str, output: &str) -> String {
    let job = format!("{LEASEHOLD} step -o batch one -- echo {output}; exit 1");
    let ran = on(bench, store, &["run", "-w", "20s", "--ttl", "3s", "--steps", "today", "batch", "-c", &job]);
    assert_eq!(ran.code, 1, "{ran:?}");
    ran.stdout.trim().to_owned()
}

#[test]
fn a_node_that_restarts_from_a_snapshot_grants_no_held_name() {
    let (bench, servers) = (Bench::new(), servers(3));
    let store = init(&bench, &url(&servers, ""));
    servers[1].must(["SAVE"]);
    let _holder = hold(&bench, &store);
    // As if the third node had been down at the grant.
    servers[2].must(["DEL", "lh:default:{job}:l"]);
    servers[1].restart(Keep::Data).expect("restarted");

    let second = on(&bench, &store, &["run", "--no-wait", "job", "touch", "never"]);
    assert!(second.code == 75 && !bench.exists("never"), "{second:?}");
    let doctor = on(&bench, &store, &["doctor"]);
    assert!(
        doctor.code == 1 && doctor.stdout.contains("LH601 warning: node 2 of 3: this node has restarted"),
        "{doctor:?}"
    );
    assert!(doctor.stdout.contains("nodes 1, 2, 3: appendonly is no"), "the nodes' own findings: {doctor:?}");
    assert!(!doctor.stdout.contains("LH603"), "the URL is pinned: {doctor:?}");
}

#[test]
fn restarted_nodes_return_after_max_ttl_with_the_newest_values() {
    let (bench, servers) = (Bench::new(), servers(3));
    let store = init(&bench, &url(&servers, "?max_ttl=3s"));
    servers.iter().for_each(|server| _ = server.must(["SAVE"]));
    // Only a majority is sure to have a write, and now the third node belongs to every majority.
    servers[0].kill();
    assert_eq!(step(&bench, &store, "first"), "first");
    let before = token(&bench, &store);

    // A majority returns without the step.
    let began = Instant::now();
    servers[..2].iter().for_each(|server| server.restart(Keep::Data).expect("restarted"));
    loop {
        let ran = on(&bench, &store, &["run", "--no-wait", "--ttl", "3s", "other", "true"]);
        if ran.code == 0 {
            break;
        }
        assert!(
            ran.code == 69 && ran.stderr.contains("has restarted") && began.elapsed() < PATIENCE,
            "{ran:?}"
        );
    }
    assert!(
        began.elapsed() >= Duration::from_secs(3),
        "a lease from before the restart could still be valid"
    );
    while on(&bench, &store, &["doctor", "--ttl", "3s"]).stdout.contains("LH601") {
        assert!(began.elapsed() < PATIENCE, "a node stays in quarantine");
    }
    servers[2].kill();
    assert_eq!(step(&bench, &store, "second"), "first");
    assert!(token(&bench, &store) > before);
}

#[test]
fn no_quorum_is_founded_on_a_store_with_held_names() {
    let (bench, servers) = (Bench::new(), servers(3));
    let holder = hold(&bench, &servers[0].url());
    for args in [&["run", "job", "touch", "never"][..], &["init"]] {
        let ran = on(&bench, &url(&servers, ""), args);
        assert!(ran.code == 78 && ran.stderr.contains("node 1 is in use"), "{ran:?}");
    }
    assert!(!bench.exists("never"));
    std::fs::write(bench.path("end"), "").expect("written");
    assert_eq!(finish_started(holder).code, 0);
    let founder = on(&bench, &url(&servers, ""), &["run", "job", "true"]);
    assert!(founder.code == 0 && founder.stderr.contains("a new quorum was founded"), "{founder:?}");
}

#[test]
fn a_pinned_url_founds_no_second_quorum() {
    let (bench, servers) = (Bench::new(), servers(3));
    let store = init(&bench, &url(&servers, "/0"));
    assert_eq!(init(&bench, &url(&servers, "/0")), store, "the ID is stable");
    init(&bench, &url(&servers, "/2"));
    let _holder = hold(&bench, &store);
    let refused = |store: &str, code: i32, cause: &str| {
        let ran = on(&bench, store, &["run", "--no-wait", "job", "touch", "never"]);
        assert!(ran.code == code && ran.stderr.contains(cause) && !bench.exists("never"), "{cause}: {ran:?}");
    };
    refused(&store.replace("/0?", "/1?"), 69, "all nodes are empty");
    refused(&store.replace("/0?", "/2?"), 78, "not the quorum with the ID");
    refused(&store[..store.len() - 1], 78, "16 hexadecimal digits");
    let after_restart = [(75, "job"), (69, "have lost their data"), (69, "all nodes are empty")];
    for (server, (code, cause)) in servers.iter().zip(after_restart) {
        server.restart(Keep::Nothing).expect("restarted");
        refused(&store, code, cause);
    }
}

#[test]
fn init_prints_no_password() {
    let (bench, servers) = (Bench::new(), servers(3));
    servers
        .iter()
        .for_each(|server| _ = server.must(["ACL", "SETUSER", "app", "on", ">s3cret", "~*", "&*", "+@all"]));
    let ran = on(&bench, &url(&servers, "").replace("//", "//app:s3cret@"), &["init"]);
    assert!(
        ran.code == 0 && ran.stdout.contains("\n?quorum_id=") && !ran.stdout.contains("s3cret"),
        "{ran:?}"
    );
}

/// From three nodes to five on the same servers, while one of them is down.
#[test]
fn a_migration_resizes_a_quorum() {
    let (bench, servers) = (Bench::new(), servers(5));
    let (from, to) = (init(&bench, &url(&servers[..3], "/0")), init(&bench, &url(&servers, "/1")));
    assert_eq!(step(&bench, &from, "first"), "first");
    let before = token(&bench, &from);
    servers[0].kill();
    for action in ["start", "abort", "start", "finish"] {
        let ran = bench.ran(&["migrate", action, "--from", &from, "--to", &to]);
        assert_eq!(ran.code, 0, "{action}: {ran:?}");
    }
    let sealed = on(&bench, &from, &["run", "--no-wait", "job", "touch", "never"]);
    assert!(sealed.code == 78 && !bench.exists("never"), "{sealed:?}");
    assert_eq!(step(&bench, &to, "second"), "first");
    assert!(token(&bench, &to) > before);
}

#[test]
fn a_store_is_not_migrated_to_a_quorum_that_it_is_a_node_of() {
    let (bench, servers) = (Bench::new(), servers(3));
    let from = servers[0].url();
    let before = token(&bench, &from);
    let ran = bench.ran(&["migrate", "prepare", "--from", &from, "--to", &url(&servers, "")]);
    assert!(ran.code == 78 && ran.stderr.contains("same store"), "{ran:?}");
    assert!(token(&bench, &from) > before);
}
