//! A reader's attempt: one transaction starts a group on a free name, or joins whichever group holds it by then. So brief
//! readers, whose groups come and go within a round trip, cannot keep a distant one out.

use std::sync::Arc;
use std::time::Duration;

use etcd_client::{Compare, CompareOp, Txn, TxnOp, TxnOpResponse, TxnResponse};
use leasehold_backend_common::call::Call;
use leasehold_core::{AcquireRequest, Attempt, BackendError, BootTime, Grant, Mode, ReleaseRequest, Token};

use crate::SCHEME;
use crate::core::Store;
use crate::error::{ERRORS, Failure, OrError, restored};
use crate::lease::readers::call::Readers;
use crate::lease::readers::cover::latest;
use crate::lease::readers::key::{Reader, ReaderRecord, is_key_of, numbered, put};
use crate::lease::record::KeyRecord;
use crate::lease::shared_lease::seconds;
use crate::wait::line::Sight;
use crate::wait::places::Place;

const OP: &str = "acquire";
/// Other readers cost a round only by picking the same key, which each round makes less likely.
const ROUNDS_MAX: usize = 12;
/// How many readers may be picking a key unseen.
const UNSEEN: u64 = 16;

/// What the write of a reader's key came to.
enum Entered {
    Granted {
        token: Token,
        anchor: BootTime,
        is_unrivalled: bool,
    },
    /// With the name as a refused transaction has read it.
    Again(Option<Box<Sight>>),
}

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
        let granted = |token, anchor, is_unrivalled| {
            let mut grant = Grant::of(request, token);
            (grant.anchor, grant.ttl) = (anchor, Duration::from_secs(ttl_s));
            grant.is_unrivalled = is_unrivalled;
            Attempt::Granted(grant)
        };
        let mut seen: Option<Box<Sight>> = None;
        for round in 0..ROUNDS_MAX {
            let now = self.link.now();
            let (place, mut joins) = (self.places.of(&owner, name, now), None);
            if round > 0 || place.is_some() || self.contended.is_met(name, now) {
                let mut sight = match seen.take().filter(|_| place.is_none()) {
                    Some(sight) => *sight,
                    None => self.sight(name, place.as_ref(), Mode::Shared, call).await?,
                };
                sight.may_join &= sight.group().is_some_and(|group| request.token_floor < Some(group.token));
                if sight.may_join && sight.readers.iter().any(|reader| reader.record.owner == owner) {
                    let Some(token) = readers.prolong(&[owner], ttl_s).await?.remove(&owner) else {
                        continue;
                    };
                    return Ok(granted(token, now, false));
                } else if let Some(refusal) = self.refuse(request, place.as_ref(), &sight, call).await? {
                    return Ok(refusal);
                } else if sight.may_join && sight.readers.is_empty() {
                    // Its readers have expired, and their token with them.
                    readers.cover(sight, &[]).await?;
                    continue;
                } else {
                    joins = Some((readers.free_key(&sight, round), sight));
                }
            }
            match readers.enter(request, place, joins, may_come_again).await? {
                Entered::Granted { token, anchor, is_unrivalled } => {
                    return Ok(granted(token, anchor, is_unrivalled));
                }
                Entered::Again(sight) => seen = sight,
            }
        }
        Err(ERRORS.busy(OP))
    }
}

