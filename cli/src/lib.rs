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
//! With a [descriptor](leasehold::descriptor), the store also appears in `explain`, `init --print` and `version`.
//! The Cargo features select the built-in stores, which `migrate` needs on the other side of a migration. The
//! command `conformance` needs the default feature of that name.

// Much of the shared code has no caller without `job`. The Linux build finds what is really unused.
#![cfg_attr(not(target_os = "linux"), allow(dead_code, unused_imports))]

mod commands;
mod context;
#[cfg_attr(not(target_os = "linux"), path = "job/unsupported.rs")]
mod job;
mod output;
mod sys;

use std::ffi::OsString;
use std::process::ExitCode;
use std::time::Duration;

use clap::parser::ValueSource;
use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use leasehold::Registry;

use context::connect::Target;
use context::{command_line, config, registry};
use job::args::RunArgs;
use job::behind::Behind;
use output::duration::parse_positive;
use output::exit::{Ending, Exit, Failure};
use output::{help, usage};

/// Run commands under distributed leases, and manage those leases.
#[derive(Debug, Parser)]
#[command(name = "leasehold", version, arg_required_else_help = true, subcommand_required = true)]
struct Cli {
    /// Store URL, connection string, name from a configuration file, or `local` for your own SQLite file [env: LEASEHOLD_STORE]
    #[arg(long, global = true, value_name = "URL-OR-NAME", help_heading = "Global options")]
    store: Option<String>,

    /// Configuration file to read instead of the nearest leasehold.toml [env: LEASEHOLD_CONFIG]
    #[arg(long, global = true, value_name = "FILE", help_heading = "Global options")]
    config: Option<String>,

    /// Upper bound of one store operation, including retries; also of a whole list, inspect, gc or epoch raise, and
    /// of how long run waits for an outage to end. Each attempt gets 40% of it, at least 2s, unless the URL sets
    /// op_timeout or connect_timeout. Without it, a timeout of 5s restarts with each answer
    #[arg(long, global = true, value_name = "DURATION", value_parser = parse_positive, default_value = "5s", hide_default_value = true, help_heading = "Global options")]
    op_timeout: Duration,
    #[arg(skip)]
    is_timeout_given: bool,

    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run a command under a lease, and stop it if the lease is lost
    Run(Box<RunArgs>),
    /// Run a command while elected leader, and campaign again after a loss
    #[command(mut_args(|arg| if arg.get_help_heading() == Some("Sharing") { arg.hide(true) } else { arg }))]
    Elect(Box<RunArgs>),
    /// Take a lease for a fixed time without a command, and print its token
    Acquire(commands::acquire::AcquireArgs),
    /// Release a lease that `acquire` took
    Release(commands::release::ReleaseArgs),
    /// List held leases
    List(commands::list::ListArgs),
    /// Show who holds a name, who waits for it, and how to free it
    Inspect(commands::inspect::InspectArgs),
    /// Stream lease changes, one per line
    Watch(commands::watch::WatchArgs),
    /// Show past holders and who ended their leases, as recorded by `run --history`
    History(commands::history::HistoryArgs),
    /// Draw the recorded history as an SVG
    Timeline(commands::timeline::TimelineArgs),
    /// Show the periods and keys that a periodic job has finished
    Periods(commands::periods::PeriodsArgs),
    /// Forget finished periods and keys, so that the job runs again
    ResetPeriods(commands::reset_periods::ResetArgs),
    /// Show a semaphore's limit, or change it while it is in use
    Limit(commands::limit::LimitArgs),
    /// End another holder's lease at once, at the risk of an overlap
    ForceRelease(commands::force_release::ForceReleaseArgs),
    /// Ask a name's holders to release it; with --force, end their leases safely
    Revoke(commands::revoke::RevokeArgs),
    /// Report, revoke or force-release unhealthy holders by rules
    Supervise(commands::supervise::SuperviseArgs),
    /// Show what is stuck: holders, their waiters, and how to free a name
    Top(commands::top::TopArgs),
    /// Check that the lease is still held with this token
    Check(commands::check::CheckArgs),
    /// Record a fencing token, and reject a stale one
    Fence(commands::fence::FenceArgs),
    /// Run one step of a `run --steps` job unless it is done
    Step(commands::step::StepArgs),
    /// Create the store's schema, or print its SQL
    Init(commands::init::InitArgs),
    /// Manage the fencing token epoch
    #[command(subcommand)]
    Epoch(commands::epoch::EpochCommand),
    /// Delete the records of free leases; tokens keep increasing
    Gc(commands::gc::GcArgs),
    /// Move running clients to another store without double grants
    Migrate(commands::migrate::MigrateArgs),
    /// Run the conformance suite, using temporary lease names
    Conformance(commands::conformance::ConformanceArgs),
    /// Check connectivity, permissions, settings, latency and clock
    Doctor(commands::doctor::DoctorArgs),
    /// Explain an exit code or a `doctor` finding
    Explain(commands::explain::ExplainArgs),
    /// Print a shell completion script
    Completions(commands::completions::CompletionsArgs),
    /// Print the man page
    Man(commands::man::ManArgs),
    /// Print the version, commit and features of this build
    Version,
}

