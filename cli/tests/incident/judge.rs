//! The verdict on one workload, from its log alone.

use std::time::Duration;

use super::expected::{Expected, Fate, IN_USE_WITHIN};
use super::log::{Line, Log, STORE, Term};
use super::workload::{Lock, PERMITS, Role, Run};

/// The program's exit code for a lost lease.
const LOST: i32 = 76;
/// The least time that a waiter leaves the former holder of an expired lease to record its work.
const HEAD_START: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Broken {
    Overlap,
    TokenOrder,
    /// A holder was stopped by an incident that its TTL covers.
    HolderLost,
    /// A holder ran after its lease had expired.
    HolderLate,
    WaiterLeft,
    /// Finished work ran again, or still blocks the next job.
    NotRecorded,
    ExitCode,
    IdleName,
    /// A run had not exited when the campaign ended.
    Stuck,
    /// The workload did not meet the risk that it is there for.
    NoRisk,
}

#[derive(Debug)]
pub(crate) struct Fault {
    pub(crate) broken: Broken,
    /// The run whose messages explain it.
    pub(crate) run: &'static str,
    pub(crate) detail: String,
}

pub(crate) fn judge(text: &str, expected: &Expected) -> Vec<Fault> {
    let log = Log::parse(text);
    let [fails, failed, returns, returned] = ["fails", "failed", "returns", "returned"]
        .map(|what| log.first(STORE, what).unwrap_or_else(|| panic!("no line `{STORE} {what}`:\n{text}")));
    let fate = expected.fate(returned.at - fails.at);
    let (log, terms) = (&log, &log.terms());
    let mut judge =
        Judge { log, terms, expected, fails, failed, returns, returned, fate, faults: Vec::new() };
    judge.incident();
    judge.exclusion();
    for run in &expected.runs {
        match run.role {
            Role::Stays => judge.holder(run),
            Role::Ends => judge.finisher(run),
            Role::Waits => judge.waiter(run),
            Role::Follows => judge.follower(run),
        }
    }
    judge.faults
}

struct Judge<'a> {
    log: &'a Log<'a>,
    terms: &'a [Term<'a>],
    expected: &'a Expected,
    fails: &'a Line<'a>,
    failed: &'a Line<'a>,
    returns: &'a Line<'a>,
    returned: &'a Line<'a>,
    fate: Fate,
    faults: Vec<Fault>,
}

impl<'a> Judge<'a> {
    fn report(&mut self, broken: Broken, run: &'static str, detail: impl Into<String>) {
        self.faults.push(Fault { broken, run, detail: detail.into() });
    }

