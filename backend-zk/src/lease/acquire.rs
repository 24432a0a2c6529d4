//! Acquire: what is asked of the servers, and what the answers mean.
//!
//! An acquire makes its node, and reads the list of the directory and `meta` in one request behind it. Both are sent at
//! once, and answered in this order. First in the list: granted. Otherwise the node is taken back, or stays as a place in
//! the line. Where others were met lately a look comes first, so that a refused try writes nothing.

use std::sync::Arc;
use std::time::Duration;

use leasehold_backend_common::call::Call;
use leasehold_core::{
    AcquireRequest, Admission, Attempt, BackendError, BootTime, Contention, Effect, ErrorKind, Grant, Mode,
    Token,
};
use zookeeper_client::{CreateMode, MultiReadResult, Stat};

use crate::conn::pool::{Seat, millis};
use crate::conn::reads::Read;
use crate::conn::session::Session;
use crate::core::{Occupant, Store, TRIES_MAX};
use crate::error::{Does, ERRORS, Failure, OrError};
use crate::keys::{Place, Tag};
use crate::lease::calls::Ending;
use crate::lease::decide::{Decision, Line};
use crate::lease::known::Known;
use crate::lease::mark::marked;
use crate::lease::record::NodeRecord;
use crate::lease::rival;
use crate::lease::table::{Entry, Kind, Unclear};

pub(super) const OP: &str = "acquire";

/// What a try came to that did not end the attempt.
pub(crate) enum Tried {
    Granted(Grant),
    Held(Contention),
    /// Something changed in between: from the beginning.
    Again,
    /// Whoever had the name was gone when we looked closer: from the beginning.
    Freed,
    /// The session ended, and what it had made with it: from the beginning, on another one.
    SessionEnded,
}

impl Tried {
    /// Adds what the look for the rival has found to a grant.
    pub(super) fn unrivalled(mut self, is_unrivalled: bool) -> Self {
        if let Tried::Granted(grant) = &mut self {
            grant.is_unrivalled = is_unrivalled;
        }
        self
    }
}

/// A node that was just made, and what stood around it then.
struct Made {
    entry: Entry,
    line: Line,
    /// Before it was asked for.
    sent: BootTime,
    /// What its record repeats, and what its session sees of it.
    known: Known,
    seen: Option<Stat>,
    /// For a reader: no node has come or gone since this one was made.
    is_newest: bool,
    is_unrivalled: bool,
}

/// The children of the directory and the stat of `meta`, if it is there.
pub(crate) fn around(
    looks: Vec<MultiReadResult>,
) -> Result<(Vec<String>, Option<Stat>), zookeeper_client::Error> {
    let mut looks = looks.into_iter();
    match (looks.next(), looks.next()) {
        (Some(MultiReadResult::Children { children }), Some(MultiReadResult::Data { stat, .. })) => {
            Ok((children, Some(stat)))
        }
        (
            Some(MultiReadResult::Children { children }),
            Some(MultiReadResult::Error { err: zookeeper_client::Error::NoNode }),
        ) => Ok((children, None)),
        (Some(MultiReadResult::Error { err }), _) | (_, Some(MultiReadResult::Error { err })) => Err(err),
        _ => Err(zookeeper_client::Error::UnexpectedError(
            "the response does not match the request".to_owned(),
        )),
    }
}

/// The grant of a place whose session's last answered write was sent at `sent`. A holder counts from its own request:
/// nothing is won by what came before it.
pub(crate) fn granted(request: &AcquireRequest, entry: &Entry, sent: BootTime) -> Grant {
    let mut grant = Grant::of(request, entry.token);
    (grant.anchor, grant.ttl) = (sent.min(request.sent_at), entry.session.granted);
    grant
}

impl Made {
    /// Whether epoch and base are those of its record.
    fn is_current(&self) -> bool {
        self.known.is_seen(self.seen.as_ref())
    }
}

