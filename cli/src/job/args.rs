//! The arguments of `run` and `elect`.

use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueEnum};
use leasehold::{LeaseName, Lock, PeriodOffset, Schedule, Zone};
use rustix::process::Signal;

use crate::context::values::{key, name_to_acquire, per};
use crate::output::duration::{parse, parse_positive};
use crate::output::exit;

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
    /// Fail at once if the lease is held. A store's recovery delay is still waited out
    #[arg(short = 'n', long, aliases = ["nonblock", "nb"], conflicts_with = "wait", help_heading = "Waiting")]
    pub(crate) no_wait: bool,

    /// Give up after this time, but not during a recovery delay; 0 means --no-wait [default: no limit]
    #[arg(short = 'w', long, visible_alias = "timeout", value_name = "DURATION", value_parser = parse, allow_hyphen_values = true, help_heading = "Waiting")]
    pub(crate) wait: Option<Duration>,

    /// Keep waiting after these signals, such as HUP,USR1. A running command still gets them
    #[arg(long, value_name = "SIGNALS", value_parser = ignorable, value_delimiter = ',', help_heading = "Waiting")]
    pub(crate) ignore_while_waiting: Vec<Signal>,

    #[command(flatten)]
    pub(crate) mode: ModeArgs,

    /// Take N of the --limit permits at once
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=i64::from(Lock::LIMIT_MAX)), help_heading = "Sharing")]
    pub(crate) permits: Option<u32>,

    /// Time zone of a calendar period, such as Europe/Athens; the same on every host [default: the local zone]
    #[arg(long, value_name = "ZONE", value_parser = zone, help_heading = "Sharing")]
    pub(crate) tz: Option<Zone>,

    /// Shift the boundaries of --once-per. With -1m, a run at 23:59:58 counts for the next day
    #[arg(long, value_name = "DURATION", value_parser = offset, allow_hyphen_values = true, help_heading = "Sharing")]
    pub(crate) period_offset: Option<PeriodOffset>,

    /// Forget the key of --once-for this long after the command has succeeded [default: never]
    #[arg(long, value_name = "DURATION", value_parser = parse_positive, allow_hyphen_values = true, help_heading = "Sharing")]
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

    /// Serve Prometheus metrics at /metrics, and probes at /healthz and /leader; a bare port binds to 127.0.0.1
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

    /// Keep the lease until all of the command's processes have ended, including daemons and after a failure
    #[arg(long, help_heading = "Stopping the command")]
    pub(crate) wait_for_children: bool,

    /// Stop the command's background processes when it exits, instead of waiting for them
    #[arg(long, conflicts_with = "wait_for_children", help_heading = "Stopping the command")]
    pub(crate) stop_children: bool,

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
    #[arg(value_name = "NAME", value_parser = name_to_acquire)]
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
    #[arg(long, value_name = "PERIOD", value_parser = per, allow_hyphen_values = true, help_heading = "Sharing")]
    pub(crate) once_per: Option<Schedule>,

    /// Skip the command if it has already succeeded for this key, on any host
    #[arg(long, value_name = "KEY", value_parser = key, help_heading = "Sharing")]
    pub(crate) once_for: Option<Schedule>,
}

/// Reads the value of `--period-offset`.
fn offset(text: &str) -> Result<PeriodOffset, String> {
    match text.strip_prefix('-') {
        Some(length) => parse(length).map(PeriodOffset::earlier),
        None => parse(text.strip_prefix('+').unwrap_or(text)).map(PeriodOffset::later),
    }
}

/// Reads the value of `--tz`.
fn zone(text: &str) -> Result<Zone, String> {
    Zone::named(text).map_err(|e| e.to_string())
}

pub(crate) fn key_value(text: &str) -> Result<(String, String), String> {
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

/// Signals that `--ignore-while-waiting` takes. leasehold forwards each to a running command.
const IGNORABLE: [(&str, Signal); 6] = [
    ("HUP", Signal::HUP),
    ("INT", Signal::INT),
    ("QUIT", Signal::QUIT),
    ("USR1", Signal::USR1),
    ("USR2", Signal::USR2),
    ("WINCH", Signal::WINCH),
];

/// The name of a signal, such as SIGTERM, or its number.
pub(crate) fn signal_name(number: i32) -> String {
    let known = nix::sys::signal::Signal::try_from(number);
    known.map_or_else(|_| format!("signal {number}"), |signal| signal.to_string())
}

/// The signal among `known` that `text` names or numbers.
fn find_signal(text: &str, known: &[(&str, Signal)]) -> Option<Signal> {
    let word = text.to_ascii_uppercase();
    let word = word.strip_prefix("SIG").unwrap_or(&word);
    let number = word.parse::<i32>().ok();
    let found = known.iter().find(|(name, signal)| *name == word || Some(signal.as_raw()) == number);
    found.map(|(_, signal)| *signal)
}

fn signal(text: &str) -> Result<Signal, String> {
    find_signal(text, &SIGNALS).ok_or_else(|| {
        format!("not a signal that ends a command; use one of {}", SIGNALS.map(|(name, _)| name).join(", "))
    })
}

/// Reads one signal of `--ignore-while-waiting`.
fn ignorable(text: &str) -> Result<Signal, String> {
    find_signal(text, &IGNORABLE).ok_or_else(|| {
        let why = if find_signal(text, &[("KILL", Signal::KILL), ("STOP", Signal::STOP)]).is_some() {
            "no process can ignore this signal"
        } else if find_signal(text, &[("TERM", Signal::TERM)]).is_some() {
            "TERM must end a wait, or a service manager could not stop a standby"
        } else {
            "not a signal that leasehold can ignore"
        };
        format!("{why}; use any of {}", IGNORABLE.map(|(name, _)| name).join(", "))
    })
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::{Cli, Command};

    fn run(words: &[&str]) -> Result<RunArgs, clap::Error> {
        let words = ["leasehold", "run"].into_iter().chain(words.iter().copied());
        Cli::try_parse_from(words).map(|cli| match cli.command {
            Command::Run(run) => *run,
            other => panic!("{other:?}"),
        })
    }

    #[test]
    fn the_definition_is_sound() {
        crate::command().debug_assert();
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
    fn signals_to_ignore_are_a_list_and_a_wrong_one_is_explained() {
        let flag = "--ignore-while-waiting";
        let given = run(&[flag, "HUP,sigusr1", flag, "3", "job", "cmd"]).expect("legal");
        assert_eq!(given.ignore_while_waiting, [Signal::HUP, Signal::USR1, Signal::QUIT]);
        assert_eq!(given.name.as_str(), "job");
        for (list, why) in [
            ("HUP,KILL", "no process can ignore"),
            ("STOP", "no process can ignore"),
            ("15", "could not stop a standby"),
            ("HUPP", "not a signal that leasehold can ignore"),
            ("SEGV", "not a signal that leasehold can ignore"),
        ] {
            let error = run(&[flag, list, "job", "cmd"]).expect_err(list).to_string();
            assert!(error.contains(why) && error.contains("use any of HUP, INT"), "{error}");
        }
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
