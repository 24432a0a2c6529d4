//! What the processes of a run do: acquire, work, write under their token, and give back, or do not.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use leasehold_conformance::history::{Action, Kind as End, Recorder};
use leasehold_core::{
    AcquireError, BackendContext, BootTime, Effect, Fenced, HolderInfo, Lease, LeaseClient, LeaseName,
    LeaseState, Released, RunError, Settings, TryAcquire, Wait,
};

use crate::clock::MachineClock;
use crate::counts::Counts;
use crate::link::Link;
use crate::process::{Process, Watched};

/// What all contenders of a run share.
#[derive(Clone)]
pub(crate) struct Journal {
    pub(crate) recorder: Recorder,
    /// Shows the true time: a history has one clock.
    pub(crate) observer: BackendContext,
    pub(crate) names: Vec<LeaseName>,
    pub(crate) stop: Arc<AtomicBool>,
    /// Nothing goes wrong in this run: then nothing is lost, and nothing is late.
    pub(crate) calm: bool,
    /// What a holder saw that must not be: the first of it.
    pub(crate) broken: Arc<Mutex<Option<String>>>,
}

impl Journal {
    /// A holder saw what must not be.
    fn broken(&self, what: String) {
        self.broken.lock().unwrap_or_else(PoisonError::into_inner).get_or_insert(what);
    }
}

/// What was agreed with a lease.
#[derive(Clone, Copy)]
struct Terms {
    /// Nobody renews it.
    fixed: bool,
    /// Its longest hold.
    most: Option<Duration>,
}

/// One task of one process.
pub(crate) struct Contender {
    record: Journal,
    client: LeaseClient,
    link: Link,
    clock: Arc<MachineClock>,
    watched: Arc<Mutex<Vec<Watched>>>,
    rng: fastrand::Rng,
    /// Where it stands when it waits: its process has one line for each name.
    line: String,
    label: String,
    ttl: Duration,
}

impl Contender {
    pub(crate) fn of(
        process: &Process,
        link: &Link,
        record: &Journal,
        ttl: Duration,
        line: &str,
        task: usize,
    ) -> Self {
        Contender {
            record: record.clone(),
            client: process.client.clone(),
            link: link.clone(),
            clock: Arc::clone(&process.clock),
            watched: Arc::clone(&process.watched),
            rng: fastrand::Rng::new(),
            line: line.to_owned(),
            label: format!("{line}t{task}"),
            ttl,
        }
    }

    pub(crate) async fn contend(mut self) {
        let mut round = 0;
        while !self.record.stop.load(Ordering::Relaxed) {
            round += 1;
            let name = self.record.names[self.rng.usize(..self.record.names.len())].clone();
            let owner = format!("{}-{round}", self.label);
            if let Some((lease, terms)) = self.acquire(&name, &owner).await {
                self.hold(&name, &owner, lease, terms).await;
            }
            self.pause(4).await;
        }
    }

    fn context(&self) -> &BackendContext {
        &self.link.context
    }

    /// Lets up to a part of a ttl pass.
    async fn pause(&mut self, part: u32) {
        let most = (self.ttl / part).as_nanos() as u64;
        let end = self.context().now() + Duration::from_nanos(self.rng.u64(..most));
        self.context().sleep_until(end).await;
    }

    fn true_ns(&self, local: BootTime) -> u64 {
        self.clock.true_time_of(local)
    }

    fn settings(&mut self, owner: &str) -> (Settings, Terms) {
        let none: [(&str, &str); 0] = [];
        let holder = HolderInfo::new(owner, none).expect("a short label is legal");
        let settings = Settings::new().ttl(self.ttl).holder(holder);
        match self.rng.u32(..6) {
            0 => (settings.fixed(), Terms { fixed: true, most: None }),
            1 => {
                let most = self.ttl * self.rng.u32(1..4);
                (settings.max_hold(most), Terms { fixed: false, most: Some(most) })
            }
            _ => (settings, Terms { fixed: false, most: None }),
        }
    }

    /// Tries, or waits; or goes away before the answer.
    async fn acquire(&mut self, name: &LeaseName, owner: &str) -> Option<(Lease, Terms)> {
        let (settings, terms) = self.settings(owner);
        let (client, context) = (self.client.clone(), self.context().clone());
        let way = self.rng.u32(..4);
        let record = &self.record;
        let open = record.recorder.begin_with(&record.observer, Action::Acquire, name, owner, |invoke| {
            // Whoever only tries stands in no line.
            invoke.line = (way > 0).then(|| self.line.clone());
        });
        let answer = match way {
            0 => client.try_acquire(name, &settings).await.map(|tried| match tried {
                TryAcquire::Granted(lease) => Some(lease),
                TryAcquire::Held(_) => None,
            }),
            1 => {
                let patience = Duration::from_nanos(self.rng.u64(..self.ttl.as_nanos() as u64));
                let end = context.now() + patience;
                tokio::select! {
                    biased;
                    lease = client.acquire(name, &settings, Wait::Forever) => lease.map(Some),
                    () = context.sleep_until(end) => {
                        Counts::add("acquire dropped");
                        open.cancel();
                        return None;
                    }
                }
            }
            _ => {
                let (began, wait) = (context.now(), self.ttl * 3);
                let answer = client.acquire(name, &settings, Wait::AtMost(wait)).await.map(Some);
                let took = context.now().since(began);
                if record.calm && took > wait + self.ttl {
                    record.broken(format!("{owner} waited {took:?} instead of {wait:?}"));
                }
                answer
            }
        };
        match answer {
            Ok(Some(lease)) => {
                // Nobody runs between the grant and this look, so that the lease is as it was granted.
                let until = lease.valid_until().map_or(0, |until| self.true_ns(until));
                open.ok(|end| (end.token, end.until_ns) = (Some(lease.token().get()), Some(until)));
                return Some((lease, terms));
            }
            Ok(None) => open.fail(|_| {}),
            // The client takes back what its last attempt got, or may have got.
            Err(AcquireError::TimedOut { .. }) => {
                Counts::add("wait timed out");
                open.cancel();
            }
            Err(AcquireError::GrantedTooLate { .. }) => {
                Counts::add("granted too late");
                open.cancel();
            }
            Err(AcquireError::Backend(error)) if error.effect() == Effect::Unknown => {
                Counts::add("acquire of unknown outcome");
                open.cancel();
            }
            Err(AcquireError::Backend(_)) => open.fail(|_| {}),
            Err(other) => panic!("{owner}: {other}"),
        }
        None
    }

