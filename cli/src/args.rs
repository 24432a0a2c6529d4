//! The command line.

use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Parser, Subcommand, ValueEnum};
use leasehold::{LeaseName, Token};
use rustix::process::Signal;

use crate::duration::{parse, parse_positive};
use crate::exit;

/// Run any command under a lease, and look after leases.
#[derive(Debug, Parser)]
#[command(
    name = "leasehold",
    version,
    arg_required_else_help = true,
    subcommand_required = true,
    after_help = exit::help_section()
)]
pub(crate) struct Cli {
    /// Store: a URL (sqlite:///var/lib/leases.db) or a name from a configuration file [env: LEASEHOLD_STORE]
    #[arg(long, global = true, value_name = "URL-OR-NAME")]
    pub(crate) store: Option<String>,

    /// Configuration file to read instead of ./leasehold.toml [env: LEASEHOLD_CONFIG]
    #[arg(long, global = true, value_name = "FILE")]
    pub(crate) config: Option<String>,

    /// How long one operation of the store may take, retries included. One try gets two fifths of it, at least 2s,
    /// unless the URL sets op_timeout or connect_timeout
    #[arg(long, global = true, value_name = "DURATION", value_parser = parse_positive, default_value = "5s")]
    pub(crate) op_timeout: Duration,

    #[command(subcommand)]
    pub(crate) command: Command,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Run a command while holding a lease, and stop it before the lease can be somebody else's
    Run(Box<RunArgs>),
    /// List the names that are taken
    List(ListArgs),
    /// Show one name: who holds it, with which token, for how long
    Inspect(InspectArgs),
    /// Tell of every change, one a line, until nobody reads any more
    Watch(crate::watch::WatchArgs),
    /// Who held a name from when to when, with which token, and how it ended: from what `run --history` wrote
    History(crate::trail::HistoryArgs),
    /// Draw who held what, losses and refused writes, as an SVG
    Timeline(crate::trail::TimelineArgs),
    /// End somebody's grant, compared by its token or its holder
    ForceRelease(ForceReleaseArgs),
    /// Ask somebody to give a lease back, and wait until that has happened
    Revoke(RevokeArgs),
    /// Supervise holders by rules: report, revoke or force-release unhealthy ones
    Supervise(crate::supervise::SuperviseArgs),
    /// Show who holds what, again and again, those in trouble first
    Top(crate::top::TopArgs),
    /// Inside a job: is the lease still held with this token?
    Check(CheckArgs),
    /// Record a token as the highest seen; refuse a smaller one
    Fence(FenceArgs),
    /// Inside a job of `run --steps`: run a command unless it is done already, and record that it is
    Step(StepArgs),
    /// Make the store's schema where it is missing, or print its statements
    Init(InitArgs),
    /// Look after the epoch of the fencing tokens
    #[command(subcommand)]
    Epoch(EpochCommand),
    /// Remove the records that free names have left behind; no token can fall
    Gc,
    /// Move a working fleet from one store to another, without a moment of two holders
    Migrate(crate::migrate::MigrateArgs),
    /// Judge a store: run the suite of cases against it, under names of its own, and clean up
    Conformance(ConformanceArgs),
    /// Find out what is wrong with a store: reach, rights, settings, speed, clock
    Doctor(DoctorArgs),
    /// Explain an exit code or a finding
    Explain {
        /// A number, a name such as `lost`, an id such as LH012, or a table: alerts, dashboard, findings, metrics,
        /// stores, urls
        word: String,
    },
}

/// What can be done with the epoch.
#[derive(Clone, Copy, Debug, clap::Subcommand)]
pub(crate) enum EpochCommand {
    /// Lift every later token above everything that was ever granted: after the store was restored
    /// from a copy, or has lost data
    Raise,
}

/// What the command's process tree gets when the lease is lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum OnLost {
    /// The first signal, and SIGKILL after --kill-after; both before the deadline
    Terminate,
    /// SIGKILL
    Kill,
    /// Only a warning is printed: the command runs on without a lease
    Warn,
}

/// What happens to the command when somebody asks for its lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum OnRevoke {
    /// It has the time that it was given; if it has not ended by then, it gets the first signal, and SIGKILL after
    /// --kill-after
    Finish,
    /// It gets the first signal at once, to write a checkpoint, and SIGKILL after --kill-after
    Stop,
    /// It runs on, and whoever asks is told
    Refuse,
}

#[derive(Debug, Args)]
#[command(after_help = exit::help_section())]
pub(crate) struct RunArgs {
    /// Fail at once when the lease is taken
    #[arg(short = 'n', long, aliases = ["nonblock", "nb"], conflicts_with = "wait")]
    pub(crate) no_wait: bool,

