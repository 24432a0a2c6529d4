//! Shared etcd leases.
//!
//! 1. Names of one ttl (in whole seconds: its class) share an etcd lease, up to [`KEYS_MAX`] of them: a chunk. A grant
//!    is then one transaction, and a renewal of all of them one keep-alive.
//! 2. The anchor of a chunk is the boot clock before the last *confirmed* keep-alive, or before the request that made
//!    the lease: the server's countdown began later. A grant that joins a chunk takes the chunk's anchor, not the time
//!    of its own request (I3).
//! 3. A chunk lives for one raft term. A keep-alive is confirmed by what a majority answered afterwards, in the term that
//!    made the lease ([`Chunk::confirm`]); any other term retires the chunk. A leader that was replaced and does not know
//!    it yet extends what its successor lets expire, and revokes what its successor keeps alive (etcd's issue 15247). It
//!    cannot revoke before its own countdown ends, nor a lease that was made after its term.
//! 4. A chunk whose anchor is older than a quarter of its ttl is kept alive before anybody joins it; one that is older
//!    than three quarters is left alone, and a new lease made.
//! 5. A retired chunk is neither joined nor kept alive: whoever is on it moves to another with its next renewal.
//! 6. What has run out is forgotten, with its stream ([`Pool::tidy`]); a chunk that nobody is on keeps no stream.
//!
//! What can go wrong, and where it is handled:
//! * Keep-alive streams hang under a frozen server, and never heal after a broken connection: each exchange has a time
//!   limit, and a stream that missed it is thrown away ([`Chunk::keep_alive`]). So no late answer is ever taken for
//!   the answer to a later question.
//! * Queueing a keep-alive says nothing: only its answer counts.
//! * Whoever asks for a keep-alive or a new lease may stop polling, and others wait for the same: both run on the I/O
//!   thread, with their locks ([`Link::on_io`]).
//! * Keep-alives alone get no answer: whoever wants to join goes on with a new lease, after a second ([`Pool::join`]).
//! * The server limits the streams of a connection: at most [`STREAMS_MAX`] stay open between keep-alives.
//! * A gRPC proxy answers keep-alives itself: see [`crate::lease::proxy`].
//! * The lease is gone: its answer has no ttl, or the first call of a stream fails ([`Failure::LeaseGone`]).
//! * A key is moved to a chunk, and the answer is lost: its seat is kept ([`crate::lease::table::Moving`]).

use std::collections::HashMap;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use etcd_client::{
    LeaseKeepAliveResponse, LeaseKeepAliveStream, LeaseKeeper, LeaseTimeToLiveOptions, ResponseHeader,
};
use leasehold_backend_common::call::Call;
use leasehold_backend_common::task::AbortOnDrop;
use leasehold_core::{BackendError, BootTime, ErrorKind};
use parking_lot::Mutex;
use tokio::sync::OwnedSemaphorePermit;

use crate::conn::link::{Headed, KEYS_MAX, Link, RENEW, finish};
use crate::conn::members::HUNG_AFTER;
use crate::error::{Does, ERRORS, Failure, OrError, timed_out};
use crate::lease::proxy;

/// One etcd lease, and who is on it.
#[derive(Debug)]
pub(crate) struct Chunk {
    pub(crate) id: i64,
    /// The ttl that was asked for.
    pub(crate) ttl_s: u64,
    /// The ttl that the server gave: never less.
    pub(crate) granted: Duration,
    /// The last raft term that was seen before it was asked for. The answer's own term may be later than the grant's.
    term: u64,
    state: Mutex<State>,
    stream: tokio::sync::Mutex<Option<Stream>>,
}

#[derive(Debug)]
struct State {
    anchor: BootTime,
    /// The last keep-alive that was answered.
    kept: Kept,
    seats: usize,
    is_retired: bool,
    is_gone: bool,
    /// When its keys were last looked through.
    looked: BootTime,
}

impl State {
    /// Whether another name may join.
    fn has_room(&self) -> bool {
        self.seats < KEYS_MAX && !self.is_retired && !self.is_gone
    }
}

/// A keep-alive that was answered.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Kept {
    /// The boot clock before it was sent; behind a proxy, the earliest time at which it can have arrived.
    pub(crate) sent: BootTime,
    /// The boot clock before the request that was answered.
    asked: BootTime,
    /// The term of whoever answered it.
    term: u64,
}