impl Store {
    /// One attempt: one write where nothing stands against it.
    pub(crate) async fn acquire(self: &Arc<Self>, request: &AcquireRequest) -> Result<Attempt, BackendError> {
        self.link.refuse_closed(OP)?;
        // However short the ttl is: who has the name is worth knowing later, too.
        let call = self.link.begin(OP);
        let tag = Tag::of(&request.owner);
        let mut asking = Asking::new(self, tag, true);
        let (mut met_others, mut session_ended) = (false, false);
        for _ in 0..TRIES_MAX {
            let mut tried = self.attempt(request, &mut asking, call).await;
            if session_ended {
                // What it made may stand a while longer, where the servers count its time anew.
                tried = tried.map_err(BackendError::with_unknown_effect);
            }
            match &tried {
                Err(error) if error.effect() == Effect::None => asking.settled(),
                // Told so, its owner may ask again.
                Err(_) => asking.is_told = true,
                Ok(_) => {}
            }
            match tried? {
                Tried::Granted(grant) => {
                    asking.settled();
                    return Ok(Attempt::Granted(grant));
                }
                Tried::Held(contention) => {
                    asking.settled();
                    self.contended.met(&request.name, self.link.now());
                    return Ok(Attempt::Held(contention));
                }
                Tried::Again => met_others = false,
                Tried::SessionEnded => (met_others, session_ended) = (false, true),
                Tried::Freed => {
                    self.contended.met(&request.name, self.link.now());
                    met_others = true;
                }
            }
        }
        asking.settled();
        // One after the other had it, each time that we looked.
        match met_others {
            true => Ok(Attempt::Held(Contention::default())),
            false if session_ended => Err(ERRORS.busy(OP).with_unknown_effect()),
            false => Err(ERRORS.busy(OP)),
        }
    }

    async fn attempt(
        self: &Arc<Self>,
        request: &AcquireRequest,
        asking: &mut Asking<'_>,
        call: Call<'_>,
    ) -> Result<Tried, BackendError> {
        let (name, tag) = (&request.name, asking.tag);
        if let Some(entry) = self.table.entry(tag, name) {
            return match entry.kind {
                Kind::Held => self.again(request, &entry, call).await,
                Kind::Waiting => self.advance(request, &entry, call).await,
                Kind::Ending | Kind::Ended => self.forget_deleted(&entry, call).await.map(|()| Tried::Again),
            };
        }
        let session = self.join(request, asking, call).await?;
        let may_spare_a_write = !writes_anyway(request) && self.contended.is_met(name, self.link.now());
        if self.table.is_unclear(tag) || may_spare_a_write {
            let line = match self.line(&session, name, Read::Synced, call).await {
                Err(Failure::SessionOver) => return Ok(Tried::SessionEnded),
                line => line.or_error(OP)?,
            };
            if let Some(tried) = self.look_first(request, tag, &session, &line, call).await? {
                return Ok(tried);
            }
        }
        let Some(made) = self.make(request, &session, asking, call).await? else {
            return Ok(Tried::SessionEnded);
        };
        if !made.is_current() {
            self.take_back(made.entry, call).await?;
            self.outdated(made.known, made.seen.as_ref(), call).await?;
            return Ok(Tried::Again);
        }
        if made.entry.place.is_worn() {
            let line = self.leave_worn(made, call).await?;
            return Ok(match self.occupant(&session, name, &line, call).await.or_error(OP)? {
                Occupant::Nobody => Tried::Freed,
                occupant => Tried::Held(occupant.contention(request.mode)),
            });
        }
        let Made { mut entry, line, sent, is_newest, is_unrivalled, .. } = made;
        let admitted = match is_newest && line.places.len() == 1 {
            // No other reader can have settled this node.
            true => Ok((line, entry.token)),
            false => self.admit(request, &entry, line, call).await,
        };
        let line = match admitted {
            Ok((line, token)) => {
                entry.token = token;
                line
            }
            Err(failure) => {
                asking.settled();
                self.put_to_end(entry);
                return Err(failure.into_error(OP).with_unknown_effect());
            }
        };
        match line.decide(entry.place) {
            Decision::Granted if line.foreign.is_none() => {
                Ok(self.grant(request, entry, sent, call).await?.unrivalled(is_unrivalled))
            }
            Decision::Gone => Ok(Tried::Again),
            Decision::Granted | Decision::Behind { .. } => {
                // A defect for the tests: whoever made this owner's node, it is a grant.
                if leasehold_core::mutant!(ZkOldNodeAdopted)
                    && let Some(old) = line.holder().filter(|holder| holder.tag == tag)
                {
                    self.take_back(entry, call).await?;
                    return self.adopt_old(request, &session, old, call).await;
                }
                self.refuse(request, entry, &line, call).await
            }
        }
    }

