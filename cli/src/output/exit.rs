//! Exit codes: one table, from which `--help`, `leasehold explain` and the docs page come.

use std::fmt;

use leasehold::backend::Setback;
use serde_json::{Value, json};

use crate::output::next::Next;
use crate::output::report::{Reporter, Weight};

/// How the program ends by its own doing. The numbers are those of sysexits.h, env(1) and
/// timeout(1), out of the way of what commands use themselves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Exit {
    Ok,
    Failed,
    Unfit,
    Usage,
    Unavailable,
    Internal,
    Busy,
    Lost,
    Permission,
    Config,
    CannotExecute,
    NotFound,
}

/// A row of the table.
#[derive(Debug)]
pub(crate) struct Row {
    pub(crate) exit: Exit,
    pub(crate) code: u8,
    /// Symbolic name, as in the JSON lines: a command may use the same number.
    pub(crate) name: &'static str,
    pub(crate) meaning: &'static str,
    pub(crate) advice: &'static str,
}

/// The table, by code.
pub(crate) const TABLE: [Row; 12] = [
    Row {
        exit: Exit::Ok,
        code: 0,
        name: "ok",
        meaning: "The command succeeded, or the check passed.",
        advice: "No action is needed.",
    },
    Row {
        exit: Exit::Failed,
        code: 1,
        name: "failed",
        meaning: "A conformance case failed, or `doctor` reported a warning. From `fence --replace`, empty input would have emptied the file. From `run`, 1 is the command's own code, or the command exited with 0 although one of its steps had failed.",
        advice: "Read the message. A failed case or a warning means that the store violates a guarantee, or is too slow.",
    },
    Row {
        exit: Exit::Unfit,
        code: 2,
        name: "unfit",
        meaning: "`doctor` found that this store, as configured, cannot grant leases or cannot guarantee mutual exclusion. From `run`, 2 is the command's own code.",
        advice: "Follow the advice in the reported errors.",
    },
    Row {
        exit: Exit::Usage,
        code: 64,
        name: "usage",
        meaning: "The command line is invalid. Examples are an unknown flag, a bad duration and an invalid lease name. `run` and `acquire` also use this code if they would wait for a run that they are nested in, and `release` uses it for the token of a running job.",
        advice: "Read the message; `leasehold help` lists the flags.",
    },
    Row {
        exit: Exit::Unavailable,
        code: 69,
        name: "unavailable",
        meaning: "The store is unreachable, did not respond within the operation timeout, or is a quorum without a majority. The command was not started. From `check` and `fence`, the result is unknown.",
        advice: "Check the store, then retry.",
    },
    Row {
        exit: Exit::Internal,
        code: 70,
        name: "internal",
        meaning: "leasehold itself failed. Causes: no threads, processes or file descriptors are left, /proc is missing, the guardian was killed or did not start, or the store contains an unreadable record. A running command was killed. The code is also used after a successful command if its step log could not be deleted, if its --once-per period or --once-for key could not be recorded, or if leftover processes could not be killed; in the latter case the lease is left to expire.",
        advice: "Read the message. Resource limits (`ulimit -u`, `ulimit -n`) are the usual cause.",
    },
    Row {
        exit: Exit::Busy,
        code: 75,
        name: "busy",
        meaning: "The lease is busy, and --no-wait was given or the wait timed out. The command was not started. -E sets another code; flock's default is 1. A store's recovery delay never gives this code, because leasehold waits until it is over. From `revoke`, a holder refused or did not release in time. From `reset-periods`, the job is running.",
        advice: "Retry later, or wait longer. `leasehold inspect NAME` shows what is in the way, and the command that removes it.",
    },
    Row {
        exit: Exit::Lost,
        code: 76,
        name: "lost",
        meaning: "The lease was lost or reached a limit while the command ran. The command was stopped (unless --on-lost warn), and its own exit code is discarded. The code is also used if the guardian hung and the command was stopped. From `check`, `fence`, `step`, `release`, `revoke` and `force-release`, the token is stale. `fence --replace` and `step` also use it if their job is being stopped.",
        advice: "Read the cause in the message. The work may be incomplete.",
    },
    Row {
        exit: Exit::Permission,
        code: 77,
        name: "permission",
        meaning: "The store rejected the credentials, or they lack a permission. From `fence --replace`, this user cannot keep the file's owner or group, and a reader would lose access.",
        advice: "Check the user, password and permissions.",
    },
    Row {
        exit: Exit::Config,
        code: 78,
        name: "config",
        meaning: "The store URL or configuration file is invalid, or the store does not support the request. This includes a store that cannot issue a token: a migration has sealed it, or its epoch is exhausted. A periodic job also gets this code if its record has another time zone or lies in the future.",
        advice: "Fix the URL, file or setting that the message names.",
    },
    Row {
        exit: Exit::CannotExecute,
        code: 126,
        name: "cannot_execute",
        meaning: "The command was found but could not be executed. The lease was released.",
        advice: "Check the file's mode and format.",
    },
    Row {
        exit: Exit::NotFound,
        code: 127,
        name: "not_found",
        meaning: "The command was not found. The lease was released.",
        advice: "Check its name and PATH.",
    },
];

