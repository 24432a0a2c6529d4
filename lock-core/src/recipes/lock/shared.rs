//! Waiting for a shared lock, and the downgrade to one. [`crate::kit::readers`] has the protocol that makes them safe.
//!
//! Fairness comes from the name's [gate](readers):
//! * A writer that readers refuse holds it with a mark, and no reader joins a group meanwhile.
//! * Waiting readers take it in turn, so only one of them waits for the name. When that reader is in, it releases the
//!   gate, which wakes the next one.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{Either, select};

use super::{Error, InvalidLock, names_of};
use crate::engine::acquire::{Role, Waiting, readers};
use crate::kit::names::Names;
use crate::kit::readers::{Group, NativeReader, Reader, Stance, forget_ended_groups, marked_as_blocking};
use crate::{
    AcquireError, BackendError, Contention, Declared, EndReason, Lease, LeaseBackend, LeaseClient, LeaseName,
    LeaseOver, LeaseState, LostCause, PollWaiter, Settings, TryAcquire, Waiter,
};

/// A join takes half as many round trips.
const ROUND_TRIPS_MIN: u32 = 10;

pub(super) async fn acquire(
    waiting: &mut Waiting<'_>,
    name: &LeaseName,
    settings: &Settings,
) -> Result<Lease, Error> {
    let (client, names) = (waiting.client, check(waiting.client, name, settings)?);
    let acquired = match client.profile().shared {
        Declared::Yes if !waiting.is_try() => {
            let reader = client.over(native(client), true);
            client.0.waited.pass_to(&reader.0.waited, name);
            let acquired = waiting.acquire(&reader, name, settings, Role::Lock).await?;
            reader.0.waited.pass_to(&client.0.waited, name);
            acquired
        }
        Declared::Yes => try_patiently(client, name, settings, || native(client)).await?,
        Declared::No => {
            let mut waited = None;
            while waited.is_none() && !waiting.is_try() {
                waited = wait_at_gate(waiting, &names, settings).await?;
            }
            match waited {
                // Other readers are no reason to refuse one, however short its wait.
                None | Some(TryAcquire::Held(Contention { is_transient: true, .. })) => {
                    let trying = || reader(client, &names, Stance::Trying, least_ttl(client, settings)) as _;
                    try_patiently(client, name, settings, trying).await?
                }
                Some(answer) => answer,
            }
        }
    };
    match acquired {
        TryAcquire::Granted(lease) => Ok(lease),
        TryAcquire::Held(seen) => Err(waiting.timed_out(name, seen).into()),
    }
}

/// Rejects a shared lock that the store cannot carry, before any request.
pub(super) fn check(client: &LeaseClient, name: &LeaseName, settings: &Settings) -> Result<Names, Error> {
    let (names, is_native) = (names_of(name)?, client.profile().shared == Declared::Yes);
    let message = if !is_native && client.profile().joint_renewal == Declared::No {
        "shared locks are not supported by this store, by PostgreSQL's advisory mode, by a quorum, or by a migration that involves one of these; nothing was written. Take the lock exclusively, or use another store"
    } else if !settings.min_hold.is_zero() {
        "a shared lock cannot have a min_hold; nothing was written"
    } else if is_native {
        return Ok(names);
    } else {
        client.values_for("a shared lock")?;
        return Ok(names);
    };
    Err(client.unsupported("acquire", message).into())
}

fn native(client: &LeaseClient) -> Arc<dyn LeaseBackend> {
    Arc::new(NativeReader::new(Arc::clone(client.backend()), None))
}

fn reader(client: &LeaseClient, names: &Names, stance: Stance, least_ttl: Duration) -> Arc<Reader> {
    let (store, context) = (Arc::clone(client.backend()), client.0.watchdog.context());
    Arc::new(
        Reader::new(store, context, names.clone(), stance, Arc::clone(&client.0.readers))
            .with_least_ttl(least_ttl),
    )
}

/// The shortest TTL of a group that this reader can join. It has to renew in time, and to keep its lock delay.
fn least_ttl(client: &LeaseClient, settings: &Settings) -> Duration {
    let least = (client.round_trip() * ROUND_TRIPS_MIN).max(settings.lock_delay.saturating_mul(2));
    if settings.auto_renew { least.min(settings.store_ttl()) } else { settings.store_ttl() }
}

/// One attempt, through a client for this acquisition alone, so that the watchdog renews a reader like any other lease.
async fn try_once(
    client: &LeaseClient,
    reader: Arc<dyn LeaseBackend>,
    name: &LeaseName,
    settings: &Settings,
) -> Result<TryAcquire, Error> {
    Ok(client.over(reader, true).try_acquire(name, settings).await?)
}

/// A try, which is repeated within the operation timeout while only other readers are in its way.
async fn try_patiently(
    client: &LeaseClient,
    name: &LeaseName,
    settings: &Settings,
    reader: impl Fn() -> Arc<dyn LeaseBackend> + Send,
) -> Result<TryAcquire, Error> {
    let give_up = client.now() + client.0.operation_timeout;
    let mut backoff = PollWaiter::new(client.0.watchdog.context());
    while client.now() < give_up {
        match try_once(client, reader(), name, settings).await? {
            TryAcquire::Held(seen) if seen.is_transient => backoff.wait(&Contention::default()).await,
            answer => return Ok(answer),
        }
    }
    Err(client.contended(name, "another reader has not finished joining or leaving").into())
}

