//! Requests, writes, allocations and clock readings per operation are exactly those of `baseline.json`.

use leasehold_bench::alloc::Counting;
use leasehold_bench::baseline;

#[global_allocator]
static ALLOCATOR: Counting = Counting;

#[test]
fn counts_are_those_of_the_baseline() {
    let counted = baseline::count().expect("every store is measured");
    if std::env::var_os("LEASEHOLD_WRITE_BASELINE").is_some() {
        baseline::write(&counted).expect("the baseline is written");
    }
    let differences = baseline::differences(&counted, &baseline::read().expect("the baseline is readable"));
    assert!(differences.is_empty(), "{differences:#?}\nIf that is on purpose: cargo xtask bench --baseline");
}
