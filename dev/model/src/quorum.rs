//! One name on a quorum of three nodes: clients that may stop anywhere, and messages that arrive at any later time, or
//! never.
//!
//! The validity of a round begins before its first message is sent, and a node frees a lease only after the round that it
//! was last extended by. A node that restarts with its data has only been slow. So the events beside messages and time are
//! a node that forgets, and one that restarts from a snapshot: it is still in the quorum's epoch, but its process is a new one.
//! Clients read from the other nodes what it has to exceed, and readmit it.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;

use leasehold_core::{BootTime, Token};
use leasehold_quorum::decide::{
    Choice, RenewalOutcome, RenewalVote, Vote, choose, is_in_epoch, readmission_floor, tally_renewal,
};
use stateright::{Model, Property};

use crate::walk;

/// How many nodes there are.
const NODES: usize = 3;
/// The epoch into which the nodes of a quorum are lifted.
const EPOCH: u64 = 1;
/// Reached in every scope that shows anything.
const HELD: &str = "the last attempt of all is granted";

/// A rule that is left out.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Mutant {
    /// The largest token that was issued is taken, without a look at who stores it: RedLock as published, with a counter
    /// at each node.
    NoWriteBack,
    /// A token is written back by raising the floor of nodes, whoever holds the name there.
    WrittenToAnybody,
    /// The time is not looked at again before a grant is returned.
    NotLookedAtAgain,
    /// A holder counts its time from the reply.
    DeadlineFromReply,
    /// Whoever has left asks again under the same id, while nodes still keep the name for it.
    OwnerReused,
    /// A node that has lost its data votes.
    ForgetfulVotes,
    /// It votes again before all is over that it has forgotten.
    VotesAgainAtOnce,
    /// It votes again in time, and issues tokens as a new one does.
    NotSeeded,
    /// What it has to exceed is read before all is over that it has forgotten.
    SeededEarly,
    /// What it has to exceed is read from one other node.
    SeededFromOne,
    /// A renewal counts however late it is answered.
    LateRenewal,
    /// The proposed token is taken when a majority has issued it or a larger one.
    ProposalTaken,
    /// A node that has restarted from a snapshot votes.
    RestartedVotes,
}

impl Mutant {
    /// All of them.
    pub const ALL: [Mutant; 13] = [
        Mutant::NoWriteBack,
        Mutant::WrittenToAnybody,
        Mutant::NotLookedAtAgain,
        Mutant::DeadlineFromReply,
        Mutant::OwnerReused,
        Mutant::ForgetfulVotes,
        Mutant::VotesAgainAtOnce,
        Mutant::NotSeeded,
        Mutant::SeededEarly,
        Mutant::SeededFromOne,
        Mutant::LateRenewal,
        Mutant::ProposalTaken,
        Mutant::RestartedVotes,
    ];
}

/// How it begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Start {
    /// Nobody holds the name.
    Free,
    /// The first client was granted the name by two nodes and has renewed it: it is about to take the third one again. This
    /// is reached from [`Start::Free`] too, by so many steps that larger scopes would not end.
    Held,
}

/// How much may happen.
#[derive(Clone, Copy, Debug)]
pub struct Scope {
    /// How it begins.
    pub start: Start,
    /// Attempts of each client.
    pub attempts: &'static [u8],
    /// Renewals of each grant.
    pub renewals: u8,
    /// How often a node forgets.
    pub losses: u8,
    /// Whether such a node restarts from a snapshot of the initial state, instead of empty.
    pub has_snapshots: bool,
    /// How many requests arrive twice.
    pub duplicates: u8,
    /// The time that each client proposes for its tokens; none where the list ends.
    pub proposals: &'static [u8],
    /// What the nodes have issued before.
    pub floors: [u8; NODES],
    /// Rules that are left out.
    pub without: &'static [Mutant],
}

/// An attempt: client, and which one of its attempts.
type Owner = (u8, u8);

/// A node.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Node {
    /// Who holds the name, and the round that extended it last.
    lease: Option<(Owner, u8)>,
    /// The lease's token. A readmission raises the floor and leaves this one.
    token: Option<Token>,
    floor: Option<Token>,
    forgot: Option<Forgot>,
}

/// What is known of a node that has lost its data.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Forgot {
    /// What had begun when it did: attempt and rounds of each client.
    begun: Vec<(u8, u8)>,
    /// What it has to exceed, once that was read from others.
    seed: Option<Token>,
}

