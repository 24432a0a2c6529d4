//! Unwanted nodes of sessions that this client has given up.
//!
//! The client counts a session as over after an outage that is longer than its timeout. Servers that restart or elect a leader
//! give every session a full timeout again, so its nodes would block their names for that long.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use leasehold_backend_common::task::slept_until;
use leasehold_core::backend::{Retry, Setback};

use crate::conn::session::Key;
use crate::core::Store;
use crate::error::Failure;
use crate::lease::table::Entry;

const OP: &str = "end";

impl Store {
    /// Forgets an entry whose session is of no use, and deletes its node through another session when the servers respond.
    pub(crate) fn abandon(self: &Arc<Self>, entry: &Entry) {
        self.table.remove(entry.place);
        // A name that is to stay taken is left to the servers.
        if entry.keep_until <= self.link.now() && !self.keeps_ends.load(Ordering::Relaxed) {
            let deleting = delete(Arc::downgrade(self), entry.session.key, entry.path.clone());
            drop(self.link.context.io().spawn(deleting));
        }
    }
}

async fn delete(store: Weak<Store>, key: Key, path: String) {
    let mut retry = Retry::of_leftover();
    while let Some(store) = store.upgrade().filter(|store| !store.link.is_closed()) {
        let (link, tried) = (&store.link, store.link.now());
        let call = link.begin(OP);
        // A waiter needs this session anyway.
        let deleted = match store.pool.join(link, key, call).await {
            Ok(session) => store.delete(&session, &path, call).await,
            Err(error) => Err(error.into()),
        };
        let setback = match deleted {
            Err(Failure::Error(error)) => Setback::of(&error),
            Err(Failure::SessionOver) => Setback::Outage,
            _ => return,
        };
        let context = link.context.clone();
        drop(store);
        let Some(next) = retry.next(setback, tried, context.now()) else { return };
        if !slept_until(&context, next).await {
            return;
        }
    }
}
