//! The simulation proves itself: a seed is a run, and a short search finds nothing but what it looks for.
//!
//! The long search is `cargo xtask sim`, optimised.

use leasehold_sim::{search, simulate};

#[test]
fn the_same_seed_gives_the_same_run() {
    for seed in 0..20 {
        let (first, second) = (simulate(seed), simulate(seed));
        assert_eq!((first.digest, first.counts), (second.digest, second.counts), "seed {seed}");
        assert_ne!(first.digest, simulate(seed + 1).digest, "seeds {seed} and {}", seed + 1);
    }
}

#[test]
fn a_short_search_breaks_nothing_amid_faults() {
    let counts = search(0..60, 2, |outcome| {
        assert_eq!(outcome.violation, None, "seed {}", outcome.seed);
        true
    });
    for danger in
        ["paused while holding", "crashed while holding", "takeovers", "reply lost: renew", "renewed"]
    {
        assert!(counts.of(danger) > 0, "no {danger}");
    }
}
