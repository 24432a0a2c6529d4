//! One answer made of what the nodes show.
//!
//! Each node shows the token that it issued itself. The holder's is the one in the middle: it is not below what a majority
//! has issued, and a majority stores it (see [`choose`](crate::decide::choose)).

use std::collections::BTreeMap;
use std::time::Duration;

use leasehold_core::backend::OwnerId;
use leasehold_core::{
    BackendError, Contention, ErrorKind, HolderInfo, HolderView, Inspection, LeaseName, NameError, Released,
    Token,
};

use crate::decide::majority;
use crate::movable::shows_seal;
use crate::nodes::{Said, refusal};

/// Under this key a holder tells who it is, where it goes on under another id.
const OWNER_KEY: &str = "leasehold:owner";

/// Under this key a holder tells its token to a node that it takes after the grant, and that issues a later one.
const TOKEN_KEY: &str = "leasehold:granted";

/// Names that begin so are the quorum's own.
pub(crate) const RESERVED: &str = "leasehold:quorum/";

/// One of the quorum's own names.
pub(crate) fn reserved(what: &str) -> Result<LeaseName, BackendError> {
    let illegal = |e: NameError| {
        // why: nobody has been asked.
        refusal(ErrorKind::Other, "name", format!("{what}: {e}"))
    };
    LeaseName::new(format!("{RESERVED}{what}")).map_err(illegal)
}

/// What a holder tells the nodes when it asks them as `used`.
pub(crate) fn marked(info: &HolderInfo, owner: OwnerId, used: OwnerId) -> HolderInfo {
    if owner == used { info.clone() } else { info.with_note(OWNER_KEY, owner.fingerprint()) }
}

/// What the holder of `token` tells a node that it repairs.
pub(crate) fn with_token(info: &HolderInfo, token: Token) -> HolderInfo {
    info.with_note(TOKEN_KEY, token.to_string())
}

/// Whether these answers show a holder whose token depends on nodes that have not answered.
pub(crate) fn is_ambiguous<'a>(seen: impl Iterator<Item = &'a Inspection>, nodes: usize) -> bool {
    let views: Vec<HolderView> = seen.filter_map(|seen| seen.holder().cloned()).collect();
    let is_empty = views.is_empty();
    !is_empty && holder(views.into_iter(), nodes, nodes).is_none_or(|(_, votes)| votes < majority(nodes))
}

/// Whether these refusals show one holder under tokens that do not tell which is its own.
pub(crate) fn tokens_differ(seen: &[Contention], nodes: usize) -> bool {
    let mut views = seen.iter().filter_map(|contention| contention.holder.clone()).peekable();
    views.peek().is_some() && holder(views, nodes, nodes).is_none()
}

/// Whether it depends on the nodes that have not answered a release if a majority had the grant.
pub(crate) fn is_release_undecided(said: &Said<Released>) -> bool {
    let answers = || said.iter().flatten().flatten();
    let ended = answers().filter(|answer| matches!(answer, Released::Released)).count();
    ended.max(answers().count() - ended) < majority(said.len())
}

/// The holder that most nodes show, and how many do. Of the nodes beyond `answered` it is assumed that they took no part
/// in the grant: pass `nodes` to assume nothing.
///
/// None where its token cannot be told: it is coming or leaving, and nodes that have nothing of it would have shown which
/// token is the one in the middle.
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
    let middle = majority(nodes).min(views.len()) - 1;
    let mut left: Vec<Option<Duration>> = views.iter().map(|view| view.remaining).collect();
    left.sort_unstable_by_key(|left| std::cmp::Reverse(*left));
    views.sort_by_key(|view| view.token);
    let votes = views.len();
    let lowest = middle.saturating_sub(answered.saturating_sub(votes));
    if views[lowest].token != views[middle].token {
        return None;
    }
    let mut view = views.swap_remove(middle);
    view.remaining = left[middle];
    Some((view, votes))
}

/// When a majority is free, of nodes that are free then; none when that is now, or cannot be told.
fn free_in(mut times: Vec<Duration>, nodes: usize) -> Option<Duration> {
    times.sort_unstable();
    times.get(majority(nodes) - 1).copied().filter(|time| !time.is_zero())
}

