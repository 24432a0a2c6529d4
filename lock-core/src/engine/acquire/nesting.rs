//! A wait that only its own caller could end: the work of a lock asks for that lock again.

use std::sync::Arc;

use futures_util::future::try_join;

use super::{Role, Waiting};
use crate::engine::cell::LeaseCell;
use crate::engine::scope::{self, Enclosing};
use crate::{Contention, HolderView, LeaseClient, LeaseName};

impl Waiting<'_> {
    /// The refusal of an acquire of `name`, if the caller runs under a lease that excludes it.
    pub(crate) async fn nested_conflict(&mut self, name: &LeaseName, role: Role) -> Option<Contention> {
        let excludes = |cell: &LeaseCell| match cell.name == *name {
            true => !(cell.is_shared && role == Role::Reader),
            false => role != Role::Permit && cell.permits() > 0 && cell.name.given() == *name,
        };
        let Enclosing { cell, holder: info, client, .. } = self.enclosing(excludes).await.pop()?;
        let remaining = Some(cell.deadline()?.since(client.now()));
        let view = HolderView {
            info,
            remaining,
            is_shared: cell.is_shared,
            ..HolderView::new(&cell.owner, cell.token)
        };
        Some(Contention { is_nested: true, ..Contention::new(Some(view), remaining) })
    }

    /// The leases around the caller that `matches` selects, and that are in this wait's store. A try cannot hang, so it
    /// gets none.
    pub(crate) async fn enclosing(&mut self, matches: impl Fn(&LeaseCell) -> bool + Send) -> Vec<Enclosing> {
        let mut found = Vec::new();
        if !self.is_try() {
            for lease in scope::enclosing(matches) {
                // Boxed, so that it does not enlarge the future of every acquire.
                if Box::pin(is_in_store(&lease, self.client)).await {
                    found.push(lease);
                }
            }
        }
        found
    }
}

/// Another client uses the lease's store if it sees the same grant. Tokens alone can coincide, and readers that share a
/// grant do not know its owner.
async fn is_in_store(lease: &Enclosing, client: &LeaseClient) -> bool {
    // A client has this in common with its wrappers.
    if Arc::ptr_eq(&lease.client.0.pending, &client.0.pending) {
        return true;
    }
    let name = &lease.cell.name;
    let Ok((there, here)) = try_join(lease.client.inspect(name), client.inspect(name)).await else {
        return false;
    };
    let mut own = there.holders.iter().filter(|holder| holder.token == lease.cell.token);
    own.any(|own| here.holders.iter().any(|holder| holder.fingerprint == own.fingerprint))
}
