//! The command line.

use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Parser, Subcommand, ValueEnum};
use leasehold::{LeaseName, Lock, Schedule, Token, Zone};
use rustix::process::Signal;

use crate::duration::{parse, parse_positive};
use crate::exit;

/// Run commands under distributed leases, and manage those leases.
#[derive(Debug, Parser)]
#[command(name = "leasehold", version, arg_required_else_help = true, subcommand_required = true)]
pub(crate) struct Cli {
    /// Store URL, connection string, or name from a configuration file [env: LEASEHOLD_STORE]
    #[arg(long, global = true, value_name = "URL-OR-NAME", help_heading = "Global options")]
    pub(crate) store: Option<String>,

    /// Configuration file to read instead of ./leasehold.toml [env: LEASEHOLD_CONFIG]
    #[arg(long, global = true, value_name = "FILE", help_heading = "Global options")]
    pub(crate) config: Option<String>,

    /// Timeout of one store operation, including retries. Each attempt gets 40% of it, at least 2s, unless the URL
    /// sets op_timeout or connect_timeout. If given, it also limits a whole list, inspect, gc or epoch raise
    #[arg(long, global = true, value_name = "DURATION", value_parser = parse_positive, default_value = "5s", help_heading = "Global options")]
    pub(crate) op_timeout: Duration,
    #[arg(skip)]
    pub(crate) is_timeout_given: bool,

    #[command(subcommand)]
    pub(crate) command: Command,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Run a command under a lease, and stop it if the lease is lost
    Run(Box<RunArgs>),
    /// Run a command while elected leader, and campaign again after a loss
    #[command(mut_args(|arg| if arg.get_help_heading() == Some("Sharing") { arg.hide(true) } else { arg }))]
    Elect(Box<RunArgs>),
    /// List held leases
    List(ListArgs),
    /// Show each holder of a name, with its mode, token and remaining time
    Inspect(InspectArgs),
    /// Stream lease changes, one per line
    Watch(crate::watch::WatchArgs),
    /// Show past holders, as recorded by `run --history`
    History(crate::trail::HistoryArgs),
    /// Draw the recorded history as an SVG
    Timeline(crate::trail::TimelineArgs),
    /// Show the periods and keys that a periodic job has finished
    Periods(crate::period::PeriodsArgs),
    /// Forget finished periods and keys, so that the job runs again
    ResetPeriods(crate::period::ResetArgs),
    /// Show a semaphore's limit, or change it while it is in use
    Limit(crate::limit::LimitArgs),
    /// Release another holder's lease, by token or fingerprint
    ForceRelease(ForceReleaseArgs),
    /// Ask all current holders of a name to release it, and wait for them
    Revoke(RevokeArgs),
    /// Report, revoke or force-release unhealthy holders by rules
    Supervise(crate::supervise::SuperviseArgs),
    /// Show a live view of leases, unhealthy ones first
    Top(crate::top::TopArgs),
    /// Check that the lease is still held with this token
    Check(CheckArgs),
    /// Record a fencing token, and reject a stale one
    Fence(FenceArgs),
    /// Run one step of a `run --steps` job unless it is done
    Step(StepArgs),
    /// Create the store's schema, or print its SQL
    Init(InitArgs),
    /// Manage the fencing token epoch
    #[command(subcommand)]
    Epoch(EpochCommand),
    /// Delete the records of free leases; tokens keep increasing
    Gc(crate::gc::GcArgs),
    /// Move running clients to another store without double grants
    Migrate(crate::migrate::MigrateArgs),
    /// Run the conformance suite, using temporary lease names
    Conformance(ConformanceArgs),
    /// Check connectivity, permissions, settings, latency and clock
    Doctor(DoctorArgs),
    /// Explain an exit code or a `doctor` finding
    Explain {
        /// A number, a name such as `lost`, an id such as LH012, or a table: alerts, dashboard, findings, metrics,
        /// stores, urls
        word: String,
    },
    /// Print a shell completion script
    Completions {
        /// Shell to complete for
        shell: clap_complete::Shell,
    },
    /// Print the man page
    Man {
        /// Write one page per subcommand into this directory instead
        #[arg(long, value_name = "DIR")]
        dir: Option<PathBuf>,
    },
}