impl Readers<'_> {
    /// A key that was free, and that other joining readers are unlikely to pick. The numbers stay small, because a range read
    /// visits every key that was deleted since the last compaction.
    fn free_key(&self, sight: &Sight, round: usize) -> String {
        let numbers = (sight.readers.len() as u64 + sight.waiting + UNSEEN) << (2 + round.clamp(1, 5));
        loop {
            let key = numbered(&self.stem, fastrand::u64(..numbers));
            if sight.readers.iter().all(|reader| reader.key != key) {
                return key;
            }
        }
    }

    /// Writes the reader's key. `joins` is a free key and a sight that admits the reader. Without it, the name has to be free.
    async fn enter(
        &self,
        request: &AcquireRequest,
        place: Option<Place>,
        joins: Option<(String, Sight)>,
        may_come_again: &mut bool,
    ) -> Result<Entered, BackendError> {
        let (Readers { store, name, call, .. }, ttl_s) = (self, seconds(request.store_ttl));
        let known = store.tokens.known(&store.link, request.token_floor, *call).await?;
        if known.meta.is_sealed() {
            return Err(ERRORS.exhausted(OP));
        }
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
        let (key, seen) = joins.map_or_else(|| (numbered(&self.stem, 0), None), |(key, it)| (key, Some(it)));
        // As old as a shared etcd lease may be when an exclusive grant joins it.
        let reuse_for = request.store_ttl.saturating_sub(request.lock_delay) / 4;
        let lease = store.recent_lease(ttl_s, reuse_for, seen.as_ref(), *call).await?;
        let (now, acquired_ms) = (store.link.now(), store.link.context.clock().unix_micros() / 1_000);
        let record = ReaderRecord::new(request, lease.since, acquired_ms);
        let own = Reader { record, key, created: i64::MAX, modified: i64::MAX, lease: lease.id };
        let dequeue = place.map(|place| TxnOp::delete(place.key, None));
        let group = KeyRecord::of_group(&request.owner, known.meta, ttl_s, acquired_ms);
        let mut writes = own.record.put_alone(&self.stem, &own.key, lease.id);
        writes.push(put(&self.key, group.to_text(), lease.id));
        writes.extend(dequeue.clone());
        if let Some(seen) = &seen {
            compares.push(is_absent(&own.key));
            let start = Txn::new().when([is_absent(&self.key)]).and_then(writes);
            writes =
                [vec![TxnOp::txn(start.or_else([self.join(&own, seen, dequeue.clone())]))], self.looks()]
                    .concat();
        } else {
            compares.push(is_absent(&self.key));
        }
        let changed = match self.change_beside(compares, writes, request.rival.as_ref()).await {
            Ok(changed) => changed,
            Err(Failure::LeaseGone) => {
                store.recent.forget();
                store.tokens.doubt();
                return Ok(Entered::Again(None));
            }
            Err(Failure::Error(error)) => return Err(error),
        };
        *may_come_again |= changed.may_come_again;
        let sight = changed.sight;
        // Whether the name was free, had no readers, and had the record that was seen.
        let (has_joined, is_covered) = match nested_results(&changed.response)[..] {
            [] | [true] if changed.is_done => (false, true),
            [false, false, true] => (true, true),
            [false, false, ..] => (true, false),
            _ => {
                if sight.meta.as_deref() != Some(known.meta.to_text(SCHEME).as_bytes()) {
                    store.tokens.doubt();
                }
                return Ok(Entered::Again(Some(Box::new(sight))));
            }
        };
        store.places.remove(&request.owner);
        if dequeue.is_some() {
            store.keep_reader_places(OP, name);
        }
        let (unknown, mut token) = (BackendError::with_unknown_effect, known.meta.token(sight.revision).ok());
        if has_joined {
            store.contended.met(name, now);
            token = sight.group().map(|group| group.token);
            let is_kept = sight.readers.iter().all(|it| it.is_kept() || it.key == own.key);
            if is_kept || token <= request.token_floor {
                self.withdraw(&own).await.map_err(unknown)?;
                return Ok(Entered::Again(None));
            }
        }
        let (Some(token), Ok(())) = (token, store.tokens.saw(sight.revision, before)) else {
            store.recent.forget();
            // Otherwise a retry would find its key, and be granted.
            let _ = self.release(&ReleaseRequest::new(request.claim(), now)).await;
            return Err(token.map_or_else(|| unknown(ERRORS.exhausted(OP)), |_| restored(OP)));
        };
        let is_covered = is_covered || self.cover(sight, &[own]).await.map_err(unknown)?;
        let granted = Entered::Granted { token, anchor: lease.anchor, is_unrivalled: changed.is_unrivalled };
        Ok(if is_covered { granted } else { Entered::Again(None) })
    }

    /// Adds `own` to the name's readers, if it has any, and moves the record if that is still as `seen`. No comparison can tell
    /// that an unseen record is a group's, so the caller checks that afterwards.
    fn join(&self, own: &Reader, seen: &Sight, dequeue: Option<TxnOp>) -> TxnOp {
        let mut writes = vec![put(&own.key, own.record.to_text(), own.lease)];
        writes.extend(dequeue);
        if let Some(group) = seen.group()
            && let Some(lease) = self.known_cover(&latest(seen.readers.iter().chain([own])))
        {
            let moved = put(&self.key, &*group.value, lease);
            writes.push(TxnOp::txn(Txn::new().when(group.is_same(&self.key)).and_then([moved])));
        }
        TxnOp::txn(Txn::new().when([is_absent(&self.stem).with_prefix()]).or_else(writes))
    }

    /// Deletes a key that was written under a record that does not admit its reader.
    async fn withdraw(&self, own: &Reader) -> Result<(), BackendError> {
        let writes = [vec![TxnOp::delete(own.key.as_str(), None)], self.looks()].concat();
        let changed =
            self.change(is_key_of(&own.key, &own.record.owner).into(), writes).await.or_error(OP)?;
        self.cover(changed.sight, &[]).await.map(drop)
    }
}

fn is_absent(key: &str) -> Compare {
    Compare::create_revision(key, CompareOp::Equal, 0)
}

/// Whether the comparisons of each nested transaction that ran have held, outermost first.
fn nested_results(response: &TxnResponse) -> Vec<bool> {
    let nested = |outer: &TxnResponse| {
        outer.op_responses().into_iter().find_map(|response| match response {
            TxnOpResponse::Txn(inner) => Some(inner),
            _ => None,
        })
    };
    std::iter::successors(nested(response), nested).map(|inner| inner.succeeded()).collect()
}
