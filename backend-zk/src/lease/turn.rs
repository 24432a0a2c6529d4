//! Attempts of an owner that has a node already: it holds the name, or waits for it.

use std::sync::Arc;

use leasehold_backend_common::call::Call;
use leasehold_backend_common::validate;
use leasehold_core::{AcquireRequest, BackendError, BootTime, ErrorKind, Grant, Mode};
use zookeeper_client::{MultiReadResult, Stat};

use crate::SCHEME;
use crate::conn::pool::millis;
use crate::conn::session::{Session, prove};
use crate::core::{Found, Occupant, Store};
use crate::error::{Does, ERRORS, Failure, OrError, session_over};
use crate::keys::Place;
use crate::lease::acquire::{OP, Tried, around, granted};
use crate::lease::decide::{Decision, Line};
use crate::lease::mark::Role;
use crate::lease::rival;
use crate::lease::table::Entry;

/// A write within this part of the ttl anchors a grant, which spares the hand-over a write of its own.
const RECENT_DIVISOR: u32 = 20;

/// What a waiter reads in its attempt.
struct Seen {
    /// When a write was sent that the servers agreed on before this read. It proves the session for the nodes in `line` (I3).
    anchor: BootTime,
    line: Line,
    meta: Option<Stat>,
    /// A reader's own record.
    own: Option<Found>,
    is_unrivalled: bool,
}

impl Store {
    /// The same owner asks again: the same token, and a fresh end.
    pub(crate) async fn again(
        self: &Arc<Self>,
        request: &AcquireRequest,
        entry: &Entry,
        call: Call<'_>,
    ) -> Result<Tried, BackendError> {
        validate::reacquire(SCHEME, request, entry.token)?;
        let session = &entry.session;
        if session.is_retired() {
            return self.elsewhere(entry, call).await;
        }
        if millis(request.store_ttl) > millis(session.granted) {
            let message = format!(
                "this owner holds the name with a ttl of {:?}, which its session fixes; release it and \
                 acquire it again with {:?}",
                session.granted, request.store_ttl
            );
            return Err(ERRORS.refused(OP, ErrorKind::Unsupported, message));
        }
        match session.beat(&self.link, &self.keys, call).await {
            Ok(beat) if beat.paths.contains(&entry.path) => {
                let grant = granted(request, entry, beat.sent);
                if self.table.renewed(entry.place, grant.anchor + grant.ttl) {
                    return Ok(Tried::Granted(grant));
                }
                Ok(Tried::Again)
            }
            // It ended in between: granted anew, if nobody was faster.
            Ok(_) | Err(Failure::SessionOver) => {
                self.table.missing(entry.place);
                Ok(Tried::Again)
            }
            Err(failure) => Err(failure.into_error(OP)),
        }
    }

    /// The session of this owner's node is to end: from the beginning, on another one.
    async fn elsewhere(self: &Arc<Self>, entry: &Entry, call: Call<'_>) -> Result<Tried, BackendError> {
        if self.relocate(entry, call).await.or_error(OP)?.is_none() {
            self.table.remove(entry.place);
        }
        Ok(Tried::Again)
    }

    /// The owner has a place in the line: is it the first one now?
    pub(crate) async fn advance(
        self: &Arc<Self>,
        request: &AcquireRequest,
        entry: &Entry,
        call: Call<'_>,
    ) -> Result<Tried, BackendError> {
        let (session, name, place) = (&entry.session, &request.name, entry.place);
        if session.is_retired() {
            return self.elsewhere(entry, call).await;
        }
        let reading = async {
            let Seen { anchor, mut line, meta, own, is_unrivalled } =
                self.read_turn(entry, request, call).await?;
            let is_current = meta.as_ref().is_some_and(|stat| stat.mzxid == entry.meta_zxid);
            // An outdated reader settles nobody (I2), and `hold` rejects it in its turn.
            let admitted = match own.filter(|own| own.role() == Role::Settled) {
                // Whoever settled it saw only readers ahead of it.
                Some(own) if is_current && !line.is_kept => {
                    line.places.retain(|other| *other == place);
                    (line, own.token)
                }
                _ if is_current => self.admit(request, entry, line, call).await?,
                _ => (self.blocking(request, (session, place), line, call).await?, entry.token),
            };
            Ok((admitted, meta, anchor, is_unrivalled))
        };
        let ((line, token), meta, anchor, is_unrivalled) =
            reading.await.map_err(|failure| self.waiter_error(entry, failure))?;
        let entry = &Entry { token, ..entry.clone() };
        match line.decide(place) {
            Decision::Gone => {
                self.table.missing(place);
                Ok(Tried::Again)
            }
            Decision::Behind { ahead, .. } => {
                let mut before = line.clone();
                before.places.retain(|other| *other != place);
                let occupant = self.obstacle(session, name, &before, call).await;
                let mut contention = match occupant.or_error(OP)? {
                    Occupant::Nobody => return Ok(Tried::Freed),
                    occupant => occupant.contention(request.mode),
                };
                contention.ahead = Some(ahead);
                Ok(Tried::Held(contention))
            }
            Decision::Granted if line.foreign.is_some() => {
                let failed = self.occupant(session, name, &line, call).await.err();
                Err(failed.map_or_else(|| ERRORS.busy(OP), |failure| failure.into_error(OP)))
            }
            Decision::Granted => {
                Ok(self.hold(request, entry, (anchor, meta), call).await?.unrivalled(is_unrivalled))
            }
        }
    }