/// What can be done with the epoch.
#[derive(Clone, Copy, Debug, clap::Subcommand)]
pub(crate) enum EpochCommand {
    /// Make all future tokens larger than any that the store remembers. Use it after a restore or data loss
    Raise {
        /// Also exceed this token: the highest one that any resource has seen
        #[arg(long, value_name = "TOKEN", value_parser = token)]
        above: Option<Token>,
    },
}

/// What the command's process tree gets when the lease is lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum OnLost {
    /// Send --signal, then SIGKILL after --kill-after; both before the lease expires
    Terminate,
    /// Send SIGKILL
    Kill,
    /// Print a warning and let the command continue without a lease
    Warn,
}

/// What happens to the command when somebody asks for its lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum OnRevoke {
    /// Let the command run for the grace period of the request, then stop it
    Finish,
    /// Send --signal at once, then SIGKILL after --kill-after
    Stop,
    /// Keep running, and notify the requester
    Refuse,
}

#[derive(Debug, Args)]
pub(crate) struct RunArgs {
    /// Fail at once if the lease is held
    #[arg(short = 'n', long, aliases = ["nonblock", "nb"], conflicts_with = "wait", help_heading = "Waiting")]
    pub(crate) no_wait: bool,

    /// Give up after this time; 0 means --no-wait [default: no limit]
    #[arg(short = 'w', long, visible_alias = "timeout", value_name = "DURATION", value_parser = parse, allow_hyphen_values = true, help_heading = "Waiting")]
    pub(crate) wait: Option<Duration>,

    #[command(flatten)]
    pub(crate) mode: ModeArgs,

