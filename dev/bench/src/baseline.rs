//! Counts per operation, compared with the checked-in `baseline.json`.
//!
//! Counts do not depend on the machine, so they must match exactly. Times are left to `cargo xtask bench`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use crate::memory::Failure;
use crate::report::{EACH, Report};
use crate::{etcd, memory, postgres, redis, sqlite, zk};

/// What is counted, and how often it happens per operation.
pub type Counts = BTreeMap<String, f64>;

/// Counts on every store.
///
/// # Errors
/// When a store does not start or an operation fails.
pub fn count() -> Result<Counts, Failure> {
    let mut report = Report::default();
    for count in [memory::count, sqlite::count, redis::count, etcd::count, zk::count, postgres::count] {
        count(&mut report)?;
    }
    let lines = report.lines().iter().filter(|line| line.unit == EACH);
    Ok(lines.map(|line| (line.what.clone(), (line.value * 1_000.0).round() / 1_000.0)).collect())
}

/// One line for each count that differs or is missing on either side.
pub fn differences(counted: &Counts, baseline: &Counts) -> Vec<String> {
    let all: BTreeSet<&String> = counted.keys().chain(baseline.keys()).collect();
    let differing = all.into_iter().filter(|what| counted.get(*what) != baseline.get(*what));
    differing
        .map(|what| format!("{what}: {:?}, baseline {:?}", counted.get(what), baseline.get(what)))
        .collect()
}

fn path() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("baseline.json")
}

/// Reads the baseline.
///
/// # Errors
/// When the file cannot be read.
pub fn read() -> Result<Counts, Failure> {
    Ok(serde_json::from_str(&std::fs::read_to_string(path())?)?)
}

/// Replaces the baseline.
///
/// # Errors
/// When the file cannot be written.
pub fn write(counts: &Counts) -> Result<(), Failure> {
    Ok(std::fs::write(path(), serde_json::to_string_pretty(counts)? + "\n")?)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn counts(lines: &[(&str, f64)]) -> Counts {
        lines.iter().map(|(what, count)| ((*what).to_owned(), *count)).collect()
    }

    #[test]
    fn counts_are_compared_exactly() {
        let baseline = counts(&[("requests", 2.0)]);
        assert!(differences(&baseline, &baseline).is_empty());
        for other in [2.1, 1.9] {
            assert_eq!(differences(&counts(&[("requests", other)]), &baseline).len(), 1);
        }
    }

    #[test]
    fn what_is_missing_on_either_side_is_no_pass() {
        let found = differences(&counts(&[("new", 1.0)]), &counts(&[("gone", 1.0)]));
        assert_eq!(found, ["gone: None, baseline Some(1.0)", "new: Some(1.0), baseline None"]);
    }
}
