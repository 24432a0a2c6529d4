//! The lease that `/leader` reports on.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use leasehold::Lease;

/// Lends the current lease to the listener, which checks it at each request. A stored answer could outlive the deadline.
#[derive(Clone, Debug, Default)]
pub(crate) struct Leadership(Arc<Mutex<Weak<Lease>>>);

impl Leadership {
    pub(crate) fn begin(&self, lease: Lease) -> Arc<Lease> {
        let lease = Arc::new(lease);
        *self.current() = Arc::downgrade(&lease);
        lease
    }

    /// Takes back the lease that [`Leadership::begin`] returned.
    pub(crate) fn end(&self, lease: Arc<Lease>) -> Lease {
        let _current = self.current();
        Arc::into_inner(lease).expect("the listener holds the lease only under the lock")
    }

    pub(super) fn is_leader(&self) -> bool {
        let current = self.current();
        current.upgrade().is_some_and(|lease| lease.check().is_ok())
    }

    fn current(&self) -> MutexGuard<'_, Weak<Lease>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
