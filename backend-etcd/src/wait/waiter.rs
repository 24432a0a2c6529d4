//! Waiting for a name: a place in its line, and a watch on the key before it.
//!
//! 1. A waiter is made when its place stands in the line (`line.rs`). Its owner's attempts ask for that place.
//! 2. Joining, and every refused attempt, tell which key is in the way and at which revision it was there: that of the
//!    holder for the first in line, the place before its own for all others. The watch starts at the current revision,
//!    because etcd serves a watch of a past one only every 100 ms. A read must therefore follow it: the caller's first
//!    attempt, or the wait's own. A write that etcd applies while it sets up the watch has the same effect as a past
//!    revision. If the read shows that there was one, the key is watched a second time.
//! 3. When the place before it ends, it watches the holder's key. When that ends, it returns. Between
//!    [brief holds](super::brief), it returns at once.
//! 4. The stream breaks, or the member that it came from is left: the waiter returns at once, and the next wait watches
//!    again.
//! 5. Whatever happens, its caller looks every few seconds, as where waiting means polling. Meanwhile the waiter keeps its
//!    place alive.
//! 6. A reader, whose request is shared or joint, can join a holder. It also returns when the place before it ends or the holder's
//!    record is replaced, and after each new watch.
//!
//! What can go wrong, and where it is handled:
//! * The stream hangs (a frozen server): nobody waits longer than what the holder that it saw had left (I9), nor than
//!   [`LOOK_EVERY`].
//! * The login ran out meanwhile: a look has it made anew, and the watch is asked for once more.
//! * The place is lost: after [`OWN_WATCH_AFTER`] the same stream watches it, so the waiter returns. The attempt fails,
//!   and the next wait stands in line again.
//! * The servers are away: after a pause the caller asks, and is told.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use etcd_client::{EventType, ResponseHeader, WatchFilterType, WatchOptions, WatchResponseStream};
use futures_util::future::{Either, select};
use leasehold_backend_common::call::Call;
use leasehold_backend_common::task::AbortOnDrop;
use leasehold_core::backend::Retry;
use leasehold_core::{
    AcquireRequest, BackendError, Contention, ErrorKind, Mode, PollWaiter, Waiter, async_trait,
};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use crate::conn::members::Members;
use crate::conn::watch::{ends_record, open_watch};
use crate::core::{Store, TRIES_MAX};
use crate::error::{ERRORS, OrError};
use crate::wait::places::{Before, Place, Position};

const OP: &str = "waiter";
/// etcd looks for leases that are over every half second: as late may the end of one be.
const EXPIRY_STEP: Duration = Duration::from_millis(500);
/// How long a waiter sleeps at most, up to a half less.
const LOOK_EVERY: Duration = Duration::from_secs(5);
/// A shorter wait does not watch its own place, which saves a request per grant under contention.
const OWN_WATCH_AFTER: Duration = Duration::from_millis(500);

/// Waits for its turn.
pub(crate) struct EtcdWaiter {
    store: Arc<Store>,
    request: AcquireRequest,
    watch: Option<Watch>,
    poll: PollWaiter,
    was_notified: bool,
    is_first: bool,
}

/// A watch on the key before ours, and on our own place.
struct Watch {
    /// The key before ours.
    key: String,
    /// The revision that made our place.
    created: i64,
    /// Until the first read: the revision after which it reports changes, and the signal to watch the key again.
    unchecked: Option<(i64, oneshot::Sender<()>)>,
    /// Owns the stream, so that closing the backend drops it even if nobody polls the waiter.
    reader: JoinHandle<Event>,
    _abort: AbortOnDrop,
}

/// What ended a watch.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Event {
    HolderEnded,
    HolderChanged,
    PredecessorEnded,
    PlaceLost,
    Broken,
}

impl EtcdWaiter {
    /// Stands in line.
    pub(crate) async fn new(store: &Arc<Store>, request: &AcquireRequest) -> Result<Self, BackendError> {
        store.link.refuse_closed(OP)?;
        let call = store.link.begin(OP);
        // Made first, so that its drop removes the place if this call is cancelled.
        let mut waiter = EtcdWaiter {
            store: Arc::clone(store),
            request: request.clone(),
            watch: None,
            poll: PollWaiter::new(store.link.context.clone()),
            was_notified: false,
            is_first: false,
        };
        store.stand(request, call).await?;
        if let Some(place) = store.places.of(&request.owner, &request.name, store.link.now())
            && let Position::After(before) = &place.position
        {
            // After a failure, the first wait tries again.
            waiter.watch = waiter.open(before, &place, call).await.unwrap_or_default();
        }
        Ok(waiter)
    }

