//! `acquire`, `check` and `release` of one version, beside the other's `run` and detached leases.

use std::process::Stdio;

use leasehold_testkit::{Proc, eventually};

use super::{Client, SOON, finish_started};
use crate::common::field;

pub(super) fn check(first: &Client<'_>, second: &Client<'_>, prefix: &str) {
    takes_turns_with_a_run(first, second, &format!("{prefix}-pipeline"));
    is_shared(first, second, &format!("{prefix}/detached"));
}

fn takes_turns_with_a_run(runner: &Client<'_>, pipeline: &Client<'_>, name: &str) {
    let by_token =
        |code, command, token: u64| pipeline.exits(code, &[command, name, "--token", &token.to_string()]);
    let first: u64 = pipeline.ok(&["acquire", name, "--for", "10m"]).stdout.trim().parse().expect("a token");
    for mode in ["-x", "--shared"] {
        runner.exits(75, &["run", "-n", mode, name, "true"]);
    }
    let run = runner.start(&[], name).refused();
    by_token(0, "check", first);
    assert!(!run.has_started(), "a run beside a detached lease");
    by_token(0, "release", first);
    let running = run.token();

    // Neither the former token nor the run's own ends the run.
    by_token(76, "check", first);
    by_token(76, "release", first);
    by_token(64, "release", running);
    pipeline.exits(75, &["acquire", "-n", name, "--for", "10m"]);
    let log = format!("{name}.events");
    let events = std::fs::File::create(pipeline.bench.path(&log)).expect("a file");
    let mut acquire = pipeline.command(&["acquire", name, "--for", "10m", "--json"]);
    let waiter = Proc::spawn(acquire.stdout(Stdio::piped()).stderr(events)).expect("it starts");
    eventually(SOON, "it waits", || pipeline.bench.written(&log).contains("\"waiting\"").then_some(()));
    by_token(0, "check", running);
    run.end();

    let granted = finish_started(waiter);
    let second = field(&granted.stdout, "token").and_then(|token| token.parse().ok());
    let second: u64 = second.unwrap_or_else(|| panic!("{granted:?}"));
    by_token(0, "release", second);
    assert!(first < running && running < second && second < runner.token(&[], name));
}

/// `second` respects, checks and ends the lease that `first` has acquired.
fn is_shared(first: &Client<'_>, second: &Client<'_>, name: &str) {
    let acquired = first.ok(&["acquire", name, "--for", "10m"]);
    let token = acquired.stdout.trim();
    second.exits(75, &["acquire", "-n", name, "--for", "10m"]);
    second.ok(&["check", name, "--token", token]);
    second.ok(&["release", name, "--token", token]);
    first.exits(76, &["check", name, "--token", token]);
    assert!(first.token(&[], name) > token.parse().expect("a token"));
}
