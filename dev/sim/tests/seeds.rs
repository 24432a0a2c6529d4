//! The simulation proves itself: a seed is a run, and a short search finds nothing but what it looks for.
//!
//! The long search is `cargo xtask sim`, optimised.

use std::ops::Range;

use leasehold_sim::{Counts, Load, Scenario, search, simulate_recovery};

fn repeats(scenario: Scenario, seeds: Range<u64>) {
    let mut previous = None;
    for seed in seeds {
        let (first, second) = (scenario.simulate(seed), scenario.simulate(seed));
        assert_ne!(previous.replace(first.digest), Some(first.digest), "seed {seed} and the one before");
        assert_eq!((first.digest, first.counts), (second.digest, second.counts), "seed {seed}");
    }
}

fn passes(scenario: Scenario, seeds: Range<u64>) -> Counts {
    search(scenario, seeds, 2, |outcome| {
        assert_eq!(outcome.violation, None, "seed {}", outcome.seed);
        true
    })
}

#[test]
fn the_same_seed_gives_the_same_run() {
    repeats(Scenario::Leases, 0..20);
}

#[test]
fn the_same_seed_gives_the_same_waits() {
    repeats(Scenario::Waiting, 0..20);
}

#[test]
fn a_short_search_breaks_nothing_amid_faults() {
    let counts = passes(Scenario::Leases, 0..60);
    for danger in
        ["paused while holding", "crashed while holding", "takeovers", "reply lost: renew", "renewed"]
    {
        assert!(counts.of(danger) > 0, "no {danger}");
    }
}

#[test]
fn a_short_search_serves_every_kind_of_waiter() {
    let counts = passes(Scenario::Waiting, 0..100);
    for kind in ["writer", "reader", "permit", "lock_all", "election", "periodic job"] {
        assert!(counts.of(&format!("served after a wait: {kind}")) > 0, "no {kind} waited");
    }
    let of_modes =
        ["modes: native", "modes: emulated", "modes: mixed", "checked: run of readers", "bell: rang"];
    let of_callers = ["crashed while waiting", "cancelled while waiting", "checked: refused try"];
    for event in of_modes.into_iter().chain(of_callers) {
        assert!(counts.of(event) > 0, "no {event}");
    }
}

#[test]
fn the_same_seed_gives_the_same_swaps() {
    repeats(Scenario::Records, 0..5);
}

#[test]
fn a_short_search_breaks_nothing_in_the_record_layer() {
    let counts = passes(Scenario::Records, 0..30);
    for danger in ["takeovers", "reply lost: swap", "swap conflicted", "coarse clock"] {
        assert!(counts.of(danger) > 0, "no {danger}");
    }
}

#[test]
fn the_same_seed_gives_the_same_waits_on_records() {
    repeats(Scenario::WaitingRecords, 0..5);
}

#[test]
fn a_short_search_serves_waiters_through_the_record_layer() {
    let counts = passes(Scenario::WaitingRecords, 0..30);
    for kind in ["writer", "reader", "permit"] {
        assert!(counts.of(&format!("served after a wait: {kind}")) > 0, "no {kind} waited");
    }
}

#[test]
fn unproven_reads_and_shared_requests_break_nothing_through_failovers() {
    repeats(Scenario::WaitingReplicated, 0..2);
    let mut counts = Counts::default();
    for (scenario, seeds) in [(Scenario::Replicated, 0..3), (Scenario::WaitingReplicated, 0..17)] {
        counts.join(&passes(scenario, seeds));
    }
    for danger in ["unproven read: outdated", "unproven read: rolled back", "combined read", "combined swap"]
    {
        assert!(counts.of(danger) > 0, "no {danger}");
    }
}

#[test]
fn a_collector_removes_a_limit() {
    for scenario in [Scenario::Waiting, Scenario::WaitingRecords] {
        // Only these seeds can have a collector.
        let mut seeds = (0..400).filter(|seed| (15..22).contains(&(seed % 29)));
        let is_removed = seeds.any(|seed| passes(scenario, seed..seed + 1).of("limit removed") > 0);
        assert!(is_removed, "no limit removed in {}", scenario.name());
    }
}

