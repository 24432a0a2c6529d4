//! A third party's test keeps passing with the list of skipped cases that an earlier release required.
//!
//! `lists/` has the example backend's list of each release, unchanged.

#[path = "../../examples/dir_backend/backend.rs"]
mod backend;

use super::*;
use crate::Store;

fn dir_store(list: &'static str) -> Factory {
    Arc::new(move || {
        let dir = tempfile::tempdir().expect("a directory");
        let connect = move |context| {
            let opened = backend::DirBackend::open(dir.path(), context).expect("the directory exists");
            async { Ok(opened) }
        };
        Box::new(Store::new("dir", connect).on_context_clock().ignoring(list))
    })
}

/// Runs every trial that a list can affect: the skipped cases, the listed ones, and those that are no case.
fn log_of_a_passing_run(list: &'static str) -> String {
    let factory = dir_store(list);
    let presence = Presence::of(Arc::from(factory()), CONNECT_LIMIT);
    let scratch = leasehold_testkit::Scratch::new();
    let mut arguments =
        Arguments::from_iter(["test", "--logfile", &scratch.join("log").display().to_string()]);
    let unaffected = CASES.iter().filter(|case| presence.skips(case).is_none() && !list.contains(case.name));
    arguments.skip = unaffected.map(|case| case.name.to_owned()).collect();
    let code = table(arguments, factory, None);
    let log = scratch.read("log");
    assert_eq!(code, ExitCode::SUCCESS, "{log}");
    log
}

fn line_of<'a>(log: &'a str, case: &str) -> &'a str {
    log.lines().find(|line| line.contains(case)).unwrap_or_else(|| panic!("no {case} in {log}"))
}

#[test]
fn the_list_of_every_release_passes_and_so_does_none() {
    let lists = [
        include_str!("lists/7bb0046.txt"),
        include_str!("lists/0993979.txt"),
        include_str!("lists/4ac1830.txt"),
        "",
    ];
    for list in lists {
        let log = log_of_a_passing_run(list);
        let line = line_of(&log, "semaphore/limit_is_never_exceeded");
        assert!(line.contains("ignored") && line.contains("no fenced values"), "{line}");
    }
}

#[test]
fn a_listed_case_runs_if_the_store_meets_its_needs() {
    let log = log_of_a_passing_run("mutex/second_holder_is_refused\n");
    assert!(line_of(&log, "mutex/second_holder_is_refused").ends_with("ok"), "{log}");
}
