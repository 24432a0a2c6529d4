//! Goal: what a holder may rely on while the world around it misbehaves: blocked runtimes, renewals
//! that never come through, a backend that blocks, a store that forgot its tokens.
//!
//! Method: the real watchdog on the machine's clock, and the memory backend behind a wrapper that
//! misbehaves on command. Every test asserts that the danger was there.

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use leasehold_core::{
    AcquireError, BootTime, Clock, LeaseBackend, LeaseClient, LeaseName, LeaseState, LostCause,
    MemoryBackend, Settings, SystemClock, TryAcquire, Wait, Watchdog,
};

use crate::moody::{Moody, unknown};

fn now() -> BootTime {
    SystemClock.now()
}

fn name(text: &str) -> LeaseName {
    text.parse().expect("legal")
}

fn granted(answer: TryAcquire) -> leasehold_core::Lease {
    match answer {
        TryAcquire::Granted(lease) => lease,
        TryAcquire::Held(seen) => panic!("held by {seen:?}"),
    }
}

fn runtime(workers: usize) -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_multi_thread().worker_threads(workers).enable_all().build().expect("runtime")
}

/// B25, B26: all workers blocked for three ttls; a rival in a runtime of its own tries all the time.
#[test]
fn a_lease_outlives_a_runtime_whose_workers_are_all_blocked() {
    /// Renewed after a third of it: a machine may stand still for almost a second.
    const TTL: Duration = Duration::from_millis(1_500);
    /// Three ttls, less what a busy machine takes until both workers are blocked.
    const BLOCKED_MS: u64 = 4_000;
    let watchdog = Watchdog::start().expect("watchdog");
    let backend = MemoryBackend::new(watchdog.context());
    let user = runtime(2);
    let client = LeaseClient::new(backend.clone(), &watchdog);
    let lease =
        user.block_on(client.try_acquire(&name("n"), &Settings::new().ttl(TTL))).map(granted).expect("free");
    let renewals_before = watchdog.stats().renewals_sent;

    // The danger: a task that ticks every 10 ms, and how long it did not.
    let (blocked, stop) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicBool::new(false)));
    let (gap, stopped) = (Arc::clone(&blocked), Arc::clone(&stop));
    user.spawn(async move {
        let mut last = now();
        while !stopped.load(Ordering::Relaxed) {
            tokio::time::sleep(Duration::from_millis(10)).await;
            gap.fetch_max(now().since(last).as_millis() as u64, Ordering::Relaxed);
            last = now();
        }
    });
    let rival = std::thread::spawn({
        let (watchdog, backend) = (Watchdog::start().expect("watchdog"), backend.clone());
        let stop = Arc::clone(&stop);
        move || {
            let client = LeaseClient::new(backend, &watchdog);
            let mut tries = 0;
            runtime(1).block_on(async {
                while !stop.load(Ordering::Relaxed) {
                    let answer =
                        client.try_acquire(&name("n"), &Settings::new().ttl(TTL)).await.expect("answer");
                    assert!(matches!(answer, TryAcquire::Held(_)), "a rival was granted a held lease");
                    tries += 1;
                    tokio::time::sleep(Duration::from_millis(5)).await;
                }
            });
            tries
        }
    });
    let blockers: Vec<_> = (0..2).map(|_| user.spawn(async { std::thread::sleep(TTL * 3) })).collect();
    user.block_on(async {
        for blocker in blockers {
            blocker.await.expect("blocker");
        }
    });
    lease.check().expect("kept while nobody of ours ran");
    // One more tick of the heartbeat records the gap: bounded, it ticks every 10 ms.
    let seen = now() + Duration::from_secs(5);
    while blocked.load(Ordering::Relaxed) < BLOCKED_MS && now() < seen {
        std::thread::yield_now();
    }
    stop.store(true, Ordering::Relaxed);
    let tries = rival.join().expect("rival");
    let renewals = watchdog.stats().renewals_sent - renewals_before;
    println!("blocked {} ms, {tries} rival tries, {renewals} renewals", blocked.load(Ordering::Relaxed));
    assert!(blocked.load(Ordering::Relaxed) >= BLOCKED_MS, "the workers were not blocked for three ttls");
    assert!(tries > 20 && (5..40).contains(&renewals), "{tries} tries, {renewals} renewals");
}

