//! The notes that name the first waiters of a queue.
//!
//! They are in a row of their own, because each hand-over rewrites the queue. A note counts only while its waiter has an
//! entry, so it needs no refresh.

use std::sync::Arc;
use std::time::Duration;

use leasehold_backend_common::listen::OP;
use leasehold_core::{BootTime, Claim};
use parking_lot::Mutex;
use sqlx::Row as _;
use sqlx::postgres::PgRow;

use crate::conn::login::Purpose;
use crate::core::Store;
use crate::error::Does;

/// Sending a note again keeps its row from being collected, and restores a note that was lost.
const SEND_EVERY: Duration = Duration::from_secs(30);

/// When one waiter sends its note.
#[derive(Debug, Default)]
pub(super) struct NoteSender {
    sent_at: Mutex<Option<BootTime>>,
}

impl NoteSender {
    /// Stores the note if it is due, and the row of the join shows an entry that is listed. Returns the time that this took.
    pub(super) async fn send(
        &self,
        store: &Arc<Store>,
        purpose: Purpose,
        claim: &Claim,
        joined: &PgRow,
        note: &str,
    ) -> Duration {
        if !joined.try_get("is_listed").unwrap_or(false) {
            // A waiter that has lost its place may have lost its note too.
            *self.sent_at.lock() = None;
            return Duration::ZERO;
        }
        let now = store.now();
        let is_due = self.sent_at.lock().is_none_or(|at| now.since(at) >= SEND_EVERY);
        if note.is_empty() || !is_due {
            return Duration::ZERO;
        }
        *self.sent_at.lock() = Some(now);
        let write = || {
            let query = store.statements.note.query().bind(claim.name.as_str().to_owned());
            query.bind(claim.owner.as_bytes().to_vec()).bind(note.to_owned())
        };
        // After an error the waiter is merely unnamed.
        let _ = store.run_for(&claim.owner, store.new_call(OP), Does::Write, purpose, write).await;
        store.now().since(now)
    }
}
