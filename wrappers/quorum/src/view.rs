//! Merges the nodes' responses into the quorum's response.
//!
//! Each node shows the token that it issued itself. The holder's token is their median: it is not below what a majority has
//! issued, and a majority stores it (see [`choose`](crate::decide::choose)).

use std::collections::BTreeMap;
use std::time::Duration;

use leasehold_core::backend::OwnerId;
use leasehold_core::{
    BackendError, Contention, ErrorKind, HolderInfo, HolderView, Inspection, LeaseName, NameError, Released,
    Token,
};

use crate::decide::majority;
use crate::movable::shows_seal;
use crate::nodes::{Responses, refusal};

/// The note with a holder's own fingerprint, if its ballot uses another owner ID.
const OWNER_KEY: &str = "leasehold:owner";

/// The note with the grant's token on a repaired vote, for which the node issues a later token.
const TOKEN_KEY: &str = "leasehold:granted";

/// The prefix of the quorum's internal names.
pub(crate) const RESERVED: &str = "leasehold:quorum/";

/// An internal name.
pub(crate) fn reserved(what: &str) -> Result<LeaseName, BackendError> {
    let illegal = |e: NameError| {
        // why: nothing was sent.
        refusal(ErrorKind::Other, "name", format!("{what}: {e}"))
    };
    LeaseName::new(format!("{RESERVED}{what}")).map_err(illegal)
}

/// The holder information for a ballot of `owner` under the ID `used`.
pub(crate) fn with_owner(info: &HolderInfo, owner: OwnerId, used: OwnerId) -> HolderInfo {
    if owner == used { info.clone() } else { info.with_note(OWNER_KEY, owner.fingerprint()) }
}

/// The holder information for repairing a vote of the grant with `token`.
pub(crate) fn with_token(info: &HolderInfo, token: Token) -> HolderInfo {
    info.with_note(TOKEN_KEY, token.to_string())
}

/// Whether these responses show a holder whose token depends on the nodes that have not responded.
pub(crate) fn is_ambiguous<'a>(seen: impl Iterator<Item = &'a Inspection>, nodes: usize) -> bool {
    let views: Vec<HolderView> = seen.filter_map(|seen| seen.holder().cloned()).collect();
    let is_empty = views.is_empty();
    !is_empty && holder(views.into_iter(), nodes, nodes).is_none_or(|(_, votes)| votes < majority(nodes))
}

/// Whether these refusals show a holder, but with tokens that do not determine its own.
pub(crate) fn tokens_differ(seen: &[Contention], nodes: usize) -> bool {
    let mut views = seen.iter().filter_map(|contention| contention.holder.clone()).peekable();
    views.peek().is_some() && holder(views, nodes, nodes).is_none()
}

/// Whether only the missing responses to a release can show if a majority held the grant.
pub(crate) fn is_release_undecided(responses: &Responses<Released>) -> bool {
    let answers = || responses.iter().flatten().flatten();
    let ended = answers().filter(|answer| matches!(answer, Released::Released)).count();
    ended.max(answers().count() - ended) < majority(responses.len())
}

/// The holder with the most votes, and their number. Nodes beyond the `answered` ones are assumed not to have voted for
/// it: pass `nodes` to assume nothing.
///
/// `None` if its token is undetermined: it is acquiring or releasing, and the median depends on votes that are missing.
fn holder(
    views: impl Iterator<Item = HolderView>,
    answered: usize,
    nodes: usize,
) -> Option<(HolderView, usize)> {
    let mut by_owner: BTreeMap<String, Vec<HolderView>> = BTreeMap::new();
    for mut view in views {
        if let Some(owner) = view.info.take_note(OWNER_KEY) {
            view.fingerprint = owner;
        }
        if let Some(token) = view.info.take_note(TOKEN_KEY).and_then(|token| token.parse().ok()) {
            view.token = token;
        }
        by_owner.entry(view.fingerprint.clone()).or_default().push(view);
    }
    let mut views = by_owner.into_values().max_by_key(Vec::len)?;
    let median = majority(nodes).min(views.len()) - 1;
    let mut left: Vec<Option<Duration>> = views.iter().map(|view| view.remaining).collect();
    left.sort_unstable_by_key(|left| std::cmp::Reverse(*left));
    views.sort_by_key(|view| view.token);
    let votes = views.len();
    let lowest = median.saturating_sub(answered.saturating_sub(votes));
    if views[lowest].token != views[median].token {
        return None;
    }
    let mut view = views.swap_remove(median);
    view.remaining = left[median];
    Some((view, votes))
}

