//! Ballots: the owner ID that stands for a holder at the nodes, and when that ID may be reused.
//!
//! A released ID is not reused while a request that was sent with it may still arrive. A node that has not seen the release
//! would return the old vote, and the delayed release would then end the new grant. Such a holder continues under a new ID.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use leasehold_core::backend::{BootTime, OwnerId};
use leasehold_core::{HolderInfo, Token};
use parking_lot::Mutex;

use crate::view::with_owner;

/// The longest time after which an abandoned request may still reach its node.
const DELIVERY_DELAY_MAX: Duration = Duration::from_secs(60);

/// The votes under one owner ID, and the calls in flight for them.
#[derive(Debug)]
pub(crate) struct Ballot {
    pub(crate) owner: OwnerId,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// The holder's deadline. Before the first grant, it is the time of the first attempt.
    valid_until: BootTime,
    is_closed: bool,
    /// The acquires, releases and write-backs in flight.
    in_flight: usize,
    is_in_doubt: bool,
    has_late_vote: bool,
    /// Nodes whose vote for this ID must not count.
    excluded: Vec<usize>,
    /// Nodes whose vote is being reacquired.
    repairing: Vec<usize>,
    ttl_calls: Vec<TtlCall>,
}

/// A call that restarts a vote's TTL when it arrives.
#[derive(Debug)]
struct TtlCall {
    node: usize,
    ttl: Duration,
    /// When an abandoned call has arrived at the latest. `None` while it is in flight.
    arrives_by: Option<BootTime>,
}

impl Ballot {
    fn new(owner: OwnerId, valid_until: BootTime) -> Arc<Self> {
        Arc::new(Ballot { owner, state: Mutex::new(State { valid_until, ..State::default() }) })
    }

    /// Registers a call in flight, until [`Ballot::end_call`].
    pub(crate) fn begin_call(&self) {
        self.state.lock().in_flight += 1;
    }

    pub(crate) fn end_call(&self) {
        self.state.lock().in_flight -= 1;
    }

    /// Registers a call that sets `ttl` at a node, until [`Ballot::end_ttl_call`]. Returns the TTL that the vote has at
    /// least, even if an older call arrives after this one.
    pub(crate) fn begin_ttl_call(&self, node: usize, ttl: Duration, now: BootTime) -> Duration {
        let ttl_calls = &mut self.state.lock().ttl_calls;
        ttl_calls.retain(|older| older.arrives_by.is_none_or(|arrives_by| now < arrives_by));
        let older = ttl_calls.iter().filter(|older| older.node == node).map(|older| older.ttl);
        let least = older.fold(ttl, Duration::min);
        ttl_calls.push(TtlCall { node, ttl, arrives_by: None });
        least
    }

    /// Records that the call has ended. Unless its outcome `is_definite`, it may still arrive.
    pub(crate) fn end_ttl_call(&self, node: usize, ttl: Duration, is_definite: bool, now: BootTime) {
        let ttl_calls = &mut self.state.lock().ttl_calls;
        let this = |one: &TtlCall| one.node == node && one.ttl == ttl && one.arrives_by.is_none();
        let Some(place) = ttl_calls.iter().position(this) else { return };
        ttl_calls.swap_remove(place);
        if !is_definite {
            // One entry for each node and TTL, because a silent node is called again and again.
            ttl_calls.retain(|one| one.node != node || one.ttl != ttl || one.arrives_by.is_none());
            ttl_calls.push(TtlCall { node, ttl, arrives_by: Some(now + DELIVERY_DELAY_MAX) });
        }
    }

    /// The holder's deadline.
    pub(crate) fn valid_until(&self) -> BootTime {
        self.state.lock().valid_until
    }

    /// Records the deadline after a grant or a renewal. A closed ballot has none, and that of another client's holder
    /// stays unknown.
    pub(crate) fn set_valid_until(&self, valid_until: BootTime) {
        let mut state = self.state.lock();
        if !state.is_closed && state.valid_until != BootTime::MAX {
            state.valid_until = valid_until;
        }
    }

    /// Closes the ballot: votes that arrive from now on are released.
    pub(crate) fn close(&self) {
        self.state.lock().is_closed = true;
    }

