//! Renewals: sent to every node, and decided by a majority. A missing vote is then *repaired*, that is reacquired, so that the
//! next renewal tolerates another failure.

use std::sync::Arc;
use std::time::Duration;

use leasehold_core::backend::{AcquireRequest, Attempt, BootTime, RenewAnswer, Renewal, Revoke};
use leasehold_core::{BackendError, Effect, ErrorKind, LostCause};
use tokio::sync::mpsc::UnboundedSender;

use crate::ballot::{Candidate, Candidates};
use crate::decide::{RenewalOutcome, RenewalVote, majority, tally_renewal};
use crate::nodes::{Inbox, NAME, Nodes, is_definite};
use crate::view;

/// The shortest grace period after a majority has responded without deciding every lease.
const RENEWAL_GRACE_MIN: Duration = Duration::from_millis(10);
/// While the other nodes could still complete a majority, they have the TTL divided by this, because nodes that are
/// down fail first. That is half of the default attempt timeout, so that the rest of the batch is answered in time.
const DECIDING_GRACE_DIVISOR: u32 = 12;

/// A node may hold the vote of a rival that is about to be refused. A repair tries this often, with pauses that grow by
/// `REPAIR_PAUSE`.
const REPAIR_TRIES: u32 = 12;
const REPAIR_PAUSE: Duration = Duration::from_millis(5);

type Answer = Result<RenewAnswer, BackendError>;

/// One lease of a batch, and the nodes' responses for it.
struct Lease {
    renewal: Renewal,
    candidate: Candidate,
    votes: Vec<RenewalVote>,
    /// The TTL that each node's vote has at least.
    ttls: Vec<Duration>,
    /// Whether each node has no vote for this lease, and may be repaired.
    repairable: Vec<bool>,
    cause: Option<LostCause>,
    revoke: Option<Revoke>,
    errors: Vec<(usize, BackendError)>,
}

/// Ranks causes by how informative they are: who revoked the lease, then who holds the name now, then only that it is
/// gone.
fn rank(cause: &LostCause) -> u8 {
    match cause {
        LostCause::Revoked { .. } => 3,
        LostCause::Taken { .. } => 2,
        LostCause::ExpiredInStore => 0,
        _ => 1,
    }
}

/// A revoked vote is never reacquired.
fn is_repairable(cause: &LostCause) -> bool {
    !matches!(cause, LostCause::Revoked { .. })
}

impl Lease {
    fn record(&mut self, node: usize, answer: Answer) {
        self.votes[node] = match answer {
            Ok(RenewAnswer::Renewed { anchor, ttl, revoke }) => {
                self.revoke = self.revoke.take().or(revoke);
                RenewalVote::Renewed((anchor, ttl.min(self.ttls[node])))
            }
            Ok(RenewAnswer::Lost(cause)) => {
                // This includes a node that has lost its data, since the repair starts its quarantine. It also includes
                // one that voted for a rival, which has no majority and soon releases that vote.
                self.repairable[node] = is_repairable(&cause);
                if self.cause.as_ref().is_none_or(|known| rank(known) < rank(&cause)) {
                    self.cause = Some(cause);
                }
                RenewalVote::Gone
            }
            // `RenewAnswer` may gain variants, which prove neither a renewal nor a loss (I5).
            Ok(_) => {
                let message = "this node's response to the renewal is of an unknown kind";
                let error = BackendError::new(ErrorKind::Other, Effect::Unknown, NAME, "renew", message);
                self.errors.push((node, error));
                RenewalVote::Unavailable
            }
            Err(error) => {
                self.errors.push((node, error));
                RenewalVote::Unavailable
            }
        };
    }

    fn outcome(&self, now: BootTime) -> RenewalOutcome {
        tally_renewal(&self.votes, self.candidate.ballot.is_continuous(now))
    }

    /// Whether the missing responses could complete a majority, a majority for the full TTL, or a loss. A vote counts
    /// for a shorter TTL while an earlier call to its node is in flight.
    fn needs_more(&self, now: BootTime) -> bool {
        match self.outcome(now) {
            RenewalOutcome::Renewed((_, ttl)) => {
                ttl < self.renewal.store_ttl && self.votes.contains(&RenewalVote::Pending)
            }
            // Nodes that are down rule out a renewal before the others have shown that the lease is lost.
            RenewalOutcome::Unknown => {
                let count = |wanted: RenewalVote| self.votes.iter().filter(|vote| **vote == wanted).count();
                let spare = self.votes.len() - majority(self.votes.len());
                count(RenewalVote::Gone) > 0 && count(RenewalVote::Gone) + count(RenewalVote::Pending) > spare
            }
            outcome => matches!(outcome, RenewalOutcome::Await),
        }
    }

