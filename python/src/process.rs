//! Values that must not cross a fork.

use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::failure::{Failure, Fallible};

/// A value that only the process that made it can use. A child leaks it, because its destructor could take a lock that a
/// vanished thread holds.
pub(crate) struct Own<T> {
    value: Option<T>,
    forks: u64,
}

impl<T> Own<T> {
    pub(crate) fn new(value: T) -> Self {
        Own { value: Some(value), forks: leasehold::fork_count() }
    }

    pub(crate) fn is_inherited(&self) -> bool {
        self.forks != leasehold::fork_count()
    }

    pub(crate) fn get(&self) -> Fallible<&T> {
        let message = "this began before a fork and belongs to the parent: lock again in this process";
        self.value.as_ref().filter(|_| !self.is_inherited()).ok_or_else(|| Failure::Lost(message.into()))
    }
}

impl<T> Drop for Own<T> {
    fn drop(&mut self) {
        if self.is_inherited() {
            std::mem::forget(self.value.take());
        }
    }
}

pub(crate) fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
