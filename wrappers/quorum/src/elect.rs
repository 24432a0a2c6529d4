//! One attempt at a name: all nodes are asked at once, and a majority grants it.

use std::sync::Arc;
use std::time::Duration;

use leasehold_core::backend::{AcquireRequest, Attempt, BootTime, Grant, RenewAnswer, Renewal};
use leasehold_core::{BackendError, Contention, Effect, ErrorKind, Token, TokenError};

use crate::ballot::Held;
use crate::decide::{Choice, Vote, choose, is_unsurpassed, majority};
use crate::movable::blocks_majority;
use crate::nodes::{Answers, DECIDING_AWAITED, NAME, Nodes, STRAGGLERS, is_free};
use crate::view;

/// When a majority has issued tokens that do not agree, the others are awaited for this part of the time until then:
/// all together agree without another round trip.
const OTHERS_AWAITED: u32 = 4;
/// After a split vote, the deciding nodes are awaited for so many times as long as the majority took. They may be dead,
/// and the votes of this attempt block everybody meanwhile.
const SPLIT_AWAITED: u32 = 4;
/// How long an owner that asks again for a longer ttl waits for the nodes that can grant all of it. They may be dead.
const WHOLE_TTL_AWAITED: Duration = Duration::from_secs(1);
/// The nodes are asked for a token of a time that is so far ahead of this client's clock, and mostly of theirs: they all
/// issue the same one. So one round trip is enough, and a majority can tell the holder's token.
const TOKEN_AHEAD: Duration = Duration::from_secs(1);
/// What is written back is so far ahead of the nodes' clocks that they store this very token.
const AHEAD: Duration = Duration::from_millis(1);
/// And no further: a node that begins anew has nothing but its clock to exceed it by.
const AHEAD_MAX: Duration = Duration::from_millis(100);

/// What a node has said.
enum Said {
    Asked(Result<Attempt, BackendError>),
    WrittenBack(Token, Result<RenewAnswer, BackendError>),
}

/// An attempt under way.
struct Election<'a> {
    nodes: &'a Arc<Nodes>,
    request: &'a AcquireRequest,
    held: &'a Held,
    votes: Vec<Vote>,
    /// How long each node keeps the name at least.
    kept_for: Vec<Duration>,
    /// Nodes that hold nothing of this owner.
    free: Vec<bool>,
    seen: Vec<Contention>,
    errors: Vec<(usize, BackendError)>,
}

impl Nodes {
    /// Asks all nodes for the name. What they have granted is given back when it is not enough.
    pub(crate) async fn elect(
        self: &Arc<Self>,
        request: &AcquireRequest,
        held: &Held,
    ) -> Result<Attempt, BackendError> {
        let count = self.stores.len();
        let election = Election {
            nodes: self,
            request,
            held,
            votes: vec![Vote::Awaited; count],
            kept_for: vec![request.store_ttl; count],
            free: vec![false; count],
            seen: Vec::new(),
            errors: Vec::new(),
        };
        election.run().await
    }
}

/// The smallest token above `floor`.
fn above(floor: Token) -> Result<Token, TokenError> {
    Token::next(Some(floor), 0, None)
}

