//! Goal: code of the user that runs inside ours (a waker, a drop, a clock) may call back into watchdog,
//! client and guard. No place runs it under a lock, and no panic in it takes anything from others.
//!
//! Method: one test for each place, with a waker that calls everything there is. Where a lock were held,
//! the callback would never return: every test waits for it, and for what has to go on after it.

use std::io::{self, Write};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Condvar, Mutex};
use std::task::{Poll, Waker};
use std::time::Duration;

use futures_util::future::poll_immediate;
use leasehold_core::{
    AcquireRequest, Alarm, Attempt, BackendError, Blocking, BootTime, Clock, Effect, ErrorKind, Lease,
    LeaseBackend, LeaseClient, LeaseState, LostCause, ManualClock, MemoryBackend, OwnerId, ReleaseRequest,
    RenewAnswer, Settings, Wait, Watchdog,
};
use tokio::sync::mpsc::UnboundedReceiver;

use crate::support::{self, Asked, Held, PATIENCE, Polled, Runs, granted, name, poll_with, runtime};

const TTL: Duration = Duration::from_secs(30);

/// A process: a clock that the test moves, a backend that the test answers for.
struct World {
    clock: ManualClock,
    watchdog: Watchdog,
    backend: MemoryBackend,
    client: LeaseClient,
    asked: UnboundedReceiver<Asked>,
    runtime: tokio::runtime::Runtime,
}

impl World {
    fn new() -> Self {
        let clock = ManualClock::new();
        Self::with_clock(clock.clone(), Arc::new(clock))
    }

    fn with_clock(clock: ManualClock, shown: Arc<dyn Clock>) -> Self {
        let watchdog = Watchdog::with_clock(shown).expect("threads");
        let (backend, asked) = Held::new(&watchdog);
        let inner = backend.inner.clone();
        let client = LeaseClient::with_backend(backend, &watchdog);
        World { clock, watchdog, backend: inner, client, asked, runtime: runtime() }
    }

    fn hold(&self, text: &str, settings: &Settings) -> Lease {
        granted(self.runtime.block_on(self.client.try_acquire(&name(text), settings)).expect("an answer"))
    }

    /// The next renewal call, which is on its way: bounded by what hangs only when something is broken.
    fn next_renewal(&mut self) -> Asked {
        let next = self.asked.recv();
        self.runtime
            .block_on(async { tokio::time::timeout(PATIENCE, next).await })
            .expect("renewed in time")
            .expect("a backend")
    }

    /// A waker that calls back into everything, and then tells.
    fn calls_back(&self, lease: Option<&Arc<Lease>>) -> (Waker, Receiver<()>) {
        let (code, told) = self.call_back(lease);
        (Runs::when_woken(code), told)
    }

    fn call_back(&self, lease: Option<&Arc<Lease>>) -> (impl FnOnce() + Send + 'static, Receiver<()>) {
        let (watchdog, client, backend) = (self.watchdog.clone(), self.client.clone(), self.backend.clone());
        let lease = lease.map(Arc::clone);
        let (tell, told) = channel();
        let code = move || {
            call_everything(&watchdog, &client, &backend);
            if let Some(lease) = lease {
                let _ = (lease.check(), lease.state(), lease.remaining(), lease.valid_until());
                let _ = (lease.states(), lease.cancelled());
                poll_once(async { _ = lease.lost().await });
                poll_once(async { _ = lease.renew().await });
            }
            let _ = tell.send(());
        };
        (code, told)
    }

    /// Nothing hangs: the clock thread still ends leases, and the I/O thread still renews.
    fn goes_on(&mut self) {
        let lease = self.hold("later", &Settings::new().ttl(TTL));
        let before = lease.valid_until().expect("held");
        self.clock.advance(TTL / 3);
        loop {
            let asked = self.next_renewal();
            let is_it = asked.renewals.iter().any(|renewal| renewal.claim.name == name("later"));
            let answers = self.runtime.block_on(asked.applied());
            asked.answer(answers);
            if is_it {
                break;
            }
        }
        let renewed = || lease.valid_until().is_some_and(|until| until > before);
        eventually("the lease is renewed", renewed);
        self.clock.advance(TTL);
        let over = self.runtime.block_on(async { tokio::time::timeout(PATIENCE, lease.lost()).await });
        assert!(over.is_ok(), "the clock thread ends no lease any more");
    }
}