    /// Works under the lease, and gives it back or lets it run out.
    async fn hold(&mut self, name: &LeaseName, owner: &str, lease: Lease, terms: Terms) {
        let lease = Arc::new(lease);
        self.watch(name, owner, &lease);
        let granted = self.context().now();
        let done = lease.run(self.steps(name, owner, &lease)).await;
        if done.is_ok() && lease.check().is_err() {
            self.record.broken(format!("{owner} was told that its work ended in time"));
        }
        let held = self.context().now().since(granted);
        if done.is_ok() && terms.most.is_some_and(|most| held > most) {
            self.record.broken(format!("{owner} held for {held:?}, beyond its limit of {:?}", terms.most));
        }
        match done {
            Ok(()) => {}
            Err(RunError::Stopped(over)) => {
                Counts::add_for("lost", over.state.word());
                self.moment(Action::Lost, End::Ok, name, owner);
                if self.record.calm && matches!(over.state, LeaseState::Lost(_)) && !terms.fixed {
                    self.record.broken(format!("{owner} lost its lease though nothing went wrong: {over}"));
                }
                // Too late: only the resource can refuse it.
                return self.write(name, owner, &lease).await;
            }
            Err(_) => {
                Counts::add("work ended after its lease");
                // Whoever listens has to be told, too.
                let end = self.context().now() + self.ttl;
                tokio::select! {
                    biased;
                    _ = lease.lost() => {}
                    () = self.context().sleep_until(end) => {
                        self.record.broken(format!("{owner} was never told of its loss"));
                    }
                }
                return;
            }
        }
        let record = &self.record;
        let open = record.recorder.begin(&record.observer, Action::Release, name, owner, None);
        // The watch holds no share while tasks run.
        let lease = Arc::into_inner(lease).expect("nobody else has the guard");
        if self.rng.u32(..4) == 0 {
            drop(lease);
            return open.info();
        }
        match lease.release_grant().await {
            Ok(answer) => open.ok(|end| end.released = Some(matches!(answer, Released::Released))),
            // Whatever this try came to, the release goes on in the background.
            Err(_) => {
                Counts::add("release goes on");
                open.info();
            }
        }
    }

    /// Some steps of work, each with a check before its write.
    async fn steps(&mut self, name: &LeaseName, owner: &str, lease: &Lease) {
        for _ in 0..self.rng.u32(..12) {
            let end = self.context().now() + self.ttl / 4;
            self.context().sleep_until(end).await;
            if matches!(lease.state(), LeaseState::AtRisk { .. }) {
                Counts::add("at risk");
            }
            let valid = lease.check().is_ok();
            self.moment(Action::Check, if valid { End::Ok } else { End::Fail }, name, owner);
            if valid {
                self.write(name, owner, lease).await;
                // An answer may be the first thing that is seen after a pause.
                let valid = lease.check().is_ok();
                self.moment(Action::Check, if valid { End::Ok } else { End::Fail }, name, owner);
            }
        }
    }

    fn moment(&self, action: Action, kind: End, name: &LeaseName, owner: &str) {
        self.record.recorder.moment(&self.record.observer, action, kind, name, owner);
    }

    /// Records each renewal at the moment at which it moves the deadline.
    fn watch(&self, name: &LeaseName, owner: &str, lease: &Arc<Lease>) {
        let Some(until) = lease.valid_until() else { return };
        let (record, clock) = (self.record.clone(), Arc::clone(&self.clock));
        let (name, owner) = (name.clone(), owner.to_owned());
        let moved = Box::new(move |until| {
            Counts::add("renewed");
            let open = record.recorder.begin(&record.observer, Action::Renew, &name, &owner, None);
            open.ok(|end| end.until_ns = Some(clock.true_time_of(until)));
        });
        let watched = Watched { lease: Arc::downgrade(lease), until, moved };
        self.watched.lock().unwrap_or_else(PoisonError::into_inner).push(watched);
    }

    /// Presents the token to the resource, over a link that may take its time.
    async fn write(&self, name: &LeaseName, owner: &str, lease: &Lease) {
        let (record, token) = (&self.record, lease.token());
        let open = record.recorder.begin(&record.observer, Action::Write, name, owner, Some(token));
        let (store, to) = (self.link.store.clone(), name.clone());
        match self.link.ask("write", move || store.lock().present(&to, token)).await {
            Ok(Fenced::Accepted) => open.ok(|_| {}),
            Ok(Fenced::Stale(_)) => {
                Counts::add("stale write refused");
                open.fail(|_| {});
            }
            // It may still arrive.
            Err(_) => drop(open),
        }
    }
}