impl Exit {
    pub(crate) fn row(self) -> &'static Row {
        // Every variant has its row (tested).
        TABLE.iter().find(|row| row.exit == self).unwrap_or(&TABLE[4])
    }

    pub(crate) fn code(self) -> u8 {
        self.row().code
    }
}

/// How the program ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ending {
    /// By its own doing.
    Own(Exit),
    /// Busy, with the code that the caller chose.
    Busy(u8),
    /// With the command's own code.
    Command(u8),
    /// As the command did: by a signal, which is raised again.
    CommandKilled(i32),
    /// A signal came while it waited: nothing is held.
    Interrupted(i32),
}

impl Ending {
    /// The exit code, in a shell's eyes.
    pub(crate) fn code(self) -> u8 {
        match self {
            Ending::Own(exit) => exit.code(),
            Ending::Busy(code) | Ending::Command(code) => code,
            Ending::CommandKilled(signal) | Ending::Interrupted(signal) => {
                u8::try_from(128 + signal).unwrap_or(u8::MAX)
            }
        }
    }

    /// The symbolic name.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Ending::Own(exit) => exit.row().name,
            Ending::Busy(_) => Exit::Busy.row().name,
            Ending::Command(_) => "command",
            Ending::CommandKilled(_) => "command_killed",
            Ending::Interrupted(_) => "interrupted",
        }
    }
}

impl From<Exit> for Ending {
    fn from(exit: Exit) -> Self {
        Ending::Own(exit)
    }
}

/// A failure on its way to the user: what to say, and with which code to end.
#[derive(Clone, Debug)]
pub(crate) struct Failure {
    pub(crate) ending: Ending,
    pub(crate) message: String,
    /// Whether waiting can help.
    pub(crate) setback: Setback,
    /// What to run about it.
    pub(crate) next: Option<Next>,
}

impl Failure {
    pub(crate) fn new(ending: impl Into<Ending>, message: impl fmt::Display) -> Self {
        Failure {
            ending: ending.into(),
            message: crate::output::excerpt::shortened(&message.to_string()),
            setback: Setback::Permanent,
            next: None,
        }
    }

    pub(crate) fn of_store(error: &leasehold::BackendError, message: impl fmt::Display) -> Self {
        Failure { setback: Setback::of(error), ..Self::new(of_kind(error.kind()), message) }
    }

    pub(crate) fn usage(message: impl fmt::Display) -> Self {
        Self::new(Exit::Usage, message)
    }

    pub(crate) fn config(message: impl fmt::Display) -> Self {
        Self::new(Exit::Config, message)
    }

    pub(crate) fn suggesting(self, next: Next) -> Self {
        Failure { next: Some(next), ..self }
    }

    /// The suggestion shares the message's line, so that logs and cron's mail get no further one.
    fn line(&self) -> String {
        self.next.as_ref().map_or_else(|| self.message.clone(), |next| format!("{}. {next}", self.message))
    }

    /// Reports it as `event`, with `fields` beside its own.
    pub(crate) fn say(&self, reporter: Reporter, weight: Weight, event: &str, mut fields: Value) {
        fields["message"] = json!(self.message);
        if let Some(next) = &self.next {
            fields["next"] = json!(next.command);
        }
        reporter.say(weight, event, fields, self.line());
    }

    /// Reports it as the event `error`.
    pub(crate) fn report_to(self, reporter: Reporter) -> Ending {
        // Busy is an answer and an interruption was asked for: -q is not told.
        let weight = match self.ending {
            Ending::Busy(_) | Ending::Interrupted(_) => Weight::Warning,
            _ => Weight::Error,
        };
        self.say(
            reporter,
            weight,
            "error",
            json!({ "code": self.ending.code(), "name": self.ending.name() }),
        );
        self.ending
    }

    /// Prints the message on stderr.
    pub(crate) fn report(self) -> Ending {
        crate::output::report::write_line(&format!("leasehold: {}", self.line()));
        self.ending
    }
}

impl From<leasehold::BackendError> for Failure {
    fn from(error: leasehold::BackendError) -> Self {
        Self::of_store(&error, &error)
    }
}

/// Ends with the code for a stale token. `quiet` omits the message.
pub(crate) fn stale(quiet: bool, message: fmt::Arguments<'_>) -> Result<Ending, Failure> {
    if quiet { Ok(Exit::Lost.into()) } else { Err(Failure::new(Exit::Lost, message)) }
}

