//! The tasks of a process: each makes a few random calls of the public API, and records what it is told.

use std::future::poll_fn;
use std::ops::Range;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use fastrand::Rng;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use leasehold_core::{
    AcquireError, BackendContext, BootTime, Contention, Error, HolderInfo, Lease, LeaseClient, LeaseName,
    Leases, Lock, Settings, Stale, Token, TryAcquire, Wait,
};

use super::history::{Api, End, Hold, Kind, NEVER, Period, Recorder, Request};
use super::plan::{Host, Modes, OVERRIDE_MAX, Workload, pick};
use crate::clock::MachineClock;
use crate::counts::Counts;
use crate::process::Process;

/// Starts the tasks of one phase.
pub(super) fn spawn_tasks(
    process: &mut Process,
    number: usize,
    has_crashed: bool,
    workload: &Arc<Workload>,
    recorder: &Recorder,
) {
    for _ in 0..workload.hosts[number].tasks {
        let task = Task::new(process, number, workload, recorder);
        process.spawn(task.run(Rng::new(), has_crashed));
    }
    if let Some(collector) = workload.collector.filter(|it| it.process == number) {
        let rng = Rng::with_seed(collector.seed ^ recorder.now());
        let (client, context) = (process.client.clone(), process.context.clone());
        process.spawn(collect(client, context, workload.pace, rng));
    }
}

/// One request that waits until it is served, after a pause.
#[derive(Clone, Copy)]
pub(super) struct Step {
    pub(super) pause: u64,
    pub(super) kind: Kind,
    pub(super) limit: u32,
    pub(super) permits: u32,
    pub(super) work: u64,
}

/// Starts a task that makes the given requests, for a name that the random tasks do not use.
pub(super) fn spawn_steps(
    process: &mut Process,
    number: usize,
    workload: &Arc<Workload>,
    recorder: &Recorder,
    steps: impl Iterator<Item = Step> + Send + 'static,
) {
    let task = Task::new(process, number, workload, recorder);
    process.spawn(async move {
        for Step { pause, kind, limit, permits, work } in steps {
            task.context.sleep(Duration::from_nanos(pause)).await;
            let (names, ttl, drawn) = (vec!["busy"], task.workload.ttls[0], task.draw(kind, &mut Rng::new()));
            let request = Request { names, ttl, wait: NEVER, limit, permits, reads_too: false, ..drawn };
            task.complete(request, Duration::from_nanos(work)).await;
        }
    });
}

/// Collects garbage for about as long as the other tasks run.
async fn collect(client: LeaseClient, context: BackendContext, pace: u64, mut rng: Rng) {
    for _ in 0..6 {
        context.sleep(Duration::from_nanos(rng.u64(..pace * 2))).await;
        if let Err(error) = client.collect_garbage().await {
            assert!(error.is_outage(), "garbage collection failed: {error}");
            Counts::add("collection failed");
        }
    }
}

struct Task {
    process: usize,
    client: LeaseClient,
    context: BackendContext,
    clock: Arc<MachineClock>,
    workload: Arc<Workload>,
    recorder: Recorder,
}

impl Task {
    fn new(process: &Process, number: usize, workload: &Arc<Workload>, recorder: &Recorder) -> Arc<Self> {
        Arc::new(Task {
            process: number,
            client: process.client.clone(),
            context: process.context.clone(),
            clock: Arc::clone(&process.clock),
            workload: Arc::clone(workload),
            recorder: recorder.clone(),
        })
    }