    /// Take N of the --limit permits at once
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=i64::from(Lock::LIMIT_MAX)), help_heading = "Sharing")]
    pub(crate) permits: Option<u32>,

    /// Time zone of a calendar period, such as Europe/Athens; the same on every host [default: the local zone]
    #[arg(long, value_name = "ZONE", value_parser = crate::period::zone, help_heading = "Sharing")]
    pub(crate) tz: Option<Zone>,

    /// Shift the boundaries of --once-per. With -1m, a run at 23:59:58 counts for the next day
    #[arg(long, value_name = "DURATION", value_parser = crate::period::offset, allow_hyphen_values = true, help_heading = "Sharing")]
    pub(crate) period_offset: Option<leasehold::PeriodOffset>,

    /// Forget the key of --once-for this long after the command has succeeded [default: never]
    #[arg(long, value_name = "DURATION", value_parser = crate::duration::parse_positive, allow_hyphen_values = true, help_heading = "Sharing")]
    pub(crate) forget_after: Option<Duration>,

    #[arg(skip)]
    pub(crate) is_election: bool,

    /// Exit code if the lease is held or the wait times out
    #[arg(short = 'E', long, value_name = "N", default_value_t = exit::Exit::Busy.code(), help_heading = "Waiting")]
    pub(crate) conflict_exit_code: u8,

    /// Run STRING through $SHELL -c (default /bin/sh)
    #[arg(short = 'c', long = "command", value_name = "STRING", conflicts_with = "argv")]
    pub(crate) shell_command: Option<OsString>,

    /// Time until the lease expires without a renewal
    #[arg(long, value_name = "DURATION", value_parser = parse_positive, default_value = "30s", allow_hyphen_values = true, help_heading = "Lease")]
    pub(crate) ttl: Duration,

    /// Maximum hold time; the command is stopped before it is reached
    #[arg(long, value_name = "DURATION", value_parser = parse_positive, allow_hyphen_values = true, help_heading = "Lease")]
    pub(crate) max_hold: Option<Duration>,

    /// Minimum hold time, even if the command exits sooner (not if leasehold is killed)
    #[arg(long, value_name = "DURATION", value_parser = parse, default_value = "0", allow_hyphen_values = true, help_heading = "Lease")]
    pub(crate) min_hold: Duration,

    /// Keep the lease unavailable for this time after a loss, a crash or a killed command
    #[arg(long, value_name = "DURATION", value_parser = parse, default_value = "0", allow_hyphen_values = true, help_heading = "Lease")]
    pub(crate) lock_delay: Duration,

    /// Stop the command after this time without progress on --progress-fd or --progress-file
    #[arg(long, value_name = "DURATION", value_parser = parse_positive, requires = "progress", allow_hyphen_values = true, help_heading = "Progress")]
    pub(crate) progress_every: Option<Duration>,

    /// File descriptor on which the command reports progress, as in `echo . >&3`
    #[arg(long, value_name = "N", requires = "progress_every", group = "progress", value_parser = clap::value_parser!(i32).range(3..=255), help_heading = "Progress")]
    pub(crate) progress_fd: Option<i32>,

    /// File that the command modifies to report progress
    #[arg(
        long,
        value_name = "PATH",
        requires = "progress_every",
        group = "progress",
        help_heading = "Progress"
    )]
    pub(crate) progress_file: Option<PathBuf>,

    /// Run STRING with /bin/sh -c after --max-hold or --progress-every stopped the command
    #[arg(long, value_name = "STRING", help_heading = "Progress")]
    pub(crate) on_overrun: Option<OsString>,

    /// Time between --signal and SIGKILL [default: 5s, at most a sixth of the TTL]
    #[arg(short = 'k', long, value_name = "DURATION", value_parser = parse, allow_hyphen_values = true, help_heading = "Stopping the command")]
    pub(crate) kill_after: Option<Duration>,

    /// Signal that stops the command
    #[arg(short = 's', long, value_name = "SIGNAL", value_parser = signal, default_value = "TERM", help_heading = "Stopping the command")]
    pub(crate) signal: Signal,

    /// Action when the lease is lost
    #[arg(long, value_enum, default_value = "terminate", help_heading = "Stopping the command")]
    pub(crate) on_lost: OnLost,

    /// Action on `leasehold revoke`; polls once per renewal interval [default: ignore requests]
    #[arg(long, value_enum, help_heading = "Stopping the command")]
    pub(crate) on_revoke: Option<OnRevoke>,

    /// Record each `leasehold step` under this job name, so that a rerun after a failure skips finished steps
    #[arg(long, value_name = "JOB", help_heading = "Progress")]
    pub(crate) steps: Option<String>,

    /// Serve Prometheus metrics at /metrics; a bare port binds to 127.0.0.1
    #[arg(long, value_name = "ADDRESS:PORT", value_parser = address, help_heading = "Monitoring")]
    pub(crate) metrics_listen: Option<SocketAddr>,

    /// Write metrics to a file for the node exporter's textfile collector
    #[arg(long, value_name = "FILE", help_heading = "Monitoring")]
    pub(crate) metrics_textfile: Option<PathBuf>,

    /// Add a label to all metrics, such as job=nightly; repeatable
    #[arg(long, value_name = "KEY=VALUE", value_parser = key_value, help_heading = "Monitoring")]
    pub(crate) metrics_label: Vec<(String, String)>,

    /// Report this lease as a leader election, with its name as a label
    #[arg(long, help_heading = "Monitoring")]
    pub(crate) metrics_election: bool,

    /// Send traces and metrics to the OpenTelemetry collector at OTEL_EXPORTER_OTLP_ENDPOINT (feature otel)
    #[arg(long, help_heading = "Monitoring")]
    pub(crate) otel: bool,

    /// Record an audit log for `leasehold history`; auto uses the store's table, or else a local file [env:
    /// LEASEHOLD_HISTORY]
    #[arg(long, value_name = "auto|FILE", help_heading = "Monitoring")]
    pub(crate) history: Option<PathBuf>,

    /// Stop waiting, or stop the command, when leasehold's parent process exits
    #[arg(long, help_heading = "Stopping the command")]
    pub(crate) die_with_parent: bool,

    /// Holder label shown by `list` and `inspect` [default: user@host]
    #[arg(long, visible_alias = "label", value_name = "TEXT", help_heading = "Lease")]
    pub(crate) owner: Option<String>,

    /// Holder metadata; repeatable
    #[arg(long, value_name = "KEY=VALUE", value_parser = key_value, help_heading = "Lease")]
    pub(crate) meta: Vec<(String, String)>,

    /// Print only errors
    #[arg(short = 'q', long, conflicts_with = "verbose", help_heading = "Output")]
    pub(crate) quiet: bool,

    /// Print details
    #[arg(short = 'v', long, action = clap::ArgAction::Count, help_heading = "Output")]
    pub(crate) verbose: u8,

    /// Write one JSON object per event to stderr
    #[arg(long, help_heading = "Output")]
    pub(crate) json: bool,

    /// Lease name
    #[arg(value_name = "NAME", value_parser = name)]
    pub(crate) name: LeaseName,

    /// Command and arguments; options after its first word belong to the command
    #[arg(value_name = "COMMAND", trailing_var_arg = true, required_unless_present = "shell_command")]
    pub(crate) argv: Vec<OsString>,
}