/// The time until a majority is free, given that of each node. `None` if it is free now, or the time is unknown.
fn free_in(mut times: Vec<Duration>, nodes: usize) -> Option<Duration> {
    times.sort_unstable();
    times.get(majority(nodes) - 1).copied().filter(|time| !time.is_zero())
}

/// Merges the nodes' pages of at most `limit` names. Also returns the name after which a node may have more.
pub(crate) fn listed(
    lists: Vec<Vec<Inspection>>,
    limit: usize,
    nodes: usize,
) -> (Vec<Inspection>, Option<LeaseName>) {
    let answered = lists.len();
    // Beyond this name, a node may have names that it has not listed yet.
    let full = lists.iter().filter(|list| list.len() >= limit);
    let end = full.filter_map(|list| Some(list.last()?.name.clone())).min();
    let mut names: BTreeMap<LeaseName, Vec<Inspection>> = BTreeMap::new();
    for seen in lists.into_iter().flatten() {
        let is_complete = end.as_ref().is_none_or(|end| seen.name <= *end);
        if is_complete && !seen.name.as_str().starts_with(RESERVED) {
            names.entry(seen.name.clone()).or_default().push(seen);
        }
    }
    let taken = names.into_iter().filter_map(|(name, mut seen)| {
        seen.resize_with(answered, || Inspection::free(name.clone()));
        let merged = inspection(&name, seen, nodes);
        (merged.free_in.is_some() || !merged.holders.is_empty()).then_some(merged)
    });
    (taken.collect(), end)
}

/// A node's vote for a given holder.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StoredVote {
    /// A vote with the token that this node issued.
    Token(Token),
    Missing,
    /// The node did not respond.
    Unknown,
}

/// Each node's vote for the holder with this fingerprint.
pub(crate) fn votes_for(fingerprint: &str, at_nodes: &[Option<Inspection>]) -> Vec<StoredVote> {
    let token = |seen: &Inspection| {
        let mut holder = seen.holder()?.clone();
        let shown = holder.info.take_note(OWNER_KEY).unwrap_or(holder.fingerprint);
        (shown == fingerprint).then_some(StoredVote::Token(holder.token))
    };
    let vote = |seen: &Option<Inspection>| match seen {
        Some(seen) => token(seen).unwrap_or(StoredVote::Missing),
        None => StoredVote::Unknown,
    };
    at_nodes.iter().map(vote).collect()
}

/// Merges the refusals of an attempt that received `granted` votes.
pub(crate) fn contention(seen: Vec<Contention>, granted: usize, nodes: usize) -> Contention {
    let mut times = vec![Duration::ZERO; granted];
    times.extend(seen.iter().filter_map(|contention| contention.remaining));
    let holders = seen.into_iter().filter_map(|contention| contention.holder);
    // An owner without a majority is no holder: it may be refused too.
    let holder = holder(holders, nodes, nodes).filter(|(_, votes)| *votes >= majority(nodes));
    Contention::new(holder.map(|(view, _)| view), free_in(times, nodes))
}

/// A name as a majority holds it.
pub(crate) fn inspection(name: &LeaseName, seen: Vec<Inspection>, nodes: usize) -> Inspection {
    let mut merged = Inspection::free(name.clone());
    let (answered, silent) = (seen.len(), nodes - seen.len());
    merged.free_in = free_in(seen.iter().map(|seen| seen.free_in.unwrap_or_default()).collect(), nodes);
    merged.token_floor = seen.iter().filter_map(|seen| seen.token_floor).max();
    let on_sealed: Vec<HolderView> =
        seen.iter().filter(|seen| shows_seal(seen)).flat_map(|seen| seen.holders.clone()).collect();
    let holders = seen.into_iter().flat_map(|seen| seen.holders);
    // A refused attempt's votes may be visible until they are released.
    let is_majority = |votes: usize| votes + silent >= majority(nodes);
    merged.holders.extend(
        holder(holders, answered, nodes).filter(|(_, votes)| is_majority(*votes)).map(|(view, _)| view),
    );
    // One vote from before the seal may still become a grant, with the unsealed nodes.
    if merged.holders.is_empty()
        && let Some((view, _)) = holder(on_sealed.into_iter(), 0, nodes)
    {
        merged.free_in = merged.free_in.max(view.remaining);
        merged.holders.push(view);
    }
    merged
}

