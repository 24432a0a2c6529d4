//! Short-lived clients leave a PostgreSQL server usable, and start in few round trips.

use leasehold_bench::postgres_budget::{PEAK_MAX, ROUND_TRIPS_MAX, STOCK, round_trips, waiters};
use leasehold_postgres::Mode;

#[test]
fn an_empty_job_takes_few_round_trips() {
    for mode in [Mode::Rows, Mode::Advisory] {
        let trips = round_trips(mode).expect("the job ran");
        println!("{mode:?}: {trips} round trips");
        assert!((8..=ROUND_TRIPS_MAX).contains(&trips), "{mode:?}: {trips}");
    }
}

#[test]
fn a_hundred_waiters_finish_on_a_stock_server() {
    let seen = waiters(Mode::Rows).expect("the holder and other clients were served");
    println!("{seen:?}");
    assert!(seen.finished == STOCK && seen.peak <= PEAK_MAX, "{seen:?}");
}
