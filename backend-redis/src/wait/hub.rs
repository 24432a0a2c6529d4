//! One subscription for all waiters of a server. It shares the connection of renewals, which takes RESP3; without that
//! it has a connection of its own.
//!
//! 1. A waiter joins the channel of its name, and is made only when the server has acknowledged the subscription.
//! 2. A message wakes the waiter whose ticket it carries, or all waiters if it is empty.
//! 3. The connection breaks: every bell rings once, since nobody knows what was missed, and once more when the new
//!    connection has subscribed to everything again.
//! 4. The last waiter of a channel leaves: its subscription is given up [`LINGER`] later, so that the next one finds
//!    it still there. Without channels a connection of its own is closed.
//!
//! What can go wrong, and where it is handled:
//! * The connection is half-open and silent: it is pinged every [`PING_EVERY`].
//! * The server is away: tries with growing pauses, one at a time ([`Hub::connects`] counts them).
//! * The server refuses the subscription (a missing right): whoever joins is told.
//! * A woken task calls back into the backend at once: wakers run outside of the lock ([`publish`]).
//! * A message is lost all the same: waiters look again when the holder they saw has run out (I9).

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use leasehold_core::{BackendContext, BackendError, BootTime, OwnerId, Wakeup, Wakeups};
use tokio::sync::{Notify, watch};

use crate::error::closed;

pub(super) const OP: &str = "waiter";
/// How long a channel without waiters stays subscribed.
const LINGER: Duration = Duration::from_secs(2);

/// The channels that somebody waits on.
#[derive(Debug, Default)]
pub(crate) struct Hub {
    state: Mutex<State>,
    pub(crate) wakeups: Arc<Wakeups>,
    pub(super) changed: Notify,
    pub(super) connects: AtomicU64,
    seats: AtomicU64,
}

#[derive(Debug, Default)]
struct State {
    channels: HashMap<String, Channel>,
    is_listening: bool,
    is_closed: bool,
    /// Counts failed tries, so that whoever joins knows those that came after.
    failures: u64,
    last_error: Option<BackendError>,
}

#[derive(Debug)]
struct Channel {
    /// Whether the server has acknowledged the subscription on the present connection.
    is_subscribed: watch::Sender<bool>,
    waiters: usize,
    /// Since when nobody waits.
    empty_since: BootTime,
}

/// A place at a channel. Dropping it leaves.
#[derive(Debug)]
pub(crate) struct Seat {
    hub: Arc<Hub>,
    context: BackendContext,
    channel: String,
    is_subscribed: watch::Receiver<bool>,
    pub(crate) wakeup: Wakeup,
}

impl Hub {
    fn state(&self) -> std::sync::MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn connects(&self) -> u64 {
        self.connects.load(Ordering::Relaxed)
    }

    pub(crate) fn has_waiters(&self) -> bool {
        self.seats.load(Ordering::Relaxed) > 0
    }

    /// How many channels are kept, for tests.
    pub(crate) fn channels(&self) -> usize {
        self.state().channels.len()
    }

    /// Takes a seat, and calls `start` if no listener runs. Also returns how often connecting has failed so far.
    pub(super) fn enter(
        self: &Arc<Self>,
        channel: String,
        owner: &OwnerId,
        context: &BackendContext,
        start: impl FnOnce(),
    ) -> Result<(Seat, u64), BackendError> {
        let wakeup = self.wakeups.subscribe_as(&channel, owner);
        let entered = {
            let mut state = self.state();
            // A close that came meanwhile has rung all bells that there were.
            if state.is_closed {
                return Err(closed(OP));
            }
            let entry = state.channels.entry(channel.clone()).or_insert_with(|| Channel {
                is_subscribed: watch::Sender::new(false),
                waiters: 0,
                empty_since: BootTime::ZERO,
            });
            entry.waiters += 1;
            self.seats.fetch_add(1, Ordering::Relaxed);
            let is_subscribed = entry.is_subscribed.subscribe();
            if !state.is_listening {
                state.is_listening = true;
                start();
            }
            let seat =
                Seat { hub: Arc::clone(self), context: context.clone(), channel, is_subscribed, wakeup };
            (seat, state.failures)
        };
        self.changed.notify_one();
        Ok(entered)
    }