#[derive(Debug, Args)]
#[group(multiple = false)]
pub(crate) struct ModeArgs {
    /// Run alone (the default)
    #[arg(short = 'x', long = "exclusive", short_alias = 'e', help_heading = "Sharing")]
    _exclusive: bool,

    /// Run beside other --shared runs, but never beside an exclusive one
    #[arg(long, conflicts_with = "min_hold", help_heading = "Sharing")]
    pub(crate) shared: bool,

    /// Allow N runs at a time. All of them must give the same N, unless `leasehold limit` has set one
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=i64::from(Lock::LIMIT_MAX)), help_heading = "Sharing")]
    pub(crate) limit: Option<u32>,

    /// Skip the command if it has already succeeded in this period, on any host. PERIOD is hour, day, week or month in
    /// the calendar of --tz, or a duration, which is aligned to UTC
    #[arg(long, value_name = "PERIOD", value_parser = crate::period::per, allow_hyphen_values = true, help_heading = "Sharing")]
    pub(crate) once_per: Option<Schedule>,

    /// Skip the command if it has already succeeded for this key, on any host
    #[arg(long, value_name = "KEY", value_parser = crate::period::key, help_heading = "Sharing")]
    pub(crate) once_for: Option<Schedule>,
}

/// How answers are written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Output {
    /// Aligned columns
    Table,
    /// Also show the holder's host and process
    Wide,
    /// JSON: tokens as strings, times in RFC 3339, durations in `*_ms`
    Json,
}

#[derive(Debug, Args)]
pub(crate) struct ListArgs {
    /// Filter by name prefix
    #[arg(value_name = "PREFIX", default_value = "")]
    pub(crate) prefix: String,
    /// Output format
    #[arg(short = 'o', long, value_enum, default_value = "table")]
    pub(crate) output: Output,
}

#[derive(Debug, Args)]
pub(crate) struct InspectArgs {
    /// Lease name
    #[arg(value_name = "NAME", value_parser = name)]
    pub(crate) name: LeaseName,
    /// Output format
    #[arg(short = 'o', long, value_enum, default_value = "table")]
    pub(crate) output: Output,
}

#[derive(Debug, Args)]
#[command(group = clap::ArgGroup::new("compared").required(true).args(["token", "holder"]))]
pub(crate) struct ForceReleaseArgs {
    /// Lease name
    #[arg(value_name = "NAME", value_parser = name)]
    pub(crate) name: LeaseName,
    /// Release only if the lease has this fencing token
    #[arg(long, value_name = "N", value_parser = token)]
    pub(crate) token: Option<Token>,
    /// Release only if the holder has this fingerprint (see `inspect`)
    #[arg(long, value_name = "FINGERPRINT", value_parser = fingerprint)]
    pub(crate) holder: Option<String>,
    /// Reason, reported to the holder
    #[arg(long, value_name = "TEXT", value_parser = line)]
    pub(crate) reason: String,
    /// Requester, reported to the holder [default: user@host]
    #[arg(long, value_name = "TEXT", value_parser = line)]
    pub(crate) by: Option<String>,
    /// Keep the lease unavailable for this time afterwards
    #[arg(long, value_name = "DURATION", value_parser = parse, default_value = "0", allow_hyphen_values = true)]
    pub(crate) keep_for: Duration,
}