/// I6: with renewals cut, every check is right by the clock, from any thread, at every instant.
#[test]
fn checks_are_right_at_every_instant_when_renewals_are_cut() {
    const TTL: Duration = Duration::from_millis(600);
    let watchdog = Watchdog::start().expect("watchdog");
    let backend = Moody::new(&watchdog);
    let cuts = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&cuts);
    backend.on_renew(move |()| {
        counted.fetch_add(1, Ordering::Relaxed);
        Err(unknown())
    });
    let user = runtime(1);
    let client = LeaseClient::with_backend(backend, &watchdog);
    let lease =
        user.block_on(client.try_acquire(&name("n"), &Settings::new().ttl(TTL))).map(granted).expect("free");
    let deadline = lease.valid_until().expect("held");
    let (mut valid, mut over) = (0u64, 0u64);
    while now() < deadline + TTL {
        let before = now();
        let checked = lease.check();
        let after = now();
        match checked {
            Ok(()) => {
                assert!(before < deadline, "valid after its deadline");
                valid += 1;
            }
            Err(_) => {
                assert!(after >= deadline, "over before its deadline");
                over += 1;
            }
        }
        assert!(over == 0 || lease.check().is_err(), "valid again after a failed check");
    }
    println!("{valid} checks valid, {over} over, {} renewals cut", cuts.load(Ordering::Relaxed));
    assert!(valid > 1_000 && over > 1_000 && cuts.load(Ordering::Relaxed) >= 3);
    assert!(matches!(lease.state(), LeaseState::Lost(LostCause::Expired)), "{:?}", lease.state());
}

/// Every held entry keeps its timer: nothing is lost among ten thousand over three ttls.
#[test]
fn ten_thousand_leases_are_held_over_three_ttls() {
    const TTL: Duration = Duration::from_millis(2_500);
    let watchdog = Watchdog::start().expect("watchdog");
    let client = LeaseClient::new(MemoryBackend::new(watchdog.context()), &watchdog);
    let user = runtime(2);
    let settings = Settings::new().ttl(TTL);
    let leases: Vec<_> = user.block_on(async {
        let mut leases = Vec::new();
        for i in 0..10_000 {
            leases
                .push(granted(client.try_acquire(&name(&format!("n{i}")), &settings).await.expect("answer")));
        }
        leases
    });
    let end = now() + TTL * 3;
    while now() < end {
        let at = now() + TTL / 10;
        user.block_on(watchdog.context().sleep_until(at));
        assert_eq!(watchdog.stats().held, 10_000); // also looks for every timer
    }
    let lost = leases.iter().filter(|lease| lease.check().is_err()).count();
    let stats = watchdog.stats();
    println!("{lost} lost; {stats:?}");
    assert_eq!(lost, 0);
    // Nine for each, if the machine never stands still.
    assert!(stats.renewals_sent >= 50_000, "held beyond the ttl: {stats:?}");
    assert!(stats.batches_sent * 100 <= stats.renewals_sent, "in batches: {stats:?}");
    drop(leases);
    // Dropped guards are released in the background; bounded by the test's own patience.
    user.block_on(client.shutdown(Duration::from_secs(20)));
    assert_eq!(watchdog.stats().held, 0);
}

/// A backend that blocks the I/O thread delays no other lease's loss signal.
#[test]
fn a_backend_that_blocks_delays_no_loss_signal_of_others() {
    const TTL: Duration = Duration::from_millis(500);
    const BLOCK: Duration = Duration::from_millis(400);
    let watchdog = Watchdog::start().expect("watchdog");
    let user = runtime(2);
    let blocking = Moody::new(&watchdog);
    let spans = Arc::new(Mutex::new(Vec::new()));
    let noted = Arc::clone(&spans);
    blocking.on_renew(move |()| {
        let from = now();
        std::thread::sleep(BLOCK); // the misbehaviour itself
        noted.lock().expect("spans").push((from, now()));
        Ok(())
    });
    let blocked = LeaseClient::with_backend(blocking, &watchdog);
    // Renewed all the time, so that the I/O thread is blocked most of it.
    let settings = Settings::new().ttl(Duration::from_secs(20)).renew_every(Duration::from_millis(50));
    let _kept = user.block_on(blocked.try_acquire(&name("k"), &settings)).map(granted).expect("free");

    let cut = Moody::new(&watchdog);
    cut.on_renew(|()| Err(unknown()));
    let client = LeaseClient::with_backend(cut, &watchdog);
    let mut late = Vec::new();
    for round in 0..6 {
        let lease = user
            .block_on(client.try_acquire(&name(&format!("n{round}")), &Settings::new().ttl(TTL)))
            .map(granted)
            .expect("free");
        let deadline = lease.valid_until().expect("held");
        user.block_on(lease.lost());
        late.push((deadline, now().since(deadline)));
    }
    let spans = spans.lock().expect("spans");
    let in_block =
        late.iter().filter(|(at, _)| spans.iter().any(|(from, to)| from <= at && at <= to)).count();
    let mut worst: Vec<Duration> = late.iter().map(|(_, late)| *late).collect();
    worst.sort_unstable_by(|a, b| b.cmp(a));
    println!("{in_block} of {} losses fell into a block; the signals came late by {worst:?}", late.len());
    assert!(in_block >= 2, "the I/O thread was not blocked when the leases ended");
    // Far below the block, far above the scheduling of a busy machine. One may have ended while the whole machine stood
    // still.
    assert!(worst[1] < Duration::from_millis(150), "{worst:?}");
}