/// Names as a majority has them, of the nodes' lists of at most `limit`, and the name after which the nodes have more.
pub(crate) fn listed(
    lists: Vec<Vec<Inspection>>,
    limit: usize,
    nodes: usize,
) -> (Vec<Inspection>, Option<LeaseName>) {
    let answered = lists.len();
    // Beyond it a node may have names that it has not told yet.
    let full = lists.iter().filter(|list| list.len() >= limit);
    let end = full.filter_map(|list| Some(list.last()?.name.clone())).min();
    let mut names: BTreeMap<LeaseName, Vec<Inspection>> = BTreeMap::new();
    for seen in lists.into_iter().flatten() {
        let is_told = end.as_ref().is_none_or(|end| seen.name <= *end);
        if is_told && !seen.name.as_str().starts_with(RESERVED) {
            names.entry(seen.name.clone()).or_default().push(seen);
        }
    }
    let taken = names.into_iter().filter_map(|(name, mut seen)| {
        seen.resize_with(answered, || Inspection::free(name.clone()));
        let one = inspection(&name, seen, nodes);
        (one.free_in.is_some() || !one.holders.is_empty()).then_some(one)
    });
    (taken.collect(), end)
}

/// What a node has of a holder.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Has {
    /// A grant under the token that this node issued.
    Token(Token),
    Nothing,
    /// It did not answer.
    Unknown,
}

/// What each node has of the holder with this fingerprint.
pub(crate) fn tokens_of(fingerprint: &str, at_nodes: &[Option<Inspection>]) -> Vec<Has> {
    let token = |seen: &Inspection| {
        let mut holder = seen.holder()?.clone();
        let shown = holder.info.take_note(OWNER_KEY).unwrap_or(holder.fingerprint);
        (shown == fingerprint).then_some(Has::Token(holder.token))
    };
    let has = |seen: &Option<Inspection>| match seen {
        Some(seen) => token(seen).unwrap_or(Has::Nothing),
        None => Has::Unknown,
    };
    at_nodes.iter().map(has).collect()
}

/// Why an attempt was refused that `mine` nodes had granted.
pub(crate) fn contention(seen: Vec<Contention>, mine: usize, nodes: usize) -> Contention {
    let mut times = vec![Duration::ZERO; mine];
    times.extend(seen.iter().filter_map(|contention| contention.remaining));
    let holders = seen.into_iter().filter_map(|contention| contention.holder);
    // Others may be refused as well: who has fewer votes than a majority may never be granted the name.
    let holder = holder(holders, nodes, nodes).filter(|(_, votes)| *votes >= majority(nodes));
    Contention::new(holder.map(|(view, _)| view), free_in(times, nodes))
}

/// A name as a majority holds it.
pub(crate) fn inspection(name: &LeaseName, seen: Vec<Inspection>, nodes: usize) -> Inspection {
    let mut one = Inspection::free(name.clone());
    let (answered, silent) = (seen.len(), nodes - seen.len());
    one.free_in = free_in(seen.iter().map(|seen| seen.free_in.unwrap_or_default()).collect(), nodes);
    one.token_floor = seen.iter().filter_map(|seen| seen.token_floor).max();
    let on_sealed: Vec<HolderView> =
        seen.iter().filter(|seen| shows_seal(seen)).flat_map(|seen| seen.holders.clone()).collect();
    let holders = seen.into_iter().flat_map(|seen| seen.holders);
    // The votes of an attempt that is refused may be seen before they are given back.
    let is_majority = |votes: usize| votes + silent >= majority(nodes);
    one.holders.extend(
        holder(holders, answered, nodes).filter(|(_, votes)| is_majority(*votes)).map(|(view, _)| view),
    );
    // One vote from before the seal may still become a grant, with the unsealed nodes.
    if one.holders.is_empty()
        && let Some((view, _)) = holder(on_sealed.into_iter(), 0, nodes)
    {
        one.free_in = one.free_in.max(view.remaining);
        one.holders.push(view);
    }
    one
}

