//! The nodes, and calls to all of them at once.
//!
//! Each call is a task of its own on the I/O runtime: the caller goes on as soon as a majority has answered, a slow node
//! is told all the same, and a dropped future leaves nothing half done.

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
use crate::decide::{Countdown, majority, remembers};
use crate::identity::CheckedIds;
use crate::quarantine::Quarantine;
use crate::restart::Restarts;
use crate::{movable, view};

/// Where it is worth to know what all say, those who are late are awaited so long after a majority, or as long as that
/// took.
pub(crate) const STRAGGLERS: Duration = Duration::from_millis(1);

/// Nodes that alone can decide a question are awaited at least so long: a busy node is not taken for a dead one.
pub(crate) const DECIDING_AWAITED: Duration = Duration::from_millis(250);

pub(crate) const NAME: &str = "quorum";

/// The epoch into which founding raises the nodes. A node that has only missed a later raise has lost nothing, and votes.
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
    /// Of the store that is least exact.
    pub(crate) margin: Duration,
    pub(crate) quarantine: Quarantine,
    pub(crate) restarts: Restarts,
    pub(crate) checked_ids: CheckedIds,
    /// Lists each readmission and each write of fenced values to a node, beside the client's own writes.
    pub(crate) pending: Arc<PendingWrites>,
}

/// Answers in the order in which they come, with the node's place.
pub(crate) struct Answers<T> {
    received: UnboundedReceiver<(usize, T)>,
    context: BackendContext,
}

impl<T> Answers<T> {
    pub(crate) fn new(context: &BackendContext) -> (UnboundedSender<(usize, T)>, Self) {
        let (send, received) = unbounded_channel();
        (send, Answers { received, context: context.clone() })
    }

    /// The next answer; none when `until` comes first, or nobody is left to answer.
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

    /// What has come already.
    pub(crate) fn ready(&mut self) -> Option<(usize, T)> {
        self.received.try_recv().ok()
    }
}

/// What all nodes have said to one question; none where one has not answered yet.
pub(crate) type Said<T> = Vec<Option<Result<T, BackendError>>>;

impl Nodes {
    /// Lists a write that may outlast its caller. All clients may be short-lived, so their exit gives it a moment.
    pub(crate) fn replica_write(&self, name: &LeaseName) -> WriteTicket {
        self.pending.add_replica(name, self.context.now())
    }

    /// Asks every node, and waits for a majority of answers that are no errors; then for the others, as long as
    /// `stragglers` of the time until then.
    pub(crate) async fn ask_all<T, F, A>(self: &Arc<Self>, stragglers: u32, call: F) -> Said<T>
    where
        T: Send + 'static,
        F: Fn(Arc<dyn LeaseBackend>) -> A + Send + Sync,
        A: Future<Output = Result<T, BackendError>> + Send + 'static,
    {
        self.ask_each(stragglers, |nodes, node| call(Arc::clone(&nodes.stores[node]))).await
    }

    /// As [`Nodes::ask_all`], with each node's place.
    pub(crate) async fn ask_each<T, F, A>(self: &Arc<Self>, stragglers: u32, call: F) -> Said<T>
    where
        T: Send + 'static,
        F: Fn(Arc<Self>, usize) -> A + Send + Sync,
        A: Future<Output = Result<T, BackendError>> + Send + 'static,
    {
        self.ask_until(stragglers, call, |_| false).await
    }

    /// What the nodes have of a name. Slow ones are awaited where the holder's token depends on them.
    pub(crate) async fn inspect(self: &Arc<Self>, name: &LeaseName) -> Said<Inspection> {
        let inspect = |nodes: Arc<Self>, node: usize| {
            let name = name.clone();
            async move {
                let seen = nodes.stores[node].inspect(&name).await?;
                // A node in quarantine would hide a holder that relies on its lost vote.
                nodes.refuse_outsider(node, seen.token_floor.unwrap_or(Token::FIRST)).await?;
                Ok(seen)
            }
        };
        let is_ambiguous = |said: &Said<Inspection>| {
            let seen = || said.iter().flatten().flatten();
            view::is_ambiguous(seen(), said.len()) || seen().any(movable::shows_seal)
        };
        self.ask_until(1, inspect, is_ambiguous).await
    }

