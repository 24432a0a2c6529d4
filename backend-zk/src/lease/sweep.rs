//! The end of what is over, in the background.
//!
//! 1. When a place's end has come, its node is deleted: nobody else makes a node of its name. Where the name is to stay
//!    taken (a release with `keep_for` has no answer), the node stands until it was kept, or until that time is over.
//! 2. A delete that cannot be confirmed is repeated. After half a ttl the session is retired: its other names move to
//!    another one ([`crate::lease::moving`]). When all have moved, or run out, it is closed, and the servers delete what is left
//!    (I11).
//! 3. After an attempt of unknown outcome the session's own nodes are searched for one that nobody knows, for as long as
//!    the attempt may still arrive (I7). Every heartbeat does the same by the way. An owner that was told so may ask again:
//!    its node stays for a ttl, as any grant does that nobody renews, or until the owner is released.
//! 4. A session that nobody uses any more is closed.
//! 5. A session that answers nothing while a new one does is retired, too ([`mend`]).
//!
//! What can go wrong, and where it is handled:
//! * A renewal and the sweeper at once: whoever comes first under the table's lock wins.
//! * The process stands still: its sessions end by themselves.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::{join_all, ready};
use leasehold_backend_common::Pauses;
use leasehold_backend_common::task::slept_until;
use leasehold_core::backend::Backoff;
use leasehold_core::{BackendContext, BootTime, LeaseName, Token};

use crate::conn::link::{Link, Wanted};
use crate::conn::session::{Beat, Session};
use crate::core::Store;
use crate::error::Failure;
use crate::keys::Place;
use crate::lease::table::{Entry, Kind, Table};

const OP: &str = "end";
/// Deletes under way at once.
const DELETES_AT_ONCE: usize = 16;
/// Names that change their session at once: each is two requests.
const MOVES_AT_ONCE: usize = 64;
/// Between two tries to move.
const MOVE_PAUSE: Duration = Duration::from_millis(50);
/// Between two searches for nodes that nobody knows: most come up at once. Each is a write, and after an outage many
/// processes search.
const SEARCH_PAUSE_MIN: Duration = Duration::from_millis(500);
const SEARCH_PAUSE_MAX: Duration = Duration::from_secs(2);
/// A session that nobody joined for so long, and that keeps nothing, is closed.
const IDLE_FOR: Duration = Duration::from_secs(60);

/// Ends what is over, until the backend is gone.
pub(crate) async fn sweep(store: Weak<Store>, table: Arc<Table>, context: BackendContext) {
    let (mut searched, mut backoff) = (context.now(), Backoff::new(SEARCH_PAUSE_MIN, SEARCH_PAUSE_MAX));
    loop {
        let Some(strong) = store.upgrade().filter(|store| !store.link.is_closed()) else { return };
        let now = strong.link.now();
        let (due, mut next) = table.due(now);
        if strong.pool.sessions().iter().any(|session| session.strays_until() > now) {
            if now >= searched + backoff.pause() {
                searched = now;
                backoff.next_pause();
                drop(context.io().spawn(search(Weak::clone(&store))));
            }
            next = next.min(searched + backoff.pause());
        } else {
            backoff.reset();
        }
        close_idle(&strong, &context);
        drop(strong);
        if !due.is_empty() && !leasehold_core::mutant!(ZkEndedNameStays) {
            let store = Weak::clone(&store);
            let ends = futures_util::stream::iter(due)
                .for_each_concurrent(DELETES_AT_ONCE, move |entry| end(Weak::clone(&store), entry));
            drop(context.io().spawn(ends));
        }
        if context.timeout_at(next, table.changed.notified()).await.is_none() && context.now() < next {
            // The watchdog has stopped: the sessions are the end.
            return;
        }
    }
}

/// Deletes one node whose time is over.
async fn end(store: Weak<Store>, entry: Entry) {
    let pauses = Pauses::default();
    let mut last = None;
    for failures in 0.. {
        // A store that is closed has ended its sessions.
        let Some(store) = store.upgrade().filter(|store| !store.link.is_closed()) else { return };
        let (link, session) = (&store.link, &entry.session);
        let call = link.begin_within(OP, session.granted);
        let ended_at = link.now().max(entry.expires).max(entry.keep_until);
        let last = *last.get_or_insert(ended_at + session.granted / 2);
        if !store.keeps_ends.load(Ordering::Relaxed) {
            match store.end_node(&entry, entry.keep_until.since(link.now()), call).await {
                Ok(()) | Err(Failure::NoNode) => return store.table.remove(entry.place),
                Err(_) if session.is_over() => return store.abandon(&entry),
                Err(_) => {}
            }
        }
        let now = link.now();
        if now >= last {
            store.abandon(&entry);
            return retire(&store, session).await;
        }
        if !slept_until(&link.context, now + pauses.after(failures)).await {
            // The watchdog has stopped: the session is the end.
            return;
        }
    }
}

