//! Shared locks, and the downgrade to one.

use super::{Error, InvalidLock, names_of};
use crate::engine::acquire::Waiting;
use crate::engine::modes::Route;
use crate::kit::names::Names;
use crate::kit::readers::forget_ended_groups;
use crate::{
    BackendError, Declared, EndReason, Lease, LeaseClient, LeaseName, LeaseOver, LeaseState, LostCause,
    Settings, TryAcquire,
};

pub(super) async fn acquire(
    waiting: &mut Waiting<'_>,
    name: &LeaseName,
    settings: &Settings,
) -> Result<Lease, Error> {
    let (client, names) = (waiting.client, check(waiting.client, name, settings)?);
    let is_nested = !waiting.enclosing(|cell| cell.name == *name).await.is_empty();
    let mut route = Route::reader(client, names, settings, None, !waiting.is_try() && !is_nested);
    if is_nested {
        // It is behind a writer or needs a new group, and both wait for the outer reader.
        route.deadlock = Some(Box::new(|seen| !seen.is_sealed));
    }
    Ok(waiting.through(route, name, settings).await?)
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

impl Lease {
    /// Turns this exclusive lease into a [read lock](super::Lock::shared) with the same token. No writer gets the name in
    /// between, and other readers can then join. [`Lease::cancelled`] fires for the exclusive lease, and the read lock
    /// keeps its `max_hold` and its deadline. After work that was interrupted, it first waits for the
    /// [lock delay](crate::Settings::lock_delay), because that work may still have writes in flight.
    ///
    /// # Errors
    /// [`Error::Invalid`] for a reader or a permit, and [`ErrorKind::Unsupported`](crate::ErrorKind::Unsupported) with a
    /// `min_hold` or on a store without [`Convert`](crate::Convert): the lease is then unchanged. After [`Error::Lost`] or
    /// a failure of the store, the lease has ended and is released in the background.
    ///
    /// # Cancel safety
    /// If the future is dropped during the lock delay, the lease is unchanged. Later it has ended, and is released in the background.
    pub async fn downgrade(&mut self) -> Result<(), Error> {
        if self.cell.is_inherited() {
            return Err(self.over().into());
        }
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
        if self.cell.has_unfinished_work() && !settings.lock_delay.is_zero() {
            client.by(client.now() + settings.lock_delay, self.lost()).await;
        }
        self.check()?;
        if let Some((end, EndReason::MaxHold)) = self.limit() {
            settings.max_hold = Some(end.since(client.now()));
        }
        client.refuse(&settings)?;
        let route = Route::reader(&client, names, &settings, Some(self.cell.claim()), false);
        // First, because the reader's clean-up after an unknown outcome frees the name.
        let ending = self.end_for_successor();
        let TryAcquire::Granted(lease) = Waiting::convert(&client, route, &name, &settings).await? else {
            return Err(LeaseOver { name, token, state: LeaseState::Lost(LostCause::ExpiredInStore) }.into());
        };
        ending.confirm();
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
