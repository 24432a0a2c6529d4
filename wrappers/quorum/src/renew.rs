//! Renewals: every node is told, and a majority counts. Nodes that are free are taken again afterwards, so that the next
//! renewal can do without another one.

use std::sync::Arc;
use std::time::Duration;

use leasehold_core::backend::{AcquireRequest, Attempt, BootTime, RenewAnswer, Renewal, Revoke};
use leasehold_core::{BackendError, Effect, ErrorKind, LostCause};
use tokio::sync::mpsc::UnboundedSender;

use crate::ballot::{Desk, Held};
use crate::decide::{Kept, Told, kept, majority};
use crate::nodes::{Answers, NAME, Nodes, is_clear};
use crate::view;

/// Once a majority has answered, the others have at least so long to decide what it has not.
const STRAGGLERS: Duration = Duration::from_millis(10);
/// While they could still complete a majority they have this part of the ttl: nodes that are down answer first. It is half
/// of the default attempt timeout, so that the rest of the batch is answered in time.
const NEEDED_DIVISOR: u32 = 12;

/// A node that somebody else has who will be refused is asked again so often, and so much later each time.
const REPAIR_TRIES: u32 = 12;
const REPAIR_PAUSE: Duration = Duration::from_millis(5);

type Answer = Result<RenewAnswer, BackendError>;

/// One lease of a batch, and what the nodes have said of it.
struct Lease {
    renewal: Renewal,
    held: Held,
    told: Vec<Told>,
    /// How long each node keeps the name at least.
    kept_for: Vec<Duration>,
    /// Nodes that have nothing of this lease, and may take it again.
    free: Vec<bool>,
    cause: Option<LostCause>,
    revoke: Option<Revoke>,
    errors: Vec<(usize, BackendError)>,
}

/// How much a cause says: who ended the lease, more than who has the name now, more than that it is gone.
fn weight(cause: &LostCause) -> u8 {
    match cause {
        LostCause::Revoked { .. } => 3,
        LostCause::Taken { .. } => 2,
        LostCause::ExpiredInStore => 0,
        _ => 1,
    }
}

/// Whoever was forced out stays out.
fn may_be_taken_again(cause: &LostCause) -> bool {
    !matches!(cause, LostCause::Revoked { .. })
}

impl Lease {
    fn hear(&mut self, node: usize, answer: Answer) {
        self.told[node] = match answer {
            Ok(RenewAnswer::Renewed { anchor, ttl, revoke }) => {
                self.revoke = self.revoke.take().or(revoke);
                Told::Renewed((anchor, ttl.min(self.kept_for[node])))
            }
            Ok(RenewAnswer::Lost(cause)) => {
                // One that has lost its data is asked too: it is looked after by whoever finds out. And whoever has a node
                // beside the holder of a majority gives it back soon.
                self.free[node] = may_be_taken_again(&cause);
                if self.cause.as_ref().is_none_or(|known| weight(known) < weight(&cause)) {
                    self.cause = Some(cause);
                }
                Told::Gone
            }
            // A response of a newer core shows neither a renewal nor a loss (I5).
            Ok(_) => {
                let message = "this node's response to the renewal is of an unknown kind";
                let error = BackendError::new(ErrorKind::Other, Effect::Unknown, NAME, "renew", message);
                self.errors.push((node, error));
                Told::Absent
            }
            Err(error) => {
                self.errors.push((node, error));
                Told::Absent
            }
        };
    }

    fn kept(&self, now: BootTime) -> Kept {
        kept(&self.told, self.held.ballot.is_unbroken(now))
    }

    /// Whether the missing answers could complete a majority, one for the whole ttl, or a loss. A node counts for a shorter
    /// ttl while an earlier call to it is under way.
    fn needs_more(&self, now: BootTime) -> bool {
        match self.kept(now) {
            Kept::For((_, ttl)) => ttl < self.renewal.store_ttl && self.told.contains(&Told::Awaited),
            // Nodes that are down rule out a renewal before the others have shown that the lease is lost.
            Kept::Unclear => {
                let count = |wanted: Told| self.told.iter().filter(|told| **told == wanted).count();
                let spare = self.told.len() - majority(self.told.len());
                count(Told::Gone) > 0 && count(Told::Gone) + count(Told::Awaited) > spare
            }
            kept => matches!(kept, Kept::Await),
        }
    }

