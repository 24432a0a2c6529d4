//! Detached leases: one process acquires a name for a fixed time, and any process releases it by its token.
//!
//! The grant is [joint](crate::AcquireRequest::is_joint), so it belongs to no session. Its owner ID is discarded (I12), and the
//! release is a forced one, which compares the token in the store. A mark in the holder's metadata tells it from a running holder.

use std::time::Duration;

use super::{Error, InvalidLock, Lock};
use crate::contract::movable::unmarked_holder;
use crate::engine::acquire::{Role, Waiting};
use crate::engine::events;
use crate::engine::pending::RELEASE_WAIT_MAX;
use crate::kit::call_context::AttemptContext;
use crate::{
    BackendError, Contention, Effect, ForceRelease, HolderView, Holders, Lease, LeaseAdmin, LeaseClient,
    LeaseName, LeaseOver, LeaseState, LostCause, Settings, Token, Wait,
};

/// A grant whose token has not reached its user yet. Dropping it releases the grant.
#[derive(Debug)]
#[must_use = "the grant is released unless it is detached"]
pub struct Detachable(Lease);

impl Detachable {
    /// The lease, which nothing renews.
    pub fn lease(&self) -> &Lease {
        &self.0
    }

    /// Leaves the grant in the store.
    pub fn detach(self) -> Token {
        let token = self.0.token();
        if !mutant!(DetachedLeaseIsReleased) {
            self.0.detach();
        }
        token
    }
}

impl Lock {
    /// Waits for the lock, takes it for `duration`, and returns its token. The lease outlives this process, and any client can
    /// [release](LeaseClient::release_detached) it. `duration` replaces the TTL.
    ///
    /// Nothing renews the lease, and **nothing stops the work when it expires**, so pass the token to the resource.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), leasehold_core::Error> {
    /// # let client = leasehold_core::testing::TestStore::new()?.client();
    /// let token = client.lock("deploy").acquire_detached(std::time::Duration::from_secs(2700)).await?;
    /// // Later, in any process:
    /// client.check_detached("deploy", token).await?;
    /// client.release_detached("deploy", token).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// As [`Lock::acquire`]. Before it waits, it fails with [`InvalidLock::NotDetachable`] for an option that needs a running
    /// holder, and with [`ErrorKind::Unsupported`](crate::ErrorKind::Unsupported) on a store that
    /// [cannot keep one](crate::Profile::keeps_detached_leases), or lacks admin operations.
    ///
    /// # Cancel safety
    /// Dropping the future leaves no grant.
    pub async fn acquire_detached(&self, duration: Duration) -> Result<Token, Error> {
        Ok(self.acquire_detachable(duration, |_| {}).await?.detach())
    }

    /// The first half of [`Lock::acquire_detached`], for a caller that may fail to deliver the token.
    pub async fn acquire_detachable(
        &self,
        duration: Duration,
        mut observe: impl FnMut(&Contention) + Send,
    ) -> Result<Detachable, Error> {
        let (name, mut options) = (self.name_to_acquire()?, self.options.clone());
        self.refuse_options_of_a_running_holder()?;
        options.client.refuse_detached()?;
        options.settings = Settings { is_joint: true, ..options.settings.ttl(duration).fixed() };
        let mut settings = options.checked()?;
        settings.holder = settings.holder.marked_as_detached(duration)?;
        let lease = options.waiting().observed_by(&mut observe).lease(&name, &settings, Role::Lock).await?;
        // An attempt that arrived after the release would take the name again, and this process may be gone by then.
        lease.outwait_late_attempts().await;
        lease.check()?;
        Ok(Detachable(lease))
    }

    fn refuse_options_of_a_running_holder(&self) -> Result<(), InvalidLock> {
        let settings = &self.options.settings;
        let options = [
            ("shared", self.is_shared),
            ("limit", self.limit.is_some()),
            ("permits", self.permits.is_some()),
            ("max_hold", settings.max_hold.is_some()),
            ("deadline", settings.deadline.is_some()),
            ("min_hold", !settings.min_hold.is_zero()),
            ("lock_delay", !settings.lock_delay.is_zero()),
            ("progress_every", settings.progress_every.is_some()),
            ("stop_margin", !settings.stop_margin.is_zero()),
        ];
        let given = options.into_iter().find(|(_, is_given)| *is_given);
        given.map_or(Ok(()), |(option, _)| Err(InvalidLock::NotDetachable { option }))
    }
}