fn call_everything(watchdog: &Watchdog, client: &LeaseClient, backend: &MemoryBackend) {
    watchdog.stats();
    let context = watchdog.context();
    poll_once(context.sleep_until(context.now() + Duration::from_secs(3_600)));
    let settings = Settings::new();
    poll_once(async { _ = client.try_acquire(&name("called back"), &settings).await });
    poll_once(async { _ = client.acquire(&name("n"), &settings, Wait::Forever).await });
    poll_once(async { _ = client.inspect(&name("n")).await });
    poll_once(async {
        let request = AcquireRequest::new(name("n"), OwnerId::random(), TTL, context.now());
        let _ = backend.acquire(&request).await;
        drop(backend.waiter(&request).await);
    });
}

/// Polls once and drops, as a task does that is aborted.
fn poll_once(future: impl Future<Output = ()>) {
    let mut future = std::pin::pin!(future);
    let mut cx = std::task::Context::from_waker(Waker::noop());
    let _: Poll<()> = future.as_mut().poll(&mut cx);
}

fn called_back(told: &Receiver<()>) {
    if told.recv_timeout(PATIENCE).is_err() {
        // Whoever holds the lock holds it for good: a panic would hang in the drops that want it too.
        let thread = std::thread::current();
        let test = thread.name().unwrap_or_default();
        let _ = writeln!(io::stderr(), "{test}: the callback did not come back: it ran under a lock");
        std::process::abort();
    }
}

/// A bounded wait for what another thread is about to do.
fn eventually(what: &str, mut look: impl FnMut() -> bool) {
    let give_up = std::time::Instant::now() + PATIENCE;
    while !look() {
        assert!(std::time::Instant::now() < give_up, "{what}: not within {PATIENCE:?}");
        std::thread::yield_now();
    }
}

fn lost(lease: &Arc<Lease>) -> Polled {
    let lease = Arc::clone(lease);
    Box::pin(async move { _ = lease.lost().await })
}

/// A clock whose alarm comes late, as on a machine that does not schedule the clock thread.
#[derive(Clone, Debug)]
struct LateAlarm {
    inner: ManualClock,
    held: Arc<(Mutex<bool>, Condvar)>,
}

impl LateAlarm {
    fn hold(&self, held: bool) {
        *self.held.0.lock().expect("flag") = held;
        self.held.1.notify_all();
    }
}

impl Clock for LateAlarm {
    fn now(&self) -> BootTime {
        self.inner.now()
    }
    fn awake(&self) -> BootTime {
        self.inner.awake()
    }
    fn unix_micros(&self) -> u64 {
        self.inner.unix_micros()
    }
    fn alarm(&self) -> io::Result<Arc<dyn Alarm>> {
        Ok(Arc::new(Late { inner: self.inner.alarm()?, clock: self.clone() }))
    }
}

#[derive(Debug)]
struct Late {
    inner: Arc<dyn Alarm>,
    clock: LateAlarm,
}

impl Alarm for Late {
    fn wait(&self, until: BootTime) {
        self.inner.wait(until);
        let mut held = self.clock.held.0.lock().expect("flag");
        while *held {
            held = self.clock.held.1.wait(held).expect("flag");
        }
    }
    fn ring(&self) {
        self.inner.ring();
    }
}

#[test]
fn a_late_answer_that_finds_the_lease_over() {
    answered_after_a_pause(None);
}

#[test]
fn a_late_answer_that_the_grant_is_gone_hides_no_pause() {
    answered_after_a_pause(Some(LostCause::ExpiredInStore));
}

