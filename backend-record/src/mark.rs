//! On a store without a queue, a writer that waits for readers leaves a mark in the lease record, which refuses further readers.
//!
//! The mark is a queue of one entry, shared by all waiting writers. The next exclusive grant removes it, so readers get their
//! chance between two writers. Mutual exclusion does not depend on it.

use std::time::Duration;

use leasehold_core::{BackendError, Claim, Write, queue_ticket};

use crate::call::Call;
use crate::format::Entry;
use crate::lease::Seen;
use crate::queue::{State, time_left};

impl Seen {
    /// Whether readers hold the name, and nothing stops more of them.
    pub(crate) fn is_open_to_readers(&self) -> bool {
        self.readers.group.is_some() && self.slot.data.mark.is_none()
    }
}

impl Call<'_> {
    /// Marks the name for `ttl` if readers hold it, and returns how long the claim is blocked.
    pub(crate) async fn mark(&mut self, claim: &Claim, ttl: Duration) -> Result<Duration, BackendError> {
        let lasts = ttl.saturating_add(self.client.options.tolerance());
        loop {
            let state = self.glance_at_state(&claim.name).await?;
            let blocked_for = state.refusal(claim).and_then(|held| held.remaining).unwrap_or_default();
            let State { lease: mut seen, .. } = state;
            let store_us = seen.slot.timing.store_us;
            // Any writer's mark will do, if it outlasts this one's next refresh.
            let is_fresh = |mark: &Entry| time_left(mark, store_us) > lasts - ttl / 4;
            let readers = seen.live().filter(|_| seen.readers.group.is_some()).cloned();
            let Some(readers) = readers.filter(|_| !seen.slot.data.mark.as_ref().is_some_and(is_fresh))
            else {
                return Ok(blocked_for);
            };
            let expires_us = store_us.saturating_add(u64::try_from(lasts.as_micros()).unwrap_or(u64::MAX));
            seen.slot.data.mark = Some(Entry::new(&claim.owner, claim.mode, expires_us));
            if self.apply(&mut seen, Write::Put(readers)).await? {
                return Ok(blocked_for);
            }
        }
    }

    /// Removes the owner's mark.
    pub(crate) async fn unmark(&mut self, claim: &Claim) -> Result<(), BackendError> {
        let ticket = queue_ticket(&claim.owner);
        loop {
            let mut seen = self.glance_at(&claim.name).await?;
            let is_own = seen.slot.data.mark.take_if(|mark| mark.ticket() == ticket).is_some();
            let is_done = match seen.live().cloned() {
                _ if !is_own => self.may_rely_on(seen.slot.timing),
                None => self.vacate(&mut seen).await?,
                Some(readers) if seen.readers.group.is_some() => {
                    self.apply(&mut seen, Write::Put(readers)).await?
                }
                // The name is kept, or another program has it. A write would restart that countdown, and the mark expires.
                Some(_) => true,
            };
            if is_done {
                return Ok(());
            }
        }
    }
}