/// Retires sessions that answer nothing although the servers do, until the backend is gone. The client of ZooKeeper
/// connects anew by itself, and there are two cases in which that does not help:
///
/// * Servers refuse a client that has seen a later transaction than they have: their data were lost, or the client has
///   believed a frame that nobody asked for.
/// * A frame of a garbled length is never over: the client waits for its end, and takes all answers for a part of it.
pub(crate) async fn mend(store: Weak<Store>, link: Arc<Link>) {
    let limit = link.config.op_timeout;
    loop {
        link.unanswered.notified().await;
        let Some(store) = store.upgrade().filter(|_| !link.is_closed()) else { return };
        // Most are connected again at once.
        let doubted = silent(&link, store.pool.sessions(), limit / 4).await;
        let wanted = Wanted { timeout: limit, silence: None, is_detached: false };
        // Where the servers give no session either, it is not this one's fault. Whoever asks next rings again.
        if doubted.is_empty() || link.connect(wanted, link.begin(OP)).await.is_err() {
            continue;
        }
        // After an outage the client waits for a while before it tries again.
        for session in silent(&link, doubted, limit).await {
            let store = Arc::clone(&store);
            drop(link.context.io().spawn(async move {
                retire(&store, &session).await;
            }));
        }
    }
}

/// Those of these sessions over which nothing is answered for so long.
async fn silent(link: &Link, sessions: Vec<Arc<Session>>, patience: Duration) -> Vec<Arc<Session>> {
    let give_up = link.now() + patience;
    let looking = sessions.into_iter().map(|session| async move {
        let is_silent = !session.answers(link, give_up).await && session.is_kept();
        is_silent.then_some(session)
    });
    join_all(looking).await.into_iter().flatten().collect()
}

/// Ends a session that keeps what it must not, or answers nothing, when its other names have another one.
pub(crate) async fn retire(store: &Arc<Store>, session: &Arc<Session>) {
    // A defect for the tests: its other names keep it alive, and with it the one whose time is over.
    if leasehold_core::mutant!(ZkSessionNeverRetired) {
        return;
    }
    let link = &store.link;
    // From here on no deadline moves on it: after a ttl nobody counts on it any more.
    session.retire();
    let last = link.now() + session.granted;
    let mut left = store.table.wanted_on(session);
    while !left.is_empty() && link.now() < last && !link.is_closed() {
        let call = link.begin_within(OP, session.granted.min(last.since(link.now())));
        let moving = futures_util::stream::iter(left)
            .map(|entry| async move { store.relocate(&entry, call).await.is_err().then_some(entry) });
        left = moving.buffer_unordered(MOVES_AT_ONCE).filter_map(ready).collect().await;
        if !left.is_empty() && !slept_until(&link.context, link.now() + MOVE_PAUSE).await {
            return;
        }
    }
    session.close(link, link.now() + link.config.op_timeout).await;
}

/// Looks through the nodes of all sessions that may have some nobody knows.
async fn search(store: Weak<Store>) {
    let Some(store) = store.upgrade() else { return };
    let now = store.link.now();
    for session in store.pool.sessions().into_iter().filter(|session| session.strays_until() > now) {
        let call = store.link.begin_within(OP, session.granted);
        if let Ok(beat) = session.beat(&store.link, &store.keys, call).await {
            store.find_strays(&session, &beat);
        }
    }
}

fn close_idle(store: &Arc<Store>, context: &BackendContext) {
    let now = store.link.now();
    for session in store.pool.sessions() {
        let before = now.before(IDLE_FOR);
        if session.last_used() > before || session.strays_until() > now || store.table.uses(&session) {
            continue;
        }
        let Some(session) = store.pool.take_idle(&session, before) else { continue };
        let store = Arc::clone(store);
        drop(context.io().spawn(async move {
            // An attempt that was just joining it finds it over, and asks for another one.
            let give_up = store.link.now() + store.link.config.op_timeout;
            session.close(&store.link, give_up).await;
        }));
    }
}

impl Store {
    /// Takes in, to be deleted, what the session keeps and nobody here knows.
    pub(crate) fn find_strays(&self, session: &Arc<Session>, beat: &Beat) {
        if session.strays_until() < beat.sent {
            return;
        }
        let now = self.link.now();
        let strays = beat.paths.iter().filter_map(|path| stray(session, path, now));
        if self.table.adopt_strays(strays, now) {
            session.expect_strays(now + SEARCH_PAUSE_MAX * 2);
        }
    }
}

fn stray(session: &Arc<Session>, path: &str, now: BootTime) -> Option<Entry> {
    let (dir, node) = path.rsplit_once('/')?;
    let place = Place::from_text(node).filter(|place| place.session == session.id)?;
    let (_, name) = dir.rsplit_once('/')?;
    Some(Entry {
        name: LeaseName::from_percent_encoded(name).ok()?,
        owner: None,
        path: path.to_owned(),
        place,
        token: Token::new(1).ok()?,
        meta_zxid: 0,
        session: Arc::clone(session),
        moving_to: Vec::new(),
        _seat: None,
        expires: now,
        kind: Kind::Ended,
        was_held: false,
        keep_until: BootTime::ZERO,
    })
}