impl Kept {
    /// Whether it was answered in this term.
    pub(crate) fn is_of(self, majority: Option<&ResponseHeader>) -> bool {
        majority.is_some_and(|header| header.raft_term() == self.term)
    }
}

#[derive(Debug)]
struct Stream {
    keeper: LeaseKeeper,
    answers: LeaseKeepAliveStream,
    /// Over which connection.
    conn: u64,
    /// See [`Chunk::close_stream_with`].
    _closer: Option<(AbortOnDrop, OwnedSemaphorePermit)>,
}

impl Stream {
    async fn exchange(&mut self) -> Result<Option<LeaseKeepAliveResponse>, etcd_client::Error> {
        self.keeper.keep_alive().await?;
        self.answers.message().await
    }
}

/// The first exchange of a stream.
struct Opened {
    stream: Stream,
    answer: Option<LeaseKeepAliveResponse>,
    sent: BootTime,
}

impl Headed for Opened {
    fn header(&self) -> Option<&ResponseHeader> {
        self.answer.as_ref()?.header()
    }
}

/// A place on a chunk. Dropping it leaves.
#[derive(Debug)]
pub(crate) struct Seat {
    pub(crate) chunk: Arc<Chunk>,
    /// The chunk's anchor when it was joined.
    pub(crate) anchor: BootTime,
}

impl Drop for Seat {
    fn drop(&mut self) {
        self.chunk.state.lock().seats -= 1;
    }
}

/// How fresh a chunk has to be to be joined.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Fresh {
    /// Its last keep-alive was sent within a quarter of its ttl.
    Enough,
    /// Its last keep-alive was sent after this moment.
    Since(BootTime),
}

impl Chunk {
    /// When the last confirmed keep-alive was sent.
    pub(crate) fn anchor(&self) -> BootTime {
        self.state.lock().anchor
    }

    /// Whether names on it may go on as they are.
    pub(crate) fn is_kept(&self) -> bool {
        let state = self.state.lock();
        !state.is_retired && !state.is_gone
    }

    pub(crate) fn is_retired(&self) -> bool {
        self.state.lock().is_retired
    }

    /// Nobody joins it or keeps it alive any more.
    pub(crate) fn retire(&self) {
        // A defect for the tests.
        self.state.lock().is_retired |= !leasehold_core::mutant!(EtcdChunkNeverRetired);
    }

    /// Retires it if it is behind a proxy that cannot keep it alive; returns whether it is retired.
    pub(crate) fn must_be_left(&self, link: &Link) -> bool {
        if link.members.is_proxied() && !proxy::can_keep_alive(link, self.granted) {
            self.retire();
        }
        self.is_retired()
    }

    /// The server does not know the lease any more.
    pub(crate) fn lost(&self) {
        self.state.lock().is_gone = true;
    }

    /// Whether it is gone, as far as is known.
    pub(crate) fn is_over(&self, now: BootTime) -> bool {
        let state = self.state.lock();
        state.is_gone || now >= state.anchor.max(state.kept.sent) + self.granted
    }

    /// Whether it is time for another keep-alive.
    pub(crate) fn is_aging(&self, now: BootTime) -> bool {
        let state = self.state.lock();
        now.since(state.anchor.max(state.kept.sent)) >= self.granted / 4
    }

    fn sit(self: &Arc<Self>) -> Option<Seat> {
        let mut state = self.state.lock();
        if !state.has_room() {
            return None;
        }
        state.seats += 1;
        Some(Seat { chunk: Arc::clone(self), anchor: state.anchor })
    }

    /// Whether it is time to look through its keys: once in a quarter of its ttl.
    pub(crate) fn begins_look(&self, now: BootTime) -> bool {
        let mut state = self.state.lock();
        let is_due = now >= state.looked + self.granted / 4;
        if is_due {
            state.looked = now;
        }
        is_due
    }