    /// The error for a waiter's failed call. A session that ended took the place with it, so nothing was granted.
    fn waiter_error(self: &Arc<Self>, entry: &Entry, failure: Failure) -> BackendError {
        if let Failure::SessionOver = failure {
            self.abandon(entry);
            return session_over(OP);
        }
        failure.into_error(OP)
    }

    /// Takes one round trip. Unless the session has a recent write, one goes directly ahead of the read.
    async fn read_turn(
        &self,
        entry: &Entry,
        request: &AcquireRequest,
        call: Call<'_>,
    ) -> Result<Seen, Failure> {
        let (session, client) = (&entry.session, entry.session.client()?);
        let (dir, meta) = (self.keys.dir(&entry.name), self.keys.meta());
        // Taken before the read: another call's later write proves nothing about this node.
        let (mut anchor, sent) = (session.anchor(), self.link.now());
        let is_stale = sent.since(anchor) >= session.granted / RECENT_DIVISOR;
        let reading = async {
            let mut reads = client.new_multi_reader();
            reads.add_get_children(&dir)?;
            reads.add_get_data(&meta)?;
            if request.mode == Mode::Shared {
                reads.add_get_data(&entry.path)?;
            }
            rival::look(&mut reads, &self.keys, request.rival.as_ref())?;
            // A server executes a session's requests in their order.
            let (proof, looks) = (is_stale.then(|| prove(&client, &meta)), reads.commit());
            if let Some(proof) = proof {
                proof.await?;
                session.answered(sent);
                anchor = sent;
            }
            let mut looks = looks.await?;
            let is_unrivalled = rival::is_absent(&mut looks, request.rival.as_ref());
            let own = (looks.len() > 2).then(|| looks.remove(2));
            around(looks).map(|(children, meta)| (Line::new(children), meta, own, is_unrivalled))
        };
        // The write changes no node, so a failure has no effect.
        let (line, meta, own, is_unrivalled) = match self.link.send(call, Does::Read, reading).await {
            Err(Failure::NoNode) => (Line::default(), None, None, false),
            read => read?,
        };
        let own = match own {
            Some(MultiReadResult::Data { data, stat }) => Some(Found::parse(OP, entry.place, &data, &stat)?),
            _ => None,
        };
        Ok(Seen { anchor, line, meta, own, is_unrivalled })
    }

    /// Grants the first place. The queue and `meta` were read after the answered write that was sent at `anchor`.
    async fn hold(
        &self,
        request: &AcquireRequest,
        entry: &Entry,
        (anchor, stat): (BootTime, Option<Stat>),
        call: Call<'_>,
    ) -> Result<Tried, BackendError> {
        let place = entry.place;
        if stat.is_none_or(|stat| stat.mzxid != entry.meta_zxid) {
            self.tokens.doubt();
            self.table.end_now(place, self.link.now());
            return Err(ERRORS.busy(OP));
        }
        if let Some(floor) = request.token_floor.filter(|floor| entry.token <= *floor) {
            self.table.end_now(place, self.link.now());
            self.lift(call, |meta, zxid| meta.raised(zxid, floor)).await?;
            return Err(ERRORS.busy(OP));
        }
        let grant = granted(request, entry, anchor);
        if !self.table.hold(place, entry.token, grant.anchor + grant.ttl) {
            return Ok(Tried::Again);
        }
        Ok(Tried::Granted(grant))
    }

    /// What the defect does with a node of an earlier session.
    pub(crate) async fn adopt_old(
        &self,
        request: &AcquireRequest,
        session: &Arc<Session>,
        old: Place,
        call: Call<'_>,
    ) -> Result<Tried, BackendError> {
        let found = self.read(session, &request.name, old, call).await;
        let Some(found) = found.or_error(OP)? else { return Ok(Tried::Again) };
        let mut grant = Grant::of(request, found.token);
        (grant.anchor, grant.ttl) = (self.link.now(), session.granted);
        Ok(Tried::Granted(grant))
    }
}
