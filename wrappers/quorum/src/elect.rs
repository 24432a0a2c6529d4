//! One attempt to acquire a name: request the votes of all nodes at once, and grant it if a majority agrees.

use std::sync::Arc;
use std::time::Duration;

use leasehold_core::backend::{AcquireRequest, Attempt, BootTime, Grant, RenewAnswer, Renewal};
use leasehold_core::{BackendError, Contention, Effect, ErrorKind, Token, TokenError};

use crate::ballot::Candidate;
use crate::decide::{Choice, Vote, choose, is_unsurpassed, majority};
use crate::movable::blocks_majority;
use crate::nodes::{DECIDING_GRACE, GRACE_MIN, Inbox, NAME, Nodes, holds_no_vote};
use crate::view;

/// If a majority's tokens differ, the grace period is the time so far divided by this. The votes of all nodes decide
/// the token without a write-back.
const WRITE_BACK_GRACE_DIVISOR: u32 = 4;
/// After a split vote, the grace period is this multiple of the time that the majority took. It is bounded because the
/// deciding nodes may be dead, and this attempt's votes block all others meanwhile.
const SPLIT_GRACE_FACTOR: u32 = 4;
/// How long a repeated acquire with a longer TTL waits for the nodes that can grant all of it. They may be dead.
const FULL_TTL_GRACE: Duration = Duration::from_secs(1);
/// The proposed token time is this far ahead of the client's clock, and so usually of the nodes' clocks. They then
/// issue the same token: one round trip is enough, and any majority shows the holder's token.
const TOKEN_TIME_LEAD: Duration = Duration::from_secs(1);
/// A written-back token is at least this far ahead of the nodes' clocks, so that they store exactly that token.
const WRITE_BACK_LEAD_MIN: Duration = Duration::from_millis(1);
/// And at most this far, because an emptied node can exceed the token only by its clock.
const WRITE_BACK_LEAD_MAX: Duration = Duration::from_millis(100);

/// A node's response during an attempt.
enum Response {
    Acquire(Result<Attempt, BackendError>),
    WriteBack(Token, Result<RenewAnswer, BackendError>),
}

/// An attempt in progress.
struct Election<'a> {
    nodes: &'a Arc<Nodes>,
    request: &'a AcquireRequest,
    candidate: &'a Candidate,
    votes: Vec<Vote>,
    /// The TTL that each node's vote has at least.
    ttls: Vec<Duration>,
    /// Whether each node certainly holds no vote for this owner.
    no_vote: Vec<bool>,
    refusals: Vec<Contention>,
    errors: Vec<(usize, BackendError)>,
}

