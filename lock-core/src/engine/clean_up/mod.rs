//! When a client takes a step of the clean-up: on a timer from its first grant on, and sometimes before it exits.
//!
//! The step itself is a recipe, which the client is given when it is created.

pub(crate) mod position;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::sync::{Mutex, Notify};
use tokio::task::AbortHandle;

use self::position::{Pace, Position};
use crate::contract::sweep::{SweepRequest, SweepScope};
use crate::engine::client::ClientInner;
use crate::{BackendContext, BootTime, LeaseClient, LeaseName, Token};

/// Switches the clean-up off, unless it is empty or `0`.
const SWITCH: &str = "LEASEHOLD_NO_CLEAN_UP";
/// The longest that a step delays an exit.
const EXIT_LIMIT: Duration = Duration::from_secs(1);
/// One exit in this many takes a step, so the median run sends nothing for it.
const EXITS_PER_STEP: u32 = 3;
/// A client with this many grants always steps at its exit. In a local file, each so many are followed by a page.
const MANY_GRANTS: u64 = 256;
/// Each so many grants cut a long rest short, because they may have used as many names.
const BUSY_GRANTS: u64 = 16 * MANY_GRANTS;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Occasion {
    Timer,
    /// The timer of a client that has had many grants.
    Busy,
    Exit,
}

/// Takes a step, and returns the time until the next.
pub(crate) type Step =
    for<'a> fn(&'a LeaseClient, &'a mut Position, Pace, Occasion) -> BoxFuture<'a, Duration>;

#[derive(Default)]
pub(crate) struct CleanUp {
    step: Option<Step>,
    is_stopped: AtomicBool,
    is_hurried: AtomicBool,
    grants: AtomicU64,
    /// The first token. It seeds the random choices, so that they repeat in a test with a virtual clock.
    seed: AtomicU64,
    busy: Arc<Notify>,
    timer: OnceLock<AbortHandle>,
    /// Locked during a step.
    position: Mutex<Position>,
    /// The cursor of the pages that follow grants.
    local_cursor: Mutex<String>,
}

impl CleanUp {
    pub(crate) fn new(step: Option<Step>) -> Self {
        let is_on = |_: &Step| std::env::var_os(SWITCH).is_none_or(|value| value.is_empty() || value == "0");
        CleanUp { step: step.filter(is_on), ..CleanUp::default() }
    }

    pub(crate) fn stop_timer(&self) {
        if let Some(timer) = self.timer.get() {
            timer.abort();
        }
    }

    fn step(&self) -> Option<Step> {
        self.step.filter(|_| !self.is_stopped.load(Ordering::Relaxed))
    }

    fn pace(&self) -> Pace {
        if self.is_hurried.load(Ordering::Relaxed) { Pace::HURRIED } else { Pace::NORMAL }
    }

    fn random(&self) -> fastrand::Rng {
        fastrand::Rng::with_seed(self.seed.load(Ordering::Relaxed))
    }
}

impl LeaseClient {
    /// This client takes no further step of the clean-up. For tests that account for every request.
    #[must_use]
    pub fn without_clean_up(self) -> Self {
        self.0.clean_up.is_stopped.store(true, Ordering::Relaxed);
        self
    }

    /// This new client cleans up within seconds, and spares no recent record. For tests in real time.
    #[doc(hidden)]
    #[must_use]
    pub fn with_hurried_clean_up(self) -> Self {
        self.0.clean_up.is_hurried.store(true, Ordering::Relaxed);
        self
    }

    /// Ends the clean-up, sometimes with a last step if `limit` has room for one.
    pub async fn finish_clean_up(&self, limit: Duration) {
        let own = &self.0.clean_up;
        let Some(step) = own.step().filter(|_| !self.is_inherited()) else { return };
        own.is_stopped.store(true, Ordering::Relaxed);
        let is_store_failing = self.pending_writes().iter().any(|write| write.kind.delays_exit());
        if own.timer.get().is_some() && limit >= EXIT_LIMIT && !is_store_failing {
            let is_chosen =
                own.grants.load(Ordering::Relaxed) >= MANY_GRANTS || own.random().u32(..EXITS_PER_STEP) == 0;
            let last_step = async {
                // A timed step that is under way serves as the last one.
                let Ok(mut position) = own.position.try_lock() else {
                    return drop(own.position.lock().await);
                };
                if is_chosen && self.sweep_scope() != Some(SweepScope::Guest) {
                    let apart = self.apart();
                    step(&apart, &mut position, own.pace(), Occasion::Exit).await;
                    // An abandoned removal has dropped a limit's guard, which would hold up the next caller.
                    apart.await_cleanups(EXIT_LIMIT).await;
                }
            };
            self.by(self.now() + EXIT_LIMIT, last_step).await;
        }
        own.stop_timer();
    }

    /// Counts a grant. The first one starts the timer, so a client that only reads never cleans up.
    pub(crate) fn note_grant(&self, name: &LeaseName, token: Token) {
        let own = &self.0.clean_up;
        if own.step().is_none() || name.is_reserved() {
            return;
        }
        let grants = own.grants.fetch_add(1, Ordering::Relaxed) + 1;
        if grants == 1 && self.sweep_scope().is_some() {
            own.seed.store(token.get(), Ordering::Relaxed);
            let context = self.0.watchdog.context();
            let timer = keep_stepping(
                Arc::downgrade(&self.0),
                context.clone(),
                Arc::clone(&own.busy),
                own.pace(),
                own.random(),
            );
            let _ = own.timer.set(context.io().spawn(timer).abort_handle());
        }
        if grants.is_multiple_of(BUSY_GRANTS) {
            own.busy.notify_one();
        }
        if grants.is_multiple_of(MANY_GRANTS) && self.sweep_scope() == Some(SweepScope::LocalFile) {
            self.0.watchdog.context().io().spawn(self.clone().sweep_local_page());
        }
    }

    fn sweep_scope(&self) -> Option<SweepScope> {
        self.backend().facets().sweep.map(|sweep| sweep.scope())
    }

    async fn sweep_local_page(self) {
        let own = &self.0.clean_up;
        let (Some(sweep), Ok(mut cursor)) = (self.backend().facets().sweep, own.local_cursor.try_lock())
        else {
            return;
        };
        let request = SweepRequest {
            cursor: cursor.clone(),
            age: own.pace().age,
            until: BootTime::MAX,
            is_node: false,
        };
        if let Ok(page) = sweep.remove_free_names(&request).await {
            *cursor = page.next.unwrap_or_default();
        }
    }
}

async fn keep_stepping(
    client: Weak<ClientInner>,
    context: BackendContext,
    busy: Arc<Notify>,
    pace: Pace,
    mut random: fastrand::Rng,
) {
    let mut pause = pace.age.max(pace.rest_min);
    loop {
        // Clients that share a rest must not all wake at its end.
        let jitter = pause.min(pace.rest_min).mul_f64(random.f64() / 4.0);
        let (earliest, due) =
            (context.now() + pause.min(pace.rest_min) + jitter, context.now() + pause + jitter);
        context.sleep_until(earliest).await;
        let occasion =
            context.timeout_at(due, busy.notified()).await.map_or(Occasion::Timer, |()| Occasion::Busy);
        // Sleeps end at once when the watchdog has stopped.
        let Some(client) = client.upgrade().map(LeaseClient).filter(|_| context.now() >= earliest) else {
            return;
        };
        let Some(step) = client.0.clean_up.step() else { return };
        let mut position = client.0.clean_up.position.lock().await;
        pause = step(&client.apart(), &mut position, pace, occasion).await;
    }
}
