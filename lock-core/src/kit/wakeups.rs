//! The waiters of one process, and the notifications that wake them. Every backend with notifications uses this registry.
//!
//! A waiter subscribes *before* the attempt whose refusal it waits on, and a wake-up is kept until it waits (I9).
//! Wakers run outside the lock, so a woken task may call back into the store.

use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;

use tokio::sync::Notify;

use crate::types::sync::{Mutex, lock};
use crate::{LeaseName, OwnerId, queue_ticket};

/// Waiters of one process, by key: a lease name, or whatever the store's notifications carry.
#[derive(Default)]
pub struct Wakeups(Mutex<HashMap<String, Vec<Arc<Subscriber>>>>);

struct Subscriber {
    /// None if every notification of the key concerns it.
    ticket: Option<String>,
    is_waiter: bool,
    bell: Notify,
}

/// A subscription to the wake-ups of one or more keys. Dropping it unsubscribes.
pub struct Wakeup {
    wakeups: Arc<Wakeups>,
    keys: Vec<String>,
    subscriber: Arc<Subscriber>,
}

impl Wakeups {
    /// An empty registry.
    pub fn new() -> Arc<Self> {
        Arc::default()
    }

    /// Subscribes to all wake-ups of a name, from now on.
    pub fn subscribe(self: &Arc<Self>, name: &LeaseName) -> Wakeup {
        self.add([name.as_str()], None, true)
    }

    /// Subscribes to the wake-ups of `key` that are meant for all waiters, or for `owner`'s [`queue_ticket`].
    pub fn subscribe_as(self: &Arc<Self>, key: &str, owner: &OwnerId) -> Wakeup {
        self.add([key], Some(queue_ticket(owner)), true)
    }

    /// Subscribes a [`Watcher`](crate::Watcher) to all wake-ups of `keys`. It does not count as [waiting](Wakeups::waiting).
    pub fn watch<'k>(self: &Arc<Self>, keys: impl IntoIterator<Item = &'k str>) -> Wakeup {
        self.add(keys, None, false)
    }

    fn add<'k>(
        self: &Arc<Self>,
        keys: impl IntoIterator<Item = &'k str>,
        ticket: Option<String>,
        is_waiter: bool,
    ) -> Wakeup {
        let subscriber = Arc::new(Subscriber { ticket, is_waiter, bell: Notify::new() });
        let keys: Vec<String> = keys.into_iter().map(str::to_owned).collect();
        let mut subscribed = lock(&self.0);
        for key in &keys {
            subscribed.entry(key.clone()).or_default().push(Arc::clone(&subscriber));
        }
        Wakeup { wakeups: Arc::clone(self), keys, subscriber }
    }

    /// Wakes all subscribers of a name.
    pub fn wake(&self, name: &LeaseName) {
        self.wake_ticket(name.as_str(), "");
    }

    /// Wakes the subscriber of `key` that has `ticket`. An empty ticket wakes all of them.
    pub fn wake_ticket(&self, key: &str, ticket: &str) {
        let is_meant = |subscriber: &&Arc<Subscriber>| {
            ticket.is_empty() || subscriber.ticket.as_ref().is_none_or(|own| own == ticket)
        };
        let meant = lock(&self.0).get(key).into_iter().flatten().filter(is_meant).cloned().collect();
        ring(meant);
    }

    /// Wakes the subscribers of every key, because notifications may have been lost.
    pub fn wake_all(&self) {
        let all = lock(&self.0).values().flatten().cloned().collect();
        ring(all);
    }

    /// The number of waiters of a name.
    pub fn waiting(&self, name: &LeaseName) -> usize {
        lock(&self.0).get(name.as_str()).map_or(0, |all| all.iter().filter(|one| one.is_waiter).count())
    }

    /// The number of keys with subscribers.
    pub fn names(&self) -> usize {
        lock(&self.0).len()
    }
}

fn ring(subscribers: Vec<Arc<Subscriber>>) {
    subscribers.iter().for_each(|subscriber| subscriber.bell.notify_one());
}

impl Wakeup {
    /// Completes once there has been a wake-up since the subscription, or since this last completed.
    ///
    /// # Cancel safety
    /// If the future is dropped, no wake-up is lost.
    pub async fn woken(&mut self) {
        self.subscriber.bell.notified().await;
    }
}

impl Drop for Wakeup {
    fn drop(&mut self) {
        let mut keys = lock(&self.wakeups.0);
        for key in &self.keys {
            let Some(subscribers) = keys.get_mut(key) else { continue };
            subscribers.retain(|other| !Arc::ptr_eq(other, &self.subscriber));
            if subscribers.is_empty() {
                keys.remove(key);
            }
        }
    }
}

impl fmt::Debug for Wakeups {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Wakeups").field("names", &self.names()).finish()
    }
}

impl fmt::Debug for Wakeup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Wakeup").field("keys", &self.keys).finish_non_exhaustive()
    }
}

#[cfg(all(test, not(shuttle)))]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn a_ticket_wakes_its_owner_and_no_other() {
        let (wakeups, name): (_, LeaseName) = (Wakeups::new(), "n".parse().expect("legal"));
        let owners = [1, 2].map(|byte| OwnerId::from_bytes([byte; 16]));
        let [first, second] = owners.map(|owner| wakeups.subscribe_as("n", &owner));
        let mut all = [first, second, wakeups.subscribe(&name)];
        let mut woken = || all.each_mut().map(|wakeup| wakeup.woken().now_or_never().is_some());
        wakeups.wake_ticket("n", &queue_ticket(&owners[1]));
        assert_eq!((woken(), woken()), ([false, true, true], [false; 3]));
        wakeups.wake_ticket("other", "");
        assert_eq!(woken(), [false; 3]);
        wakeups.wake(&name);
        assert_eq!(woken(), [true; 3]);
    }
}

#[cfg(all(test, shuttle))]
mod model {
    use super::*;

    /// However two subscriptions end, none is left in the table.
    #[test]
    fn the_two_last_subscriptions_end_at_once_and_leave_nothing() {
        crate::types::sync::explore(|| {
            let wakeups = Wakeups::new();
            let name: LeaseName = "n".parse().expect("legal");
            let leaving: Vec<_> = (0..2)
                .map(|_| {
                    let subscribed = wakeups.subscribe(&name);
                    shuttle::thread::spawn(move || drop(subscribed))
                })
                .collect();
            for thread in leaving {
                thread.join().expect("left");
            }
            assert_eq!(wakeups.names(), 0);
        });
    }
}
