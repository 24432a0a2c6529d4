//! The sessions of leases that are session-level locks: whose each is, and one statement after another on it.
//!
//! 1. An owner's session is in the map from before his acquire is sent until his release is answered. Whoever asks something on
//!    it waits for his [turn](Seat::turn), in a call that goes on when its caller goes away.
//! 2. One that holds nothing any more goes back to those that lie idle ([`crate::conn::pool`]); one that has ended stays in the map, so
//!    that its lease is not taken for one on somebody else's session.
//!
//! What can go wrong, and where it is handled:
//! * A session is silent: whoever else needs it has it closed ([`Seat::turn`]).
//! * Two attempts of one owner open a session each: the second one is given up ([`Sessions::seat`]).

use std::collections::HashMap;
use std::sync::Arc;

use leasehold_backend_common::Flag;
use leasehold_backend_common::call::Call;
use leasehold_core::{BackendContext, BackendError, BootTime, ErrorKind, OwnerId};
use parking_lot::Mutex;
use tokio::sync::{MutexGuard, Notify};

use crate::conn::connector::Connector;
use crate::conn::login::Purpose;
use crate::conn::pool::{Pool, Taken};
use crate::error::ERRORS;

/// Leases whose session has ended are remembered until they are released; beyond so many, none is.
const ENDED_MAX: usize = 4_096;

/// The sessions of a backend.
#[derive(Debug)]
pub(crate) struct Sessions {
    /// Those that hold nothing, and the room for all.
    pub(crate) free: Arc<Pool>,
    most: usize,
    state: Mutex<State>,
    /// Whether a task looks after them ([`crate::lease::lookout`]).
    pub(crate) is_looked_after: Flag,
}

#[derive(Debug, Default)]
struct State {
    /// By whom each is used: from before its acquire is sent until its release is answered. One that has ended stays
    /// there, so that its lease is not taken for one on somebody else's session.
    held: HashMap<OwnerId, Arc<Seat>>,
    is_closed: bool,
}

/// The session of one owner.
#[derive(Debug)]
pub(crate) struct Seat {
    /// None when it has ended, or holds nothing any more and was put back.
    pub(crate) session: tokio::sync::Mutex<Option<Held>>,
    /// Told to whoever waits for an answer on it: others need it, and it is to be closed.
    pub(super) wanted: Notify,
    /// The server's process for it.
    pub(crate) pid: i32,
}

/// A session that is one owner's.
#[derive(Debug)]
pub(crate) struct Held {
    pub(crate) taken: Taken,
    /// Whether its lock is a lease, as far as is known.
    pub(crate) has_lease: bool,
    /// After how long without a statement the server ends it, in ms.
    pub(crate) cut_off_ms: u64,
}

impl Sessions {
    pub(crate) fn new(most: usize) -> Self {
        let free = Pool::new(Purpose::Lock, most);
        Sessions { free, most, state: Mutex::default(), is_looked_after: Flag::default() }
    }

    pub(crate) fn held(&self, owner: OwnerId) -> Option<Arc<Seat>> {
        self.state.lock().held.get(&owner).cloned()
    }

    /// The owners of leases on whose sessions nothing is under way, and the server's processes for them.
    pub(crate) fn leases(&self) -> Vec<(OwnerId, i32)> {
        let lease = |(owner, seat): (&OwnerId, &Arc<Seat>)| {
            let mut session = seat.session.try_lock().ok()?;
            let held = session.as_mut().filter(|held| held.has_lease)?;
            Some((*owner, held.taken.session().process.pid))
        };
        self.state.lock().held.iter().filter_map(lease).collect()
    }

    /// Whether any has not ended, whatever it is used for.
    pub(crate) fn are_used(&self) -> bool {
        let is_used = |seat: &Arc<Seat>| seat.session.try_lock().map_or(true, |session| session.is_some());
        self.state.lock().held.values().any(is_used)
    }

    /// Forgets a session, which ends with the last call that uses it.
    pub(crate) fn forget(&self, owner: OwnerId, seat: &Arc<Seat>) {
        let mut state = self.state.lock();
        // Not one that took its place.
        let is_same = state.held.get(&owner).is_some_and(|held| Arc::ptr_eq(held, seat));
        let gone = if is_same { state.held.remove(&owner) } else { None };
        drop(state);
        drop(gone);
    }

    /// The session of this owner, one that lies idle, or a new one.
    pub(crate) async fn seat(
        &self,
        conn: &Arc<Connector>,
        call: Call<'_>,
        owner: OwnerId,
    ) -> Result<Arc<Seat>, BackendError> {
        let op = call.op();
        conn.refuse_closed(op)?;
        if let Some(seat) = self.held(owner) {
            return Ok(seat);
        }
        let Some(taken) = self.free.take_free(call, conn).await? else {
            conn.refuse_closed(op)?;
            let most = self.most;
            let message = format!(
                "this backend has {most} leases and attempts under way, and each takes a connection: \
                 nothing was granted. Raise the parameter connections (and the server's max_connections), \
                 or use mode=rows"
            );
            return Err(ERRORS.refused(op, ErrorKind::Unavailable, message));
        };
        let mut held = Held { taken, has_lease: false, cut_off_ms: 0 };
        let pid = held.taken.session().process.pid;
        let seat =
            Arc::new(Seat { session: tokio::sync::Mutex::new(Some(held)), wanted: Notify::new(), pid });
        let mut state = self.state.lock();
        if state.is_closed {
            return Err(ERRORS.closed(op));
        }
        if state.held.len() >= ENDED_MAX {
            state.held.retain(|_, seat| seat.session.try_lock().map_or(true, |session| session.is_some()));
        }
        // Where another attempt of the same owner was quicker, its session is this one's too.
        Ok(Arc::clone(state.held.entry(owner).or_insert_with(|| Arc::clone(&seat))))
    }

    /// Ends them all. Grants stay in their rows until their time is over.
    pub(crate) fn close(&self) {
        let ended = {
            let mut state = self.state.lock();
            state.is_closed = true;
            std::mem::take(&mut state.held)
        };
        drop(ended);
    }
}

impl Seat {
    /// The session, when others have done with it. One whose user waits in vain until `until` is closed.
    pub(crate) async fn turn(
        &self,
        context: &BackendContext,
        until: BootTime,
    ) -> MutexGuard<'_, Option<Held>> {
        if let Some(session) = context.timeout_at(until, self.session.lock()).await {
            return session;
        }
        self.wanted.notify_one();
        let mut session = self.session.lock().await;
        *session = None;
        session
    }
}
