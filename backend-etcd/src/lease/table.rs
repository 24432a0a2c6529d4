//! What this process holds, and the end of what it holds no more.
//!
//! Names that share an etcd lease live as long as any of them is renewed. So the end of each is the backend's work
//! (I11):
//!
//! 1. Every grant is an entry with its own end: anchor + granted ttl, moved by its own renewals alone.
//! 2. When the end has come, the sweeper deletes the key, comparing the record and the revision of our last write: a key
//!    that somebody else has renewed or taken meanwhile is left alone. A name that is to stay taken is put anew instead.
//! 3. From that moment on the entry is *ending*: no renewal answers for it any more, whatever it saw before.
//! 4. An end that cannot be confirmed is repeated; after half a ttl the whole chunk is retired, so that the etcd
//!    lease runs out. Its other names move to another lease with their next renewal, and keep their tokens.
//!
//! What can go wrong, and where it is handled:
//! * A renewal and the sweeper at once: whoever comes first under the table's lock wins.
//! * A release whose outcome is unknown: its entry ends at once, and the sweeper repeats what the release wanted.
//! * A move to another lease whose outcome is unknown: its seat stays taken ([`Moving`]), and the sweeper deletes the key
//!   on whichever lease of ours it finds it.
//! * A key that no entry tells of: see `janitor.rs`. Places in lines are swept too, see `line.rs`.
//! * The process stands still: the etcd lease runs out by itself.

mod entries;

use std::collections::HashMap;
use std::pin::pin;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::{Either, select};
use leasehold_backend_common::Pauses;
use leasehold_core::{BackendContext, BackendError, BootTime, ErrorKind, LeaseName, OwnerId};
use tokio::sync::Notify;

use self::entries::Entries;
use crate::core::{ASIDE_TTL_S, Store, TRIES_MAX, is_same};
use crate::error::busy;
use crate::lease::chunk::{Chunk, Seat};
use crate::lease::release::Ended;
use crate::wait::line::leave;

/// Ends under way at once.
const ENDS_AT_ONCE: usize = 16;
/// The sweeper looks at least so often: leases that nobody is on any more are forgotten then.
const LOOK_EVERY: Duration = Duration::from_secs(5);
/// The sweeper is woken for every waiter that leaves, but goes through all etcd leases and moves at most so often.
const TIDY_EVERY: Duration = Duration::from_millis(250);
/// How long the seat of a move is kept of which nothing more is heard: longer than anything is under way.
const MOVES_FOR: Duration = Duration::from_secs(ASIDE_TTL_S);

/// A grant of this process.
#[derive(Debug)]
pub(crate) struct Entry {
    name: LeaseName,
    key: String,
    /// What we wrote last.
    value: Arc<[u8]>,
    /// The revision that made the key.
    pub(crate) created: i64,
    /// The revision of our last write of it.
    modified: i64,
    seat: Seat,
    /// When it is over unless it is renewed.
    expires: BootTime,
    /// Nothing renews it any more.
    is_ending: bool,
    /// How long the name is to stay taken after its end.
    keep_for: Duration,
}

impl Entry {
    /// `revisions`: the one that made the key, and the one that wrote `value`.
    pub(crate) fn new(
        name: LeaseName,
        key: String,
        value: &[u8],
        revisions: (i64, i64),
        seat: Seat,
        expires: BootTime,
    ) -> Self {
        let ((created, modified), keep_for) = (revisions, Duration::ZERO);
        Entry { name, key, value: value.into(), created, modified, seat, expires, is_ending: false, keep_for }
    }
}

/// All grants of this process, by owner.
#[derive(Debug, Default)]
pub(crate) struct Table {
    inner: Mutex<Inner>,
    changed: Notify,
}

#[derive(Debug, Default)]
struct Inner {
    entries: Entries,
    moves: HashMap<OwnerId, Moves>,
    /// When the sweeper looks again at the latest.
    next_look: BootTime,
}

/// Moves of one owner's key to other leases.
#[derive(Debug, Default)]
struct Moves {
    under_way: usize,
    /// Where the key may be, and since when.
    unknown: Vec<(BootTime, Seat)>,
}

