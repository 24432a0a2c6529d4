//! What a backend knows about the call that is being polled: its attempt, its timeout, and its last answer.
//!
//! The traits of a backend have no parameter for that, and wrappers would have to pass one on. So it is kept in a thread-local
//! while the call's future is polled. A spawned task does not inherit it.

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::{Context, Poll};

use crate::BootTime;
use crate::kit::request_timeout::RequestTimeout;

/// What a request waits for a connection for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Priority {
    /// It waits for as long as the store answers.
    Renewal,
    /// It goes ahead of other calls.
    Release,
    /// Its call has had an answer, or its attempt was admitted. A refusal would waste that.
    Continued,
    /// Any other request.
    New,
}

impl Priority {
    /// For a call that is neither a renewal nor a release: that of its attempt.
    pub fn of_new_call() -> Self {
        CURRENT.get().attempt().priority
    }
}

/// What the calls of one attempt share.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct AttemptContext {
    /// Their place among the calls that wait for a connection.
    pub(crate) began: BootTime,
    /// No timeout ends later.
    pub(crate) deadline: BootTime,
    pub(crate) priority: Priority,
}

impl AttemptContext {
    /// Each call stands alone.
    pub(crate) const NONE: Self =
        AttemptContext { began: BootTime::MAX, deadline: BootTime::MAX, priority: Priority::New };
    /// The record of finished work counts as part of the release.
    pub(crate) const RECORD: Self = AttemptContext { priority: Priority::Release, ..Self::NONE };

    /// Polls `future` as part of this attempt, unless an outer one is under way. It is `NONE` after [`end_attempt`].
    pub(crate) fn poll<F: Future>(&mut self, future: Pin<&mut F>, cx: &mut Context<'_>) -> Poll<F::Output> {
        let current = CURRENT.get();
        if current.attempt.is_some() {
            return future.poll(cx);
        }
        let (polled, after) = within(CallContext { attempt: Some(*self), ..current }, || future.poll(cx));
        *self = after.attempt();
        polled
    }
}

#[derive(Clone, Copy)]
pub(super) struct CallContext {
    attempt: Option<AttemptContext>,
    /// The innermost one.
    pub(super) timeout: Option<RequestTimeout>,
    /// The latest report during this poll.
    pub(super) heard_at: BootTime,
}

thread_local! {
    static CURRENT: Cell<CallContext> =
        const { Cell::new(CallContext { attempt: None, timeout: None, heard_at: BootTime::ZERO }) };
}

impl CallContext {
    pub(super) fn current() -> Self {
        CURRENT.get()
    }

    pub(super) fn attempt(self) -> AttemptContext {
        self.attempt.unwrap_or(AttemptContext::NONE)
    }
}

/// Restores the outer context, also after a backend's panic. What has happened meanwhile applies to it too.
struct Outer(CallContext);

impl Drop for Outer {
    fn drop(&mut self) {
        let (outer, inner) = (self.0, CURRENT.get());
        let (attempt, heard_at) = (outer.attempt.and(inner.attempt), outer.heard_at.max(inner.heard_at));
        CURRENT.set(CallContext { attempt, heard_at, ..outer });
    }
}

/// Calls `poll` in `context`, and returns what that has become.
pub(super) fn within<T>(context: CallContext, poll: impl FnOnce() -> T) -> (T, CallContext) {
    let _outer = Outer(CURRENT.replace(context));
    (poll(), CURRENT.get())
}

/// Makes the enclosing timeouts count from `at`, unless they started later.
pub(crate) fn restart_at(at: BootTime) {
    let current = CURRENT.get();
    CURRENT.set(CallContext { heard_at: current.heard_at.max(at), ..current });
}

/// Ends the enclosing attempt, before a wait for another client. That takes neither the attempt's time nor its admission.
pub(crate) fn end_attempt() {
    let current = CURRENT.get();
    CURRENT.set(CallContext { attempt: current.attempt.map(|_| AttemptContext::NONE), ..current });
}

/// The output of `call`, whose reports also go to `relay`.
#[allow(clippy::future_not_send)] // Send whenever its arguments are
pub(crate) async fn relayed<F: Future>(call: F, relay: impl Fn(BootTime)) -> F::Output {
    let mut call = pin!(call);
    poll_fn(|cx| {
        let context = CallContext { heard_at: BootTime::ZERO, ..CURRENT.get() };
        let (polled, after) = within(context, || call.as_mut().poll(cx));
        if after.heard_at > BootTime::ZERO {
            relay(after.heard_at);
        }
        polled
    })
    .await
}
