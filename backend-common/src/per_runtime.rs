//! A connection, or a pool, for each tokio runtime that calls a backend.
//!
//! A connection that the caller's runtime drives saves two thread wake-ups per call, and ends with that runtime.

use std::sync::{Mutex, MutexGuard, PoisonError};

use leasehold_core::BackendContext;
use tokio::runtime::{Handle, Id};

/// Bounds the connections of a program that creates many runtimes.
pub const RUNTIMES_MAX: usize = 8;

/// One value for each of at most [`RUNTIMES_MAX`] runtimes.
#[derive(Debug)]
pub struct PerRuntime<T>(Mutex<Vec<(Id, T)>>);

impl<T> Default for PerRuntime<T> {
    fn default() -> Self {
        PerRuntime(Mutex::default())
    }
}

/// The runtime that polls the caller, or the I/O thread's if there is none.
pub fn current(context: &BackendContext) -> Id {
    Handle::try_current().map_or_else(|_| context.io().id(), |handle| handle.id())
}

impl<T> PerRuntime<T> {
    fn lock(&self) -> MutexGuard<'_, Vec<(Id, T)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Calls `act` with the value of `runtime`, which `create` makes if there is none.
    ///
    /// At the limit, the oldest value that `may_evict` accepts is removed and passed to `create`. Returns None if it
    /// accepts none.
    pub fn with<R>(
        &self,
        runtime: Id,
        may_evict: impl Fn(&T) -> bool,
        create: impl FnOnce(Option<T>) -> T,
        act: impl FnOnce(&mut T) -> R,
    ) -> Option<R> {
        let mut values = self.lock();
        if let Some((_, value)) = values.iter_mut().find(|(id, _)| *id == runtime) {
            return Some(act(value));
        }
        let mut evicted = None;
        if values.len() >= RUNTIMES_MAX {
            let at = values.iter().position(|(_, value)| may_evict(value))?;
            evicted = Some(values.remove(at).1);
        }
        values.push((runtime, create(evicted)));
        values.last_mut().map(|(_, value)| act(value))
    }

    /// Calls `act` with each value, under the lock.
    pub fn for_each(&self, mut act: impl FnMut(&mut T)) {
        self.lock().iter_mut().for_each(|(_, value)| act(value));
    }

    /// A copy of each value.
    pub fn all(&self) -> Vec<T>
    where
        T: Clone,
    {
        self.lock().iter().map(|(_, value)| value.clone()).collect()
    }

    /// Removes all values.
    pub fn take(&self) -> Vec<T> {
        self.lock().drain(..).map(|(_, value)| value).collect()
    }
}

#[cfg(test)]
mod tests {
    use tokio::runtime::Builder;

    use super::*;

    #[test]
    fn a_runtime_beyond_the_limit_evicts_an_unused_value_or_gets_none() {
        let runtimes =
            [(); RUNTIMES_MAX + 1].map(|()| Builder::new_current_thread().build().expect("a runtime"));
        let values = PerRuntime::default();
        let get = |at: usize, unused: usize| {
            let create = |evicted: Option<usize>| at + 100 * evicted.unwrap_or(0);
            values.with(runtimes[at].handle().id(), |value| *value == unused, create, |value| *value)
        };
        (0..RUNTIMES_MAX).for_each(|at| assert_eq!(get(at, at), Some(at)));
        assert_eq!(get(RUNTIMES_MAX, usize::MAX), None);
        assert_eq!(get(RUNTIMES_MAX, 3), Some(RUNTIMES_MAX + 300));
        assert_eq!(get(RUNTIMES_MAX, 4), Some(RUNTIMES_MAX + 300), "it is kept");
        assert_eq!(values.take(), [0, 1, 2, 4, 5, 6, 7, 308]);
    }
}
