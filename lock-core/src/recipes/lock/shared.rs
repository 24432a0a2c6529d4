//! Waiting for a shared lock. [`super::group`] has the protocol that makes it safe.
//!
//! Fairness comes from the name's [gate](readers):
//! * A waiting writer holds it with a mark, and no reader joins a group meanwhile.
//! * Waiting readers take it in turn, so only one of them waits for the name. When that reader is in, it releases the
//!   gate, which wakes the next one.

use std::sync::Arc;

use super::Error;
use super::group::Reader;
use super::names::Names;
use super::native::NativeReader;
use crate::engine::acquire::readers::{self, Group};
use crate::engine::acquire::{Role, Waiting};
use crate::{Declared, Lease, LeaseClient, LeaseName, Settings, TryAcquire};

pub(super) async fn acquire(
    waiting: &mut Waiting<'_>,
    name: &LeaseName,
    settings: &Settings,
) -> Result<Lease, Error> {
    let (client, names) = (waiting.client, Names::new(name)?);
    check_support(client, settings)?;
    let acquired = match client.profile().shared {
        Declared::Yes => {
            let reader = client.over(Arc::new(NativeReader::new(client)), true);
            waiting.acquire(&reader, name, settings, Role::Lock).await?
        }
        _ => join_group(waiting, &names, settings).await?,
    };
    match acquired {
        TryAcquire::Granted(lease) => Ok(lease),
        TryAcquire::Held(seen) => Err(waiting.timed_out(name, seen).into()),
    }
}

fn check_support(client: &LeaseClient, settings: &Settings) -> Result<(), Error> {
    let is_native = client.profile().shared == Declared::Yes;
    let message = if !is_native && client.profile().joint_renewal == Declared::No {
        "shared locks are not supported by this store, by PostgreSQL's advisory mode, by a quorum or during a migration; nothing was written. Take the lock exclusively, or use another store"
    } else if !settings.min_hold.is_zero() {
        "a shared lock cannot have a min_hold; nothing was written"
    } else if is_native {
        return Ok(());
    } else {
        client.values_for("a shared lock")?;
        return Ok(());
    };
    Err(client.unsupported("acquire", message).into())
}

async fn join_group(
    waiting: &mut Waiting<'_>,
    names: &Names,
    settings: &Settings,
) -> Result<TryAcquire, Error> {
    let (client, name) = (waiting.client, names.name());
    // A client for one acquisition, so that the watchdog renews a reader like any other lease.
    let reader = || client.over(Arc::new(Reader::new(client, names.clone())), true);
    let seen = match reader().try_acquire(name, settings).await? {
        TryAcquire::Held(seen) if !waiting.is_try() => seen,
        answer => return Ok(answer),
    };
    waiting.observe(&seen);
    // A reader that cannot join this group must outlast it, as a writer does.
    let is_too_short = Group::of(seen.holder.as_ref()).is_some_and(|group| group.ttl < settings.store_ttl());
    let of_gate = if is_too_short { readers::blocking } else { readers::internal }(client, settings);
    let gate = waiting.acquire(client, &names.internal(readers::GATE), &of_gate, Role::Internal).await?;
    let TryAcquire::Granted(gate) = gate else { return Ok(TryAcquire::Held(seen)) };
    let acquired = waiting.acquire(&reader(), name, settings, Role::Reader).await;
    gate.release_unused().await;
    Ok(acquired?)
}
