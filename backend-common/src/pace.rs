//! Timeouts on a slow link, where a call of several requests outlasts the timeout of one.
//!
//! A call starts with one deadline. While answers take less than [`SLOW`], that is all there is. After a slower answer, the
//! next request gets an [allowance](Pace::allowance) of its own, and the client's timeouts restart. Silence extends nothing.

#![allow(clippy::future_not_send)] // Send whenever their arguments are

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use leasehold_core::{BackendContext, BootTime};

/// Twenty faster answers fit into the default timeout, and no call needs more.
pub(crate) const SLOW: Duration = Duration::from_millis(100);
/// A request may take so many times as long as the one before it.
pub(crate) const SLACK: u32 = 4;
/// A call ends at most so many timeouts after its deadline, whatever is answered. That bounds retry loops, and a server that
/// drips its answer.
const TIMEOUTS_MAX: u32 = 16;

/// How fast one store answers, and the timeouts that follow from it.
#[derive(Debug)]
pub struct Pace {
    context: BackendContext,
    /// The timeout of one request.
    pub(crate) limit: Duration,
    /// What the last slow answer took. Zero on a fast link.
    took_ns: AtomicU64,
    /// When it arrived.
    heard_at_ns: AtomicU64,
    served_at_ns: AtomicU64,
}

impl Pace {
    /// For a store whose requests have the timeout `limit`.
    pub fn new(context: BackendContext, limit: Duration) -> Self {
        Pace {
            context,
            limit,
            took_ns: AtomicU64::new(0),
            heard_at_ns: AtomicU64::new(0),
            served_at_ns: AtomicU64::new(0),
        }
    }

    /// The context whose clock it uses.
    pub fn context(&self) -> &BackendContext {
        &self.context
    }

    /// The time for one round trip after a slow answer, at most the timeout. Zero on a fast link.
    pub fn allowance(&self) -> Duration {
        (Duration::from_nanos(self.took_ns.load(Ordering::Relaxed)) * SLACK).min(self.limit)
    }

    /// Reports that a pool's request has succeeded, however fast, so that the calls behind it keep waiting.
    pub fn served(&self, at: BootTime) {
        self.served_at_ns.fetch_max(at.as_nanos(), Ordering::Relaxed);
    }

    pub(crate) fn served_at(&self) -> BootTime {
        BootTime::from_nanos(self.served_at_ns.load(Ordering::Relaxed)).max(self.heard_at())
    }

    pub(crate) fn heard_at(&self) -> BootTime {
        BootTime::from_nanos(self.heard_at_ns.load(Ordering::Relaxed))
    }

    /// Reports that the store answered a request. A broken connection is no answer.
    pub fn answered(&self, sent_at: BootTime, now: BootTime) {
        if now.since(sent_at) >= SLOW {
            self.took_ns.store(now.as_nanos() - sent_at.as_nanos(), Ordering::Relaxed);
            self.heard_at_ns.fetch_max(now.as_nanos(), Ordering::Relaxed);
            self.context.restart_timeouts(now);
            return;
        }
        // A quick answer right after a slow one may have come from a buffer.
        let allowance = self.allowance();
        if !allowance.is_zero() && now >= self.heard_at() + allowance {
            self.took_ns.store(0, Ordering::Relaxed);
        }
    }

    /// The deadline of a request that is sent now, in a call with the deadline `give_up`.
    pub fn deadline(&self, give_up: BootTime) -> BootTime {
        let allowance = self.allowance();
        if allowance.is_zero() {
            return give_up;
        }
        let now = self.context.now();
        if now >= self.heard_at() + allowance {
            return give_up;
        }
        (now + allowance).clamp(give_up, give_up + self.limit * TIMEOUTS_MAX)
    }

    /// The output of `call`, or `None` after its [deadline](Pace::deadline). On a slow link, a driver may make several round
    /// trips in it. The caller reports the [answer](Pace::answered).
    pub async fn request<F: Future>(&self, give_up: BootTime, call: F) -> Option<F::Output> {
        let call = pin!(call);
        if self.allowance().is_zero() {
            return self.context.timeout_at(give_up, call).await;
        }
        self.watch(self.deadline(give_up), self.limit, call).await.map(|(output, _)| output)
    }