impl Node {
    fn issue(&mut self, owner: Owner, round: u8, time: u64, least: Option<Token>) -> Option<Token> {
        let token = Token::next(self.floor, time, None).ok()?.max(least?);
        (self.lease, self.token, self.floor) = (Some((owner, round)), Some(token), Some(token));
        Some(token)
    }
}

/// What is on its way between an attempt and a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Message {
    /// A client asks for the name.
    Ask,
    /// The node has granted it.
    Granted(Token),
    /// Somebody else has it.
    Held,
    /// A client writes a token back.
    WriteBack(Token),
    /// The node stores it.
    Stored(Token),
    /// A client renews in this round.
    Renew(u8),
    /// The node has extended its lease.
    Renewed(u8),
    /// The node holds nothing for this owner.
    Gone(u8),
    /// A holder takes a free node again.
    Repair(u8, Token),
}

impl Message {
    const fn is_reply(self) -> bool {
        !matches!(self, Message::Ask | Message::WriteBack(_) | Message::Renew(_) | Message::Repair(..))
    }
}

/// Where a client is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum At {
    /// Nowhere.
    Away,
    /// It has asked all nodes.
    Asking {
        /// What they have said.
        votes: [Vote; NODES],
        /// The token that it writes back.
        least: Option<Token>,
        /// To whom.
        written: [bool; NODES],
    },
    /// It believes that it holds the name until the end of this round, and may be renewing.
    Holding {
        /// Its token.
        token: Token,
        /// The round.
        round: u8,
        /// What the nodes have said to a renewal.
        votes: Option<[RenewalVote; NODES]>,
    },
    /// It believes no more, and its renewal may still be answered.
    Late {
        /// Its token.
        token: Token,
        /// What the nodes have said.
        votes: [RenewalVote; NODES],
    },
}

/// A client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Client {
    at: At,
    /// The id that it asks under, and how often it has asked.
    attempt: u8,
    asked: u8,
    /// A node was taken for it when it believed no more.
    taken_late: bool,
    /// Rounds that have begun in this attempt, and those whose time is over.
    begun: u8,
    over: u8,
}

/// Everything.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct State {
    nodes: [Node; NODES],
    clients: Vec<Client>,
    messages: BTreeSet<(Owner, u8, Message)>,
    losses: u8,
    duplicates: u8,
    highest: Option<Token>,
    /// A grant whose token was not above all before it.
    went_back: bool,
}

/// What may happen next.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Action {
    /// A client asks all nodes.
    Begin(u8),
    /// A message arrives.
    Deliver(Owner, u8, Message),
    /// A request arrives, and a copy of it is still on its way.
    Duplicate(Owner, u8, Message),
    /// A client looks at what it has been told.
    Decide(u8),
    /// A holder renews at all nodes.
    Renew(u8),
    /// The time of a client's oldest round is over.
    Lapse(u8),
    /// A holder leaves.
    Leave(u8),
    /// A lease at a node ends that nobody relies on.
    Free(u8),
    /// A node loses its data.
    Forget(u8),
    /// What it has to exceed is read from the others.
    Seed(u8),
    /// It votes again.
    Readmit(u8),
}

impl State {
    /// Symmetry reduction: no decision depends on a node's number, so the nodes are renumbered in a fixed order.
    fn sort_nodes(&mut self) {
        let mut order: [usize; NODES] = std::array::from_fn(|n| n);
        let keys = order.map(|n| self.key_of(n));
        if keys.is_sorted() {
            return;
        }
        order.sort_unstable_by_key(|n| keys[*n]);
        self.nodes = order.map(|n| self.nodes[n].clone());
        for client in &mut self.clients {
            match &mut client.at {
                At::Asking { votes, written, .. } => {
                    (*votes, *written) = (order.map(|n| votes[n]), order.map(|n| written[n]))
                }
                At::Holding { votes: Some(votes), .. } | At::Late { votes, .. } => {
                    *votes = order.map(|n| votes[n])
                }
                At::Holding { votes: None, .. } | At::Away => {}
            }
        }
        let mut numbers = [0; NODES];
        (0..).zip(order).for_each(|(number, n)| numbers[n] = number);
        let messages =
            self.messages.iter().map(|&(owner, n, message)| (owner, numbers[usize::from(n)], message));
        self.messages = messages.collect();
    }