/// What a renewal or a release needs of an entry.
#[derive(Clone, Debug)]
pub(crate) struct Held {
    pub(crate) key: String,
    pub(crate) value: Arc<[u8]>,
    pub(crate) created: i64,
    pub(crate) modified: i64,
    pub(crate) chunk: Arc<Chunk>,
    pub(crate) is_ending: bool,
}

/// A key to be ended.
#[derive(Debug)]
struct Due {
    owner: OwnerId,
    name: LeaseName,
    key: String,
    value: Arc<[u8]>,
    created: i64,
    modified: i64,
    chunk: Arc<Chunk>,
    expires: BootTime,
    keep_for: Duration,
}

impl Table {
    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes a grant in, in the place of an earlier one of the same owner.
    pub(crate) fn put(&self, owner: OwnerId, entry: Entry) {
        self.insert(self.lock(), owner, entry);
    }

    /// Takes in a grant that was written anew. A release that has begun meanwhile goes on.
    pub(crate) fn put_moved(&self, owner: OwnerId, mut entry: Entry) {
        let inner = self.lock();
        if let Some(old) = inner.entries.get(&owner).filter(|old| old.name == entry.name) {
            (entry.is_ending, entry.keep_for) = (old.is_ending, old.keep_for);
            entry.expires = entry.expires.min(old.expires);
        }
        self.insert(inner, owner, entry);
    }

    fn insert(&self, mut inner: MutexGuard<'_, Inner>, owner: OwnerId, entry: Entry) {
        // Whatever ends later is seen in time: most acquires wake nobody.
        let is_soon = entry.expires < inner.next_look;
        let old = inner.entries.insert(owner, entry);
        let moved = inner.forget_moves(&owner);
        drop(inner);
        drop((old, moved));
        if is_soon {
            self.ring();
        }
    }

    /// What is known of this owner's grant of this name.
    pub(crate) fn held(&self, owner: &OwnerId, name: &LeaseName) -> Option<Held> {
        let inner = self.lock();
        let entry = inner.entries.get(owner).filter(|entry| entry.name == *name)?;
        Some(Held {
            key: entry.key.clone(),
            value: Arc::clone(&entry.value),
            created: entry.created,
            modified: entry.modified,
            chunk: Arc::clone(&entry.seat.chunk),
            is_ending: entry.is_ending,
        })
    }

    /// Whether this name is granted to any owner here.
    pub(crate) fn has_name(&self, name: &LeaseName) -> bool {
        self.lock().entries.has_name(name)
    }

    /// How many entries were looked up so far.
    pub(crate) fn lookups(&self) -> u64 {
        self.lock().entries.lookups()
    }

    /// Whether a key of this owner is known, or just being moved.
    pub(crate) fn knows(&self, owner: &OwnerId) -> bool {
        let inner = self.lock();
        inner.entries.get(owner).is_some() || inner.moves.get(owner).is_some_and(|moves| moves.under_way > 0)
    }

    /// Moves the end of a grant that was seen; false when it is over meanwhile, or was written anew.
    pub(crate) fn renewed(&self, owner: &OwnerId, modified: i64, expires: BootTime) -> bool {
        let extend = |entry: &mut Entry| {
            let is_alive = entry.modified == modified && !entry.is_ending;
            if is_alive {
                entry.expires = entry.expires.max(expires);
            }
            is_alive
        };
        self.lock().entries.update(owner, extend).unwrap_or(false)
    }

    /// Marks the beginning of a release.
    pub(crate) fn begin_end(&self, owner: &OwnerId, name: &LeaseName, keep_for: Duration) {
        self.lock().entries.update(owner, |entry| {
            if entry.name == *name {
                (entry.is_ending, entry.keep_for) = (true, keep_for);
            }
        });
    }

    /// The release has done nothing.
    pub(crate) fn take_back_end(&self, owner: &OwnerId) {
        self.lock()
            .entries
            .update(owner, |entry| (entry.is_ending, entry.keep_for) = (false, Duration::ZERO));
        // Meanwhile the sweeper may have passed over its end.
        self.ring();
    }

