//! Sets `TCP_NODELAY` on a session's socket. Without it, the second of two pipelined requests waits for a round trip.
//!
//! zookeeper-client neither sets the option nor exposes its socket, and it may write two queued requests separately. Another
//! library may have a connection to the same server, so the socket is found by elimination, in the kernel's tables alone:
//!
//! 1. The candidates are this process's connections to the servers' ports. The session's is among them.
//! 2. The session sends a long read. A connection that has sent fewer bytes by its answer is not the session's.
//! 3. While several are left, that is repeated with a longer read. If none or several remain, nothing is changed.
//!
//! This runs on the thread that drives the session, so the descriptor cannot be closed and reused between its check and its use.

use std::collections::HashSet;
use std::os::fd::{BorrowedFd, RawFd};
use std::pin::pin;
use std::sync::Weak;
use std::time::Duration;

use futures_util::future::{Either, select};
use leasehold_core::BackendContext;
use leasehold_core::backend::Backoff;
use parking_lot::Mutex;
use tokio::runtime::RuntimeFlavor;
use zookeeper_client::{Client, SessionState, StateWatcher};

use crate::conn::link::Link;
use crate::sys::diag::acknowledged;
use crate::sys::sockets::{descriptors, inode_of};

/// The first read's length. It doubles in each round, to 64 KiB.
const PROBE_BYTES: usize = 1024;
const ROUNDS_MAX: usize = 7;
/// Random pauses separate sessions that connected together.
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(4);

struct Search {
    /// Weak, because a session stays open while its client exists.
    client: Weak<Mutex<Option<Client>>>,
    context: BackendContext,
    ports: Vec<u16>,
    root: String,
}

/// Sets the option on each connection of a session, in the background.
pub(super) fn maintain(link: &Link, client: Weak<Mutex<Option<Client>>>) {
    let ports: HashSet<u16> =
        link.endpoints.iter().filter_map(|at| at.rsplit(':').next()?.parse().ok()).collect();
    let root = link.config.root.clone();
    let search = Search { client, context: link.context.clone(), ports: Vec::from_iter(ports), root };
    if link.context.io().runtime_flavor() == RuntimeFlavor::CurrentThread
        && let Some(states) = search.with_client(Client::state_watcher)
    {
        drop(link.context.io().spawn(search.follow(states)));
    }
}

impl Search {
    fn with_client<T>(&self, with: impl FnOnce(&Client) -> T) -> Option<T> {
        self.client.upgrade()?.lock().as_ref().map(with)
    }

    async fn follow(self, mut states: StateWatcher) {
        let mut state = states.state();
        while !state.is_terminated() {
            let mut changed = pin!(states.changed());
            if state != SessionState::SyncConnected {
                state = changed.await;
                continue;
            }
            // A change is polled first, so that a search never spans two connections.
            state = match select(changed.as_mut(), pin!(self.find())).await {
                Either::Left((state, _)) => state,
                Either::Right((found, changed)) => {
                    if let Some((fd, _)) = found.filter(|(fd, inode)| inode_of(*fd) == Some(*inode)) {
                        #[allow(unsafe_code, reason = "zookeeper-client does not expose its socket")]
                        // SAFETY: it is the session's socket and open. Only the session's task closes it, on this thread.
                        let socket = unsafe { BorrowedFd::borrow_raw(fd) };
                        // A failure only costs speed.
                        let _ = rustix::net::sockopt::set_tcp_nodelay(socket, true);
                    }
                    changed.await
                }
            };
        }
    }

    /// The descriptor and inode of the session's socket.
    async fn find(&self) -> Option<(RawFd, u64)> {
        let mut candidates = Vec::new();
        for fd in descriptors() {
            candidates.extend(inode_of(fd).map(|inode| (fd, inode)));
            // Renewals share this thread, and a server can have many descriptors.
            tokio::task::coop::consume_budget().await;
        }
        let mut pauses = Backoff::new(PAUSE_MIN, PAUSE_MAX);
        for round in 0..ROUNDS_MAX {
            let path = format!("{}/{}", self.root, "_".repeat(PROBE_BYTES << round));
            let before = acknowledged(&self.ports)?;
            self.with_client(|client| client.check_stat(&path))?.await.ok()?;
            let after = acknowledged(&self.ports)?;
            let has_sent = |inode: &u64| Some(*after.get(inode)? >= before.get(inode)? + path.len() as u64);
            // One that is in only one list is neither excluded nor confirmed.
            candidates.retain(|(_, inode)| {
                has_sent(inode).unwrap_or(before.contains_key(inode) || after.contains_key(inode))
            });
            match candidates[..] {
                [] => return None,
                [found @ (_, inode)] if has_sent(&inode).is_some() => return Some(found),
                _ => self.context.sleep(pauses.next_jittered()).await,
            }
        }
        None
    }
}