    /// As [`Nodes::ask_each`], and up to [`DECIDING_AWAITED`] longer while the answers are ambiguous.
    pub(crate) async fn ask_until<T, F, A>(
        self: &Arc<Self>,
        stragglers: u32,
        call: F,
        is_ambiguous: fn(&Said<T>) -> bool,
    ) -> Said<T>
    where
        T: Send + 'static,
        F: Fn(Arc<Self>, usize) -> A + Send + Sync,
        A: Future<Output = Result<T, BackendError>> + Send + 'static,
    {
        let (send, mut answers) = Answers::new(&self.context);
        for node in 0..self.stores.len() {
            let (send, asked) = (send.clone(), call(Arc::clone(self), node));
            self.context.io().spawn(async move {
                // Nobody listens any more when a majority was enough.
                let _ = send.send((node, asked.await));
            });
        }
        drop(send);
        let mut said: Said<T> = self.stores.iter().map(|_| None).collect();
        let (began, mut until) = (self.context.now(), BootTime::MAX);
        let mut longer = Duration::ZERO;
        while let Some((node, answer)) = answers.next_by(until + longer).await {
            said[node] = Some(answer);
            longer = if is_ambiguous(&said) { DECIDING_AWAITED } else { Duration::ZERO };
            let answered = said.iter().filter(|said| matches!(said, Some(Ok(_)))).count();
            if answered >= majority(said.len()) && until == BootTime::MAX {
                let now = self.context.now();
                until = now + now.since(began).max(STRAGGLERS) * stragglers;
            }
        }
        said
    }

