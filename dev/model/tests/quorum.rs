//! Goal: the product's decisions keep a quorum safe in every interleaving, and each of its rules is needed.
//!
//! Method: whole scopes that take some seconds together; what is ignored takes minutes.

use leasehold_model::quorum::{Mutant, Scope, Start, check};

/// One node forgets.
const LOSS: Scope = Scope { losses: 1, floors: [0; 3], ..Scope::SMALL };
/// A holder renews, and somebody else comes.
const RENEWAL: Scope = Scope { start: Start::Held, renewals: 1, floors: [0; 3], ..Scope::SMALL };

fn holds(scope: Scope) {
    match check(scope) {
        Ok(states) => println!("{states} states: {scope:?}"),
        Err(told) => panic!("{told}"),
    }
}

fn fails(mutant: &'static [Mutant], scope: Scope) {
    let scope = Scope { without: mutant, ..scope };
    let told = check(scope).expect_err(&format!("nothing is wrong: {scope:?}"));
    println!("{told}");
    assert!(told.contains("not always"), "{told}");
}

#[test]
fn two_clients_are_apart_and_their_tokens_rise() {
    holds(Scope::SMALL);
}

#[test]
#[ignore = "a large scope: `cargo xtask test models`"]
fn a_holder_that_renews_stays_the_only_one() {
    holds(RENEWAL);
}

/// RedLock as it was published, with tokens from a counter at each node.
#[test]
fn the_published_algorithm_fails() {
    fails(&[Mutant::NoWriteBack], Scope::SMALL);
}

#[test]
fn only_who_has_granted_the_name_stores_its_token() {
    fails(&[Mutant::WrittenToAnybody], Scope::SMALL);
}

#[test]
fn the_time_counts_from_the_first_request_and_is_looked_at_last() {
    fails(&[Mutant::NotLookedAtAgain], Scope::SMALL);
    fails(&[Mutant::DeadlineFromReply], Scope::SMALL);
}

#[test]
fn an_id_is_used_once() {
    fails(&[Mutant::OwnerReused], Scope { attempts: &[2], ..Scope::SMALL });
}

#[test]
fn a_renewal_that_took_a_node_late_does_not_count() {
    fails(&[Mutant::LateRenewal], RENEWAL);
}

#[test]
fn a_node_that_forgot_must_wait() {
    fails(&[Mutant::ForgetfulVotes], LOSS);
    fails(&[Mutant::VotesAgainAtOnce], LOSS);
}

#[test]
fn a_node_that_restarts_from_a_snapshot_must_wait_and_be_seeded() {
    const SNAPSHOT: Scope = Scope { has_snapshots: true, ..LOSS };
    holds(SNAPSHOT);
    fails(&[Mutant::RestartedVotes], SNAPSHOT);
    fails(&[Mutant::VotesAgainAtOnce], SNAPSHOT);
    fails(&[Mutant::NotSeeded], SNAPSHOT);
}

#[test]
fn a_node_that_returns_exceeds_what_a_majority_of_the_others_stores_in_the_end() {
    fails(&[Mutant::NotSeeded], LOSS);
    fails(&[Mutant::SeededFromOne], LOSS);
    fails(&[Mutant::SeededEarly], LOSS);
}

#[test]
fn a_proposal_counts_only_where_it_was_issued() {
    const PROPOSED: Scope = Scope { proposals: &[2, 2], floors: [0, 1, 2], ..Scope::SMALL };
    holds(PROPOSED);
    fails(&[Mutant::ProposalTaken], PROPOSED);
}

#[test]
#[ignore = "a large scope: `cargo xtask test models`"]
fn a_request_may_arrive_twice_while_a_node_forgets() {
    holds(Scope { duplicates: 1, ..LOSS });
}

#[test]
fn a_request_may_arrive_twice() {
    holds(Scope { duplicates: 1, ..Scope::SMALL });
}

#[test]
fn a_node_may_forget() {
    holds(LOSS);
}

#[test]
#[ignore = "a large scope: `cargo xtask test models`"]
fn a_node_may_forget_while_floors_differ() {
    holds(Scope { floors: [0, 1, 2], ..LOSS });
}

#[test]
#[ignore = "a large scope: `cargo xtask test models`"]
fn two_clients_make_three_attempts() {
    holds(Scope { attempts: &[2, 1], floors: [0; 3], ..Scope::SMALL });
}

#[test]
fn clients_may_propose_different_times() {
    for proposals in [&[1, 2], &[1, 3], &[2, 3], &[3, 3]] {
        for floors in [[0, 0, 0], [0, 1, 2]] {
            holds(Scope { proposals, floors, ..Scope::SMALL });
        }
    }
}
