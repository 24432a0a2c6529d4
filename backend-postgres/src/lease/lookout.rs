//! Looking whether the sessions of leases are still there.
//!
//! A connection on which nothing is asked tells nobody that it has ended, and a lease that is a lock ends with it. So as long
//! as there are such leases, the server is asked twice a second, in one statement on the renewals' connection, which of their
//! sessions it has no more. Their leases are renewed at once: the answer to that tells the holder.
//!
//! What can go wrong, and where it is handled:
//! * The server is away, and the sessions with it: all leases are renewed at once, and once only. A session that lives through
//!   it keeps its lease.
//! * The server is silent: renewals are as good a question. They come at their time.
//! * Another session has got the number of one that ended: the next renewal tells.

use std::sync::Arc;
use std::time::Duration;

use leasehold_core::{BackendError, ErrorKind};

use crate::conn::login::Purpose;
use crate::conn::session::Session;
use crate::core::Store;
use crate::error::Does;
use crate::lease::record::get;

/// How long a holder goes on at most, beside a round trip, when an operator has ended his session.
const LOOK_EVERY: Duration = Duration::from_millis(500);

impl Store {
    /// Starts the task that looks, if there is none. It also closes surplus idle sessions, and ends when neither
    /// those nor leases are left.
    pub(crate) fn look_after_sessions(self: &Arc<Self>) {
        let Some(raised) = self.sessions.is_looked_after.raise() else { return };
        let (store, context) = (Arc::downgrade(self), self.context.clone());
        self.context.io().spawn(async move {
            let mut was_answered = true;
            loop {
                let at = context.now() + LOOK_EVERY;
                context.sleep_until(at).await;
                // Sleeps end at once when the watchdog has stopped.
                let Some(store) = store.upgrade().filter(|_| context.now() >= at) else { return };
                let has_surplus = store.sessions.free.trim();
                let leases = store.sessions.leases();
                if leases.is_empty() {
                    if has_surplus || store.sessions.are_used() {
                        continue;
                    }
                    drop(raised);
                    // Whoever was granted one just before saw this task, and started none.
                    if store.sessions.are_used() {
                        store.look_after_sessions();
                    }
                    return;
                }
                let gone = match store.gone(leases.iter().map(|(_, pid)| *pid).collect()).await {
                    Ok(gone) => {
                        was_answered = true;
                        gone
                    }
                    Err(e) if e.kind() == ErrorKind::Timeout || !was_answered => continue,
                    Err(_) => {
                        was_answered = false;
                        leases.iter().map(|(_, pid)| *pid).collect()
                    }
                };
                for (owner, _) in leases.iter().filter(|(_, pid)| gone.contains(pid)) {
                    context.renew_soon(*owner);
                }
            }
        });
    }

    /// Which of these sessions the server has no more.
    async fn gone(self: &Arc<Self>, pids: Vec<i32>) -> Result<Vec<i32>, BackendError> {
        const OP: &str = "renew";
        let query = self.statements.lock_gone.query().bind(pids);
        let ask = async move |session: &mut Session| session.run(OP, Does::Read, query).await;
        let rows = self.with_session(self.new_call(OP), Does::Read, Purpose::Renewals, ask).await?;
        rows.iter().map(|row| get(OP, row, "pid")).collect()
    }
}
