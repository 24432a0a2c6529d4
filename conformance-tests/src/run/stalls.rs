//! What a stall of the process excuses, in both runners: the table of `conformance_main!`, and [`Suite`].
//!
//! Each fault is injected in the first try only, so that a retry would pass.

use std::process::Command;
use std::sync::atomic::AtomicBool;

use leasehold_core::{MemoryBackend, Watchdog};
use leasehold_testkit::own_process;

use super::*;
use crate::{Store, Suite};

/// Stops this whole process for a moment.
fn stall() {
    let script = "kill -STOP $PPID; sleep 0.2; kill -CONT $PPID";
    assert!(Command::new("sh").args(["-c", script]).status().expect("a shell").success());
}

/// A store that, in its first try, gives the second client a store of its own if `splits`: it grants names twice.
fn store(splits: bool, stalls: bool) -> Factory {
    let watchdog = Watchdog::start().expect("threads");
    let (memory, is_first) = (MemoryBackend::new(watchdog.context()), Arc::new(AtomicBool::new(true)));
    Arc::new(move || {
        let (_alive, memory, is_first, clients) =
            (&watchdog, memory.clone(), Arc::clone(&is_first), AtomicU32::new(0));
        Box::new(Store::new("test", move |context| {
            let strikes =
                clients.fetch_add(1, Ordering::Relaxed) == 1 && is_first.swap(false, Ordering::Relaxed);
            if strikes && stalls {
                stall();
            }
            let client =
                if strikes && splits { MemoryBackend::new(context) } else { memory.shared_with(context) };
            async { Ok(client) }
        }))
    })
}

/// Why the case failed, or why it was flaky, in each runner.
fn results(case: &'static Case, store: impl Fn() -> Factory) -> [Result<Option<String>, String>; 2] {
    let factory = store();
    let presence = Presence::of(Arc::from(factory()), CONNECT_LIMIT);
    let run = Run::new(factory, presence, Limits::default());
    let table = run.outcome(case).map(|_| run.retries.flaky().pop().map(|(_, why)| why));
    let said = report::text(&run.presence, &run.rows());
    let is_flaky = matches!(table, Ok(Some(_)));
    assert_eq!(said.contains(&format!("\nFLAKY test/{}: timing failure", case.name)), is_flaky, "{said}");
    assert_eq!(said.contains("the case was repeated after: timing failure"), is_flaky, "{said}");
    assert_eq!(report::json("test", &run.rows()).contains(r#""event":"flaky""#), is_flaky);

    let (factory, mut rows) = (store(), Vec::new());
    let suite = Suite::new(move || factory()).expect("it connects");
    suite.run(&[case], 1, &AtomicBool::new(false), |row| rows.push(row));
    let row = rows.pop().expect("a row");
    let suite = match row.outcome {
        Outcome::Failed(why) => {
            assert!(why.starts_with(row.failure.map(FailureKind::word).expect("a type")), "{why}");
            Err(why)
        }
        _ => Ok(row.flaky),
    };
    [table, suite]
}

fn assert_safety_failure(results: [Result<Option<String>, String>; 2], words: &str) {
    for result in results {
        let why = result.expect_err("a safety failure is never retried");
        assert!(why.starts_with("safety failure") && why.contains(words), "{why}");
    }
}

#[test]
fn a_double_grant_fails_with_and_without_a_stall() {
    own_process!();
    let case = Suite::chosen("mutex/second_holder_is_refused")[0];
    for stalls in [false, true] {
        assert_safety_failure(results(case, || store(true, stalls)), "granted beside a holder");
    }
}

#[test]
fn a_timing_failure_does_not_hide_a_double_grant_in_the_history() {
    own_process!();
    static CASE: Case = Case {
        name: "test/late",
        needs: &[],
        proven_by: &[],
        run: |bench| {
            Box::pin(async move {
                let ((a, b), name) = (bench.pair().await?, bench.name());
                a.grant(&name, a.long_ttl()).await?;
                b.is_free(&name).await?.map_or(Ok(()), |_| Err(Failed::timing("late")))
            })
        },
    };
    assert_safety_failure(results(&CASE, || store(true, true)), "late; the history of this case breaks H");
}

#[test]
fn a_second_grant_after_the_first_expired_in_a_stall_is_retried_and_flaky() {
    own_process!();
    static STALLS: AtomicBool = AtomicBool::new(false);
    static CASE: Case = Case {
        name: "test/expires",
        needs: &[],
        proven_by: &[],
        run: |bench| {
            Box::pin(async move {
                let ((a, b), name) = (bench.pair().await?, bench.name());
                let stalls = STALLS.swap(false, Ordering::Relaxed);
                a.grant(&name, if stalls { Duration::from_millis(150) } else { a.long_ttl() }).await?;
                if stalls {
                    stall();
                }
                b.refused(&name, b.ttl()).await.map(drop)
            })
        },
    };
    let store = || {
        STALLS.store(true, Ordering::Relaxed);
        store(false, false)
    };
    for result in results(&CASE, store) {
        let why = result.expect("the retry passes").expect("flaky");
        assert!(why.contains("the previous grant had expired") && why.contains("stalled for"), "{why}");
    }
}
