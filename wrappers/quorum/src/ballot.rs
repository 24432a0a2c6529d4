//! Owner ids at the nodes: which one stands for a holder, and when it may be used again.
//!
//! An id that was released is not asked with again while anything that was sent with it may still arrive: a node that
//! has not seen the release would answer with the old grant, and the release would end the new one later. Such a holder
//! goes on under another id.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use leasehold_core::backend::{BootTime, OwnerId};
use leasehold_core::{HolderInfo, Token};
use parking_lot::Mutex;

use crate::view::marked;

/// What a node's client gave up may reach the node so much later.
const GIVEN_UP: Duration = Duration::from_secs(60);

/// One owner id at the nodes.
#[derive(Debug)]
pub(crate) struct Ballot {
    pub(crate) owner: OwnerId,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// Until when its holder may believe; the time of the first attempt before that.
    until: BootTime,
    is_over: bool,
    /// Attempts, releases, and what is written back.
    under_way: usize,
    is_unclear: bool,
    taken_late: bool,
    /// Nodes that keep the name for this id and do not count.
    dismissed: Vec<usize>,
    /// Nodes that are just taken again.
    repairing: Vec<usize>,
    countdowns: Vec<Countdown>,
}

/// A call that starts a countdown when it arrives.
#[derive(Debug)]
struct Countdown {
    node: usize,
    ttl: Duration,
    /// It has arrived by then; none as long as it is under way.
    by: Option<BootTime>,
}

impl Ballot {
    fn new(owner: OwnerId, until: BootTime) -> Arc<Self> {
        Arc::new(Ballot { owner, state: Mutex::new(State { until, ..State::default() }) })
    }

    /// Before a call; [`Ballot::answered`] after it.
    pub(crate) fn sent(&self) {
        self.state.lock().under_way += 1;
    }

    pub(crate) fn answered(&self) {
        self.state.lock().under_way -= 1;
    }

    /// Before a call that starts a countdown of `ttl` at a node; [`Ballot::counted`] after it. How long the node keeps the
    /// name at least, whatever older call arrives there after this one.
    pub(crate) fn count(&self, node: usize, ttl: Duration, now: BootTime) -> Duration {
        let countdowns = &mut self.state.lock().countdowns;
        countdowns.retain(|older| older.by.is_none_or(|by| now < by));
        let older = countdowns.iter().filter(|older| older.node == node).map(|older| older.ttl);
        let least = older.fold(ttl, Duration::min);
        countdowns.push(Countdown { node, ttl, by: None });
        least
    }

    /// The call was answered, or was given up and may still arrive.
    pub(crate) fn counted(&self, node: usize, ttl: Duration, is_clear: bool, now: BootTime) {
        let countdowns = &mut self.state.lock().countdowns;
        let this = |one: &Countdown| one.node == node && one.ttl == ttl && one.by.is_none();
        let Some(place) = countdowns.iter().position(this) else { return };
        countdowns.swap_remove(place);
        if !is_clear {
            // One of a kind: a node that never answers is asked again and again.
            countdowns.retain(|one| one.node != node || one.ttl != ttl || one.by.is_none());
            countdowns.push(Countdown { node, ttl, by: Some(now + GIVEN_UP) });
        }
    }

    /// Until when its holder may believe.
    pub(crate) fn until(&self) -> BootTime {
        self.state.lock().until
    }

    /// The name was granted or renewed. Who has left believes nothing any more, and of another client's holder nobody here
    /// knows more than before.
    pub(crate) fn believe(&self, until: BootTime) {
        let mut state = self.state.lock();
        if !state.is_over && state.until != BootTime::MAX {
            state.until = until;
        }
    }

    /// From now on whatever a node grants is given back.
    pub(crate) fn end(&self) {
        self.state.lock().is_over = true;
    }

    /// As [`Ballot::end`], by the holder, who believes no more. Whether there was anything to leave.
    fn leave(&self, now: BootTime) -> bool {
        let mut state = self.state.lock();
        state.until = now;
        !std::mem::replace(&mut state.is_over, true)
    }

    pub(crate) fn is_over(&self) -> bool {
        self.state.lock().is_over
    }

    /// Something may remain, or arrive later.
    pub(crate) fn unclear(&self) {
        self.state.lock().is_unclear = true;
    }

    /// A node granted the name when the time of the attempt was over, or may still do so.
    pub(crate) fn taken_late(&self) {
        self.state.lock().taken_late = true;
    }

    /// Whether the nodes that hold the name now have done so since before the deadline: nobody else can have been
    /// granted it meanwhile.
    pub(crate) fn is_unbroken(&self, now: BootTime) -> bool {
        let state = self.state.lock();
        now < state.until || (!state.taken_late && state.under_way == 0)
    }

    /// What this node keeps is no vote, until it is gone.
    pub(crate) fn dismiss(&self, node: usize) {
        self.state.lock().dismissed.push(node);
    }

    pub(crate) fn gone(&self, node: usize) {
        self.state.lock().dismissed.retain(|one| *one != node);
    }

    pub(crate) fn counts(&self, node: usize) -> bool {
        !self.state.lock().dismissed.contains(&node)
    }

    /// Before a free node is taken again; no when that is under way. [`Ballot::repaired`] after it.
    pub(crate) fn repair(&self, node: usize) -> bool {
        let mut state = self.state.lock();
        if state.is_over || state.repairing.contains(&node) || state.dismissed.contains(&node) {
            return false;
        }
        state.repairing.push(node);
        true
    }

    pub(crate) fn repaired(&self, node: usize) {
        self.state.lock().repairing.retain(|one| *one != node);
    }

