//! One statement that writes several records. It takes one flush, and locks rows in the order of their keys, as every batch does.
//!
//! A transaction of several statements would stay open after an error, with its locks, until the client ended it.

use leasehold_core::ErrorKind;
use leasehold_record::{Body, StoreError, Written};

use crate::schema::literal;

/// Each write has a bit in [`APPLIED`].
pub(crate) const WRITES_MAX: usize = 32;
/// A statement reports only how many rows it has changed, and others may change them again before they can be read. So
/// [`replace_sql`] can note them in this variable of the session.
pub(crate) const APPLIED: &str = "@applied";

/// Replaces each record, given as its key, expected version and new body, if it has that version.
pub(crate) fn replace_sql(table: &str, records: &[(&str, &str, &Body)], notes_applied: bool) -> String {
    let keys: Vec<String> = records.iter().map(|(key, ..)| literal(key)).collect();
    let by_name = |value: &dyn Fn(usize) -> String| {
        let arms = keys.iter().enumerate().map(|(at, key)| format!("WHEN {key} THEN {} ", value(at)));
        format!("CASE name {}END", arms.collect::<String>())
    };
    let version = |at: usize| match (literal(&records[at].2.id), notes_applied) {
        (version, true) => format!("IF(({APPLIED} := {APPLIED} | {}), {version}, NULL)", 1_u64 << at),
        (version, false) => version,
    };
    // On a small table the server would rather scan, and lock every row.
    format!(
        "UPDATE `{table}` FORCE INDEX (PRIMARY) SET body = {}, version = {} WHERE name IN ({}) AND version = {}",
        by_name(&|at| literal(&records[at].2.bytes)),
        by_name(&version),
        keys.join(", "),
        by_name(&|at| literal(records[at].1)),
    )
}

/// Creates all records, or none if one exists.
pub(crate) fn create_sql(table: &str, mut records: Vec<(&str, &Body)>) -> String {
    records.sort_unstable_by_key(|(key, _)| *key);
    let row = |(key, body): &(&str, &Body)| {
        format!("({}, {}, {})", literal(&body.id), literal(&body.bytes), literal(key))
    };
    let rows: Vec<String> = records.iter().map(row).collect();
    format!("INSERT INTO `{table}` (version, body, name) VALUES {}", rows.join(", "))
}

/// The result of each write, if the statement has `changed` so many rows and left `noted` in [`APPLIED`].
pub(crate) fn results(
    bodies: &[&Body],
    changed: u64,
    noted: Option<i64>,
) -> Result<Vec<Written>, StoreError> {
    let applied = match noted {
        _ if changed == bodies.len() as u64 => -1,
        _ if changed == 0 => 0,
        Some(noted) if u64::from(noted.count_ones()) == changed => noted,
        _ => {
            return Err(StoreError::unknown(
                ErrorKind::Unavailable,
                "the server did not report which writes it applied",
            ));
        }
    };
    let result = |(at, body): (usize, &&Body)| match applied >> at & 1 {
        1 => Written::Done(body.id.clone()),
        _ => Written::Conflict,
    };
    Ok(bodies.iter().enumerate().map(result).collect())
}
