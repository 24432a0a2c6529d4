//! A job that is driven by its caller, and by the I/O runtime as soon as somebody else waits for its end.
//!
//! `futures_util`'s `Shared` would do, but it wakes the very task that has just driven it to its end, which costs the
//! caller an idle turn of its runtime in every call.
//!
//! What can go wrong, and where it is handled:
//! * Polling the job, or dropping a waker, runs code that makes another call: both happen outside of the lock. A job that
//!   is wanted while it is polled is handed on after the poll.

use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::runtime::Handle;

/// A job that its caller drives, until somebody takes it over.
pub(crate) struct Driven(Mutex<Drive>);

#[derive(Default)]
struct Drive {
    /// None while it is polled, when it has ended, and when it was taken over.
    job: Option<BoxFuture<'static, ()>>,
    /// The caller, who is told of a take-over.
    caller: Option<Waker>,
    /// Whether the caller polls it. Stays so when it has ended.
    is_polled: bool,
    /// Where the job goes after the poll that is under way: somebody else wants the connection.
    goes_to: Option<Handle>,
}

impl Driven {
    pub(crate) fn new(job: BoxFuture<'static, ()>) -> Arc<Self> {
        Arc::new(Driven(Mutex::new(Drive { job: Some(job), ..Drive::default() })))
    }

    /// One poll by the caller. Ready when there is nothing to drive any more.
    pub(crate) fn drive(&self, cx: &mut Context<'_>) -> Poll<()> {
        let (mut job, caller) = {
            let mut drive = self.0.lock();
            let Some(job) = drive.job.take() else { return Poll::Ready(()) };
            drive.is_polled = true;
            (job, drive.caller.take())
        };
        if job.as_mut().poll(cx).is_ready() {
            return Poll::Ready(());
        }
        let caller = caller.filter(|caller| caller.will_wake(cx.waker()));
        let caller = caller.unwrap_or_else(|| cx.waker().clone());
        let mut drive = self.0.lock();
        drive.is_polled = false;
        let Some(io) = drive.goes_to.take() else {
            (drive.job, drive.caller) = (Some(job), Some(caller));
            return Poll::Pending;
        };
        drop(drive);
        io.spawn(job);
        Poll::Ready(())
    }

    /// The job, for another driver. Its first poll there takes over all wake-ups. None when it has ended, and while it is
    /// polled: then its caller hands it to `io`.
    pub(crate) fn take_over(&self, io: &Handle) -> Option<BoxFuture<'static, ()>> {
        let (job, caller) = {
            let mut drive = self.0.lock();
            if drive.is_polled {
                drive.goes_to = Some(io.clone());
            }
            (drive.job.take(), drive.caller.take())
        };
        // Outside the lock: a waker may run any code.
        if let (Some(_), Some(caller)) = (&job, caller) {
            caller.wake();
        }
        job
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Weak;

    use futures_util::FutureExt;

    use super::*;

    /// Takes a job over when it is dropped, as a call does.
    struct Wants(Weak<Driven>, Handle);

    #[expect(clippy::manual_noop_waker, reason = "the test is about its drop")]
    impl std::task::Wake for Wants {
        fn wake(self: Arc<Self>) {}
    }

    impl Drop for Wants {
        fn drop(&mut self) {
            let job = self.0.upgrade().and_then(|driven| driven.take_over(&self.1));
            assert!(job.is_none(), "it is being polled");
        }
    }

    /// The last clone of a waker goes when the next one takes its place.
    #[test]
    fn a_waker_that_wants_the_connection_gets_the_job_handed_on() {
        let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
        let (done, told) = tokio::sync::oneshot::channel::<()>();
        let (go, went) = tokio::sync::oneshot::channel::<()>();
        let driven = Driven::new(went.map(|_| done.send(()).unwrap_or_default()).boxed());
        let wants = Arc::new(Wants(Arc::downgrade(&driven), runtime.handle().clone()));
        let polled = |waker: &Waker| driven.drive(&mut Context::from_waker(waker));
        assert!(polled(&wants.into()).is_pending());
        assert!(polled(Waker::noop()).is_ready(), "another one drives it now");
        go.send(()).expect("it is driven");
        runtime.block_on(told).expect("driven to its end");
    }
}