impl LeaseClient {
    /// Asks the store whether `token` still holds the [detached lease](Lock::acquire_detached) `name`, and returns its holder.
    ///
    /// # Errors
    /// [`Error::Lost`] if it does not; [`InvalidLock::NotDetached`] if the token is that of a running holder;
    /// [`Error::Name`] or [`Error::Backend`].
    pub async fn check_detached(&self, name: &str, token: Token) -> Result<HolderView, Error> {
        let name: LeaseName = name.parse()?;
        let mut seen = Holders::from(self.inspect(&name).await?);
        if seen.holders.is_empty() {
            // The token may be that of a permit. This only improves the error, and needs further permissions.
            seen = self.holders(&name).await.unwrap_or(seen);
        }
        match seen.holders.iter().find(|holder| holder.has_token(token)) {
            Some(holder) if holder.view.info.is_detached() => Ok(holder.view.clone()),
            Some(_) => Err(InvalidLock::NotDetached.into()),
            None => {
                let other = seen.holders.first();
                let cause = other.map_or(LostCause::ExpiredInStore, |other| LostCause::taken(&other.view));
                Err(LeaseOver { name, token, state: LeaseState::Lost(cause) }.into())
            }
        }
    }

    /// Releases the [detached lease](Lock::acquire_detached) `name` if `token` still holds it. It never ends another grant, and
    /// retries through an outage for up to a minute.
    ///
    /// # Errors
    /// As [`LeaseClient::check_detached`], so a second release fails with [`Error::Lost`]. After [`Error::Backend`], the lease
    /// may have been released.
    ///
    /// # Cancel safety
    /// If the future is dropped, the lease may have been released.
    pub async fn release_detached(&self, name: &str, token: Token) -> Result<(), Error> {
        // Its requests go ahead of acquires, as those of any release do.
        let mut releasing = Box::pin(self.release_by_token(name, token));
        std::future::poll_fn(|cx| { AttemptContext::RECORD }.poll(releasing.as_mut(), cx)).await
    }

    async fn release_by_token(&self, name: &str, token: Token) -> Result<(), Error> {
        let name: LeaseName = name.parse()?;
        self.refuse_inherited("release")?;
        let admin = self.admin_for("release")?;
        let mut waiting = Waiting::new(self, &Settings::new(), Some(Wait::AtMost(RELEASE_WAIT_MAX)));
        let holder = loop {
            match self.check_detached(name.as_str(), token).await {
                Err(Error::Backend(ref error)) if waiting.retries(&name, error).await => {}
                checked => break checked?,
            }
        };
        // The lease has lasted until now. If the store no longer finds it, an earlier try may have ended it.
        loop {
            // A store that the lease has migrated to knows it by a token of its own.
            let request = ForceRelease::new(
                name.clone(),
                holder.token,
                "its holder",
                "released",
                Duration::ZERO,
                self.now(),
            );
            let request = ForceRelease { needs_note: false, ..request };
            match self.bounded("release", Effect::Unknown, admin.force_release(&request)).await {
                Ok(_) => break,
                Err(ref error) if waiting.retries(&name, error).await => {}
                Err(error) => return Err(error.with_name(&name).into()),
            }
        }
        events::released_by_token(self.profile().name, &name, &unmarked_holder(holder));
        Ok(())
    }

    /// Refuses a store that cannot keep a detached lease. Some would grant it, and free it when the client closes.
    pub fn refuse_detached(&self) -> Result<(), BackendError> {
        if self.profile().keeps_detached_leases() {
            return self.admin_for("acquire").map(drop);
        }
        let store = if self.backend().facets().serving.is_some() {
            "a store of this migration"
        } else {
            "this store"
        };
        let message = format!(
            "{store} cannot keep a lease without its process; nothing was acquired. Hold the lease in a process that keeps running"
        );
        Err(self.unsupported("acquire", &message))
    }

    fn admin_for(&self, op: &'static str) -> Result<&dyn LeaseAdmin, BackendError> {
        let message = "this store has no admin operations, so it cannot release a lease by its token. Hold the lease in a process that keeps running";
        self.backend().facets().admin.ok_or_else(|| self.unsupported(op, message))
    }
}
