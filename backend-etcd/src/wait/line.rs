//! The line of those who wait for a name, first come, first served.
//!
//! 1. Whoever is to wait puts a key under `PREFIX/wait/NAME/`, on a shared etcd lease: a *place*. The revision that made
//!    it tells who came first.
//! 2. A name is granted to the oldest place, and to those without a place only while there is none: the transaction of
//!    every acquire compares that, beside the holder's key. A grant deletes its place in the same step, or leaves it
//!    to the release of a [brief hold](super::brief).
//! 3. Each waits for the end of the place before it; the first one waits for the end of the holder's key. So an end wakes
//!    one, which is granted, and the next moves up.
//! 4. A place lives while its waiter keeps its lease alive ([`Store::keep_place`]). From a lease that is left to run out it
//!    moves to another one: its revision stays, and so does its turn. Who has lost it is told so by an error, never granted
//!    by it, and stands at the end of the line again.
//! 5. A reader's place has a key that says so. A reader looks only at the other places, so a run of readers waits for the same
//!    key and enters together.
//!
//! What can go wrong, and where it is handled:
//! * A process dies in line: its place stays for [`PLACE_TTL`] at most, and holds up those behind it so long.
//! * A waiter runs out of time: it deletes its place. If it is dropped, the sweeper does; a backend that is closed does it first.
//! * A request for a place has no answer: it counts as one that may stand, and is deleted in the end. Where it arrives
//!   later still, the janitor finds it.

use std::sync::{Arc, Weak};
use std::time::Duration;

use etcd_client::{
    Compare, CompareOp, GetOptions, PutOptions, SortOrder, SortTarget, Txn, TxnOp, TxnOpResponse, TxnResponse,
};
use futures_util::future::join_all;
use leasehold_backend_common::call::Call;
use leasehold_backend_common::task::slept_until;
use leasehold_core::{
    AcquireRequest, BackendError, BootTime, Contention, Effect, ErrorKind, HolderView, LeaseName, Mode,
    OwnerId, Token, WaiterView,
};

use crate::conn::link::backlog::Applied;
use crate::core::{Found, Store, TRIES_MAX, found};
use crate::error::{Does, ERRORS, Failure, OrError};
use crate::lease::pool::Freshness;
use crate::lease::readers::key::Reader;
use crate::lease::record::{begins_with, place_start, place_text};
use crate::lease::shared_lease::seconds;
use crate::wait::places::{Before, Place, Position};

/// How long a place lives at most unless it is kept alive: as long as a lease that outlives the loss of a leader.
const PLACE_TTL: Duration = Duration::from_secs(6);

/// What the store has of a name: read by itself, or by a transaction that was refused.
pub(crate) struct Sight {
    pub(crate) holder: Option<Found>,
    /// The value that tokens are made of.
    pub(crate) meta: Option<Vec<u8>>,
    /// Keys and revisions of some places: any one, or the asker's own and the one before it.
    places: Vec<(String, i64)>,
    pub(crate) waiting: u64,
    pub(crate) revision: i64,
    /// Before the request, so no later revision existed yet.
    pub(crate) asked_at: BootTime,
    /// It was read for a reader, so `places` has no other reader's.
    is_shared: bool,
    /// For a reader: the keys of the group that holds the name, oldest first.
    pub(crate) readers: Vec<Reader>,
    /// The holder is no obstacle.
    pub(crate) may_join: bool,
}

/// What stands between an owner and a name.
pub(crate) enum Between {
    Nobody,
    /// The owner's own grant.
    Own(Token),
    /// Somebody holds it, or came first.
    Others(Contention, Before),
    /// The owner's place is not there any more.
    PlaceLost,
}

impl Sight {
    pub(crate) fn of(
        op: &'static str,
        answer: &TxnResponse,
        revision: i64,
        asked_at: BootTime,
    ) -> Result<Self, BackendError> {
        Self::of_responses(op, answer.op_responses(), revision, asked_at)
    }

