//! What lies between processes and store: messages that take their time, and may get lost on either way.
//!
//! 1. A call is a message to the store, a change of the store at the moment when it arrives, and a message back.
//! 2. Each message draws its delay and its fate. A link may be cut for a while, and the store may stand still or
//!    be down.
//! 3. Everything that happens later waits in one queue, by true time and then by order: one seed, one run.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use leasehold_core::{BackendContext, BackendError, Effect, ErrorKind};
use tokio::sync::oneshot;

use crate::clock::TrueTime;
use crate::counts::Counts;
use crate::plan::{MS, Weather};

type Happening = Box<dyn FnOnce() + Send>;

/// The network of a run. Clones share it.
#[derive(Clone)]
pub(crate) struct Net(Arc<Mutex<Inner>>);

struct Inner {
    time: TrueTime,
    queue: BTreeMap<(u64, u64), Happening>,
    sequence: u64,
    requests: u64,
    rng: fastrand::Rng,
    weather: Weather,
    /// Until when the link of each process is cut.
    cut: Vec<u64>,
    /// What the link of each process adds to every message, also when nothing goes wrong.
    latency: Vec<u64>,
    /// Whether something has reached each process since its last turn.
    has_mail: Vec<bool>,
    /// When the last request of each process arrives.
    last_arrival: Vec<u64>,
    /// Until when the store does not run. Frozen, it takes messages and answers later; down, it loses them.
    store_stands: u64,
    store_is_down: bool,
    /// Until when a frozen store keeps requests. A later, shorter fault does not release them.
    requests_kept: u64,
}

/// Why a call has no answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum NoAnswer {
    /// The way to the store is provably closed: it never saw the call.
    Refused,
    /// Nobody knows.
    Broken,
}

impl Net {
    pub(crate) fn new(time: TrueTime, rng: fastrand::Rng, weather: Weather, processes: usize) -> Self {
        Net(Arc::new(Mutex::new(Inner {
            time,
            queue: BTreeMap::new(),
            sequence: 0,
            requests: 0,
            rng,
            weather,
            cut: vec![0; processes],
            latency: vec![0; processes],
            has_mail: vec![false; processes],
            last_arrival: vec![0; processes],
            store_stands: 0,
            store_is_down: false,
            requests_kept: 0,
        })))
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// How many requests all processes have sent.
    pub(crate) fn requests(&self) -> u64 {
        self.lock().requests
    }

    /// When something happens next.
    pub(crate) fn next(&self) -> u64 {
        self.lock().queue.first_key_value().map_or(u64::MAX, |((at, _), _)| *at)
    }

    /// Lets everything happen that is due.
    pub(crate) fn happen(&self) {
        loop {
            let happening = {
                let mut inner = self.lock();
                let now = inner.time.get();
                match inner.queue.first_entry() {
                    Some(entry) if entry.key().0 <= now => entry.remove(),
                    _ => return,
                }
            };
            happening();
        }
    }

    /// Nothing goes wrong any more.
    pub(crate) fn calm_down(&self) {
        let mut inner = self.lock();
        inner.weather = Weather::default();
        inner.cut.fill(0);
    }

    /// When the store runs again and has applied the requests that it kept.
    pub(crate) fn store_runs_from(&self) -> u64 {
        let inner = self.lock();
        inner.store_stands.max(inner.requests_kept)
    }

    /// Makes the link of a process slower, in each direction.
    pub(crate) fn set_latency(&self, process: usize, ns: u64) {
        self.lock().latency[process] = ns;
    }

    /// Whether something has reached the process since the last call.
    pub(crate) fn take_mail(&self, process: usize) -> bool {
        std::mem::take(&mut self.lock().has_mail[process])
    }

    /// Drops the messages in flight. They refer to the network, which would otherwise never be freed.
    pub(crate) fn clear(&self) {
        let queue = std::mem::take(&mut self.lock().queue);
        drop(queue);
    }

    /// Cuts the link of a process for a while.
    pub(crate) fn cut(&self, process: usize, for_ns: u64) {
        let mut inner = self.lock();
        let until = inner.time.get() + for_ns;
        inner.cut[process] = inner.cut[process].max(until);
    }

    /// The store does not run for a while; down, it also loses what is sent to it.
    pub(crate) fn stop_store(&self, for_ns: u64, down: bool) {
        let mut inner = self.lock();
        inner.store_stands = inner.time.get() + for_ns;
        inner.store_is_down = down;
    }

    /// Sends a notification to `process`. `wake` runs when it arrives, unless it gets lost.
    pub(crate) fn notify(&self, process: usize, wake: impl FnOnce() + Send + 'static) {
        let net = self.clone();
        drop(self.call(process, "notify", move || {
            wake();
            net.lock().has_mail[process] = true;
        }));
    }

    /// One call of `process`, with the errors that a backend reports.
    pub(crate) async fn ask<T: Send + 'static>(
        &self,
        process: usize,
        context: &BackendContext,
        timeout: Duration,
        op: &'static str,
        apply: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, BackendError> {
        self.lock().requests += 1;
        let answer = self.call(process, op, apply);
        let end = context.now() + timeout;
        let (kind, effect, message) = tokio::select! {
            biased;
            answer = answer => match answer {
                Ok(Ok(value)) => return Ok(value),
                // why: the call never left this machine.
                Ok(Err(NoAnswer::Refused)) => (ErrorKind::Unavailable, Effect::None, "connection refused"),
                Ok(Err(NoAnswer::Broken)) | Err(_) => {
                    (ErrorKind::Unavailable, Effect::Unknown, "the connection broke")
                }
            },
            () = context.sleep_until(end) => (ErrorKind::Timeout, Effect::Unknown, "no answer came"),
        };
        Err(BackendError::new(kind, effect, "sim", op, message))
    }

    /// Sends a call of `process` to the store. `apply` is done when it arrives; its answer comes back unless it
    /// gets lost: then the receiver waits for ever.
    fn call<T: Send + 'static>(
        &self,
        process: usize,
        op: &'static str,
        apply: impl FnOnce() -> T + Send + 'static,
    ) -> oneshot::Receiver<Result<T, NoAnswer>> {
        let (answer, receiver) = oneshot::channel();
        let mut inner = self.lock();
        let weather = inner.weather;
        if inner.rng.u32(..1_000) < weather.refused {
            Counts::add("request refused");
            let _ = answer.send(Err(NoAnswer::Refused));
            return receiver;
        }
        if inner.rng.u32(..1_000) < weather.request_lost {
            Counts::add_for("request lost", op);
            inner.keep(answer);
            return receiver;
        }
        let delay = inner.delay() + inner.latency[process];
        let at = inner.time.get() + delay;
        if at < std::mem::replace(&mut inner.last_arrival[process], at) {
            Counts::add("request overtook another");
        }
        let net = self.clone();
        inner.put(at, Box::new(move || net.arrive(process, op, apply, answer)));
        receiver
    }