/// What a release has come to. Where this client knew of no grant `to_end`, what fewer nodes than a majority have released was
/// left of a refused attempt, or of an earlier release.
pub(crate) fn released(answers: Vec<Released>, to_end: bool, nodes: usize) -> Released {
    let answered = answers.len();
    let ended = answers.iter().filter(|answer| matches!(answer, Released::Released)).count();
    // A leftover vote must not hide that the grant was over at a majority.
    if answered - ended < majority(nodes) && ended >= if to_end { 1 } else { majority(nodes) } {
        return Released::Released;
    }
    let others: Vec<Option<HolderView>> = answers
        .into_iter()
        .filter_map(|answer| match answer {
            Released::NotHeld { by } => Some(by),
            _ => None,
        })
        .collect();
    // Fewer than a majority, and what is left of somebody's attempt: nobody holds the name.
    let is_majority = |votes: usize| votes + (nodes - answered) >= majority(nodes);
    if !is_majority(others.len()) {
        return Released::AlreadyReleased;
    }
    // A majority may keep the name for nobody, while a slow node still has a vote.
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
    fn the_holder_is_whom_a_majority_shows() {
        let [a, b] = [(); 2].map(|()| OwnerId::random());
        let nodes =
            [vec![view(&a, 7, 9)], vec![view(&a, 7, 8)], vec![view(&a, 7, 7)], vec![view(&b, 9, 60)], vec![]];
        let name = "job".parse().expect("legal");
        let one = inspection(&name, nodes.into_iter().map(held).collect(), 5);
        let holder = one.holder().expect("three of five");
        assert_eq!((&holder.fingerprint, holder.token.get()), (&a.fingerprint(), 7));
        assert_eq!(holder.remaining, Some(Duration::from_secs(7)), "a majority holds it no longer");
        assert_eq!(one.free_in, Some(Duration::from_secs(8)), "then three are free");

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
            let one = inspection(&"job".parse().expect("legal"), seen.into(), 3);
            (one.holders.len(), one.free_in.is_some())
        };
        assert_eq!(holders([true, true, false]), (1, true), "the third node can complete the majority");
        assert_eq!(holders([false, true, true]), (0, false), "no other node can vote for it");
    }

    #[test]
    fn a_list_ends_where_a_node_has_more_to_tell() {
        let owner = OwnerId::random();
        let list = |names: &[&str]| -> Vec<Inspection> {
            let one = |name: &&str| {
                let mut seen = held(vec![view(&owner, 7, 9)]);
                seen.name = name.parse().expect("legal");
                seen
            };
            names.iter().map(one).collect()
        };
        let names = |lists, limit| {
            let (listed, end) = listed(lists, limit, 3);
            let names: Vec<String> = listed.into_iter().map(|seen| seen.name.to_string()).collect();
            (names, end.map(|end| end.to_string()))
        };
        // The first node has not told of d yet, which a majority holds all the same.
        let (found, end) = names(vec![list(&["a", "b"]), list(&["b", "d"]), list(&["b", "d"])], 2);
        assert_eq!((found, end.as_deref()), (vec!["b".to_owned()], Some("b")));
        let (found, end) = names(vec![list(&["d"]), list(&["d"]), list(&["leasehold:quorum/0"])], 2);
        assert_eq!((found, end), (vec!["d".to_owned()], None));
    }

    #[test]
    fn a_token_that_cannot_be_told_is_not_shown() {
        let owner = OwnerId::random();
        let views = |tokens: &[u64]| tokens.iter().map(|n| view(&owner, *n, 9)).collect::<Vec<_>>();
        let token = |tokens, answered| {
            holder(views(tokens).into_iter(), answered, 5).map(|(view, _)| view.token.get())
        };
        assert_eq!(token(&[1, 2, 3, 8, 9], 5), Some(3));
        // It may have been granted any of these: two nodes have nothing of it any more.
        assert_eq!(token(&[3, 8, 9], 5), None);
        assert_eq!(token(&[7, 7, 7], 5), Some(7));
        assert_eq!(token(&[3, 8, 9], 3), Some(9), "two are silent, and nobody knows better");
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
    fn what_is_left_of_an_attempt_holds_nothing() {
        let left = |n: usize| {
            let mut said = vec![Released::AlreadyReleased; 5 - n];
            said.extend((0..n).map(|_| Released::NotHeld { by: Some(view(&OwnerId::random(), 7, 9)) }));
            released(said, true, 5)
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
        seen.info = marked(&HolderInfo::new("web-1", [("why", "test")]).expect("legal"), owner, used);
        let (seen, _) = holder([seen].into_iter(), 1, 3).expect("one");
        assert_eq!(seen.fingerprint, owner.fingerprint());
        assert_eq!(seen.info.meta().collect::<Vec<_>>(), [("why", "test")]);
    }
}
