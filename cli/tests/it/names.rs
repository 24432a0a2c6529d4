//! Names that are almost certainly mistakes are not acquired, but those that a store has can be freed and moved.

#![cfg(feature = "sqlite")]

use crate::common::Bench;

const MISTAKES: [&str; 3] = ["redis://u:hunter2@h", "j ", "\u{a0}j"];

#[test]
fn a_mistaken_name_is_refused_without_its_password() {
    let bench = Bench::new();
    for name in MISTAKES {
        for args in [
            &["run", "-q", name, "--", "true"][..],
            &["run", "--json", "--shared", name, "--", "true"],
            &["elect", name, "--", "true"],
            &["acquire", name, "--for", "1m"],
        ] {
            let ran = bench.ran(args);
            assert!(ran.code == 64 && ran.stderr.contains("a lease name must not"), "{args:?}: {ran:?}");
            assert!(!ran.stderr.contains("hunter2") && !bench.exists("leases.db"), "{args:?}: {ran:?}");
        }
    }
}

/// Stores a detached lease under each of [`MISTAKES`], and returns their tokens.
fn store_mistakes(bench: &Bench, url: &str) -> [String; 3] {
    let acquire = |name| succeed(bench, &["--store", url, "acquire", name, "--for", "1h"]).trim().to_owned();
    let tokens = ["a", "b", "c"].map(acquire);
    bench.alter(
        "UPDATE leasehold_leases SET name = CASE name
             WHEN 'a' THEN 'redis://u:hunter2@h' WHEN 'b' THEN 'j ' WHEN 'c' THEN char(160) || 'j' ELSE name END",
    );
    tokens
}

#[track_caller]
fn succeed(bench: &Bench, args: &[&str]) -> String {
    let ran = bench.ran(args);
    assert_eq!(ran.code, 0, "{args:?}: {ran:?}");
    ran.stdout
}

#[test]
fn a_stored_mistake_can_be_inspected_and_freed() {
    let bench = Bench::new();
    let [a, b, c] = store_mistakes(&bench, &bench.url());
    let [url, trailing, leading] = MISTAKES;
    assert_eq!(bench.token(url), a);
    succeed(&bench, &["check", trailing, "--token", &b]);
    succeed(&bench, &["release", url, "--token", &a]);
    succeed(&bench, &["force-release", trailing, "--token", &b, "--reason", "typo"]);
    succeed(
        &bench,
        &["revoke", leading, "--force", "--within=0", "--keep-for=0", "--token", &c, "--reason=typo"],
    );
    for name in MISTAKES {
        succeed(&bench, &["reset-periods", name]);
    }
    succeed(&bench, &["gc"]);
    assert_eq!(succeed(&bench, &["list", "--json"]).trim(), "[]");
}

#[test]
fn a_stored_mistake_is_migrated() {
    let bench = Bench::new();
    bench.assert_free("used");
    let target = format!("sqlite://{}", bench.path("target.db"));
    let prepared = succeed(&bench, &["migrate", "prepare", "--from", &bench.url(), "--to", &target]);
    let url = prepared.split_whitespace().find(|word| word.contains("migrate:?")).expect("the URL");
    let url = url[url.find("migrate:?").expect("found")..].trim_end_matches('\'');
    let tokens = store_mistakes(&bench, url);
    succeed(&bench, &["--store", url, "migrate", "start"]);
    succeed(&bench, &["--store", url, "migrate", "finish"]);
    for (name, token) in MISTAKES.into_iter().zip(tokens) {
        succeed(&bench, &["--store", &target, "release", name, "--token", &token]);
    }
}