    /// Keeps the lease alive. Those who ask at the same time share an answer. It says nothing before it is confirmed.
    ///
    /// # Errors
    /// [`Failure::LeaseGone`], or why there was no answer: then nobody knows.
    ///
    /// # Cancel safety
    /// The stream is thrown away.
    pub(crate) async fn keep_alive(
        self: &Arc<Self>,
        link: &Arc<Link>,
        call: Call<'_>,
    ) -> Result<Kept, Failure> {
        let asked = link.now();
        let (chunk, way) = (Arc::clone(self), Arc::clone(link));
        let (op, deadline) = (call.op(), call.first_deadline());
        let exchange = async move { chunk.exchange(&way, asked, way.until(op, deadline)).await };
        link.on_io(op, exchange).await?.inspect(|_| link.report_answer(op))
    }

    /// The keep-alive of [`Chunk::keep_alive`], for whoever asked at `asked`.
    async fn exchange(
        self: &Arc<Self>,
        link: &Arc<Link>,
        asked: BootTime,
        call: Call<'_>,
    ) -> Result<Kept, Failure> {
        let op = call.op();
        let mut slot = self.stream.lock().await;
        {
            let state = self.state.lock();
            if state.is_gone {
                return Err(Failure::LeaseGone);
            }
            if state.kept.asked >= asked {
                return Ok(state.kept);
            }
        }
        if link.stalls_keep_alives.load(Ordering::Relaxed) {
            link.context.sleep_until(call.first_deadline()).await;
            return Err(timed_out(op, Does::Read, link.now().since(asked)).into());
        }
        if link.members.is_proxied() {
            *slot = None;
            return match proxy::keep_alive(link, (self.id, self.granted), call).await {
                Ok(proxy::Evidence { asked, anchor, term }) => {
                    Ok(self.note(Kept { sent: anchor, asked, term }))
                }
                Err(Failure::LeaseGone) => Err(self.gone()),
                Err(failure) => Err(failure),
            };
        }
        let (current, round_trip, hung_after) = match link.members.current() {
            Some(conn) => (Some(conn.id), conn.round_trip(), conn.hung_after()),
            None => (None, Duration::ZERO, HUNG_AFTER),
        };
        if let Some(mut stream) = slot.take().filter(|stream| Some(stream.conn) == current) {
            link.count();
            let sent = link.now();
            // A stream that is slow is left: its answer would be taken for that to a later question.
            let call = call.at_most(sent + hung_after);
            let answer = call.request(pin!(stream.exchange()), |answer| matches!(answer, Ok(Some(_)))).await;
            if let Ok(Ok(Some(answer))) = answer
                && link.members.check(answer.header()).is_ok()
            {
                if answer.ttl() <= 0 {
                    return Err(self.gone());
                }
                *slot = Some(stream);
                return Ok(self.kept(sent, &answer));
            }
        }
        // A new stream takes two round trips, and the link may have slowed since its fastest one. An acquire does not wait for
        // that, because it can create another etcd lease.
        let slowed = if op == RENEW { link.members.pace.allowance() * 2 } else { Duration::ZERO };
        let opened_by = link.now() + (round_trip * 3).max(slowed).min(link.config.op_timeout * 2);
        let call = link.until(op, call.first_deadline().max(opened_by));
        let opening = link.ask(Does::Read, call, |conn| {
            let (mut leases, id, conn) = (conn.client.lease_client(), self.id, Arc::clone(conn));
            async move {
                let began = link.now();
                let (keeper, answers) = leases.keep_alive(id).await?;
                conn.answered(link.now());
                // If the second round trip comes too late, this is all that tells the retry of a slow link.
                link.members.pace.answered(began, link.now());
                let mut stream = Stream { keeper, answers, conn: conn.id, _closer: None };
                // The client hides the header of the first answer.
                let sent = link.now();
                let answer = stream.exchange().await?;
                Ok(Opened { stream, answer, sent })
            }
        });
        match opening.await.map(|answered| answered.value) {
            Ok(_) if link.members.is_proxied() => {
                let message =
                    "the keep-alive failed over to a gRPC proxy, whose answer proves nothing; retry it";
                Err(ERRORS.refused(op, ErrorKind::Unavailable, message).into())
            }
            Ok(Opened { stream, answer: Some(answer), sent }) if answer.ttl() > 0 => {
                if let Ok(permit) = Arc::clone(&link.streams).try_acquire_owned() {
                    let closer = self.close_stream_with(link, stream.conn);
                    *slot = Some(Stream { _closer: Some((closer, permit)), ..stream });
                } else {
                    finish(link, stream.keeper, stream.answers);
                }
                Ok(self.kept(sent, &answer))
            }
            Ok(Opened { answer: Some(_), .. }) | Err(Failure::LeaseGone) => Err(self.gone()),
            Ok(Opened { answer: None, .. }) => {
                let message = "the server ended the keep-alive stream; the client reopens it";
                Err(ERRORS.refused(op, ErrorKind::Unavailable, message).into())
            }
            Err(failure) => Err(failure),
        }
    }

