//! When a call to a store ends. These rules hold for every network store.
//!
//! 1. **A limit that the user gave is an upper bound.** The client enforces it around the call, whatever happens here. A wait
//!    may end one attempt late, and 1 s later still if it is joining the queue.
//! 2. **Otherwise a [request](Call::request) fails after one timeout of silence.** Each answer restarts the client's timeout too,
//!    and so does each round trip of a login that the call needs. The cap is [`TIMEOUTS_MAX`], and an attempt's TTL. A scan
//!    starts a call for each page, and a record store for each request.
//! 3. **A call [queues](Call::queue) for less than the client's timeout.** It then fails as overloaded, and has sent nothing.
//!    A call that gets a turn has a whole timeout for its request, and its later requests go ahead of younger calls. So do all
//!    calls of an attempt that the client has admitted. Both queue for as long as the store answers.
//! 4. **Renewals go first, then releases and records, then the rest** ([`Priority`]). Renewals have connections of their own, and queue for
//!    as long as the store answers.

#![allow(clippy::future_not_send)] // Send whenever their arguments are

use std::fmt;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use leasehold_core::{BackendContext, BackendError, BootTime, ErrorKind, LeaseClient};

use crate::pace::{Pace, SLOW};
use crate::turns::Priority;
use crate::{Does, Errors};

/// A call ends at most so many timeouts after its deadline, whatever is answered. That bounds retry loops, and a server that
/// drips its answer.
pub const TIMEOUTS_MAX: u32 = 16;
/// How often a call passes on the answers to its [task](Call::task). An exit waits only for a clean-up that reports some.
const REPORT_EVERY: Duration = Duration::from_millis(250);

/// One call: its operation, its deadline, and the ways to wait within it.
#[derive(Clone, Copy, Debug)]
pub struct Call<'a> {
    pace: &'a Pace,
    /// The operation that its errors name.
    op: &'static str,
    priority: Priority,
    /// The deadline if nothing is answered.
    give_up: BootTime,
    /// The timeout of a request.
    limit: Duration,
    /// For how long the store may be silent. It is less than that timeout in a step that must leave time for others.
    silence: Duration,
    /// The end, whatever is answered.
    latest: BootTime,
}

/// Why a call has ended without an answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expired {
    /// The store was silent for this long.
    TimedOut(Duration),
    /// The watchdog has stopped, which ends every sleep.
    Stopped,
}

/// Why a call got no turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unserved {
    /// Earlier calls kept the connections busy.
    Overloaded,
    /// The store did not answer the earlier calls.
    Silent,
    /// As [`Expired::Stopped`].
    Stopped,
}

impl<'a> Call<'a> {
    /// A call that begins now, with the store's timeout.
    pub fn new(pace: &'a Pace) -> Self {
        Self::within(pace, pace.limit)
    }

    /// A call that begins now, with another timeout.
    pub fn within(pace: &'a Pace, limit: Duration) -> Self {
        let give_up = pace.context().now() + limit;
        Call {
            pace,
            op: "connect",
            priority: Priority::New,
            give_up,
            limit,
            silence: limit,
            latest: give_up + limit.saturating_mul(TIMEOUTS_MAX),
        }
    }

    /// A call that began with the deadline `give_up`.
    pub fn until(pace: &'a Pace, give_up: BootTime) -> Self {
        let latest = give_up + pace.limit.saturating_mul(TIMEOUTS_MAX);
        let silence = pace.limit.min(give_up.since(pace.context().now()));
        Call { pace, op: "connect", priority: Priority::New, give_up, limit: pace.limit, silence, latest }
    }

    /// This call, with more time for a step that was not its own.
    #[must_use]
    pub fn later_by(self, time: Duration) -> Self {
        Call { give_up: self.give_up + time, latest: self.latest + time, ..self }
    }

    /// This call, as part of the operation `op`. Without it, the operation is `connect`.
    #[must_use]
    pub fn named(self, op: &'static str) -> Self {
        Call { op, ..self }
    }