#[derive(Debug, Args)]
pub(crate) struct RevokeArgs {
    /// Lease name
    #[arg(value_name = "NAME", value_parser = name)]
    pub(crate) name: LeaseName,
    /// Grace period for the holder to release the lease
    #[arg(long, value_name = "DURATION", value_parser = parse, default_value = "30s", allow_hyphen_values = true)]
    pub(crate) within: Duration,
    /// Reason, reported to the holder
    #[arg(long, value_name = "TEXT", value_parser = line)]
    pub(crate) reason: String,
    /// Requester, reported to the holder [default: user@host]
    #[arg(long, value_name = "TEXT", value_parser = line)]
    pub(crate) by: Option<String>,
    /// Ask only the holders with this fencing token [default: all current holders]
    #[arg(long, value_name = "N", value_parser = token)]
    pub(crate) token: Option<Token>,
    /// Force the release after the grace period
    #[arg(long)]
    pub(crate) force: bool,
    /// Keep the lease unavailable for this time after a forced release [default: until the holder's deadline]
    #[arg(long, value_name = "DURATION", value_parser = parse, requires = "force", allow_hyphen_values = true)]
    pub(crate) keep_for: Option<Duration>,
}

#[derive(Debug, Args)]
pub(crate) struct ConformanceArgs {
    /// Run only cases whose names contain TEXT, such as `mutex/`
    #[arg(long, value_name = "TEXT", default_value = "")]
    pub(crate) filter: String,
    /// Write one JSON object per line
    #[arg(long)]
    pub(crate) json: bool,
    /// Also write the results to FILE as JUnit XML
    #[arg(long, value_name = "FILE")]
    pub(crate) junit: Option<std::path::PathBuf>,
    /// Number of cases to run concurrently
    #[arg(long, value_name = "N", default_value_t = 8, value_parser = clap::value_parser!(u8).range(1..=64))]
    pub(crate) threads: u8,
    /// Run the endurance group instead: distance, crowds and many names. It needs a server of its own
    #[arg(long)]
    pub(crate) endurance: bool,
    /// Timeout of one case [default: 60s, or 10m with --endurance]
    #[arg(long, value_name = "DURATION", value_parser = parse_positive)]
    pub(crate) case_timeout: Option<Duration>,
}

#[derive(Debug, Args)]
pub(crate) struct InitArgs {
    /// Print the schema SQL (PostgreSQL, MySQL) or the Role (Kubernetes) without connecting
    #[arg(long)]
    pub(crate) print: bool,
    /// Also print the privileges that this role needs; on Kubernetes, the ServiceAccount's name
    #[arg(long, requires = "print", value_name = "ROLE")]
    pub(crate) role: Option<String>,
}

#[derive(Debug, Args)]
#[command(
    after_help = "Exit codes: 0 no findings, or only notes; 1 a warning; 2 the store cannot grant leases or guarantee mutual exclusion."
)]
pub(crate) struct DoctorArgs {
    /// Check the store's latency against this TTL
    #[arg(long, value_name = "DURATION", value_parser = parse_positive, default_value = "30s")]
    pub(crate) ttl: Duration,
    /// Write one JSON object
    #[arg(long)]
    pub(crate) json: bool,
}

#[derive(Debug, Args)]
pub(crate) struct CheckArgs {
    /// Lease name [env: LEASEHOLD_NAME]
    #[arg(value_name = "NAME", value_parser = name)]
    pub(crate) name: Option<LeaseName>,
    /// Fencing token [env: LEASEHOLD_TOKEN]
    #[arg(long, value_name = "T", value_parser = token)]
    pub(crate) token: Option<Token>,
    /// Print nothing; only set the exit code
    #[arg(short = 'q', long)]
    pub(crate) quiet: bool,
}

