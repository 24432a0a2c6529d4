//! The connections that hold a client's [bells](crate::wait::ringing).

use std::sync::Arc;
use std::time::Duration;

use leasehold_backend_common::listen::OP;
use leasehold_core::{BackendContext, BootTime, OwnerId};
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::conn::pool::{Pool, Taken};
use crate::error::Does;

/// The longest block. Its snapshot holds up `VACUUM` and `CREATE INDEX CONCURRENTLY` in the whole database, and closing waits
/// for it. A bell that is unused for so long is unlocked.
pub(super) const SLICE: Duration = Duration::from_millis(250);
/// Each takes a connection from the pool for calls. Further waiters listen.
pub(super) const BELLS_MAX: usize = 2;

/// A connection whose session has the advisory lock of an owner's ticket. Dropping it unlocks in the background.
#[derive(Debug)]
pub(super) struct Bell {
    pub(super) owner: OwnerId,
    /// None during a statement, so that cancelling it closes the connection.
    pub(super) taken: Option<Taken>,
    pub(super) pool: Arc<Pool>,
    pub(super) context: BackendContext,
    pub(super) _room: OwnedSemaphorePermit,
}

impl Drop for Bell {
    fn drop(&mut self) {
        let Some(mut taken) = self.taken.take() else { return };
        let context = self.context.clone();
        self.context.io().spawn(async move {
            let unlock =
                taken.session().run_text(OP, Does::Read, "SELECT pg_advisory_unlock_all()".to_owned());
            // Otherwise closing the connection unlocks.
            if matches!(context.timeout(SLICE * 4, unlock).await, Some(Ok(_))) {
                taken.put_back();
            }
        });
    }
}

#[derive(Debug)]
pub(crate) struct Bells {
    room: Arc<Semaphore>,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// The bells between two statements, each with the time from which it counts as unused.
    resting: Vec<(Bell, BootTime)>,
    is_swept: bool,
    was_woken: bool,
}

impl Bells {
    pub(crate) fn new() -> Arc<Self> {
        Arc::new(Bells { room: Arc::new(Semaphore::new(BELLS_MAX)), state: Mutex::default() })
    }

    /// Notes that the store has woken a waiter.
    pub(super) fn woken(&self) {
        self.state.lock().was_woken = true;
    }

    /// Room for a bell, if this client has been woken before. One that waits only once gains nothing by a bell.
    pub(super) fn admit(&self) -> Option<OwnedSemaphorePermit> {
        if !self.state.lock().was_woken {
            return None;
        }
        Arc::clone(&self.room).try_acquire_owned().ok()
    }

    /// Gives up bells for good, for a role that may not use them.
    pub(super) fn disable(&self) {
        self.room.close();
    }

    pub(super) fn take(&self, owner: &OwnerId) -> Option<Bell> {
        let mut state = self.state.lock();
        let at = state.resting.iter().position(|(bell, _)| bell.owner == *owner)?;
        Some(state.resting.swap_remove(at).0)
    }

    /// Keeps a bell for its owner's next statement, for one or two slices.
    pub(super) fn keep(self: &Arc<Self>, bell: Bell) {
        let now = bell.context.now();
        self.keep_past(bell, now);
    }

    /// As [`Bells::keep`], counted from `time`.
    pub(super) fn keep_past(self: &Arc<Self>, bell: Bell, time: BootTime) {
        let context = bell.context.clone();
        let mut state = self.state.lock();
        state.resting.push((bell, time));
        if !std::mem::replace(&mut state.is_swept, true) {
            drop(state);
            context.io().spawn(Arc::clone(self).sweep(context.clone()));
        }
    }

    pub(crate) fn clear(&self) {
        let resting = std::mem::take(&mut self.state.lock().resting);
        drop(resting);
    }

    async fn sweep(self: Arc<Self>, context: BackendContext) {
        loop {
            let began = context.now();
            context.sleep(SLICE).await;
            // Sleeps end at once when the watchdog has stopped.
            let has_stopped = context.now() < began + SLICE;
            let (_unused, is_swept) = {
                let mut state = self.state.lock();
                let unused: Vec<_> =
                    state.resting.extract_if(.., |(_, at)| has_stopped || *at <= began).collect();
                state.is_swept = !state.resting.is_empty();
                (unused, state.is_swept)
            };
            if !is_swept {
                return;
            }
        }
    }
}