    pub(crate) fn of_responses(
        op: &'static str,
        responses: Vec<TxnOpResponse>,
        revision: i64,
        asked_at: BootTime,
    ) -> Result<Self, BackendError> {
        let mut gets = responses.into_iter().filter_map(|response| match response {
            TxnOpResponse::Get(get) => Some(get),
            _ => None,
        });
        let (holder, meta, line) = (gets.next(), gets.next(), gets.next());
        let holder = holder.as_ref().and_then(|get| get.kvs().first()).map(|kv| found(op, kv)).transpose()?;
        let meta = meta.as_ref().and_then(|get| get.kvs().first()).map(|kv| kv.value().to_vec());
        let (keys, count, own) = (gets.next(), gets.next(), gets.next());
        let places = line.iter().chain(&own).flat_map(|get| get.kvs());
        let places = places.map(|kv| (String::from_utf8_lossy(kv.key()).into_owned(), kv.create_revision()));
        let waiting =
            count.as_ref().or(line.as_ref()).map_or(0, |get| u64::try_from(get.count()).unwrap_or(0));
        let is_shared = keys.is_some();
        let may_join = is_shared && holder.as_ref().is_some_and(|holder| holder.record.is_group());
        let keys = keys.iter().filter(|_| may_join).flat_map(|get| get.kvs());
        let mut readers = keys.map(|kv| Reader::of(op, kv)).collect::<Result<Vec<_>, _>>()?;
        readers.sort_by_key(|reader| reader.created);
        // With only kept places the name is kept, and its token may have been fenced.
        let may_join = may_join && (readers.is_empty() || !readers.iter().all(Reader::is_kept));
        Ok(Sight {
            holder,
            meta,
            places: places.collect(),
            waiting,
            revision,
            asked_at,
            is_shared,
            readers,
            may_join,
        })
    }

    /// The record, if readers hold it.
    pub(crate) fn group(&self) -> Option<&Found> {
        self.holder.as_ref().filter(|holder| holder.record.is_group())
    }

    /// The holder, or the first of the readers.
    pub(crate) fn shown_holder(&self) -> Option<HolderView> {
        let holder = self.holder.as_ref()?;
        let first = self.readers.iter().find(|it| !it.is_kept()).map(|reader| reader.view(holder.token));
        first.or_else(|| holder.view().filter(|_| self.readers.is_empty()))
    }

    /// How long the name stays taken at most unless somebody renews.
    pub(crate) fn longest_ttl(&self) -> Option<Duration> {
        self.readers.iter().map(Reader::ttl).max().or(self.holder.as_ref().map(Found::ttl))
    }

    /// What the owner's place waits for. Unknown if only an attempt can tell.
    pub(crate) fn position(&self, owner: &OwnerId, place: &Place, holders_key: &str) -> Position {
        match self.between(owner, Some(place), holders_key) {
            Between::Others(_, before) => Position::After(before),
            Between::Nobody => Position::Front,
            Between::Own(_) | Between::PlaceLost => Position::Unknown,
        }
    }

    /// What this means for an owner and its place, if it has one. `holders_key` is that of the name.
    pub(crate) fn between(&self, owner: &OwnerId, place: Option<&Place>, holders_key: &str) -> Between {
        if let Some(own) = self.holder.as_ref().filter(|holder| holder.record.owner == Some(*owner))
            && !self.is_shared
        {
            return Between::Own(own.token);
        }
        let before = match place {
            Some(place) => {
                if !self.places.iter().any(|(key, created)| (key, created) == (&place.key, &place.created)) {
                    return Between::PlaceLost;
                }
                self.places.iter().find(|(_, created)| *created < place.created)
            }
            None => self.places.first(),
        };
        if (self.holder.is_none() || self.may_join) && before.is_none() {
            return Between::Nobody;
        }
        let mut contention = Contention::new(self.shown_holder(), self.longest_ttl().or(Some(PLACE_TTL)));
        contention.is_behind_writer = self.is_shared && before.is_some();
        contention.is_reserved_for_waiter = self.holder.is_none() || self.may_join;
        contention.place = place.map(|place| place.lease.granted);
        contention.ahead = match (place, before) {
            (None, _) => Some(self.waiting),
            (Some(_), None) => Some(0),
            // Nobody has counted them.
            (Some(_), Some(_)) => None,
        };
        let key = before.map_or(holders_key, |(key, _)| key).to_owned();
        let before = Before { key, revision: self.revision, is_holder: before.is_none() };
        Between::Others(contention, before)
    }
}