    /// The session that has room for this owner's node. After an unknown outcome that is the lane of the earlier attempt.
    async fn join(
        &self,
        request: &AcquireRequest,
        asking: &mut Asking<'_>,
        call: Call<'_>,
    ) -> Result<Arc<Session>, BackendError> {
        let earlier = asking.seat.clone().or_else(|| self.table.unclear_seat(asking.tag));
        let seat = match earlier.filter(|seat| seat.key.ttl_ms == millis(request.store_ttl)) {
            Some(seat) => seat,
            None => self.pool.seat(
                call.op(),
                request.store_ttl,
                self.keys.dir(&request.name).len() + 1 + Place::BYTES_MAX,
            )?,
        };
        let key = asking.seat.insert(seat).key;
        self.pool.join(&self.link, key, call).await
    }

    /// Deletes a node at the end of the sequence counter, and its directory if that is empty. Returns the rest of the queue.
    async fn leave_worn(&self, made: Made, call: Call<'_>) -> Result<Line, BackendError> {
        let Made { entry, mut line, .. } = made;
        line.places.retain(|place| *place != entry.place);
        let (session, name) = (Arc::clone(&entry.session), entry.name.clone());
        self.take_back(entry, call).await?;
        self.renew_directory(&session, &name, &line, call).await?;
        Ok(line)
    }

    /// Forgets this owner's last node if it is gone, and fails if not. Others see a delete before the sweeper gets its reply.
    async fn forget_deleted(&self, entry: &Entry, call: Call<'_>) -> Result<(), BackendError> {
        match self.read(&entry.session, &entry.name, entry.place, call).await {
            Ok(None) | Err(Failure::SessionOver) => {
                self.table.remove(entry.place);
                Ok(())
            }
            Ok(Some(_)) => Err(still_ending(call.op())),
            Err(failure) => Err(failure.into_error(call.op())),
        }
    }

    /// Stands in line, without asking whether that is enough, and returns the place with the queue as it was then. None while the directory takes no waiters ([`crate::lease::wear`]).
    pub(crate) async fn queue(
        self: &Arc<Self>,
        op: &'static str,
        request: &AcquireRequest,
    ) -> Result<Option<(Place, Line)>, BackendError> {
        let call = self.link.begin(op);
        let (name, tag) = (&request.name, Tag::of(&request.owner));
        let mut asking = Asking::new(self, tag, false);
        for _ in 0..TRIES_MAX {
            if let Some(entry) = self.table.entry(tag, name) {
                self.forget_deleted(&entry, call).await?;
            }
            let session = self.join(request, &mut asking, call).await?;
            if self.table.is_unclear(tag) {
                let line = self.line(&session, name, Read::Synced, call).await.or_error(op)?;
                // Behind a node of its own nobody is ever the first.
                if let Some(entry) = self.find_own(request, tag, &session, &line, call).await? {
                    let place = entry.place;
                    self.table.put(entry);
                    return Ok(Some((place, line)));
                }
            }
            let Some(made) = self.make(request, &session, &mut asking, call).await? else { continue };
            asking.settled();
            if made.entry.place.is_worn() {
                return self.leave_worn(made, call).await.map(|_| None);
            }
            if made.is_current() {
                let place = made.entry.place;
                self.table.put(made.entry);
                return Ok(Some((place, made.line)));
            }
            self.take_back(made.entry, call).await?;
            self.outdated(made.known, made.seen.as_ref(), call).await?;
        }
        Err(ERRORS.busy(op))
    }

