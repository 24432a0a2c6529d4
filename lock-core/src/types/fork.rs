//! Forks without exec. Public for the backends and the facade.
//!
//! A child has its parent's memory and descriptors, but only the thread that forked. A lock that another thread held stays
//! locked for good, so:
//! * Watchdogs, clients and leases know their `Origin`. A child uses none of their locks, and leaks them.
//! * Statics are [`Static`] or [`Lazy`]. They share one gate, which a fork holds too, so a child finds them unlocked and whole.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::mem::ManuallyDrop;
use std::ops::{Deref, DerefMut};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, Weak};

use crate::types::sync::MutexExt;
use crate::types::sys;

/// Changes only while a child has one thread.
static FORKS: AtomicU64 = AtomicU64::new(0);
static GATE: Mutex<Vec<&'static ForeignLocks>> = Mutex::new(Vec::new());

type Gate = MutexGuard<'static, Vec<&'static ForeignLocks>>;

thread_local! {
    /// The gate, while this thread forks. It has no destructor, so a thread that is exiting can fork too.
    static FORKING: Cell<Option<ManuallyDrop<Gate>>> = const { Cell::new(None) };
}

/// A number that is larger in a forked child than in each of its ancestors, and constant within a process.
///
/// Store it beside a value to tell later whether the value was inherited. Forks count from the first call, which starting a
/// watchdog makes too. It makes no system call, and is always zero on Windows.
pub fn fork_count() -> u64 {
    // Not a `Once`, which a fork could leave running. Threads that race here each register the handlers, which allow for that.
    static IS_COUNTING: AtomicBool = AtomicBool::new(false);
    if !IS_COUNTING.load(Ordering::Acquire) {
        sys::at_fork(before_fork, after_fork, in_child);
        IS_COUNTING.store(true, Ordering::Release);
    }
    FORKS.load(Ordering::Relaxed)
}

extern "C" fn before_fork() {
    let gate = FORKING.take().unwrap_or_else(|| {
        let gate = GATE.locked();
        gate.iter().for_each(|locks| (locks.lock)());
        ManuallyDrop::new(gate)
    });
    FORKING.set(Some(gate));
}

extern "C" fn after_fork() {
    if let Some(gate) = FORKING.take().map(ManuallyDrop::into_inner) {
        gate.iter().rev().for_each(|locks| (locks.unlock)());
    }
}

extern "C" fn in_child() {
    FORKS.fetch_add(1, Ordering::Relaxed);
    after_fork();
}

/// Keeps forks out. It is not reentrant.
fn gate() -> Gate {
    fork_count();
    GATE.locked()
}

/// The process that made a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Origin(u64);

impl Origin {
    pub(crate) fn here() -> Self {
        Origin(fork_count())
    }

    #[inline]
    pub(crate) fn is_inherited(self) -> bool {
        self.0 != FORKS.load(Ordering::Relaxed)
    }
}

/// A mutex for a `static`. While it is locked, use no other type of this module, and run no code of the user.
#[derive(Debug)]
pub struct Static<T>(Mutex<T>);

/// The guard of a [`Static`].
#[derive(Debug)]
pub struct StaticGuard<'a, T> {
    // Dropped in this order.
    value: MutexGuard<'a, T>,
    _gate: Gate,
}

impl<T> Static<T> {
    /// An unlocked mutex.
    pub const fn new(value: T) -> Self {
        Static(Mutex::new(value))
    }

    /// Locks it. A fork waits for the guard.
    pub fn locked(&self) -> StaticGuard<'_, T> {
        let _gate = gate();
        StaticGuard { value: self.0.locked(), _gate }
    }
}

impl<T> Deref for StaticGuard<'_, T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.value
    }
}

impl<T> DerefMut for StaticGuard<'_, T> {
    fn deref_mut(&mut self) -> &mut T {
        &mut self.value
    }
}

/// A `LazyLock` that no fork leaves half made.
#[derive(Debug)]
pub struct Lazy<T>(OnceLock<T>, fn() -> T);

impl<T> Lazy<T> {
    /// `make` must use no other type of this module.
    pub const fn new(make: fn() -> T) -> Self {
        Lazy(OnceLock::new(), make)
    }
}

impl<T> Deref for Lazy<T> {
    type Target = T;

    fn deref(&self) -> &T {
        self.0.get().unwrap_or_else(|| {
            let _gate = gate();
            self.0.get_or_init(self.1)
        })
    }
}

/// Tells a child what its ancestors had open when they forked.
#[derive(Debug)]
pub struct Opened<K>(Static<BTreeMap<(K, Origin), Weak<()>>>);

impl<K: Copy + Ord> Opened<K> {
    /// Nothing is open.
    #[allow(clippy::new_without_default)] // only for statics
    pub const fn new() -> Self {
        Opened(Static::new(BTreeMap::new()))
    }

    /// Counts `key` as open until the result is dropped.
    pub fn mark(&self, key: K) -> Arc<()> {
        let (key, mut open) = ((key, Origin::here()), self.0.locked());
        open.get(&key).and_then(Weak::upgrade).unwrap_or_else(|| {
            let mark = Arc::new(());
            open.retain(|_, mark| mark.strong_count() > 0);
            open.insert(key, Arc::downgrade(&mark));
            mark
        })
    }

    /// Whether an ancestor had `key` open.
    pub fn is_inherited(&self, key: K) -> bool {
        let ancestors = (key, Origin(0))..(key, Origin::here());
        self.0.locked().range(ancestors).any(|(_, mark)| mark.strong_count() > 0)
    }
}

/// The process-wide locks of a C library that does not prepare for forks itself.
#[derive(Debug)]
pub struct ForeignLocks {
    /// Takes them all.
    pub lock: fn(),
    /// Frees them, in the parent and in the child.
    pub unlock: fn(),
}

impl ForeignLocks {
    /// Makes every later fork hold them. Further calls change nothing.
    pub fn hold_during_forks(&'static self) {
        let mut all = gate();
        if !all.iter().any(|known| std::ptr::eq(*known, self)) {
            all.push(self);
        }
    }
}
