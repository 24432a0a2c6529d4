//! Acquire: one transaction where nothing stands against it.
//!
//! Where others were met lately a look comes first, so that a refused try writes nothing; and for whoever stands in line,
//! unless the key before it has just ended. What a refused transaction reads is the same look.

use std::sync::Arc;
use std::time::Duration;

use etcd_client::{Compare, CompareOp, PutOptions, Txn, TxnOp};
use futures_util::future::try_join;
use leasehold_backend_common::call::Call;
use leasehold_backend_common::validate;
use leasehold_core::{
    AcquireRequest, Admission, Attempt, BackendError, BootTime, Effect, ErrorKind, Grant, Mode, Token,
};

use crate::SCHEME;
use crate::core::{Store, TRIES_MAX};
use crate::error::{ERRORS, Failure, restored};
use crate::lease::adopt::Adopted;
use crate::lease::pool::Freshness;
use crate::lease::recent::REUSE_FOR;
use crate::lease::record::KeyRecord;
use crate::lease::rival;
use crate::lease::shared_lease::{Slot, seconds};
use crate::lease::table::Entry;
use crate::lease::tokens::Known;
use crate::wait::brief::LINGER;
use crate::wait::line::{Between, Sight};
use crate::wait::places::{Place, Position};

const OP: &str = "acquire";

/// What an attempt's transaction came to.
enum Tried {
    /// `revision` has created the key.
    Granted {
        token: Token,
        revision: i64,
        is_unrivalled: bool,
    },
    /// What is there instead.
    Refused(Box<Sight>),
    LeaseGone,
}

/// The etcd lease that a new key goes on.
enum Carrier {
    Shared(Slot),
    /// The lease of a joint grant: see [`super::joint`].
    Own(i64),
}

impl Store {
    /// One attempt.
    pub(crate) async fn acquire(self: &Arc<Self>, request: &AcquireRequest) -> Result<Attempt, BackendError> {
        self.link.refuse_closed(OP)?;
        let call = self.link.begin_within(OP, request.store_ttl);
        let asking = self.asking(request.owner);
        let mut may_come_again = false;
        let answer = match request.mode {
            // Boxed, so that it does not enlarge the future of an exclusive acquire.
            Mode::Shared => Box::pin(self.attempt_shared(request, call, &mut may_come_again)).await,
            _ => self.attempt(request, call, &mut may_come_again).await,
        };
        let is_unknown = match &answer {
            Err(error) if error.effect() == Effect::Unknown => {
                self.tokens.doubt();
                true
            }
            Err(error) => {
                if error.kind() == ErrorKind::Unavailable {
                    self.tokens.doubt();
                }
                may_come_again
            }
            Ok(_) => may_come_again,
        };
        if !is_unknown {
            asking.settled();
        }
        match answer? {
            Attempt::Held(mut contention) if request.admission == Admission::Queue => {
                self.stand(request, call).await?;
                let place = self.places.of(&request.owner, &request.name, self.link.now());
                contention.place = place.map(|place| place.lease.granted);
                Ok(Attempt::Held(contention))
            }
            answer => {
                // Nobody waits for what he has.
                if matches!(answer, Attempt::Granted(_)) && self.places.leave(&request.owner) {
                    self.table.ring();
                }
                Ok(answer)
            }
        }
    }