    /// The output of a login, or `None` after a timeout. `limit` covers its first round trip, and caps the allowance of each
    /// later one.
    pub async fn handshake<T, E>(
        &self,
        limit: Duration,
        login: impl Future<Output = Result<T, E>>,
    ) -> Option<Result<T, E>> {
        let login = pin!(login);
        let (output, sent_at) = self.watch(self.context.now() + limit, limit, login).await?;
        if output.is_ok() {
            self.answered(sent_at, self.context.now());
        }
        Some(output)
    }

    /// Waits for requests that have timeouts of their own and may run in another task: until `give_up`, and beyond it while
    /// slow answers keep arriving. These restart the caller's timeouts, which the other task cannot reach.
    pub async fn task<F: Future>(&self, give_up: BootTime, task: F) -> Option<F::Output> {
        let (mut task, mut end) = (pin!(task), self.deadline(give_up));
        loop {
            let output = self.context.timeout_at(end, task.as_mut()).await;
            let allowance = self.allowance();
            if allowance.is_zero() {
                return output;
            }
            self.context.restart_timeouts(self.heard_at());
            let next = (self.heard_at() + allowance).min(give_up + self.limit * TIMEOUTS_MAX);
            if output.is_some() || next <= end {
                return output;
            }
            end = next;
        }
    }

    /// As [`Pace::task`], without a deadline.
    pub async fn follow<F: Future>(&self, task: F) -> F::Output {
        let mut task = pin!(task);
        if let Some(output) = self.task(self.context.now() + self.limit, task.as_mut()).await {
            return output;
        }
        let output = task.await;
        self.context.restart_timeouts(self.heard_at());
        output
    }

    /// Runs a driver's future, which hides its round trips. It is woken when something arrives, so each wake-up that leaves it
    /// pending counts as an answer. So does a timer in it, or a slow name look-up: keep retry loops outside. Returns the output
    /// with the start of the last round trip.
    async fn watch<F: Future>(
        &self,
        give_up: BootTime,
        limit: Duration,
        mut call: Pin<&mut F>,
    ) -> Option<(F::Output, BootTime)> {
        let relay =
            Arc::new(Relay { is_woken: AtomicBool::new(false), to: Mutex::new(Waker::noop().clone()) });
        let waker = Waker::from(Arc::clone(&relay));
        let (mut sent_at, mut end) = (self.context.now(), give_up);
        let mut sleep = self.context.sleep_until(end);
        poll_fn(|cx| {
            relay.target().clone_from(cx.waker());
            let is_woken = relay.is_woken.swap(false, Ordering::AcqRel);
            if let Poll::Ready(output) = call.as_mut().poll(&mut Context::from_waker(&waker)) {
                return Poll::Ready(Some((output, sent_at)));
            }
            if is_woken {
                let now = self.context.now();
                let took = now.since(sent_at);
                if took >= SLOW {
                    self.answered(sent_at, now);
                    end = (now + limit.min(took * SLACK)).clamp(end, give_up + limit * TIMEOUTS_MAX);
                    sleep = self.context.sleep_until(end);
                }
                sent_at = now;
            }
            Pin::new(&mut sleep).poll(cx).map(|()| None)
        })
        .await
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
        let handshake = pace.handshake(LIMIT, login(answers, needed));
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
    fn silence_and_quick_answers_extend_nothing() {
        assert_eq!(log_in(7, 0, ms(1_500)), (false, LIMIT));
        assert_eq!(log_in(7, 6, STEP), (false, LIMIT));
    }

    #[test]
    fn a_server_that_drips_is_given_up() {
        assert_eq!(log_in(100, 100, ms(1_500)), (false, LIMIT * (TIMEOUTS_MAX + 1)));
    }

    #[test]
    fn a_slow_answer_moves_the_deadline_until_the_next_silence() {
        let (clock, _watchdog, pace) = start();
        let now = || pace.context().now();
        let (began, give_up) = (now(), now() + LIMIT);
        clock.advance(ms(1_500));
        assert_eq!(pace.deadline(give_up), give_up);
        pace.answered(began, now());
        assert_eq!(pace.deadline(give_up), now() + LIMIT);
        clock.advance(LIMIT);
        assert_eq!((pace.deadline(give_up), pace.allowance()), (give_up, LIMIT));
        pace.answered(now(), now());
        assert_eq!(pace.allowance(), Duration::ZERO);
    }

    #[test]
    fn a_task_is_awaited_while_it_gets_answers() {
        let (clock, _watchdog, pace) = start();
        let now = || pace.context().now();
        let mut waiting = pin!(pace.task(now() + LIMIT, std::future::pending::<()>()));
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