    fn run_of(&self, line: &Line<'_>) -> &'a Run {
        self.expected.runs.iter().find(|run| run.id == line.who).expect("a run of the workload")
    }

    /// Whether the store was certainly out when the line was written.
    fn is_during(&self, line: &Line<'_>) -> bool {
        self.failed.number < line.number && line.number < self.returns.number
    }

    fn when(&self, line: &Line<'_>) -> String {
        match line.at.checked_sub(self.returned.at) {
            Some(after) => format!("{after:.1?} after the store's return"),
            None => format!("{:.1?} into the incident", line.at.saturating_sub(self.fails.at)),
        }
    }

    fn incident(&mut self) {
        // Each time is rounded to 10 ms.
        let lasted = self.returned.at - self.fails.at + Duration::from_millis(10);
        if !self.expected.lasts.contains(&lasted) {
            self.report(Broken::NoRisk, STORE, format!("was out for {lasted:.1?}"));
        }
        for Term { begin, .. } in self.terms {
            if self.is_during(begin) {
                self.report(Broken::NoRisk, self.run_of(begin).id, format!("began {}", self.when(begin)));
            }
        }
    }

    fn exclusion(&mut self) {
        for (index, term) in self.terms.iter().enumerate() {
            let run = self.run_of(term.begin);
            let mut running = 1;
            for earlier in &self.terms[..index] {
                let other = self.run_of(earlier.begin);
                if other.name != run.name {
                    continue;
                }
                let overlaps = earlier.end.is_none_or(|end| end.number > term.begin.number);
                running += usize::from(overlaps);
                let conflicts = match (other.lock, run.lock) {
                    (Lock::Shared, Lock::Shared) => false,
                    (Lock::Permit, Lock::Permit) => earlier.lease == term.lease,
                    _ => true,
                };
                if conflicts && overlaps {
                    self.report(Broken::Overlap, run.id, format!("began beside {}", other.id));
                }
                if conflicts && term.token <= earlier.token {
                    let detail = format!("has {} after {} of {}", term.token, earlier.token, other.id);
                    self.report(Broken::TokenOrder, run.id, detail);
                }
            }
            if run.lock == Lock::Permit && running > PERMITS {
                self.report(Broken::Overlap, run.id, format!("is one of {running} with a permit"));
            }
        }
    }

    /// The end of the job that the run was executing when the store failed.
    fn first_end(&self, run: &Run) -> Option<&'a Line<'a>> {
        self.terms.iter().find(|term| term.begin.who == run.id && term.begin.number < self.fails.number)?.end
    }

    fn exits_with(&mut self, run: &Run, wanted: i32, broken: Broken) {
        match (self.log.first(run.id, "exit"), self.log.code(run.id)) {
            (Some(exit), Some(code)) if code != wanted => {
                self.report(broken, run.id, format!("exited with {code}, not {wanted}, {}", self.when(exit)));
            }
            (None, _) => self.report(Broken::Stuck, run.id, "never exited"),
            _ => {}
        }
    }

    fn holder(&mut self, run: &Run) {
        let Some(end) = self.first_end(run) else {
            return self.report(Broken::Stuck, run.id, "has no job from before the incident that ended");
        };
        if end.what != "done" {
            return self.stopped(run, end);
        }
        if end.number < self.returned.number {
            self.report(Broken::NoRisk, run.id, format!("finished {}", self.when(end)));
        } else if self.fate == Fate::Stops {
            self.report(Broken::HolderLate, run.id, "was never stopped");
        }
        self.exits_with(run, run.code, Broken::ExitCode);
    }

    fn stopped(&mut self, run: &Run, end: &Line<'_>) {
        let detail = format!("was stopped {}", self.when(end));
        if self.fate == Fate::Stays {
            self.report(Broken::HolderLost, run.id, detail);
        } else if end.at >= self.failed.at + self.expected.ttl {
            self.report(Broken::HolderLate, run.id, detail);
        }
        match run.lock {
            // It is a standby now.
            Lock::Leader => self.exits_with(run, run.code, Broken::WaiterLeft),
            _ => self.exits_with(run, LOST, Broken::ExitCode),
        }
    }

    fn finisher(&mut self, run: &Run) {
        let end = self.first_end(run);
        let finished = self.log.first(run.id, "worked").or(end.filter(|end| end.what == "done"));
        if !finished.is_some_and(|line| self.is_during(line)) {
            return self.report(Broken::NoRisk, run.id, "did not finish its work during the incident");
        }
        let again =
            self.log.all("worked").find(|line| line.who != run.id && self.run_of(line).name == run.name);
        if let Some(again) = again {
            if self.was_overtaken(run, again.who) {
                return;
            }
            self.report(
                Broken::NotRecorded,
                run.id,
                format!("finished, and {} repeated its work", again.who),
            );
        }
        match end.filter(|end| end.what != "done") {
            // A job waits for its step's record, and must stop before its lease expires.
            Some(end) => self.stopped(run, end),
            None => self.exits_with(run, run.code, Broken::ExitCode),
        }
    }

    /// Whether the lease expired, and a successor that had left the run its head start began while it still tried to record.
    fn was_overtaken(&self, run: &Run, successor: &str) -> bool {
        let (begin, exit) = (self.log.first(successor, "begin"), self.log.first(run.id, "exit"));
        self.fate != Fate::Stays
            && begin.zip(exit).is_some_and(|(begin, exit)| {
                begin.at >= self.returns.at + HEAD_START && begin.number < exit.number
            })
    }

    fn waiter(&mut self, run: &Run) {
        if self.log.first(run.id, "waits").is_none_or(|line| line.number > self.fails.number) {
            return self.report(Broken::NoRisk, run.id, "had not reached the store");
        }
        self.exits_with(run, run.code, Broken::WaiterLeft);
        // A periodic job is skipped when its work is done. A waiter that left is reported already.
        if run.lock == Lock::Once || self.log.code(run.id).is_some_and(|code| code != run.code) {
            return;
        }
        if self.log.code(run.id).is_some() && self.log.first(run.id, "begin").is_none() {
            self.report(Broken::WaiterLeft, run.id, "exited without running its job");
        }
        // One waiter speaks for the name.
        if self
            .expected
            .with_role(Role::Waits)
            .find(|first| first.name == run.name)
            .is_some_and(|first| first.id == run.id)
        {
            self.handover(run);
        }
    }

    fn handover(&mut self, waiter: &Run) {
        let holders = self.expected.runs.iter().filter(|run| run.name == waiter.name);
        let ends =
            holders.filter_map(|run| self.first_end(run)).filter(|end| end.number < self.returned.number);
        let free = ends.map(|end| match end.what {
            "done" => self.returned.at,
            _ => self.expected.free_after_a_stop(self.failed.at, self.returned.at),
        });
        let Some(free) = free.min() else { return };
        let mut begins = self.terms.iter().map(|term| term.begin);
        match begins.find(|begin| begin.number > self.fails.number && self.run_of(begin).name == waiter.name)
        {
            Some(begin) if begin.at <= free + IN_USE_WITHIN => {}
            Some(begin) => {
                self.report(Broken::IdleName, waiter.id, format!("got its name {}", self.when(begin)))
            }
            None => self.report(Broken::IdleName, waiter.id, "never got its name"),
        }
    }

    fn follower(&mut self, run: &Run) {
        self.exits_with(run, run.code, Broken::NotRecorded);
    }
}