    /// Makes the node, with the list and `meta` behind it; none when the session ended, and with it whatever it made.
    async fn make(
        &self,
        request: &AcquireRequest,
        session: &Arc<Session>,
        asking: &mut Asking<'_>,
        call: Call<'_>,
    ) -> Result<Option<Made>, BackendError> {
        let op = call.op();
        let (name, tag) = (&request.name, asking.tag);
        let known = self.known(call).await?;
        if known.meta.is_sealed() {
            return Err(ERRORS.exhausted(op));
        }
        let record = NodeRecord {
            meta: known.meta,
            ttl_ms: session.key.ttl_ms,
            acquired_ms: self.link.context.clock().unix_micros() / 1_000,
            granted: None,
            info: marked(op, request)?,
        };
        let (dir, text) = (self.keys.dir(name), record.to_text());
        let path = format!("{dir}/{}", Place::prefix(tag, session.id));
        let meta = self.keys.meta();
        let mut has_dir = true;
        for _ in 0..TRIES_MAX {
            let Ok(client) = session.client() else { return Ok(None) };
            asking.on(session);
            let sent = self.link.now();
            let ephemeral = CreateMode::EphemeralSequential.with_acls(self.link.acls());
            let container = CreateMode::Container.with_acls(self.link.acls());
            let making = async {
                let mut looks = client.new_multi_reader();
                looks.add_get_children(&dir)?;
                looks.add_get_data(&meta)?;
                if request.mode == Mode::Shared {
                    looks.add_get_data(&dir)?;
                }
                rival::look(&mut looks, &self.keys, request.rival.as_ref())?;
                // All are sent at once, in this order.
                let dir_made = (!has_dir).then(|| client.create(&dir, b"", &container));
                let created = client.create(&path, text.as_bytes(), &ephemeral);
                let looked = looks.commit();
                if let Some(dir_made) = dir_made {
                    match dir_made.await {
                        Ok(_) | Err(zookeeper_client::Error::NodeExists) => {}
                        Err(error) => return Err(error),
                    }
                }
                // Their answers come in this order, too: whoever waits for the last one is woken once.
                let mut looked = looked.await;
                let is_unrivalled =
                    looked.as_mut().is_ok_and(|looks| rival::is_absent(looks, request.rival.as_ref()));
                let changed = match looked.as_ref().ok().and_then(|looks| looks.get(2)) {
                    Some(MultiReadResult::Data { stat, .. }) => Some(stat.pzxid),
                    _ => None,
                };
                Ok((created.await?, looked.and_then(around), changed, is_unrivalled))
            };
            match self.link.send(call, Does::Write, making).await {
                Ok(((stat, sequence), looked, changed, is_unrivalled)) => {
                    session.answered(sent);
                    let sequence = i32::try_from(sequence.into_i64()).map_err(|_| {
                        ERRORS
                            .refused(op, ErrorKind::Other, "the servers returned an unexpected counter value")
                            .with_unknown_effect()
                    })?;
                    let place = Place { tag, session: session.id, sequence };
                    let entry = self.entry(request, place, &stat, known, session)?;
                    let entry = Entry { _seat: asking.seat.clone(), ..entry };
                    return match looked.map_err(|error| self.link.told(op, Does::Read, error)) {
                        Ok((children, seen)) => {
                            let (line, is_newest) = (Line::new(children), changed == Some(stat.czxid));
                            Ok(Some(Made { entry, line, sent, known, seen, is_newest, is_unrivalled }))
                        }
                        Err(Failure::SessionOver) => {
                            asking.settled();
                            Ok(None)
                        }
                        // Nobody knows whose turn it is, and the node would be in everybody's way.
                        Err(failure) => {
                            asking.settled();
                            self.take_back(entry, call).await?;
                            Err(failure.into_error(op))
                        }
                    };
                }
                Err(Failure::SessionOver) => {
                    asking.settled();
                    return Ok(None);
                }
                // The directory is a container: it goes away by itself.
                Err(Failure::NoNode) if has_dir => {
                    asking.settled();
                    has_dir = false;
                }
                Err(Failure::NoNode) => {
                    asking.settled();
                    // Somebody deleted all of it.
                    self.tokens.doubt();
                    self.prepare(call).await?;
                }
                Err(failure) => {
                    if !failure.is_unknown() {
                        asking.settled();
                    }
                    return Err(failure.into_error(op));
                }
            }
        }
        Err(ERRORS.busy(op))
    }