#[test]
fn locks_and_permits_of_one_name_take_turns() {
    for (scenario, count) in [(Scenario::Waiting, 60), (Scenario::WaitingRecords, 20)] {
        // Among the seeds whose locks can take the semaphore's name.
        let runs = (0..count).map(|nth| nth * 19 + 16).map(|seed| passes(scenario, seed..seed + 1));
        let checked: u64 = runs.map(|counts| counts.of("checked: lock and permit of one name")).sum();
        assert!(checked > 0, "no lock met a permit in {}", scenario.name());
    }
}

/// Runs seeds of one long search.
fn pass_rivals(offsets: &[u64]) {
    for seed in offsets.iter().map(|offset| 179_955_401_000_000 + offset) {
        passes(Scenario::Waiting, seed..seed + 1);
    }
}

#[test]
fn a_waiter_for_permits_keeps_its_place_while_locks_yield() {
    pass_rivals(&[213_225, 271_106, 277_625]);
}

#[test]
fn a_waiter_for_permits_keeps_its_place_behind_a_lock_that_it_has_not_met() {
    pass_rivals(&[217_262, 228_474, 253_869, 263_204, 266_827, 294_898]);
}

#[test]
fn no_caller_passes_a_waiting_lock_by_changing_the_limit() {
    pass_rivals(&[243_092, 258_801, 289_178, 300_028]);
}

#[test]
fn readers_that_have_waited_for_permits_refuse_no_reader() {
    pass_rivals(&[236_606, 270_082]);
}

#[test]
fn a_waiter_that_a_lock_has_delayed_reads_the_permits_again() {
    pass_rivals(&[245_138]);
}

#[test]
fn a_waiter_whose_wait_was_cancelled_for_a_lock_is_woken_again() {
    passes(Scenario::Waiting, 179_957_000_034_029..179_957_000_034_030);
}

#[test]
fn waiting_locks_keep_no_limit_in_use() {
    for seed in [1_622, 2_251] {
        passes(Scenario::Waiting, seed..seed + 1);
    }
}

#[test]
fn a_waiter_that_joined_under_an_earlier_limit_causes_no_mismatch() {
    for seed in [7_465, 11_871] {
        passes(Scenario::Waiting, seed..seed + 1);
    }
}

#[test]
fn permits_keep_their_order_beside_emulating_clients_and_changed_limits() {
    for seed in [2_360, 9_014, 10_259] {
        passes(Scenario::Waiting, seed..seed + 1);
    }
}

#[test]
fn emulated_permits_keep_their_order() {
    for seed in [32_842, 34_969, 52_517, 63_340, 74_826, 80_278, 90_188] {
        passes(Scenario::Waiting, seed..seed + 1);
    }
}

#[test]
fn a_change_of_a_limit_outlasts_a_series_of_others() {
    passes(Scenario::WaitingRecords, 3_810..3_811);
}

#[test]
fn a_caller_on_a_slow_link_lets_a_waiter_store_their_limit() {
    passes(Scenario::WaitingRecords, 179_870_797_805_402..179_870_797_805_403);
}

#[test]
fn a_caller_with_another_limit_outwaits_a_sleeping_waiter_and_still_ends_in_time() {
    for seed in [179_876_261_580_579, 179_877_521_606_300] {
        passes(Scenario::Waiting, seed..seed + 1);
    }
}

#[test]
fn a_collector_keeps_no_reader_out_and_its_leases_soon_end_after_a_crash() {
    passes(Scenario::WaitingRecords, 179_878_425_717_800..179_878_425_717_801);
    passes(Scenario::Waiting, 179_878_425_731_084..179_878_425_731_085);
}

#[test]
fn a_distant_reader_gets_in_between_brief_holds() {
    passes(Scenario::WaitingRecords, 179_878_425_709_559..179_878_425_709_560);
}

#[test]
fn a_caller_that_lost_a_race_takes_no_permits_under_an_outdated_limit() {
    passes(Scenario::WaitingRecords, 179_883_275_812_921..179_883_275_812_922);
}