    /// Whether more answers would change nothing. Errors are awaited: what all nodes refuse is known to have no effect.
    fn is_decided(&self, now: BootTime) -> bool {
        matches!(self.kept(now), Kept::For(_) | Kept::Lost) && !self.needs_more(now)
    }
}

impl Nodes {
    pub(crate) async fn renew(
        self: &Arc<Self>,
        desk: &Desk,
        renewals: &[Renewal],
    ) -> Vec<Result<RenewAnswer, BackendError>> {
        let count = self.stores.len();
        let mut leases: Vec<Lease> = renewals
            .iter()
            .map(|renewal| {
                let (held, mut renewal) = (desk.find(renewal.claim.owner), renewal.clone());
                renewal.claim.owner = held.ballot.owner;
                let (told, free) = (vec![Told::Awaited; count], vec![false; count]);
                let kept_for = vec![renewal.store_ttl; count];
                Lease { renewal, held, told, kept_for, free, cause: None, revoke: None, errors: Vec::new() }
            })
            .collect();
        self.hear_all(&mut leases).await;
        let now = self.context.now();
        let answers = renewals.iter().zip(leases);
        answers.map(|(asked, lease)| self.answer(asked, lease, now)).collect()
    }

    /// Asks all nodes until each lease is decided, or those who have answered would wait for the others too long.
    async fn hear_all(self: &Arc<Self>, leases: &mut [Lease]) {
        let (send, mut answers) = Answers::new(&self.context);
        for node in 0..self.stores.len() {
            self.renew_batch(node, leases, send.clone());
        }
        drop(send);
        let (began, mut until, mut answered) = (self.context.now(), BootTime::MAX, 0);
        let shortest = leases.iter().map(|lease| lease.renewal.store_ttl).min().unwrap_or_default();
        let mut needed_until = BootTime::ZERO;
        while let Some((node, batch)) = answers.next_by(until.max(needed_until)).await {
            batch.into_iter().for_each(|(lease, answer)| leases[lease].hear(node, answer));
            answered += 1;
            let now = self.context.now();
            if answered >= majority(self.stores.len()) && until == BootTime::MAX {
                until = now + now.since(began).max(STRAGGLERS);
            }
            let are_needed = leases.iter().any(|lease| lease.needs_more(now));
            needed_until = if are_needed { began + shortest / NEEDED_DIVISOR } else { BootTime::ZERO };
            if leases.iter().all(|lease| lease.is_decided(now)) {
                // What has come already tells which nodes are free.
                until = now;
            }
        }
    }

    /// Renews at one node, in a task, whatever it counts for. Answers come with the lease's place.
    fn renew_batch(
        self: &Arc<Self>,
        node: usize,
        leases: &mut [Lease],
        send: UnboundedSender<(usize, Vec<(usize, Answer)>)>,
    ) {
        let (mut batch, mut asked) = (Vec::with_capacity(leases.len()), Vec::with_capacity(leases.len()));
        for (place, lease) in leases.iter_mut().enumerate() {
            let (ballot, ttl) = (&lease.held.ballot, lease.renewal.store_ttl);
            if ballot.counts(node) {
                lease.kept_for[node] = ballot.count(node, ttl, self.context.now());
                batch.push(lease.renewal.clone());
                asked.push((place, lease.held.clone(), lease.renewal.clone()));
            } else {
                lease.told[node] = Told::Absent;
            }
        }
        let nodes = Arc::clone(self);
        self.context.io().spawn(async move {
            let answers = if batch.is_empty() { Vec::new() } else { nodes.renew_on(node, &batch).await };
            let now = nodes.context.now();
            let mut told = Vec::with_capacity(answers.len());
            let mut gone = Vec::new();
            for ((place, held, renewal), answer) in asked.into_iter().zip(answers) {
                held.ballot.counted(node, renewal.store_ttl, is_clear(&answer), now);
                if matches!(&answer, Ok(RenewAnswer::Lost(cause)) if may_be_taken_again(cause)) {
                    gone.push((held, renewal));
                }
                told.push((place, answer));
            }
            if send.send((node, told)).is_err() {
                // Nobody listens any more: a majority was enough, and this node is late. It is taken again all the same, or
                // a slow one never would be.
                for (held, renewal) in gone {
                    if now < held.ballot.until() && !held.ballot.is_over() {
                        nodes.repair(node, &renewal, &held);
                    }
                }
            }
        });
    }

