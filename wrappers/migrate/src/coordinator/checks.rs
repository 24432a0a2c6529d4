//! What is verified before two stores are paired, and again before clients lock both.

use std::time::Duration;

use futures_util::TryStreamExt;
use leasehold_core::backend::guard::{MigrationRecord, Part, Place, reserved};
use leasehold_core::backend::{AcquireRequest, Attempt, LeaseBackend, OwnerId, ReleaseRequest, TokenSource};
use leasehold_core::{ErrorKind, Token};

use super::{Migration, MigrationError, values};
use crate::decide::{Side, Stage};
use crate::record::is_exchanged;

/// Time to live of the leases by which a store is tried out.
const TRIAL_TTL: Duration = Duration::from_secs(5);
/// How far the clocks of two stores may be apart. A store that has lost its data begins again at its own: that must not lie
/// far behind what the fleet had before.
const CLOCKS_APART_MAX: Duration = Duration::from_secs(60);

impl Migration {
    pub(super) async fn refuse_exchanged(&self) -> Result<(), MigrationError> {
        match is_exchanged(self.place(Side::Source)?, self.place(Side::Target)?).await? {
            true => Err(MigrationError::Exchanged),
            false => Ok(()),
        }
    }

    /// Refuses a target that is not this migration's. To take it back, the source is enough.
    pub(super) async fn refuse_other_move(
        &self,
        now: &MigrationRecord,
        forward: bool,
    ) -> Result<(), MigrationError> {
        if (now.stage == Stage::Source && !(forward && now.is_prepared)) || self.target.is_none() {
            return Ok(());
        }
        match self.place(Side::Target)?.read().await {
            // Final by an operator's word, though the source is there. Or the source has restarted from older data.
            Ok(Some(there)) if !forward && there.is_pair_of(now) && there.floor().is_some() => {
                Err(MigrationError::TooLate)
            }
            Ok(Some(there)) if there.is_pair_of(now) => Ok(()),
            // It has lost its data.
            Ok(None) if !forward => Ok(()),
            Ok(_) => Err(MigrationError::AnotherMigration),
            Err(e) if forward => Err(e.into()),
            Err(_) => Ok(()),
        }
    }

    /// The target's record, unless a fleet lives there, or is on its way there from another source than `id`.
    pub(super) async fn refuse_taken_target(
        &self,
        id: &str,
    ) -> Result<Option<MigrationRecord>, MigrationError> {
        match self.place(Side::Target)?.read().await? {
            Some(there) if (there.stage != Stage::Source || there.is_prepared) && there.id != id => {
                Err(MigrationError::AnotherMigration)
            }
            Some(there) if there.stage == Stage::Target => Err(MigrationError::TooLate),
            there => Ok(there),
        }
    }

    /// Refuses while a fleet is on its way into the source, or out of the target. A start raises the target's epoch,
    /// which would break that migration's seal.
    ///
    /// Returns whether the target drains into a store that has lost the record of it. That migration can be neither finished
    /// nor aborted, and this one is the way back.
    pub(super) async fn refuse_unfinished(&self) -> Result<bool, MigrationError> {
        let arriving = Place { part: Part::In, ..self.place(Side::Source)? }.read().await?;
        let leaving = Place { part: Part::Out, ..self.place(Side::Target)? }.read().await?;
        match [arriving, leaving] {
            [None, Some(leaving)] if leaving.stage == Stage::Draining => Ok(true),
            records if records.iter().flatten().any(MigrationRecord::is_unfinished) => {
                Err(MigrationError::AnotherMigration)
            }
            _ => Ok(false),
        }
    }

    /// A request for a short lease under a name of the migration's own.
    pub(super) fn trial(&self, store: &dyn LeaseBackend, mark: &str) -> AcquireRequest {
        let name = reserved(&format!("trial:{mark}"));
        let ttl = TRIAL_TTL.clamp(store.profile().ttl_min, store.profile().ttl_max);
        AcquireRequest::new(name, OwnerId::random(), ttl, self.context.now())
    }