    /// Whether more responses would change nothing. After errors the rest is awaited, because a call that all nodes
    /// refuse is known to have no effect.
    fn is_decided(&self, now: BootTime) -> bool {
        matches!(self.outcome(now), RenewalOutcome::Renewed(_) | RenewalOutcome::Lost)
            && !self.needs_more(now)
    }
}

impl Nodes {
    pub(crate) async fn renew(
        self: &Arc<Self>,
        candidates: &Candidates,
        renewals: &[Renewal],
    ) -> Vec<Result<RenewAnswer, BackendError>> {
        let count = self.stores.len();
        let mut leases: Vec<Lease> = renewals
            .iter()
            .map(|renewal| {
                let (candidate, mut renewal) = (candidates.find(renewal.claim.owner), renewal.clone());
                renewal.claim.owner = candidate.ballot.owner;
                let (votes, repairable) = (vec![RenewalVote::Pending; count], vec![false; count]);
                let ttls = vec![renewal.store_ttl; count];
                Lease {
                    renewal,
                    candidate,
                    votes,
                    ttls,
                    repairable,
                    cause: None,
                    revoke: None,
                    errors: Vec::new(),
                }
            })
            .collect();
        self.collect_votes(&mut leases).await;
        let now = self.context.now();
        let answers = renewals.iter().zip(leases);
        answers.map(|(asked, lease)| self.conclude(asked, lease, now)).collect()
    }

    /// Renews at all nodes, and collects responses until every lease is decided or the grace period ends.
    async fn collect_votes(self: &Arc<Self>, leases: &mut [Lease]) {
        let (send, mut inbox) = Inbox::new(&self.context);
        for node in 0..self.stores.len() {
            self.renew_batch(node, leases, send.clone());
        }
        drop(send);
        let (began, mut until, mut answered) = (self.context.now(), BootTime::MAX, 0);
        let shortest = leases.iter().map(|lease| lease.renewal.store_ttl).min().unwrap_or_default();
        let mut needed_until = BootTime::ZERO;
        while let Some((node, batch)) = inbox.next_by(until.max(needed_until)).await {
            batch.into_iter().for_each(|(lease, answer)| leases[lease].record(node, answer));
            answered += 1;
            let now = self.context.now();
            if answered >= majority(self.stores.len()) && until == BootTime::MAX {
                until = now + now.since(began).max(RENEWAL_GRACE_MIN);
            }
            let are_needed = leases.iter().any(|lease| lease.needs_more(now));
            needed_until =
                if are_needed { began + shortest / DECIDING_GRACE_DIVISOR } else { BootTime::ZERO };
            if leases.iter().all(|lease| lease.is_decided(now)) {
                // Still read the responses that have arrived: they show which nodes need a repair.
                until = now;
            }
        }
    }

    /// Renews at one node in a task, skipping the leases that have excluded it. Each response has its lease's index.
    fn renew_batch(
        self: &Arc<Self>,
        node: usize,
        leases: &mut [Lease],
        send: UnboundedSender<(usize, Vec<(usize, Answer)>)>,
    ) {
        let (mut batch, mut asked) = (Vec::with_capacity(leases.len()), Vec::with_capacity(leases.len()));
        for (index, lease) in leases.iter_mut().enumerate() {
            let (ballot, ttl) = (&lease.candidate.ballot, lease.renewal.store_ttl);
            if ballot.is_counted(node) {
                lease.ttls[node] = ballot.begin_ttl_call(node, ttl, self.context.now());
                batch.push(lease.renewal.clone());
                asked.push((index, lease.candidate.clone(), lease.renewal.clone()));
            } else {
                lease.votes[node] = RenewalVote::Unavailable;
            }
        }
        let nodes = Arc::clone(self);
        self.context.io().spawn(async move {
            let answers = if batch.is_empty() { Vec::new() } else { nodes.renew_on(node, &batch).await };
            let now = nodes.context.now();
            let mut responses = Vec::with_capacity(answers.len());
            let mut gone = Vec::new();
            for ((index, candidate, renewal), answer) in asked.into_iter().zip(answers) {
                candidate.ballot.end_ttl_call(node, renewal.store_ttl, is_definite(&answer), now);
                if matches!(&answer, Ok(RenewAnswer::Lost(cause)) if is_repairable(cause)) {
                    gone.push((candidate, renewal));
                }
                responses.push((index, answer));
            }
            if send.send((node, responses)).is_err() {
                // The receiver is gone, because a majority was enough. Repair from here, or a node that is always slow
                // would never be repaired.
                for (candidate, renewal) in gone {
                    if now < candidate.ballot.valid_until() && !candidate.ballot.is_closed() {
                        nodes.repair(node, &renewal, &candidate);
                    }
                }
            }
        });
    }