    /// The operation that its errors name.
    pub fn op(self) -> &'static str {
        self.op
    }

    /// This call, as a release.
    #[must_use]
    pub fn releasing(self) -> Self {
        Call { priority: Priority::Release, ..self }
    }

    /// This call, after it has had an answer.
    #[must_use]
    pub fn continued(self) -> Self {
        if self.priority() == Priority::New { Call { priority: Priority::Continued, ..self } } else { self }
    }

    /// The priority of its next request, in a pool that is not for renewals.
    pub fn priority(self) -> Priority {
        if self.priority == Priority::New { Priority::of_new_call() } else { self.priority }
    }

    /// The deadline that it began with. Another task continues the call from it, with [`Call::until`].
    pub fn first_deadline(self) -> BootTime {
        self.give_up
    }

    /// Its place among the calls that wait for a connection: its start, or that of its attempt.
    pub fn began(self) -> BootTime {
        (self.give_up - self.limit).min(self.context().attempt_began())
    }

    /// The context whose clock it uses.
    pub fn context(self) -> &'a BackendContext {
        self.pace.context()
    }

    /// Whether it is too late for another request.
    pub fn is_over(self) -> bool {
        self.now() >= self.deadline()
    }

    /// This call, which nothing extends beyond `latest`.
    #[must_use]
    pub fn at_most(self, latest: BootTime) -> Self {
        Call { give_up: self.give_up.min(latest), latest: self.latest.min(latest), ..self }
    }

    /// The deadline of a request that is sent now.
    pub fn deadline(self) -> BootTime {
        (self.pace.heard_at() + self.silence.max(self.pace.allowance())).clamp(self.give_up, self.latest)
    }

    /// Sends a request, in which a driver may make several round trips. `is_answer` tells the store's answers from broken
    /// connections.
    ///
    /// # Errors
    /// The [deadline](Call::deadline) has passed.
    pub async fn request<F: Future>(
        self,
        request: Pin<&mut F>,
        is_answer: impl FnOnce(&F::Output) -> bool,
    ) -> Result<F::Output, Expired> {
        let (sent_at, end) = (self.now(), self.deadline());
        let (output, _) = self.watch(end, request).await.ok_or_else(|| self.expired(sent_at, end))?;
        if is_answer(&output) {
            self.pace.answered(sent_at, self.now());
        }
        Ok(output)
    }

    /// The output of a login, or `None` after a timeout. The timeout covers its first round trip, and caps each later one.
    pub async fn handshake<T, E>(self, login: impl Future<Output = Result<T, E>>) -> Option<Result<T, E>> {
        let login = pin!(login);
        let (output, sent_at) = self.watch(self.give_up, login).await?;
        if output.is_ok() {
            self.pace.answered(sent_at, self.now());
        }
        Some(output)
    }

    /// Waits behind other calls. Their answers only show that the store is not silent.
    ///
    /// # Errors
    /// Why `turn` has not completed.
    pub async fn queue<F: Future>(self, priority: Priority, turn: F) -> Result<F::Output, Unserved> {
        let (context, began, give_up, mut turn) =
            (self.pace.context(), self.now(), self.deadline(), pin!(turn));
        let silent_at = || give_up.max(self.pace.served_at() + self.limit);
        let overloaded_at = || match priority {
            Priority::Renewal | Priority::Continued => BootTime::MAX,
            Priority::Release | Priority::New => self.queue_deadline(began),
        };
        let mut waiting = poll_fn(|cx| {
            if matches!(priority, Priority::Renewal | Priority::Continued) {
                context.restart_timeouts(self.pace.served_at());
            }
            turn.as_mut().poll(cx)
        });
        loop {
            let end = silent_at().min(overloaded_at());
            if let Some(turn) = context.timeout_at(end, &mut waiting).await {
                return Ok(turn);
            }
            match self.now() {
                now if now < end => return Err(Unserved::Stopped),
                now if now >= silent_at() => return Err(Unserved::Silent),
                now if now >= overloaded_at() => return Err(Unserved::Overloaded),
                _ => {}
            }
        }
    }

    /// Until when a call that has queued since `began` may go on doing so.
    pub fn queue_deadline(self, began: BootTime) -> BootTime {
        self.pace.context().queue_deadline().unwrap_or(began + self.limit.max(LeaseClient::OPERATION_TIMEOUT))
    }

    /// Waits for a login or a request that another task makes for this call, also beyond the deadline while the link is slow.
    /// That task must have timeouts of its own, and must not queue: its answers cannot be told from those of other calls.
    ///
    /// # Errors
    /// The store has fallen silent, or the cap is reached.
    pub async fn task<F: Future>(self, task: F) -> Result<F::Output, Expired> {
        let (context, began, mut task, mut end) =
            (self.pace.context(), self.now(), pin!(task), self.deadline());
        loop {
            let wake = if self.pace.is_slow() { end.min(self.now() + REPORT_EVERY) } else { end };
            let (output, mut next) = (context.timeout_at(wake, task.as_mut()).await, end);
            if self.pace.is_slow() {
                // The other task cannot reach the client's timeout.
                context.restart_timeouts(self.pace.heard_at());
                next = self.deadline();
            }
            if output.is_none() && (wake..end).contains(&self.now()) {
                continue;
            }
            if output.is_some() || next <= end {
                return output.ok_or_else(|| self.expired(began, end));
            }
            end = next;
        }
    }

    /// As [`Call::task`], but only the task's own timeouts end it.
    pub async fn follow<F: Future>(self, task: F) -> F::Output {
        let mut task = pin!(task);
        if let Ok(output) = self.task(task.as_mut()).await {
            return output;
        }
        let output = task.await;
        self.pace.context().restart_timeouts(self.pace.heard_at());
        output
    }

    fn now(self) -> BootTime {
        self.pace.context().now()
    }

    fn expired(self, began: BootTime, end: BootTime) -> Expired {
        if self.now() < end { Expired::Stopped } else { Expired::TimedOut(end.since(began)) }
    }

    /// Runs a driver's future, which hides its round trips. It is woken when something arrives, so each wake-up that leaves it
    /// pending counts as an answer, unless it is so quick that it may be a local one. So does a timer in it, or a slow name
    /// look-up: keep retry loops outside. Returns the output with the start of the last round trip.
    async fn watch<F: Future>(
        self,
        mut end: BootTime,
        mut call: Pin<&mut F>,
    ) -> Option<(F::Output, BootTime)> {
        let relay =
            Arc::new(Relay { is_woken: AtomicBool::new(false), to: Mutex::new(Waker::noop().clone()) });
        let waker = Waker::from(Arc::clone(&relay));
        let (context, mut sent_at) = (self.pace.context(), self.now());
        let mut sleep = context.sleep_until(end);
        poll_fn(|cx| {
            relay.target().clone_from(cx.waker());
            let is_woken = relay.is_woken.swap(false, Ordering::AcqRel);
            if let Poll::Ready(output) = call.as_mut().poll(&mut Context::from_waker(&waker)) {
                return Poll::Ready(Some((output, sent_at)));
            }
            if is_woken {
                let now = context.now();
                if now.since(sent_at) >= SLOW {
                    self.pace.answered(sent_at, now);
                    end = (now + self.limit).clamp(end, self.latest);
                    sleep = context.sleep_until(end);
                }
                sent_at = now;
            }
            Pin::new(&mut sleep).poll(cx).map(|()| None)
        })
        .await
    }
}