    /// Nothing of this id is left anywhere.
    fn is_settled(&self) -> bool {
        let state = self.state.lock();
        state.is_over && state.under_way == 0 && !state.is_unclear
    }
}

/// What is known of a holder.
#[derive(Clone, Debug)]
pub(crate) struct Held {
    pub(crate) ballot: Arc<Ballot>,
    pub(crate) info: HolderInfo,
    /// The token that it was granted; none before that.
    pub(crate) token: Option<Token>,
}

/// Entries are looked through once there are so many, and again when they have doubled.
const SWEEP_MIN: usize = 1024;
/// What was not confirmed is remembered so long after the last use.
const REMEMBERED: Duration = Duration::from_secs(3600);

/// The holders of this client, by the owner ids that they were given.
#[derive(Debug, Default)]
pub(crate) struct Desk(Mutex<Entries>);

#[derive(Debug, Default)]
struct Entries {
    by_owner: HashMap<OwnerId, Held>,
    sweep_at: usize,
}

impl Entries {
    fn insert(&mut self, owner: OwnerId, held: Held, now: BootTime) {
        if self.by_owner.len() >= self.sweep_at.max(SWEEP_MIN) {
            // Without an entry an owner begins with its own id, which must be clean.
            let is_clean = |owner, held: &Held| held.ballot.owner == owner && held.ballot.is_settled();
            self.by_owner
                .retain(|owner, held| !is_clean(*owner, held) && held.ballot.until() + REMEMBERED > now);
            self.sweep_at = self.by_owner.len() * 2;
        }
        self.by_owner.insert(owner, held);
    }
}

impl Desk {
    /// The ballot that an attempt of this owner goes on with, or begins.
    pub(crate) fn ask(&self, owner: OwnerId, info: &HolderInfo, now: BootTime) -> Held {
        let mut entries = self.0.lock();
        let used = match entries.by_owner.get(&owner) {
            Some(held) if !held.ballot.is_over() => return held.clone(),
            Some(held) if held.ballot.owner == owner && held.ballot.is_settled() => owner,
            Some(_) => OwnerId::random(),
            None => owner,
        };
        let held = Held { ballot: Ballot::new(used, now), info: marked(info, owner, used), token: None };
        entries.insert(owner, held.clone(), now);
        held
    }

    /// What is known of this owner. Another client's has the id that it shows, and nobody here knows until when it
    /// believes.
    pub(crate) fn find(&self, owner: OwnerId) -> Held {
        let unknown =
            || Held { ballot: Ballot::new(owner, BootTime::MAX), info: HolderInfo::default(), token: None };
        self.0.lock().by_owner.get(&owner).cloned().unwrap_or_else(unknown)
    }

    /// As [`Desk::find`], for a release: its id is remembered until everything was answered. With a no this client knows of
    /// nothing to end: it was refused, or released before.
    pub(crate) fn leave(&self, owner: OwnerId, now: BootTime) -> (Held, bool) {
        let held = self.find(owner);
        let is_first = held.ballot.leave(now);
        let mut entries = self.0.lock();
        if !entries.by_owner.contains_key(&owner) {
            entries.insert(owner, held.clone(), now);
        }
        (held, is_first)
    }

    /// Remembers what a holder was granted, unless it goes on under another id already.
    pub(crate) fn granted(&self, owner: OwnerId, ballot: &Arc<Ballot>, token: Token) {
        let mut entries = self.0.lock();
        if let Some(held) = entries.by_owner.get_mut(&owner).filter(|h| Arc::ptr_eq(&h.ballot, ballot)) {
            held.token = Some(token);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_is_used_again_only_when_nothing_is_left_of_it() {
        let (desk, owner, now) = (Desk::default(), OwnerId::random(), BootTime::from_nanos(1));
        let ask = || desk.ask(owner, &HolderInfo::default(), now).ballot;
        let first = ask();
        assert_eq!(first.owner, owner);
        first.sent();
        assert!(Arc::ptr_eq(&first, &ask()), "the same attempt, asked again");
        first.end();
        let second = ask();
        assert_ne!(second.owner, owner, "a call of the first one is under way");
        second.end();
        first.answered();
        assert_ne!(ask().owner, owner, "nobody knows any more what was sent with it");

        let owner = OwnerId::random();
        let ask = || desk.ask(owner, &HolderInfo::default(), now).ballot;
        ask().end();
        let again = ask();
        assert_eq!(again.owner, owner, "everything was answered");
        again.unclear();
        again.end();
        assert_ne!(ask().owner, owner, "a release was not confirmed");
    }

    #[test]
    fn what_is_over_is_forgotten() {
        let desk = Desk::default();
        for n in 0..10 * SWEEP_MIN as u64 {
            let now = BootTime::from_nanos(n);
            desk.ask(OwnerId::random(), &HolderInfo::default(), now).ballot.end();
            desk.leave(OwnerId::random(), now);
        }
        assert!(desk.0.lock().by_owner.len() <= 2 * SWEEP_MIN);
    }

    #[test]
    fn an_older_call_may_shorten_a_countdown() {
        let (at, s) = (|s| BootTime::ZERO + Duration::from_secs(s), Duration::from_secs);
        let ballot = Ballot::new(OwnerId::random(), at(0));
        assert_eq!(ballot.count(0, s(1), at(0)), s(1));
        assert_eq!(ballot.count(0, s(30), at(0)), s(1), "the first one may arrive after this one");
        assert_eq!(ballot.count(1, s(30), at(0)), s(30), "another node");
        ballot.counted(0, s(1), false, at(5));
        assert_eq!(ballot.count(0, s(40), at(6)), s(1), "it was given up, and may arrive");
        assert_eq!(ballot.count(0, s(40), at(5) + GIVEN_UP), s(30), "it has arrived, or never will");
    }
}