    fn is_reader(&self) -> bool {
        self.request.is_joint || self.request.mode == Mode::Shared
    }

    /// Stands in line, and watches the key before its place. False when asking makes sense at once.
    async fn watches(&mut self) -> Result<bool, BackendError> {
        let store = Arc::clone(&self.store);
        let (owner, name) = (self.request.owner, self.request.name.clone());
        for _ in 0..TRIES_MAX {
            let call = store.link.begin(OP);
            store.stand(&self.request, call).await?;
            let Some(mut place) = store.places.of(&owner, &name, store.link.now()) else { return Ok(false) };
            if place.position == Position::Unknown {
                let sight = store.sight(&name, Some(&place), self.request.mode, call).await?;
                place.position = sight.position(&owner, &place, &store.keys.lease(&name));
                store.places.set_position(&owner, place.position.clone());
            }
            self.is_first = place.position == Position::Front;
            let Position::After(before) = &place.position else { return Ok(false) };
            let is_current = |watch: &&mut Watch| watch.key == before.key && watch.created == place.created;
            if let Some(watch) = self.watch.as_mut().filter(is_current) {
                if let Some((_, repeat)) =
                    watch.unchecked.take().filter(|(since, _)| *since < before.revision)
                {
                    let _ = repeat.send(());
                }
                return Ok(true);
            }
            self.watch = self.open(before, &place, call).await?;
            if self.is_reader() && self.watch.is_some() {
                return Ok(false);
            }
        }
        Err(ERRORS.refused(
            OP,
            ErrorKind::Unavailable,
            "the servers did not set up the watch on the preceding queue entry",
        ))
    }

    /// Opens the watch. None when the servers refuse.
    async fn open(
        &self,
        before: &Before,
        place: &Place,
        call: Call<'_>,
    ) -> Result<Option<Watch>, BackendError> {
        // A read must follow: the key may end before the watch begins, and the read renews a login that has run out.
        if !leasehold_core::mutant!(EtcdWatchFromNow) {
            self.store.places.set_position(&self.request.owner, Position::Unknown);
        }
        let options = match self.is_reader() {
            true => WatchOptions::new().with_prev_key(),
            false => WatchOptions::new().with_filters([WatchFilterType::NoPut]),
        };
        let link = &self.store.link;
        let opening = open_watch(link, &before.key, options.clone(), call).await;
        let (stream, first, conn) = opening.or_error(OP)?;
        let Some(first) = first.filter(|first| first.created() && !first.canceled()) else { return Ok(None) };
        // A proxy acknowledges without a revision, and a restored server with an earlier one.
        let since =
            first.header().map(ResponseHeader::revision).filter(|since| *since >= before.revision.max(1));
        let (delay, own_options) = match since {
            Some(since) => (OWN_WATCH_AFTER, options.clone().with_start_revision(since + 1)),
            None => (Duration::ZERO, options.clone()),
        };
        let delay = link.context.sleep(delay);
        let (members, awaited, own) = (Arc::clone(&link.members), before.clone(), place.key.clone());
        let ((mut requests, mut responses), (repeat, repeated)) = (stream.split(), oneshot::channel());
        let reader = link.context.io().spawn(async move {
            // A request fails only on a broken stream, which the read reports.
            let adding = pin!(async {
                if let Either::Left((signal, delay)) = select(repeated, delay).await {
                    if signal.is_ok() {
                        let _ = requests.watch(awaited.key.as_str(), Some(options)).await;
                    }
                    delay.await;
                }
                let _ = requests.watch(own, Some(own_options)).await;
            });
            match select(pin!(read_watch(&mut responses, &awaited, &members, conn)), adding).await {
                Either::Left((event, _)) => event,
                Either::Right(((), reading)) => reading.await,
            }
        });
        let (unchecked, _abort) = (since.map(|since| (since, repeat)), AbortOnDrop(reader.abort_handle()));
        Ok(Some(Watch { key: before.key.clone(), created: place.created, unchecked, reader, _abort }))
    }
}