    /// Drops the stream when its connection is left or closed, which it would keep open. A keep-alive that is under way
    /// finishes first.
    fn close_stream_with(self: &Arc<Self>, link: &Link, conn: u64) -> AbortOnDrop {
        let (chunk, members) = (Arc::downgrade(self), Arc::clone(&link.members));
        let closer = link.context.io().spawn(async move {
            members.left(conn).await;
            if let Some(chunk) = chunk.upgrade() {
                chunk.stream.lock().await.take_if(|stream| stream.conn == conn);
            }
        });
        AbortOnDrop(closer.abort_handle())
    }

    fn kept(&self, sent: BootTime, answer: &LeaseKeepAliveResponse) -> Kept {
        let term = answer.header().map_or(0, ResponseHeader::raft_term);
        self.note(Kept { sent, asked: sent, term })
    }

    fn note(&self, kept: Kept) -> Kept {
        self.state.lock().kept = kept;
        self.retire_unless_of(kept.term);
        kept
    }

    /// Retires it if `term` is not its own; returns whether it is.
    fn retire_unless_of(&self, term: u64) -> bool {
        // Defects for the tests.
        let is_own = term == self.term
            || leasehold_core::mutant!(EtcdLeaseOutlivesItsTerm)
            || leasehold_core::mutant!(EtcdKeepAliveUnconfirmed);
        if !is_own {
            self.retire();
        }
        is_own
    }

    /// Moves the anchor to an answered keep-alive, if a majority has answered *afterwards* in the lease's own term. Terms
    /// rise: one leader has known the lease so far, and that one answered.
    pub(crate) fn confirm(&self, kept: Kept, majority: Option<&ResponseHeader>) -> bool {
        let is_own = self.retire_unless_of(majority.map_or(0, ResponseHeader::raft_term));
        // A defect for the tests.
        let is_same = is_own && (kept.is_of(majority) || leasehold_core::mutant!(EtcdKeepAliveUnconfirmed));
        if is_same {
            let mut state = self.state.lock();
            state.anchor = state.anchor.max(kept.sent);
        }
        is_same
    }

    fn gone(&self) -> Failure {
        self.lost();
        Failure::LeaseGone
    }
}

type Class = Arc<tokio::sync::Mutex<Vec<Arc<Chunk>>>>;

/// All chunks, by class.
#[derive(Debug, Default)]
pub(crate) struct Pool {
    classes: Mutex<HashMap<u64, Class>>,
}

impl Pool {
    fn class(&self, ttl_s: u64) -> Class {
        Arc::clone(self.classes.lock().entry(ttl_s).or_default())
    }

    /// A seat on a lease of this ttl. `probe` is any key: reading it confirms a keep-alive.
    ///
    /// # Errors
    /// Why there is none. Nothing is left behind but a lease without keys, which runs out by itself.
    pub(crate) async fn join(
        &self,
        link: &Arc<Link>,
        ttl_s: u64,
        fresh: Fresh,
        probe: &str,
        call: Call<'_>,
    ) -> Result<Seat, BackendError> {
        let class = self.class(ttl_s);
        if let Ok(mut chunks) = class.try_lock()
            && let Some(seat) = sit_at_once(&mut chunks, fresh, link.now())
        {
            return Ok(seat);
        }
        let (way, probe) = (Arc::clone(link), probe.to_owned());
        let (op, deadline) = (call.op(), call.first_deadline());
        let joining =
            async move { join_later(&class, &way, ttl_s, fresh, &probe, way.until(op, deadline)).await };
        link.on_io(op, joining).await?.inspect(|_| link.report_answer(op))
    }