    /// A hash of all that concerns one node, without its number.
    fn key_of(&self, n: usize) -> u64 {
        let mut key = DefaultHasher::new();
        self.nodes[n].hash(&mut key);
        for client in &self.clients {
            match client.at {
                At::Asking { votes, written, .. } => (votes[n], written[n]).hash(&mut key),
                At::Holding { votes: Some(votes), .. } | At::Late { votes, .. } => votes[n].hash(&mut key),
                At::Holding { votes: None, .. } | At::Away => {}
            }
        }
        for (owner, _, message) in self.messages.iter().filter(|(_, to, _)| usize::from(*to) == n) {
            (owner, message).hash(&mut key);
        }
        key.finish()
    }

    /// A node was taken for an owner. Whoever believes no more must not believe again by it.
    fn take_late(&mut self, owner: Owner) {
        if let Some(client) = self.client(owner).filter(|client| matches!(client.at, At::Late { .. })) {
            client.taken_late = true;
        }
    }

    /// The client of an owner, if that is its present attempt.
    fn client(&mut self, owner: Owner) -> Option<&mut Client> {
        self.clients.get_mut(usize::from(owner.0)).filter(|client| client.attempt == owner.1)
    }

    fn send(&mut self, owner: Owner, message: Message, to: impl Fn(usize) -> bool) {
        let nodes = (0..NODES).filter(|node| to(*node));
        self.messages.extend(nodes.map(|node| (owner, node as u8, message)));
    }

    /// Nothing that is still told to this attempt matters any more.
    fn end(&mut self, c: u8) {
        let client = &mut self.clients[usize::from(c)];
        client.at = At::Away;
        self.messages.retain(|(owner, _, message)| owner.0 != c || !message.is_reply());
    }

    /// Whether the nodes that hold the name for a client have done so since before its deadline: see `Ballot::is_unbroken`.
    fn is_unbroken(&self, c: u8) -> bool {
        let takes =
            |message: &Message| matches!(message, Message::Ask | Message::WriteBack(_) | Message::Repair(..));
        let is_under_way = self.messages.iter().any(|(owner, _, message)| owner.0 == c && takes(message));
        !self.clients[usize::from(c)].taken_late && !is_under_way
    }

    /// Whether everything is over that had begun when a node forgot.
    fn is_over(&self, begun: &[(u8, u8)]) -> bool {
        self.clients.iter().zip(begun).all(|(client, (attempt, begun))| {
            client.attempt != *attempt || client.at == At::Away || client.over >= *begun
        })
    }

    fn may_free(&self, (owner, round): (Owner, u8)) -> bool {
        let client = &self.clients[usize::from(owner.0)];
        client.attempt != owner.1 || client.at == At::Away || round < client.over
    }
}

fn countdown(round: u8) -> (BootTime, Duration) {
    (BootTime::from_nanos(u64::from(round)), Duration::ZERO)
}

impl Scope {
    /// Two clients, one attempt each.
    pub const SMALL: Scope = Scope {
        start: Start::Free,
        attempts: &[1, 1],
        renewals: 0,
        losses: 0,
        has_snapshots: false,
        duplicates: 0,
        proposals: &[],
        floors: [1, 0, 0],
        without: &[],
    };

    fn lacks(&self, mutant: Mutant) -> bool {
        self.without.contains(&mutant)
    }

    fn proposal(&self, client: u8) -> u64 {
        self.proposals.get(usize::from(client)).map_or(0, |time| u64::from(*time))
    }