fn answered_after_a_pause(gone: Option<LostCause>) {
    let manual = ManualClock::new();
    let late = LateAlarm { inner: manual.clone(), held: Arc::default() };
    let mut world = World::with_clock(manual.clone(), Arc::new(late.clone()));
    let lease = Arc::new(world.hold("n", &Settings::new().ttl(TTL)));
    manual.advance(TTL / 3);
    let asked = world.next_renewal();
    let answers = world.runtime.block_on(asked.applied());
    let answers = gone.map_or(answers, |cause| vec![Ok(RenewAnswer::Lost(cause))]);
    // The I/O thread must have finished its first poll, or it sees the timeout and drops the renewal unanswered.
    world.runtime.block_on(world.watchdog.context().io().spawn(async {})).expect("no panic");
    manual.settle();
    late.hold(true);
    manual.advance(TTL);
    let (waker, told) = world.calls_back(Some(&lease));
    let mut lost = lost(&lease);
    assert!(poll_with(&mut lost, &waker).is_pending());
    asked.answer(answers); // the I/O thread finds it over
    called_back(&told);
    // Neither thread ran for two thirds of the ttl: what the clock thread would have said.
    match lease.state() {
        LeaseState::Lost(LostCause::Paused { paused }) => assert!(paused > TTL / 4, "{paused:?}"),
        other => panic!("{other:?}"),
    }
    late.hold(false);
    world.goes_on();
}

#[test]
fn a_late_answer_to_a_renewal_by_hand() {
    let mut world = World::new();
    let lease = Arc::new(world.hold("n", &Settings::new().ttl(TTL).fixed()));
    let (waker, told) = world.calls_back(Some(&lease));
    let renewed = Arc::clone(&lease);
    let renewing = world.runtime.spawn(async move { renewed.renew().await });
    let asked = world.next_renewal();
    let mut lost = lost(&lease);
    assert!(poll_with(&mut lost, &waker).is_pending());
    world.clock.advance(TTL);
    asked.answer_all(|| Ok(RenewAnswer::Lost(LostCause::ExpiredInStore)));
    called_back(&told);
    let renewed = world.runtime.block_on(renewing).expect("no panic");
    assert!(renewed.is_err(), "renewed after its end");
    world.goes_on();
}

#[test]
fn an_end_by_the_clock_thread() {
    let mut world = World::new();
    let lease = Arc::new(world.hold("n", &Settings::new().ttl(TTL).fixed()));
    let (waker, told) = world.calls_back(Some(&lease));
    let mut lost = lost(&lease);
    assert!(poll_with(&mut lost, &waker).is_pending());
    world.clock.advance(TTL);
    called_back(&told);
    world.goes_on();
}

#[test]
fn a_cancelled_token_and_its_children() {
    let mut world = World::new();
    let lease = Arc::new(world.hold("n", &Settings::new().ttl(TTL).fixed()));
    let token = lease.cancelled();
    let tokens = [token.clone(), token.child_token(), token.child_token().child_token()];
    let watched: Vec<_> = tokens
        .into_iter()
        .map(|token| {
            let (waker, told) = world.calls_back(Some(&lease));
            let mut cancelled: Polled = Box::pin(async move { token.cancelled().await });
            assert!(poll_with(&mut cancelled, &waker).is_pending());
            (cancelled, told)
        })
        .collect();
    world.clock.advance(TTL);
    for (_, told) in &watched {
        called_back(told);
    }
    world.goes_on();
}

#[test]
fn an_end_by_a_check() {
    let mut world = World::new();
    let lease = Arc::new(world.hold("n", &Settings::new().ttl(TTL).fixed()));
    let (waker, told) = world.calls_back(Some(&lease));
    let mut lost = lost(&lease);
    assert!(poll_with(&mut lost, &waker).is_pending());
    world.clock.advance(TTL);
    let checked = Arc::clone(&lease);
    let check = std::thread::spawn(move || checked.check());
    called_back(&told);
    assert!(check.join().expect("no panic").is_err());
    world.goes_on();
}