    /// Rings every bell; nothing is subscribed to from here on.
    pub(super) fn down(&self, error: BackendError) {
        let bells: Vec<_> = {
            let mut state = self.state();
            state.failures += 1;
            state.last_error = Some(error);
            state.channels.values().map(|channel| channel.is_subscribed.clone()).collect()
        };
        publish(bells, false);
        self.wakeups.wake_all();
    }

    /// Marks channels as subscribed; rings those that were not new.
    pub(super) fn up(&self, channels: &[String], is_again: bool) {
        let bells: Vec<_> = {
            let mut state = self.state();
            // Closed is closed: whoever joins is to be told.
            if state.is_closed {
                return;
            }
            state.last_error = None;
            let channels = channels.iter().filter_map(|channel| state.channels.get(channel));
            channels.map(|channel| channel.is_subscribed.clone()).collect()
        };
        if is_again {
            channels.iter().for_each(|channel| self.wakeups.wake_ticket(channel, ""));
        }
        publish(bells, true);
    }

    /// What to subscribe to, and what to give up.
    pub(super) fn differences(&self, now: BootTime) -> (Vec<String>, Vec<String>) {
        let mut state = self.state();
        let over: Vec<String> = state
            .channels
            .iter()
            .filter(|(_, channel)| channel.waiters == 0 && now >= channel.empty_since + LINGER)
            .map(|(name, _)| name.clone())
            .collect();
        for name in &over {
            state.channels.remove(name);
        }
        let wanted = state.channels.iter().filter(|(_, channel)| !*channel.is_subscribed.borrow());
        (wanted.map(|(name, _)| name.clone()).collect(), over)
    }

    /// Whether the listener may go: nobody waits, and nobody has lately.
    pub(super) fn may_stop(&self) -> bool {
        let mut state = self.state();
        let stops = state.is_closed || state.channels.is_empty();
        if stops {
            state.is_listening = false;
        }
        stops
    }

    /// Whether there is nothing to listen for.
    pub(super) fn is_idle(&self) -> bool {
        let state = self.state();
        state.is_closed || state.channels.is_empty()
    }

    /// Wakes everybody for good; no listener runs any more.
    pub(crate) fn close(&self) {
        self.state().is_closed = true;
        self.down(closed("waiter"));
        self.changed.notify_one();
    }
}

/// Never called under the hub's lock: a waker may run any code, and may join or leave a channel.
fn publish(channels: Vec<watch::Sender<bool>>, is_subscribed: bool) {
    channels.iter().for_each(|channel| _ = channel.send_replace(is_subscribed));
}

impl Seat {
    pub(super) async fn subscribed(&mut self, failures: u64) -> Result<(), BackendError> {
        loop {
            if *self.is_subscribed.borrow_and_update() {
                return Ok(());
            }
            {
                let state = self.hub.state();
                if let Some(error) = state.last_error.as_ref().filter(|_| state.failures > failures) {
                    return Err(error.clone());
                }
            }
            // An error means that the channel is gone, and it lives as long as this seat.
            if self.is_subscribed.changed().await.is_err() {
                return Err(closed("waiter"));
            }
        }
    }
}

impl Drop for Seat {
    fn drop(&mut self) {
        self.hub.seats.fetch_sub(1, Ordering::Relaxed);
        // Outside the lock: the clock may be the user's.
        let now = self.context.now();
        let mut state = self.hub.state();
        let Some(channel) = state.channels.get_mut(&self.channel) else { return };
        channel.waiters = channel.waiters.saturating_sub(1);
        if channel.waiters == 0 {
            channel.empty_since = now;
        }
    }
}
