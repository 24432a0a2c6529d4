//! What the test runner reports about a backend that fails one case and skips others.

use leasehold_core::{Declared, MemoryBackend};
use leasehold_testkit::Scratch;

use super::*;
use crate::{Store, Suite};

const FAILS: &str = "mutex/second_holder_is_refused";
const PASSES: &str = "fence/purge_keeps_the_mark";
const SKIPPED: &str = "release/kept_name_stays_taken";

/// Each client gets its own store, so names are granted twice. It does not declare `keep_for`.
fn split_store() -> Factory {
    let profile = || MemoryBackend::PROFILE.with_keep_for(Declared::No);
    Arc::new(move || {
        let connect = move |context| async move { Ok(MemoryBackend::declaring(profile(), context)) };
        Box::new(Store::new("split", connect).on_context_clock())
    })
}

fn run_of(names: &[&str]) -> Run {
    let factory = split_store();
    let presence = Presence::of(Arc::from(factory()), CONNECT_LIMIT);
    let run = Run::new(factory, presence, Limits::default());
    for name in names {
        let _ = run.outcome(Suite::chosen(name)[0]);
    }
    run
}

#[test]
fn a_failure_gives_the_expectation_the_result_the_rule_and_the_name() {
    let Outcome::Failed(why) = run_of(&[FAILS]).rows().remove(0).outcome else { panic!("{FAILS} passed") };
    let lines: Vec<&str> = why.lines().collect();
    assert!(lines[0].starts_with("safety failure"), "{why}");
    assert!(lines[0].contains("expected a refusal, but the name was granted"), "{why}");
    assert_eq!(lines[1], "  rule: While a grant is unexpired, every other owner is refused the name.");
    assert!(lines[2].starts_with("  name: \"conformance-") && lines[2].contains(FAILS), "{why}");
}

#[test]
fn the_summary_separates_failures_from_skips_and_lists_capabilities() {
    let run = run_of(&[FAILS, PASSES, SKIPPED]);
    let text = report::text(&run.presence, &run.rows());
    for expected in [
        "\n  failed         exclusive leases (1 of ",
        "\n  tested         fenced values (1 of ",
        "\n  declared only  waiting (none of its cases ran)\n",
        "\n  declared only  network faults (no proxy in between: ",
        "\n  declared only  durability (",
        "\n  declared only  atomicity (no client can be stalled: ",
        "\n  declared only  sealing and migration (",
        "\n  absent         audit log\n",
        "\n  absent         minimum hold\n",
        "\n1 of 3 cases skipped:\n    1  keep_for is not declared\n",
        "\n1 of 2 cases failed:\n  safety  mutex/second_holder_is_refused\n",
    ] {
        assert!(text.contains(expected), "no {expected:?} in\n{text}");
    }
}

fn run_with_junit(filter: &str, junit: &Path) -> ExitCode {
    let scratch = Scratch::new();
    let log = scratch.join("log").display().to_string();
    table(Arguments::from_iter(["test", "--logfile", &log, filter]), split_store(), Some(junit))
}

#[test]
fn junit_goes_to_a_file_or_into_a_directory() {
    let scratch = Scratch::new();
    for (path, file) in [(scratch.join("report.xml"), "report.xml"), (scratch.path().to_owned(), "split.xml")]
    {
        assert_ne!(run_with_junit(FAILS, &path), ExitCode::SUCCESS);
        let xml = scratch.read(file);
        let document = roxmltree::Document::parse(&xml).expect("well-formed XML");
        let cases: Vec<_> = document.descendants().filter(|node| node.has_tag_name("testcase")).collect();
        assert_eq!(cases.iter().map(|case| case.attribute("name")).collect::<Vec<_>>(), [Some(FAILS)]);
        assert_eq!(cases[0].first_child().and_then(|failure| failure.attribute("type")), Some("safety"));
    }
}

#[test]
fn a_junit_report_that_cannot_be_written_fails_the_run() {
    let scratch = Scratch::new();
    assert_eq!(run_with_junit(PASSES, &scratch.join("report.xml")), ExitCode::SUCCESS);
    assert_ne!(run_with_junit(PASSES, &scratch.join("missing/report.xml")), ExitCode::SUCCESS);
}
