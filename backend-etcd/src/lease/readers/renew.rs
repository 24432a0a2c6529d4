//! Renewals of readers: their keys move to a new etcd lease, and then the group's record does.

use std::collections::HashMap;
use std::time::Duration;

use etcd_client::{Compare, CompareOp, Txn, TxnOp};
use futures_util::future::try_join_all;
use leasehold_core::{BackendError, Claim, LostCause, OwnerId, Token};
use tokio::sync::OnceCell;

use crate::SCHEME;
use crate::core::TRIES_MAX;
use crate::error::{Does, ERRORS, OrError};
use crate::lease::adopt::Adopted;
use crate::lease::readers::call::Readers;
use crate::lease::readers::key::{Reader, ReaderRecord, is_key_of, put};
use crate::lease::record::Note;

/// Keys in one transaction, which fits the lowest `--max-txn-ops` that is supported.
const MOVES_AT_ONCE: usize = 8;

/// The owners that go on reading, with their token.
type Kept = HashMap<OwnerId, Token>;

/// The etcd lease that a batch's renewals of one TTL share, and a revision that was read before its creation.
pub(crate) type BatchLease = OnceCell<Result<(i64, i64), BackendError>>;

impl Readers<'_> {
    /// Restarts the TTL of those `owners` that read the name, from the start of this call.
    pub(crate) async fn prolong(&self, owners: &[OwnerId], ttl_s: u64) -> Result<Kept, BackendError> {
        self.prolong_with(owners, ttl_s, &BatchLease::new()).await
    }

    /// As [`Readers::prolong`], from the start of the `batch`.
    pub(crate) async fn prolong_with(
        &self,
        owners: &[OwnerId],
        ttl_s: u64,
        batch: &BatchLease,
    ) -> Result<Kept, BackendError> {
        let is_own = |reader: &&Reader| owners.contains(&reader.record.owner);
        let unknown = BackendError::with_unknown_effect;
        let mut sight = self.look().await?;
        for _ in 0..TRIES_MAX {
            let own: Vec<&Reader> = sight.readers.iter().filter(is_own).collect();
            if own.is_empty() {
                return Ok(Kept::new());
            }
            let revision = sight.revision;
            let create = || async move { self.new_lease(ttl_s).await.map(|lease| (lease, revision)) };
            let (mut lease, mut since) = batch.get_or_init(create).await.clone().map_err(unknown)?;
            // A key that was written later may be on a younger etcd lease.
            if own.iter().any(|reader| reader.modified > since) {
                (lease, since) = create().await.map_err(unknown)?;
            }
            let moved = |Reader { key, record, modified, .. }: &Reader| {
                // A late copy must not undo a later renewal.
                let mut compares = vec![Compare::mod_revision(key.as_str(), CompareOp::Equal, *modified)];
                compares.extend(is_key_of(key, &record.owner));
                let record = ReaderRecord { ttl_s, since: since.unsigned_abs(), ..record.clone() };
                TxnOp::txn(Txn::new().when(compares).and_then([put(key, record.to_text(), lease)]))
            };
            let (moves, mut sent) = (own.into_iter().map(moved).collect::<Vec<_>>(), Vec::new());
            for some in moves.chunks(MOVES_AT_ONCE) {
                sent.push(self.store.link.txn(Does::Guarded, self.call, Txn::new().and_then(some)));
            }
            try_join_all(sent).await.or_error(self.call.op()).map_err(unknown)?;
            sight = self.look().await.map_err(unknown)?;
            let Some(token) = sight.group().map(|group| group.token) else { return Ok(Kept::new()) };
            if sight.readers.iter().filter(is_own).all(|reader| reader.lease == lease) {
                let own: Vec<Reader> = sight.readers.iter().filter(is_own).cloned().collect();
                let kept = own.iter().map(|it| (it.record.owner, token)).collect();
                return Ok(if self.cover(sight, &own).await.map_err(unknown)? { kept } else { Kept::new() });
            }
        }
        Err(unknown(ERRORS.busy(self.call.op())))
    }

    /// Renews a claim that is not the owner of the name's record, and so is `lost` unless it is a reader's.
    pub(crate) async fn renew(
        &self,
        claim: &Claim,
        ttl_s: u64,
        lost: LostCause,
    ) -> Result<Adopted, BackendError> {
        let (link, owner) = (&self.store.link, claim.owner);
        let anchor = link.now();
        if let Some(token) = self.prolong(&[owner], ttl_s).await?.remove(&owner) {
            return Ok(Adopted::Kept { token, anchor, ttl: Duration::from_secs(ttl_s) });
        }
        // The loss is known, so a read that fails changes only the words.
        let read = link.get(self.call, &self.store.keys.reader_note(&owner), None).await.ok();
        let note = read.and_then(|read| Note::from_text(SCHEME, read.kvs().first()?.value()));
        Ok(Adopted::Lost(match (note, lost) {
            (Some(note), _) => note.cause(),
            // The other readers have only outlasted it.
            (None, LostCause::Taken { by }) if Some(by.token) == claim.token => LostCause::ExpiredInStore,
            (None, cause) => cause,
        }))
    }
}