impl Nodes {
    /// Requests the votes of all nodes, and releases them if the name is refused.
    pub(crate) async fn elect(
        self: &Arc<Self>,
        request: &AcquireRequest,
        candidate: &Candidate,
    ) -> Result<Attempt, BackendError> {
        let count = self.stores.len();
        let election = Election {
            nodes: self,
            request,
            candidate,
            votes: vec![Vote::Pending; count],
            ttls: vec![request.store_ttl; count],
            no_vote: vec![false; count],
            refusals: Vec::new(),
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
        // The floor is written back, not sent: a node that has lost its data would issue a token of the floor's epoch,
        // and hide the loss.
        let mut least = match request.token_floor.map(above).transpose() {
            Ok(least) => least,
            // why: nothing was sent.
            Err(error) => {
                return Err(self.error(ErrorKind::TokenRegression, Effect::None, error.to_string()));
            }
        };
        // Counted from before the first request, and checked last (I3).
        let deadline = nodes.valid_until((request.sent_at, request.store_ttl));
        let (send, mut inbox) = Inbox::new(&nodes.context);
        let mut vote_request = request.clone();
        (vote_request.owner, vote_request.token_floor) = (self.candidate.ballot.owner, None);
        vote_request.holder_info = self.candidate.info.clone();
        vote_request.token_time_us =
            nodes.context.clock().unix_micros().saturating_add(TOKEN_TIME_LEAD.as_micros() as u64);
        for node in 0..self.votes.len() {
            self.ttls[node] = nodes.request_vote(
                node,
                &vote_request,
                &self.candidate.ballot,
                deadline,
                Response::Acquire,
                send.clone(),
            );
        }
        // A repeated acquire gets the same token.
        let mut previous = self.candidate.token.filter(|token| request.token_floor < Some(*token));
        let (mut write_back_at, mut refuse_at, mut split_ends) = (None, None, None);
        let deciding_grace = DECIDING_GRACE.min(request.store_ttl / 2);
        let mut written = vec![false; self.votes.len()];
        loop {
            while let Some((node, response)) = inbox.ready() {
                self.record(node, response);
            }
            let mut until = deadline;
            let choice = match previous.filter(|token| is_unsurpassed(&self.votes, *token)) {
                Some(token) => Choice::Grant(token),
                None => choose(&self.votes, least),
            };
            match choice {
                Choice::Grant(token) => {
                    if let Some(end) = self.full_ttl_grace_end() {
                        until = end.min(deadline);
                    } else if let Some(grant) = self.grant(token) {
                        // These nodes have missed the raise that unsealed the quorum.
                        self.sealed().for_each(|node| nodes.spawn_readmission(node));
                        return Ok(Attempt::Granted(grant));
                    }
                }
                Choice::Refused | Choice::Failed => {
                    let now = nodes.context.now();
                    let grace = now.since(request.sent_at).max(GRACE_MIN);
                    let mut refuse_at = *refuse_at.get_or_insert(now + grace);
                    if self.awaits_holder() || self.awaits_seal() {
                        refuse_at = refuse_at + deciding_grace;
                    }
                    if now >= refuse_at || !self.votes.contains(&Vote::Pending) {
                        let is_refused = choice == Choice::Refused && !self.may_hold();
                        return if is_refused { Ok(self.refused()) } else { Err(self.failed()) };
                    }
                    // Wait for the rest: an owner without votes can retry under the same ID, and an error that all
                    // nodes return has a known effect.
                    until = refuse_at.min(deadline);
                }
                Choice::WriteBack(token) => {
                    let now = nodes.context.now();
                    let took = now.since(request.sent_at);
                    // The others may yet confirm the token that this owner has.
                    let grace_min = if previous.is_some() { deciding_grace } else { GRACE_MIN };
                    let write_back_at =
                        *write_back_at.get_or_insert(now + (took / WRITE_BACK_GRACE_DIVISOR).max(grace_min));
                    if now >= write_back_at || !self.votes.contains(&Vote::Pending) {
                        // After a write-back, the nodes' tokens cannot confirm the previous one.
                        previous = None;
                        if !written.contains(&true) {
                            least = Some(self.ahead(token, took).map_err(|e| self.no_token(e))?);
                        }
                        let token = least.unwrap_or(token);
                        for (node, vote) in self.votes.iter().enumerate() {
                            let is_below = matches!(vote, Vote::Granted { stored, .. } if *stored < token);
                            if is_below && !std::mem::replace(&mut written[node], true) {
                                self.write_back(node, token, send.clone());
                            }
                        }
                    } else {
                        until = write_back_at.min(deadline);
                    }
                }
                Choice::Await if self.is_split() => {
                    let now = nodes.context.now();
                    let grace = (now.since(request.sent_at) * SPLIT_GRACE_FACTOR).max(DECIDING_GRACE);
                    let split_ends = *split_ends.get_or_insert(now + grace);
                    if now >= split_ends {
                        return Ok(self.refused());
                    }
                    until = split_ends.min(deadline);
                }
                Choice::Await => {}
            }
            if nodes.context.now() >= deadline {
                return Err(self.too_late());
            }
            match inbox.next_by(until).await {
                Some((node, response)) => self.record(node, response),
                None if nodes.context.now() < until => {
                    self.abort();
                    let message = "the watchdog has stopped: no request was completed";
                    return Err(self.error(ErrorKind::Closed, Effect::Unknown, message));
                }
                None => {}
            }
        }
    }

    /// The TTL that a majority's votes have at least. A vote counts for a shorter TTL while an earlier call to its node
    /// is in flight.
    fn majority_ttl(&self) -> Option<Duration> {
        let granted =
            self.votes.iter().zip(&self.ttls).filter(|(vote, _)| matches!(vote, Vote::Granted { .. }));
        let mut ttls: Vec<Duration> = granted.map(|(_, ttl)| *ttl).collect();
        ttls.sort_unstable_by_key(|ttl| std::cmp::Reverse(*ttl));
        ttls.get(majority(self.votes.len()) - 1).copied()
    }

    /// The end of the grace period, if the remaining nodes could complete a majority for the full TTL.
    fn full_ttl_grace_end(&self) -> Option<BootTime> {
        if !self.votes.contains(&Vote::Pending) {
            return None;
        }
        let short = self.majority_ttl().filter(|ttl| *ttl < self.request.store_ttl)?;
        let end = self.request.sent_at + FULL_TTL_GRACE.min(short / 2);
        (self.nodes.context.now() < end).then_some(end)
    }

    /// The grant with the majority's TTL, unless its deadline has passed.
    fn grant(&self, token: Token) -> Option<Grant> {
        let mut grant = Grant::of(self.request, token);
        grant.ttl = self.majority_ttl()?;
        let until = self.nodes.valid_until((grant.anchor, grant.ttl));
        if self.nodes.context.now() >= until {
            return None;
        }
        self.candidate.ballot.set_valid_until(until);
        Some(grant)
    }

    /// Whether an earlier grant of this owner may still be valid: its deadline is ahead, and other owners' votes do not
    /// rule out a majority.
    fn may_hold(&self) -> bool {
        let others = self.votes.iter().filter(|vote| **vote == Vote::Denied).count();
        let is_valid =
            self.candidate.token.is_some() && self.nodes.context.now() < self.candidate.ballot.valid_until();
        is_valid && others <= self.votes.len() - majority(self.votes.len())
    }

    /// Whether a majority has voted, partly for other owners, on a name that this owner does not hold yet.
    fn is_split(&self) -> bool {
        let cast = self.votes.iter().filter(|vote| matches!(vote, Vote::Granted { .. } | Vote::Denied));
        cast.count() >= majority(self.votes.len()) && self.votes.contains(&Vote::Denied) && !self.may_hold()
    }

    /// Whether only the remaining nodes can identify the holder or its token, and this attempt has no vote that would
    /// block others while it waits.
    fn awaits_holder(&self) -> bool {
        let has_vote = self.votes.iter().any(|vote| matches!(vote, Vote::Granted { .. }));
        // Nodes that are down make a refusal certain before a majority has shown the holder.
        let pending = self.votes.iter().filter(|vote| **vote == Vote::Pending).count();
        let missing = majority(self.votes.len()).saturating_sub(self.refusals.len());
        !has_vote
            && ((1..=pending).contains(&missing) || view::tokens_differ(&self.refusals, self.votes.len()))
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

    fn record(&mut self, node: usize, response: Response) {
        let vote = match response {
            Response::Acquire(answer) => {
                self.no_vote[node] = holds_no_vote(&answer);
                match answer {
                    Ok(Attempt::Granted(grant)) => Vote::Granted { issued: grant.token, stored: grant.token },
                    Ok(Attempt::Held(contention)) => {
                        self.refusals.push(contention);
                        Vote::Denied
                    }
                    Err(error) => self.record_error(node, error),
                }
            }
            Response::WriteBack(token, answer) => match (answer, self.votes[node]) {
                (Ok(RenewAnswer::Renewed { .. }), Vote::Granted { issued, stored }) => {
                    Vote::Granted { issued, stored: stored.max(token) }
                }
                (Ok(_), _) => Vote::Denied,
                (Err(error), _) => self.record_error(node, error),
            },
        };
        self.votes[node] = vote;
    }

    fn record_error(&mut self, node: usize, error: BackendError) -> Vote {
        self.errors.push((node, error));
        Vote::Unavailable
    }

    /// A token of at least `token` that no node's clock will have passed when it arrives.
    fn ahead(&self, token: Token, took: Duration) -> Result<Token, TokenError> {
        let issued = self.votes.iter().filter_map(|vote| match vote {
            Vote::Granted { issued, .. } => Some(*issued),
            _ => None,
        });
        let Some(highest) = issued.max() else { return Ok(token) };
        let micros = u64::try_from((took * 2).min(WRITE_BACK_LEAD_MAX).max(WRITE_BACK_LEAD_MIN).as_micros())
            .unwrap_or(u64::MAX);
        let ahead = Token::next(Some(highest), highest.native().saturating_add(micros), None)?;
        Ok(token.max(ahead))
    }

    /// Writes `token` to a node, if that still holds this owner's vote.
    fn write_back(
        &self,
        node: usize,
        token: Token,
        send: tokio::sync::mpsc::UnboundedSender<(usize, Response)>,
    ) {
        let mut claim = self.request.claim();
        claim.owner = self.candidate.ballot.owner;
        let mut renewal = Renewal::new(claim, self.request.store_ttl, self.nodes.context.now());
        renewal.token_floor = Token::new(token.get() - 1).ok();
        self.nodes.spawn_renewal(node, renewal, &self.candidate.ballot, async move |answer| {
            // The receiver is gone if a majority was enough.
            let _ = send.send((node, Response::WriteBack(token, answer)));
        });
    }

    fn abort(&self) {
        self.nodes.abort_ballot(&self.request.name, &self.candidate.ballot, |node| self.no_vote[node]);
    }

    fn refused(mut self) -> Attempt {
        self.abort();
        let granted = self.votes.iter().filter(|vote| matches!(vote, Vote::Granted { .. })).count();
        Attempt::Held(view::contention(std::mem::take(&mut self.refusals), granted, self.votes.len()))
    }

    /// Votes that were or may have been cast are left to the owner, which retries or releases.
    fn failed(self) -> BackendError {
        let error = self.nodes.no_majority("acquire", Some(&self.request.name), &self.errors);
        let has_no_votes =
            self.votes.iter().zip(&self.no_vote).all(|(vote, no_vote)| *no_vote && *vote != Vote::Pending);
        if !has_no_votes && error.kind() == ErrorKind::TokenRegression {
            // No retry can use the votes of unsealed nodes.
            self.abort();
        }
        if has_no_votes { error } else { error.with_unknown_effect() }
    }

    fn too_late(self) -> BackendError {
        self.abort();
        let message = format!(
            "no majority of the {} nodes has granted the name within its TTL of {:?}; the votes were released",
            self.votes.len(),
            self.request.store_ttl
        );
        self.error(ErrorKind::Timeout, Effect::Unknown, message)
    }

    fn no_token(&self, error: TokenError) -> BackendError {
        self.abort();
        self.error(ErrorKind::TokenRegression, Effect::Unknown, error.to_string())
    }

    fn error(&self, kind: ErrorKind, effect: Effect, message: impl Into<String>) -> BackendError {
        BackendError::new(kind, effect, NAME, "acquire", message).with_name(&self.request.name)
    }
}