/// Runs the program on this process's arguments, with the stores of `registry`, and returns its exit code.
///
/// Call it once, at the start of `main`, before any thread or async runtime is started. `run` executes the current
/// program again for its helper processes, so whatever precedes this call runs several times. If the command died of a
/// signal, the process raises the same signal and does not return.
#[must_use = "`main` must return the exit code"]
pub fn main(registry: Registry) -> ExitCode {
    // Before anything else: a guardian is small and quick to start.
    #[cfg(target_os = "linux")]
    if std::env::args_os().nth(1).is_some_and(|word| word == job::guardian::WORD) {
        return job::guardian::main();
    }
    registry::REGISTRY.get_or_init(|| registry);
    command_line::hide_secrets();
    let (behind, words) = match Behind::take(command_line::WORDS.clone()) {
        Ok(taken) => taken,
        // The front is gone before anything began.
        Err(_) => return ExitCode::from(Exit::Internal.code()),
    };
    // A panic is a fault of ours and has its code; the guardian ends the command when we are gone.
    let ending = std::panic::catch_unwind(|| match parse(words.clone()) {
        Ok(cli) => dispatch(cli, behind).unwrap_or_else(Failure::report),
        Err(e) => {
            if e.use_stderr() {
                commands::step::note_refused(command(), words);
            }
            usage::report(&e)
        }
    })
    .unwrap_or(Ending::Own(Exit::Internal));
    if let Ending::CommandKilled(signal) = ending {
        sys::die_of(signal);
    }
    ExitCode::from(ending.code())
}

/// The complete definition of the command line.
fn command() -> clap::Command {
    help::laid_out(Cli::command().mut_subcommands(usage::with_both_json_flags))
}

fn parse(words: Vec<OsString>) -> Result<Cli, clap::Error> {
    let matches = command().try_get_matches_from(words)?;
    let is_timeout_given = matches.value_source("op_timeout") == Some(ValueSource::CommandLine);
    Ok(Cli { is_timeout_given, ..Cli::from_arg_matches(&matches)? })
}

/// The commands that create no store. `release` has nothing to write in a new one, whereas `doctor` acquires a lease.
fn only_reads(command: &Command) -> bool {
    match command {
        Command::List(_)
        | Command::Inspect(_)
        | Command::Check(_)
        | Command::Release(_)
        | Command::Watch(_)
        | Command::Top(_)
        | Command::History(_)
        | Command::Timeline(_)
        | Command::Periods(_) => true,
        Command::Init(args) => args.only_reads(),
        Command::Limit(args) => args.only_reads(),
        Command::Migrate(args) => commands::migrate::only_reads(args),
        _ => false,
    }
}

