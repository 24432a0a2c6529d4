//! `leasehold run`: a command under a lease.
//!
//! 1. Signals are caught before the first word with the store; while it waits, one of them ends the
//!    wait and leaves nothing behind ([`signals`], [`caller`]).
//! 2. The lease is acquired, with a watchdog that renews it on threads of its own ([`acquire`]).
//! 3. A [`guardian`] is started, and the command below it, unless a signal came meanwhile ([`job`]).
//! 4. The command runs until it ends or the lease does, under the eyes of the wrapper ([`supervise`], whose decisions are
//!    in [`stage`]) and of the guardian. It may have to show its [`progress`].
//!    On a terminal a third process stands in front, so that the shell can stop its job while the lease is renewed
//!    ([`front`], [`behind`]).
//! 5. Command reaped, its leftovers ended, lease released, store closed: in this order, so that
//!    nobody is granted the name while anything of the tree runs ([`release`]).
//!
//! What can go wrong, and where it is handled:
//! * Watchdog or guardian cannot start: the lease is released, the command never started (70).
//! * The store does not answer: 69 within the operation timeout, however long the wait may be.
//! * The lease is lost: the tree is dead before the deadline ([`supervise`]); 76 whatever the
//!   command's own code is.
//! * The guardian hangs: the wrapper stops the command in time (76). Somebody kills it: so too, and that is a failure (70).
//! * The release fails or nobody knows: a warning; the code stays the command's.
//! * Processes of the command are known to be left: the lease is not released, since they run under
//!   it; it ends by its ttl. A command that succeeded ends with 70 then.
//! * `/proc` does not show this process: refused before the store is asked for anything (70).

mod acquire;
pub(crate) mod behind;
mod caller;
pub(crate) mod figures;
pub(crate) mod front;
pub(crate) mod guardian;
mod handle;
mod job;
mod kin;
mod leftovers;
mod observers;
#[cfg(feature = "otel")]
mod otel;
mod outcome;
mod pairs;
mod parent;
mod plan;
mod proc;
mod progress;
mod protocol;
mod release;
pub(crate) mod report;
pub(crate) mod signals;
mod spawn;
mod stage;
mod supervise;
mod tree;
mod words;

use std::time::Duration;

use leasehold::{Lease, LeaseClient, Settings, Watchdog};
use rustix::process::Pid;
use serde_json::json;

use crate::args::RunArgs;
use crate::config::Store;
use crate::exit::{Ending, Exit, Failure};
use behind::{Behind, FrontHandle, FrontSays};
use caller::Caller;
use figures::Figures;
use observers::Observers;
use outcome::{JobEnd, Outcome};
use parent::Parent;
use plan::StopPlan;
use progress::Progress;
use report::{Reporter, Weight};
use signals::{Bell, Signals};

/// How long the end waits for clean-ups under way.
const SHUTDOWN_LIMIT: Duration = Duration::from_secs(1);

/// Runs the command and tells how the program is to end.
pub(crate) fn run(
    store: Option<&str>,
    op_timeout: Duration,
    args: RunArgs,
    behind: Option<Behind>,
) -> Ending {
    let reporter = Reporter::new(args.quiet, args.verbose > 0, args.json);
    if behind.is_none() && front::is_on_terminal() {
        // The wrapper behind it says all there is to say.
        return front::run(&job::argv(&args)).unwrap_or_else(|failure| told(failure, reporter));
    }
    let ending = run_or_fail(store, op_timeout, args, reporter, behind);
    let ending = ending.unwrap_or_else(|failure| told(failure, reporter));
    reporter.say(
        Weight::Detail,
        "exit",
        json!({ "code": ending.code(), "name": ending.name() }),
        format_args!("exit {} ({})", ending.code(), ending.name()),
    );
    ending
}

fn told(failure: Failure, reporter: Reporter) -> Ending {
    let (code, name) = (failure.ending.code(), failure.ending.name());
    // Busy is an answer and an interruption was asked for: -q is not told.
    let weight = match failure.ending {
        Ending::Busy(_) | Ending::Interrupted(_) => Weight::Warning,
        _ => Weight::Error,
    };
    reporter.say(
        weight,
        "error",
        json!({ "code": code, "name": name, "message": failure.message }),
        format_args!("{}", failure.message),
    );
    failure.ending
}

