//! What a test prints, and whether it passes.

use super::fleet::Fleet;
use super::judge::{Fault, judge};
use super::log::{Log, STORE};

/// How many of its last events explain a run's fault.
const EVENTS_SHOWN: usize = 6;

#[derive(Debug, Default)]
#[must_use]
pub(crate) struct Report {
    /// A line for each workload.
    summary: String,
    /// A line for each fault.
    faults: String,
    evidence: String,
}

impl Report {
    pub(super) fn of(fleets: &[Fleet<'_>]) -> Self {
        let mut report = Report::default();
        for fleet in fleets {
            let (text, expected) = (fleet.log(), &fleet.expected);
            let column = format!("{:?} at a TTL of {:?}", expected.lasts.start(), expected.ttl);
            let faults = judge(&text, expected);
            report.summary += &format!("  {column}: {}, {} faults\n", measured(&text), faults.len());
            for Fault { broken, run, detail } in &faults {
                report.faults += &format!("  {column}: {broken:?}: {run} {detail}\n");
            }
            if !faults.is_empty() {
                let mut runs: Vec<&str> = faults.iter().map(|fault| fault.run).collect();
                runs.dedup();
                let events: String = runs.iter().map(|run| last_events(fleet, run)).collect();
                report.evidence += &format!("The log of {column}:\n{text}{events}");
            }
        }
        report
    }

    pub(crate) fn and(self, other: Report) -> Self {
        Report {
            summary: self.summary + &other.summary,
            faults: self.faults + &other.faults,
            evidence: self.evidence + &other.evidence,
        }
    }

    #[track_caller]
    pub(crate) fn assert_clean(self) {
        let thread = std::thread::current();
        // One write, since tests run side by side.
        print!("{}", ["\n", thread.name().unwrap_or_default(), "\n", &self.summary, &self.evidence].concat());
        assert!(self.faults.is_empty(), "the incident broke these rules:\n{}", self.faults);
    }
}

fn measured(text: &str) -> String {
    let log = Log::parse(text);
    let [fails, returned] = ["fails", "returned"].map(|what| log.first(STORE, what).expect("it is over").at);
    let handovers = ["next", "writer", "next-permit"].into_iter().filter_map(|run| log.first(run, "begin"));
    let slowest = handovers.map(|begin| begin.at.saturating_sub(returned)).max();
    let slowest = slowest.map_or("none".to_owned(), |took| format!("{took:.1?}"));
    format!("out for {:.1?}, {} jobs, slowest handover {slowest}", returned - fails, log.terms().len())
}

fn last_events(fleet: &Fleet<'_>, run: &str) -> String {
    let said = fleet.said_by(run);
    let lines: Vec<&str> = said.lines().collect();
    lines[lines.len().saturating_sub(EVENTS_SHOWN)..].iter().map(|line| format!("{run}: {line}\n")).collect()
}