#[test]
fn a_loss_that_the_store_tells_and_a_warning() {
    let mut world = World::new();
    let lease = Arc::new(world.hold("n", &Settings::new().ttl(TTL)));
    let mut states = lease.states();
    let (warned, told_of_risk) = world.calls_back(Some(&lease));
    let mut changed: Polled = Box::pin(async move {
        let _ = states.wait_for(|state| matches!(state, LeaseState::AtRisk { .. })).await;
    });
    assert!(poll_with(&mut changed, &warned).is_pending());
    world.clock.advance(TTL / 3);
    world.next_renewal().answer_all(|| Err(support::unknown()));
    called_back(&told_of_risk);
    let (waker, told) = world.calls_back(Some(&lease));
    let mut lost = lost(&lease);
    assert!(poll_with(&mut lost, &waker).is_pending());
    // The callback has renewed by hand and gone away; then comes the watchdog's next try.
    while lease.check().is_ok() {
        world.clock.advance(TTL / 60);
        if let Ok(asked) = world.asked.try_recv() {
            asked.answer_all(|| Ok(RenewAnswer::Lost(LostCause::ExpiredInStore)));
        }
        std::thread::yield_now();
    }
    called_back(&told);
    world.goes_on();
}

#[test]
fn a_sleep_that_is_over_and_a_waker_that_is_replaced_or_forgotten() {
    let mut world = World::new();
    let context = world.watchdog.context();
    let until = context.now() + TTL;
    let mut sleep: Polled = Box::pin(context.sleep_until(until));
    let (code, told_of_drop) = world.call_back(None);
    assert!(poll_with(&mut sleep, &Runs::when_dropped(code)).is_pending());
    let (waker, told) = world.calls_back(None);
    assert!(poll_with(&mut sleep, &waker).is_pending()); // replaces the other
    called_back(&told_of_drop);
    world.clock.advance(TTL);
    called_back(&told);

    let (code, told_of_drop) = world.call_back(None);
    let mut forgotten: Polled = Box::pin(context.sleep_until(until + TTL));
    assert!(poll_with(&mut forgotten, &Runs::when_dropped(code)).is_pending());
    drop(forgotten);
    called_back(&told_of_drop);
    world.goes_on();
}

#[test]
fn a_sleep_that_ends_with_its_watchdog() {
    let world = World::new();
    let other = World::new();
    let context = world.watchdog.context();
    let mut sleep: Polled = Box::pin(context.sleep_until(context.now() + TTL));
    let (tell, told) = channel();
    let (watchdog, client, backend) = (other.watchdog.clone(), other.client.clone(), other.backend.clone());
    let stopped = context.clone();
    let waker = Runs::when_woken(move || {
        poll_once(stopped.sleep_until(stopped.now() + TTL));
        call_everything(&watchdog, &client, &backend);
        let _ = tell.send(());
    });
    assert!(poll_with(&mut sleep, &waker).is_pending());
    drop(world);
    called_back(&told);
}

#[test]
fn a_release_that_wakes_a_waiter_of_the_memory_backend() {
    let mut world = World::new();
    let request = AcquireRequest::new(name("m"), OwnerId::random(), TTL, world.clock.now());
    let backend = world.backend.clone();
    let attempt = world.runtime.block_on(backend.acquire(&request)).expect("an answer");
    let Attempt::Granted(grant) = attempt else { panic!("held") };
    let rival = AcquireRequest::new(name("m"), OwnerId::random(), TTL, world.clock.now());
    let mut waiter = world.runtime.block_on(backend.waiter(&rival)).expect("a waiter");
    let Ok(Attempt::Held(seen)) = world.runtime.block_on(backend.acquire(&rival)) else { panic!("granted") };
    let mut waiting: Polled = Box::pin(async move { waiter.wait(&seen).await });
    let (waker, told) = world.calls_back(None);
    assert!(poll_with(&mut waiting, &waker).is_pending());
    let release = ReleaseRequest::new(grant.claim(), world.clock.now());
    let releasing = world.runtime.spawn(async move { backend.release(&release).await });
    called_back(&told);
    world.runtime.block_on(releasing).expect("no panic").expect("released");
    world.goes_on();
}