fn run_or_fail(
    store: Option<&str>,
    op_timeout: Duration,
    args: RunArgs,
    reporter: Reporter,
    behind: Option<Behind>,
) -> Result<Ending, Failure> {
    let internal = |what: &str, e: std::io::Error| Failure::new(Exit::Internal, format_args!("{what}: {e}"));
    // Before any thread is started: they inherit the signal mask.
    let mut caller = Caller::take_over();
    let mut parent = (rustix::process::getppid(), rustix::process::getpid());
    if let Some(behind) = &behind {
        Behind::stay_in_the_background();
        caller = behind.caller;
        parent = (behind.parent, parent.0.unwrap_or(parent.1));
    }
    let signals = Signals::catch().map_err(|e| internal("cannot catch signals", e))?;
    // Who could not find the command's processes could not end them.
    proc::Proc::open().map_err(|e| Failure::new(Exit::Internal, e))?;
    let plan = StopPlan::new(args.ttl, args.max_hold, args.kill_after, args.signal, args.on_lost)?;
    let settings = acquire::settings(&args, op_timeout)?;
    let store = crate::config::Surroundings::of_process().store(store)?;
    let runtime = crate::connect::runtime()?;
    let ending = runtime.block_on(async {
        let bell = signals.bell().map_err(|e| internal("cannot wait for signals", e))?;
        let parent = watched(parent, &args)
            .map_err(|e| internal("--die-with-parent: the parent cannot be watched", e))?;
        let front = behind
            .map(|behind| behind.listen(signals.asking()))
            .transpose()
            .map_err(|e| internal("cannot listen to the terminal", e))?;
        let senses = Senses { signals: &signals, bell: &bell, parent: &parent, front: front.as_ref() };
        let progress = Progress::new(&args)
            .map_err(|e| internal("--progress-fd: no pipe could be made (ulimit -n)", e))?;
        let observers = Observers::new(&args)?;
        let wrapper =
            Wrapper { args: &args, reporter, senses, caller, plan, progress, observers, op_timeout };
        let ending = wrapper.run(&store, settings).await;
        // The shell waits for the front, and takes a job for stopped whose front is.
        if let Some(front) = &front {
            front.go_on();
        }
        ending
    });
    // A call that hangs in a store must not hold the program.
    runtime.shutdown_background();
    ending
}

fn watched((parent, of): (Option<Pid>, Pid), args: &RunArgs) -> std::io::Result<Parent> {
    if args.die_with_parent { Parent::watch(parent, of) } else { Ok(Parent::Ignored) }
}

/// What a run listens to beside its store.
#[derive(Clone, Copy, Debug)]
struct Senses<'a> {
    signals: &'a Signals,
    bell: &'a Bell,
    parent: &'a Parent,
    /// On a terminal: the process that the shell knows.
    front: Option<&'a FrontHandle>,
}

impl Senses<'_> {
    /// The front's next word; never, without a front. Cancel-safe.
    async fn front(&self) -> FrontSays {
        match self.front {
            Some(front) => front.hear().await,
            None => std::future::pending().await,
        }
    }
}

/// One run, from the connection to the release.
struct Wrapper<'a> {
    args: &'a RunArgs,
    reporter: Reporter,
    senses: Senses<'a>,
    caller: Caller,
    plan: StopPlan,
    progress: Progress,
    observers: Observers,
    op_timeout: Duration,
}