impl Election<'_> {
    async fn run(mut self) -> Result<Attempt, BackendError> {
        let (nodes, request) = (self.nodes, self.request);
        // A floor is written back: a node that has forgotten its epoch would hide that behind the floor's.
        let mut least = match request.token_floor.map(above).transpose() {
            Ok(least) => least,
            // why: nobody has been asked.
            Err(error) => {
                return Err(self.error(ErrorKind::TokenRegression, Effect::None, error.to_string()));
            }
        };
        // Counted from before the first request, and looked at last (I3).
        let give_up = nodes.until((request.sent_at, request.store_ttl));
        let (send, mut answers) = Answers::new(&nodes.context);
        let mut ask = request.clone();
        (ask.owner, ask.token_floor) = (self.held.ballot.owner, None);
        ask.holder_info = self.held.info.clone();
        ask.token_time_us =
            nodes.context.clock().unix_micros().saturating_add(TOKEN_AHEAD.as_micros() as u64);
        for node in 0..self.votes.len() {
            self.kept_for[node] =
                nodes.ask_for(node, &ask, &self.held.ballot, give_up, Said::Asked, send.clone());
        }
        // Asked again, an owner is granted the same token.
        let mut before = self.held.token.filter(|token| request.token_floor < Some(*token));
        let (mut others_until, mut told_until, mut split_until) = (None, None, None);
        let deciding = DECIDING_AWAITED.min(request.store_ttl / 2);
        let mut written = vec![false; self.votes.len()];
        loop {
            while let Some((node, said)) = answers.ready() {
                self.hear(node, said);
            }
            let mut until = give_up;
            let choice = match before.filter(|token| is_unsurpassed(&self.votes, *token)) {
                Some(token) => Choice::Grant(token),
                None => choose(&self.votes, least),
            };
            match choice {
                Choice::Grant(token) => {
                    if let Some(end) = self.awaits_whole_ttl() {
                        until = end.min(give_up);
                    } else if let Some(grant) = self.grant(token) {
                        // These have missed the reopening of the quorum.
                        self.sealed().for_each(|node| nodes.look_after(node));
                        return Ok(Attempt::Granted(grant));
                    }
                }
                Choice::Refused | Choice::Failed => {
                    let now = nodes.context.now();
                    let patience = now.since(request.sent_at).max(STRAGGLERS);
                    let mut told_until = *told_until.get_or_insert(now + patience);
                    if self.awaits_holder() || self.awaits_seal() {
                        told_until = told_until + deciding;
                    }
                    if now >= told_until || !self.votes.contains(&Vote::Awaited) {
                        let is_told = choice == Choice::Refused && !self.may_hold();
                        return if is_told { Ok(self.refused()) } else { Err(self.failed()) };
                    }
                    // Who has nothing here may ask again under the same id, and an error that all nodes give is one with
                    // a known effect.
                    until = told_until.min(give_up);
                }
                Choice::WriteBack(token) => {
                    let now = nodes.context.now();
                    let took = now.since(request.sent_at);
                    // The others may yet confirm the token that this owner has.
                    let least_wait = if before.is_some() { deciding } else { STRAGGLERS };
                    let others_until =
                        *others_until.get_or_insert(now + (took / OTHERS_AWAITED).max(least_wait));
                    if now >= others_until || !self.votes.contains(&Vote::Awaited) {
                        // From now on the nodes' tokens tell nothing of the one before.
                        before = None;
                        if !written.contains(&true) {
                            least = Some(self.ahead(token, took).map_err(|e| self.no_token(e))?);
                        }
                        let token = least.unwrap_or(token);
                        for (node, vote) in self.votes.iter().enumerate() {
                            let is_below = matches!(vote, Vote::Mine { stored, .. } if *stored < token);
                            if is_below && !std::mem::replace(&mut written[node], true) {
                                self.write_back(node, token, send.clone());
                            }
                        }
                    } else {
                        until = others_until.min(give_up);
                    }
                }
                Choice::Await if self.is_split() => {
                    let now = nodes.context.now();
                    let patience = (now.since(request.sent_at) * SPLIT_AWAITED).max(DECIDING_AWAITED);
                    let split_until = *split_until.get_or_insert(now + patience);
                    if now >= split_until {
                        return Ok(self.refused());
                    }
                    until = split_until.min(give_up);
                }
                Choice::Await => {}
            }
            if nodes.context.now() >= give_up {
                return Err(self.too_late());
            }
            match answers.next_by(until).await {
                Some((node, said)) => self.hear(node, said),
                None if nodes.context.now() < until => {
                    self.take_back();
                    let message = "the watchdog has stopped: no request was completed";
                    return Err(self.error(ErrorKind::Closed, Effect::Unknown, message));
                }
                None => {}
            }
        }
    }

    /// How long a majority keeps the name at least. A node counts for a shorter ttl while an earlier call to it is under way.
    fn kept_by_majority(&self) -> Option<Duration> {
        let mine =
            self.votes.iter().zip(&self.kept_for).filter(|(vote, _)| matches!(vote, Vote::Mine { .. }));
        let mut kept_for: Vec<Duration> = mine.map(|(_, kept_for)| *kept_for).collect();
        kept_for.sort_unstable_by_key(|kept_for| std::cmp::Reverse(*kept_for));
        kept_for.get(majority(self.votes.len()) - 1).copied()
    }

    /// Until when to wait for the remaining nodes, if they could complete a majority for the whole ttl.
    fn awaits_whole_ttl(&self) -> Option<BootTime> {
        if !self.votes.contains(&Vote::Awaited) {
            return None;
        }
        let short = self.kept_by_majority().filter(|ttl| *ttl < self.request.store_ttl)?;
        let end = self.request.sent_at + WHOLE_TTL_AWAITED.min(short / 2);
        (self.nodes.context.now() < end).then_some(end)
    }

    /// The grant, if its time is not over: counted as long as a majority keeps the name.
    fn grant(&self, token: Token) -> Option<Grant> {
        let mut grant = Grant::of(self.request, token);
        grant.ttl = self.kept_by_majority()?;
        let until = self.nodes.until((grant.anchor, grant.ttl));
        if self.nodes.context.now() >= until {
            return None;
        }
        self.held.ballot.believe(until);
        Some(grant)
    }

    /// Whether the holder of an earlier grant may still be right to believe in it: others do not have a majority.
    fn may_hold(&self) -> bool {
        let others = self.votes.iter().filter(|vote| **vote == Vote::Held).count();
        let is_believed = self.held.token.is_some() && self.nodes.context.now() < self.held.ballot.until();
        is_believed && others <= self.votes.len() - majority(self.votes.len())
    }

    /// Whether a majority has voted, partly for somebody else, on a name that this owner does not hold yet.
    fn is_split(&self) -> bool {
        let cast = self.votes.iter().filter(|vote| matches!(vote, Vote::Mine { .. } | Vote::Held));
        cast.count() >= majority(self.votes.len()) && self.votes.contains(&Vote::Held) && !self.may_hold()
    }

    /// Whether only the remaining nodes can tell the holder or its token, and waiting for them keeps no vote from others.
    fn awaits_holder(&self) -> bool {
        let has_vote = self.votes.iter().any(|vote| matches!(vote, Vote::Mine { .. }));
        // Nodes that are down make a refusal certain before a majority has shown the holder.
        let awaited = self.votes.iter().filter(|vote| **vote == Vote::Awaited).count();
        let missing = majority(self.votes.len()).saturating_sub(self.seen.len());
        !has_vote && ((1..=awaited).contains(&missing) || view::tokens_differ(&self.seen, self.votes.len()))
    }

    /// The nodes that have no token left.
    fn sealed(&self) -> impl Iterator<Item = usize> {
        self.errors
            .iter()
            .filter(|(_, error)| error.kind() == ErrorKind::TokenRegression)
            .map(|(node, _)| *node)
    }

    /// Whether the remaining nodes decide if the quorum is sealed or only unavailable.
    fn awaits_seal(&self) -> bool {
        let sealed = self.sealed().count();
        sealed > 0 && !blocks_majority(sealed, self.votes.len())
    }

    fn hear(&mut self, node: usize, said: Said) {
        let vote = match said {
            Said::Asked(answer) => {
                self.free[node] = is_free(&answer);
                match answer {
                    Ok(Attempt::Granted(grant)) => Vote::Mine { issued: grant.token, stored: grant.token },
                    Ok(Attempt::Held(contention)) => {
                        self.seen.push(contention);
                        Vote::Held
                    }
                    Err(error) => self.absent(node, error),
                }
            }
            Said::WrittenBack(token, answer) => match (answer, self.votes[node]) {
                (Ok(RenewAnswer::Renewed { .. }), Vote::Mine { issued, stored }) => {
                    Vote::Mine { issued, stored: stored.max(token) }
                }
                (Ok(_), _) => Vote::Held,
                (Err(error), _) => self.absent(node, error),
            },
        };
        self.votes[node] = vote;
    }

    fn absent(&mut self, node: usize, error: BackendError) -> Vote {
        self.errors.push((node, error));
        Vote::Absent
    }

    /// A token from `token` on that no node's clock will have passed when it arrives.
    fn ahead(&self, token: Token, took: Duration) -> Result<Token, TokenError> {
        let issued = self.votes.iter().filter_map(|vote| match vote {
            Vote::Mine { issued, .. } => Some(*issued),
            _ => None,
        });
        let Some(highest) = issued.max() else { return Ok(token) };
        let micros = u64::try_from((took * 2).min(AHEAD_MAX).max(AHEAD).as_micros()).unwrap_or(u64::MAX);
        let ahead = Token::next(Some(highest), highest.native().saturating_add(micros), None)?;
        Ok(token.max(ahead))
    }

    /// Has a node store `token`, if it still holds the name for this owner.
    fn write_back(&self, node: usize, token: Token, send: tokio::sync::mpsc::UnboundedSender<(usize, Said)>) {
        let mut claim = self.request.claim();
        claim.owner = self.held.ballot.owner;
        let mut renewal = Renewal::new(claim, self.request.store_ttl, self.nodes.context.now());
        renewal.token_floor = Token::new(token.get() - 1).ok();
        self.nodes.renew_at(node, renewal, &self.held.ballot, async move |answer| {
            // Nobody listens any more when a majority was enough.
            let _ = send.send((node, Said::WrittenBack(token, answer)));
        });
    }

    fn take_back(&self) {
        self.nodes.take_back(&self.request.name, &self.held.ballot, |node| self.free[node]);
    }

    fn refused(mut self) -> Attempt {
        self.take_back();
        let mine = self.votes.iter().filter(|vote| matches!(vote, Vote::Mine { .. })).count();
        Attempt::Held(view::contention(std::mem::take(&mut self.seen), mine, self.votes.len()))
    }

    /// What some have granted, or may have, is left to the owner, who asks again or releases.
    fn failed(self) -> BackendError {
        let error = self.nodes.no_majority("acquire", Some(&self.request.name), &self.errors);
        let is_free = self.votes.iter().zip(&self.free).all(|(vote, free)| *free && *vote != Vote::Awaited);
        if !is_free && error.kind() == ErrorKind::TokenRegression {
            // No retry can use the votes of unsealed nodes.
            self.take_back();
        }
        if is_free { error } else { error.with_unknown_effect() }
    }

    fn too_late(self) -> BackendError {
        self.take_back();
        let message = format!(
            "no majority of the {} nodes has granted the name within its TTL of {:?}; the votes were released",
            self.votes.len(),
            self.request.store_ttl
        );
        self.error(ErrorKind::Timeout, Effect::Unknown, message)
    }

    fn no_token(&self, error: TokenError) -> BackendError {
        self.take_back();
        self.error(ErrorKind::TokenRegression, Effect::Unknown, error.to_string())
    }

    fn error(&self, kind: ErrorKind, effect: Effect, message: impl Into<String>) -> BackendError {
        BackendError::new(kind, effect, NAME, "acquire", message).with_name(&self.request.name)
    }
}
