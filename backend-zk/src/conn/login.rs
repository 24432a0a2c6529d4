//! Follows `password_file`.
//!
//! A digest login is an identity, which the servers never refuse: only ACLs do. The first password owns the nodes that
//! exist already, so a session keeps it and adds the one that the file has now.

use std::sync::{Arc, Weak};

use crate::ZkConfig;
use crate::conn::link::Link;
use crate::core::Store;

/// The logins of a session as `user:password`, the current one last.
pub(crate) fn logins(config: &ZkConfig) -> Vec<String> {
    let (Some(user), Some(first)) = (&config.user, &config.password) else { return Vec::new() };
    let mut all = vec![format!("{user}:{}", first.expose()), format!("{user}:{}", first.current().expose())];
    all.dedup();
    all
}

/// Gives open sessions the current login after a call was denied. Runs until the backend is gone.
pub(crate) async fn follow_password(store: Weak<Store>, link: Arc<Link>) {
    // The client keeps every login that it is given, and repeats them all on a reconnect.
    let mut given: Vec<(i64, String)> = Vec::new();
    loop {
        link.denied.notified().await;
        let Some(store) = store.upgrade().filter(|_| !link.is_closed()) else { return };
        let [_, current] = &logins(&link.config)[..] else { continue };
        let sessions: Vec<_> = store.pool.sessions();
        for session in sessions.iter().filter(|it| !given.contains(&(it.id, current.clone()))) {
            if let Ok(client) = session.client() {
                // The request is queued by this call, ahead of the session's later ones.
                drop(client.auth("digest", current.as_bytes()));
            }
        }
        given = sessions.iter().map(|session| (session.id, current.clone())).collect();
    }
}