    async fn attempt(
        self: &Arc<Self>,
        request: &AcquireRequest,
        call: Call<'_>,
        may_come_again: &mut bool,
    ) -> Result<Attempt, BackendError> {
        let ttl_s = seconds(request.store_ttl);
        for _ in 0..TRIES_MAX {
            let (owner, name, now) = (&request.owner, &request.name, self.link.now());
            let place = self.places.of(owner, name, now);
            let place = place.as_ref();
            // A read is cheaper than an etcd lease that a refusal would waste.
            let needs_lease = request.is_joint && self.recent.get(ttl_s, REUSE_FOR, now).is_none();
            if place.map_or_else(
                || needs_lease || self.contended.is_met(name, now),
                |place| place.position != Position::Front,
            ) {
                let sight = self.sight(name, place, request.mode, call).await?;
                if let Some(answer) = self.refuse(request, place, &sight, call).await? {
                    return Ok(answer);
                }
            }
            let reading = async {
                let known = self.tokens.known(&self.link, request.token_floor, call).await?;
                if known.meta.is_sealed() {
                    Err(ERRORS.exhausted(OP))
                } else {
                    Ok((known, self.tokens.seen()))
                }
            };
            // If the read refuses the attempt, a new etcd lease stays empty and expires.
            let ((known, before), (carrier, mut anchor, ttl)) =
                try_join(reading, self.carrier(request, call)).await?;
            if leasehold_core::mutant!(EtcdAnchorOfTheAcquire) {
                anchor = request.sent_at;
            }
            match self.try_once(request, place, known, carrier, call, may_come_again).await? {
                Tried::Granted { token, revision, is_unrivalled } => {
                    let before = before.max(known.revision.saturating_add(1));
                    if self.tokens.saw(revision, before).is_err() {
                        self.table.end_now(&request.owner, self.link.now());
                        return Err(restored(OP));
                    }
                    let mut grant = Grant::of(request, token);
                    (grant.anchor, grant.ttl, grant.is_unrivalled) = (anchor, ttl, is_unrivalled);
                    return Ok(Attempt::Granted(grant));
                }
                Tried::Refused(sight) => {
                    if let Some(answer) = self.refuse(request, place, &sight, call).await? {
                        return Ok(answer);
                    }
                    // The owner's earlier grant has just expired, so it gets a new one.
                    if matches!(sight.between(owner, place, &self.keys.lease(name)), Between::Own(_)) {
                        continue;
                    }
                    if sight.meta.as_deref() == Some(known.meta.to_text(SCHEME).as_bytes()) {
                        let message =
                            "this owner was released before its attempt arrived; nothing was granted";
                        return Err(ERRORS.refused(OP, ErrorKind::Other, message));
                    }
                    // Epoch or base were changed.
                    self.tokens.doubt();
                }
                // It ran out, or is not in a copy that was restored meanwhile.
                Tried::LeaseGone => self.tokens.doubt(),
            }
        }
        Err(ERRORS.busy(OP))
    }

    /// The etcd lease for a grant, with the grant's anchor and TTL.
    async fn carrier(
        self: &Arc<Self>,
        request: &AcquireRequest,
        call: Call<'_>,
    ) -> Result<(Carrier, BootTime, Duration), BackendError> {
        let ttl_s = seconds(request.store_ttl);
        if request.is_joint {
            let lease = self.recent_lease(ttl_s, REUSE_FOR, None, call).await?;
            return Ok((Carrier::Own(lease.id), lease.anchor, Duration::from_secs(ttl_s)));
        }
        let slot = self.pool.join(&self.link, ttl_s, Freshness::Enough, self.tokens.key(), call).await?;
        self.look_after(&slot.lease);
        let (anchor, ttl) = (slot.anchor, slot.lease.granted);
        Ok((Carrier::Shared(slot), anchor, ttl))
    }

    /// The answer to an attempt that something stands against; none when nothing does.
    pub(crate) async fn refuse(
        self: &Arc<Self>,
        request: &AcquireRequest,
        place: Option<&Place>,
        sight: &Sight,
        call: Call<'_>,
    ) -> Result<Option<Attempt>, BackendError> {
        let (owner, name) = (&request.owner, &request.name);
        match sight.between(owner, place, &self.keys.lease(name)) {
            Between::Nobody => Ok(None),
            Between::Own(token) => self.again(request, token, call).await,
            Between::Others(mut contention, before) => {
                if request.mode != Mode::Shared && sight.group().is_some() {
                    let readers = self.readers(name, call).look().await?;
                    if readers.group().is_some() {
                        (contention.holder, contention.remaining) =
                            (readers.shown_holder(), readers.longest_ttl());
                    }
                }
                // A new leader restarts the countdown, so only the servers know when a detached lease ends.
                if let (Some(view), Some(found)) = (&mut contention.holder, &sight.holder)
                    && view.info.is_detached()
                {
                    view.remaining = self.left(found.lease, call).await?;
                    contention.remaining = view.remaining.or(contention.remaining);
                }
                self.contended.met(name, self.link.now());
                self.places.set_position(owner, Position::After(before));
                Ok(Some(Attempt::Held(contention)))
            }
            Between::PlaceLost => {
                self.places.remove(owner);
                let message = "the queue entry for this name was not kept alive in time and expired; nothing was \
                     granted. Retry to join the end of the queue";
                Err(ERRORS.refused(OP, ErrorKind::Unavailable, message))
            }
        }
    }

