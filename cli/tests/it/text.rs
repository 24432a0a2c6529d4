//! Users' text stays text in tables, metric labels and the timeline.

#![cfg(feature = "sqlite")]

use crate::common::{Bench, finish};

const LEASEHOLD: &str = env!("CARGO_BIN_EXE_leasehold");

#[test]
fn no_output_contains_an_escape_sequence_or_a_bidi_override() {
    let bench = Bench::new();
    let job = r#"export LEASEHOLD_HISTORY=auto
        $0 fence j --replace "$1"; $0 fence j --token 4 --replace "$1"
        for command in list 'list -o json' 'inspect j' top 'history j' timeline 'run -n j true'; do $0 $command; done"#;
    let flags = ["run", "--history", "auto", "--owner", "a\u{202e}b"];
    let ran = bench.ran(&[&flags[..], &["j", "--", "sh", "-c", job, LEASEHOLD, "f\x1b[31m"]].concat());
    for output in [&ran.stdout, &ran.stderr] {
        assert!(!output.contains(['\x1b', '\u{202e}']), "{output:?}");
        assert!(output.contains(r"a\u202eb") && output.contains(r"f\u001b[31m"), "{output}");
    }
}

#[test]
fn metric_labels_keep_their_backslashes_and_appear_once() {
    let bench = Bench::new();
    let run =
        |args: &[&str]| bench.ran(&[&["run", "--metrics-textfile", "m.prom"], args, &["true"]].concat());
    assert_eq!(run(&["--metrics-label", r#"u=\\srv\"x"#, "--metrics-election", r"\\j"]).code, 0);
    let page = bench.written("m.prom");
    assert!(page.contains(r#"u="\\\\srv\\\"x""#) && page.contains(r#"election="\\\\j""#), "{page}");
    for label in ["le=1", "backend=x", "outcome=x"] {
        assert_eq!(run(&["--metrics-label", label, "j"]).code, 64, "{label}");
    }
    assert_eq!(run(&["--metrics-label", "a-b=1", "--metrics-label", "a.b=2", "j"]).code, 64);
}

#[test]
fn a_metric_label_that_would_be_dropped_is_refused() {
    let bench = Bench::new();
    let run = |args: &[&str]| {
        bench.ran(&[&["run", "--metrics-textfile", "m.prom"], args, &["j", "echo", "ran"]].concat())
    };
    for label in ["backend=x", "site=eu", "outcome=x", "election=x"] {
        let ran = run(&["--metrics-election", "--metrics-label", label]);
        assert!(ran.code == 64 && ran.stdout.is_empty() && ran.stderr.contains("another key"), "{ran:?}");
    }
    assert_eq!(run(&["--metrics-label", "election=x", "--metrics-label", "version=v7"]).stdout, "ran\n");
    let page = bench.written("m.prom");
    let acquires = page.lines().find(|line| line.starts_with("leasehold_acquire_total{")).expect("a series");
    assert!(acquires.contains(r#"election="x""#) && acquires.contains(r#"version="v7""#), "{acquires}");
}

#[test]
fn a_history_without_any_record_is_an_error() {
    let bench = Bench::new();
    assert_eq!(bench.ran(&["run", "--history", "log", "j", "true"]).code, 0);
    let log = bench.written("log");
    let utf16: Vec<u8> = log.encode_utf16().flat_map(u16::to_le_bytes).collect();
    std::fs::write(bench.path("utf16"), utf16).expect("written");
    for command in [&["history", "j"][..], &["timeline"]] {
        let ran = bench.ran(&[command, &["-f", "utf16"]].concat());
        assert!(ran.code == 78 && ran.stdout.is_empty() && ran.stderr.contains("UTF-8"), "{ran:?}");
    }
    std::fs::write(bench.path("torn"), format!("{log}\n{{\"unix_ms\":")).expect("written");
    assert_eq!(bench.ran(&["history", "other", "-f", "torn"]).code, 0);
}

#[test]
fn long_names_have_distinct_labels_in_the_timeline() {
    let bench = Bench::new();
    let names = ["jobs/billing/export-eu", "jobs/billing/export-us"];
    for name in names {
        assert_eq!(finish(bench.program().args(["run", "--history", "auto", name, "true"])).code, 0);
    }
    let svg = bench.ran(&["timeline"]).stdout;
    assert!(names.iter().all(|name| svg.contains(&format!(">{name}<title>"))), "{svg}");
}
