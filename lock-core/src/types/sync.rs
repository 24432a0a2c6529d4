//! The synchronisation that shuttle replaces when the crate is built with `--cfg shuttle`.

#[cfg(all(test, not(shuttle)))]
pub(crate) use counted::AtomicU64;
#[cfg(shuttle)]
pub(crate) use shuttle::sync::{
    Arc, Condvar, Mutex,
    atomic::{AtomicU64, Ordering},
};
#[cfg(not(any(test, shuttle)))]
pub(crate) use std::sync::atomic::AtomicU64;
#[cfg(not(shuttle))]
pub(crate) use std::sync::{Arc, Condvar, Mutex, MutexGuard, atomic::Ordering};

#[cfg(shuttle)]
pub(crate) use preempted::{MutexGuard, lock, wait};

/// Shuttle switches threads before an operation, never after an unlock. That hides every race of code that follows a
/// critical section, so these guards add a switch there.
#[cfg(shuttle)]
mod preempted {
    use std::ops::{Deref, DerefMut};
    use std::sync::PoisonError;

    use super::{Condvar, Mutex};

    /// Its fields are dropped in this order.
    pub(crate) struct MutexGuard<'a, T>(shuttle::sync::MutexGuard<'a, T>, Switch);

    struct Switch;

    impl Drop for Switch {
        fn drop(&mut self) {
            if !std::thread::panicking() {
                shuttle::thread::sleep(std::time::Duration::ZERO);
            }
        }
    }

    impl<T> Deref for MutexGuard<'_, T> {
        type Target = T;

        fn deref(&self) -> &T {
            &self.0
        }
    }

    impl<T> DerefMut for MutexGuard<'_, T> {
        fn deref_mut(&mut self) -> &mut T {
            &mut self.0
        }
    }

    pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
        MutexGuard(mutex.lock().unwrap_or_else(PoisonError::into_inner), Switch)
    }

    pub(crate) fn wait<'a, T>(condvar: &Condvar, guard: MutexGuard<'a, T>) -> MutexGuard<'a, T> {
        MutexGuard(condvar.wait(guard.0).unwrap_or_else(PoisonError::into_inner), guard.1)
    }
}

/// For mutexes that are std's in every build. Those that shuttle replaces use `lock`.
pub(crate) trait MutexExt<T> {
    /// Locks the mutex, also if it is poisoned.
    fn locked(&self) -> std::sync::MutexGuard<'_, T>;
}

impl<T> MutexExt<T> for std::sync::Mutex<T> {
    fn locked(&self) -> std::sync::MutexGuard<'_, T> {
        self.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
    }
}

/// Counts loads, for the tests of what a look at a lease costs.
#[cfg(all(test, not(shuttle)))]
pub(crate) mod counted {
    use std::cell::Cell;
    use std::sync::atomic::{self, Ordering};

    thread_local! {
        /// By this thread.
        pub(crate) static LOADS: Cell<u32> = const { Cell::new(0) };
    }

    #[derive(Debug, Default)]
    pub(crate) struct AtomicU64(atomic::AtomicU64);

    impl AtomicU64 {
        pub(crate) fn new(value: u64) -> Self {
            AtomicU64(atomic::AtomicU64::new(value))
        }

        pub(crate) fn load(&self, order: Ordering) -> u64 {
            LOADS.set(LOADS.get() + 1);
            self.0.load(order)
        }
    }

    impl std::ops::Deref for AtomicU64 {
        type Target = atomic::AtomicU64;

        fn deref(&self) -> &Self::Target {
            &self.0
        }
    }
}

/// Locks, and goes on after another thread's panic: every state behind these locks is valid between
/// two statements, and a lease must still end on time when a user's waker panicked.
#[cfg(not(shuttle))]
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(|poisoned| poisoned.into_inner())
}

#[cfg(not(shuttle))]
pub(crate) fn wait<'a, T>(condvar: &Condvar, guard: MutexGuard<'a, T>) -> MutexGuard<'a, T> {
    condvar.wait(guard).unwrap_or_else(|poisoned| poisoned.into_inner())
}

/// Runs what may run a user's code (a waker, a drop): its panic ends neither a thread of ours nor what
/// comes after it.
pub(crate) fn guarded(f: impl FnOnce()) {
    use std::panic::{AssertUnwindSafe, catch_unwind};
    let Err(payload) = catch_unwind(AssertUnwindSafe(f)) else { return };
    // The payload is the user's as well, and so is its drop.
    if let Err(again) = catch_unwind(AssertUnwindSafe(|| drop(payload))) {
        std::mem::forget(again);
    }
}

/// Tries thousands of schedules of `f`: random ones and PCT (Burckhardt et al., ASPLOS 2010).
#[cfg(all(test, shuttle))]
pub(crate) fn explore(f: impl Fn() + Send + Sync + 'static) {
    let f = std::sync::Arc::new(f);
    let random = std::sync::Arc::clone(&f);
    shuttle::check_random(move || random(), 3_000);
    shuttle::check_pct(move || f(), 3_000, 3);
}
