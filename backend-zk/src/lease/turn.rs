//! Attempts of an owner that has a node already: it holds the name, or waits for it.

use std::sync::Arc;

use leasehold_backend_common::validate;
use leasehold_core::{AcquireRequest, BackendError, BootTime, ErrorKind, Grant, Mode};
use zookeeper_client::{MultiReadResult, Stat};

use crate::SCHEME;
use crate::conn::pool::millis;
use crate::conn::session::Session;
use crate::core::{Found, Occupant, Store};
use crate::error::{Does, ERRORS, Failure, OrError, session_over};
use crate::keys::Place;
use crate::lease::acquire::{OP, Tried, around, granted};
use crate::lease::decide::{Decision, Line};
use crate::lease::mark::Role;
use crate::lease::table::Entry;

/// A write within this part of the ttl anchors a grant, which spares the hand-over a heartbeat.
const RECENT_DIVISOR: u32 = 20;

impl Store {
    /// The same owner asks again: the same token, and a fresh end.
    pub(crate) async fn again(
        &self,
        request: &AcquireRequest,
        entry: &Entry,
        give_up: BootTime,
    ) -> Result<Tried, BackendError> {
        validate::reacquire(SCHEME, request, entry.token)?;
        let session = &entry.session;
        if session.is_retired() {
            return self.elsewhere(entry, give_up).await;
        }
        if millis(request.store_ttl) > millis(session.granted) {
            let message = format!(
                "this owner holds the name with a ttl of {:?}, which its session fixes; release it and \
                 acquire it again with {:?}",
                session.granted, request.store_ttl
            );
            return Err(ERRORS.refused(OP, ErrorKind::Unsupported, message));
        }
        match session.beat(&self.link, &self.keys, OP, give_up).await {
            Ok(beat) if beat.paths.contains(&entry.path) => {
                let grant = granted(request, entry, beat.sent);
                if self.table.renewed(entry.place, grant.anchor + grant.ttl) {
                    return Ok(Tried::Granted(grant));
                }
                Ok(Tried::Again)
            }
            // It ended in between: granted anew, if nobody was faster.
            Ok(_) | Err(Failure::SessionOver) => {
                self.table.remove(entry.place);
                Ok(Tried::Again)
            }
            Err(failure) => Err(failure.into_error(OP)),
        }
    }

    /// The session of this owner's node is to end: from the beginning, on another one.
    async fn elsewhere(&self, entry: &Entry, give_up: BootTime) -> Result<Tried, BackendError> {
        if self.relocate(OP, entry, give_up).await.or_error(OP)?.is_none() {
            self.table.remove(entry.place);
        }
        Ok(Tried::Again)
    }