    /// A node acts on a request, and answers.
    fn serve(&self, state: &mut State, owner: Owner, n: u8, message: Message) -> Option<Message> {
        let node = &mut state.nodes[usize::from(n)];
        let is_mine = node.lease.is_some_and(|(holder, _)| holder == owner);
        if self.has_snapshots && node.forgot.is_some() && !self.lacks(Mutant::RestartedVotes) {
            // Clients discard the responses of a process that was not admitted.
            return None;
        }
        Some(match message {
            // The same owner asks again.
            Message::Ask if is_mine => Message::Granted(node.token?),
            Message::Ask if node.lease.is_none() => {
                let granted =
                    Message::Granted(node.issue(owner, 0, self.proposal(owner.0), Token::new(1).ok())?);
                state.take_late(owner);
                granted
            }
            Message::Ask => Message::Held,
            Message::WriteBack(token) if is_mine || self.lacks(Mutant::WrittenToAnybody) => {
                node.floor = node.floor.max(Some(token));
                node.token = node.token.max(is_mine.then_some(token));
                Message::Stored(token)
            }
            Message::WriteBack(_) => Message::Held,
            Message::Renew(round) if is_mine => {
                let before = node.lease.map_or(0, |(_, before)| before);
                // Whichever arrives last starts the countdown anew.
                node.lease = Some((owner, round.max(before)));
                Message::Renewed(round)
            }
            Message::Renew(round) => Message::Gone(round),
            // Nobody waits for the answer. A node that has forgotten is left again.
            Message::Repair(round, token) => {
                if node.lease.is_none() && node.floor.is_some_and(|floor| is_in_epoch(floor, EPOCH)) {
                    node.issue(owner, round, 0, Some(token))?;
                    state.take_late(owner);
                }
                return None;
            }
            _ => return None,
        })
    }

    /// A client hears an answer.
    fn hear(&self, client: &mut Client, n: u8, message: Message) {
        let n = usize::from(n);
        match (&mut client.at, message) {
            (At::Asking { votes, .. }, Message::Granted(token)) => {
                let counts = is_in_epoch(token, EPOCH) || self.lacks(Mutant::ForgetfulVotes);
                votes[n] =
                    if counts { Vote::Granted { issued: token, stored: token } } else { Vote::Unavailable };
            }
            (At::Asking { votes, .. }, Message::Held) => votes[n] = Vote::Denied,
            (At::Asking { votes, .. }, Message::Stored(token)) => match &mut votes[n] {
                Vote::Granted { stored, .. } => *stored = token.max(*stored),
                vote if self.lacks(Mutant::WrittenToAnybody) => {
                    *vote = Vote::Granted { issued: token, stored: token };
                }
                _ => {}
            },
            (At::Holding { votes: Some(votes), .. } | At::Late { votes, .. }, message) => match message {
                Message::Renewed(round) => votes[n] = RenewalVote::Renewed(countdown(round)),
                Message::Gone(_) => votes[n] = RenewalVote::Gone,
                _ => {}
            },
            _ => {}
        }
    }

    fn decide(&self, state: &mut State, c: u8) {
        let client = state.clients[usize::from(c)];
        let owner = (c, client.attempt);
        match client.at {
            At::Asking { votes, least, mut written } => {
                let mut choice = choose(&votes, least);
                if let (Choice::WriteBack(_), true) = (choice, self.lacks(Mutant::NoWriteBack)) {
                    let issued = votes.iter().filter_map(|vote| match vote {
                        Vote::Granted { issued, .. } => Some(*issued),
                        _ => None,
                    });
                    choice = issued.max().map_or(choice, Choice::Grant);
                }
                if self.lacks(Mutant::ProposalTaken)
                    && matches!(choice, Choice::Grant(_) | Choice::WriteBack(_))
                {
                    choice = Token::from_parts(EPOCH, self.proposal(c)).map_or(choice, Choice::Grant);
                }
                match choice {
                    Choice::Grant(token) => {
                        state.went_back |= Some(token) <= state.highest;
                        state.highest = state.highest.max(Some(token));
                        state.end(c);
                        state.clients[usize::from(c)].at = At::Holding { token, round: 0, votes: None };
                    }
                    Choice::WriteBack(token) => {
                        let below = |vote: &Vote| match vote {
                            Vote::Granted { stored, .. } => *stored < token,
                            _ => self.lacks(Mutant::WrittenToAnybody),
                        };
                        let to: Vec<bool> = (0..NODES).map(|n| below(&votes[n]) && !written[n]).collect();
                        written = std::array::from_fn(|n| written[n] || to[n]);
                        state.send(owner, Message::WriteBack(token), |n| to[n]);
                        state.clients[usize::from(c)].at = At::Asking { votes, least: Some(token), written };
                    }
                    Choice::Refused | Choice::Failed => state.end(c),
                    Choice::Await => {}
                }
            }
            At::Holding { token, votes: Some(votes), .. } | At::Late { token, votes } => {
                let is_late = matches!(client.at, At::Late { .. });
                let in_time = !is_late || state.is_unbroken(c) || self.lacks(Mutant::LateRenewal);
                match tally_renewal(&votes, in_time) {
                    // Its own time is over as well.
                    RenewalOutcome::Renewed((round, _)) if client.over > round.as_nanos() as u8 => {
                        state.end(c)
                    }
                    RenewalOutcome::Renewed((round, _)) => {
                        state.end(c);
                        let round = round.as_nanos() as u8;
                        state.send(owner, Message::Repair(round, token), |n| votes[n] == RenewalVote::Gone);
                        state.clients[usize::from(c)].at = At::Holding { token, round, votes: None };
                    }
                    RenewalOutcome::Lost | RenewalOutcome::Unknown => state.end(c),
                    RenewalOutcome::Await => {}
                }
            }
            _ => {}
        }
    }

