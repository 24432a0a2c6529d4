//! An uncontended acquire or release in SQLite is one statement: one round to the store.

use leasehold_bench::sqlite::{STATEMENTS_MAX, statements_of_a_pair};

#[test]
fn a_pair_sends_two_statements() {
    let statements = statements_of_a_pair(50).expect("granted and released");
    assert_eq!(statements, STATEMENTS_MAX, "one statement each");
}