/// The code for a backend's kind of trouble.
pub(crate) fn of_kind(kind: leasehold::ErrorKind) -> Exit {
    use leasehold::ErrorKind as Kind;
    match kind {
        Kind::Unavailable | Kind::Timeout => Exit::Unavailable,
        Kind::PermissionDenied => Exit::Permission,
        Kind::ConfigInvalid | Kind::Unsupported | Kind::TokenRegression => Exit::Config,
        _ => Exit::Internal,
    }
}

/// The table for `--help`.
pub(crate) fn help_section() -> String {
    let mut text = String::from("Exit codes (see leasehold explain CODE for details):\n");
    for row in &TABLE {
        text.push_str(&format!("  {:>3}  {}\n", row.code, first_sentence(row.meaning)));
    }
    text.push_str(
        "  128+N  Signal N ended the command (raised again on leasehold itself), or came while waiting.\n",
    );
    text.push_str("  Any other code is the command's own.");
    text
}

fn first_sentence(text: &str) -> &str {
    text.find(". ").or_else(|| text.find(": ")).map_or(text, |end| &text[..end]).trim_end_matches('.')
}

/// What `leasehold explain` prints: for a code or a symbolic name.
pub(crate) fn explain(word: &str) -> Option<String> {
    let by_name = TABLE.iter().find(|row| row.name == word);
    let code: Option<u8> = word.parse().ok();
    if let Some(row) = by_name.or_else(|| TABLE.iter().find(|row| Some(row.code) == code)) {
        return Some(format!("{} ({}): {}\n{}", row.code, row.name, row.meaning, row.advice));
    }
    match code? {
        code @ 129..=192 => {
            let signal = code - 128;
            Some(format!(
                "{code} (128+{signal}): signal {signal} ended the command, and was raised again on leasehold itself; \
                 or it came while leasehold waited, and nothing was acquired."
            ))
        }
        code => Some(format!("{code}: the command's own code; leasehold has no meaning for it.")),
    }
}

/// The first part of docs/reference/exit-codes.md.
#[cfg(test)]
pub(crate) fn markdown() -> String {
    let mut page = String::from(
        "# Exit codes and findings\n\n## Exit codes\n\nThis table is generated from `cli/src/output/exit.rs`. \
         `leasehold explain CODE` prints one entry.\n\n| Code | Name | Meaning | What to do |\n|---|---|---|---|\n",
    );
    for row in &TABLE {
        page.push_str(&format!("| {} | `{}` | {} | {} |\n", row.code, row.name, row.meaning, row.advice));
    }
    page.push_str(
        "| 128+N | `command_killed` | Signal N killed the command. leasehold re-raises it on itself, without a core dump. | Check the command. |\n\
         | 128+N | `interrupted` | Signal N arrived while leasehold was waiting. No lease was acquired. | No action is needed. |\n\
         | other | `command` | The command's own exit code. | Check the command. |\n\n\
         See [signals and child processes](../faults/signals.md) for the effect of each signal.\n\n\
         A command can exit with the same numbers. To tell them apart, use `leasehold run --json`, which reports the name too.\n",
    );
    page
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_ending_has_its_own_row_and_code() {
        use Exit::*;
        let all = [
            Ok,
            Failed,
            Unfit,
            Usage,
            Unavailable,
            Internal,
            Busy,
            Lost,
            Permission,
            Config,
            CannotExecute,
            NotFound,
        ];
        assert_eq!(all.len(), TABLE.len());
        for exit in all {
            assert_eq!(TABLE.iter().filter(|row| row.exit == exit).count(), 1, "{exit:?}");
        }
        assert!(TABLE.windows(2).all(|pair| pair[0].code < pair[1].code));
    }

    #[test]
    fn the_docs_page_is_the_table() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference/exit-codes.md");
        let page = std::fs::read_to_string(path).expect("docs/reference/exit-codes.md");
        let (codes, findings) = page.split_at(page.find("\n## Findings").expect("the second part"));
        if std::env::var_os("LEASEHOLD_BLESS").is_some() {
            return std::fs::write(path, markdown() + findings).expect("docs are writable");
        }
        assert_eq!(codes, markdown(), "write it anew: LEASEHOLD_BLESS=1 cargo test -p leasehold-cli exit");
    }

    #[test]
    fn help_and_explain_come_from_the_table() {
        for row in &TABLE {
            assert!(help_section().contains(&format!("  {:>3}  ", row.code)));
            assert!(explain(row.name).expect("known").contains(row.meaning));
            assert!(explain(&row.code.to_string()).expect("known").contains(row.advice));
        }
        assert!(explain("137").expect("known").contains("signal 9"));
        assert!(explain("7").expect("known").contains("own code"));
        assert_eq!(explain("256"), None);
        assert_eq!(explain("nonsense"), None);
    }
}