/// The regression alarm: a token that is not larger than one seen before is not accepted.
#[test]
fn a_store_that_forgot_its_tokens_is_asked_once_more_with_a_floor() {
    let watchdog = Watchdog::start().expect("watchdog");
    let backend = Moody::new(&watchdog);
    let client = LeaseClient::with_backend(Arc::clone(&backend) as Arc<dyn LeaseBackend>, &watchdog);
    let user = runtime(1);
    let settings = Settings::new();
    let first = user.block_on(client.try_acquire(&name("n"), &settings)).map(granted).expect("free");
    let seen = first.token();
    user.block_on(first.release()).expect("released");

    // Forgets once: the second answer honours the floor.
    let lies = AtomicUsize::new(1);
    *backend.token.lock().expect("hook") = Some(Box::new(move |token| {
        let lie = lies.try_update(Ordering::Relaxed, Ordering::Relaxed, |n| n.checked_sub(1)).is_ok();
        if lie { seen } else { token }
    }));
    let second =
        user.block_on(client.try_acquire(&name("n"), &settings)).map(granted).expect("granted at last");
    assert!(second.token() > seen);
    assert_eq!(backend.floors.lock().expect("floors").last(), Some(&Some(seen)), "asked with the floor");
    user.block_on(second.release()).expect("released");

    // Forgets for good: a typed error, and nothing is left taken.
    *backend.token.lock().expect("hook") = Some(Box::new(move |_| seen));
    let error = user.block_on(client.try_acquire(&name("n"), &settings)).expect_err("refused");
    assert!(matches!(error, AcquireError::TokenRegression { .. }), "{error}");
    assert!(error.to_string().contains("epoch"), "{error}");
    let inspection = user.block_on(client.inspect(&name("n"))).expect("answer");
    assert!(inspection.holder().is_none(), "{inspection:?}");
}

/// B19, B93: a guard dropped anywhere frees its name soon, without a panic or a hang.
#[test]
fn a_guard_dropped_anywhere_frees_its_name() {
    let watchdog = Watchdog::start().expect("watchdog");
    let client = LeaseClient::new(MemoryBackend::new(watchdog.context()), &watchdog);
    let user = runtime(2);
    let acquire = |text: &str| {
        user.block_on(client.try_acquire(&name(text), &Settings::new())).map(granted).expect("free")
    };
    let mut held = ["runtime", "thread", "panic", "task", "gone"].map(|text| Some(acquire(text)));
    let [in_runtime, thread, panic, task, gone] = &mut held;

    user.block_on(async { drop(in_runtime.take()) });
    let lease = thread.take();
    std::thread::spawn(move || drop(lease)).join().expect("a plain thread");
    let lease = panic.take();
    std::thread::spawn(move || {
        let _lease = lease;
        panic!("on purpose");
    })
    .join()
    .expect_err("panicked");
    let lease = task.take();
    let handle = user.spawn(async move {
        let _lease = lease;
        std::future::pending::<()>().await;
    });
    handle.abort();
    let lease = gone.take();
    let other = runtime(1);
    other.spawn(async move {
        let _lease = lease;
        std::future::pending::<()>().await;
    });
    drop(other); // drops its tasks while it shuts down

    for text in ["runtime", "thread", "panic", "task", "gone"] {
        // In the background, hence a bounded wait: far above what it takes.
        let wait = Wait::AtMost(Duration::from_secs(10));
        let lease = user.block_on(client.acquire(&name(text), &Settings::new(), wait));
        assert!(lease.is_ok(), "{text}: {lease:?}");
    }
}

