//! The decision logic of a quorum, as pure functions of the nodes' responses.
//!
//! The backend and the model checker call the same functions. Each rule names the failure that it prevents.

use std::time::Duration;

use leasehold_core::Token;
use leasehold_core::backend::BootTime;

/// A countdown, as (anchor, length).
pub type Countdown = (BootTime, Duration);

/// The size of a majority of `nodes`. Any two majorities have a node in common.
pub const fn majority(nodes: usize) -> usize {
    nodes / 2 + 1
}

/// A node's response to an attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Vote {
    /// No response yet.
    Pending,
    /// It has voted for this owner.
    Granted {
        /// The token that it issued with the vote.
        issued: Token,
        /// Its later grants are larger than this: `issued`, or what this owner has written back since.
        stored: Token,
    },
    /// It has voted for another owner.
    Denied,
    /// It did not respond, or may not vote.
    Unavailable,
}

/// What an attempt does next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Choice {
    /// The name is granted to this owner with this token, if the grant has not expired yet.
    Grant(Token),
    /// A majority has granted the name, but only a minority has stored this token. Write it back with
    /// renewals, or wait for more responses.
    WriteBack(Token),
    /// More responses are needed.
    Await,
    /// A majority is no longer possible, because other owners hold the name.
    Refused,
    /// No majority responds.
    Failed,
}

/// Chooses the token to grant for an attempt, if any. `least` is the smallest acceptable token.
///
/// The token is not below what a majority has issued to this owner, and a majority stores it. The next
/// holder's majority therefore includes a node that stored this token and then issued a larger one.
///
/// * Taking the largest issued token, without checking which nodes store it, can repeat a token: A gets 2 and
///   1 from nodes x and y, takes 2 and releases; B gets 1 and 2 from z and y, and takes 2 again.
/// * Only tokens issued to this owner count, and only nodes that this owner holds can store a token. Raising
///   the floor at a node that has already granted its next token does not order the grants.
pub fn choose(votes: &[Vote], least: Option<Token>) -> Choice {
    let needed = majority(votes.len());
    let count = |wanted: Vote| votes.iter().filter(|vote| **vote == wanted).count();
    let granted = votes.iter().filter_map(|vote| match vote {
        Vote::Granted { issued, stored } => Some((*issued, *stored)),
        _ => None,
    });
    let mut issued: Vec<Token> = granted.clone().map(|(issued, _)| issued).collect();
    if issued.len() + count(Vote::Pending) < needed {
        let is_unavailable = count(Vote::Unavailable) > votes.len() - needed;
        return if is_unavailable { Choice::Failed } else { Choice::Refused };
    }
    issued.sort_unstable();
    let Some(&token) = issued.get(needed - 1) else { return Choice::Await };
    let token = least.map_or(token, |least| least.max(token));
    if granted.filter(|(_, stored)| *stored >= token).count() >= needed {
        Choice::Grant(token)
    } else {
        Choice::WriteBack(token)
    }
}

/// Whether this owner still holds the name, and its earlier `token` is still the name's highest.
///
/// This is true if a majority has issued nothing above it. Any later grant or raise of the token would have
/// stored a larger one at a majority.
pub fn is_unsurpassed(votes: &[Vote], token: Token) -> bool {
    let below = |vote: &&Vote| matches!(vote, Vote::Granted { issued, .. } if *issued <= token);
    votes.iter().filter(below).count() >= majority(votes.len())
}

/// Whether a node that issued this token may vote in a quorum of this epoch. A node that has lost its data is
/// back in the initial epoch, and has lost its votes.
pub const fn is_in_epoch(issued: Token, epoch: u64) -> bool {
    issued.epoch() >= epoch
}

/// The floor that a node needs before it votes again after a data loss: no majority stores a token above it. `highest`
/// has the largest token of each *other* node, or `None` for a node that does not respond. Returns `None` while too few
/// of them are members.
///
/// Read these tokens only after every grant that the node has lost has expired. Until then, an attempt may
/// count the node's vote and be granted a token that the others have not stored yet. A majority of the others
/// is needed, because a single node may never have seen the last token.
pub fn readmission_floor(highest: &[Option<Token>], epoch: u64) -> Option<Token> {
    let members = || highest.iter().flatten().filter(move |token| is_in_epoch(**token, epoch));
    let is_enough = members().count() >= majority(highest.len() + 1);
    members().max().copied().filter(|_| is_enough)
}

/// A node's response to a renewal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum RenewalVote {
    /// No response yet.
    Pending,
    /// It holds the name for this owner, with this countdown.
    Renewed(Countdown),
    /// It holds nothing for this owner.
    Gone,
    /// It did not respond.
    Unavailable,
}