    fn entry(
        &self,
        request: &AcquireRequest,
        place: Place,
        stat: &Stat,
        known: Known,
        session: &Arc<Session>,
    ) -> Result<Entry, BackendError> {
        // A defect for the tests: the sequence in the node's name, which begins anew with its directory.
        let zxid = if leasehold_core::mutant!(ZkTokenOfTheSequence) {
            i64::from(place.sequence)
        } else {
            stat.czxid
        };
        let token = known.meta.token(zxid);
        let entry = Entry {
            name: request.name.clone(),
            owner: Some(request.owner),
            path: self.path(&request.name, place),
            place,
            token: token.unwrap_or(Token::new(1).map_err(|_| ERRORS.exhausted(OP))?),
            meta_zxid: known.mzxid,
            session: Arc::clone(session),
            moving_to: Vec::new(),
            _seat: None,
            expires: BootTime::MAX,
            kind: Kind::Waiting,
            was_held: false,
            keep_until: BootTime::ZERO,
        };
        if token.is_err() {
            self.put_to_end(entry);
            return Err(ERRORS.exhausted(OP));
        }
        Ok(entry)
    }

    /// Deletes a place that was just made; whatever becomes of this call, it goes.
    async fn take_back(&self, entry: Entry, call: Call<'_>) -> Result<(), BackendError> {
        let (place, session, path) = (entry.place, Arc::clone(&entry.session), entry.path.clone());
        self.table.put(Entry { kind: Kind::Ending, ..entry });
        let ending = Ending { store: self, place };
        match self.delete(&session, &path, call).await {
            Ok(()) | Err(Failure::NoNode | Failure::SessionOver) => {
                ending.gone();
                Ok(())
            }
            Err(failure) => Err(failure.into_error(OP)),
        }
    }

    /// Leaves a place to the sweeper.
    pub(crate) fn put_to_end(&self, mut entry: Entry) {
        entry.kind = Kind::Ended;
        entry.expires = self.link.now();
        self.table.put(entry);
    }

    /// The place is the first one.
    async fn grant(
        &self,
        request: &AcquireRequest,
        mut entry: Entry,
        sent: BootTime,
        call: Call<'_>,
    ) -> Result<Tried, BackendError> {
        if let Some(floor) = request.token_floor.filter(|floor| entry.token <= *floor) {
            self.take_back(entry, call).await?;
            self.lift(call, |meta, zxid| meta.raised(zxid, floor)).await?;
            return Ok(Tried::Again);
        }
        let grant = granted(request, &entry, sent);
        (entry.kind, entry.was_held, entry.expires) = (Kind::Held, true, grant.anchor + grant.ttl);
        let session = Arc::clone(&entry.session);
        self.table.put(entry);
        // Retired since it was joined, it may be closed before anybody sees this node: it moves, or is made anew.
        Ok(if session.is_retired() { Tried::Again } else { Tried::Granted(grant) })
    }

    /// The place is not the first one: it stays in the line, or is taken back.
    async fn refuse(
        &self,
        request: &AcquireRequest,
        entry: Entry,
        line: &Line,
        call: Call<'_>,
    ) -> Result<Tried, BackendError> {
        let session = Arc::clone(&entry.session);
        let (place, path) = (entry.place, entry.path.clone());
        let stays = request.admission == Admission::Queue && line.foreign.is_none();
        let mut before = line.clone();
        before.places.retain(|other| *other != place);
        let looking = self.obstacle(&session, &request.name, &before, call);
        let occupant = if stays {
            self.table.put(entry);
            looking.await
        } else {
            // Whatever becomes of this call, the node goes.
            self.table.put(Entry { kind: Kind::Ending, ..entry });
            let ending = Ending { store: self, place };
            let (occupant, deleted) =
                futures_util::future::join(looking, self.delete(&session, &path, call)).await;
            match deleted {
                Ok(()) | Err(Failure::NoNode) => ending.gone(),
                Err(_) => drop(ending),
            }
            occupant
        };
        match occupant.or_error(OP)? {
            Occupant::Nobody if !stays => Ok(Tried::Freed),
            occupant => {
                let mut contention = occupant.contention(request.mode);
                contention.ahead = stays.then_some(before.places.len() as u64);
                Ok(Tried::Held(contention))
            }
        }
    }

