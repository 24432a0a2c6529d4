//! How readers share a name on a store that has only exclusive grants.
//!
//! Overlapping readers form a group. The group holds the name as one ordinary grant, so every exclusive client is
//! refused, including one that knows nothing about readers. The first reader creates that grant and publishes its owner
//! ID and TTL in the holder metadata. Each reader renews it, and also holds a lease of its own, its slot.
//!
//! # Safety
//! A reader is valid until the earlier of its own last renewals of the slot and of the name. The grant cannot end
//! before that:
//!
//! * **It does not expire.** All readers renew with the group's TTL, so no renewal shortens it.
//! * **It is not released.** A joining reader takes a slot, registers it, and then reads whether the group is closed.
//!   A leaving reader records that the group is closed, then reads the registered slots, and releases only if all are
//!   free. One of the two sees the other's write. The record outlives the group, so a delayed release is harmless.
//! * **A late release hits no later group.** An owner ID is not used again after a grant or an unknown outcome.
//!
//! # Liveness
//! * **A group that has a reader stays open.** A closed group cannot reopen, so the same handshake runs once before, on
//!   a short lease: the leaving reader holds `closing` while it reads the slots, and no reader joins meanwhile.
//! * **An empty group ends.** Whoever releases a slot or `closing` then checks the group that holds the name.
//! * **A distant reader gets in.** Once it has missed a whole group, it asks a record store's other clients to pause.
//! * **Writers get their turn.** No reader joins while a writer is in the name's queue, or holds the name's gate.
//!
//! If the last reader dies, the name expires one TTL after its last renewal.

mod chase;
mod group;
mod reader;
mod roster;
mod waiter;

use std::sync::Arc;

#[cfg(leasehold_mutants)]
pub(crate) use group::is_blocking;
pub(crate) use group::{Founding, Group, marked_as_blocking};
pub(crate) use reader::{Reader, Stance};
pub(crate) use roster::{Roster, forget_ended_groups, forget_groups_ended_in, forget_if_ended};

use super::names::Names;
use crate::{BackendContext, BackendError, Declared, ErrorKind, LeaseBackend, LeaseName};

/// Whether readers can form groups in `store`.
pub(crate) fn has_groups(store: &dyn LeaseBackend) -> bool {
    store.profile().joint_renewal == Declared::Yes && store.facets().fenced.is_some()
}

/// A backend for one reader's acquisition of `name`. After an error from its acquire, release it and create another. On a
/// store with native readers it only joins a group.
pub(crate) fn reader_of(
    store: Arc<dyn LeaseBackend>,
    context: BackendContext,
    name: &LeaseName,
    founding: Founding,
) -> Result<Arc<dyn LeaseBackend>, BackendError> {
    let refusal = |kind, message| BackendError::refusal(kind, store.profile().name, "acquire", message);
    if !has_groups(&*store) {
        return Err(refusal(ErrorKind::Unsupported, "this store has no shared locks; nothing was written"));
    }
    let too_long = || refusal(ErrorKind::ConfigInvalid, "the name is too long for a shared lock; shorten it");
    let names = Names::new(name).ok_or_else(too_long)?;
    let stance = if store.profile().shared == Declared::Yes { Stance::Joining } else { Stance::Trying };
    let mut reader = Reader::new(store, context, names).standing(stance, std::time::Duration::ZERO);
    reader.founding = founding;
    Ok(Arc::new(reader))
}