    /// Give up after this time; 0 is --no-wait. A bare number is in seconds [default: wait for ever]
    #[arg(short = 'w', long, visible_alias = "timeout", value_name = "DURATION", value_parser = parse, allow_hyphen_values = true)]
    pub(crate) wait: Option<Duration>,

    /// Accepted for compatibility with flock(1): leases are always exclusive
    #[arg(short = 'x', long = "exclusive", short_alias = 'e', hide = true)]
    _exclusive: bool,

    /// Exit code when the lease is taken, or the wait is over
    #[arg(short = 'E', long, value_name = "N", default_value_t = exit::Exit::Busy.code())]
    pub(crate) conflict_exit_code: u8,

    /// Run STRING through $SHELL -c (default /bin/sh)
    #[arg(short = 'c', long = "command", value_name = "STRING", conflicts_with = "argv")]
    pub(crate) shell_command: Option<OsString>,

    /// How long the store keeps the name without a renewal
    #[arg(long, value_name = "DURATION", value_parser = parse_positive, default_value = "30s", allow_hyphen_values = true)]
    pub(crate) ttl: Duration,

    /// Longest hold: the command is stopped early enough to have ended by then (see --kill-after)
    #[arg(long, value_name = "DURATION", value_parser = parse_positive, allow_hyphen_values = true)]
    pub(crate) max_hold: Option<Duration>,

    /// Shortest hold: the name stays taken so long even if the command ends sooner (but not if leasehold is killed)
    #[arg(long, value_name = "DURATION", value_parser = parse, default_value = "0", allow_hyphen_values = true)]
    pub(crate) min_hold: Duration,

    /// How long the name stays taken after a lease that was lost, or whose program died or command was killed
    #[arg(long, value_name = "DURATION", value_parser = parse, default_value = "0", allow_hyphen_values = true)]
    pub(crate) lock_delay: Duration,

    /// Longest time without progress, which --progress-fd or --progress-file shows: then the command is stopped
    #[arg(long, value_name = "DURATION", value_parser = parse_positive, requires = "progress", allow_hyphen_values = true)]
    pub(crate) progress_every: Option<Duration>,

    /// A descriptor that the command gets, and writes anything to while its work goes on, such as `echo . >&3`
    #[arg(long, value_name = "N", requires = "progress_every", group = "progress", value_parser = clap::value_parser!(i32).range(3..=255))]
    pub(crate) progress_fd: Option<i32>,

    /// A file that the command touches or writes while its work goes on
    #[arg(long, value_name = "PATH", requires = "progress_every", group = "progress")]
    pub(crate) progress_file: Option<PathBuf>,

    /// Run STRING through /bin/sh -c when --max-hold or --progress-every has ended the command
    #[arg(long, value_name = "STRING")]
    pub(crate) on_overrun: Option<OsString>,

    /// Time between the first signal and SIGKILL [default: 5s, at most a sixth of the ttl]
    #[arg(short = 'k', long, value_name = "DURATION", value_parser = parse, allow_hyphen_values = true)]
    pub(crate) kill_after: Option<Duration>,

    /// First signal to the command when the lease is lost
    #[arg(short = 's', long, value_name = "SIGNAL", value_parser = signal, default_value = "TERM")]
    pub(crate) signal: Signal,

    /// What happens to the command when the lease is lost
    #[arg(long, value_enum, default_value = "terminate")]
    pub(crate) on_lost: OnLost,

    /// What happens to the command when somebody asks for the lease (`leasehold revoke`). The store is then asked for
    /// requests once in each renewal interval [default: requests are ignored]
    #[arg(long, value_enum)]
    pub(crate) on_revoke: Option<OnRevoke>,

    /// The command works in the steps of this job (`leasehold step`): a run after a failed one skips what is done, until
    /// the command succeeds
    #[arg(long, value_name = "JOB")]
    pub(crate) steps: Option<String>,

    /// Serve figures for Prometheus here, at /metrics; a port alone is one of this machine
    #[arg(long, value_name = "ADDRESS:PORT", value_parser = crate::run::figures::address)]
    pub(crate) metrics_listen: Option<SocketAddr>,

    /// Write figures into this file, for the textfile collector of Prometheus' node exporter
    #[arg(long, value_name = "FILE")]
    pub(crate) metrics_textfile: Option<PathBuf>,

    /// A label of all figures, such as job=nightly; may be repeated
    #[arg(long, value_name = "KEY=VALUE", value_parser = key_value)]
    pub(crate) metrics_label: Vec<(String, String)>,

    /// Report this lease as a leader election, with its name as a label
    #[arg(long)]
    pub(crate) metrics_election: bool,

