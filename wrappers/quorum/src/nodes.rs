//! The nodes, and broadcasts to them.
//!
//! Each call to a node is a separate task on the I/O runtime. So the caller continues once a majority has responded, a slow
//! node still receives the request, and a dropped future leaves nothing half done.

use std::fmt::Write as _;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{Either, select};
use leasehold_core::backend::{
    AcquireRequest, Attempt, BackendContext, BootTime, Claim, LeaseBackend, PendingWrites, ReleaseRequest,
    RenewAnswer, Renewal, WriteTicket,
};
use leasehold_core::{BackendError, Effect, ErrorKind, Inspection, LeaseName, Released, Token, deadline};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use crate::ballot::Ballot;
use crate::decide::{Countdown, is_in_epoch, majority};
use crate::identity::CheckedIds;
use crate::quarantine::Quarantine;
use crate::restart::Restarts;
use crate::{movable, view};

/// The grace period for the slower nodes is a multiple of the time that the majority took, which counts as at least
/// this.
pub(crate) const GRACE_MIN: Duration = Duration::from_millis(1);

/// The grace period while the outcome depends on the missing responses, so that a busy node is not taken for a dead
/// one.
pub(crate) const DECIDING_GRACE: Duration = Duration::from_millis(250);

pub(crate) const NAME: &str = "quorum";

/// Founding raises the nodes to this epoch. A node that has only missed a later raise has lost nothing, and votes.
pub(crate) const MEMBER_EPOCH: u64 = 1;

/// An error with [`Effect::None`]. Explain in a comment why no node can have changed.
pub(crate) fn refusal(kind: ErrorKind, op: &'static str, message: impl Into<String>) -> BackendError {
    BackendError::new(kind, Effect::None, NAME, op, message)
}

/// The stores that vote.
#[derive(Debug)]
pub(crate) struct Nodes {
    pub(crate) stores: Vec<Arc<dyn LeaseBackend>>,
    pub(crate) context: BackendContext,
    /// The largest of the nodes' margins.
    pub(crate) margin: Duration,
    pub(crate) quarantine: Quarantine,
    pub(crate) restarts: Restarts,
    pub(crate) checked_ids: CheckedIds,
    /// Lists each readmission and each write of fenced values to a node, beside the client's own writes.
    pub(crate) pending: Arc<PendingWrites>,
}

/// Receives responses in the order of their arrival, each with its node's index.
pub(crate) struct Inbox<T> {
    received: UnboundedReceiver<(usize, T)>,
    context: BackendContext,
}

impl<T> Inbox<T> {
    pub(crate) fn new(context: &BackendContext) -> (UnboundedSender<(usize, T)>, Self) {
        let (send, received) = unbounded_channel();
        (send, Inbox { received, context: context.clone() })
    }

    /// The next response, or `None` if `until` comes first or no call is in flight.
    pub(crate) async fn next_by(&mut self, until: BootTime) -> Option<(usize, T)> {
        if let Some(answer) = self.ready() {
            return Some(answer);
        }
        let next = std::pin::pin!(self.received.recv());
        match select(next, self.context.sleep_until(until)).await {
            Either::Left((answer, _)) => answer,
            Either::Right(_) => None,
        }
    }

    /// A response that has already arrived.
    pub(crate) fn ready(&mut self) -> Option<(usize, T)> {
        self.received.try_recv().ok()
    }
}

/// Each node's response to one broadcast, or `None` if it has not responded yet.
pub(crate) type Responses<T> = Vec<Option<Result<T, BackendError>>>;

impl Nodes {
    /// Lists a write that may outlast its caller. All clients may be short-lived, so their exit waits briefly for it.
    pub(crate) fn replica_write(&self, name: &LeaseName) -> WriteTicket {
        self.pending.add_replica(name, self.context.now())
    }

    /// Calls every node, and waits until a majority has succeeded. The others then have a grace period of
    /// `grace_factor` times as long as that took.
    pub(crate) async fn broadcast<T, F, A>(self: &Arc<Self>, grace_factor: u32, call: F) -> Responses<T>
    where
        T: Send + 'static,
        F: Fn(Arc<dyn LeaseBackend>) -> A + Send + Sync,
        A: Future<Output = Result<T, BackendError>> + Send + 'static,
    {
        self.broadcast_indexed(grace_factor, |nodes, node| call(Arc::clone(&nodes.stores[node]))).await
    }