/// The outcome of a renewal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RenewalOutcome {
    /// A majority holds the name for this countdown. Nodes where it is free may be reacquired.
    Renewed(Countdown),
    /// A majority can no longer hold the name.
    Lost,
    /// More responses are needed.
    Await,
    /// No majority responds.
    Unknown,
}

/// Combines the nodes' responses to a renewal. `in_time` is whether the holder's last deadline is still
/// ahead, or the nodes that now hold the name for it have done so since before that deadline.
///
/// After the deadline, another owner may have held and released the name. Counting a node that is reacquired
/// only then would revive the old lease, with a token below that owner's.
pub fn tally_renewal(votes: &[RenewalVote], in_time: bool) -> RenewalOutcome {
    let needed = majority(votes.len());
    let mut countdowns: Vec<Countdown> = votes
        .iter()
        .filter_map(|vote| match vote {
            RenewalVote::Renewed(countdown) => Some(*countdown),
            _ => None,
        })
        .collect();
    // The latest moment at which a majority still holds it. Each anchor stays with its own length.
    countdowns.sort_unstable_by_key(|(anchor, length)| std::cmp::Reverse(*anchor + *length));
    let count = |wanted: RenewalVote| votes.iter().filter(|vote| **vote == wanted).count();
    match countdowns.get(needed - 1) {
        _ if count(RenewalVote::Gone) > votes.len() - needed => RenewalOutcome::Lost,
        Some(_) if !in_time => RenewalOutcome::Lost,
        Some(countdown) => RenewalOutcome::Renewed(*countdown),
        None if count(RenewalVote::Pending) + countdowns.len() < needed => RenewalOutcome::Unknown,
        None => RenewalOutcome::Await,
    }
}

/// The state of a quorum, according to its nodes' epochs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Membership {
    /// A majority belongs to it, and issues tokens of this epoch or a later one. A node in an earlier one has lost its
    /// data: it does not count.
    Of(u64),
    /// No node has ever belonged to a quorum.
    New,
    /// Fewer nodes than a majority belong to it.
    Partial,
    /// Too few nodes respond to decide.
    Unknown,
}