    /// Takes a free node again for a holder, whose token it exceeds from then on. Does not wait.
    fn repair(self: &Arc<Self>, node: usize, renewal: &Renewal, held: &Held) {
        let Some(token) = held.token.filter(|_| held.ballot.repair(node)) else { return };
        let (claim, ttl, now) = (renewal.claim.clone(), renewal.store_ttl, self.context.now());
        let mut ask = AcquireRequest::new(claim.name.clone(), claim.owner, ttl, now);
        ask.holder_info = view::with_token(&held.info, token);
        let (send, mut answers) = Answers::new(&self.context);
        // Once the holder's deadline has passed, somebody else may have had the node: that is late, however short the way.
        self.ask_for(node, &ask, &held.ballot, BootTime::ZERO, |answer| answer, send.clone());
        // Both calls: no other one may come between them and be taken for the last.
        held.ballot.count(node, ttl, now);
        let (nodes, ballot, mut floor) = (Arc::clone(self), Arc::clone(&held.ballot), renewal.clone());
        self.context.io().spawn(async move {
            let mut granted = None;
            for tries in 1..=REPAIR_TRIES {
                match answers.next_by(BootTime::MAX).await {
                    Some((_, Ok(Attempt::Granted(grant)))) => granted = Some(grant.token),
                    Some((_, Ok(Attempt::Held(_)))) if tries < REPAIR_TRIES => {
                        nodes.context.sleep(REPAIR_PAUSE * tries).await;
                        ask.sent_at = nodes.context.now();
                        if ask.sent_at < ballot.until() && !ballot.is_over() {
                            let send = send.clone();
                            nodes.ask_for(node, &ask, &ballot, BootTime::ZERO, |answer| answer, send);
                            continue;
                        }
                    }
                    _ => {}
                }
                break;
            }
            let mut is_over = true;
            if granted.is_some_and(|granted| granted < token) {
                (floor.token_floor, floor.sent_at) = (Some(token), nodes.context.now());
                let raised = nodes.renew_on(node, &[floor]).await.pop();
                is_over = raised.as_ref().is_some_and(is_clear);
                if !matches!(raised, Some(Ok(RenewAnswer::Renewed { .. }))) {
                    // A vote that would not keep later tokens above the holder's.
                    nodes.dismiss(node, &claim.name, &ballot).await;
                }
            }
            ballot.counted(node, ttl, is_over, nodes.context.now());
            ballot.repaired(node);
        });
    }

    fn answer(
        self: &Arc<Self>,
        asked: &Renewal,
        lease: Lease,
        now: BootTime,
    ) -> Result<RenewAnswer, BackendError> {
        let (name, ballot) = (&asked.claim.name, &lease.held.ballot);
        match lease.kept(now) {
            Kept::For((anchor, ttl)) => {
                ballot.believe(self.until((anchor, ttl)));
                if !ballot.is_over() {
                    let free = (0..self.stores.len()).filter(|node| lease.free[*node]);
                    free.for_each(|node| self.repair(node, &lease.renewal, &lease.held));
                }
                Ok(RenewAnswer::Renewed { anchor, ttl, revoke: lease.revoke })
            }
            Kept::Lost => {
                // What is left of it keeps others out. A release that is under way sees to that, and must not be overtaken.
                if !ballot.is_over() {
                    self.take_back(name, ballot, |node| lease.told[node] == Told::Gone);
                }
                Ok(RenewAnswer::Lost(lease.cause.unwrap_or(LostCause::Expired)))
            }
            Kept::Await | Kept::Unclear => {
                let error = self.no_majority("renew", Some(name), &lease.errors);
                let is_told = lease.told.iter().all(|told| matches!(told, Told::Gone | Told::Absent));
                Err(if is_told { error } else { error.with_unknown_effect() })
            }
        }
    }
}