    /// As [`Nodes::broadcast`], but `call` receives the node's index.
    pub(crate) async fn broadcast_indexed<T, F, A>(
        self: &Arc<Self>,
        grace_factor: u32,
        call: F,
    ) -> Responses<T>
    where
        T: Send + 'static,
        F: Fn(Arc<Self>, usize) -> A + Send + Sync,
        A: Future<Output = Result<T, BackendError>> + Send + 'static,
    {
        self.broadcast_until(grace_factor, call, |_| false).await
    }

    /// Inspects a name at every node. Waits for slow nodes if the holder's token depends on them.
    pub(crate) async fn inspect(self: &Arc<Self>, name: &LeaseName) -> Responses<Inspection> {
        let inspect = |nodes: Arc<Self>, node: usize| {
            let name = name.clone();
            async move {
                let seen = nodes.stores[node].inspect(&name).await?;
                // A node in quarantine would hide a holder that relies on its lost vote.
                nodes.check_voter(node, seen.token_floor.unwrap_or(Token::FIRST)).await?;
                Ok(seen)
            }
        };
        let is_ambiguous = |responses: &Responses<Inspection>| {
            let seen = || responses.iter().flatten().flatten();
            view::is_ambiguous(seen(), responses.len()) || seen().any(movable::shows_seal)
        };
        self.broadcast_until(1, inspect, is_ambiguous).await
    }

    /// As [`Nodes::broadcast_indexed`], but waits up to [`DECIDING_GRACE`] longer while the responses are ambiguous.
    pub(crate) async fn broadcast_until<T, F, A>(
        self: &Arc<Self>,
        grace_factor: u32,
        call: F,
        is_ambiguous: fn(&Responses<T>) -> bool,
    ) -> Responses<T>
    where
        T: Send + 'static,
        F: Fn(Arc<Self>, usize) -> A + Send + Sync,
        A: Future<Output = Result<T, BackendError>> + Send + 'static,
    {
        let (send, mut inbox) = Inbox::new(&self.context);
        for node in 0..self.stores.len() {
            let (send, response) = (send.clone(), call(Arc::clone(self), node));
            self.context.io().spawn(async move {
                // The receiver is gone if a majority was enough.
                let _ = send.send((node, response.await));
            });
        }
        drop(send);
        let mut responses: Responses<T> = self.stores.iter().map(|_| None).collect();
        let (began, mut until) = (self.context.now(), BootTime::MAX);
        let mut extension = Duration::ZERO;
        while let Some((node, answer)) = inbox.next_by(until + extension).await {
            responses[node] = Some(answer);
            extension = if is_ambiguous(&responses) { DECIDING_GRACE } else { Duration::ZERO };
            let answered = responses.iter().filter(|response| matches!(response, Some(Ok(_)))).count();
            if answered >= majority(responses.len()) && until == BootTime::MAX {
                let now = self.context.now();
                until = now + now.since(began).max(GRACE_MIN) * grace_factor;
            }
        }
        responses
    }

    /// The successful responses, or one error if they are no majority.
    pub(crate) fn require_majority<T>(
        &self,
        op: &'static str,
        name: Option<&LeaseName>,
        responses: Responses<T>,
    ) -> Result<Vec<T>, BackendError> {
        let nodes = responses.len();
        let (mut answers, mut errors) = (Vec::with_capacity(nodes), Vec::new());
        for (node, response) in responses.into_iter().enumerate() {
            match response {
                Some(Ok(answer)) => answers.push(answer),
                Some(Err(error)) => errors.push((node, error)),
                None => {}
            }
        }
        if answers.len() >= majority(nodes) {
            return Ok(answers);
        }
        let error = self.no_majority(op, name, &errors);
        Err(if answers.is_empty() { error } else { error.with_unknown_effect() })
    }

    /// As [`Nodes::require_majority`], for a call that changes nothing.
    pub(crate) fn require_read_majority<T>(
        &self,
        op: &'static str,
        responses: Responses<T>,
    ) -> Result<Vec<T>, BackendError> {
        // why: the nodes were only read.
        let unchanged = |e: BackendError| refusal(e.kind(), op, e.message());
        self.require_majority(op, None, responses).map_err(unchanged)
    }