/// Merges the responses to a release. Unless this client `had_grant`, a minority of released votes was left over from a
/// refused attempt or an earlier release.
pub(crate) fn released(answers: Vec<Released>, had_grant: bool, nodes: usize) -> Released {
    let answered = answers.len();
    let ended = answers.iter().filter(|answer| matches!(answer, Released::Released)).count();
    // A leftover vote must not hide that the grant was over at a majority.
    if answered - ended < majority(nodes) && ended >= if had_grant { 1 } else { majority(nodes) } {
        return Released::Released;
    }
    let others: Vec<Option<HolderView>> = answers
        .into_iter()
        .filter_map(|answer| match answer {
            Released::NotHeld { by } => Some(by),
            _ => None,
        })
        .collect();
    // A minority of votes is left over from another attempt, and is no holder.
    let is_majority = |votes: usize| votes + (nodes - answered) >= majority(nodes);
    if !is_majority(others.len()) {
        return Released::AlreadyReleased;
    }
    // A majority may keep the name without a holder, while a slow node still has a vote.
    let by = holder(others.into_iter().flatten(), nodes, nodes).filter(|(_, votes)| is_majority(*votes));
    Released::NotHeld { by: by.map(|(view, _)| view) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn view(owner: &OwnerId, token: u64, left: u64) -> HolderView {
        let mut view = HolderView::new(owner, Token::new(token).expect("legal"));
        view.remaining = Some(Duration::from_secs(left));
        view
    }

    fn held(views: Vec<HolderView>) -> Inspection {
        let mut seen = Inspection::free("job".parse().expect("legal"));
        seen.free_in = views.iter().filter_map(|view| view.remaining).max();
        seen.holders = views;
        seen
    }

    #[test]
    fn the_holder_needs_a_majority() {
        let [a, b] = [(); 2].map(|()| OwnerId::random());
        let nodes =
            [vec![view(&a, 7, 9)], vec![view(&a, 7, 8)], vec![view(&a, 7, 7)], vec![view(&b, 9, 60)], vec![]];
        let name = "job".parse().expect("legal");
        let merged = inspection(&name, nodes.into_iter().map(held).collect(), 5);
        let holder = merged.holder().expect("three of five");
        assert_eq!((&holder.fingerprint, holder.token.get()), (&a.fingerprint(), 7));
        assert_eq!(holder.remaining, Some(Duration::from_secs(7)), "a majority holds it no longer");
        assert_eq!(merged.free_in, Some(Duration::from_secs(8)), "then three are free");

        let split = [vec![view(&a, 7, 9)], vec![view(&b, 3, 8)], vec![]].into_iter().map(held).collect();
        assert!(inspection(&name, split, 3).holders.is_empty(), "two attempts that will both be refused");
    }

    #[test]
    fn one_vote_on_a_sealed_node_shows_a_holder() {
        let owner = OwnerId::random();
        let holders = |is_sealed: [bool; 3]| {
            let mut seen = [vec![view(&owner, 7, 9)], vec![], vec![]].map(held);
            for (seen, is_sealed) in seen.iter_mut().zip(is_sealed) {
                seen.token_floor = Token::from_parts(1, if is_sealed { Token::NATIVE_MAX } else { 7 }).ok();
            }
            let merged = inspection(&"job".parse().expect("legal"), seen.into(), 3);
            (merged.holders.len(), merged.free_in.is_some())
        };
        assert_eq!(holders([true, true, false]), (1, true), "the third node can complete the majority");
        assert_eq!(holders([false, true, true]), (0, false), "no other node can vote for it");
    }

    #[test]
    fn a_list_ends_where_a_node_has_more() {
        let owner = OwnerId::random();
        let list = |names: &[&str]| -> Vec<Inspection> {
            let merged = |name: &&str| {
                let mut seen = held(vec![view(&owner, 7, 9)]);
                seen.name = name.parse().expect("legal");
                seen
            };
            names.iter().map(merged).collect()
        };
        let names = |lists, limit| {
            let (listed, end) = listed(lists, limit, 3);
            let names: Vec<String> = listed.into_iter().map(|seen| seen.name.to_string()).collect();
            (names, end.map(|end| end.to_string()))
        };
        // The first node has not listed d yet, although a majority holds it.
        let (found, end) = names(vec![list(&["a", "b"]), list(&["b", "d"]), list(&["b", "d"])], 2);
        assert_eq!((found, end.as_deref()), (vec!["b".to_owned()], Some("b")));
        let (found, end) = names(vec![list(&["d"]), list(&["d"]), list(&["leasehold:quorum/0"])], 2);
        assert_eq!((found, end), (vec!["d".to_owned()], None));
    }

    #[test]
    fn an_undetermined_token_is_not_shown() {
        let owner = OwnerId::random();
        let views = |tokens: &[u64]| tokens.iter().map(|n| view(&owner, *n, 9)).collect::<Vec<_>>();
        let token = |tokens, answered| {
            holder(views(tokens).into_iter(), answered, 5).map(|(view, _)| view.token.get())
        };
        assert_eq!(token(&[1, 2, 3, 8, 9], 5), Some(3));
        // Its token may be any of these, because two of its votes are gone.
        assert_eq!(token(&[3, 8, 9], 5), None);
        assert_eq!(token(&[7, 7, 7], 5), Some(7));
        assert_eq!(token(&[3, 8, 9], 3), Some(9), "two silent nodes are assumed not to have voted");
    }

    #[test]
    fn a_silent_node_may_decide_the_token() {
        let owner = OwnerId::random();
        let seen = |tokens: [u64; 2]| tokens.map(|token| held(vec![view(&owner, token, 9)]));
        assert!(is_ambiguous(seen([2, 6]).iter(), 3) && !is_ambiguous(seen([2, 2]).iter(), 3));
        let refusals = [2, 6].map(|token| Contention::new(Some(view(&owner, token, 9)), None));
        assert!(contention(refusals.to_vec(), 0, 3).holder.is_none());
    }

    #[test]
    fn a_silent_node_may_decide_a_release() {
        let (ended, taken) = (|| Some(Ok(Released::Released)), || Some(Ok(Released::NotHeld { by: None })));
        assert!(is_release_undecided(&vec![ended(), taken(), None]));
        assert!(
            !is_release_undecided(&vec![ended(), ended(), None])
                && !is_release_undecided(&vec![taken(), taken(), None])
        );
    }

    #[test]
    fn repaired_nodes_show_the_token_of_the_grant() {
        let owner = OwnerId::random();
        let mut views = [7, 20, 30].map(|token| view(&owner, token, 9));
        let granted = views[0].token;
        views[1..].iter_mut().for_each(|view| view.info = with_token(&view.info, granted));
        let (shown, _) = holder(views.into_iter(), 3, 3).expect("all three");
        assert_eq!((shown.token, shown.info.meta().count()), (granted, 0));
    }

    #[test]
    fn leftover_votes_are_no_holder() {
        let left = |n: usize| {
            let mut responses = vec![Released::AlreadyReleased; 5 - n];
            responses.extend((0..n).map(|_| Released::NotHeld { by: Some(view(&OwnerId::random(), 7, 9)) }));
            released(responses, true, 5)
        };
        assert!(matches!(left(2), Released::AlreadyReleased));
        assert!(matches!(left(3), Released::NotHeld { .. }));
        let own = || vec![Released::Released, Released::AlreadyReleased, Released::AlreadyReleased];
        assert!(matches!(released(own(), true, 5), Released::Released), "two are silent");
        assert!(matches!(released(own(), true, 3), Released::AlreadyReleased), "it was forced out");
        assert!(matches!(released(own(), false, 3), Released::AlreadyReleased), "it was refused");
        let others = vec![Released::Released, Released::Released, Released::AlreadyReleased];
        assert!(matches!(released(others, false, 3), Released::Released), "another client was granted it");
        let mut leftover = vec![Released::NotHeld { by: Some(view(&OwnerId::random(), 7, 9)) }; 2];
        leftover.push(Released::Released);
        assert!(matches!(released(leftover, true, 3), Released::NotHeld { .. }), "the lease was lost");
        let mut kept = vec![Released::NotHeld { by: None }; 2];
        kept.push(Released::NotHeld { by: Some(view(&OwnerId::random(), 7, 9)) });
        assert!(matches!(released(kept, false, 3), Released::NotHeld { by: None }), "one vote is no holder");
    }

    #[test]
    fn a_holder_under_another_id_is_shown_as_itself() {
        let [owner, used] = [(); 2].map(|()| OwnerId::random());
        let mut seen = view(&used, 7, 9);
        seen.info = with_owner(&HolderInfo::new("web-1", [("why", "test")]).expect("legal"), owner, used);
        let (seen, _) = holder([seen].into_iter(), 1, 3).expect("one");
        assert_eq!(seen.fingerprint, owner.fingerprint());
        assert_eq!(seen.info.meta().collect::<Vec<_>>(), [("why", "test")]);
    }
}