    /// Forgets what has run out, and closes the streams of what nobody is on. Returns when to look again, if ever.
    pub(crate) fn tidy(&self, now: BootTime) -> Option<BootTime> {
        let mut next: Option<BootTime> = None;
        self.classes.lock().retain(|_, class| {
            // Whoever holds it is about to use it: another time.
            let Ok(mut chunks) = class.try_lock() else {
                next = Some(next.map_or(now + HUNG_AFTER, |next| next.min(now + HUNG_AFTER)));
                return true;
            };
            chunks.retain(|chunk| {
                let (is_used, end) = {
                    let state = chunk.state.lock();
                    (state.seats > 0, state.anchor.max(state.kept.sent) + chunk.granted)
                };
                if is_used {
                    return true;
                }
                if let Ok(mut stream) = chunk.stream.try_lock() {
                    stream.take();
                }
                if chunk.is_over(now) || !chunk.is_kept() {
                    return false;
                }
                next = Some(next.map_or(end, |next| next.min(end)));
                true
            });
            !chunks.is_empty() || Arc::strong_count(class) > 1
        });
        next
    }

    /// Whether a lease is one of ours.
    pub(crate) fn has(&self, id: i64) -> bool {
        let classes: Vec<Class> = self.classes.lock().values().cloned().collect();
        classes.iter().any(|class| match class.try_lock() {
            Ok(chunks) => chunks.iter().any(|chunk| chunk.id == id),
            // It is looked at again.
            Err(_) => false,
        })
    }

    /// How many classes, chunks and streams there are.
    pub(crate) fn sizes(&self) -> (usize, usize, usize) {
        let classes: Vec<Class> = self.classes.lock().values().cloned().collect();
        let (mut all, mut streams) = (0, 0);
        for chunks in classes.iter().filter_map(|class| class.try_lock().ok()) {
            all += chunks.len();
            let is_open = |chunk: &&Arc<Chunk>| chunk.stream.try_lock().is_ok_and(|stream| stream.is_some());
            streams += chunks.iter().filter(is_open).count();
        }
        (classes.len(), all, streams)
    }

    /// Takes everything out, when the backend is closed; returns the leases that nobody is on.
    pub(crate) fn close(&self) -> Vec<i64> {
        let classes = std::mem::take(&mut *self.classes.lock());
        let mut idle = Vec::new();
        for class in classes.into_values() {
            let Ok(chunks) = class.try_lock() else { continue };
            for chunk in chunks.iter() {
                chunk.state.lock().is_retired = true;
                if chunk.state.lock().seats == 0 {
                    idle.push(chunk.id);
                }
            }
        }
        idle
    }
}

/// A seat on a lease that needs no call.
fn sit_at_once(chunks: &mut [Arc<Chunk>], fresh: Fresh, now: BootTime) -> Option<Seat> {
    let is_fresh = |chunk: &Chunk| match fresh {
        // A defect for the tests: any lease is good enough that has not run out.
        _ if leasehold_core::mutant!(EtcdAnchorOfTheAcquire) => true,
        Fresh::Enough => now.since(chunk.anchor()) < chunk.granted / 4,
        Fresh::Since(moment) => chunk.anchor() >= moment,
    };
    // The lease that was joined last is kept at the end, so that filling it does not go through all the full ones.
    let mut usable =
        chunks.iter().enumerate().rev().filter(|(_, chunk)| is_fresh(chunk) && !chunk.is_over(now));
    let (at, seat) = usable.find_map(|(at, chunk)| Some((at, chunk.sit()?)))?;
    chunks.swap(at, chunks.len() - 1);
    Some(seat)
}