    /// The error of a call that succeeded at no majority. It has no effect if none of the nodes' errors has one.
    pub(crate) fn no_majority(
        &self,
        op: &'static str,
        name: Option<&LeaseName>,
        errors: &[(usize, BackendError)],
    ) -> BackendError {
        let nodes = self.stores.len();
        let mut message = format!("no majority: {} of the {nodes} nodes are needed", majority(nodes));
        for (node, error) in errors {
            let _ = write!(message, "; node {}: {error}", node + 1);
        }
        let kinds = || errors.iter().map(|(_, error)| error.kind());
        let sealed = kinds().filter(|kind| *kind == ErrorKind::TokenRegression).count();
        // A migration relies on this kind: it says that no majority can grant the name any more.
        let kind = if movable::blocks_majority(sealed, nodes) {
            ErrorKind::TokenRegression
        } else {
            kinds().find(|kind| *kind != ErrorKind::TokenRegression).unwrap_or(ErrorKind::Unavailable)
        };
        let is_harmless =
            !errors.is_empty() && errors.iter().all(|(_, error)| error.effect() == Effect::None);
        let effect = if is_harmless { Effect::None } else { Effect::Unknown };
        let mut error = BackendError::new(kind, effect, NAME, op, message);
        if let Some(name) = name {
            error = error.with_name(name);
        }
        match errors.first() {
            Some((_, first)) => error.with_source(first.clone()),
            None => error,
        }
    }

    /// Fails if `token` shows that its node has lost its data, and with that its earlier votes.
    pub(crate) fn check_epoch(&self, token: Token) -> Result<(), BackendError> {
        if is_in_epoch(token, MEMBER_EPOCH) {
            return Ok(());
        }
        let message = format!(
            "this node is new or has lost its data, so it is in quarantine. It votes again {:?} (max_ttl) after that was noticed, if a majority of the nodes is intact",
            self.quarantine.max_ttl
        );
        // why: the caller releases the vote.
        Err(refusal(ErrorKind::Unavailable, "vote", message))
    }

    /// Fails if the node is in quarantine or belongs to another quorum. `shown` is a token or floor from its response.
    pub(crate) async fn check_voter(self: &Arc<Self>, node: usize, shown: Token) -> Result<(), BackendError> {
        self.check_epoch(shown).inspect_err(|_| self.spawn_readmission(node))?;
        self.check_not_restarted(node).await?;
        self.check_quorum_id(node).await
    }