#[test]
fn the_head_of_a_line_that_leaves() {
    let mut world = World::new();
    let lease = world.hold("n", &Settings::new());
    let client = world.client.clone();
    let waits = |client: LeaseClient| -> Polled {
        Box::pin(async move { _ = client.acquire(&name("n"), &Settings::new(), Wait::Forever).await })
    };
    let mut head = waits(client.clone());
    assert!(poll_with(&mut head, Waker::noop()).is_pending());
    let mut next = waits(client);
    let (waker, told) = world.calls_back(None);
    assert!(poll_with(&mut next, &waker).is_pending());
    let leaving = std::thread::spawn(move || drop(head));
    called_back(&told);
    leaving.join().expect("no panic");
    drop(next);
    drop(lease);
    world.goes_on();
}

#[test]
fn a_shutdown_that_has_waited_for_the_last_clean_up() {
    let mut world = World::new();
    let other = LeaseClient::new(world.backend.clone(), &world.watchdog);
    let lease = world.runtime.block_on(other.try_acquire(&name("s"), &Settings::new()));
    let lease = granted(lease.expect("an answer"));
    // A clean-up under way: it waits for its turn on the I/O thread, which is held up meanwhile.
    let (open, gate) = channel::<()>();
    let (tell, blocked) = channel();
    world.watchdog.context().io().spawn(async move {
        let _ = tell.send(());
        let _ = gate.recv_timeout(PATIENCE);
    });
    // A task that is already running could otherwise send the release first.
    blocked.recv_timeout(PATIENCE).expect("the I/O thread is blocked");
    drop(lease);
    let mut down: Polled = Box::pin(async move { _ = other.shutdown(TTL).await });
    let (waker, told) = world.calls_back(None);
    assert!(poll_with(&mut down, &waker).is_pending());
    open.send(()).expect("the I/O thread waits for it");
    called_back(&told);
    drop(down);
    world.goes_on();
}

#[test]
fn a_blocking_call_that_is_answered() {
    let world = World::new();
    let blocking = Blocking::new("test", world.watchdog.context(), PATIENCE);
    let (open, gate) = channel::<()>();
    let called = blocking.clone();
    let mut call: Polled =
        Box::pin(async move { _ = called.call("op", move || gate.recv().map_err(io::Error::other)).await });
    let (tell, told) = channel();
    let again = blocking.clone();
    let waker = Runs::when_woken(move || {
        poll_once(async { _ = again.call("op", || Ok(())).await });
        again.close();
        let _ = tell.send(());
    });
    assert!(poll_with(&mut call, &waker).is_pending());
    open.send(()).expect("the call waits for it");
    called_back(&told);
}

/// An error of a backend whose drop calls back, as one that ends a session might.
struct Closes(Option<Box<dyn FnOnce() + Send + Sync>>);

impl std::fmt::Debug for Closes {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Closes")
    }
}

impl std::fmt::Display for Closes {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("the session is over")
    }
}

impl std::error::Error for Closes {}

impl Drop for Closes {
    fn drop(&mut self) {
        if let Some(code) = self.0.take() {
            code();
        }
    }
}

#[test]
fn an_error_of_a_backend_that_is_dropped() {
    let mut world = World::new();
    let _lease = world.hold("n", &Settings::new().ttl(TTL));
    world.clock.advance(TTL / 3);
    let asked = world.next_renewal();
    let (watchdog, client, backend) = (world.watchdog.clone(), world.client.clone(), world.backend.clone());
    let (tell, told): (Sender<()>, _) = channel();
    let closes = Closes(Some(Box::new(move || {
        call_everything(&watchdog, &client, &backend);
        let _ = tell.send(());
    })));
    let error = BackendError::new(ErrorKind::Unavailable, Effect::Unknown, "held", "renew", "cut");
    let error = error.with_source(closes);
    asked.answer(vec![Err(error)]);
    called_back(&told);
    world.goes_on();
}

/// A clock of the user, which looks at the watchdog's figures now and then.
#[derive(Debug)]
struct Curious {
    inner: ManualClock,
    watchdog: Arc<Mutex<Option<Watchdog>>>,
    looks: Arc<AtomicBool>,
}