#[test]
fn a_caller_sees_a_limit_that_a_waiter_stored_during_its_last_pause() {
    passes(Scenario::Waiting, 179_884_927_210_612..179_884_927_210_613);
}

#[test]
fn a_try_that_undid_its_change_of_the_limit_ends_in_time() {
    passes(Scenario::Waiting, 179_886_072_104_468..179_886_072_104_469);
}

#[test]
fn a_burst_of_callers_with_the_wrong_limit_is_refused_in_time() {
    passes(Scenario::Waiting, 179_897_714_952_300..179_897_714_952_301);
}

#[test]
fn a_delayed_pause_does_not_outlast_its_reset_and_a_collection() {
    passes(Scenario::Waiting, 179_910_570_030_770..179_910_570_030_771);
}

#[test]
fn an_expired_holder_may_record_while_its_successor_reads() {
    for seed in [179_884_927_216_628, 179_884_927_218_962] {
        passes(Scenario::WaitingRecords, seed..seed + 1);
    }
}

#[test]
fn a_task_whose_wait_ends_does_not_overtake_the_head_of_its_queue() {
    passes(Scenario::Leases, 370..371);
}

/// Runs the first seeds that have this load.
fn passes_under(load: Load, scenario: Scenario, seeds: usize) -> Counts {
    let mut counts = Counts::default();
    for seed in (0..u64::MAX).filter(|seed| Load::of(*seed) == Some(load)).take(seeds) {
        counts.join(&passes(scenario, seed..seed + 1));
    }
    counts
}

#[test]
fn a_distant_client_is_served_beside_sustained_traffic() {
    passes_under(Load::Traffic, Scenario::Waiting, 2);
    assert!(passes_under(Load::Traffic, Scenario::WaitingRecords, 4).of("pause requested") > 0);
}

#[test]
fn a_burst_is_served_with_linear_requests() {
    for scenario in [Scenario::Waiting, Scenario::WaitingRecords] {
        assert_eq!(passes_under(Load::Burst, scenario, 4).of("checked: burst"), 4);
    }
}

#[test]
fn standbys_outwait_a_leader_whose_record_is_misdated_or_deleted() {
    repeats(Scenario::Standby, 0..3);
    let counts = passes(Scenario::Standby, 0..40);
    assert_eq!(Scenario::Standby.missing(&counts), [""; 0]);
}

#[test]
fn a_crowd_of_distant_readers_keeps_its_leases() {
    assert!(passes(Scenario::Crowd, 0..1).of("renewal posted") > 0);
}

#[test]
fn new_readers_and_renewals_do_not_crowd_each_other_out() {
    for seed in [40, 340] {
        passes(Scenario::Crowd, seed..seed + 1);
    }
}

#[test]
fn a_job_that_ends_during_a_failover_is_recorded_once_and_its_name_is_soon_in_use() {
    repeats(Scenario::Failover, 0..3);
    let counts = passes(Scenario::Failover, 0..100);
    assert_eq!(Scenario::Failover.missing(&counts), [""; 0]);
}

#[test]
fn a_server_that_forgets_gives_no_name_a_second_holder() {
    repeats(Scenario::Recovery, 0..2);
    let counts = passes(Scenario::Recovery, 24..48);
    for danger in
        ["restart", "failover", "new client refused by the delay", "surviving lease outlasted the delay"]
    {
        assert!(counts.of(danger) > 0, "no {danger}");
    }
}

#[test]
fn a_client_that_has_missed_a_failover_starts_no_delay() {
    for seed in [982, 1065, 1099, 1382] {
        passes(Scenario::Recovery, seed..seed + 1);
    }
}

#[test]
fn a_lock_does_not_trust_a_look_for_permits_that_a_new_server_has_answered() {
    passes(Scenario::Recovery, 191..192);
}

#[test]
fn holders_overlap_without_the_recovery_delay() {
    let mut violations = (0..30).filter_map(|seed| simulate_recovery(seed, false).violation);
    assert!(violations.any(|violation| violation.starts_with("exclusion")));
}