impl Store {
    /// The reads behind a [`Sight`].
    pub(crate) fn sights(&self, name: &LeaseName, place: Option<&Place>, mode: Mode) -> Vec<TxnOp> {
        let line = GetOptions::new().with_prefix().with_keys_only();
        let line = match place {
            Some(place) => line
                .with_max_create_revision(place.created)
                .with_sort(SortTarget::Create, SortOrder::Descend)
                .with_limit(2),
            None => line.with_limit(1),
        };
        let line = if mode == Mode::Shared { line.with_range(self.keys.reader_places(name)) } else { line };
        let mut reads = vec![
            TxnOp::get(self.keys.lease(name), None),
            TxnOp::get(self.tokens.key(), None),
            TxnOp::get(self.keys.places(name), Some(line)),
        ];
        if mode == Mode::Shared {
            let all = GetOptions::new().with_prefix();
            reads.push(TxnOp::get(self.keys.readers(name), Some(all.clone())));
            reads.push(TxnOp::get(self.keys.places(name), Some(all.with_count_only())));
            reads.extend(place.map(|place| TxnOp::get(place.key.as_str(), None)));
        }
        reads
    }

    /// Looks at a name, which writes nothing.
    pub(crate) async fn sight(
        &self,
        name: &LeaseName,
        place: Option<&Place>,
        mode: Mode,
        call: Call<'_>,
    ) -> Result<Sight, BackendError> {
        let asked_at = self.link.now();
        let look = Txn::new().and_then(self.sights(name, place, mode));
        let answer = Applied::from(self.link.txn(Does::Read, call, look).await.or_error(call.op())?);
        Sight::of(call.op(), &answer.response, answer.revision, asked_at)
    }

    /// What an acquire compares so that nobody is passed over.
    pub(crate) fn is_next(&self, name: &LeaseName, place: Option<&Place>) -> Vec<Compare> {
        let places = self.keys.places(name);
        // A defect for the tests.
        if leasehold_core::mutant!(EtcdLineIgnored) {
            return Vec::new();
        }
        match place {
            None => vec![Compare::create_revision(places, CompareOp::Equal, 0).with_prefix()],
            Some(place) => vec![
                Compare::create_revision(place.key.as_str(), CompareOp::Equal, place.created),
                Compare::create_revision(places, CompareOp::Greater, place.created - 1).with_prefix(),
            ],
        }
    }

    /// Stands in line, unless the owner does already.
    ///
    /// # Errors
    /// Why it does not; a place that stands all the same is deleted in the end.
    pub(crate) async fn stand(
        self: &Arc<Self>,
        request: &AcquireRequest,
        call: Call<'_>,
    ) -> Result<(), BackendError> {
        if self.places.of(&request.owner, &request.name, self.link.now()).is_some() {
            return Ok(());
        }
        let asking = self.asking(request.owner);
        let mut may_come_again = false;
        let answer = self.stand_anew(request, call, &mut may_come_again).await;
        let is_unknown = answer.as_ref().is_err_and(|error| error.effect() == Effect::Unknown);
        if !is_unknown && !may_come_again {
            asking.settled();
        }
        answer
    }