/// Reads a watch until the key `before` or the waiter's own place ends, or the stream or its connection ends.
async fn read_watch(
    stream: &mut WatchResponseStream,
    before: &Before,
    members: &Members,
    conn: u64,
) -> Event {
    let mut is_left = pin!(members.left(conn));
    loop {
        let response = match select(pin!(stream.message()), &mut is_left).await {
            Either::Left((Ok(Some(response)), _)) if !response.canceled() => response,
            _ => return Event::Broken,
        };
        if let Some(event) = response.events().iter().find(|event| ends_record(event)) {
            return match event.kv().is_some_and(|kv| kv.key() == before.key.as_bytes()) {
                true if event.event_type() == EventType::Put => Event::HolderChanged,
                true if before.is_holder => Event::HolderEnded,
                true => Event::PredecessorEnded,
                false => Event::PlaceLost,
            };
        }
    }
}

#[async_trait]
impl Waiter for EtcdWaiter {
    async fn wait(&mut self, seen: &Contention) {
        let store = Arc::clone(&self.store);
        let link = &store.link;
        (self.was_notified, self.is_first) = (false, false);
        let left = seen.remaining.map_or(PollWaiter::PAUSE_MAX, |left| left.saturating_add(EXPIRY_STEP));
        // A few seconds, different for each.
        let end = link.now() + left.min(LOOK_EVERY.mul_f64(0.5 + fastrand::f64() / 2.0));
        loop {
            match self.watches().await {
                Ok(true) => self.was_notified = false,
                Ok(false) => return,
                // As those do who have no watch: a pause, and a look.
                Err(_) => return self.poll.wait(seen).await,
            }
            let Some(watch) = &mut self.watch else { return };
            let is_lost = pin!(store.keep_place(OP, &self.request));
            let over = select(link.context.sleep_until(end), is_lost);
            let Either::Left((event, _)) = select(&mut watch.reader, over).await else { return };
            let event = event.unwrap_or(Event::Broken);
            (self.watch, self.was_notified) = (None, event != Event::Broken);
            let is_brief = || !self.is_reader() && store.brief.has(&self.request.name, link.now());
            let event =
                if event == Event::PredecessorEnded && is_brief() { Event::HolderEnded } else { event };
            let position = match event {
                Event::HolderEnded => Position::Front,
                // Most likely it was granted. No revision is known, so a read follows the watch.
                Event::PredecessorEnded => Position::After(Before {
                    key: store.keys.lease(&self.request.name),
                    revision: 0,
                    is_holder: true,
                }),
                Event::HolderChanged | Event::PlaceLost => Position::Unknown,
                Event::Broken => return,
            };
            store.places.set_position(&self.request.owner, position);
            if event != Event::PredecessorEnded || self.is_reader() {
                return;
            }
        }
    }

    fn is_blocked(&self) -> bool {
        self.watch.is_some() && !self.is_reader()
    }

    fn is_first(&self) -> bool {
        self.is_first
    }

    fn lag(&self) -> Option<Duration> {
        self.was_notified.then_some(Duration::ZERO)
    }

    async fn leave(&mut self) {
        let (store, owner) = (&self.store, &self.request.owner);
        self.watch = None;
        let mut retry = Retry::of_leftover();
        while let Some(place) = store.places.of(owner, &self.request.name, store.link.now()) {
            let (sent_at, call) = (store.link.now(), store.link.begin_within("leave", place.lease.granted));
            match store.unstand(owner, &place, call).await {
                Ok(()) => return store.places.remove(owner),
                Err(error) if retry.pause(&store.link.context, &error, sent_at).await => {}
                // Dropping the waiter hands the entry to the sweeper.
                Err(_) => return,
            }
        }
    }
}

impl Drop for EtcdWaiter {
    fn drop(&mut self) {
        if self.store.places.leave(&self.request.owner) {
            self.store.table.ring();
        }
    }
}

leasehold_backend_common::debug_one_field!(EtcdWaiter, name = request.name);
