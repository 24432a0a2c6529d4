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

use leasehold_core::{BootTime, Clock, Driven, Lease, LeaseBackend, LeaseClient, Watchdog};
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinHandle;

use crate::clock::MachineClock;
use crate::link::{Ears, Link};
use crate::net::Net;
use crate::plan::Kind;
use crate::store::Store;

/// Everything of a run that outlives a process.
#[derive(Clone)]
pub(crate) struct World {
    pub(crate) net: Net,
    pub(crate) store: Store,
    pub(crate) ears: Ears,
    pub(crate) kind: Kind,
    pub(crate) ttl: Duration,
    pub(crate) timeout: Duration,
}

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
    pub(crate) client: LeaseClient,
    pub(crate) link: Link,
    pub(crate) watched: Arc<Mutex<Vec<Watched>>>,
    tasks: Vec<JoinHandle<()>>,
}

impl Process {
    pub(crate) fn start(world: &World, number: usize, clock: Arc<MachineClock>) -> Self {
        let idle = Arc::new(Idle::default());
        let parked = Arc::clone(&idle);
        let runtime = Builder::new_current_thread()
            .on_thread_park(move || parked.tell())
            .build()
            .expect("a runtime without drivers needs nothing of the system");
        let (watchdog, driven) =
            Watchdog::driven(Arc::<MachineClock>::clone(&clock), runtime.handle().clone());
        let way = (number, world.net.clone(), world.store.clone(), Arc::clone(&world.ears));
        let link = Link::new(world.kind, way, watchdog.context(), (world.ttl, world.timeout));
        let backend: Arc<dyn LeaseBackend> = Arc::new(link.clone());
        let client = LeaseClient::with_operation_timeout(backend, &watchdog, world.timeout);
        Process { runtime, idle, driven, clock, client, link, watched: Arc::default(), tasks: Vec::new() }
    }

    pub(crate) fn spawn(&mut self, task: impl Future<Output = ()> + Send + 'static) {
        self.tasks.push(self.runtime.spawn(task));
    }

    /// Whether all that was spawned has ended.
    ///
    /// # Panics
    /// When a task did: the run has found a defect, or has one.
    pub(crate) fn is_done(&mut self) -> bool {
        self.tasks.retain(|task| !task.is_finished());
        self.tasks.is_empty()
    }

    /// Whether somebody in it holds a lease.
    pub(crate) fn holds(&self) -> bool {
        let watched = self.watched.lock().unwrap_or_else(PoisonError::into_inner);
        watched.iter().any(|one| one.lease.strong_count() > 0)
    }

    /// When the clock thread wants to run next, by the true time.
    pub(crate) fn next_wake(&self) -> u64 {
        self.clock.true_time_of(self.driven.next_wake())
    }

    /// Runs everything that is ready. With `clock_late` the clock thread is not scheduled yet.
    pub(crate) fn run(&mut self, clock_late: bool) {
        self.settle();
        while !clock_late && self.driven.next_wake() <= self.clock.now() {
            self.driven.turn();
            self.settle();
        }
        self.watch();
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
        f.debug_struct("Process").field("link", &self.link).finish_non_exhaustive()
    }
}