fn dispatch(cli: Cli, behind: Option<Behind>) -> Result<Ending, Failure> {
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
        Command::Run(args) => Ok(commands::run::run(target, *args, behind)),
        Command::Elect(args) => Ok(commands::elect::run(target, *args, behind)),
        Command::Acquire(args) => Ok(commands::acquire::run(target, &args)),
        Command::Release(args) => commands::release::run(target, &args),
        Command::List(args) => commands::list::run(target, &args),
        Command::Inspect(args) => commands::inspect::run(target, &args),
        Command::Watch(args) => commands::watch::run(target, &args),
        Command::History(args) => commands::history::run(target, &args),
        Command::Timeline(args) => commands::timeline::run(target, &args),
        Command::Periods(args) => commands::periods::run(target, &args),
        Command::ResetPeriods(args) => commands::reset_periods::run(target, &args),
        Command::Limit(args) => commands::limit::run(target, &args),
        Command::ForceRelease(args) => commands::force_release::run(target, &args),
        Command::Revoke(args) => commands::revoke::run(target, &args),
        Command::Supervise(args) => commands::supervise::run(target, &args),
        Command::Top(args) => commands::top::run(target, &args),
        Command::Check(args) => commands::check::run(target, args),
        Command::Fence(args) => commands::fence::run(target, &args),
        Command::Step(args) => commands::step::run(target, &args),
        Command::Init(args) => commands::init::run(target, &args),
        Command::Epoch(args) => commands::epoch::run(target, args),
        Command::Gc(args) => commands::gc::run(target, &args),
        Command::Migrate(args) => commands::migrate::run(target, &args),
        Command::Conformance(args) => commands::conformance::run(target, &args),
        Command::Doctor(args) => commands::doctor::run(target, &args),
        Command::Explain(args) => commands::explain::run(&args),
        Command::Completions(args) => Ok(commands::completions::run(command(), &args)),
        Command::Man(args) => commands::man::run(command(), &args),
        Command::Version => Ok(commands::version::run()),
    }
}

/// The command lines of the last release's manual.
#[cfg(test)]
mod frozen {
    use clap::error::ErrorKind;

    use super::parse;

    fn lines(file: &str) -> Vec<&str> {
        let lines = Vec::from_iter(file.lines().filter(|line| !line.is_empty() && !line.starts_with('#')));
        assert!(lines.len() > 20, "they were found");
        lines
    }

    /// The words that a shell makes of `line`.
    fn words(line: &str) -> Vec<std::ffi::OsString> {
        const SETUP: &str =
            "token=7 TOKEN=7 DEPLOY_TOKEN=7 FREEZE=7 FROM=redis://a TO=redis://b; cat() { echo 7; }";
        let script = format!("{SETUP}; printf '%s\\n' {line}");
        let printed = std::process::Command::new("sh").args(["-c", &script]).output().expect("a shell");
        String::from_utf8_lossy(&printed.stdout).lines().map(Into::into).collect()
    }

    #[test]
    fn every_command_line_parses() {
        let lines = lines(include_str!("../../dev/frozen/commands.txt"));
        let refusal = |line| parse(words(line)).err().map(|error| format!("{line}: {error}"));
        assert_eq!(Vec::from_iter(lines.into_iter().filter_map(refusal)), Vec::<String>::new());
        assert!(refusal("leasehold run --ttl soon job true").is_some());
    }

    #[test]
    fn every_flag_is_known() {
        let is_unknown = |line: &String| {
            let kind =
                parse(line.split_whitespace().map(Into::into).collect()).err().map(|error| error.kind());
            matches!(kind, Some(ErrorKind::UnknownArgument | ErrorKind::InvalidSubcommand))
        };
        let mut calls = Vec::new();
        for line in lines(include_str!("../../dev/frozen/flags.txt")) {
            let (command, flags) = line.split_once(':').expect("a subcommand and its flags");
            calls.extend(flags.split(' ').map(|flag| format!("leasehold {command} {flag}")));
        }
        assert_eq!(Vec::from_iter(calls.into_iter().filter(is_unknown)), Vec::<String>::new());
        assert!(["leasehold run --gone", "leasehold gone"].map(str::to_owned).iter().all(is_unknown));
    }
}
