//! Retries of cases and of single calls. Each one is recorded for the report.
//!
//! A case is retried only after a timing failure while this process stalled. A lease of one second is rightly lost
//! when its process does not run for a second. Such a try proves nothing, so the case is run again and reported as
//! flaky if it then passes. Retries are bounded per case and per run.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use crate::FailureKind;
use crate::limited::Stop;

/// How often the probe thread wakes.
const PROBE_EVERY: Duration = Duration::from_millis(2);
/// A longer stall can make a lease of one second late: a twentieth of it, and more than scheduling takes on a machine
/// that is merely busy.
const STALL_MAX: Duration = Duration::from_millis(50);
/// Tries of one case.
const TRIES_MAX: u32 = 4;
/// Retries of all cases of one run together: about a tenth of the table.
const RETRIES_MAX: usize = 12;

/// Runs `body`, and measures the longest stall of this process meanwhile.
fn probed<T>(body: impl FnOnce() -> T) -> (T, Duration) {
    struct SetOnDrop<'a>(&'a AtomicBool);
    impl Drop for SetOnDrop<'_> {
        fn drop(&mut self) {
            self.0.store(true, Ordering::Relaxed);
        }
    }
    let done = AtomicBool::new(false);
    let mut last = Instant::now();
    std::thread::scope(|scope| {
        let done = &done;
        let probe = std::thread::Builder::new().name("stall probe".into()).spawn_scoped(scope, move || {
            let mut longest = Duration::ZERO;
            loop {
                std::thread::sleep(PROBE_EVERY);
                let before = std::mem::replace(&mut last, Instant::now());
                longest = longest.max((last - before).saturating_sub(PROBE_EVERY));
                if done.load(Ordering::Relaxed) {
                    return longest;
                }
            }
        });
        let ending = SetOnDrop(done);
        let result = body();
        drop(ending);
        // Without the thread no stall is seen, and nothing is retried.
        (result, probe.ok().and_then(|probe| probe.join().ok()).unwrap_or_default())
    })
}

/// The calls that one try of a case has repeated after an error. Clones share all state.
#[derive(Clone, Debug, Default)]
pub(crate) struct CallRetries(Arc<Mutex<Vec<String>>>);

impl CallRetries {
    /// Records that the call which failed with `error` is about to be repeated.
    pub(crate) fn note(&self, error: &dyn std::fmt::Display) {
        self.0
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .push(format!("a call was repeated after: {error}"));
    }

    pub(crate) fn take(&self) -> Vec<String> {
        std::mem::take(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

/// The retries of the cases of one run.
#[derive(Debug, Default)]
pub(crate) struct Retries {
    used: AtomicUsize,
    flaky: Mutex<Vec<(&'static str, String)>>,
    /// The failed tries that another one followed, by case.
    repeated: Mutex<Vec<(&'static str, String)>>,
}

impl Retries {
    /// Runs a case. If it passes only on a retry, returns why its first try failed, in one line.
    pub(crate) fn run(
        &self,
        name: &'static str,
        mut run: impl FnMut() -> Result<(), Stop>,
    ) -> Result<Option<String>, Stop> {
        self.run_measured(name, || probed(&mut run))
    }

    fn run_measured(
        &self,
        name: &'static str,
        mut run: impl FnMut() -> (Result<(), Stop>, Duration),
    ) -> Result<Option<String>, Stop> {
        let (mut tries, mut first) = (0, None);
        while let (Err(stop), stall) = run() {
            tries += 1;
            // The history of a case that hangs cannot be checked, so it may hide a safety failure.
            if stop.kind != FailureKind::Timing || stop.hung || stall <= STALL_MAX {
                return Err(stop);
            }
            let stalled = format!("this process stalled for {stall:.0?}");
            if tries == TRIES_MAX || self.used.fetch_add(1, Ordering::Relaxed) >= RETRIES_MAX {
                return Err(Stop { why: format!("{}\n{stalled}, and no retry is left", stop.why), ..stop });
            }
            let why = format!("{}; {stalled}", stop.why.lines().next().unwrap_or_default());
            let retry = (name, format!("the case was repeated after: {why}"));
            self.repeated.lock().unwrap_or_else(PoisonError::into_inner).push(retry);
            first.get_or_insert(why);
        }
        self.flaky
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .extend(first.clone().map(|why| (name, why)));
        Ok(first)
    }

    /// Removes and returns the recorded retries of a case, whether or not it passed in the end.
    pub(crate) fn take(&self, name: &str) -> Vec<String> {
        let mut repeated = self.repeated.lock().unwrap_or_else(PoisonError::into_inner);
        repeated.extract_if(.., |(case, _)| *case == name).map(|(_, why)| why).collect()
    }

    /// The cases that passed only on a retry, and why.
    pub(crate) fn flaky(&self) -> Vec<(&'static str, String)> {
        let mut flaky = self.flaky.lock().unwrap_or_else(PoisonError::into_inner).clone();
        flaky.sort_unstable();
        flaky
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STALL: Duration = Duration::from_millis(80);

    fn timing() -> Stop {
        Stop { kind: FailureKind::Timing, ..Stop::failed("late\nits history") }
    }

    /// The result and the number of tries of a case that fails as `stops` says, and then passes.
    fn tried(retries: &Retries, stops: &[Stop], stall: Duration) -> (Result<Option<String>, Stop>, usize) {
        let mut tries = 0;
        let result = retries.run_measured("a/case", || {
            tries += 1;
            (stops.get(tries - 1).cloned().map_or(Ok(()), Err), stall)
        });
        (result, tries)
    }

    #[test]
    fn only_a_timing_failure_during_a_stall_is_retried() {
        let retries = Retries::default();
        let (safety, hung) = (Stop::failed("two holders"), Stop { hung: true, ..timing() });
        let unavailable = Stop { kind: FailureKind::Availability, ..timing() };
        for (stop, stall) in
            [(safety.clone(), STALL), (unavailable, STALL), (hung, STALL), (timing(), STALL_MAX)]
        {
            assert_eq!(tried(&retries, std::slice::from_ref(&stop), stall), (Err(stop), 1));
        }
        assert_eq!(tried(&retries, &[timing(), safety.clone()], STALL), (Err(safety), 2));
        assert_eq!(tried(&retries, &[], STALL), (Ok(None), 1));
        assert_eq!(retries.flaky(), []);
        let why = "late; this process stalled for 80ms".to_owned();
        assert_eq!(tried(&retries, &[timing(), timing()], STALL), (Ok(Some(why.clone())), 3));
        assert_eq!(retries.flaky(), [("a/case", why)]);
        assert_eq!(retries.take("a/case").len(), 3, "one before the safety failure, and two before the pass");
    }

    #[test]
    fn retries_are_bounded_per_case_and_per_run() {
        let (result, tries) = tried(&Retries::default(), &vec![timing(); 9], STALL);
        assert!(result.is_err_and(|stop| stop.why.ends_with("no retry is left")) && tries == 4, "{tries}");
        let retries = Retries::default();
        for _ in 0..RETRIES_MAX {
            assert!(tried(&retries, &[timing()], STALL).0.is_ok());
        }
        assert!(matches!(tried(&retries, &[timing()], STALL), (Err(_), 1)));
    }
}