    async fn stand_anew(
        self: &Arc<Self>,
        request: &AcquireRequest,
        call: Call<'_>,
        may_come_again: &mut bool,
    ) -> Result<(), BackendError> {
        let op = call.op();
        let AcquireRequest { name, owner, .. } = request;
        let ttl_s = seconds(request.store_ttl.min(PLACE_TTL));
        let stem = self.keys.own_places(name, &self.places.client, request.mode);
        for _ in 0..TRIES_MAX {
            let slot = self.pool.join(&self.link, ttl_s, Freshness::Enough, self.tokens.key(), call).await?;
            self.look_after(&slot.lease);
            let asked_at = self.link.now();
            let mut place = self.places.begin(*owner, name, &stem, slot, asked_at);
            let key = place.key.clone();
            let put = TxnOp::put(
                key.as_str(),
                place_text(owner, &WaiterView::note(request, &self.link.context)),
                Some(PutOptions::new().with_lease(place.lease.id)),
            );
            let txn = Txn::new()
                .when([
                    Compare::create_revision(key.as_str(), CompareOp::Equal, 0),
                    Compare::create_revision(self.keys.gone(owner), CompareOp::Equal, 0),
                ])
                .and_then([vec![put], self.sights(name, Some(&place), request.mode)].concat())
                .or_else([TxnOp::get(key.as_str(), None)]);
            let answer = match self.link.txn(Does::Guarded, call, txn).await {
                Ok(answered) => {
                    *may_come_again |= answered.may_come_again;
                    answered.value
                }
                Err(Failure::LeaseGone) => {
                    place.lease.lost();
                    self.places.remove(owner);
                    continue;
                }
                Err(Failure::Error(error)) => {
                    if error.effect() == Effect::None {
                        self.places.remove(owner);
                    }
                    return Err(error);
                }
            };
            if answer.succeeded() {
                place.created = answer.header().map_or(0, |header| header.revision());
                self.places.stands(owner, place.created);
                // The next attempt reports an unreadable record.
                if let Ok(sight) = Sight::of(op, &answer, place.created, asked_at) {
                    self.places.set_position(owner, sight.position(owner, &place, &self.keys.lease(name)));
                }
                return Ok(());
            }
            let existing = match answer.op_responses().into_iter().next() {
                Some(TxnOpResponse::Get(get)) => get.kvs().first().cloned(),
                _ => None,
            };
            let Some(existing) = existing else {
                self.places.remove(owner);
                let message = "this owner was released before its queue entry was created";
                return Err(ERRORS.refused(op, ErrorKind::Other, message));
            };
            let created = existing.create_revision();
            let is_from_this_request = existing.lease() == place.lease.id
                && existing.value().starts_with(place_start(owner).as_bytes());
            if is_from_this_request {
                self.places.stands(owner, created);
                return Ok(());
            }
            // One that was left, and that is still being deleted.
            self.places.remove(owner);
            self.unstand(owner, &Place { created, ..place }, call).await?;
        }
        Err(ERRORS.busy(op))
    }

    /// Deletes a place.
    pub(super) async fn unstand(
        &self,
        owner: &OwnerId,
        place: &Place,
        call: Call<'_>,
    ) -> Result<(), BackendError> {
        self.link.txn(Does::Guarded, call, removal(owner, place)).await.map(drop).or_error(call.op())
    }

    /// Deletes the place that the owner's grant has left, if any. After a failure the sweeper does.
    pub(crate) async fn end_lingering(&self, owner: &OwnerId, call: Call<'_>) {
        if let Some(place) = self.places.claim_lingering(owner)
            && self.unstand(owner, &place, call).await.is_ok()
        {
            self.places.remove_left(owner);
        }
    }