impl Expired {
    /// The error of the operation `op`.
    pub fn error(self, errors: Errors, op: &'static str, does: Does) -> BackendError {
        match self {
            Expired::TimedOut(after) => errors.timed_out(op, does, after),
            Expired::Stopped => errors.stopped(op, does),
        }
    }
}

impl Unserved {
    /// The kind of its error.
    pub fn kind(self) -> ErrorKind {
        match self {
            Unserved::Overloaded => ErrorKind::Unavailable,
            Unserved::Silent => ErrorKind::Timeout,
            Unserved::Stopped => ErrorKind::Closed,
        }
    }

    /// The error of the operation `op`, which has no effect.
    pub fn error(self, errors: Errors, op: &'static str) -> BackendError {
        let error = errors.refused(op, self.kind(), self.to_string());
        if matches!(self, Unserved::Overloaded) { error.with_overload() } else { error }
    }
}

/// An earlier request of the same call may have changed the store, so only the error's effect says whether anything was sent.
impl fmt::Display for Unserved {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Unserved::Overloaded => {
                "the client is overloaded: earlier calls kept its connections busy. Make fewer calls at a time, or check \
                 why the store is slow"
            }
            Unserved::Silent => "the store did not answer earlier requests in time, which kept all connections busy",
            Unserved::Stopped => "the backend's watchdog has stopped",
        })
    }
}

/// Tells the wake-ups of one future from those of its task.
struct Relay {
    is_woken: AtomicBool,
    to: Mutex<Waker>,
}

impl Relay {
    fn target(&self) -> MutexGuard<'_, Waker> {
        self.to.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Wake for Relay {
    fn wake(self: Arc<Self>) {
        self.is_woken.store(true, Ordering::Release);
        let target = self.target().clone();
        target.wake();
    }
}

#[cfg(test)]
mod tests {
    use leasehold_core::{ManualClock, Watchdog};
    use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

    use super::*;

    const LIMIT: Duration = Duration::from_secs(2);
    const STEP: Duration = Duration::from_millis(50);

    fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    fn start() -> (ManualClock, Watchdog, Pace) {
        let clock = ManualClock::new();
        let watchdog = Watchdog::with_clock(Arc::new(clock.clone())).expect("threads");
        let pace = Pace::new(watchdog.context(), LIMIT);
        (clock, watchdog, pace)
    }