/// An alarm of a manual clock needs no time to pass: a day of holding in a moment.
#[test]
fn a_manual_clock_drives_the_real_threads() {
    let clock = leasehold_core::ManualClock::new();
    let watchdog = Watchdog::with_clock(Arc::new(clock.clone())).expect("watchdog");
    let client = LeaseClient::new(MemoryBackend::new(watchdog.context()), &watchdog);
    let user = runtime(1);
    let lease = user.block_on(client.try_acquire(&name("n"), &Settings::new())).map(granted).expect("free");
    let mut deadline = lease.valid_until().expect("held");
    for _ in 0..24 * 60 {
        clock.advance(Duration::from_secs(11));
        // The renewal is a task of the I/O thread: wait for its effect, at most 5 s of real time.
        let patience = now() + Duration::from_secs(5);
        while lease.valid_until() == Some(deadline) && now() < patience {
            std::thread::yield_now();
        }
        let next = lease.valid_until().expect("still held");
        assert!(next > deadline, "not renewed");
        deadline = next;
    }
    clock.suspend(Duration::from_secs(3600));
    let over = lease.check().expect_err("over after an hour's suspend");
    assert!(matches!(over.state, LeaseState::Lost(LostCause::Paused { .. } | LostCause::Expired)), "{over}");
}

/// The boot clock goes on in suspend and the monotonic one does not: so its whole length is known, although the
/// watchdog was to run a while after its beginning only.
#[test]
fn a_suspend_is_told_with_its_whole_length() {
    const SUSPENDED: Duration = Duration::from_secs(40);
    let clock = leasehold_core::ManualClock::new();
    let watchdog = Watchdog::with_clock(Arc::new(clock.clone())).expect("watchdog");
    let client = LeaseClient::new(MemoryBackend::new(watchdog.context()), &watchdog);
    let user = runtime(1);
    let acquire = |text: &str| {
        user.block_on(client.try_acquire(&name(text), &Settings::new())).map(granted).expect("free")
    };
    let (looked_at, waited_for) = (acquire("looked at"), acquire("waited for"));
    clock.settle();
    clock.suspend(SUSPENDED);
    // Whoever finds it lost, this thread or the clock thread, says the same.
    let told = LeaseState::Lost(LostCause::Paused { paused: SUSPENDED });
    assert_eq!(looked_at.check().expect_err("longer than the ttl").state, told);
    assert_eq!(user.block_on(waited_for.lost()).state, told);
}

/// B46: the outcome of the work is the work's, also when the lease is lost right after it.
#[test]
fn the_works_own_error_is_not_masked_by_a_lost_lease() {
    let watchdog = Watchdog::start().expect("watchdog");
    let backend = Moody::new(&watchdog);
    backend.on_renew(|()| Err(unknown()));
    let client = LeaseClient::with_backend(backend, &watchdog);
    let settings = Settings::new().ttl(Duration::from_millis(200));
    runtime(1).block_on(async {
        let lease = granted(client.try_acquire(&name("n"), &settings).await.expect("answer"));
        let own: Result<(), &str> = lease.run(async { Err("the work's own") }).await.expect("ended in time");
        assert_eq!(own, Err("the work's own"));
        let over = lease.lost().await;
        assert_eq!(over.state, LeaseState::Lost(LostCause::Expired));
        // The release reports the same loss.
        assert!(matches!(lease.release().await, Err(leasehold_core::Error::Lost(again)) if again.state == over.state));
    });
}

/// A renewal that panics is one that failed: it is retried, and if all panic the lease ends at its deadline.
#[test]
fn renewals_that_panic_are_retried_and_end_the_lease_on_time() {
    const TTL: Duration = Duration::from_secs(30);
    let clock = leasehold_core::ManualClock::new();
    let watchdog = Watchdog::with_clock(Arc::new(clock.clone())).expect("watchdog");
    let store = Moody::new(&watchdog);
    let calls = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&calls);
    store.on_renew(move |()| match counted.fetch_add(1, Ordering::SeqCst) {
        1 => Ok(()),
        _ => std::panic::resume_unwind(Box::new("a defect of the backend")),
    });
    let client = LeaseClient::with_backend(store, &watchdog);
    let scene = async {
        let lease = granted(client.try_acquire(&name("n"), &Settings::new().ttl(TTL)).await.expect("free"));
        let (first, mut states) = (lease.valid_until(), lease.states());
        for (time, is_at_risk) in [(TTL / 3, true), (TTL / 12, false), (TTL / 3, true)] {
            clock.advance(time);
            let is_so = |state: &LeaseState| matches!(state, LeaseState::AtRisk { .. }) == is_at_risk;
            states.wait_for(is_so).await.expect("the lease is there");
        }
        assert!(
            lease.valid_until() > first && calls.load(Ordering::SeqCst) == 3,
            "the second call renewed it"
        );
        clock.advance(lease.remaining() - Duration::from_millis(1));
        lease.check().expect("not before its deadline");
        clock.advance(Duration::from_millis(1));
        states.wait_for(LeaseState::is_loss).await.expect("the lease is there");
    };
    // The clock is the test's own: only what hangs takes so long.
    runtime(1)
        .block_on(async { tokio::time::timeout(Duration::from_secs(20), scene).await })
        .expect("no hang");
}