/// None if the reader has lost the gate, and so its place: others would take its entry in the name's queue for a writer's.
async fn wait_at_gate(
    waiting: &mut Waiting<'_>,
    names: &Names,
    settings: &Settings,
) -> Result<Option<TryAcquire>, Error> {
    let (client, name) = (waiting.client, names.name());
    let mut least = least_ttl(client, settings);
    let arriving = reader(client, names, Stance::Arriving, least);
    let (seen, has_room) = match try_once(client, Arc::clone(&arriving) as _, name, settings).await {
        Ok(TryAcquire::Held(seen)) => {
            let has_room = Group::of(seen.holder.as_ref()).is_none_or(|group| group.ttl >= least);
            (seen, has_room)
        }
        Err(Error::Acquire(AcquireError::GrantedTooLate { ttl, .. })) if ttl < settings.store_ttl() => {
            least = settings.store_ttl();
            (Contention::default(), false)
        }
        answer => return answer.map(Some),
    };
    waiting.observe(&seen);
    let (mut of_gate, is_early) = (readers::internal(client, settings), !arriving.has_met_writers());
    // A reader that cannot join this group must outlast it, as a writer does. One that yields to a writer keeps that writer
    // from the gate, and so has to stop old readers for it.
    if !has_room || !is_early {
        of_gate.holder = marked_as_blocking(settings.holder.label(), has_room);
    }
    let gate = waiting.acquire(client, &names.gate(), &of_gate, Role::Internal).await?;
    let TryAcquire::Granted(gate) = gate else { return Ok(Some(TryAcquire::Held(seen))) };
    let head = client.over(reader(client, names, Stance::AtHead { is_early }, least), true);
    let acquired =
        match select(pin!(waiting.acquire(&head, name, settings, Role::Reader)), pin!(gate.lost())).await {
            Either::Left((acquired, _)) => Some(acquired),
            Either::Right(_) => None,
        };
    gate.release_unused().await;
    Ok(acquired.transpose()?)
}

impl Lease {
    /// Turns this exclusive lease into a [read lock](super::Lock::shared) with the same token. No writer gets the name in
    /// between, and other readers can then join. [`Lease::cancelled`] fires for the exclusive lease, and the read lock
    /// keeps its `max_hold`, its deadline, and the lock delay of work that was interrupted.
    ///
    /// # Errors
    /// [`Error::Invalid`] for a reader or a permit, and [`ErrorKind::Unsupported`](crate::ErrorKind::Unsupported) with a
    /// `min_hold` or on a store without [`Convert`](crate::Convert): the lease is then unchanged. After [`Error::Lost`] or
    /// a failure of the store, the lease has ended and is released in the background.
    ///
    /// # Cancel safety
    /// If the future is dropped, the lease has ended and is released in the background.
    pub async fn downgrade(&mut self) -> Result<(), Error> {
        let (client, name, token) = (self.client.clone(), self.name().clone(), self.token());
        if self.is_shared() || !matches!(client.as_permit(&name).await, Ok(None)) {
            return Err(InvalidLock::NotExclusive.into());
        }
        let mut settings = Settings { ttl: self.ttl(), max_hold: None, ..self.settings.clone() };
        let names = check(&client, &name, &settings)?;
        if client.backend().facets().convert.is_none() {
            let message = "this store cannot downgrade a lock; it is still held exclusively. Release it, and take a shared lock";
            return Err(client.unsupported("downgrade", message).with_name(&name).into());
        }
        self.check()?;
        if let Some((end, EndReason::MaxHold)) = self.limit() {
            settings.max_hold = Some(end.since(client.now()));
        }
        client.refuse(&settings)?;
        let reader: Arc<dyn LeaseBackend> = match (client.profile().shared, self.cell.claim()) {
            (Declared::Yes, from) => Arc::new(NativeReader::new(Arc::clone(client.backend()), Some(from))),
            (Declared::No, from) => reader(&client, &names, Stance::Converting(from), Duration::ZERO),
        };
        // First, because the reader's clean-up after an unknown outcome frees the name.
        let ending = self.end_for_successor();
        let TryAcquire::Granted(lease) = try_once(&client, reader, &name, &settings).await? else {
            return Err(LeaseOver { name, token, state: LeaseState::Lost(LostCause::ExpiredInStore) }.into());
        };
        ending.confirm();
        if self.cell.has_unfinished_work() {
            lease.cell.mark_interrupted();
        }
        *self = lease;
        Ok(())
    }
}

impl LeaseClient {
    /// Removes the fenced values that [readers](super::Lock::shared) have left for names that are free, and returns their
    /// number. [`LeaseClient::collect_garbage`] does this too. It
    /// removes nothing on a store without [`forget_fenced`](crate::LeaseAdmin::forget_fenced).
    ///
    /// # Errors
    /// The store's error. A retry removes the rest.
    ///
    /// # Cancel safety
    /// If the future is dropped, some values may be gone. No lease is touched.
    pub async fn forget_readers(&self) -> Result<u64, BackendError> {
        forget_ended_groups(&**self.backend()).await
    }
}