    /// The answers, or one error when a majority has none.
    pub(crate) fn of_majority<T>(
        &self,
        op: &'static str,
        name: Option<&LeaseName>,
        said: Said<T>,
    ) -> Result<Vec<T>, BackendError> {
        let nodes = said.len();
        let (mut answers, mut errors) = (Vec::with_capacity(nodes), Vec::new());
        for (node, said) in said.into_iter().enumerate() {
            match said {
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

    /// As [`Nodes::of_majority`], for a call that changes nothing.
    pub(crate) fn of_readers<T>(&self, op: &'static str, said: Said<T>) -> Result<Vec<T>, BackendError> {
        // why: the nodes were only read.
        let unchanged = |e: BackendError| refusal(e.kind(), op, e.message());
        self.of_majority(op, None, said).map_err(unchanged)
    }

    /// The error of a call that fewer nodes than a majority have answered. It has no effect if none of theirs has.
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

    /// Refuses the grant of a node that has lost its data: it has forgotten who holds what.
    pub(crate) fn refuse_forgetful(&self, token: Token) -> Result<(), BackendError> {
        if remembers(token, MEMBER_EPOCH) {
            return Ok(());
        }
        let message = format!(
            "this node is new or has lost its data, so it is in quarantine. It votes again {:?} (max_ttl) after that was noticed, if a majority of the nodes is intact",
            self.quarantine.max_ttl
        );
        // why: whoever is refused gives the grant back.
        Err(refusal(ErrorKind::Unavailable, "vote", message))
    }

    /// Refuses the response of a node in quarantine or of another quorum, given a token or floor in that response.
    pub(crate) async fn refuse_outsider(
        self: &Arc<Self>,
        node: usize,
        shown: Token,
    ) -> Result<(), BackendError> {
        self.refuse_forgetful(shown).inspect_err(|_| self.look_after(node))?;
        self.refuse_restarted(node).await?;
        self.refuse_stranger(node).await
    }

    /// Asks one node for the name, in a task. What it grants once the ballot is over is given back. A grant is late when
    /// neither the holder believes any more nor `in_time` is ahead. How long the node keeps the name at least if it grants it.
    pub(crate) fn ask_for<T: Send + 'static>(
        self: &Arc<Self>,
        node: usize,
        request: &AcquireRequest,
        ballot: &Arc<Ballot>,
        in_time: BootTime,
        tell: impl FnOnce(Result<Attempt, BackendError>) -> T + Send + 'static,
        send: UnboundedSender<(usize, T)>,
    ) -> Duration {
        let (nodes, ballot, mut request) = (Arc::clone(self), Arc::clone(ballot), request.clone());
        let ttl = request.store_ttl;
        request.unaided = true;
        ballot.sent();
        let kept_for = ballot.count(node, ttl, self.context.now());
        self.context.io().spawn(async move {
            let mut answer = nodes.stores[node].acquire(&request).await;
            let now = nodes.context.now();
            ballot.counted(node, ttl, is_clear(&answer), now);
            let refused = match &answer {
                Ok(Attempt::Granted(grant)) => nodes.refuse_outsider(node, grant.token).await.err(),
                _ => None,
            };
            let is_mine = !is_free(&answer) && refused.is_none();
            if let Some(refused) = refused {
                nodes.dismiss(node, &request.name, &ballot).await;
                answer = Err(refused);
            }
            if is_mine && (answer.is_err() || now >= ballot.until().max(in_time)) {
                ballot.taken_late();
            }
            // Whoever ends the ballot later tells this node too, and may want the name to be kept there.
            let is_over = ballot.is_over();
            // Nobody listens any more when a majority was enough.
            let _ = send.send((node, tell(answer)));
            if is_mine && is_over {
                nodes.give_back(node, &request.name, &ballot).await;
            }
            ballot.answered();
        });
        kept_for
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
            && let Err(refused) = self.refuse_restarted(node).await
        {
            let refused = refused.with_unknown_effect();
            answers
                .iter_mut()
                .filter(|answer| is_renewed(answer))
                .for_each(|answer| *answer = Err(refused.clone()));
        }
        answers
    }

    /// Renews at one node, in a task that `then` goes on with.
    pub(crate) fn renew_at<F: Future<Output = ()> + Send + 'static>(
        self: &Arc<Self>,
        node: usize,
        renewal: Renewal,
        ballot: &Arc<Ballot>,
        then: impl FnOnce(Result<RenewAnswer, BackendError>) -> F + Send + 'static,
    ) {
        let (nodes, ballot, ttl) = (Arc::clone(self), Arc::clone(ballot), renewal.store_ttl);
        ballot.sent();
        ballot.count(node, ttl, self.context.now());
        self.context.io().spawn(async move {
            let answer = nodes.renew_on(node, &[renewal]).await.pop();
            ballot.counted(node, ttl, answer.as_ref().is_some_and(is_clear), nodes.context.now());
            if let Some(answer) = answer {
                then(answer).await;
            }
            ballot.answered();
        });
    }

    /// The deadline of a holder that a majority keeps the name for, counted from `anchor`, for `ttl`.
    pub(crate) fn until(&self, (anchor, ttl): Countdown) -> BootTime {
        deadline::valid_until(anchor, ttl, ttl, self.margin)
    }

    /// Ends whatever the ballot has at one node, unless its holder may still believe in an earlier grant: that runs out by
    /// itself.
    async fn give_back(&self, node: usize, name: &LeaseName, ballot: &Ballot) {
        if self.context.now() < ballot.until() {
            ballot.unclear();
        } else {
            self.release_at(node, name, ballot).await;
        }
    }

    /// Gives back what must not count. Renewals pass the node by until that is done.
    pub(crate) async fn dismiss(&self, node: usize, name: &LeaseName, ballot: &Ballot) {
        ballot.dismiss(node);
        if self.release_at(node, name, ballot).await {
            ballot.gone(node);
        }
    }

    async fn release_at(&self, node: usize, name: &LeaseName, ballot: &Ballot) -> bool {
        let claim = Claim::new(name.clone(), ballot.owner, None);
        let released = self.stores[node].release(&ReleaseRequest::new(claim, self.context.now())).await;
        if released.is_err() {
            ballot.unclear();
        }
        released.is_ok()
    }

    /// Ends a ballot that has failed, at every node but those that have nothing of it. Does not wait.
    pub(crate) fn take_back(
        self: &Arc<Self>,
        name: &LeaseName,
        ballot: &Arc<Ballot>,
        has_nothing: impl Fn(usize) -> bool,
    ) {
        ballot.end();
        for node in (0..self.stores.len()).filter(|node| !has_nothing(*node)) {
            let (nodes, ballot, name) = (Arc::clone(self), Arc::clone(ballot), name.clone());
            ballot.sent();
            self.context.io().spawn(async move {
                nodes.give_back(node, &name, &ballot).await;
                ballot.answered();
            });
        }
    }

    /// Ends a ballot that its holder has left at every node, and waits for a majority.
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
            ballot.sent();
            async move {
                let released = nodes.stores[node].release(&release).await;
                if released.is_err() {
                    ballot.unclear();
                }
                ballot.answered();
                released
            }
        };
        let said = self.ask_until(1, release_at, view::is_release_undecided);
        self.of_majority("release", Some(&request.claim.name), said.await)
    }
}

/// Whether the call can reach the node no more.
pub(crate) fn is_clear<T>(answer: &Result<T, BackendError>) -> bool {
    answer.as_ref().err().is_none_or(|error| error.effect() == Effect::None)
}

/// Whether the node provably has nothing of the owner who asked.
pub(crate) fn is_free(answer: &Result<Attempt, BackendError>) -> bool {
    match answer {
        Ok(Attempt::Granted(_)) => false,
        Ok(Attempt::Held(_)) => true,
        Err(error) => error.effect() == Effect::None,
    }
}