    /// The grant is over: the sweeper ends what may be left.
    pub(crate) fn end_now(&self, owner: &OwnerId, now: BootTime) {
        self.lock().entries.update(owner, |entry| (entry.expires, entry.is_ending) = (now, false));
        self.changed.notify_one();
    }

    /// Forgets a grant that is known to be gone.
    pub(crate) fn remove(&self, owner: &OwnerId) {
        let mut inner = self.lock();
        let gone = (inner.entries.remove(owner), inner.forget_moves(owner));
        drop(inner);
        drop(gone);
    }

    /// As [`Table::remove`], unless it was written anew.
    fn remove_if(&self, owner: &OwnerId, modified: i64) {
        if self.lock().entries.get(owner).is_some_and(|entry| entry.modified == modified) {
            self.remove(owner);
        }
    }

    /// Marks what is over at `now` as ending, and returns it, with the moment of the next end.
    fn due(&self, now: BootTime) -> (Vec<Due>, BootTime) {
        let mut due = Vec::new();
        let mut inner = self.lock();
        while let Some((_, owner)) = inner.entries.earliest().filter(|(expires, _)| *expires <= now) {
            due.extend(inner.entries.update(&owner, |entry| {
                entry.is_ending = true;
                Due {
                    owner,
                    name: entry.name.clone(),
                    key: entry.key.clone(),
                    value: Arc::clone(&entry.value),
                    created: entry.created,
                    modified: entry.modified,
                    chunk: Arc::clone(&entry.seat.chunk),
                    expires: entry.expires,
                    keep_for: entry.keep_for,
                }
            }));
        }
        let latest = now + LOOK_EVERY;
        inner.next_look = inner.entries.earliest().map_or(latest, |(expires, _)| expires.min(latest));
        (due, inner.next_look)
    }

    /// Gives up the seats of moves that cannot arrive any more.
    fn forget_old_moves(&self, now: BootTime) {
        self.lock().moves.retain(|_, moves| {
            moves.unknown.retain(|(since, _)| now < *since + MOVES_FOR);
            moves.under_way > 0 || !moves.unknown.is_empty()
        });
    }

    /// Wakes the sweeper.
    pub(crate) fn ring(&self) {
        self.changed.notify_one();
    }
}

impl Inner {
    /// Where the key is, is known again.
    fn forget_moves(&mut self, owner: &OwnerId) -> Vec<(BootTime, Seat)> {
        let Some(moves) = self.moves.get_mut(owner) else { return Vec::new() };
        let unknown = std::mem::take(&mut moves.unknown);
        if moves.under_way == 0 {
            self.moves.remove(owner);
        }
        unknown
    }
}

/// A key on its way to another lease. Unless it is known where it ended, its seat there stays taken: the lease does not
/// count as one that nobody is on, and is not given back with the key on it.
pub(crate) struct Moving {
    table: Arc<Table>,
    owner: OwnerId,
    started: BootTime,
    seat: Option<Seat>,
}

impl Moving {
    pub(crate) fn begin(table: &Arc<Table>, owner: OwnerId, seat: Seat, now: BootTime) -> Self {
        table.lock().moves.entry(owner).or_default().under_way += 1;
        Moving { table: Arc::clone(table), owner, started: now, seat: Some(seat) }
    }

    /// The anchor and ttl that hold once it is there.
    pub(crate) fn promise(&self) -> Option<(BootTime, Duration)> {
        self.seat.as_ref().map(|seat| (seat.anchor, seat.chunk.granted))
    }

    /// It is there. None is left only when it was taken before.
    pub(crate) fn arrived(mut self) -> Option<Seat> {
        self.seat.take()
    }

    /// It is not, and does not come any more.
    pub(crate) fn failed(mut self) -> Option<Seat> {
        self.seat.take()
    }
}