    async fn run(self: Arc<Self>, mut rng: Rng, has_crashed: bool) {
        let Workload { pace, cancels, limits, .. } = *self.workload;
        let Host { rounds, pause, work, kinds, .. } = self.workload.hosts[self.process];
        if has_crashed && kinds.contains(&Kind::SetLimit) {
            self.reset_limit(&mut rng).await;
        }
        for _ in 0..rounds {
            // A call right after the last one takes the client's shortcuts.
            if rng.u32(..4) > 0 {
                self.context.sleep(Duration::from_nanos(rng.u64(..pause))).await;
            }
            let request = self.draw(pick(&mut rng, kinds), &mut rng);
            // A limit below that of the callers has to end, or some of them would rightly wait forever.
            let resets = request.kind == Kind::SetLimit && (request.limit < limits[0] || rng.u32(..3) == 0);
            let longest = if rng.u32(..24) == 0 { work[2] } else { pick(&mut rng, &work[..2]) };
            let length = Duration::from_nanos(rng.u64(1_000..longest));
            let call = Call { task: Arc::clone(&self), id: request.id, length, is_untidy: rng.u32(..4) == 0 };
            self.recorder.lock().requests.push(request.clone());
            let mut ending = Ending { call: call.clone(), end: End::Crashed };
            let (polls, deadline) = match rng.u32(..100) < cancels {
                false => (u32::MAX, BootTime::MAX),
                true if rng.bool() => (rng.u32(1..16), BootTime::MAX),
                true => (u32::MAX, self.context.now() + Duration::from_nanos(rng.u64(..pace * 2))),
            };
            let answer = self.context.timeout_at(deadline, for_polls(polls, call.start(request))).await;
            ending.end = answer.flatten().map_or(End::Cancelled, |answer| answer.unwrap_or_else(end_of));
            drop(ending);
            if resets {
                let longest = pick(&mut rng, &[pace, OVERRIDE_MAX]);
                self.context.sleep(Duration::from_nanos(rng.u64(..longest))).await;
                self.reset_limit(&mut rng).await;
            }
        }
    }

    /// Repeats the reset until it succeeds.
    async fn reset_limit(self: &Arc<Self>, rng: &mut Rng) {
        while self.complete(self.draw(Kind::ResetLimit, rng), Duration::ZERO).await != End::Done {
            self.context.sleep(Duration::from_millis(500)).await;
        }
    }

    /// Makes a request that is not cancelled, with work of this `length`.
    async fn complete(self: &Arc<Self>, request: Request, length: Duration) -> End {
        let call = Call { task: Arc::clone(self), id: request.id, length, is_untidy: false };
        self.recorder.lock().requests.push(request.clone());
        let mut ending = Ending { call: call.clone(), end: End::Crashed };
        ending.end = call.start(request).await.unwrap_or_else(end_of);
        ending.end.clone()
    }

    fn draw(&self, kind: Kind, rng: &mut Rng) -> Request {
        let Workload { names, ttls, limits, pace, .. } = *self.workload;
        let Host { tries, is_native, .. } = self.workload.hosts[self.process];
        let names = match kind {
            Kind::Writer | Kind::Reader => vec![pick(rng, names)],
            Kind::Permit | Kind::SetLimit | Kind::ResetLimit => vec!["pool"],
            Kind::Election if self.workload.has_rivals => vec!["pool"],
            Kind::Election => vec!["leader"],
            Kind::Periodic => vec!["job"],
            Kind::All => {
                let mut names = names.to_vec();
                rng.shuffle(&mut names);
                names.truncate(rng.usize(2..=3));
                names
            }
        };
        let wait = match rng.u32(..100) < tries {
            true => 0,
            false if rng.u32(..5) == 0 => rng.u64(1..pace * 3),
            false => NEVER,
        };
        let api = match kind {
            Kind::Writer => pick(rng, &[Api::Run, Api::Guard, Api::Guard, Api::Client]),
            Kind::Reader | Kind::Permit => pick(rng, &[Api::Run, Api::Guard]),
            _ => Api::Run,
        };
        let limit = match kind {
            Kind::Permit => limits[usize::from(rng.u32(..4) == 0)],
            Kind::SetLimit => rng.u32(..=limits[0] + 2),
            Kind::ResetLimit => limits[0],
            _ => 1,
        };
        Request {
            id: self.recorder.lock().requests.len(),
            process: self.process,
            is_native,
            kind,
            api,
            names,
            ttl: ttls[usize::from(rng.u32(..4) == 0)],
            wait,
            limit,
            permits: if kind == Kind::Permit && rng.u32(..4) == 0 { rng.u32(1..=limit) } else { 1 },
            reads_too: (kind == Kind::All || (kind, api) == (Kind::Writer, Api::Guard))
                && rng.u32(..4) == 0
                && self.workload.modes != Modes::Mixed,
            // A job without a key takes its period from the clock when it starts.
            period: (kind == Kind::Periodic && rng.bool()).then(|| Period::Key(rng.u32(..4))),
            began: self.recorder.now(),
            served: NEVER,
            succeeded: NEVER,
            ended: NEVER,
            end: End::Crashed,
        }
    }
}

/// Drops `future` when it is woken after so many polls, which can be at any of its awaits.
async fn for_polls<F: Future + Send>(mut polls: u32, future: F) -> Option<F::Output> {
    let mut future = pin!(future);
    poll_fn(|cx| {
        if polls == 0 {
            return Poll::Ready(None);
        }
        polls -= 1;
        future.as_mut().poll(cx).map(Some)
    })
    .await
}

