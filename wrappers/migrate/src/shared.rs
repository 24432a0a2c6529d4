//! Read locks during a migration. A reader takes a read lock in each store of its phase (`sharing.rs`), and is carried
//! like any other lease. It differs from a writer in three steps:
//!
//! * It passes a sealed source that only readers hold.
//! * It never writes a token back ([`Locks::reread_by_reader`](super::decide::Locks::reread_by_reader)).
//! * In the target alone it may join readers from before the switch ([`decide::reader_token`]).

use leasehold_core::backend::{AcquireRequest, Attempt, LeaseAdmin, OwnerId, ReleaseRequest};
use leasehold_core::{BackendError, Contention, ErrorKind};

use super::backend::{MigratingBackend, is_sealed};
use super::decide::{self, Phase, Side};
use super::presence::Acting;
use super::sharing::{has_shared_locks, is_read_locked};

impl MigratingBackend {
    /// Refuses a reader that the target cannot take. The profile does not tell, if the target was connected later.
    pub(super) async fn refuse_unshared_target(
        &self,
        request: &AcquireRequest,
        phase: Phase,
    ) -> Result<(), BackendError> {
        let target = &self.desk.stores.target;
        if phase == Phase::Source
            || target.known_profile().is_some_and(has_shared_locks)
            || has_shared_locks(target.connect().await?.profile())
        {
            return Ok(());
        }
        let message = "the target of this migration has no shared locks; nothing was granted. Take the lock exclusively";
        // why: neither store was asked for the name.
        Err(BackendError::refusal(ErrorKind::Unsupported, "migrate", "acquire", message)
            .with_name(&request.name))
    }

    /// What keeps a reader that has met the source's seal from locking the target alone.
    pub(super) async fn writer_left_in_source(
        &self,
        request: &AcquireRequest,
        acting: Acting,
    ) -> Result<Option<Contention>, BackendError> {
        let source = &self.desk.stores.source;
        // A writer must not be able to get the name there any more.
        if !self.is_name_sealed(request).await? {
            let seal = acting.lifted.and_then(decide::seal_below);
            let sealing = async { Some(source.raise_floor(None, seal?).await) };
            match sealing.await {
                Some(Ok(())) => {}
                Some(Err(e)) if e.kind() != ErrorKind::PermissionDenied => return Err(e),
                _ => {
                    let mut sealed = Contention::new(None, Some(self.desk.pause_while_sealed()));
                    sealed.is_sealed = true;
                    return Ok(Some(sealed));
                }
            }
        }
        let seen = self.at(Side::Source).inspect(&request.name).await?;
        if is_read_locked(&seen) || (seen.holders.is_empty() && seen.free_in.is_none()) {
            return Ok(None);
        }
        Ok(Some(self.held_behind_seal(request, &seen)))
    }

    /// False if that is unknown: a store may report a name's holder before its seal.
    async fn is_name_sealed(&self, request: &AcquireRequest) -> Result<bool, BackendError> {
        let source = self.at(Side::Source);
        let trial =
            AcquireRequest::new(request.name.clone(), OwnerId::random(), request.store_ttl, self.now());
        match source.acquire(&trial).await {
            Err(e) if is_sealed(&e, &trial) => Ok(true),
            Ok(Attempt::Held(_)) => Ok(false),
            granted => {
                source.release(&ReleaseRequest::new(trial.claim(), self.now())).await?;
                granted.map(|_| false)
            }
        }
    }
}