/// Determines membership from the epoch of each node, which is `None` for a node that does not respond.
///
/// All stores start in epoch 0, and members have been raised above it. Initialising a quorum needs a response
/// from every node, because an unreachable node may be a member that still has its data.
pub fn membership(epochs: &[Option<u64>]) -> Membership {
    let needed = majority(epochs.len());
    let mut answered: Vec<u64> = epochs.iter().copied().flatten().collect();
    answered.sort_unstable_by_key(|epoch| std::cmp::Reverse(*epoch));
    match (answered.get(needed - 1), answered.first()) {
        (Some(epoch @ 1..), _) => Membership::Of(*epoch),
        (Some(0), Some(0)) if answered.len() == epochs.len() => Membership::New,
        (Some(0), Some(1..)) if answered.len() == epochs.len() => Membership::Partial,
        _ => Membership::Unknown,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn token(n: u64) -> Token {
        Token::new(n).expect("legal")
    }

    fn granted(issued: u64, stored: u64) -> Vote {
        Vote::Granted { issued: token(issued), stored: token(stored) }
    }

    #[test]
    fn tokens_by_table() {
        use Vote::{Denied, Pending, Unavailable};
        let (grant, write) = (|n| Choice::Grant(token(n)), |n| Choice::WriteBack(token(n)));
        let got = |n| granted(n, n);
        for (votes, least, choice) in [
            // A majority that agrees is enough.
            (vec![got(4), got(4), Pending], 1, grant(4)),
            (vec![got(4), got(4), Pending, Pending, Pending], 1, Choice::Await),
            // If all have voted, the median is granted, whatever the other tokens are.
            (vec![got(9), got(2), got(5)], 1, grant(5)),
            (vec![got(1), got(2), got(5), got(7), got(7)], 1, grant(5)),
            // Otherwise the largest, once a majority stores it.
            (vec![got(2), got(5), Denied], 1, write(5)),
            (vec![granted(2, 6), got(5), Denied], 1, grant(5)),
            (vec![got(2), got(5), Pending], 1, write(5)),
            (vec![got(1), got(2), got(3), got(4)], 1, write(3)),
            // A floor is written back as well.
            (vec![got(4), got(4), got(4)], 8, write(8)),
            (vec![granted(4, 8), granted(4, 9), got(4)], 8, grant(8)),
            // Votes that were lost on the way.
            (vec![got(4), Unavailable, Pending], 1, Choice::Await),
            (vec![got(4), Denied, Unavailable], 1, Choice::Refused),
            (vec![got(4), Unavailable, Unavailable], 1, Choice::Failed),
            (vec![Denied, Denied, Pending], 1, Choice::Refused),
            (vec![Denied, Unavailable, Unavailable], 1, Choice::Failed),
            (vec![got(1), got(1), Denied, Denied, Unavailable], 1, Choice::Refused),
        ] {
            assert_eq!(choose(&votes, Some(token(least))), choice, "{votes:?}, at least {least}");
        }
    }

    proptest! {
        /// A later grant has the larger token, whichever majorities voted for the two.
        #[test]
        fn tokens_rise_from_majority_to_majority(
            floors in prop::collection::vec(1u64..20, 5),
            first in prop::sample::subsequence(vec![0, 1, 2, 3, 4], 3..=5),
            second in prop::sample::subsequence(vec![0, 1, 2, 3, 4], 3..=5),
        ) {
            let mut floors = floors;
            let mut elect = |nodes: &[usize]| {
                let mut votes = [Vote::Denied; 5];
                for &node in nodes {
                    floors[node] += 1;
                    votes[node] = granted(floors[node], floors[node]);
                }
                if let Choice::WriteBack(written) = choose(&votes, None) {
                    for &node in nodes {
                        floors[node] = floors[node].max(written.get());
                        let Vote::Granted { stored, .. } = &mut votes[node] else { panic!("granted") };
                        *stored = token(floors[node]);
                    }
                }
                choose(&votes, None)
            };
            let (Choice::Grant(first), Choice::Grant(second)) = (elect(&first), elect(&second)) else {
                return Err(TestCaseError::fail("a majority that has written back is granted the name"));
            };
            prop_assert!(second > first, "{second} after {first}");
        }
    }

    #[test]
    fn a_token_is_granted_again_until_it_is_surpassed() {
        for (votes, wanted) in [
            (vec![granted(2, 2), granted(5, 5), granted(9, 9)], true),
            (vec![granted(5, 5), Vote::Pending, granted(5, 5)], true),
            (vec![granted(5, 5), Vote::Pending, granted(9, 9)], false),
            (vec![granted(5, 5), Vote::Denied, Vote::Denied], false),
            // Raised at a majority.
            (vec![granted(5, 5), granted(8, 8), granted(8, 8)], false),
        ] {
            assert_eq!(is_unsurpassed(&votes, token(5)), wanted, "{votes:?}");
        }
    }

    #[test]
    fn readmission_floors_by_table() {
        let member = |n| Token::from_parts(1, n).ok();
        for (highest, wanted) in [
            (vec![member(4), member(7)], member(7)),
            (vec![member(4), None], None),
            // It has lost its data as well.
            (vec![member(4), Some(token(9))], None),
            (vec![member(4), None, member(2), member(3)], member(4)),
            (vec![member(4), None, None, member(3)], None),
            // Of four nodes three are a majority.
            (vec![member(4), member(2), None], None),
        ] {
            assert_eq!(readmission_floor(&highest, 1), wanted, "{highest:?}");
        }
    }

    #[test]
    fn renewals_by_table() {
        use RenewalVote::{Gone, Pending, Unavailable};
        let at = |s| (BootTime::from_nanos(s), Duration::from_nanos(10));
        let (outcome, renewed) = (|s| RenewalOutcome::Renewed(at(s)), |s| RenewalVote::Renewed(at(s)));
        for (votes, in_time, wanted) in [
            (vec![renewed(3), renewed(4), Pending], true, outcome(3)),
            (vec![renewed(3), renewed(4), renewed(9)], true, outcome(4)),
            // Too late: another owner may have held the name meanwhile.
            (vec![renewed(3), renewed(4), Gone], false, RenewalOutcome::Lost),
            (vec![renewed(3), Gone, Pending], true, RenewalOutcome::Await),
            (vec![Gone, Gone, Pending], true, RenewalOutcome::Lost),
            (vec![renewed(3), Gone, Unavailable], true, RenewalOutcome::Unknown),
            (vec![Unavailable, Unavailable, Pending], true, RenewalOutcome::Unknown),
        ] {
            assert_eq!(tally_renewal(&votes, in_time), wanted, "{votes:?}, in time: {in_time}");
        }
    }

    #[test]
    fn memberships_by_table() {
        for (epochs, wanted) in [
            (vec![Some(1), Some(1), Some(1)], Membership::Of(1)),
            (vec![Some(0), Some(1), Some(3)], Membership::Of(1)),
            (vec![Some(1), None, Some(1)], Membership::Of(1)),
            (vec![Some(0), Some(0), Some(0)], Membership::New),
            // The silent node may still have its data.
            (vec![Some(0), Some(0), None], Membership::Unknown),
            (vec![Some(0), Some(0), Some(1)], Membership::Partial),
            (vec![Some(1), None, None], Membership::Unknown),
        ] {
            assert_eq!(membership(&epochs), wanted, "{epochs:?}");
        }
    }
}