fn holder_token(seen: &Contention) -> Option<Token> {
    seen.holder.as_ref().map(|holder| holder.token)
}

fn end_of(error: Error) -> End {
    match error {
        Error::Held { seen, .. } => End::Held(holder_token(&seen)),
        Error::LimitMismatch { .. } => End::LimitMismatch,
        Error::Lost(_) | Error::Acquire(AcquireError::GrantedTooLate { .. }) => End::Lost,
        Error::Other(error) if error.is::<Stale>() => End::Lost,
        Error::Other(error) if error.is::<std::fmt::Error>() => End::JobFailed,
        Error::Backend(error) if error.is_outage() => End::Outage,
        error => End::Unexpected(error.to_string()),
    }
}

/// One request under way.
#[derive(Clone)]
struct Call {
    task: Arc<Task>,
    id: usize,
    /// Of its work.
    length: Duration,
    /// It drops its guard without a release, or its periodic job fails.
    is_untidy: bool,
}

impl Call {
    fn update(&self, change: impl FnOnce(&mut Request, u64)) {
        let recorder = &self.task.recorder;
        change(&mut recorder.lock().requests[self.id], recorder.now());
    }

    fn start(self, request: Request) -> BoxFuture<'static, Result<End, Error>> {
        let (client, name) = (self.task.client.clone(), request.names[0]);
        let holder = HolderInfo::new(format!("#{}", self.id), [("", ""); 0]).expect("a short label is legal");
        let settings = Settings::new().ttl(Duration::from_nanos(request.ttl)).holder(holder);
        let wait = if request.wait == NEVER { Duration::MAX } else { Duration::from_nanos(request.wait) };
        let lock = client.lock(name).settings(settings.clone()).wait(wait);
        match request.kind {
            Kind::Writer if request.api == Api::Client => self.through_client(name, settings, wait).boxed(),
            Kind::Writer if request.reads_too => self.downgrade(lock).boxed(),
            Kind::Writer => self.lock(lock, request.api).boxed(),
            Kind::Reader => self.lock(lock.shared(), request.api).boxed(),
            Kind::Permit => {
                self.lock(lock.limit(request.limit).permits(request.permits), request.api).boxed()
            }
            Kind::SetLimit => {
                async move { client.set_limit(&name.parse()?, request.limit).await.map(|()| End::Done) }
                    .boxed()
            }
            Kind::ResetLimit => {
                async move { client.reset_limit(&name.parse()?).await.map(|()| End::Done) }.boxed()
            }
            Kind::Periodic => self.periodic(lock, request.period).boxed(),
            Kind::All => async move {
                let (read, written) = request.names.split_at(request.reads_too.into());
                let all = client.lock_all(written).shared(read).settings(settings).wait(wait);
                all.run(async move |leases: &Leases| self.work(leases.iter().collect()).await).await?;
                Ok(End::Done)
            }
            .boxed(),
            Kind::Election => async move {
                let election = client.election(name).settings(settings).wait(wait);
                election.run(async move |lease: &Lease| self.work(vec![lease]).await).await?;
                Ok(End::Done)
            }
            .boxed(),
        }
    }

    async fn downgrade(self, lock: Lock) -> Result<End, Error> {
        let mut lease = lock.acquire().await?;
        lease.run(self.work(vec![&lease])).await?;
        lease.downgrade().await?;
        Counts::add("downgraded");
        self.under_guard(lease).await
    }

    async fn through_client(
        self,
        name: &'static str,
        settings: Settings,
        wait: Duration,
    ) -> Result<End, Error> {
        let (client, name) = (&self.task.client, LeaseName::new(name)?);
        let lease = if wait.is_zero() {
            match client.try_acquire(&name, &settings).await? {
                TryAcquire::Granted(lease) => lease,
                TryAcquire::Held(seen) => return Ok(End::Held(holder_token(&seen))),
            }
        } else {
            let wait = if wait == Duration::MAX { Wait::Forever } else { Wait::AtMost(wait) };
            client.acquire_observed(&name, &settings, wait, |_| {}).await?
        };
        self.under_guard(lease).await
    }

    async fn lock(self, lock: Lock, api: Api) -> Result<End, Error> {
        if api == Api::Run {
            lock.run(async move |lease: &Lease| self.work(vec![lease]).await).await?;
            return Ok(End::Done);
        }
        let lease = lock.acquire_observed(|_| {}).await?;
        self.under_guard(lease).await
    }

    async fn under_guard(&self, lease: Lease) -> Result<End, Error> {
        lease.run(self.work(vec![&lease])).await?;
        if self.is_untidy {
            return Ok(End::Dropped);
        }
        lease.complete().await?;
        Ok(End::Done)
    }

    async fn periodic(self, lock: Lock, period: Option<Period>) -> Result<End, Error> {
        let job = match period {
            Some(Period::Key(key)) => lock.once_for(key.to_string()),
            _ => lock.once_per(Duration::from_nanos(self.task.workload.pace * 4)),
        };
        if let Some(span) = job.period()?.unix_ms {
            self.update(|request, _| request.period = Some(Period::Time(span.start)));
        }
        let ran = job.run(async move |lease: &Lease| {
            self.work(vec![lease]).await;
            if self.is_untidy {
                return Err(Error::Other(Box::new(std::fmt::Error)));
            }
            self.update(|request, now| request.succeeded = now);
            Ok(())
        });
        Ok(ran.await?.map_or(End::Skipped, |()| End::Done))
    }

    fn shortest_ttl(&self) -> Duration {
        Duration::from_nanos(self.task.workload.ttls[0])
    }

    /// Relies on the leases for the length of the work, and records each deadline that it sees.
    async fn work(&self, leases: Vec<&Lease>) {
        let Task { context, clock, recorder, .. } = &*self.task;
        self.update(|request, now| {
            if request.served == NEVER || request.kind == Kind::Election {
                request.served = now;
            }
        });
        let (request, from, first) = (self.id, recorder.now(), recorder.lock().holds.len());
        recorder.lock().holds.extend(leases.iter().map(|lease| {
            Hold {
                request,
                name: lease.name().clone(),
                token: lease.token(),
                is_shared: lease.is_shared(),
                ttl: lease.ttl().as_nanos() as u64,
                // A deadline is early by at least a hundredth of the TTL.
                asked: lease
                    .valid_until()
                    .map_or(from, |until| clock.true_time_of(until.before(lease.ttl() / 100 * 99))),
                from,
                deadline: 0,
                ended: NEVER,
            }
        }));
        let working = Working { recorder, holds: first..first + leases.len() };
        let end = context.now() + self.length;
        loop {
            for (index, lease) in working.holds.clone().zip(&leases) {
                if let Some(until) = lease.valid_until() {
                    recorder.lock().holds[index].deadline = clock.true_time_of(until);
                }
            }
            if context.now() >= end {
                return;
            }
            context.sleep_until(end.min(context.now() + self.shortest_ttl() / 4)).await;
        }
    }
}

