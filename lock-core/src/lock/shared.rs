//! Waiting for a shared lock. [`super::group`] has the protocol that makes it safe.
//!
//! Fairness comes from one more lease per name, the gate:
//! * A waiting writer holds it with a mark, and no reader joins a group meanwhile.
//! * Waiting readers take it in turn, so only one of them waits for the name. When that reader is in, it releases the
//!   gate, which wakes the next one.

use std::sync::Arc;
use std::time::Duration;

use super::group::{Group, Reader};
use super::names::Names;
use super::native::NativeReader;
use super::{Error, Waiting, exclusive};
use crate::{
    BackendError, Declared, Effect, ErrorKind, HolderInfo, HolderView, Lease, LeaseClient, LeaseName,
    Settings, TryAcquire,
};

const BLOCKS_READERS: &str = "leasehold.blocks-readers";

pub(super) fn gate(names: &Names) -> LeaseName {
    names.internal("gate")
}

/// The settings of a gate that stops readers from joining.
pub(super) fn blocking_readers(client: &LeaseClient, settings: &Settings) -> Settings {
    let marked = |label| HolderInfo::new(label, [(BLOCKS_READERS, "1")]);
    client
        .internal(settings)
        .holder(marked(settings.holder.label()).or_else(|_| marked("")).unwrap_or_default())
}

pub(super) fn blocks_readers(gate: &HolderView) -> bool {
    gate.info.meta().any(|(key, _)| key == BLOCKS_READERS)
}

pub(super) async fn acquire(waiting: &mut Waiting<'_>, name: &LeaseName) -> Result<Lease, Error> {
    let names = Names::new(name)?;
    check_support(waiting.client, waiting.settings)?;
    if waiting.client.profile().shared == Declared::Yes {
        let reader = waiting.client.over(Arc::new(NativeReader::new(waiting.client)));
        return exclusive::acquire(&reader, waiting, name).await;
    }
    loop {
        match attempt(waiting, &names).await {
            Ok(lease) => return Ok(lease),
            Err(error) => waiting.back_off(error).await?,
        }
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
    // why: refused before anything was sent.
    Err(BackendError::new(ErrorKind::Unsupported, Effect::None, client.profile().name, "acquire", message)
        .into())
}

async fn attempt(waiting: &mut Waiting<'_>, names: &Names) -> Result<Lease, Error> {
    let (client, settings, name) = (waiting.client, waiting.settings, names.name());
    let seen = match reader(client, names).try_acquire(name, settings).await? {
        TryAcquire::Granted(lease) => return Ok(lease),
        TryAcquire::Held(seen) if waiting.is_try() => return Err(waiting.held(name, seen)),
        TryAcquire::Held(seen) => seen,
    };
    waiting.observe(&seen);
    // A reader that cannot join this group must outlast it, as a writer does.
    let is_too_short = Group::of(seen.holder.as_ref()).is_some_and(|group| group.ttl < settings.store_ttl());
    let of_gate = if is_too_short { blocking_readers(client, settings) } else { client.internal(settings) };
    let gate =
        waiting.enter(&gate(names), &of_gate).await.map_err(|error| waiting.blame(error, name, &seen))?;
    // A `Reader` must not be retried after an error.
    let once = settings.clone().outage_limit(Duration::ZERO);
    let (reader, wait) = (reader(client, names), waiting.left());
    let acquired = reader.acquire_ungated(name, &once, wait, |seen| waiting.observe(seen)).await;
    gate.release_unused().await;
    acquired.map_err(|error| waiting.blame(error, name, &seen))
}

/// A client for one acquisition, so that the watchdog renews a reader like any other lease.
fn reader(client: &LeaseClient, names: &Names) -> LeaseClient {
    client.over(Arc::new(Reader::new(client, names.clone())))
}
