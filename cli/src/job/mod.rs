//! A command under a lease: the work of `run` and `elect`.
//!
//! 1. Signals are caught before the first word with the store; while it waits, one of them ends the
//!    wait and leaves nothing behind ([`process::signals`], [`process::caller`]).
//! 2. The lease is acquired, with a watchdog that renews it on threads of its own ([`wrapper::acquire`]).
//! 3. A [`guardian`] is started, and the command below it, unless a signal came meanwhile ([`wrapper::job`]).
//! 4. The command runs until it ends or the lease does, under the eyes of the wrapper (`wrapper::supervise`, whose decisions are
//!    in [`wrapper::stage`]) and of the guardian. It may have to show its [`wrapper::progress`].
//!    On a terminal a third process stands in front, so that the shell can stop its job while the lease is renewed
//!    ([`front`], [`wrapper::behind`]).
//! 5. Command reaped, its background work awaited, its leftovers ended, lease released, store closed: in this order, so that
//!    nobody is granted the name while anything of the tree runs (`wrapper::release`).
//!
//! This file sets the process up and reports how it ends. [`wrapper`] takes steps 2 to 5 in order. Each of the three
//! processes has a folder; [`process`] is what they share, and [`observe`] exports a run's metrics, traces and history.
//!
//! What can go wrong, and where it is handled:
//! * Watchdog or guardian cannot start: the lease is released, the command never started (70).
//! * The store does not answer: 69 within the operation timeout, unless the run waits through outages (`wrapper::admit`).
//! * The store is in its recovery delay: the run waits, also with `-n` (`context::recovery`).
//! * The lease is lost: the tree is dead before the deadline (`wrapper::supervise`); 76 whatever the
//!   command's own code is.
//! * The guardian hangs: the wrapper stops the command in time (76). Somebody kills it: so too, and that is a failure (70).
//! * The store is away when the command ends: its record and the release are retried (`wrapper::finish`). A record that is
//!   given up is a failure (70). A release that is given up is a warning; the code stays the command's.
//! * Processes of the command are known to be left: the lease is not released, since they run under
//!   it; it ends by its ttl. A command that succeeded ends with 70 then.
//! * `/proc` does not show this process: refused before the store is asked for anything (70).

pub(crate) mod args;
mod front;
pub(crate) mod guardian;
mod observe;
mod process;
mod protocol;
mod words;
mod wrapper;

use rustix::process::Pid;
use serde_json::json;

use crate::context::connect::Target;
use crate::context::suggest::Suggest;
use crate::output::exit::{Ending, Exit, Failure};
use crate::output::report::{Reporter, Weight};
use args::RunArgs;
use observe::Observers;
pub(crate) use process::background::Reaper;
pub(crate) use process::caller::Caller;
pub(crate) use process::signals::Signals;
use wrapper::behind::Behind;
use wrapper::parent::Parent;
pub(crate) use wrapper::plan::StopPlan;
use wrapper::progress::Progress;
use wrapper::systemd::Systemd;
use wrapper::{Senses, Wrapper, acquire, elect, job};
pub(crate) use wrapper::{behind, deadline};

/// Runs the command and tells how the program is to end.
pub(crate) fn run(target: Target<'_>, args: RunArgs, behind: Option<Behind>) -> Ending {
    let reporter = Reporter::new(args.quiet, args.verbose > 0, args.json);
    if behind.is_none() && front::is_on_terminal() {
        // The wrapper behind it says all there is to say.
        return front::run(&job::argv(&args)).unwrap_or_else(|failure| told(failure, reporter));
    }
    let is_shell_line = args.argv.first().is_some_and(|word| word.as_encoded_bytes().contains(&b' '));
    let ending = run_or_fail(target, args, reporter, behind).unwrap_or_else(|mut failure| {
        if is_shell_line && failure.ending == Exit::NotFound.into() {
            failure.message.push_str(". To run a shell command line, use -c 'COMMAND'");
        }
        told(failure, reporter)
    });
    reporter.say(
        Weight::Detail,
        "exit",
        json!({ "code": ending.code(), "name": ending.name() }),
        format_args!("exit {} ({})", ending.code(), ending.name()),
    );
    ending
}

fn told(failure: Failure, reporter: Reporter) -> Ending {
    if failure.ending == Exit::Ok.into() {
        failure.say(reporter, Weight::Warning, "skipped", json!({}));
        return failure.ending;
    }
    failure.report_to(reporter)
}

fn run_or_fail(
    target: Target<'_>,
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
    process::proc::Proc::open().map_err(|e| Failure::new(Exit::Internal, e))?;
    let plan = StopPlan::new(args.ttl, args.max_hold, args.kill_after, args.signal, args.on_lost)?;
    elect::check(&args)?;
    let settings = acquire::settings(&args)?;
    let store = target.resolve()?;
    if args.is_election {
        store.refuse_implicit("elect")?;
    }
    store.refuse_memory()?;
    if let Some(warning) = crate::output::usage::name_warning(&args.name) {
        reporter.warn("odd_name", json!({ "message": warning }), &warning);
    }
    let runtime = crate::context::connect::runtime()?;
    let ending = runtime.block_on(async {
        let bell = signals.bell().map_err(|e| internal("cannot wait for signals", e))?;
        let systemd = Systemd::start(&args.name, reporter, parent.1);
        let parent = watched(parent, &args)
            .map_err(|e| internal("--die-with-parent: the parent cannot be watched", e))?;
        let front = behind
            .map(|behind| behind.listen(signals.asking()))
            .transpose()
            .map_err(|e| internal("cannot listen to the terminal", e))?;
        let senses = Senses { signals: &signals, bell: &bell, parent: &parent, front: front.as_ref() };
        let progress = Progress::new(&args)
            .map_err(|e| internal("--progress-fd: cannot create a pipe (ulimit -n)", e))?;
        let observers = Observers::new(&args)?;
        let period = std::sync::OnceLock::new();
        let wrapper = Wrapper {
            args: &args,
            reporter,
            senses,
            caller,
            plan,
            progress,
            observers,
            systemd,
            target,
            suggest: Suggest::new(&store),
            reached_at: std::sync::Mutex::default(),
            period,
        };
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
