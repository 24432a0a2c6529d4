//! No case reports a timeout of a correct backend as a safety failure.
//!
//! Each case runs in virtual time, once for each of its first calls, with a timeout of that call.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use leasehold_conformance::{CASES, Case, Factory, Limits, run_case};
use leasehold_core::Watchdog;

use crate::polling::{Setup, Step};

/// Later calls mostly repeat a loop.
const CALLS: usize = 20;
/// Runs of one case at a time.
const AT_ONCE: usize = 4;
/// Cases of hundreds of calls, which are too slow to run once per call.
const LONG: &[&str] = &[
    "mutex/racing_tasks_are_inside_one_by_one",
    "renew/nothing_is_renewed_after_its_release",
    "cancel/dropped_at_every_poll_leaves_nothing",
    "fault/first_look_after_a_pause_fails",
    "model/random_calls_agree_with_the_model",
    "model/readers_agree_with_the_model",
    "model/permits_agree_with_the_model",
    "history/contention_under_faults_breaks_no_property",
];

/// A backend whose call number `k` times out, and its count of calls.
fn timing_out(k: usize) -> (Factory, Arc<AtomicUsize>) {
    let calls = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&calls);
    let before = move |_: &str, _: &str| match counted.fetch_add(1, Ordering::Relaxed) == k {
        true => Step::TimeOut,
        false => Step::Pass,
    };
    (Setup { is_virtual: true, ..Setup::with(before) }.factory(), calls)
}

/// The first line of each failure of `case`, with the number of the call that timed out.
fn failures(case: &'static Case) -> Vec<(usize, String)> {
    let ((control, calls), started) = (timing_out(usize::MAX), Instant::now());
    assert_eq!(run_case(case, &control, Limits::default()), Ok(()), "{}", case.name);
    // A client that pauses before a retry hangs if its case does not advance virtual time.
    let limits =
        Limits { case: started.elapsed() * 8 + Duration::from_secs(1), patience: Duration::from_millis(200) };
    let ks: Vec<usize> = (0..calls.load(Ordering::Relaxed).min(CALLS)).collect();
    let mut failures = Vec::new();
    for ks in ks.chunks(AT_ONCE) {
        let start = |&k: &usize| (k, std::thread::spawn(move || run_case(case, &timing_out(k).0, limits)));
        for (k, run) in ks.iter().map(start).collect::<Vec<_>>() {
            let why = run.join().expect("no panic").err();
            failures.extend(why.map(|why| (k, why.lines().next().unwrap_or_default().to_owned())));
        }
    }
    failures
}

async fn sweep(areas: impl Fn(&str) -> bool) {
    let (harness, watchdog) = (timing_out(usize::MAX).0(), Watchdog::start().expect("threads"));
    let backend = harness.connect(watchdog.context()).await.expect("it connects");
    let applies = |case: &&Case| case.needs.iter().all(|need| need.met(&*harness, &*backend).is_ok());
    let (mut safety, mut timing) = (String::new(), 0);
    for case in CASES.iter().filter(applies).filter(|case| areas(case.name) && !LONG.contains(&case.name)) {
        for (k, why) in failures(case) {
            match why.starts_with("timing failure") || why.starts_with("still running") {
                true => timing += 1,
                false => safety += &format!("{}, call {k}: {why}\n", case.name),
            }
        }
    }
    assert!(safety.is_empty(), "{safety}");
    assert!(timing > 20, "only {timing} timeouts failed a case");
}

/// The areas that use the client's recipes, which ignore some errors.
fn is_recipe(case: &str) -> bool {
    ["lock/", "semaphore/", "shared/", "admin/"].iter().any(|area| case.starts_with(area))
}

#[tokio::test]
async fn in_the_recipes() {
    sweep(is_recipe).await;
}

#[tokio::test]
async fn in_the_other_areas() {
    sweep(|case| !is_recipe(case)).await;
}