#[derive(Debug, Args)]
pub(crate) struct FenceArgs {
    /// Name of the protected resource, usually the lease name
    #[arg(value_name = "NAME", value_parser = fenced_name)]
    pub(crate) name: LeaseName,
    /// Fencing token [env: LEASEHOLD_TOKEN]
    #[arg(long, value_name = "T", value_parser = token)]
    pub(crate) token: Option<Token>,
    /// Atomically replace FILE with stdin unless the token is stale. The high-water mark is kept in FILE.fence, not
    /// in the store
    #[arg(long, value_name = "FILE")]
    pub(crate) replace: Option<PathBuf>,
    /// Print nothing; only set the exit code
    #[arg(short = 'q', long)]
    pub(crate) quiet: bool,
}

#[derive(Debug, Args)]
pub(crate) struct StepArgs {
    /// Save the command's output (up to 64 KiB) and replay it when the step is skipped
    #[arg(short = 'o', long)]
    pub(crate) keep_output: bool,
    /// Do not report a skipped step
    #[arg(short = 'q', long)]
    pub(crate) quiet: bool,
    /// Fencing token of the job's lease [env: LEASEHOLD_TOKEN]
    #[arg(long, value_name = "T", value_parser = token)]
    pub(crate) token: Option<Token>,
    /// Name of the job's lease
    #[arg(value_name = "NAME", value_parser = fenced_name)]
    pub(crate) name: LeaseName,
    /// Step name, unique within the job
    #[arg(value_name = "KEY")]
    pub(crate) key: String,
    /// The command and its arguments
    #[arg(value_name = "COMMAND", trailing_var_arg = true, required = true)]
    pub(crate) argv: Vec<OsString>,
}

pub(crate) fn name(text: &str) -> Result<LeaseName, String> {
    text.parse::<LeaseName>().map_err(|e| e.to_string())
}

/// A name whose mark the command raises. Raising one of leasehold's own would stop a migration, or revocations.
pub(crate) fn fenced_name(text: &str) -> Result<LeaseName, String> {
    if text.starts_with(LeaseName::RESERVED) {
        return Err(format!("names that begin with {:?} are reserved: choose another", LeaseName::RESERVED));
    }
    name(text)
}

pub(crate) fn token(text: &str) -> Result<Token, String> {
    text.parse::<Token>().map_err(|e| e.to_string())
}

fn fingerprint(text: &str) -> Result<String, String> {
    let digits = text.strip_prefix('#').unwrap_or(text).to_ascii_lowercase();
    if digits.len() == 8 && digits.bytes().all(|b| b.is_ascii_hexdigit()) {
        Ok(digits)
    } else {
        Err("a fingerprint has eight hexadecimal digits: `leasehold inspect NAME` shows it".to_owned())
    }
}

/// A text of one line: what is written into records and logs must not forge lines of them.
fn line(text: &str) -> Result<String, String> {
    if text.trim().is_empty() {
        return Err("it must not be empty".to_owned());
    }
    if text.len() > 512 {
        return Err("it has at most 512 bytes".to_owned());
    }
    if text.chars().any(char::is_control) {
        return Err("it must not hold control characters".to_owned());
    }
    Ok(text.to_owned())
}

fn key_value(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((key, value)) if !key.is_empty() => Ok((key.to_owned(), value.to_owned())),
        _ => Err("write KEY=VALUE".to_owned()),
    }
}

/// An address for `--metrics-listen`; a port alone is one of this machine.
fn address(text: &str) -> Result<SocketAddr, String> {
    match text.trim_start_matches(':').parse::<u16>() {
        Ok(port) => Ok(SocketAddr::from(([127, 0, 0, 1], port))),
        Err(_) => text.parse().map_err(|_| "write ADDRESS:PORT, such as 127.0.0.1:9187".to_owned()),
    }
}