    /// As [`Ballot::close`], and also ends the holder's deadline. Returns whether the ballot was open.
    fn close_by_holder(&self, now: BootTime) -> bool {
        let mut state = self.state.lock();
        state.valid_until = now;
        !std::mem::replace(&mut state.is_closed, true)
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.state.lock().is_closed
    }

    /// Records that a vote may remain, or that a call may still arrive.
    pub(crate) fn mark_in_doubt(&self) {
        self.state.lock().is_in_doubt = true;
    }

    /// Records that a node voted after the deadline, or may still do so.
    pub(crate) fn mark_late_vote(&self) {
        self.state.lock().has_late_vote = true;
    }

    /// Whether all current votes date from before the deadline, so that no other owner can have held the name
    /// meanwhile.
    pub(crate) fn is_continuous(&self, now: BootTime) -> bool {
        let state = self.state.lock();
        now < state.valid_until || (!state.has_late_vote && state.in_flight == 0)
    }

    /// Stops counting this node's vote, until [`Ballot::include`] reports its release.
    pub(crate) fn exclude(&self, node: usize) {
        self.state.lock().excluded.push(node);
    }

    pub(crate) fn include(&self, node: usize) {
        self.state.lock().excluded.retain(|one| *one != node);
    }

    pub(crate) fn is_counted(&self, node: usize) -> bool {
        !self.state.lock().excluded.contains(&node)
    }

    /// Registers the reacquiring of a vote, until [`Ballot::end_repair`]. Returns false if that is in progress already,
    /// the node is excluded or the ballot is closed.
    pub(crate) fn begin_repair(&self, node: usize) -> bool {
        let mut state = self.state.lock();
        if state.is_closed || state.repairing.contains(&node) || state.excluded.contains(&node) {
            return false;
        }
        state.repairing.push(node);
        true
    }

    pub(crate) fn end_repair(&self, node: usize) {
        self.state.lock().repairing.retain(|one| *one != node);
    }

    /// Whether no vote and no call of this ID remains.
    fn is_settled(&self) -> bool {
        let state = self.state.lock();
        state.is_closed && state.in_flight == 0 && !state.is_in_doubt
    }
}

/// An owner that holds a name, or is trying to acquire it.
#[derive(Clone, Debug)]
pub(crate) struct Candidate {
    pub(crate) ballot: Arc<Ballot>,
    pub(crate) info: HolderInfo,
    /// The token of its grant, once it has one.
    pub(crate) token: Option<Token>,
}

/// The table is swept when it reaches this size, and again whenever it has doubled.
const SWEEP_MIN: usize = 1024;
/// How long an unsettled ballot is kept after its last use.
const RETENTION: Duration = Duration::from_secs(3600);

/// This client's candidates, by the owner IDs in their requests.
#[derive(Debug, Default)]
pub(crate) struct Candidates(Mutex<Entries>);

#[derive(Debug, Default)]
struct Entries {
    by_owner: HashMap<OwnerId, Candidate>,
    sweep_at: usize,
}

impl Entries {
    fn insert(&mut self, owner: OwnerId, candidate: Candidate, now: BootTime) {
        if self.by_owner.len() >= self.sweep_at.max(SWEEP_MIN) {
            // An owner without an entry starts with its own ID, so that ID must be settled.
            let is_reusable = |owner, candidate: &Candidate| {
                candidate.ballot.owner == owner && candidate.ballot.is_settled()
            };
            self.by_owner.retain(|owner, candidate| {
                !is_reusable(*owner, candidate) && candidate.ballot.valid_until() + RETENTION > now
            });
            self.sweep_at = self.by_owner.len() * 2;
        }
        self.by_owner.insert(owner, candidate);
    }
}

impl Candidates {
    /// Continues the owner's open ballot, or opens a new one.
    pub(crate) fn begin_attempt(&self, owner: OwnerId, info: &HolderInfo, now: BootTime) -> Candidate {
        let mut entries = self.0.lock();
        let used = match entries.by_owner.get(&owner) {
            Some(candidate) if !candidate.ballot.is_closed() => return candidate.clone(),
            Some(candidate) if candidate.ballot.owner == owner && candidate.ballot.is_settled() => owner,
            Some(_) => OwnerId::random(),
            None => owner,
        };
        let candidate =
            Candidate { ballot: Ballot::new(used, now), info: with_owner(info, owner, used), token: None };
        entries.insert(owner, candidate.clone(), now);
        candidate
    }