impl Drop for Moving {
    fn drop(&mut self) {
        let mut inner = self.table.lock();
        let moves = inner.moves.entry(self.owner).or_default();
        moves.under_way = moves.under_way.saturating_sub(1);
        moves.unknown.extend(self.seat.take().map(|seat| (self.started, seat)));
        if moves.under_way == 0 && moves.unknown.is_empty() {
            inner.moves.remove(&self.owner);
        }
    }
}

/// Ends what is over, until the backend is gone.
pub(crate) async fn sweep(store: Weak<Store>, table: Arc<Table>, context: BackendContext) {
    let mut may_tidy = BootTime::default();
    loop {
        let Some(strong) = store.upgrade().filter(|store| !store.link.is_closed()) else { return };
        let now = strong.link.now();
        let (due, mut next) = table.due(now);
        let (left, then) = strong.places.due(now);
        let tidy_again = if now < may_tidy {
            Some(may_tidy)
        } else {
            may_tidy = now + TIDY_EVERY;
            table.forget_old_moves(now);
            strong.pool.tidy(now)
        };
        for other in [tidy_again, then].into_iter().flatten() {
            next = next.min(other);
        }
        drop(strong);
        if !due.is_empty() && !leasehold_core::mutant!(EtcdEndedNameStays) {
            let store = Weak::clone(&store);
            let ends = futures_util::stream::iter(due)
                .for_each_concurrent(ENDS_AT_ONCE, move |due| end(Weak::clone(&store), due));
            drop(context.io().spawn(ends));
        }
        if !left.is_empty() {
            drop(context.io().spawn(leave(Weak::clone(&store), left)));
        }
        match select(pin!(table.changed.notified()), context.sleep_until(next)).await {
            // The watchdog has stopped: the etcd leases are the end.
            Either::Right(_) if context.now() < next => return,
            _ => {}
        }
    }
}

/// Ends one grant whose time is over.
async fn end(store: Weak<Store>, due: Due) {
    let last = due.expires + due.chunk.granted / 2;
    let (pauses, mut failures) = (Pauses::default(), 0);
    loop {
        let Some(store) = store.upgrade() else { return };
        let link = &store.link;
        let is_kept = store.keeps_ends.load(Ordering::Relaxed);
        if !is_kept && store.end_once(&due).await.is_ok() {
            // Gone, or not ours any more.
            return store.table.remove_if(&due.owner, due.modified);
        }
        let now = link.now();
        if now >= last || link.is_closed() {
            due.chunk.retire();
            return store.table.remove_if(&due.owner, due.modified);
        }
        let until = now + pauses.after(failures);
        failures += 1;
        link.context.sleep_until(until).await;
        if link.now() < until {
            // The watchdog has stopped: the etcd lease is the end.
            return;
        }
    }
}

impl Store {
    /// Deletes the key, or puts it anew without an owner.
    async fn end_once(&self, due: &Due) -> Result<(), BackendError> {
        const OP: &str = "end";
        let give_up = self.link.give_up(due.chunk.granted);
        let mut compares = is_same(&due.key, due.modified, &due.value);
        for _ in 0..TRIES_MAX {
            let ended = if due.keep_for.is_zero() {
                self.delete(OP, &due.name, std::mem::take(&mut compares), give_up).await
            } else {
                match self.read(OP, &due.name, give_up).await {
                    Ok(Some(found)) if found.record.owner == Some(due.owner) => {
                        self.keep(OP, &due.name, found, due.keep_for, give_up).await
                    }
                    Ok(other) => Ok(Ended::Instead(other)),
                    Err(error) => Err(error),
                }
            };
            match ended {
                // Where a move of our own had no answer, the key may be on another lease of ours. A key that was
                // created anew is a later grant to the same owner.
                Ok(Ended::Instead(Some(found)))
                    if found.record.owner == Some(due.owner)
                        && found.created == due.created
                        && self.pool.has(found.lease) =>
                {
                    compares = found.is_same(&due.key);
                }
                Ok(_) => return Ok(()),
                // Left as it is.
                Err(error) if error.kind() == ErrorKind::Corrupt => return Ok(()),
                Err(error) => return Err(error),
            }
        }
        Err(busy(OP))
    }
}
