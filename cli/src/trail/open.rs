//! Holds with no recorded end. A killed holder writes none, so only the store can tell which are still held.

use leasehold::history::{AuditRecord, Hold, holds};

use crate::connect::Target;
use crate::run::report::write_line;

/// The holds of `records`. One that has no end, and that the store does not confirm, ends where it begins.
pub(super) fn checked_holds(records: &[AuditRecord], target: Target<'_>) -> Vec<Hold> {
    let mut holds = holds(records);
    let mut open: Vec<&mut Hold> = holds.iter_mut().filter(|hold| hold.until_ms().is_none()).collect();
    if open.is_empty() {
        return holds;
    }
    open.iter_mut().for_each(|hold| hold.taken_over_ms = Some(hold.since_ms));
    let checked = target.session(async |client, _| {
        for hold in open {
            let seen = client.inspect(&hold.lease).await?;
            // A migration can renumber a lease, and a quorum can show another owner ID.
            if seen
                .holders
                .iter()
                .any(|holder| holder.token == hold.token || holder.fingerprint == hold.owner)
            {
                hold.taken_over_ms = None;
            }
        }
        Ok(())
    });
    if let Err(failure) = checked {
        write_line(&format!(
            "leasehold: warning: cannot check which leases are still held: {}",
            failure.message
        ));
    }
    holds
}

/// When a hold of [`checked_holds`] was over at the latest, if the records tell.
pub(super) fn known_until(hold: &Hold) -> Option<u64> {
    hold.until_ms().filter(|until| hold.end.is_some() || *until > hold.since_ms)
}
