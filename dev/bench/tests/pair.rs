//! What one acquire and release costs, whatever the machine: a count that only grows by mistake.

use leasehold_bench::alloc::{self, Counting};
use leasehold_bench::memory::{ALLOCATIONS_MAX, READINGS_MAX, pair_cost};

#[global_allocator]
static ALLOCATOR: Counting = Counting;

/// Allocations and clock readings of the caller for one pair today; the promises leave room above.
const ALLOCATIONS: f64 = 4.0;
const READINGS: f64 = 5.0;

/// Alone in its binary, so that no other test allocates meanwhile.
#[test]
fn a_pair_allocates_and_reads_the_clock_a_bounded_number_of_times() {
    assert!(alloc::is_counting());
    let cost = pair_cost(5_000).expect("a memory lease");
    println!("{cost:?}");
    // Exactly: one more is a regression, and one fewer a new number for here. The fraction is a map that grows.
    assert!((ALLOCATIONS..ALLOCATIONS + 0.01).contains(&cost.allocations), "{cost:?}");
    assert!((ALLOCATIONS..ALLOCATIONS_MAX).contains(&cost.allocations_of_process), "{cost:?}");
    assert_eq!(cost.readings, READINGS, "{cost:?}");
    const { assert!(ALLOCATIONS <= ALLOCATIONS_MAX && READINGS <= READINGS_MAX, "the promise") };
    // The watchdog looks at the clock when it wakes, which no pair makes it do.
    assert!(cost.readings_of_process <= READINGS_MAX + 1.0, "{cost:?}");
}
