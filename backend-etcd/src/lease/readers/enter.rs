//! A reader's attempt: it starts a group on a free name in one transaction, or joins the one that holds it.

use std::sync::Arc;
use std::time::Duration;

use etcd_client::{Compare, CompareOp, TxnOp};
use leasehold_backend_common::call::Call;
use leasehold_core::{AcquireRequest, Attempt, BackendError, BootTime, Grant, Mode, ReleaseRequest, Token};

use crate::SCHEME;
use crate::core::Store;
use crate::error::{ERRORS, Failure, restored};
use crate::lease::chunk::seconds;
use crate::lease::readers::call::Readers;
use crate::lease::readers::key::{ReaderRecord, put};
use crate::lease::record::KeyRecord;
use crate::wait::line::Sight;
use crate::wait::places::Place;

const OP: &str = "acquire";
/// Each round lost a race for the name or for a key, and a whole run of readers races at once.
const ROUNDS_MAX: usize = 12;

impl Store {
    /// One attempt with [`Mode::Shared`].
    pub(crate) async fn attempt_shared(
        self: &Arc<Self>,
        request: &AcquireRequest,
        call: Call<'_>,
        may_come_again: &mut bool,
    ) -> Result<Attempt, BackendError> {
        let (name, owner, ttl_s) = (&request.name, request.owner, seconds(request.store_ttl));
        let readers = self.readers(name, call);
        for round in 0..ROUNDS_MAX {
            let now = self.link.now();
            let (place, mut joins) = (self.places.of(&owner, name, now), None);
            let mut granted = None;
            if round > 0 || place.is_some() || self.contended.is_met(name, now) {
                let mut sight = self.sight(name, place.as_ref(), Mode::Shared, call).await?;
                sight.may_join &= sight.group().is_some_and(|group| request.token_floor < Some(group.token));
                if sight.may_join && sight.readers.iter().any(|reader| reader.record.owner == owner) {
                    let Some(token) = readers.prolong(&[owner], ttl_s).await?.remove(&owner) else {
                        continue;
                    };
                    granted = Some((token, now));
                } else if let Some(refusal) = self.refuse(request, place.as_ref(), &sight, call).await? {
                    return Ok(refusal);
                } else if sight.may_join && sight.readers.is_empty() {
                    // Its readers have expired, and their token with them.
                    readers.cover(sight, 0).await?;
                    continue;
                } else {
                    joins = Some((readers.free_key(&sight, round), sight));
                }
            }
            if granted.is_none() {
                granted = readers.enter(request, place, joins, may_come_again).await?;
            }
            if let Some((token, anchor)) = granted {
                let mut grant = Grant::of(request, token);
                (grant.anchor, grant.ttl) = (anchor, Duration::from_secs(ttl_s));
                return Ok(Attempt::Granted(grant));
            }
        }
        Err(ERRORS.busy(OP))
    }
}

impl Readers<'_> {
    /// A key that was free, and that other joining readers are unlikely to pick. The numbers stay small, because a range read
    /// visits every key that was deleted since the last compaction.
    fn free_key(&self, sight: &Sight, round: usize) -> String {
        let numbers = (sight.readers.len() as u64 + sight.waiting + 1) << (2 + round.min(4));
        loop {
            let key = format!("{}{}", self.stem, fastrand::u64(..numbers));
            if sight.readers.iter().all(|reader| reader.key != key) {
                return key;
            }
        }
    }

    /// Writes the reader's key: the one that `joins` a group in that sight, or else the first one of a new group. Returns the
    /// token and the anchor, or none if the name has changed.
    async fn enter(
        &self,
        request: &AcquireRequest,
        place: Option<Place>,
        joins: Option<(String, Sight)>,
        may_come_again: &mut bool,
    ) -> Result<Option<(Token, BootTime)>, BackendError> {
        let (Readers { store, name, call, .. }, ttl_s) = (self, seconds(request.store_ttl));
        let known = store.tokens.known(&store.link, request.token_floor, *call).await?;
        if known.meta.is_sealed() {
            return Err(ERRORS.exhausted(OP));
        }
        let is_absent = |key: &str| Compare::create_revision(key, CompareOp::Equal, 0);
        let mut compares = vec![is_absent(&store.keys.gone(&request.owner))];
        compares.extend(store.tokens.is_same(known));
        compares.push(match &place {
            // No writer was ahead of it, and none can get there.
            Some(place) => Compare::create_revision(place.key.as_str(), CompareOp::Equal, place.created),
            None => is_absent(&store.keys.places(name)).with_range(store.keys.reader_places(name)),
        });
        let before = store.tokens.seen().max(known.revision.saturating_add(1));
        // A late copy must not undo a forced release. If a note is only news to this client, the next round has a look.
        let unseen = joins.as_ref().map_or(before, |(_, sight)| sight.revision.saturating_add(1));
        let notes = [store.keys.note(name), store.keys.reader_note(&request.owner)];
        compares.extend(notes.map(|note| Compare::mod_revision(note, CompareOp::Less, unseen)));
        let joins = joins.as_ref().and_then(|(own, sight)| Some((own, sight.group()?, sight.revision)));
        let (now, acquired_ms) = (store.link.now(), store.link.context.clock().unix_micros() / 1_000);
        let (anchor, mut writes) = if let Some((own, group, since)) = joins {
            store.contended.met(name, now);
            compares.extend(group.is_same_grant(&self.key).into_iter().chain([is_absent(own)]));
            let text = ReaderRecord::new(request, since, acquired_ms).to_text();
            let own = put(own, text, self.new_lease(ttl_s).await?);
            (now, [vec![own], self.looks()].concat())
        } else {
            // As old as a shared etcd lease may be when an exclusive grant joins it.
            let (lease, anchor) = store.joint_lease(ttl_s, request.store_ttl / 4, *call).await?;
            compares.push(is_absent(&self.key));
            let record = KeyRecord::of_group(&request.owner, known.meta, ttl_s, acquired_ms);
            let own = ReaderRecord::new(request, 0, acquired_ms).put_alone(&self.stem, lease);
            (anchor, [own, vec![put(&self.key, record.to_text(), lease)]].concat())
        };
        writes.extend(place.map(|place| TxnOp::delete(place.key, None)));
        let changed = match self.change(compares, writes).await {
            Ok(changed) => changed,
            Err(Failure::LeaseGone) => {
                store.recent.forget();
                store.tokens.doubt();
                return Ok(None);
            }
            Err(Failure::Error(error)) => return Err(error),
        };
        *may_come_again |= changed.may_come_again;
        let sight = changed.sight;
        if !changed.is_done {
            if sight.meta.as_deref() != Some(known.meta.to_text(SCHEME).as_bytes()) {
                store.tokens.doubt();
            }
            return Ok(None);
        }
        store.places.remove(&request.owner);
        let token = joins.map(|(_, group, _)| group.token).or(known.meta.token(sight.revision).ok());
        let (Some(token), Ok(())) = (token, store.tokens.saw(sight.revision, before)) else {
            // Otherwise a retry would find its key, and be granted.
            let _ = self.release(&ReleaseRequest::new(request.claim(), now)).await;
            return Err(token.map_or_else(|| ERRORS.exhausted(OP).with_unknown_effect(), |_| restored(OP)));
        };
        let is_covered =
            joins.is_none() || self.cover(sight, ttl_s).await.map_err(BackendError::with_unknown_effect)?;
        Ok(is_covered.then_some((token, anchor)))
    }
}
