//! The commands that messages suggest are safe, and work when they are pasted.

#![cfg(feature = "sqlite")]

use std::io::{BufRead, BufReader};

use leasehold_testkit::Proc;

use crate::common::suggested::{commands, first, paste};
use crate::common::{Bench, field, finish_started};

const HOLD: &str = "echo $LEASEHOLD_OWNER >$0; until [ -e go ]; do sleep 0.05; done";

#[test]
fn any_name_survives_the_shell() {
    let bench = Bench::new();
    for name in ["-n", "--store", "it's $HOME; `id` *", "#1", "~", "a\u{202e}b", "日本"] {
        assert_eq!(bench.ran(&["acquire", "--for", "1h", "--", name]).code, 0, "{name}");
        let refused = bench.ran(&["acquire", "-n", "--for", "1h", "--", name]);
        assert_eq!((refused.code, refused.stderr.lines().count()), (75, 1), "{refused:?}");
        paste(&bench, first(&paste(&bench, first(&refused.stderr)).stdout));
        assert_eq!(bench.ran(&["list", "--json"]).stdout.trim(), "[]", "{name}");
    }
}

#[test]
fn a_skip_says_how_to_run_again_unless_it_is_quiet() {
    let bench = Bench::new();
    let run = |flag: &str| bench.ran(&["run", flag, "--once-for=-v 1", "j", "--", "echo", "ran"]);
    assert_eq!(run("-n").stdout, "ran\n");
    assert_eq!(run("-q").stderr, "");
    let skipped = run("-n");
    assert_eq!((skipped.stdout.as_str(), skipped.stderr.lines().count()), ("", 1), "{skipped:?}");
    let again = first(&skipped.stderr);
    assert_eq!(field(&run("--json").stderr, "next").as_deref(), Some(again));
    assert_eq!(first(&bench.ran(&["inspect", "j"]).stdout), again);
    paste(&bench, again);
    assert_eq!(run("-n").stdout, "ran\n");
}

#[test]
fn revoke_says_at_once_who_does_not_listen_and_still_waits_for_the_job() {
    let bench = Bench::new();
    let holder = bench.start(&["j", "sh", "-c", HOLD, "up"]);
    bench.written("up");
    let revoke = ["revoke", "j", "--within", "10m", "--reason=-it hangs"];
    let mut asker = Proc::spawn(bench.program().args(revoke)).expect("it starts");
    let mut lines = BufReader::new(asker.child_mut().stderr.take().expect("piped")).lines();
    let said = lines.next().expect("a line").expect("text");
    let safe =
        format!("leasehold revoke j --force --within 0 --token {} --reason='-it hangs'", bench.token("j"));
    assert!(said.contains("not listening") && first(&said).starts_with(&safe), "{said}");
    std::fs::write(bench.path("go"), "").expect("written");
    assert_eq!([holder, asker].map(|proc| finish_started(proc).code), [0, 0]);
}

#[test]
fn a_suggestion_ends_only_the_holder_that_it_names() {
    for mode in ["--shared", "--limit=2"] {
        let bench = Bench::new();
        let holders = ["old", "young"].map(|file| {
            let holder = bench.start(&[mode, "j", "sh", "-c", HOLD, file]);
            (holder, bench.written(file))
        });
        paste(&bench, first(&bench.ran(&["inspect", "j"]).stdout));
        let seen = bench.ran(&["inspect", "j"]).stdout;
        assert_eq!(
            holders.each_ref().map(|(_, fingerprint)| seen.contains(fingerprint)),
            [false, true],
            "{seen}"
        );
    }
}

#[test]
fn a_fingerprint_is_printed_as_an_argument_and_accepted_in_both_forms() {
    let bench = Bench::new();
    for mark in ["", "'#'"] {
        assert_eq!(bench.ran(&["acquire", "j", "--for", "1h", "--history", "auto"]).code, 0);
        let (card, history) = (bench.ran(&["inspect", "j"]).stdout, bench.ran(&["history", "j"]).stdout);
        let holder = card.lines().find_map(|line| line.strip_prefix("holder    ")).expect("a holder");
        assert!(history.split_whitespace().any(|cell| cell == holder), "{history}");
        paste(
            &bench,
            &format!("leasehold force-release j --store {} --reason x --holder {mark}{holder}", bench.url()),
        );
        bench.assert_free("j");
    }
}

#[test]
fn a_cause_claims_only_what_is_known() {
    let bench = Bench::new();
    let seen = |options: &[&str], name| {
        let _holder = bench.start(&[options, &[name, "sh", "-c", HOLD, name]].concat());
        bench.written(name);
        [bench.ran(&["inspect", name]).stdout, bench.ran(&["inspect", name, "--json"]).stdout]
    };
    let [plain, marked] = seen(&[], "plain");
    assert!(plain.contains("without an overlap") && marked.contains("leasehold.ttl"), "{plain}{marked}");
    let [deaf, _] = seen(&["--on-lost", "warn"], "deaf");
    assert!(deaf.contains("stop its process first") && !deaf.contains("without an overlap"), "{deaf}");
    // Without its TTL, no missing renewal is inferred.
    let [_, limited] = seen(&["--max-hold", "1h"], "limited");
    assert!(!limited.contains("leasehold.ttl"), "{limited}");
    let [permits, _] = seen(&["--limit", "3", "--permits", "2"], "permits");
    assert!(permits.contains("2 of 3 permits are taken") && !permits.contains("another name"), "{permits}");
}

#[test]
fn a_forced_freeze_can_still_be_lifted() {
    let bench = Bench::new();
    assert_eq!(bench.ran(&["acquire", "j", "--for", "72h"]).code, 0);
    let forced = bench.ran(&["revoke", "j", "--force", "--within", "0", "--reason", "x"]);
    assert!(bench.ran(&["inspect", "j"]).stdout.contains("is kept for"), "{forced:?}");
    paste(&bench, first(&forced.stdout));
    bench.assert_free("j");
}

#[test]
fn without_a_cause_inspect_gives_no_all_clear_and_suggests_doctor() {
    let bench = Bench::new();
    let seen = bench.ran(&["inspect", "j"]).stdout;
    assert!(seen.contains("may be unable to write"), "{seen}");
    let doctor = format!("leasehold doctor --store {}", bench.url());
    assert_eq!(commands(&seen).last(), Some(&doctor.as_str()), "{seen}");
}