    /// Send traces and metrics to the OpenTelemetry collector at OTEL_EXPORTER_OTLP_ENDPOINT (feature otel)
    #[arg(long)]
    pub(crate) otel: bool,

    /// Record who holds the lease, and how that ends; auto is the store's own table, else a local file. See `leasehold history` [env: LEASEHOLD_HISTORY]
    #[arg(long, value_name = "auto|FILE")]
    pub(crate) history: Option<PathBuf>,

    /// Stop the command, or the wait, when the process that started leasehold ends
    #[arg(long)]
    pub(crate) die_with_parent: bool,

    /// Who holds the lease, for others to see [default: user@host]
    #[arg(long, value_name = "TEXT")]
    pub(crate) owner: Option<String>,

    /// More about the holder; may be repeated
    #[arg(long, value_name = "KEY=VALUE", value_parser = key_value)]
    pub(crate) meta: Vec<(String, String)>,

    /// Say nothing but errors
    #[arg(short = 'q', long, conflicts_with = "verbose")]
    pub(crate) quiet: bool,

    /// Say more
    #[arg(short = 'v', long, action = clap::ArgAction::Count)]
    pub(crate) verbose: u8,

    /// One JSON object per event on stderr; stdout belongs to the command
    #[arg(long)]
    pub(crate) json: bool,

    /// Name of the lease
    #[arg(value_name = "NAME", value_parser = name)]
    pub(crate) name: LeaseName,

    /// The command and its arguments, left alone from its first word on
    #[arg(value_name = "COMMAND", trailing_var_arg = true, required_unless_present = "shell_command")]
    pub(crate) argv: Vec<OsString>,
}

/// How answers are written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Output {
    /// Columns for people
    Table,
    /// The same with the holder's host and process
    Wide,
    /// JSON: tokens as strings, times in RFC 3339, durations in `*_ms`
    Json,
}

#[derive(Debug, Args)]
pub(crate) struct ListArgs {
    /// Only names that begin so
    #[arg(value_name = "PREFIX", default_value = "")]
    pub(crate) prefix: String,
    /// Output
    #[arg(short = 'o', long, value_enum, default_value = "table")]
    pub(crate) output: Output,
}

#[derive(Debug, Args)]
pub(crate) struct InspectArgs {
    /// Name of the lease
    #[arg(value_name = "NAME", value_parser = name)]
    pub(crate) name: LeaseName,
    /// Output
    #[arg(short = 'o', long, value_enum, default_value = "table")]
    pub(crate) output: Output,
}

#[derive(Debug, Args)]
#[command(group = clap::ArgGroup::new("compared").required(true).args(["token", "holder"]))]
pub(crate) struct ForceReleaseArgs {
    /// Name of the lease
    #[arg(value_name = "NAME", value_parser = name)]
    pub(crate) name: LeaseName,
    /// End it only if this is its token
    #[arg(long, value_name = "N", value_parser = token)]
    pub(crate) token: Option<Token>,
    /// End it only if this is its holder's fingerprint (eight digits, see `inspect`)
    #[arg(long, value_name = "FINGERPRINT", value_parser = fingerprint)]
    pub(crate) holder: Option<String>,
    /// Why; the old holder is told
    #[arg(long, value_name = "TEXT", value_parser = line)]
    pub(crate) reason: String,
    /// Who [default: user@host]
    #[arg(long, value_name = "TEXT", value_parser = line)]
    pub(crate) by: Option<String>,
    /// How long the name stays taken all the same
    #[arg(long, value_name = "DURATION", value_parser = parse, default_value = "0", allow_hyphen_values = true)]
    pub(crate) keep_for: Duration,
}

#[derive(Debug, Args)]
pub(crate) struct RevokeArgs {
    /// Name of the lease
    #[arg(value_name = "NAME", value_parser = name)]
    pub(crate) name: LeaseName,
    /// How long the holder has to let go
    #[arg(long, value_name = "DURATION", value_parser = parse, default_value = "30s", allow_hyphen_values = true)]
    pub(crate) within: Duration,
    /// Why; the holder is told
    #[arg(long, value_name = "TEXT", value_parser = line)]
    pub(crate) reason: String,
    /// Who [default: user@host]
    #[arg(long, value_name = "TEXT", value_parser = line)]
    pub(crate) by: Option<String>,
    /// Ask only the holder with this token [default: whoever holds it now]
    #[arg(long, value_name = "N", value_parser = token)]
    pub(crate) token: Option<Token>,
    /// Force the release when the time is over
    #[arg(long)]
    pub(crate) force: bool,
    /// How long the name stays taken after a forced release
    #[arg(long, value_name = "DURATION", value_parser = parse, default_value = "0", requires = "force", allow_hyphen_values = true)]
    pub(crate) keep_for: Duration,
}

