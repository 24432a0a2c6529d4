//! A panic of work under leases that the call owns.
//!
//! Unwinding only starts a release in the background, and a process that ends with the panic would leave the name taken. So
//! such a call catches the panic, waits for the release, and then resumes the panic. Its caller sees no state that the panic
//! would have hidden, so the work need not be unwind safe.

use std::any::Any;
use std::panic::{AssertUnwindSafe, resume_unwind};

use futures_util::FutureExt;
use futures_util::future::{CatchUnwind, join_all};

use crate::Lease;

pub(crate) type Panic = Box<dyn Any + Send>;

/// Returns a panic of `work` as its output, which belongs in [`release_and_resume`].
pub(crate) fn catch<F: Future>(work: F) -> CatchUnwind<AssertUnwindSafe<F>> {
    AssertUnwindSafe(work).catch_unwind()
}

/// Releases `leases`, whose lock delay applies, and resumes `panic`.
pub(crate) async fn release_and_resume(leases: Vec<Lease>, panic: Panic) -> ! {
    for lease in &leases {
        lease.cell.mark_interrupted();
        lease.cell.cancel();
    }
    // A release that fails continues in the background.
    join_all(leases.into_iter().map(Lease::release_grant)).await;
    resume_unwind(panic)
}

impl Lease {
    /// Releases this lease after a panic of its work, and resumes the panic.
    pub async fn release_and_resume(self, panic: Panic) -> ! {
        release_and_resume(vec![self], panic).await
    }
}