/// Records the end of work, also of work that is dropped.
struct Working<'a> {
    recorder: &'a Recorder,
    holds: Range<usize>,
}

impl Drop for Working<'_> {
    fn drop(&mut self) {
        let now = self.recorder.now();
        self.recorder.lock().holds[self.holds.clone()].iter_mut().for_each(|hold| hold.ended = now);
    }
}

/// Records the end of a call, also if its process crashes.
struct Ending {
    call: Call,
    end: End,
}

impl Drop for Ending {
    fn drop(&mut self) {
        let (recorder, id) = (&self.call.task.recorder, self.call.id);
        let (mut history, now) = (recorder.lock(), recorder.now());
        let work_ended = history.holds.iter().rfind(|hold| hold.request == id).map(|hold| hold.ended);
        let request = &mut history.requests[id];
        (request.ended, request.end) = (now, self.end.clone());
        Counts::add(match (&self.end, work_ended) {
            (End::Crashed, None) => "crashed while waiting",
            (End::Crashed, Some(at)) if at >= now => "crashed while working",
            (End::Crashed, _) => "crashed while releasing",
            (End::Cancelled, None) => "cancelled while waiting",
            (End::Cancelled, Some(at)) if at >= now => "cancelled while working",
            (End::Cancelled, _) => "cancelled while releasing",
            (End::Held(_), _) if request.is_try() => "try refused",
            (End::Held(_), _) => "wait timed out",
            (End::Done | End::Dropped, _) => "work done",
            (End::Skipped, _) => "period skipped",
            (End::JobFailed, _) => "job failed",
            (End::LimitMismatch, _) => "limit mismatch",
            (End::Lost, _) => "lease lost",
            (End::Outage | End::Unexpected(_), _) => "call failed",
        });
    }
}