#[derive(Debug, Args)]
#[command(after_help = exit::help_section())]
pub(crate) struct ConformanceArgs {
    /// Only cases whose names contain this, such as `mutex/`
    #[arg(long, value_name = "TEXT", default_value = "")]
    pub(crate) filter: String,
    /// One JSON object a line
    #[arg(long)]
    pub(crate) json: bool,
    /// How many cases run at a time
    #[arg(long, value_name = "N", default_value_t = 8, value_parser = clap::value_parser!(u8).range(1..=64))]
    pub(crate) threads: u8,
}

#[derive(Debug, Args)]
pub(crate) struct InitArgs {
    /// Ask no store: print what makes its tables, for whoever may make them (PostgreSQL)
    #[arg(long)]
    pub(crate) print: bool,
    /// Print the rights too that this role needs to hold leases
    #[arg(long, requires = "print", value_name = "ROLE")]
    pub(crate) role: Option<String>,
}

#[derive(Debug, Args)]
#[command(
    after_help = "Exit code: 0 nothing found, or notes; 1 a warning; 2 an error: leases cannot be held, or exclude nobody."
)]
pub(crate) struct DoctorArgs {
    /// Judge the store's speed for leases of this ttl
    #[arg(long, value_name = "DURATION", value_parser = parse_positive, default_value = "30s")]
    pub(crate) ttl: Duration,
    /// One JSON object
    #[arg(long)]
    pub(crate) json: bool,
}

#[derive(Debug, Args)]
pub(crate) struct CheckArgs {
    /// Name of the lease [env: LEASEHOLD_NAME]
    #[arg(value_name = "NAME", value_parser = name)]
    pub(crate) name: Option<LeaseName>,
    /// Its token [env: LEASEHOLD_TOKEN]
    #[arg(long, value_name = "T", value_parser = token)]
    pub(crate) token: Option<Token>,
    /// Say nothing, only end with the code
    #[arg(short = 'q', long)]
    pub(crate) quiet: bool,
}

#[derive(Debug, Args)]
pub(crate) struct FenceArgs {
    /// Name of the guarded thing, usually the lease's
    #[arg(value_name = "NAME", value_parser = fenced_name)]
    pub(crate) name: LeaseName,
    /// The token presented [env: LEASEHOLD_TOKEN]
    #[arg(long, value_name = "T", value_parser = token)]
    pub(crate) token: Option<Token>,
    /// Replace this file by what comes on stdin, in one step with the comparison. The mark stands beside it, in
    /// FILE.fence; no store is asked
    #[arg(long, value_name = "FILE")]
    pub(crate) replace: Option<PathBuf>,
    /// Say nothing, only end with the code
    #[arg(short = 'q', long)]
    pub(crate) quiet: bool,
}

#[derive(Debug, Args)]
pub(crate) struct StepArgs {
    /// Keep what the command prints, 64 KiB at most, and print it again when the step is skipped
    #[arg(short = 'o', long)]
    pub(crate) keep_output: bool,
    /// Do not say that a step is skipped
    #[arg(short = 'q', long)]
    pub(crate) quiet: bool,
    /// The token of the job's lease [env: LEASEHOLD_TOKEN]
    #[arg(long, value_name = "T", value_parser = token)]
    pub(crate) token: Option<Token>,
    /// Name of the job's lease
    #[arg(value_name = "NAME", value_parser = fenced_name)]
    pub(crate) name: LeaseName,
    /// What this step is called: each step of a job has a key of its own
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
fn fenced_name(text: &str) -> Result<LeaseName, String> {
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

/// Signals that may be named, in the order of their numbers.
const SIGNALS: [(&str, Signal); 11] = [
    ("HUP", Signal::HUP),
    ("INT", Signal::INT),
    ("QUIT", Signal::QUIT),
    ("ABRT", Signal::ABORT),
    ("KILL", Signal::KILL),
    ("USR1", Signal::USR1),
    ("USR2", Signal::USR2),
    ("ALRM", Signal::ALARM),
    ("TERM", Signal::TERM),
    ("CONT", Signal::CONT),
    ("TSTP", Signal::TSTP),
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
    let endings = SIGNALS.iter().filter(|(_, signal)| !matches!(*signal, Signal::CONT | Signal::TSTP));
    endings
        .clone()
        .find(|(name, signal)| *name == word || Some(signal.as_raw()) == number)
        .map(|(_, signal)| *signal)
        .ok_or_else(|| {
            let names: Vec<&str> = endings.map(|(name, _)| *name).collect();
            format!("no signal that ends a command; there are {}", names.join(", "))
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
