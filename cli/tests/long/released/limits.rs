//! Semaphores and shared locks: operators' limits, several permits, order, and single readers.

use serde_json::json;

use super::primitives::{end, serves_in_order};
use super::{Client, LABEL};

pub(super) fn check(first: &Client<'_>, second: &Client<'_>, prefix: &str) {
    follows_an_operators_limit(first, second, &format!("{prefix}/throttled"));
    counts_several_permits(first, second, &format!("{prefix}/several"));
    if first.has_queue() {
        serves_in_order(first, second, &["--limit", "1"], &format!("{prefix}/permit-queue"));
    }
    if first.shares_with_other_version() {
        tells_readers_apart(first, second, &format!("{prefix}/readers"));
    }
}

fn follows_an_operators_limit(first: &Client<'_>, second: &Client<'_>, name: &str) {
    let tries = |code, limit| second.exits(code, &["run", "-n", "--limit", limit, name, "true"]);
    let earlier = first.start(&["--limit", "1"], name);
    earlier.token();
    first.ok(&["limit", name, "2"]);
    let shown = second.json(&["limit", name, "--json"]);
    assert_eq!(json!([shown["limit"], shown["is_set"]]), json!([2, true]));
    let later = second.start(&["--limit", "1"], name);
    later.token();
    tries(75, "3");

    // The remaining holder's permit is beyond the new limit, and still counts.
    first.ok(&["limit", name, "1"]);
    end(earlier);
    tries(75, "2");
    end(later);

    second.ok(&["limit", name, "--reset"]);
    assert_eq!(first.json(&["limit", name, "--json"])["is_set"], false);
    first.token(&["--limit", "3", "--permits", "3"], name);
}

fn counts_several_permits(first: &Client<'_>, second: &Client<'_>, name: &str) {
    let holder = first.start(&["--limit", "3", "--permits", "2", "--owner", LABEL], name);
    holder.token();
    let held_by = second.json(&["inspect", name, "-o", "json"])["held_by"].take();
    assert!(held_by[0]["permit_count"] == 2 && held_by[1].is_null(), "{held_by}");
    let listed = second.json(&["list", name, "-o", "json"]);
    let [lowest, further] = [0, 1].map(|at| &listed[at]["holders"][0]);
    assert_eq!([&lowest["label"], &further["label"]], [LABEL; 2], "{listed}");
    assert_eq!(further["meta"]["leasehold.with"], lowest["fingerprint"], "{listed}");
    for (code, permits) in [(75, "2"), (0, "1")] {
        second.exits(code, &["run", "-n", "--limit", "3", "--permits", permits, name, "true"]);
    }
    end(holder);
}

fn tells_readers_apart(first: &Client<'_>, second: &Client<'_>, name: &str) {
    let founder = first.start(&["--shared", "--ttl", "6s", "--owner", "founder"], name);
    let token = founder.token();
    let joiner = second.start(&["--shared", "--ttl", "6s"], name);
    assert_eq!(joiner.token(), token);
    let seen = second.json(&["inspect", name, "-o", "json"]);
    let readers = seen["held_by"].as_array().expect("a list");
    assert!(readers.len() == 2 && readers.iter().all(|reader| reader["mode"] == "shared"), "{seen}");

    let shown = readers.iter().find(|reader| reader["label"] == "founder").expect("the founder is shown");
    let fingerprint = shown["fingerprint"].as_str().expect("text");
    second.ok(&["force-release", name, "--holder", fingerprint, "--reason", "rack 7"]);
    founder.exits(76);

    let writer = first.start(&[], name).refused();
    second.wait_for_waiters(name, 1);
    second.exits(75, &["run", "-n", "--shared", name, "true"]);
    assert!(!writer.has_started(), "a writer beside a reader of {name}");
    end(joiner);
    assert!(end(writer) > token);
}