    /// The owner's entry. An owner of another client is assumed to use its own ID, and its deadline is unknown.
    pub(crate) fn find(&self, owner: OwnerId) -> Candidate {
        let unknown = || Candidate {
            ballot: Ballot::new(owner, BootTime::MAX),
            info: HolderInfo::default(),
            token: None,
        };
        self.0.lock().by_owner.get(&owner).cloned().unwrap_or_else(unknown)
    }

    /// As [`Candidates::find`], and closes the ballot, which is kept until it is settled. Also returns whether it was
    /// open: otherwise the owner was refused or has released before, and this client knows of no grant to end.
    pub(crate) fn begin_release(&self, owner: OwnerId, now: BootTime) -> (Candidate, bool) {
        let candidate = self.find(owner);
        let was_open = candidate.ballot.close_by_holder(now);
        let mut entries = self.0.lock();
        if !entries.by_owner.contains_key(&owner) {
            entries.insert(owner, candidate.clone(), now);
        }
        (candidate, was_open)
    }

    /// Records a grant's token, unless the owner has moved on to another ballot.
    pub(crate) fn record_grant(&self, owner: OwnerId, ballot: &Arc<Ballot>, token: Token) {
        let mut entries = self.0.lock();
        if let Some(candidate) = entries.by_owner.get_mut(&owner).filter(|h| Arc::ptr_eq(&h.ballot, ballot)) {
            candidate.token = Some(token);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_is_reused_only_when_its_ballot_is_settled() {
        let (candidates, owner, now) = (Candidates::default(), OwnerId::random(), BootTime::from_nanos(1));
        let attempt = || candidates.begin_attempt(owner, &HolderInfo::default(), now).ballot;
        let first = attempt();
        assert_eq!(first.owner, owner);
        first.begin_call();
        assert!(Arc::ptr_eq(&first, &attempt()), "a retry of the same attempt");
        first.close();
        let second = attempt();
        assert_ne!(second.owner, owner, "a call of the first one is in flight");
        second.close();
        first.end_call();
        assert_ne!(attempt().owner, owner, "the first ballot is no longer tracked");

        let owner = OwnerId::random();
        let attempt = || candidates.begin_attempt(owner, &HolderInfo::default(), now).ballot;
        attempt().close();
        let again = attempt();
        assert_eq!(again.owner, owner, "everything was answered");
        again.mark_in_doubt();
        again.close();
        assert_ne!(attempt().owner, owner, "a release was not confirmed");
    }

    #[test]
    fn settled_ballots_are_swept() {
        let candidates = Candidates::default();
        for n in 0..10 * SWEEP_MIN as u64 {
            let now = BootTime::from_nanos(n);
            candidates.begin_attempt(OwnerId::random(), &HolderInfo::default(), now).ballot.close();
            candidates.begin_release(OwnerId::random(), now);
        }
        assert!(candidates.0.lock().by_owner.len() <= 2 * SWEEP_MIN);
    }

    #[test]
    fn an_older_call_may_shorten_a_ttl() {
        let (at, s) = (|s| BootTime::ZERO + Duration::from_secs(s), Duration::from_secs);
        let ballot = Ballot::new(OwnerId::random(), at(0));
        assert_eq!(ballot.begin_ttl_call(0, s(1), at(0)), s(1));
        assert_eq!(ballot.begin_ttl_call(0, s(30), at(0)), s(1), "the first one may arrive after this one");
        assert_eq!(ballot.begin_ttl_call(1, s(30), at(0)), s(30), "another node");
        ballot.end_ttl_call(0, s(1), false, at(5));
        assert_eq!(ballot.begin_ttl_call(0, s(40), at(6)), s(1), "it was abandoned, and may arrive");
        assert_eq!(
            ballot.begin_ttl_call(0, s(40), at(5) + DELIVERY_DELAY_MAX),
            s(30),
            "it has arrived, or never will"
        );
    }
}
