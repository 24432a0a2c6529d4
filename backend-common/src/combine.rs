//! The queue of a backend that sends concurrent calls as one request.
//!
//! A call is sent directly while few are in flight, so a lone call never waits. Further calls are queued, and tasks on the
//! I/O thread send the queue in batches.

use std::collections::VecDeque;
use std::fmt;
use std::sync::{Mutex, MutexGuard, PoisonError};

use tokio::sync::{Semaphore, SemaphorePermit};

/// Calls that wait for a batch, and the number of tasks that send batches. At most `IN_FLIGHT` direct calls and as
/// many batches are in flight.
pub struct Combiner<C, const IN_FLIGHT: usize> {
    direct: Semaphore,
    backlog: Mutex<(VecDeque<C>, usize)>,
}

impl<C, const IN_FLIGHT: usize> Default for Combiner<C, IN_FLIGHT> {
    fn default() -> Self {
        Combiner { direct: Semaphore::new(IN_FLIGHT), backlog: Mutex::default() }
    }
}

impl<C, const IN_FLIGHT: usize> Combiner<C, IN_FLIGHT> {
    fn backlog(&self) -> MutexGuard<'_, (VecDeque<C>, usize)> {
        self.backlog.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A permit to send one call directly.
    pub fn direct(&self) -> Option<SemaphorePermit<'_>> {
        self.direct.try_acquire().ok()
    }

    /// Queues a call. True if the caller has to start a sender, which calls [`Combiner::pop`] until it returns `None`.
    pub fn push(&self, call: C) -> bool {
        let (calls, senders) = &mut *self.backlog();
        calls.push_back(call);
        let starts = *senders < IN_FLIGHT;
        *senders += usize::from(starts);
        starts
    }

    /// The next batch: the oldest calls that are still wanted, as long as they fit. The first one must fit.
    pub fn pop(&self, is_wanted: impl Fn(&C) -> bool, mut fits: impl FnMut(&C) -> bool) -> Option<Vec<C>> {
        let (calls, senders) = &mut *self.backlog();
        calls.retain(is_wanted);
        let batch: Vec<C> = std::iter::from_fn(|| calls.pop_front_if(|call| fits(call))).collect();
        *senders -= usize::from(batch.is_empty());
        (!batch.is_empty()).then_some(batch)
    }
}

impl<C, const IN_FLIGHT: usize> fmt::Debug for Combiner<C, IN_FLIGHT> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Combiner").finish_non_exhaustive()
    }
}