    /// Requests one node's vote, in a task. A vote that arrives after the ballot was closed is released. A vote is late
    /// if it arrives after both the holder's deadline and `in_time`. Returns the TTL that the vote has at least.
    pub(crate) fn request_vote<T: Send + 'static>(
        self: &Arc<Self>,
        node: usize,
        request: &AcquireRequest,
        ballot: &Arc<Ballot>,
        in_time: BootTime,
        wrap: impl FnOnce(Result<Attempt, BackendError>) -> T + Send + 'static,
        send: UnboundedSender<(usize, T)>,
    ) -> Duration {
        let (nodes, ballot, mut request) = (Arc::clone(self), Arc::clone(ballot), request.clone());
        let ttl = request.store_ttl;
        request.unaided = true;
        ballot.begin_call();
        let ttl_min = ballot.begin_ttl_call(node, ttl, self.context.now());
        self.context.io().spawn(async move {
            let mut answer = nodes.stores[node].acquire(&request).await;
            let now = nodes.context.now();
            ballot.end_ttl_call(node, ttl, is_definite(&answer), now);
            let refused = match &answer {
                Ok(Attempt::Granted(grant)) => nodes.check_voter(node, grant.token).await.err(),
                _ => None,
            };
            let may_have_vote = !holds_no_vote(&answer) && refused.is_none();
            if let Some(refused) = refused {
                nodes.release_invalid_vote(node, &request.name, &ballot).await;
                answer = Err(refused);
            }
            if may_have_vote && (answer.is_err() || now >= ballot.valid_until().max(in_time)) {
                ballot.mark_late_vote();
            }
            // Read before responding: a later close releases this vote itself, and may ask the node to keep the name.
            let is_closed = ballot.is_closed();
            // The receiver is gone if a majority was enough.
            let _ = send.send((node, wrap(answer)));
            if may_have_vote && is_closed {
                nodes.release_unused_vote(node, &request.name, &ballot).await;
            }
            ballot.end_call();
        });
        ttl_min
    }

    /// Renews at one node. A restarted one may have brought back a lease that had ended.
    pub(crate) async fn renew_on(
        self: &Arc<Self>,
        node: usize,
        batch: &[Renewal],
    ) -> Vec<Result<RenewAnswer, BackendError>> {
        let mut answers = self.stores[node].renew(batch).await;
        let is_renewed = |answer: &Result<_, _>| matches!(answer, Ok(RenewAnswer::Renewed { .. }));
        if answers.iter().any(is_renewed)
            && let Err(refused) = self.check_not_restarted(node).await
        {
            let refused = refused.with_unknown_effect();
            answers
                .iter_mut()
                .filter(|answer| is_renewed(answer))
                .for_each(|answer| *answer = Err(refused.clone()));
        }
        answers
    }

    /// Renews at one node in a task, which passes the response to `then`.
    pub(crate) fn spawn_renewal<F: Future<Output = ()> + Send + 'static>(
        self: &Arc<Self>,
        node: usize,
        renewal: Renewal,
        ballot: &Arc<Ballot>,
        then: impl FnOnce(Result<RenewAnswer, BackendError>) -> F + Send + 'static,
    ) {
        let (nodes, ballot, ttl) = (Arc::clone(self), Arc::clone(ballot), renewal.store_ttl);
        ballot.begin_call();
        ballot.begin_ttl_call(node, ttl, self.context.now());
        self.context.io().spawn(async move {
            let answer = nodes.renew_on(node, &[renewal]).await.pop();
            ballot.end_ttl_call(node, ttl, answer.as_ref().is_some_and(is_definite), nodes.context.now());
            if let Some(answer) = answer {
                then(answer).await;
            }
            ballot.end_call();
        });
    }

    /// The holder's deadline if a majority keeps the name for `ttl` from `anchor`.
    pub(crate) fn valid_until(&self, (anchor, ttl): Countdown) -> BootTime {
        deadline::valid_until(anchor, ttl, ttl, self.margin)
    }

    /// Releases the ballot's vote at one node, unless the holder may still rely on it for an earlier grant. It then
    /// expires.
    async fn release_unused_vote(&self, node: usize, name: &LeaseName, ballot: &Ballot) {
        if self.context.now() < ballot.valid_until() {
            ballot.mark_in_doubt();
        } else {
            self.release_vote(node, name, ballot).await;
        }
    }

    /// Releases a vote that must not count. Renewals skip the node until the release is confirmed.
    pub(crate) async fn release_invalid_vote(&self, node: usize, name: &LeaseName, ballot: &Ballot) {
        ballot.exclude(node);
        if self.release_vote(node, name, ballot).await {
            ballot.include(node);
        }
    }

    async fn release_vote(&self, node: usize, name: &LeaseName, ballot: &Ballot) -> bool {
        let claim = Claim::new(name.clone(), ballot.owner, None);
        let released = self.stores[node].release(&ReleaseRequest::new(claim, self.context.now())).await;
        if released.is_err() {
            ballot.mark_in_doubt();
        }
        released.is_ok()
    }

    /// Closes a failed ballot and releases its votes, skipping the nodes that are known to have none. Does not wait.
    pub(crate) fn abort_ballot(
        self: &Arc<Self>,
        name: &LeaseName,
        ballot: &Arc<Ballot>,
        has_no_vote: impl Fn(usize) -> bool,
    ) {
        ballot.close();
        for node in (0..self.stores.len()).filter(|node| !has_no_vote(*node)) {
            let (nodes, ballot, name) = (Arc::clone(self), Arc::clone(ballot), name.clone());
            ballot.begin_call();
            self.context.io().spawn(async move {
                nodes.release_unused_vote(node, &name, &ballot).await;
                ballot.end_call();
            });
        }
    }

    /// Releases the votes of a ballot that its holder has closed, and waits for a majority.
    pub(crate) async fn release(
        self: &Arc<Self>,
        request: &ReleaseRequest,
        ballot: &Arc<Ballot>,
    ) -> Result<Vec<Released>, BackendError> {
        let mut release = request.clone();
        release.claim.owner = ballot.owner;
        let release = Arc::new(release);
        let release_at = |nodes: Arc<Self>, node: usize| {
            let (release, ballot) = (Arc::clone(&release), Arc::clone(ballot));
            ballot.begin_call();
            async move {
                let released = nodes.stores[node].release(&release).await;
                if released.is_err() {
                    ballot.mark_in_doubt();
                }
                ballot.end_call();
                released
            }
        };
        let responses = self.broadcast_until(1, release_at, view::is_release_undecided);
        self.require_majority("release", Some(&request.claim.name), responses.await)
    }
}

/// Whether the call's outcome is known, so that it cannot reach the node later.
pub(crate) fn is_definite<T>(answer: &Result<T, BackendError>) -> bool {
    answer.as_ref().err().is_none_or(|error| error.effect() == Effect::None)
}

/// Whether the node certainly holds no vote for the requesting owner.
pub(crate) fn holds_no_vote(answer: &Result<Attempt, BackendError>) -> bool {
    match answer {
        Ok(Attempt::Granted(_)) => false,
        Ok(Attempt::Held(_)) => true,
        Err(error) => error.effect() == Effect::None,
    }
}