    /// Keeps a place alive, whoever else is on its lease; returns when it is lost.
    pub(crate) async fn keep_place(self: &Arc<Self>, op: &'static str, request: &AcquireRequest) {
        while let Some(place) = self.places.of(&request.owner, &request.name, self.link.now()) {
            let lease = &place.lease;
            if lease.is_kept() {
                self.look_after(lease);
                if lease.is_aging(self.link.now()) {
                    if lease.must_be_left(&self.link) {
                        continue;
                    }
                    let call = self.link.begin_within(op, lease.granted / 4);
                    if let Err(Failure::LeaseGone) = lease.keep_alive(&self.link, call).await {
                        return;
                    }
                    if lease.is_retired() {
                        // The leader has changed, and the old one may revoke this lease: the place moves at once.
                        continue;
                    }
                }
            } else if let Ok(false) = self.move_place(op, &request.owner, &place).await {
                return;
            }
            if !slept_until(&self.link.context, self.link.now() + lease.granted / 4).await {
                // The watchdog has stopped; whoever waits is told by the other sleeps.
                return;
            }
        }
    }

    /// Keeps the places of this client's readers alive when one of them has entered. The others may have been woken too, and
    /// keep nothing alive while they wait for their turn to make an attempt.
    pub(crate) fn keep_reader_places(&self, op: &'static str, name: &LeaseName) {
        let now = self.link.now();
        for lease in self.places.keep_all(&self.keys.reader_places(name), now) {
            if lease.is_aging(now) && !lease.must_be_left(&self.link) {
                let link = Arc::clone(&self.link);
                // After a failure, the next reader that enters tries again.
                drop(self.link.context.io().spawn(async move {
                    let _ = lease.keep_alive(&link, link.begin_within(op, lease.granted / 4)).await;
                }));
            }
        }
    }

    /// Puts a place on another etcd lease, since its own is left to run out. False when it is not there any more.
    ///
    /// # Errors
    /// Why nobody knows. A place that has moved all the same is moved once more by the next try.
    async fn move_place(
        &self,
        op: &'static str,
        owner: &OwnerId,
        place: &Place,
    ) -> Result<bool, BackendError> {
        let call = self.link.begin_within(op, place.lease.granted / 4);
        let (ttl_s, probe) = (place.lease.ttl_s, self.tokens.key());
        let slot = self.pool.join(&self.link, ttl_s, Freshness::Enough, probe, call).await?;
        // The value stays: the readers behind it would take a new one for the end of the place.
        let on_lease = PutOptions::new().with_lease(slot.lease.id).with_ignore_value();
        let txn = Txn::new()
            .when([Compare::create_revision(place.key.as_str(), CompareOp::Equal, place.created)])
            .and_then([TxnOp::put(place.key.as_str(), "", Some(on_lease))]);
        match self.link.txn(Does::Guarded, call, txn).await {
            Ok(answered) if answered.value.succeeded() => {
                self.places.moved(owner, place.created, slot);
                Ok(true)
            }
            Ok(_) => Ok(false),
            Err(failure) => {
                if let Failure::LeaseGone = failure {
                    slot.lease.lost();
                }
                Err(failure.into_error(op))
            }
        }
    }

    /// Deletes all places, as far as time allows: when the backend is closed.
    pub(crate) async fn leave_all(&self, call: Call<'_>) {
        let places = self.places.close();
        // What stays runs out by itself.
        join_all(places.iter().map(|(owner, place)| self.unstand(owner, place, call))).await;
    }
}

/// The transaction that deletes a place, and no later one with the same key.
pub(crate) fn removal(owner: &OwnerId, place: &Place) -> Txn {
    let is_same = match place.created {
        0 => begins_with(&place.key, &place_start(owner)).into(),
        created => vec![Compare::create_revision(place.key.as_str(), CompareOp::Equal, created)],
    };
    Txn::new().when(is_same).and_then([TxnOp::delete(place.key.as_str(), None)])
}

/// Deletes places that nobody waits at any more. What fails is tried again by the next sweep.
pub(crate) async fn leave(store: Weak<Store>, places: Vec<(OwnerId, Place)>) {
    let Some(store) = store.upgrade() else { return };
    let leaving = places.iter().map(async |(owner, place)| {
        let call = store.link.begin_within("leave", place.lease.granted);
        if store.unstand(owner, place, call).await.is_ok() {
            store.places.remove_left(owner);
        }
    });
    join_all(leaving).await;
}
