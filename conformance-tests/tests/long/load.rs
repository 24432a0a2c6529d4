//! The whole suite on a correct polling backend. Repeat it on a busy machine to measure false failures.

use std::sync::atomic::AtomicBool;
use std::time::Duration;

use leasehold_conformance::{Outcome, Suite};

use crate::polling::{Setup, Step};

#[test]
fn a_polling_backend_passes_in_real_time() {
    let factory = Setup::with(|_, _| Step::Delay(Duration::from_millis(2))).factory();
    let (suite, mut rows) = (Suite::new(move || factory()).expect("it connects"), Vec::new());
    suite.run(&Suite::chosen(""), 8, &AtomicBool::new(false), |row| rows.push(row));
    let mut failures = String::new();
    for row in &rows {
        if let Some(why) = &row.flaky {
            println!("FLAKY polling/{}: {why}", row.case.name);
        }
        if let Outcome::Failed(why) = &row.outcome {
            failures += &format!("{}: {why}\n", row.case.name);
        }
    }
    println!("{}", suite.summary(&rows));
    assert!(failures.is_empty(), "{failures}");
    assert!(
        rows.iter().filter(|row| row.outcome == Outcome::Passed).count() > 140,
        "too many cases were skipped"
    );
}