    /// Asks both stores for what a migration needs of them and leases do not, so that neither is changed where the
    /// other one refuses.
    pub(super) async fn refuse_missing_rights(&self) -> Result<(), MigrationError> {
        let trial = reserved("trial:rights");
        for side in [Side::Source, Side::Target] {
            // Lower than every floor: only the right is asked for.
            self.admin(side)?.raise_floor(None, Token::FIRST).await?;
            // What the copy of fenced values does, long after the start.
            let values = self.values(side)?;
            let _ = values.put(&trial, "trial", b"", Token::FIRST).await?;
            values.list(&trial, "").await?;
            let _ = values.purge(&trial, Token::FIRST).await?;
            self.movable(side)?.fenced_names().try_next().await?;
        }
        Ok(())
    }

    pub(super) async fn refuse_used_target(&self) -> Result<(), MigrationError> {
        if let Some((first, count)) = self.taken(Side::Target).await? {
            return Err(MigrationError::TargetInUse { count, first });
        }
        let Some(first) = values::moving(self.movable(Side::Target)?).try_next().await? else {
            return Ok(());
        };
        // What an earlier migration has left is the fleet's own. Its record was written before any value.
        for part in [Part::In, Part::Out] {
            let place = Place { part, ..self.place(Side::Target)? };
            if place.read().await?.is_some() {
                return Ok(());
            }
        }
        Err(MigrationError::TargetHasValues { first })
    }

    /// Takes a lease of its own in each store, and looks whether the other one has it; then the same with a fenced value,
    /// since two stores may share what is kept beside leases. Returns whether the target is sealed.
    pub(super) async fn tell_apart(&self) -> Result<bool, MigrationError> {
        let mark = OwnerId::random().to_hex();
        let (mut clocks, mut is_sealed) = (Vec::new(), false);
        for (side, other) in [(Side::Source, Side::Target), (Side::Target, Side::Source)] {
            let store = self.at(side)?;
            let request = self.trial(store, &mark);
            let granted = store.acquire(&request).await;
            let seen = self.at(other)?.inspect(&request.name).await;
            store.release(&ReleaseRequest::new(request.claim(), self.context.now())).await?;
            let granted = match granted {
                Err(e) if e.kind() == ErrorKind::TokenRegression && side == Side::Target => {
                    is_sealed = true;
                    continue;
                }
                granted => granted?,
            };
            let Attempt::Granted(grant) = granted else { return Err(MigrationError::SameStore) };
            if seen?.holder().is_some_and(|h| h.fingerprint == request.owner.fingerprint()) {
                return Err(MigrationError::SameStore);
            }
            if store.profile().token == TokenSource::Value {
                clocks.push(grant.token.native());
            }
        }
        let trial = reserved("trial");
        self.values(Side::Source)?.put(&trial, "trial", mark.as_bytes(), Token::FIRST).await?;
        let seen = self.values(Side::Target)?.get(&trial, "trial").await?;
        if seen.is_some_and(|seen| seen.value == mark.as_bytes()) {
            return Err(MigrationError::SameStore);
        }
        if let [one, other] = clocks[..] {
            let apart = Duration::from_micros(one.abs_diff(other));
            if apart > CLOCKS_APART_MAX {
                return Err(MigrationError::ClocksApart { apart });
            }
        }
        Ok(is_sealed)
    }

    /// Whether the source holds names or fenced values, has granted a token, or was the target of a finished migration.
    /// etcd, ZooKeeper and a quorum keep no trace of a released lease.
    pub(super) async fn is_source_used(&self) -> Result<bool, MigrationError> {
        let arrival = Place { part: Part::In, ..self.place(Side::Source)? }.read().await?;
        if arrival.is_some_and(|record| record.stage == Stage::Target)
            || self.movable(Side::Source)?.has_granted().await?
            || self.taken(Side::Source).await?.is_some()
            || values::moving(self.movable(Side::Source)?).try_next().await?.is_some()
        {
            return Ok(true);
        }
        match self.at(Side::Source)?.facets().member {
            // The first token is the floor of a permission check.
            Some(member) => Ok(member.highest_token().await? > Some(Token::FIRST)),
            None => Ok(false),
        }
    }
}
