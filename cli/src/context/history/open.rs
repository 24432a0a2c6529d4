//! Holds with no recorded end. A killed holder writes none, so only the store can tell which are still held.

use std::collections::BTreeMap;

use leasehold::history::{AuditRecord, Event, Hold, holds};

use crate::context::connect::Target;
use crate::output::report::write_line;

/// The holds of `records`. One that has no end, and that the store does not confirm, ends where it begins.
pub(crate) fn checked_holds(records: &[AuditRecord], target: Target<'_>) -> Vec<Hold> {
    let mut holds = holds(records);
    let mut open: Vec<&mut Hold> = holds.iter_mut().filter(|hold| hold.until_ms().is_none()).collect();
    if open.is_empty() {
        return holds;
    }
    open.iter_mut().for_each(|hold| hold.taken_over_ms = Some(hold.since_ms));
    let checked = target.session(async |client, _| {
        let mut names = BTreeMap::new();
        for hold in open {
            if !names.contains_key(&hold.lease) {
                names.insert(
                    hold.lease.clone(),
                    crate::context::admin::holders(client, &hold.lease).await?.holders,
                );
            }
            // A migration can renumber a lease, and a quorum can show another owner ID. Readers share a token, but those of
            // earlier releases recorded a fingerprint that the store does not show.
            let is_reader = records.iter().any(|record| {
                record.is_shared
                    && matches!(&record.event, Event::Granted { owner, .. } if *owner == hold.owner)
            });
            if names[&hold.lease].iter().any(|holder| {
                holder.view.fingerprint == hold.owner
                    || (holder.has_token(hold.token)
                        && (!is_reader || holder.mode != leasehold::HoldMode::Shared))
            }) {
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
pub(crate) fn known_until(hold: &Hold) -> Option<u64> {
    hold.until_ms().filter(|until| hold.end.is_some() || *until > hold.since_ms)
}