impl Clock for Curious {
    fn now(&self) -> BootTime {
        let watchdog = self.watchdog.lock().expect("slot").clone();
        if let Some(watchdog) = watchdog {
            watchdog.stats();
            self.looks.store(true, Ordering::Relaxed);
        }
        self.inner.now()
    }
    fn awake(&self) -> BootTime {
        self.inner.awake()
    }
    fn unix_micros(&self) -> u64 {
        self.inner.unix_micros()
    }
    fn alarm(&self) -> io::Result<Arc<dyn Alarm>> {
        self.inner.alarm()
    }
}

#[test]
fn a_clock_that_looks_at_the_watchdog() {
    let manual = ManualClock::new();
    let (slot, looks) = (Arc::new(Mutex::new(None)), Arc::new(AtomicBool::new(false)));
    let curious = Curious { inner: manual.clone(), watchdog: Arc::clone(&slot), looks: Arc::clone(&looks) };
    let mut world = World::with_clock(manual, Arc::new(curious));
    *slot.lock().expect("slot") = Some(world.watchdog.clone());
    let (tell, told) = channel();
    // In a thread of its own: where the lock were held, it would hang.
    std::thread::spawn(move || {
        world.goes_on();
        let _ = tell.send(());
    });
    called_back(&told);
    assert!(looks.load(Ordering::Relaxed));
    *slot.lock().expect("slot") = None;
}

/// Three leases end in one step. The waker of the first drops the guard of the second, whose watcher's
/// waker panics when the last share of that lease goes: on the clock thread. The third is told all the same.
#[test]
fn a_panic_in_a_drop_keeps_no_signal_from_others() {
    let mut world = World::new();
    let settings = Settings::new().ttl(TTL).fixed();
    let [first, second, third] = ["a", "b", "c"].map(|text| world.hold(text, &settings));
    let mut of_second = second.states();
    let ((tell_panic, panicked), (keep, kept)) = (channel(), channel());
    let waker = Runs::when_woken(move || {
        drop(second);
        of_second.borrow_and_update();
        let mut gone: Polled = Box::pin(async move { _ = of_second.changed().await });
        let panics = Runs::when_woken(move || {
            let _ = tell_panic.send(());
            std::panic::resume_unwind(Box::new("a waker"));
        });
        assert!(poll_with(&mut gone, &panics).is_pending());
        let _ = keep.send(gone);
    });
    let (first, third) = (Arc::new(first), Arc::new(third));
    let mut lost_first = lost(&first);
    assert!(poll_with(&mut lost_first, &waker).is_pending());
    let (tell, told) = channel();
    let mut lost_third = lost(&third);
    let waker = Runs::when_woken(move || _ = tell.send(()));
    assert!(poll_with(&mut lost_third, &waker).is_pending());
    world.clock.advance(TTL);
    called_back(&panicked); // the danger was there
    told.recv_timeout(PATIENCE).expect("the third is told");
    drop((first, third, lost_first, lost_third, kept));
    world.goes_on();
}

/// Guards in thread-local values are dropped when most of the thread is gone already.
#[test]
fn a_guard_in_a_thread_local_value_frees_its_name() {
    thread_local! {
        static KEPT: std::cell::RefCell<Option<Lease>> = const { std::cell::RefCell::new(None) };
    }
    let world = World::new();
    let client = world.client.clone();
    std::thread::spawn(move || {
        // Registered before whatever thread-local values of others the acquire makes.
        KEPT.set(None);
        let acquired = poll_immediate_blocking(&client);
        KEPT.set(Some(acquired));
    })
    .join()
    .expect("a thread that ends quietly");
    let free = || {
        let seen = world.runtime.block_on(world.client.inspect(&name("t"))).expect("an answer");
        seen.holders.is_empty()
    };
    eventually("the name is free", free);
}

/// In memory every answer is there at once.
fn poll_immediate_blocking(client: &LeaseClient) -> Lease {
    let (settings, name) = (Settings::new(), name("t"));
    let acquired = poll_immediate(client.try_acquire(&name, &settings));
    let mut acquired = std::pin::pin!(acquired);
    let mut cx = std::task::Context::from_waker(Waker::noop());
    match acquired.as_mut().poll(&mut cx) {
        Poll::Ready(Some(answer)) => granted(answer.expect("an answer")),
        other => panic!("{other:?}"),
    }
}
