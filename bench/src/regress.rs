//! Is it slower than it was? Ratios and counts beside those that are checked in.
//!
//! A ratio stands beside the raw client's number of the same moment, so that it says something on any machine, if not
//! exactly: what is asked is whether it is worse by more than a third than what `baseline.json` has. It is one of processor
//! time: tests run on busy machines, where whoever wakes more threads waits longer, by as much as the others want. What is
//! counted for each operation depends on no machine and has to be the same. A number without a baseline fails too, and so does a
//! baseline that nothing was measured for.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::beside::Effort;
use crate::machine::Time;
use crate::memory::Failure;
use crate::report::{EACH, Figure, RATIO, Report, Target};
use crate::stats::median;
use crate::{etcd, memory, postgres, redis, sqlite, zk};

/// How much of its baseline a ratio has to reach, or what it may exceed it by, as a fraction.
pub const TOLERATED: f64 = 2.0 / 3.0;

/// Short rounds, and many: a neighbour disturbs a few of them, and the median is another one.
pub const EFFORT: Effort = Effort {
    time: Time::Processor,
    rounds: 31,
    slice: Duration::from_millis(8),
    handovers: 0,
    periods: 0,
    ratios_only: false,
};

/// A store's measurement of ratios and counts alone.
type Measure = fn(&mut Report, Effort) -> Result<(), Failure>;

/// What is compared.
pub const PARTS: &[(&str, Measure)] = &[
    ("memory", memory::measure_short),
    ("sqlite", sqlite::measure_short),
    ("redis", redis::measure_short),
    ("etcd", etcd::measure_short),
    ("zk", zk::measure_short),
    ("postgres", postgres::measure_short),
];

/// The numbers of one part.
pub type Numbers = BTreeMap<String, f64>;

/// What differs from the baseline.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Worse {
    /// What, how much, and how much it was.
    pub said: String,
    /// A ratio of a busy machine may have been unlucky; a count never is.
    pub may_be_noise: bool,
}

/// The lines that are compared: counts, and ratios with a target, which says whether more is better.
fn compared(report: &Report) -> impl Iterator<Item = &Figure> {
    let is_ratio = |line: &Figure| line.unit == RATIO && line.target != Target::None;
    report.lines().iter().filter(move |line| line.unit == EACH || is_ratio(line))
}

/// What of a part is worse by more than a third than it was, or was counted otherwise, or is missing.
pub fn worse(report: &Report, was: &Numbers) -> Vec<Worse> {
    let for_certain = |said| Worse { said, may_be_noise: false };
    let mut found = Vec::new();
    for line in compared(report) {
        let Some(&was) = was.get(&line.what) else {
            found.push(for_certain(format!("{}: {:.3}, and no baseline", line.what, line.value)));
            continue;
        };
        let is_fine = match line.target {
            _ if line.unit == EACH => rounded(line.value) == was,
            Target::AtMost(_) => line.value <= was / TOLERATED,
            _ => line.value >= was * TOLERATED,
        };
        if !is_fine {
            let said = format!("{}: {:.3}, and {was:.3} before", line.what, line.value);
            found.push(Worse { said, may_be_noise: line.unit == RATIO });
        }
    }
    let is_measured = |what: &String| compared(report).any(|line| line.what == *what);
    let gone = was.keys().filter(|what| !is_measured(what));
    found.extend(gone.map(|what| for_certain(format!("{what}: not measured any more"))));
    found
}

/// The numbers of several runs of a part: of each ratio the median.
///
/// # Errors
/// When something was counted differently from run to run.
pub fn numbers(runs: &[Report]) -> Result<Numbers, Failure> {
    let mut all: BTreeMap<&str, Vec<f64>> = BTreeMap::new();
    for line in runs.iter().flat_map(compared) {
        all.entry(&line.what).or_default().push(rounded(line.value));
        if line.unit == EACH && all[&*line.what][0] != rounded(line.value) {
            return Err(format!("{} was counted as {:?}", line.what, all[&*line.what]).into());
        }
    }
    Ok(all.into_iter().map(|(what, values)| (what.to_owned(), median(&values))).collect())
}

/// Three digits: the rest is noise, and would be a change each time.
fn rounded(value: f64) -> f64 {
    (value * 1_000.0).round() / 1_000.0
}

fn path() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("baseline.json")
}

/// The checked-in numbers of each part.
///
/// # Errors
/// When the file cannot be read.
pub fn baseline() -> Result<BTreeMap<String, Numbers>, Failure> {
    Ok(serde_json::from_str(&std::fs::read_to_string(path())?)?)
}

/// Writes them anew.
///
/// # Errors
/// When the file cannot be written.
pub fn write_baseline(parts: &BTreeMap<String, Numbers>) -> Result<(), Failure> {
    Ok(std::fs::write(path(), serde_json::to_string_pretty(parts)? + "\n")?)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(more: f64, less: f64, count: f64) -> Report {
        let mut report = Report::default();
        report.note("speed", 1.0, "pairs/s");
        report.check("more is better", more, RATIO, Target::AtLeast(0.1));
        report.check("less is better", less, RATIO, Target::AtMost(9.0));
        report.note("statements", count, EACH);
        report
    }

    #[test]
    fn a_third_is_a_regression_and_noise_is_not() {
        let runs = [report(0.9, 1.0, 2.0), report(0.1, 1.0, 2.0), report(0.95, 1.0, 2.0)];
        let was = numbers(&runs).expect("the same counts");
        assert_eq!(was["more is better"], 0.9);
        for fine in [report(0.9, 1.0, 2.0), report(0.61, 1.49, 2.0)] {
            assert_eq!(worse(&fine, &was), []);
        }
        for (report, said) in [
            (report(0.59, 1.0, 2.0), "more is better: 0.590, and 0.900 before"),
            (report(0.9, 1.51, 2.0), "less is better: 1.510, and 1.000 before"),
        ] {
            assert_eq!(worse(&report, &was), [Worse { said: said.to_owned(), may_be_noise: true }]);
        }
    }

    #[test]
    fn counts_are_compared_exactly() {
        let was = numbers(&[report(0.9, 1.0, 2.0)]).expect("one run");
        for other in [2.1, 1.9] {
            let found = worse(&report(0.9, 1.0, other), &was);
            assert!(found.len() == 1 && !found[0].may_be_noise, "{found:?}");
        }
        numbers(&[report(0.9, 1.0, 2.0), report(0.9, 1.0, 3.0)]).expect_err("two counts");
    }

    #[test]
    fn what_is_missing_on_either_side_is_no_pass() {
        let was = Numbers::from(
            [("less is better", 1.0), ("statements", 2.0), ("gone", 1.0)]
                .map(|(what, n)| (what.to_owned(), n)),
        );
        let found = worse(&report(0.9, 1.0, 2.0), &was);
        assert!(found.len() == 2 && found.iter().all(|worse| !worse.may_be_noise), "{found:?}");
        assert!(found[0].said.contains("no baseline") && found[1].said.contains("gone: not measured"));
    }

    #[test]
    fn every_part_has_its_numbers() {
        let baseline = baseline().expect("it can be read");
        let mut parts: Vec<&str> = PARTS.iter().map(|(part, _)| *part).collect();
        parts.sort_unstable();
        assert_eq!(baseline.keys().collect::<Vec<_>>(), parts);
        for numbers in baseline.values() {
            assert!(numbers.len() >= 3, "{numbers:?}");
        }
    }
}
