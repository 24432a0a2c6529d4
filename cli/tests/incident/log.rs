//! The log: lines of `SECONDS WHO WHAT [ARGUMENTS]`, on the boot clock. Appends are atomic, so its order is what happened.
//!
//! | Writer | Who | What |
//! |---|---|---|
//! | a job | its run | `begin TOKEN LEASE`, `ready`, `worked` for work that must happen once, and `done` or `stopped` |
//! | the harness | a run | `waits`, `exit CODE` |
//! | the harness | `store` | `fails` and `failed` around the start of the incident, `returns` and `returned` around its end |

use std::fs::OpenOptions;
use std::io::Write;
use std::path::Path;
use std::time::Duration;

use leasehold_testkit::boot_now;

use crate::common::uptime;

pub(crate) const STORE: &str = "store";

pub(crate) fn append(log: &Path, who: &str, what: &str) {
    let line = format!("{:.2} {who} {what}\n", boot_now().as_secs_f64());
    let file = OpenOptions::new().append(true).create(true).open(log);
    file.and_then(|mut file| file.write_all(line.as_bytes())).expect("own directory");
}

#[derive(Debug)]
pub(crate) struct Line<'a> {
    pub(crate) number: usize,
    pub(crate) at: Duration,
    pub(crate) who: &'a str,
    pub(crate) what: &'a str,
    args: Vec<&'a str>,
}

/// One execution of a job. A run of `elect` can have several.
#[derive(Debug)]
pub(crate) struct Term<'a> {
    pub(crate) begin: &'a Line<'a>,
    /// `done` or `stopped`; `exit` for a job that was killed.
    pub(crate) end: Option<&'a Line<'a>>,
    pub(crate) token: u64,
    pub(crate) lease: &'a str,
}

#[derive(Debug)]
pub(crate) struct Log<'a>(Vec<Line<'a>>);

impl<'a> Log<'a> {
    pub(crate) fn parse(text: &'a str) -> Self {
        let whole = text.split_inclusive('\n').filter(|line| line.ends_with('\n'));
        let parse = |(number, line): (usize, &'a str)| {
            let words: Vec<&str> = line.split_whitespace().collect();
            let [at, who, what, args @ ..] = &words[..] else { panic!("a malformed line: {line:?}") };
            Line { number, at: uptime(at), who, what, args: args.to_vec() }
        };
        Log(whole.enumerate().map(parse).collect())
    }

    pub(crate) fn all(&self, what: &str) -> impl Iterator<Item = &Line<'a>> {
        self.0.iter().filter(move |line| line.what == what)
    }

    pub(crate) fn first(&self, who: &str, what: &str) -> Option<&Line<'a>> {
        self.0.iter().find(|line| line.who == who && line.what == what)
    }

    pub(crate) fn code(&self, who: &str) -> Option<i32> {
        self.first(who, "exit").map(|line| line.args[0].parse().expect("an exit code"))
    }

    /// In the order of their beginnings.
    pub(crate) fn terms(&self) -> Vec<Term<'_>> {
        let terms = self.all("begin").map(|begin| {
            let mut later = self.0[begin.number..].iter().filter(|line| line.who == begin.who);
            let end = later.find(|line| matches!(line.what, "done" | "stopped" | "exit"));
            Term { begin, end, token: begin.args[0].parse().expect("a token"), lease: begin.args[1] }
        });
        terms.collect()
    }
}