    /// The transaction: the key is free, nobody came before, nobody lifted the tokens' base, and the owner is still wanted.
    async fn try_once(
        &self,
        request: &AcquireRequest,
        place: Option<&Place>,
        known: Known,
        carrier: Carrier,
        call: Call<'_>,
        may_come_again: &mut bool,
    ) -> Result<Tried, BackendError> {
        let link = &self.link;
        let key = self.keys.lease(&request.name);
        let (lease, ttl_s, slot) = match carrier {
            Carrier::Shared(slot) => (slot.lease.id, slot.lease.ttl_s, Some(slot)),
            Carrier::Own(lease) => (lease, seconds(request.store_ttl), None),
        };
        let record = KeyRecord {
            owner: Some(request.owner),
            epoch: known.meta.epoch,
            base: known.meta.base,
            ttl_s,
            acquired_ms: link.context.clock().unix_micros() / 1_000,
            info: request.holder_info.clone(),
        };
        let text = record.to_text();
        let on_lease = PutOptions::new().with_lease(lease);
        let mut compares = vec![
            Compare::create_revision(key.as_str(), CompareOp::Equal, 0),
            Compare::create_revision(self.keys.gone(&request.owner), CompareOp::Equal, 0),
        ];
        compares.extend(self.tokens.is_same(known));
        compares.extend(self.is_next(&request.name, place));
        let mut writes = vec![TxnOp::put(key.as_str(), text.as_str(), Some(on_lease))];
        let lingers = place.is_some() && !request.is_joint && self.brief.has(&request.name, link.now());
        writes.extend(place.filter(|_| !lingers).map(|place| TxnOp::delete(place.key.as_str(), None)));
        writes.extend(request.rival.as_ref().map(|rival| rival::look(&self.keys, rival)));
        let txn = Txn::new().when(compares).and_then(writes).or_else(self.sights(
            &request.name,
            place,
            request.mode,
        ));
        let answered = match link.write(call.priority(), &key, txn, call).await {
            Ok(answered) => answered,
            Err(Failure::LeaseGone) => {
                match slot {
                    Some(slot) => slot.lease.lost(),
                    None => self.recent.forget(),
                }
                return Ok(Tried::LeaseGone);
            }
            Err(Failure::Error(error)) => return Err(error),
        };
        *may_come_again |= answered.may_come_again;
        let (answer, revision) = (answered.response, answered.revision);
        if answer.succeeded() {
            if place.is_some() {
                self.brief.granted(request.owner, link.now());
            }
            if lingers {
                self.places.linger(&request.owner, link.now() + LINGER);
                self.table.ring();
            } else {
                self.places.remove(&request.owner);
            }
            if let Some(slot) = slot {
                let (name, expires) = (request.name.clone(), slot.anchor + slot.lease.granted);
                let entry = Entry::new(name, key, text.as_bytes(), (revision, revision), slot, expires);
                self.table.put(request.owner, entry);
            }
            let is_unrivalled = request.rival.is_some() && rival::is_absent(&mut answer.op_responses());
            return match record.token(revision) {
                Ok(token) => Ok(Tried::Granted { token, revision, is_unrivalled }),
                Err(_) => {
                    // Taken back by the sweeper, at once.
                    self.table.end_now(&request.owner, link.now());
                    Err(ERRORS.exhausted(OP).with_unknown_effect())
                }
            };
        }
        Sight::of(OP, &answer, revision, request.sent_at).map(Box::new).map(Tried::Refused)
    }

    /// The same owner asks again: the same token, and a fresh end. None if its grant has ended meanwhile.
    async fn again(
        self: &Arc<Self>,
        request: &AcquireRequest,
        token: Token,
        call: Call<'_>,
    ) -> Result<Option<Attempt>, BackendError> {
        validate::reacquire(SCHEME, request, token)?;
        let claim = request.claim();
        let adopted = match request.is_joint {
            true => self.renew_joint(&claim, call).await?,
            false => self.adopt(&claim, seconds(request.store_ttl), call).await?,
        };
        match adopted {
            Adopted::Kept { token, anchor, ttl } => {
                let mut grant = Grant::of(request, token);
                (grant.anchor, grant.ttl) = (anchor, ttl);
                Ok(Some(Attempt::Granted(grant)))
            }
            Adopted::Lost(_) => Ok(None),
        }
    }
}
