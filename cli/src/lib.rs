//! The `leasehold` program as a library, so that a third party's backend gets every command.
//!
//! ```no_run
//! use std::{process::ExitCode, sync::Arc};
//! use leasehold::{MemoryBackend as MyBackend, Registry, RegistryError};
//!
//! fn main() -> Result<ExitCode, RegistryError> {
//!     let registry = Registry::builder()
//!         .register("mystore", async |_url, context| Ok(Arc::new(MyBackend::new(context)) as _))
//!         .build()?;
//!     Ok(leasehold_cli::main(registry))
//! }
//! ```
//!
//! The Cargo features select the built-in stores, which `migrate` needs on the other side of a migration.

// | module | what is in it |
// |---|---|
// | `args` | the command line |
// | `usage` | parses it, and reports usage errors |
// | `help` | help layout, examples, completions, man pages |
// | `config` | which store: flag, variable, files |
// | `timing`, `progress` | how long a command may take; what a terminal shows meanwhile |
// | `exit` | the one table of exit codes |
// | `run` | `leasehold run`: wrapper, guardian, process tree |
// | `admin` | list, inspect, force-release, check, fence, init, epoch |
// | `gc` | removes unused records |
// | `doctor` | what is wrong with a store's set-up |
// | `step` | one step of a shell job |
// | `period` | shows and resets the record of a periodic job |
// | `explain` | codes, ids and the tables of the book |
// | `migrate` | moves a fleet to another store |
// | `conformance` | the suite against somebody's own server |
// | `watch` | a line for every change |
// | `revoke`, `supervise`, `top` | asks for a lease back; watches over holders; shows them |
// | `trail` | who held what, and how it ended |
// | `show` | leases for people and for machines |

// Much of the shared code has no caller without `run`. The Linux build finds what is really unused.
#![cfg_attr(not(target_os = "linux"), allow(dead_code, unused_imports))]

mod admin;
mod args;
mod config;
mod conformance;
mod connect;
mod doctor;
mod duration;
mod exit;
mod explain;
mod gc;
mod help;
mod job_env;
mod limit;
mod migrate;
mod period;
mod pin;
mod progress;
mod revoke;
#[cfg_attr(not(target_os = "linux"), path = "run/unsupported.rs")]
mod run;
mod schema;
mod show;
mod step;
mod supervise;
mod sys;
mod text;
mod timing;
mod toml_file;
mod top;
mod trail;
mod usage;
mod watch;

use std::process::ExitCode;

use args::{Cli, Command, EpochCommand};
use connect::Target;
use exit::{Ending, Exit, Failure};
use leasehold::Registry;

/// Runs the program on this process's arguments, with the stores of `registry`, and returns its exit code.
///
/// Call it once, at the start of `main`, before any thread or async runtime is started. `run` executes the current
/// program again for its helper processes, so whatever precedes this call runs several times. If the command died of a
/// signal, the process raises the same signal and does not return.
#[must_use = "`main` must return the exit code"]
pub fn main(registry: Registry) -> ExitCode {
    // Before anything else: a guardian is small and quick to start.
    #[cfg(target_os = "linux")]
    if std::env::args_os().nth(1).is_some_and(|word| word == run::guardian::WORD) {
        return run::guardian::main();
    }
    connect::REGISTRY.get_or_init(|| registry);
    let (behind, words) = match run::behind::Behind::take(std::env::args_os().collect()) {
        Ok(taken) => taken,
        // The front is gone before anything began.
        Err(_) => return ExitCode::from(Exit::Internal.code()),
    };
    // A panic is a fault of ours and has its code; the guardian ends the command when we are gone.
    let ending = std::panic::catch_unwind(|| match usage::parse(words) {
        Ok(cli) => dispatch(cli, behind).unwrap_or_else(Failure::report),
        Err(e) => usage::report(&e),
    })
    .unwrap_or(Ending::Own(Exit::Internal));
    if let Ending::CommandKilled(signal) = ending {
        sys::die_of(signal);
    }
    ExitCode::from(ending.code())
}

/// `doctor` is not among these commands: it acquires a lease.
fn only_reads(command: &Command) -> bool {
    match command {
        Command::List(_)
        | Command::Inspect(_)
        | Command::Check(_)
        | Command::Watch(_)
        | Command::Top(_)
        | Command::History(_)
        | Command::Timeline(_)
        | Command::Periods(_) => true,
        Command::Init(args) => args.print,
        Command::Limit(args) => args.only_reads(),
        Command::Migrate(args) => migrate::only_reads(args),
        _ => false,
    }
}

fn dispatch(cli: Cli, behind: Option<run::behind::Behind>) -> Result<Ending, Failure> {
    if let Some(file) = cli.config {
        config::CONFIG_FLAG.get_or_init(|| file);
    }
    config::ONLY_READS.get_or_init(|| only_reads(&cli.command));
    let target = Target {
        store: cli.store.as_deref(),
        op_timeout: cli.op_timeout,
        is_timeout_given: cli.is_timeout_given,
    };
    match cli.command {
        Command::Run(args) => Ok(run::run(target.store, target.op_timeout, *args, behind)),
        Command::Elect(args) => {
            let args = args::RunArgs { is_election: true, metrics_election: true, ..*args };
            Ok(run::run(target.store, target.op_timeout, args, behind))
        }
        Command::Conformance(args) => conformance::run(target, &args),
        Command::Migrate(args) => migrate::run(target, &args),
        Command::Step(args) => step::run(target, &args),
        Command::Doctor(args) => doctor::run(target, &args),
        Command::Watch(args) => {
            target.session(async |client, context| watch::run(client, context, &args).await)
        }
        Command::Revoke(args) => {
            target.session(async |client, context| revoke::run(client, context, &args).await)
        }
        Command::Supervise(args) => supervise::run(target, &args),
        Command::Top(args) => top::run(target, &args),
        Command::History(args) => trail::list(target, &args),
        Command::Timeline(args) => trail::timeline(target, &args),
        Command::Limit(args) => target.session(async |client, _| limit::run(client, &args).await),
        Command::Periods(args) => period::show(target, &args),
        Command::ResetPeriods(args) => period::reset(target, &args),
        Command::Completions { shell } => Ok(help::completions(shell)),
        Command::Man { dir } => help::man(dir.as_deref()),
        Command::Explain { word } => match explain::explain(&word) {
            Some(text) => Ok(admin::print_line(text.trim_end())),
            None => Err(Failure::usage(format_args!(
                "{:?} is no exit code, no name of one and no id of `leasehold doctor`",
                usage::redacted(&word)
            ))),
        },
        Command::List(args) => {
            timing::scan(target, async |client, context| admin::list(client, context, &args).await)
        }
        Command::Inspect(args) => timing::scan(target, async |client, _| admin::inspect(client, &args).await),
        Command::ForceRelease(args) => {
            admin::ask(target, async |client| admin::force_release(client, &args).await)
        }
        Command::Gc(args) => {
            timing::scan(target, async |client, context| gc::run(client, context, &args).await)
        }
        Command::Check(args) => admin::check(target, args),
        Command::Fence(args) => admin::fence(target, &args),
        Command::Init(args) => admin::init(target, &args),
        Command::Epoch(EpochCommand::Raise { above }) => admin::raise_epoch(target, above),
    }
}
