//! Checks the servers' session limits again after a reconnect.
//!
//! A server applies its own `maxSessionTimeout` to a session that reconnects, and the client reports neither the new timeout nor
//! which server it reached. So every server is asked for a new session of the same length. A session that any of them would
//! shorten is retired: its nodes move to a session of verified length, or their leases are lost. Only a renewal can report
//! that, so the holders renew at once.

use std::pin::pin;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::{Either, join, join_all, select};
use leasehold_backend_common::task::slept_until;
use leasehold_core::backend::Backoff;

use crate::conn::link::{Link, Wanted};
use crate::conn::session::Session;
use crate::core::Store;
use crate::lease::sweep::retire;
use crate::lease::table::Kind;

/// A server that gives no session, for example at its connection limit, is asked until it does: it may be the one that
/// shortened ours.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_millis(12_800));
/// A lease has this part of a shortened timeout to move. The rest is for its holder to stop.
pub(super) const MOVE_DIVISOR: u32 = 8;

/// Runs until the backend is gone.
pub(crate) async fn recheck(store: Weak<Store>, link: Arc<Link>) {
    link.reconnected.notified().await;
    while store.strong_count() > 0 && !link.is_closed() {
        let checks = join_all(link.endpoints.iter().map(|endpoint| check(&store, &link, endpoint)));
        // Another reconnect starts the checks over.
        if let Either::Left((_, next)) = select(pin!(checks), pin!(link.reconnected.notified())).await {
            next.await;
        }
    }
}

async fn check(store: &Weak<Store>, link: &Link, endpoint: &str) {
    let mut backoff = BACKOFF;
    loop {
        let Some(timeout) = store.upgrade().and_then(|store| store.pool.longest_timeout()) else { return };
        let wanted = Wanted { timeout, silence: None, is_detached: false };
        let call = link.begin_connect();
        let Some(given) =
            link.connect_to(endpoint, wanted, call).await.map(|client| client.session_timeout())
        else {
            if !slept_until(&link.context, link.now() + backoff.next_jittered()).await {
                return;
            }
            continue;
        };
        // Only a shorter answer reveals the limit. A longer session may have been opened meanwhile, and was verified then.
        if given >= timeout {
            return;
        }
        let Some(store) = store.upgrade() else { return };
        for session in store.pool.sessions() {
            if session.keeps_names() && session.timeout > given && session.shorten(given) {
                let store = Arc::clone(&store);
                drop(link.context.io().spawn(async move {
                    join(hurry(&store, &session, given / MOVE_DIVISOR), retire(&store, &session)).await;
                }));
            }
        }
        return;
    }
}

/// Has the leases of a session renewed until none is left. One request is not enough: a renewal in flight ignores it.
async fn hurry(store: &Store, session: &Arc<Session>, every: Duration) {
    let link = &store.link;
    loop {
        let mut held = store.table.wanted_on(session);
        held.retain(|entry| entry.kind == Kind::Held);
        held.iter().filter_map(|entry| entry.owner).for_each(|owner| link.context.renew_soon(owner));
        if held.is_empty() || link.is_closed() || !slept_until(&link.context, link.now() + every).await {
            return;
        }
    }
}