    /// Runs a login of `needed` round trips within a client's timeout of 5 s, against a server that answers `given` of them
    /// after `delay` each. Returns whether it succeeded, and when it ended.
    fn log_in(needed: u32, given: u32, delay: Duration) -> (bool, Duration) {
        async fn login(mut answers: UnboundedReceiver<()>, needed: u32) -> Result<(), ()> {
            for _ in 0..needed {
                answers.recv().await.ok_or(())?;
            }
            Ok(())
        }
        let (clock, _watchdog, pace) = start();
        let (server, answers) = unbounded_channel();
        let handshake = Call::new(&pace).handshake(login(answers, needed));
        let mut call = pin!(pace.context().request_timeout(ms(5_000), handshake));
        let (mut elapsed, mut sent) = (Duration::ZERO, 0);
        loop {
            if let Poll::Ready(output) = call.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
                return (output == Some(Some(Ok(()))), elapsed);
            }
            clock.advance(STEP);
            elapsed += STEP;
            if sent < given && elapsed == delay * (sent + 1) {
                server.send(()).expect("it waits");
                sent += 1;
            }
        }
    }

    #[test]
    fn each_round_trip_of_a_login_has_the_timeout() {
        assert_eq!(log_in(7, 7, ms(1_500)), (true, ms(10_500)));
        assert_eq!(log_in(7, 2, ms(1_500)), (false, ms(3_000) + LIMIT));
    }

    #[test]
    fn silence_and_quick_wake_ups_extend_nothing() {
        assert_eq!(log_in(7, 0, ms(1_500)), (false, LIMIT));
        assert_eq!(log_in(7, 6, STEP), (false, LIMIT));
    }

    #[test]
    fn a_server_that_drips_is_given_up() {
        assert_eq!(log_in(100, 100, ms(1_500)), (false, LIMIT * (TIMEOUTS_MAX + 1)));
    }

    #[test]
    fn a_request_ends_one_timeout_after_the_last_answer() {
        let (clock, _watchdog, pace) = start();
        let (now, call) = (|| pace.context().now(), Call::new(&pace));
        for took in [STEP, ms(1_500), STEP] {
            let (sent_at, deadline) = (now(), now() + LIMIT);
            clock.advance(took);
            assert_eq!(call.deadline(), deadline);
            pace.answered(sent_at, now());
        }
        clock.advance(LIMIT);
        assert!(call.is_over());
    }

    #[test]
    fn a_short_step_stays_short_unless_the_link_is_slow() {
        let (clock, _watchdog, pace) = start();
        let now = || pace.context().now();
        for (took, silence) in [(STEP, ms(500)), (SLOW, LIMIT)] {
            let step = Call::until(&pace, now() + ms(500));
            clock.advance(took);
            pace.answered(now() - took, now());
            assert_eq!(step.deadline(), now() + silence);
        }
    }

    #[test]
    fn a_link_stays_slow_until_it_has_quick_answers() {
        let (clock, _watchdog, pace) = start();
        let now = || pace.context().now();
        for (idle, took, is_slow) in
            [(STEP, STEP, false), (STEP, SLOW, true), (STEP, STEP, true), (LIMIT, STEP, false)]
        {
            clock.advance(idle + took);
            pace.answered(now() - took, now());
            assert_eq!(pace.is_slow(), is_slow);
        }
    }

    #[test]
    fn the_answers_of_a_task_are_reported_before_its_timeout() {
        let (clock, _watchdog, pace) = start();
        let (now, reported) = (|| pace.context().now(), Mutex::new(BootTime::ZERO));
        let answer = || {
            let sent_at = now();
            clock.advance(ms(700));
            pace.answered(sent_at, now());
        };
        answer();
        let task = Call::new(&pace).task(std::future::pending::<()>());
        let mut waiting =
            pin!(pace.context().relay_restarts(task, |at| *reported.lock().expect("no panic") = at));
        let mut poll = || waiting.as_mut().poll(&mut Context::from_waker(Waker::noop()));
        assert!(poll().is_pending());
        answer();
        assert!(poll().is_pending());
        assert_eq!(*reported.lock().expect("no panic"), now());
    }

    #[test]
    fn a_task_is_awaited_while_it_gets_answers() {
        let (clock, _watchdog, pace) = start();
        let now = || pace.context().now();
        let mut waiting = pin!(Call::new(&pace).task(std::future::pending::<()>()));
        let mut is_over = || waiting.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_ready();
        for _ in 0..4 {
            assert!(!is_over());
            let sent_at = now();
            clock.advance(ms(1_500));
            pace.answered(sent_at, now());
        }
        assert!(!is_over());
        clock.advance(LIMIT);
        assert!(is_over());
    }
}
