//! One simulated process: the product's own client and watchdog, on a runtime that runs only when it is its turn.
//!
//! A process that is paused is one whose turn does not come; one that crashes is dropped with everything it had not
//! sent yet.

use std::fmt;
use std::future::poll_fn;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::task::{Poll, Waker};
use std::time::Duration;

use futures_util::FutureExt;
use leasehold_core::testing::Driven;
use leasehold_core::{BackendContext, BootTime, Clock, Lease, LeaseBackend, LeaseClient, Watchdog};
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinHandle;

use crate::clock::MachineClock;

/// Set when nothing is left to run.
#[derive(Default)]
struct Idle {
    is: AtomicBool,
    waker: Mutex<Option<Waker>>,
}

impl Idle {
    fn tell(&self) {
        self.is.store(true, Ordering::Relaxed);
        if let Some(waker) = self.waker.lock().unwrap_or_else(PoisonError::into_inner).take() {
            waker.wake();
        }
    }
}

/// A lease whose deadline is recorded as often as it moves.
pub(crate) struct Watched {
    pub(crate) lease: Weak<Lease>,
    pub(crate) until: BootTime,
    /// Told the new deadline.
    pub(crate) moved: Box<dyn Fn(BootTime) + Send>,
}

pub(crate) struct Process {
    // First: its tasks have what comes after.
    runtime: Runtime,
    idle: Arc<Idle>,
    driven: Driven,
    pub(crate) clock: Arc<MachineClock>,
    pub(crate) watchdog: Watchdog,
    pub(crate) client: LeaseClient,
    pub(crate) context: BackendContext,
    pub(crate) watched: Arc<Mutex<Vec<Watched>>>,
    tasks: Vec<JoinHandle<()>>,
    /// A task was spawned and has not run yet.
    pub(crate) has_new_task: bool,
    next_wake: u64,
}

impl Process {
    /// `connect` makes the client's backend, and whatever else the caller needs of the connection.
    pub(crate) fn start<T>(
        clock: Arc<MachineClock>,
        timeout: Duration,
        connect: impl FnOnce(BackendContext) -> (Arc<dyn LeaseBackend>, T),
    ) -> (Self, T) {
        let idle = Arc::new(Idle::default());
        let parked = Arc::clone(&idle);
        let runtime = Builder::new_current_thread()
            .on_thread_park(move || parked.tell())
            .build()
            .expect("a runtime without drivers needs nothing of the system");
        let (watchdog, driven) =
            Watchdog::driven(Arc::<MachineClock>::clone(&clock), runtime.handle().clone());
        let context = watchdog.context();
        let (backend, connection) = connect(context.clone());
        let client = LeaseClient::with_default_timeout(backend, &watchdog, timeout).without_clean_up();
        let process = Process {
            runtime,
            idle,
            driven,
            clock,
            watchdog,
            client,
            context,
            watched: Arc::default(),
            tasks: Vec::new(),
            has_new_task: false,
            next_wake: 0,
        };
        (process, connection)
    }

    pub(crate) fn spawn(&mut self, task: impl Future<Output = ()> + Send + 'static) {
        self.tasks.push(self.runtime.spawn(task));
        self.has_new_task = true;
    }

    /// Whether all that was spawned has ended.
    ///
    /// # Panics
    /// When a task did: the run has found a defect, or has one.
    pub(crate) fn is_done(&mut self) -> bool {
        for task in self.tasks.extract_if(.., |task| task.is_finished()) {
            task.now_or_never().expect("it has finished").expect("no task panics");
        }
        self.tasks.is_empty()
    }

    /// Whether somebody in it holds a lease.
    pub(crate) fn holds(&self) -> bool {
        let watched = self.watched.lock().unwrap_or_else(PoisonError::into_inner);
        watched.iter().any(|one| one.lease.strong_count() > 0)
    }

    /// When the clock thread wants to run next, by the true time.
    pub(crate) fn next_wake(&self) -> u64 {
        self.next_wake
    }

    /// Runs everything that is ready. With `clock_late` the clock thread is not scheduled yet.
    pub(crate) fn run(&mut self, clock_late: bool) {
        self.settle();
        while !clock_late && self.driven.next_wake() <= self.clock.now() {
            self.driven.turn();
            self.settle();
        }
        self.watch();
        self.has_new_task = false;
        self.next_wake = self.clock.true_time_of(self.driven.next_wake());
    }

    /// Runs tasks and the I/O thread until all of them wait.
    fn settle(&mut self) {
        let Process { runtime, idle, driven, .. } = self;
        let metrics = runtime.metrics();
        runtime.block_on(poll_fn(|cx| {
            let tasks = metrics.num_alive_tasks();
            let _ = driven.poll_io(cx);
            let spawned = metrics.num_alive_tasks() > tasks;
            if idle.is.swap(false, Ordering::Relaxed) && !spawned {
                return Poll::Ready(());
            }
            *idle.waker.lock().unwrap_or_else(PoisonError::into_inner) = Some(cx.waker().clone());
            Poll::Pending
        }));
    }

    /// Tells of each deadline that has moved. Looks at no lease whose time is over: that would end it.
    fn watch(&self) {
        let now = self.clock.now();
        let mut watched = self.watched.lock().unwrap_or_else(PoisonError::into_inner);
        watched.retain_mut(|one| {
            let Some(lease) = one.lease.upgrade() else { return false };
            if now >= one.until {
                return false;
            }
            match lease.valid_until() {
                Some(until) if until != one.until => {
                    one.until = until;
                    (one.moved)(until);
                    true
                }
                Some(_) => true,
                None => false,
            }
        });
    }
}

impl fmt::Debug for Process {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Process").field("client", &self.client).finish_non_exhaustive()
    }
}
