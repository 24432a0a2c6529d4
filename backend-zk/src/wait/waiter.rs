//! Waiting for a name: a place in its line, and a watch on the node before it.
//!
//! 1. A waiter is made when its node stands in the line. Its owner's attempts ask for that place, and make no other.
//! 2. It lists the directory, and watches the node right before its own: each end wakes one, however many wait.
//! 3. The node before it is gone already: it looks again, at once. So nothing falls between list and watch.
//! 4. That node ends: it returns without a look, since it is most likely first now, and its owner's attempt tells.
//! 5. Dropped, its place goes, unless its owner was told that it holds the name.
//! 6. When this host is close to the servers' connection limit, a waiter takes no place. It polls with backoff, without a
//!    connection in between, and joins the queue when there is room.
//!
//! What can go wrong, and where it is handled:
//! * Its own session ends: the place is gone. It returns, the attempt is told, and the next wait stands in line again.
//! * Somebody deletes its node: it watches that too after [`OWN_WATCH_AFTER`], returns, and stands in line again.
//! * The servers are away: after a pause the caller asks, and is told.
//! * The watch never comes (a frozen server): nobody waits longer than what the holder that it saw had left (I9).

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, Either, select};
use leasehold_backend_common::reconnect::jittered;
use leasehold_backend_common::room;
use leasehold_backend_common::task::AbortOnDrop;
use leasehold_core::backend::{Backoff, Retry};
use leasehold_core::{
    AcquireRequest, Admission, BackendError, BootTime, Contention, PollWaiter, Waiter, async_trait,
};

use crate::conn::link::Link;
use crate::conn::reads::Read;
use crate::conn::servers::{Whose, is_near_limit};
use crate::core::Store;
use crate::error::{Does, Failure};
use crate::keys::{Place, Tag};
use crate::lease::decide::{Decision, Line};
use crate::lease::table::{Entry, Kind};

const OP: &str = "waiter";
/// The pauses of a waiter without a connection. Each poll costs the servers a session.
const BACKOFF_MIN: Duration = Duration::from_secs(2);
const BACKOFF_MAX: Duration = Duration::from_secs(5);
/// How long a count that found room is trusted: reading the socket table takes milliseconds.
const ROOMY_FOR: Duration = Duration::from_secs(5);
/// A shorter wait does not watch its own node, which saves two requests per grant under contention.
const OWN_WATCH_AFTER: Duration = Duration::from_millis(500);

/// Completes when a node has changed.
type Watch = BoxFuture<'static, ()>;

/// How a waiter waits.
enum Stand {
    Queued,
    /// The directory takes no waiters for now.
    Polling,
    /// It polls without keeping a connection.
    Yielding,
}

/// A place in the line of a name.
pub(crate) struct ZkWaiter {
    store: Arc<Store>,
    request: AcquireRequest,
    place: Option<Place>,
    /// The nodes that could block the place when it was made, which spares the first wait a list.
    line: Option<Line>,
    /// On the node before ours.
    watching: Option<Watch>,
    /// On our own node. It is kept while the line moves up, so that it adds no round trip to a hand-over.
    own: Option<(Place, Watch)>,
    poll: PollWaiter,
    backoff: Backoff,
    /// When the last wait ended, and so the last attempt began.
    woke_at: Option<BootTime>,
    was_notified: bool,
    is_first: bool,
}

impl ZkWaiter {
    /// Stands in line.
    pub(crate) async fn new(store: &Arc<Store>, request: &AcquireRequest) -> Result<Self, BackendError> {
        store.link.refuse_closed(OP)?;
        let poll = PollWaiter::new(store.link.context.clone());
        let mut request = request.clone();
        request.admission = Admission::Queue;
        let mut waiter = ZkWaiter {
            store: Arc::clone(store),
            request,
            place: None,
            line: None,
            watching: None,
            own: None,
            poll,
            backoff: Backoff::new(BACKOFF_MIN, BACKOFF_MAX),
            woke_at: None,
            was_notified: false,
            is_first: false,
        };
        waiter.stand().await?;
        Ok(waiter)
    }

    /// The owner's entry, if this waiter has queued.
    fn entry(&self) -> Option<Entry> {
        self.store.table.entry(self.place?.tag, &self.request.name)
    }

    /// Stands in line, unless it does, or has to poll.
    async fn stand(&mut self) -> Result<Stand, BackendError> {
        let (name, tag) = (&self.request.name, Tag::of(&self.request.owner));
        if let Some(entry) = self.store.table.entry(tag, name).filter(|entry| entry.kind.is_wanted()) {
            self.place = Some(entry.place);
            return Ok(Stand::Queued);
        }
        self.watching = None;
        if Self::must_yield(&self.store).await {
            return Ok(Stand::Yielding);
        }
        (self.place, self.line) = self.store.queue(OP, &self.request).await?.unzip();
        if let Some((entry, line)) = self.store.table.entry(tag, name).zip(self.line.take()) {
            let (own, call) =
                ((&*entry.session, entry.place), self.store.link.begin_within(OP, entry.session.granted));
            // After a failure, the first wait lists the queue again.
            self.line = self.store.blocking(&self.request, own, line, call).await.ok();
        }
        Ok(if self.place.is_some() { Stand::Queued } else { Stand::Polling })
    }

    /// Whether waiting would keep open a connection that this host cannot spare.
    async fn must_yield(store: &Store) -> bool {
        if !store.table.is_empty() {
            return false;
        }
        let (is_crowded, until) = *store.crowded.lock();
        if store.link.now() < until {
            return is_crowded;
        }
        let is_crowded = is_near_limit(&store.link.config, &store.link.context, Whose::Others).await;
        *store.crowded.lock() =
            (is_crowded, store.link.now() + if is_crowded { BACKOFF_MIN } else { ROOMY_FOR });
        is_crowded
    }