    /// The node of this owner that an earlier attempt made whose answer was lost. Without one nothing is unclear any more.
    async fn find_own(
        &self,
        request: &AcquireRequest,
        tag: Tag,
        session: &Arc<Session>,
        line: &Line,
        call: Call<'_>,
    ) -> Result<Option<Entry>, BackendError> {
        let name = &request.name;
        let own = line.of(tag).find(|place| place.session == session.id);
        let mut found = None;
        if let Some(place) = own {
            found = self.read(session, name, place, call).await.or_error(call.op())?;
        }
        let Some(found) = found else {
            self.table.settled(tag);
            return Ok(None);
        };
        let known = self.known(call).await?;
        let seat = self.table.unclear_seat(tag);
        self.table.settled(tag);
        let entry = Entry {
            _seat: seat,
            name: name.clone(),
            owner: Some(request.owner),
            path: self.path(name, found.place),
            place: found.place,
            token: found.token,
            // A record that repeats another one is not that of the present `meta`.
            meta_zxid: if found.record.meta == known.meta { known.mzxid } else { 0 },
            session: Arc::clone(session),
            moving_to: Vec::new(),
            expires: BootTime::MAX,
            kind: Kind::Waiting,
            was_held: false,
            keep_until: BootTime::ZERO,
        };
        if entry.place.is_worn() {
            return self.take_back(entry, call).await.map(|()| None);
        }
        Ok(Some(entry))
    }

    /// Looks before anything is written: for nodes of this owner that nobody has seen, and for others.
    async fn look_first(
        self: &Arc<Self>,
        request: &AcquireRequest,
        tag: Tag,
        session: &Arc<Session>,
        line: &Line,
        call: Call<'_>,
    ) -> Result<Option<Tried>, BackendError> {
        let name = &request.name;
        let was_try = self.table.is_grant_unclear(tag) && request.admission == Admission::Try;
        if let Some(entry) = self.find_own(request, tag, session, line, call).await? {
            if was_try && line.decide(entry.place) != Decision::Granted {
                // A try that is refused leaves nothing behind, however late it is told.
                self.contended.met(name, self.link.now());
                self.take_back(entry, call).await?;
            } else {
                self.table.put(entry);
            }
            return Ok(Some(Tried::Again));
        }
        if line.is_free() {
            return Ok(None);
        }
        if writes_anyway(request) && line.foreign.is_none() {
            return Ok(None);
        }
        let occupant = self.obstacle(session, name, line, call).await.or_error(OP)?;
        Ok(Some(match occupant {
            // Only when nobody is left there is one write more: whoever writes beside others is in their way.
            Occupant::Nobody => Tried::Freed,
            occupant => Tried::Held(occupant.contention(request.mode)),
        }))
    }
}

/// Whether the request gets a node even if others are ahead of it.
fn writes_anyway(request: &AcquireRequest) -> bool {
    request.admission == Admission::Queue || request.mode == Mode::Shared
}

/// Nothing was done: this owner's last node is not deleted yet.
fn still_ending(op: &'static str) -> BackendError {
    let message = "the last grant of this owner is still being ended; retry with another owner";
    ERRORS.refused(op, ErrorKind::Unavailable, message)
}

/// An attempt under way. Unless it is settled when it is dropped, a node of it may come up that nobody has seen.
struct Asking<'a> {
    store: &'a Store,
    tag: Tag,
    /// The session over which a node was asked for, as long as nobody knows what came of it.
    open: Option<Arc<Session>>,
    seat: Option<Arc<Seat>>,
    /// The caller learns that the outcome is unknown. Whoever dropped the attempt learns nothing, and asks for nothing.
    is_told: bool,
    /// Whether it asks for the name, and not for a place in its line alone.
    may_hold: bool,
}

impl<'a> Asking<'a> {
    fn new(store: &'a Store, tag: Tag, may_hold: bool) -> Self {
        store.table.asking(tag);
        Asking { store, tag, open: None, seat: None, is_told: false, may_hold }
    }

    fn on(&mut self, session: &Arc<Session>) {
        self.open = Some(Arc::clone(session));
    }

    fn settled(&mut self) {
        self.open = None;
    }
}

impl Drop for Asking<'_> {
    fn drop(&mut self) {
        let now = self.store.link.now();
        let unclear = self.open.as_ref().map(|session| {
            // As long as a grant stays that nobody renews.
            let kept_for = if self.is_told { session.granted } else { Duration::ZERO };
            Unclear {
                seat: self.seat.clone(),
                since: now,
                kept_until: now + kept_for,
                may_hold: self.may_hold,
            }
        });
        self.store.table.asked(self.tag, unclear);
        if let Some(session) = &self.open {
            session.expect_strays(now + self.store.link.config.op_timeout * 2 + session.granted);
            self.store.table.ring();
        }
    }
}