    /// The owner has a place in the line: is it the first one now?
    pub(crate) async fn advance(
        self: &Arc<Self>,
        request: &AcquireRequest,
        entry: &Entry,
        give_up: BootTime,
    ) -> Result<Tried, BackendError> {
        let (session, name, place) = (&entry.session, &request.name, entry.place);
        if session.is_retired() {
            return self.elsewhere(entry, give_up).await;
        }
        // Read first: a write proves the session only for nodes that are seen after it (I3).
        let anchor = session.anchor();
        let reading = async {
            let (mut line, meta, own) = self.line_and_meta(entry, request.mode, give_up).await?;
            let is_current = meta.as_ref().is_some_and(|stat| stat.mzxid == entry.meta_zxid);
            // An outdated reader settles nobody (I2), and `hold` rejects it in its turn.
            let admitted = match own.filter(|own| own.role() == Role::Settled) {
                // Whoever settled it saw only readers ahead of it.
                Some(own) if is_current && !line.is_kept => {
                    line.places.retain(|other| *other == place);
                    (line, own.token)
                }
                _ if is_current => self.admit(request, entry, line, give_up).await?,
                _ => (self.blocking(OP, request, (session, place), line, give_up).await?, entry.token),
            };
            Ok((admitted, meta, is_current))
        };
        let ((line, token), meta, is_current) =
            reading.await.map_err(|failure| self.waiter_error(entry, failure))?;
        let entry = &Entry { token, ..entry.clone() };
        match line.decide(place) {
            Decision::Gone => {
                self.table.remove(place);
                Ok(Tried::Again)
            }
            Decision::Behind { ahead, .. } => {
                let mut before = line.clone();
                before.places.retain(|other| *other != place);
                let occupant = self.occupant(session, OP, name, &before, give_up).await;
                let mut contention = match occupant.or_error(OP)? {
                    Occupant::Nobody => return Ok(Tried::Freed),
                    occupant => occupant.contention(request.mode),
                };
                contention.ahead = Some(ahead);
                Ok(Tried::Held(contention))
            }
            Decision::Granted if line.foreign.is_some() => {
                let failed = self.occupant(session, OP, name, &line, give_up).await.err();
                Err(failed.map_or_else(|| ERRORS.busy(OP), |failure| failure.into_error(OP)))
            }
            Decision::Granted
                if !is_current || self.link.now().since(anchor) < session.granted / RECENT_DIVISOR =>
            {
                self.hold(request, entry, (anchor, meta), give_up).await
            }
            Decision::Granted => self.take_turn(request, entry, give_up).await,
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

    /// The queue of the entry's name, the stat of `meta` and a reader's own record, in one request.
    async fn line_and_meta(
        &self,
        entry: &Entry,
        mode: Mode,
        give_up: BootTime,
    ) -> Result<(Line, Option<Stat>, Option<Found>), Failure> {
        let client = entry.session.client()?;
        let (dir, meta) = (self.keys.dir(&entry.name), self.keys.meta());
        let reading = async {
            let mut reads = client.new_multi_reader();
            reads.add_get_children(&dir)?;
            reads.add_get_data(&meta)?;
            if mode == Mode::Shared {
                reads.add_get_data(&entry.path)?;
            }
            let mut looks = reads.commit().await?;
            let own = (looks.len() > 2).then(|| looks.remove(2));
            around(looks).map(|(children, meta)| (Line::new(children), meta, own))
        };
        match self.link.call(OP, Does::Read, give_up, reading).await {
            Ok((line, meta, Some(MultiReadResult::Data { data, stat }))) => {
                Ok((line, meta, Some(Found::parse(OP, entry.place, &data, &stat)?)))
            }
            Ok((line, meta, _)) => Ok((line, meta, None)),
            Err(Failure::NoNode) => Ok((Line::default(), None, None)),
            Err(failure) => Err(failure),
        }
    }

    /// The place is the first one: it is a grant once the servers have agreed that its session lives (I3), and that it
    /// was made under the present epoch and base.
    async fn take_turn(
        self: &Arc<Self>,
        request: &AcquireRequest,
        entry: &Entry,
        give_up: BootTime,
    ) -> Result<Tried, BackendError> {
        let (session, place) = (&entry.session, entry.place);
        let client = session.client().or_error(OP)?;
        let meta = self.keys.meta();
        let beating = session.beat(&self.link, &self.keys, OP, give_up);
        let stat = async { self.link.call(OP, Does::Read, give_up, client.check_stat(&meta)).await };
        let beat = beating.await.map_err(|failure| self.waiter_error(entry, failure))?;
        if !beat.paths.contains(&entry.path) {
            self.table.remove(place);
            return Ok(Tried::Again);
        }
        let stat = stat.await.or_error(OP)?;
        self.hold(request, entry, (beat.sent, stat), give_up).await
    }

    /// Grants the first place. The queue and `meta` were read after the answered write that was sent at `anchor`.
    async fn hold(
        &self,
        request: &AcquireRequest,
        entry: &Entry,
        (anchor, stat): (BootTime, Option<Stat>),
        give_up: BootTime,
    ) -> Result<Tried, BackendError> {
        let place = entry.place;
        if stat.is_none_or(|stat| stat.mzxid != entry.meta_zxid) {
            self.tokens.doubt();
            self.table.end_now(place, self.link.now());
            return Err(ERRORS.busy(OP));
        }
        if let Some(floor) = request.token_floor.filter(|floor| entry.token <= *floor) {
            self.table.end_now(place, self.link.now());
            self.lift(OP, give_up, |meta, zxid| meta.raised(zxid, floor)).await?;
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
        give_up: BootTime,
    ) -> Result<Tried, BackendError> {
        let found = self.read(session, OP, &request.name, old, give_up).await;
        let Some(found) = found.or_error(OP)? else { return Ok(Tried::Again) };
        let mut grant = Grant::of(request, found.token);
        (grant.anchor, grant.ttl) = (self.link.now(), session.granted);
        Ok(Tried::Granted(grant))
    }
}