/// A seat on a lease that is kept alive first, or made. Others wait for the class meanwhile: only for [`Link::on_io`].
async fn join_later(
    class: &Class,
    link: &Arc<Link>,
    ttl_s: u64,
    fresh: Fresh,
    probe: &str,
    call: Call<'_>,
) -> Result<Seat, BackendError> {
    // Whoever is before us has a time limit too.
    let mut chunks = class.lock().await;
    let now = link.now();
    chunks.retain(|chunk| !chunk.is_over(now));
    // Those first that need nothing: a lease whose keep-alives stall must not cost every acquire its time.
    if let Some(seat) = sit_at_once(&mut chunks, fresh, now) {
        return Ok(seat);
    }
    let is_young = |chunk: &Chunk| now.since(chunk.anchor()) < chunk.granted * 3 / 4;
    // Behind a proxy a keep-alive takes half a second, and a new lease one round trip.
    let is_direct = !link.members.is_proxied();
    for chunk in chunks.iter().filter(|chunk| is_direct && chunk.state.lock().has_room() && is_young(chunk)) {
        // One stream that hangs, and another.
        let hung_after = link.members.current().map_or(HUNG_AFTER, |conn| conn.hung_after());
        let patience = link.until(call.op(), call.first_deadline().min(link.now() + hung_after * 2));
        let kept = match chunk.keep_alive(link, patience).await {
            Ok(kept) => kept,
            Err(Failure::LeaseGone) => continue,
            // A new lease is asked for, and that tells whether the servers are away.
            Err(Failure::Error(_)) => break,
        };
        let read = link.get(call, probe, None).await?;
        if !chunk.confirm(kept, read.header()) {
            continue;
        }
        if let Some(seat) = chunk.sit() {
            return Ok(seat);
        }
    }
    let chunk = make(link, ttl_s, call).await?;
    let no_seat = || ERRORS.refused(call.op(), ErrorKind::Other, "a new etcd lease has no room");
    let seat = chunk.sit().ok_or_else(no_seat)?;
    chunks.push(chunk);
    Ok(seat)
}

/// Makes an etcd lease. One that is made and not used runs out by itself: as to its caller, nothing was done.
async fn make(link: &Arc<Link>, ttl_s: u64, call: Call<'_>) -> Result<Arc<Chunk>, BackendError> {
    let (sent, term) = (link.now(), link.members.term());
    let (id, granted) = grant(link, ttl_s, call).await?;
    // Made by a majority: that needs no confirmation.
    let kept = Kept { sent, asked: sent, term };
    let state = State { anchor: sent, kept, seats: 0, is_retired: false, is_gone: false, looked: sent };
    Ok(Arc::new(Chunk {
        id,
        ttl_s,
        granted,
        term,
        state: Mutex::new(state),
        stream: tokio::sync::Mutex::new(None),
    }))
}

/// Makes an etcd lease that lives at least so long; returns its id and its ttl.
pub(crate) async fn grant(
    link: &Arc<Link>,
    ttl_s: u64,
    call: Call<'_>,
) -> Result<(i64, Duration), BackendError> {
    let asked = i64::try_from(ttl_s).unwrap_or(i64::MAX);
    let made = link.call(Does::Read, call, |client| {
        let mut leases = client.lease_client();
        async move { leases.grant(asked, None).await }
    });
    let made = made.await.or_error(call.op())?;
    let given = u64::try_from(made.ttl()).unwrap_or(0);
    if given < ttl_s {
        let message = format!("the server gave a lease of {given} s where {ttl_s} s were asked for");
        return Err(ERRORS.refused(call.op(), ErrorKind::Other, message));
    }
    Ok((made.id(), Duration::from_secs(given)))
}

/// Gives a lease back if it has no keys. A lease takes its keys along: one that has any is left to run out.
pub(crate) async fn revoke(link: &Arc<Link>, id: i64, call: Call<'_>) {
    // It runs out by itself where this fails.
    let Ok(keys) = keys_of(link, id, call).await else { return };
    if keys.is_empty() {
        let revoking = link.call(Does::Read, call, |client| {
            let mut leases = client.lease_client();
            async move { leases.revoke(id).await }
        });
        let _ = revoking.await;
    }
}

/// The keys on a lease, as the leader has them.
pub(crate) async fn keys_of(link: &Arc<Link>, id: i64, call: Call<'_>) -> Result<Vec<Vec<u8>>, Failure> {
    let look = link.call(Does::Read, call, |client| {
        let mut leases = client.lease_client();
        let options = LeaseTimeToLiveOptions::new().with_keys();
        async move { leases.time_to_live(id, Some(options)).await }
    });
    Ok(look.await?.keys().to_vec())
}

/// Whole seconds, rounded up.
pub(crate) fn seconds(d: Duration) -> u64 {
    d.as_secs() + u64::from(d.subsec_nanos() > 0)
}