/// Signals that may be named, in the order of their numbers.
const SIGNALS: [(&str, Signal); 9] = [
    ("HUP", Signal::HUP),
    ("INT", Signal::INT),
    ("QUIT", Signal::QUIT),
    ("ABRT", Signal::ABORT),
    ("KILL", Signal::KILL),
    ("USR1", Signal::USR1),
    ("USR2", Signal::USR2),
    ("ALRM", Signal::ALARM),
    ("TERM", Signal::TERM),
];

/// The name of a signal, such as SIGTERM, or its number.
pub(crate) fn signal_name(number: i32) -> String {
    let known = nix::sys::signal::Signal::try_from(number);
    known.map_or_else(|_| format!("signal {number}"), |signal| signal.to_string())
}

fn signal(text: &str) -> Result<Signal, String> {
    let word = text.to_ascii_uppercase();
    let word = word.strip_prefix("SIG").unwrap_or(&word);
    let number = word.parse::<i32>().ok();
    let found = SIGNALS.iter().find(|(name, signal)| *name == word || Some(signal.as_raw()) == number);
    found.map(|(_, signal)| *signal).ok_or_else(|| {
        format!("not a signal that ends a command; use one of {}", SIGNALS.map(|(name, _)| name).join(", "))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(words: &[&str]) -> Result<RunArgs, clap::Error> {
        let words = ["leasehold", "run"].into_iter().chain(words.iter().copied());
        Cli::try_parse_from(words).map(|cli| match cli.command {
            Command::Run(run) => *run,
            other => panic!("{other:?}"),
        })
    }

    #[test]
    fn the_definition_is_sound() {
        crate::usage::command().debug_assert();
    }

    #[test]
    fn what_follows_the_first_word_of_the_command_is_left_alone() {
        for words in [
            &["-n", "job", "cmd", "-v", "--json", "--", "-n"][..],
            &["-n", "job", "--", "cmd", "-v", "--json", "--", "-n"],
            &["job", "-n", "cmd", "-v", "--json", "--", "-n"],
            &["job", "-n", "--", "cmd", "-v", "--json", "--", "-n"],
        ] {
            let run = run(words).expect("legal");
            assert_eq!(run.argv, ["cmd", "-v", "--json", "--", "-n"], "{words:?}");
            assert_eq!((run.verbose, run.json, run.no_wait, run.name.as_str()), (0, false, true, "job"));
        }
        let dashed = run(&["--", "--job", "-x"]).expect("legal");
        assert_eq!((dashed.name.as_str(), dashed.argv), ("--job", vec!["-x".into()]));
        let shell = run(&["job", "-c", "exit 7"]).expect("legal");
        assert_eq!(shell.shell_command, Some("exit 7".into()));
    }

    #[test]
    fn nonsense_is_refused() {
        for words in [
            &["job"][..],
            &[],
            &["", "cmd"],
            &["a\nb", "cmd"],
            &["-n", "-w", "3", "job", "cmd"],
            &["-w", "nan", "job", "cmd"],
            &["-w", "-1", "job", "cmd"],
            &["-w", "", "job", "cmd"],
            &["--ttl", "0", "job", "cmd"],
            &["--ttl", "inf", "job", "cmd"],
            &["-E", "256", "job", "cmd"],
            &["-E", "-1", "job", "cmd"],
            &["-s", "STOP", "job", "cmd"],
            &["-q", "-v", "job", "cmd"],
            &["--meta", "x", "job", "cmd"],
            &["--frobnicate", "job", "cmd"],
            &["-c", "true", "job", "cmd"],
        ] {
            assert!(run(words).is_err(), "{words:?} was taken");
        }
        assert_eq!(run(&["-s", "sigint", "j", "c"]).expect("legal").signal, Signal::INT);
        assert_eq!(run(&["-s", "9", "j", "c"]).expect("legal").signal, Signal::KILL);
        assert!(run(&["--nb", "j", "c"]).expect("legal").no_wait);
        assert_eq!(run(&["--timeout", "2m", "j", "c"]).expect("legal").wait, Some(Duration::from_secs(120)));
    }
}