    fn arrive<T: Send + 'static>(
        &self,
        process: usize,
        op: &'static str,
        apply: impl FnOnce() -> T + Send + 'static,
        answer: oneshot::Sender<Result<T, NoAnswer>>,
    ) {
        let mut inner = self.lock();
        let now = inner.time.get();
        if inner.cut[process] > now {
            Counts::add_for("request lost in a cut", op);
            return inner.keep(answer);
        }
        if inner.store_stands > now {
            if inner.store_is_down {
                Counts::add("request to a store that is down");
                // It had been sent: nobody knows.
                inner.has_mail[process] |= answer.send(Err(NoAnswer::Broken)).is_ok();
                return;
            }
            Counts::add("request to a frozen store");
            let (net, at) = (self.clone(), inner.store_stands);
            inner.requests_kept = inner.requests_kept.max(at);
            return inner.put(at, Box::new(move || net.arrive(process, op, apply, answer)));
        }
        drop(inner);
        let result = apply();
        let mut inner = self.lock();
        let weather = inner.weather;
        if inner.rng.u32(..1_000) < weather.reply_lost {
            Counts::add_for("reply lost", op);
            return inner.keep(answer);
        }
        if inner.rng.u32(..1_000) < weather.reply_broken {
            Counts::add_for("reply broken", op);
            inner.has_mail[process] |= answer.send(Err(NoAnswer::Broken)).is_ok();
            return;
        }
        let at = now + inner.delay() + inner.latency[process];
        let net = self.clone();
        let deliver = move || {
            let inner = net.lock();
            let cut = inner.cut[process] > inner.time.get();
            drop(inner);
            if cut {
                Counts::add_for("reply lost in a cut", op);
                net.lock().keep(answer);
            } else {
                // Whoever asked may have gone away.
                let is_awaited = answer.send(Ok(result)).is_ok();
                net.lock().has_mail[process] |= is_awaited;
            }
        };
        inner.put(at, Box::new(deliver));
    }
}

impl Inner {
    fn put(&mut self, at: u64, happening: Happening) {
        self.sequence += 1;
        self.queue.insert((at, self.sequence), happening);
    }

    /// How long one way takes: mostly a part of a millisecond, sometimes much longer than the one before, so that
    /// messages overtake each other.
    fn delay(&mut self) -> u64 {
        if self.rng.u32(..1_000) < self.weather.slow {
            Counts::add("slow message");
            return self.rng.u64(..self.weather.slow_max.max(1));
        }
        MS / 10 + self.rng.u64(..MS)
    }

    /// A reply that never comes is not the end of a connection: the sender lives on until the run ends.
    fn keep<T: Send + 'static>(&mut self, answer: oneshot::Sender<Result<T, NoAnswer>>) {
        self.put(u64::MAX, Box::new(move || drop(answer)));
    }
}