    /// The oldest round of a client is over, and with it what the client believes by it.
    fn lapse(&self, state: &mut State, c: u8) {
        let client = &mut state.clients[usize::from(c)];
        client.over += 1;
        match client.at {
            At::Asking { .. } if self.lacks(Mutant::NotLookedAtAgain) => {}
            At::Holding { .. } if self.lacks(Mutant::DeadlineFromReply) => {}
            At::Holding { round, .. } if client.over <= round => {}
            At::Holding { token, votes: Some(votes), .. } => client.at = At::Late { token, votes },
            At::Late { .. } => {}
            _ => state.end(c),
        }
    }
}

impl Model for Scope {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let node = |floor: u8| Node {
            lease: None,
            token: None,
            floor: Token::from_parts(EPOCH, u64::from(floor)).ok(),
            forgot: None,
        };
        let client = Client { at: At::Away, attempt: 0, asked: 0, taken_late: false, begun: 0, over: 0 };
        let mut state = State {
            nodes: self.floors.map(node),
            clients: vec![client; self.attempts.len()],
            messages: BTreeSet::new(),
            losses: 0,
            duplicates: 0,
            highest: None,
            went_back: false,
        };
        if let (Start::Held, Ok(token)) = (self.start, Token::from_parts(EPOCH, 1)) {
            let owner = (0, 1);
            state.clients[0] = Client {
                at: At::Holding { token, round: 0, votes: None },
                attempt: 1,
                asked: 1,
                begun: 1,
                ..client
            };
            for node in &mut state.nodes[..2] {
                (node.lease, node.token, node.floor) = (Some((owner, 0)), Some(token), Some(token));
            }
            state.highest = Some(token);
            state.send(owner, Message::Repair(0, token), |node| node == 2);
        }
        vec![state]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        actions.extend(
            state.messages.iter().map(|&(owner, node, message)| Action::Deliver(owner, node, message)),
        );
        if state.duplicates < self.duplicates {
            let requests = state.messages.iter().filter(|(_, _, message)| !message.is_reply());
            actions.extend(requests.map(|&(owner, node, message)| Action::Duplicate(owner, node, message)));
        }
        for (c, (client, attempts)) in (0..).zip(state.clients.iter().zip(self.attempts)) {
            match client.at {
                At::Away if client.asked < *attempts => actions.push(Action::Begin(c)),
                At::Away => continue,
                At::Holding { votes: None, .. } => {
                    actions.push(Action::Leave(c));
                    if client.begun <= self.renewals {
                        actions.push(Action::Renew(c));
                    }
                }
                _ => actions.push(Action::Decide(c)),
            }
            if client.over < client.begun {
                actions.push(Action::Lapse(c));
            }
        }
        for (n, node) in (0..).zip(&state.nodes) {
            if node.lease.is_some_and(|lease| state.may_free(lease)) {
                actions.push(Action::Free(n));
            }
            if state.losses < self.losses {
                actions.push(Action::Forget(n));
            }
            if node.forgot.is_some() {
                actions.extend([Action::Seed(n), Action::Readmit(n)]);
            }
        }
    }

    fn next_state(&self, before: &State, action: Action) -> Option<State> {
        let mut state = before.clone();
        match action {
            Action::Begin(c) => {
                let client = &mut state.clients[usize::from(c)];
                let asked = client.asked + 1;
                let attempt = if self.lacks(Mutant::OwnerReused) { 1 } else { asked };
                let (votes, written) = ([Vote::Pending; NODES], [false; NODES]);
                let at = At::Asking { votes, least: None, written };
                *client = Client { at, attempt, asked, taken_late: false, begun: 1, over: 0 };
                state.send((c, attempt), Message::Ask, |_| true);
            }
            Action::Deliver(owner, node, message) | Action::Duplicate(owner, node, message) => {
                if matches!(action, Action::Duplicate(..)) {
                    state.duplicates += 1;
                } else {
                    state.messages.remove(&(owner, node, message));
                }
                if message.is_reply() {
                    self.hear(state.client(owner)?, node, message);
                } else {
                    let reply = self.serve(&mut state, owner, node, message);
                    if let Some(reply) = reply
                        && state.client(owner).is_some_and(|client| client.at != At::Away)
                    {
                        state.messages.insert((owner, node, reply));
                    }
                }
            }
            Action::Decide(c) => self.decide(&mut state, c),
            Action::Renew(c) => {
                let client = &mut state.clients[usize::from(c)];
                let (owner, sent) = ((c, client.attempt), client.begun);
                let At::Holding { votes, .. } = &mut client.at else { return None };
                *votes = Some([RenewalVote::Pending; NODES]);
                client.begun += 1;
                state.send(owner, Message::Renew(sent), |_| true);
            }
            Action::Lapse(c) => self.lapse(&mut state, c),
            Action::Leave(c) => state.end(c),
            Action::Free(n) => {
                let node = &mut state.nodes[usize::from(n)];
                (node.lease, node.token) = (None, None);
            }
            Action::Forget(n) => {
                let begun = state.clients.iter().map(|client| (client.attempt, client.begun)).collect();
                let forgot = Some(Forgot { begun, seed: None });
                let floor = Token::from_parts(EPOCH, 0).ok().filter(|_| self.has_snapshots);
                state.nodes[usize::from(n)] = Node { lease: None, token: None, floor, forgot };
                state.losses += 1;
            }
            Action::Seed(n) => {
                let n = usize::from(n);
                let begun = &state.nodes[n].forgot.as_ref()?.begun;
                let is_early = self.lacks(Mutant::SeededEarly) || self.lacks(Mutant::VotesAgainAtOnce);
                if !is_early && !state.is_over(begun) {
                    return None;
                }
                let others = (0..NODES).filter(|other| *other != n);
                let of_member = |node: &Node| node.floor.filter(|_| node.forgot.is_none());
                let highest: Vec<Option<Token>> =
                    others.map(|other| of_member(&state.nodes[other])).collect();
                let read = match (self.lacks(Mutant::NotSeeded), self.lacks(Mutant::SeededFromOne)) {
                    (true, _) => Token::from_parts(EPOCH, 0).ok(),
                    (_, true) => highest.into_iter().flatten().min(),
                    _ => readmission_floor(&highest, EPOCH),
                };
                state.nodes[n].forgot.as_mut()?.seed = read;
            }
            Action::Readmit(n) => {
                let n = usize::from(n);
                let forgot = state.nodes[n].forgot.take()?;
                if !self.lacks(Mutant::VotesAgainAtOnce) && !state.is_over(&forgot.begun) {
                    return None;
                }
                // What it has granted since did not count, and goes on without counting.
                state.nodes[n].floor = state.nodes[n].floor.max(Some(forgot.seed?));
            }
        }
        // In a mutant's trace the nodes keep their numbers.
        if self.without.is_empty() && state != *before {
            state.sort_nodes();
        }
        (state != *before).then_some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        fn tokens(state: &State) -> impl Iterator<Item = Token> + '_ {
            state.clients.iter().filter_map(|client| match client.at {
                At::Holding { token, .. } => Some(token),
                _ => None,
            })
        }
        vec![
            Property::always("one holder", |_, state: &State| tokens(state).count() <= 1),
            Property::always("tokens rise", |_, state: &State| !state.went_back),
            Property::always("the holder has the highest token", |_, state: &State| {
                tokens(state).all(|token| Some(token) == state.highest)
            }),
            Property::sometimes(HELD, |scope: &Scope, state: &State| {
                let last =
                    state.clients.iter().zip(scope.attempts).all(|(client, last)| client.asked == *last);
                last && tokens(state).count() > 0
            }),
        ]
    }
}

/// Walks through everything that a scope allows. How many states there are, or what is violated and the way there.
///
/// # Errors
/// The properties that do not hold, each with the shortest run that breaks it.
pub fn check(scope: Scope) -> Result<usize, String> {
    walk(scope, HELD, scope.without.is_empty())
}
