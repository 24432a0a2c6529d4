//! Sleeping until a time of the watchdog's clock.

use std::collections::BTreeMap;
use std::fmt;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Weak;
use std::task::{Context, Poll, Waker};

use crate::{BootTime, OwnerId};

/// What sleeps and backends need from the watchdog.
pub(crate) trait Scheduler: Send + Sync {
    fn now(&self) -> BootTime;

    /// Sets the timer `id`, or a new one. Returns `None` once the watchdog stops.
    fn set_timer(&self, at: BootTime, id: Option<u64>, waker: Waker) -> Option<u64>;

    fn forget_timer(&self, at: BootTime, id: u64);

    /// See [`BackendContext::renew_soon`](crate::BackendContext::renew_soon).
    fn renew_soon(&self, owner: OwnerId);
}

/// The sleeps that nobody has woken yet, by time. Lives under the watchdog's lock, so that its next
/// wake is published together with the leases'.
#[derive(Default)]
pub(crate) struct Timers {
    by_time: BTreeMap<(BootTime, u64), Waker>,
    next_id: u64,
}

impl Timers {
    pub(crate) fn new_id(&mut self) -> u64 {
        self.next_id += 1;
        self.next_id
    }

    #[must_use = "dropped outside the lock"]
    pub(crate) fn set(&mut self, at: BootTime, id: u64, waker: Waker) -> Option<Waker> {
        self.by_time.insert((at, id), waker)
    }

    #[must_use = "dropped outside the lock"]
    pub(crate) fn remove(&mut self, at: BootTime, id: u64) -> Option<Waker> {
        self.by_time.remove(&(at, id))
    }

    pub(crate) fn next(&self) -> BootTime {
        self.by_time.first_key_value().map_or(BootTime::MAX, |((at, _), _)| *at)
    }

    /// Takes at most `limit` sleeps that are over.
    pub(crate) fn take_due(&mut self, now: BootTime, limit: usize, wakers: &mut Vec<Waker>) {
        for _ in 0..limit {
            match self.by_time.first_entry() {
                Some(entry) if entry.key().0 <= now => wakers.push(entry.remove()),
                _ => break,
            }
        }
    }

    pub(crate) fn take_all(&mut self) -> Vec<Waker> {
        std::mem::take(&mut self.by_time).into_values().collect()
    }

    pub(crate) fn len(&self) -> usize {
        self.by_time.len()
    }
}

/// Makes sleeps. Weak: keeps no watchdog alive.
#[derive(Clone)]
pub(crate) struct TimerHandle(pub(crate) Weak<dyn Scheduler>);

impl TimerHandle {
    pub(crate) fn sleep_until(&self, at: BootTime) -> Sleep {
        Sleep { shared: Weak::clone(&self.0), at, id: None }
    }
}

/// The output of `future`, or `None` if `at` comes first. A future that is ready at once needs no timer.
#[allow(clippy::future_not_send)] // Send whenever `future` is
pub(crate) async fn timeout_at<F: Future>(
    timers: impl Fn() -> TimerHandle,
    at: BootTime,
    future: F,
) -> Option<F::Output> {
    let (mut future, mut sleep) = (pin!(future), None);
    poll_fn(|cx| match future.as_mut().poll(cx) {
        Poll::Ready(output) => Poll::Ready(Some(output)),
        Poll::Pending => {
            Pin::new(sleep.get_or_insert_with(|| timers().sleep_until(at))).poll(cx).map(|()| None)
        }
    })
    .await
}

/// The future of [`crate::BackendContext::sleep_until`]. Cancel-safe: dropping it cancels the timer.
#[must_use = "a sleep does nothing unless awaited"]
pub struct Sleep {
    shared: Weak<dyn Scheduler>,
    at: BootTime,
    id: Option<u64>,
}

impl Future for Sleep {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let Some(shared) = self.shared.upgrade() else { return Poll::Ready(()) };
        if shared.now() >= self.at {
            return Poll::Ready(());
        }
        match shared.set_timer(self.at, self.id, cx.waker().clone()) {
            Some(id) => {
                self.id = Some(id);
                Poll::Pending
            }
            None => Poll::Ready(()),
        }
    }
}

impl Drop for Sleep {
    fn drop(&mut self) {
        if let (Some(id), Some(shared)) = (self.id, self.shared.upgrade()) {
            shared.forget_timer(self.at, id);
        }
    }
}

impl fmt::Debug for Sleep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Sleep").field("at", &self.at).finish_non_exhaustive()
    }
}