    /// Returns when asking makes sense.
    async fn turn(&mut self) -> Result<(), Failure> {
        loop {
            if let (Some(before), Some((_, own))) = (&mut self.watching, &mut self.own) {
                if matches!(select(before, own).await, Either::Right(_)) {
                    self.own = None;
                }
                self.watching = None;
                return Ok(());
            }
            let Some(place) = self.place else { return Ok(()) };
            let name = &self.request.name;
            let entry = self.store.table.entry(place.tag, name).filter(|entry| entry.kind.is_wanted());
            // It may have moved to another session.
            self.place = entry.as_ref().map(|entry| entry.place);
            let Some(entry) = entry else { return Ok(()) };
            let call = self.store.link.begin_within(OP, entry.session.granted);
            let line = match self.line.take() {
                Some(line) => line,
                None => {
                    let line = self.store.line(&entry.session, name, Read::Local, call).await?;
                    self.store.blocking(&self.request, (&entry.session, entry.place), line, call).await?
                }
            };
            let Decision::Behind { before, .. } = line.decide(entry.place) else {
                self.is_first = true;
                return Ok(());
            };
            let client = entry.session.client()?;
            let path = format!("{}/{before}", self.store.keys.dir(name));
            // A watch of its children signals only its deletion, and not that a reader has settled.
            let asking = async { client.list_and_watch_children(&path).await };
            match self.store.link.send(call, Does::Read, asking).await {
                Ok((_, watcher)) => self.watching = Some(Box::pin(async { drop(watcher.changed().await) })),
                Err(Failure::NoNode) => {}
                Err(failure) => return Err(failure),
            }
            if self.own.as_ref().is_none_or(|(place, _)| *place != entry.place) {
                self.own = Some((entry.place, watch_own(Arc::clone(&self.store.link), &entry)));
            }
        }
    }
}

/// Completes when the entry's node is gone, or cannot be watched.
fn watch_own(link: Arc<Link>, entry: &Entry) -> Watch {
    let (session, path) = (Arc::downgrade(&entry.session), entry.path.clone());
    Box::pin(async move {
        link.context.sleep(OWN_WATCH_AFTER).await;
        // On the I/O thread: the request keeps its session open, and nobody polls a waiter between its waits.
        let watching = link.context.io().clone().spawn(async move {
            let Some(Ok(client)) = session.upgrade().map(|session| session.client()) else { return };
            let asking = async move { client.check_and_watch_stat(&path).await };
            if let Ok((Some(_), watcher)) = link.send(link.begin(OP), Does::Read, asking).await {
                watcher.changed().await;
            }
        });
        let _abort = AbortOnDrop(watching.abort_handle());
        drop(watching.await);
    })
}

#[async_trait]
impl Waiter for ZkWaiter {
    async fn wait(&mut self, seen: &Contention) {
        let store = Arc::clone(&self.store);
        let link = &store.link;
        self.is_first = false;
        let left = seen.remaining.unwrap_or(PollWaiter::PAUSE_MAX);
        let until = link.now() + left;
        let took = self.woke_at.take().and_then(|at| link.pace.poll_took(at)).unwrap_or_default();
        let mut closing = store.closing.subscribe();
        let waiting = async {
            let pause = match self.stand().await {
                Ok(Stand::Queued) if self.turn().await.is_ok() => return true,
                Ok(Stand::Yielding) => {
                    store.pool.close_unused(link.now());
                    self.backoff.next_jittered().max(jittered(room::pause_after(took)))
                }
                // As those do who have no place: a pause, and a look.
                _ => self.poll.next_pause(seen),
            };
            link.context.sleep(pause).await;
            false
        };
        let is_closing = pin!(closing.wait_for(|is_closing| *is_closing));
        let over = select(link.context.sleep_until(until), is_closing);
        let was_notified = matches!(select(pin!(waiting), over).await, Either::Left((true, _)));
        self.was_notified = was_notified;
        self.woke_at = Some(link.now());
    }

    fn is_blocked(&self) -> bool {
        let decision = self.line.as_ref().zip(self.place).map(|(line, place)| line.decide(place));
        matches!(decision, Some(Decision::Behind { .. }))
    }

    fn is_first(&self) -> bool {
        self.is_first
    }

    fn lag(&self) -> Option<Duration> {
        self.was_notified.then_some(Duration::ZERO)
    }

    async fn leave(&mut self) {
        let Some(entry) = self.entry().filter(|entry| entry.kind == Kind::Waiting) else { return };
        let store = &self.store;
        // This does not wake the sweeper. Dropping the waiter does, if the delete fails or is cancelled.
        store.table.mark(entry.place, Kind::Ended, entry.keep_until);
        let mut retry = Retry::of_leftover();
        loop {
            let (sent_at, call) = (store.link.now(), store.link.begin_within("leave", entry.session.granted));
            match store.end_node(&entry, Duration::ZERO, call).await {
                Ok(()) | Err(Failure::NoNode) => return store.table.remove(entry.place),
                Err(Failure::Error(error))
                    if !entry.session.is_over()
                        && retry.pause(&store.link.context, &error, sent_at).await => {}
                Err(_) => return,
            }
        }
    }
}

impl Drop for ZkWaiter {
    fn drop(&mut self) {
        if let Some(entry) = self.entry().filter(|entry| matches!(entry.kind, Kind::Waiting | Kind::Ended)) {
            self.store.table.end_now(entry.place, self.store.link.now());
        }
    }
}

leasehold_backend_common::debug_one_field!(ZkWaiter, name = request.name);