impl Wrapper<'_> {
    async fn run(&self, store: &Store, settings: Settings) -> Result<Ending, Failure> {
        let watchdog = Watchdog::start().map_err(|e| Failure::new(Exit::Internal, e))?;
        #[cfg(feature = "otel")]
        if let Some(otel) = &self.observers.otel {
            otel.watch(watchdog.clone());
        }
        let figures = Figures::start(self.args, &watchdog).await?;
        let ending = self.run_watched(&watchdog, store, settings).await;
        if let Some(Err(e)) = figures.map(|figures| figures.write()) {
            self.reporter.say(
                Weight::Warning,
                "metrics",
                json!({ "error": e.to_string() }),
                format_args!("warning: the last figures could not be written: {e}"),
            );
        }
        #[cfg(feature = "otel")]
        if let Some(otel) = &self.observers.otel
            && let Err(e) = otel.finish(&watchdog).await
        {
            let message = format_args!("warning: the last export to OpenTelemetry failed: {e}");
            self.reporter.say(Weight::Warning, "otel", json!({ "error": e.to_string() }), message);
        }
        if let missed @ 1.. = self.observers.missed() {
            self.reporter.say(
                Weight::Warning,
                "history",
                json!({ "missed": missed }),
                format_args!("warning: {missed} record(s) could not be written into the history"),
            );
        }
        ending
    }

    async fn run_watched(
        &self,
        watchdog: &Watchdog,
        store: &Store,
        settings: Settings,
    ) -> Result<Ending, Failure> {
        let client = self.connect(store, watchdog).await?;
        self.refuse_what_the_store_cannot_do(&client, store)?;
        self.observers.subscribe(self.args, &client).await?;
        let lease = match self.acquired(&client, watchdog, &settings).await {
            Ok(lease) => lease,
            Err(failure) => return Err(self.closed(&client, watchdog, failure).await),
        };
        // The grant is on record before the command starts, in case this process is killed.
        self.observers.flush().await;
        let result = self.hold(&client, lease, watchdog, store).await;
        self.observers.flush().await;
        match result {
            Ok(outcome) => {
                crate::connect::finish(&client, watchdog, SHUTDOWN_LIMIT).await;
                self.ending(&outcome)
            }
            Err(failure) => Err(self.closed(&client, watchdog, failure).await),
        }
    }

    /// Runs the command, and gives the lease back unless processes of the command run on under it.
    async fn hold(
        &self,
        client: &LeaseClient,
        lease: Lease,
        watchdog: &Watchdog,
        store: &Store,
    ) -> Result<Outcome, Failure> {
        let (context, token) = (watchdog.context(), lease.token());
        let run = self.supervised(&lease, watchdog, store);
        let (run, is_told) = self.accompanied(&lease, &context, run).await;
        let mut finished = Ok(());
        let outcome = match run {
            Ok(outcome) if outcome.runs_on() => {
                self.leave(lease);
                outcome
            }
            Ok(mut outcome) => {
                if let Some(job) = &self.args.steps
                    && outcome.ending() == Ending::Command(0)
                {
                    finished = crate::step::finish(client, &lease, job).await;
                }
                if let Some(end) = outcome.loss.as_ref().filter(|_| lease.check().is_ok()) {
                    self.observers.stopped(&lease, end);
                }
                let found = self.release(lease, outcome.loss.is_some()).await;
                // The release is the last look: what it finds lost was lost while the command ran.
                outcome.loss = outcome.loss.or(found);
                outcome
            }
            Err(failure) => {
                self.release(lease, false).await;
                return Err(failure);
            }
        };
        if !is_told {
            tokio::select! {
                () = self.tell_overrun(outcome.loss.as_ref(), token, &context) => {}
                () = self.interrupted() => {}
            }
        }
        finished.map(|()| outcome)
    }

    /// Completes at a signal that ends a wait.
    async fn interrupted(&self) {
        while self.refuse_if_interrupted().is_ok() {
            tokio::select! {
                () = self.senses.bell.rung() => {}
                said = self.senses.front() => match said {
                    FrontSays::Signal { signal, .. }
                        if !self.senses.signals.catches(signal) || !signals::ends_a_wait(signal) => {}
                    FrontSays::Signal { .. } | FrontSays::Gone => return,
                },
            }
        }
    }

    /// Closes the store after a failure, and completes what is said about it by what is known then.
    async fn closed(&self, client: &LeaseClient, watchdog: &Watchdog, failure: Failure) -> Failure {
        let is_clean = crate::connect::finish(client, watchdog, SHUTDOWN_LIMIT).await;
        self.with_what_is_held(failure, is_clean)
    }

    fn ending(&self, outcome: &Outcome) -> Result<Ending, Failure> {
        match outcome.job {
            JobEnd::Unguarded(errno) => Err(Failure::new(
                Exit::Internal,
                format_args!(
                    "the guardian process cannot do its work ({}): the command was not started, or was killed. Is /proc mounted?",
                    std::io::Error::from(errno)
                ),
            )),
            JobEnd::NotStarted(errno) => Err(Failure::new(
                outcome.ending(),
                format_args!("cannot execute {:?}: {}", job::argv(self.args)[0], std::io::Error::from(errno)),
            )),
            _ => Ok(outcome.ending()),
        }
    }
}
