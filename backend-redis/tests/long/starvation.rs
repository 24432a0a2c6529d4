//! How long a waiter waits behind a fast re-acquirer. Load hides starvation, so this runs alone, in the part `speed`.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use leasehold_core::{Attempt, LeaseBackend};
use leasehold_testkit::proxy::Direction;

use crate::support::*;

/// A process that takes a name and gives it back in a loop lets another one have it that waits: one that is near, and
/// one whose link is so slow that it is never first. On a quiet machine both are in step, so that without room for the
/// other each notification comes just too late. The bound is twelve times the worst that was seen on two busy cores.
#[test]
#[ignore = "needs a quiet machine: cargo xtask test speed"]
fn a_waiter_does_not_starve_behind_a_fast_reacquirer() {
    const TRIALS: usize = 30;
    const BOUND: Duration = Duration::from_secs(2);
    // A grant may have been counted just after the waiter joined the queue.
    const PASSES_MAX: usize = 1;
    let runtime = || tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let own = runtime();
    let fixture = own.block_on(Fixture::new());
    for (link, hold) in [(0, 0), (0, 300), (0, 2_000), (2_000, 0), (4_000, 10_000)] {
        let (link, hold) = (Duration::from_micros(link), Duration::from_micros(hold));
        fixture.proxy.latency(Direction::ToClient, link, Duration::ZERO);
        fixture.proxy.latency(Direction::ToServer, link, Duration::ZERO);
        let (stop, grants) = (AtomicBool::new(false), AtomicUsize::new(0));
        let (mut waits, mut passes) = std::thread::scope(|scope| {
            scope.spawn(|| {
                runtime().block_on(async {
                    let greedy = fixture.rival().await;
                    while !stop.load(Ordering::SeqCst) {
                        if let Attempt::Granted(held) = attempt(&greedy, &request("n", TTL)).await {
                            grants.fetch_add(1, Ordering::SeqCst);
                            // The time that a thread works: no timer's whole milliseconds.
                            std::thread::sleep(hold);
                            release(&greedy, &held).await;
                        }
                    }
                });
            });
            let stopped = Stop(&stop);
            let waits = own.block_on(wait_in_turn(&fixture, &grants, TRIALS, BOUND));
            drop(stopped);
            waits
        });
        waits.sort();
        let (median, worst, grants) = (waits[TRIALS / 2], waits[TRIALS - 1], grants.load(Ordering::SeqCst));
        println!(
            "link {link:?}, hold {hold:?}: median {median:?}, worst {worst:?}; the other was granted {grants} times"
        );
        assert!(grants >= TRIALS, "the danger was there: {grants}");
        // Luck alone often keeps the bound in time. Shorter holds are not counted: many fit into one attempt.
        if hold > link * 2 + Duration::from_millis(1) {
            passes.sort();
            println!("passed by: {passes:?}");
            assert!(passes[TRIALS / 2] <= PASSES_MAX, "the waiter is granted by luck alone");
        }
    }
}

/// Ends the other thread when a test fails, too.
struct Stop<'a>(&'a AtomicBool);

impl Drop for Stop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::SeqCst);
    }
}

/// How long it took to be granted, again and again, as a client waits; and how many grants passed it by.
async fn wait_in_turn(
    fixture: &Fixture,
    grants: &AtomicUsize,
    trials: usize,
    bound: Duration,
) -> (Vec<Duration>, Vec<usize>) {
    let (mut waits, mut passes) = (Vec::new(), Vec::new());
    for _ in 0..trials {
        let passed = grants.load(Ordering::SeqCst);
        until("the other holds it", TTL, async || (grants.load(Ordering::SeqCst) > passed).then_some(()))
            .await;
        let wanted = request("n", TTL);
        let mut waiter = fixture.backend.waiter(&wanted).await.expect("subscribed");
        let (started, before) = (Instant::now(), grants.load(Ordering::SeqCst));
        let held = loop {
            match attempt(&fixture.backend, &wanted).await {
                Attempt::Granted(held) => break held,
                Attempt::Held(seen) => {
                    let left = bound.saturating_sub(started.elapsed());
                    let woken = tokio::time::timeout(left, waiter.wait(&seen)).await;
                    let passed = grants.load(Ordering::SeqCst) - before;
                    assert!(woken.is_ok(), "{passed} grants passed the waiter by in {bound:?}");
                }
            }
        };
        waits.push(started.elapsed());
        passes.push(grants.load(Ordering::SeqCst) - before);
        release(&fixture.backend, &held).await;
    }
    (waits, passes)
}
