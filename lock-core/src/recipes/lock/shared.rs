//! Shared locks, and the downgrade to one.

use super::{Error, InvalidLock, names_of};
use crate::engine::acquire::Waiting;
use crate::engine::modes::Route;
use crate::{
    Declared, EndReason, Lease, LeaseClient, LeaseName, LeaseOver, LeaseState, LostCause, Settings,
    TryAcquire,
};

pub(super) async fn acquire(
    waiting: &mut Waiting<'_>,
    name: &LeaseName,
    settings: &Settings,
) -> Result<Lease, Error> {
    check(waiting.client, name, settings)?;
    let is_nested = !waiting.enclosing(|cell| cell.name == *name).await.is_empty();
    let mut route = Route::reader(waiting.client, name, None);
    if is_nested {
        // It is behind a writer, which waits for the outer reader.
        route.deadlock = Some(Box::new(|seen| !seen.is_sealed));
    }
    Ok(waiting.through(route, name, settings).await?)
}

/// Rejects a shared lock that the store cannot carry, before any request.
pub(super) fn check(client: &LeaseClient, name: &LeaseName, settings: &Settings) -> Result<(), Error> {
    // A reader's lease and notes have names that derive from this one.
    names_of(name)?;
    let message = if client.profile().shared == Declared::No {
        "shared locks are not supported by this store, by PostgreSQL's advisory mode, by a quorum, or by a migration that involves one of these; nothing was written. Take the lock exclusively, or use another store"
    } else if !settings.min_hold.is_zero() {
        "a shared lock cannot have a min_hold; nothing was written"
    } else {
        return Ok(());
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
        check(&client, &name, &settings)?;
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
        let route = Route::reader(&client, &name, Some(self.cell.claim()));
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