    /// Reacquires a node's vote for a holder, and makes the node's later tokens exceed the holder's. Does not wait.
    fn repair(self: &Arc<Self>, node: usize, renewal: &Renewal, candidate: &Candidate) {
        let Some(token) = candidate.token.filter(|_| candidate.ballot.begin_repair(node)) else { return };
        let (claim, ttl, now) = (renewal.claim.clone(), renewal.store_ttl, self.context.now());
        let mut request = AcquireRequest::new(claim.name.clone(), claim.owner, ttl, now);
        request.holder_info = view::with_token(&candidate.info, token);
        let (send, mut inbox) = Inbox::new(&self.context);
        // After the holder's deadline, another owner may have had this vote. So it is late then, however fast the call
        // was.
        self.request_vote(node, &request, &candidate.ballot, BootTime::ZERO, |answer| answer, send.clone());
        // Covers both the acquire and the raise, so that no call between them is taken for the last one.
        candidate.ballot.begin_ttl_call(node, ttl, now);
        let (nodes, ballot, mut floor) = (Arc::clone(self), Arc::clone(&candidate.ballot), renewal.clone());
        self.context.io().spawn(async move {
            let mut granted = None;
            for tries in 1..=REPAIR_TRIES {
                match inbox.next_by(BootTime::MAX).await {
                    Some((_, Ok(Attempt::Granted(grant)))) => granted = Some(grant.token),
                    Some((_, Ok(Attempt::Held(_)))) if tries < REPAIR_TRIES => {
                        nodes.context.sleep(REPAIR_PAUSE * tries).await;
                        request.sent_at = nodes.context.now();
                        if request.sent_at < ballot.valid_until() && !ballot.is_closed() {
                            let send = send.clone();
                            nodes.request_vote(
                                node,
                                &request,
                                &ballot,
                                BootTime::ZERO,
                                |answer| answer,
                                send,
                            );
                            continue;
                        }
                    }
                    _ => {}
                }
                break;
            }
            let mut is_known = true;
            if granted.is_some_and(|granted| granted < token) {
                (floor.token_floor, floor.sent_at) = (Some(token), nodes.context.now());
                let raised = nodes.renew_on(node, &[floor]).await.pop();
                is_known = raised.as_ref().is_some_and(is_definite);
                if !matches!(raised, Some(Ok(RenewAnswer::Renewed { .. }))) {
                    // A vote that would not keep later tokens above the holder's.
                    nodes.release_invalid_vote(node, &claim.name, &ballot).await;
                }
            }
            ballot.end_ttl_call(node, ttl, is_known, nodes.context.now());
            ballot.end_repair(node);
        });
    }

    fn conclude(
        self: &Arc<Self>,
        asked: &Renewal,
        lease: Lease,
        now: BootTime,
    ) -> Result<RenewAnswer, BackendError> {
        let (name, ballot) = (&asked.claim.name, &lease.candidate.ballot);
        match lease.outcome(now) {
            RenewalOutcome::Renewed((anchor, ttl)) => {
                ballot.set_valid_until(self.valid_until((anchor, ttl)));
                if !ballot.is_closed() {
                    let repairable = (0..self.stores.len()).filter(|node| lease.repairable[*node]);
                    repairable.for_each(|node| self.repair(node, &lease.renewal, &lease.candidate));
                }
                Ok(RenewAnswer::Renewed { anchor, ttl, revoke: lease.revoke })
            }
            RenewalOutcome::Lost => {
                // The remaining votes block other owners. A release in flight removes them itself, and must not be
                // overtaken.
                if !ballot.is_closed() {
                    self.abort_ballot(name, ballot, |node| lease.votes[node] == RenewalVote::Gone);
                }
                Ok(RenewAnswer::Lost(lease.cause.unwrap_or(LostCause::Expired)))
            }
            RenewalOutcome::Await | RenewalOutcome::Unknown => {
                let error = self.no_majority("renew", Some(name), &lease.errors);
                let have_all_responded = lease
                    .votes
                    .iter()
                    .all(|vote| matches!(vote, RenewalVote::Gone | RenewalVote::Unavailable));
                Err(if have_all_responded { error } else { error.with_unknown_effect() })
            }
        }
    }
}
