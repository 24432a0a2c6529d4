//! A quorum as one store.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use leasehold_core::backend::{
    AcquireRequest, Attempt, BackendContext, Declared, Expiry, Facets, Finding, LeaseBackend, PollWaiter,
    Profile, ReleaseRequest, RenewAnswer, Renewal, TokenSource, TtlChange, Waiter, async_trait,
};
use leasehold_core::{BackendError, ErrorKind, Inspection, LeaseName, Released};

use crate::ballot::Candidates;
use crate::nodes::{NAME, Nodes, refusal};
use crate::quarantine::Quarantine;
use crate::{events, identity, join, movable, view};

/// A backend that holds each lease on a majority of independent stores, and tolerates the failure of any
/// minority.
///
/// See the [crate documentation](crate) for the protocol and its requirements.
///
/// # Contract
/// * A name is held while a majority of the nodes holds it. No call waits for a node that the majority does not need.
/// * Tokens increase from grant to grant, whichever nodes have granted them.
/// * An owner that acquires again may get a larger token, if it uses another client or nodes have failed since.
/// * A node that may have lost data does not vote until `max_ttl` has passed.
/// * The fenced values of one name have at most 1 MiB together.
/// * Permits and shared leases are not supported.
#[derive(Debug)]
pub struct QuorumBackend {
    pub(crate) nodes: Arc<Nodes>,
    pub(crate) found_at_connect: Vec<Finding>,
    pub(crate) is_pinned: bool,
    candidates: Candidates,
    profile: Profile,
    is_closed: AtomicBool,
}

/// The smallest quorum that survives the loss of a node.
const NODES_MIN: usize = 3;

impl QuorumBackend {
    /// The default maximum TTL, including the lock delay.
    pub const MAX_TTL: Duration = Duration::from_secs(600);

    /// Joins the quorum of `stores`, or initialises it if they are all empty. Initialisation needs every
    /// node; after that, a majority is enough. Prefer [`QuorumBackend::connect_pinned`] once the quorum
    /// exists.
    ///
    /// `max_ttl` bounds every lease, lock delay included, and is the length of a node's quarantine. The
    /// client that initialises the quorum fixes this value and the number of nodes for all clients.
    ///
    /// # Errors
    /// With no effect on any lease:
    /// * `ConfigInvalid` for fewer than three nodes, for two that are one store or belong to different
    ///   quorums, for a number of nodes or a `max_ttl` that differs from the quorum's, for a `max_ttl` above
    ///   a fifth of a node's longest TTL, and when initialising on a node with held names;
    /// * `Unsupported` for a store with native tokens or session-based expiry;
    /// * `Unavailable`, or the nodes' own kind, when no majority responds or a majority is in quarantine.
    ///
    /// # Cancel safety
    /// If the future is dropped, a quorum may have been initialised. No lease is affected.
    pub async fn connect(
        stores: Vec<Arc<dyn LeaseBackend>>,
        max_ttl: Duration,
        context: BackendContext,
    ) -> Result<Self, BackendError> {
        Self::join(stores, None, max_ttl, context).await
    }

    /// Joins the quorum that has this [`id`](QuorumBackend::id). Never initialises one, so neither wrong
    /// addresses nor emptied nodes can create a second quorum next to the first.
    ///
    /// # Errors
    /// As [`QuorumBackend::connect`]; `ConfigInvalid` for a malformed `id` and for nodes of another quorum; `Unavailable` if all
    /// nodes are empty.
    ///
    /// # Cancel safety
    /// If the future is dropped, no lease is touched.
    pub async fn connect_pinned(
        stores: Vec<Arc<dyn LeaseBackend>>,
        id: &str,
        max_ttl: Duration,
        context: BackendContext,
    ) -> Result<Self, BackendError> {
        if id.len() != identity::PIN_DIGITS || !id.bytes().all(|digit| digit.is_ascii_hexdigit()) {
            let message = format!(
                "the ID of a quorum has {} hexadecimal digits: copy the URL that `leasehold init` prints",
                identity::PIN_DIGITS
            );
            return Err(join::error(ErrorKind::ConfigInvalid, message));
        }
        Self::join(stores, Some(&id.to_ascii_lowercase()), max_ttl, context).await
    }

    /// The quorum's ID for [`QuorumBackend::connect_pinned`]. A quorum that has none receives one.
    ///
    /// # Errors
    /// `Unavailable`, or the nodes' own kind, when no majority responds; `Unsupported` if the nodes keep no fenced values.
    ///
    /// # Cancel safety
    /// If the future is dropped, some nodes may have received the ID.
    pub async fn id(&self) -> Result<String, BackendError> {
        const OP: &str = "id";
        self.refuse_closed(OP)?;
        let nodes = &self.nodes;
        if !nodes.keeps_values() {
            let message = "these nodes keep no fenced values, in which a quorum's ID is stored";
            // why: nothing was sent.
            return Err(refusal(ErrorKind::Unsupported, OP, message));
        }
        let read = |nodes: Arc<Nodes>, node: usize| async move { identity::read(&*nodes.stores[node]).await };
        let ids = nodes.require_read_majority(OP, nodes.broadcast_until(1, read, |_| true).await)?;
        let new = || identity::new_id(&identity::terms(nodes.stores.len(), nodes.quarantine.max_ttl));
        let id = identity::commonest(&ids).cloned().unwrap_or_else(new);
        let responses = nodes.broadcast(1, |store| {
            let id = id.clone();
            async move { identity::write(&*store, &id).await }
        });
        nodes.require_majority(OP, None, responses.await)?;
        Ok(identity::pin(&id).to_owned())
    }

    async fn join(
        stores: Vec<Arc<dyn LeaseBackend>>,
        pin: Option<&str>,
        max_ttl: Duration,
        context: BackendContext,
    ) -> Result<Self, BackendError> {
        let profile = profile(&stores, max_ttl)?;
        if stores.len().is_multiple_of(2) {
            events::even_quorum(NAME, stores.len());
        }
        let (nodes, found_at_connect) = join::join(stores, pin, context, &profile, max_ttl).await?;
        Ok(QuorumBackend {
            nodes,
            found_at_connect,
            is_pinned: pin.is_some(),
            candidates: Candidates::default(),
            profile,
            is_closed: AtomicBool::new(false),
        })
    }

    pub(crate) fn refuse_closed(&self, op: &'static str) -> Result<(), BackendError> {
        if !self.is_closed.load(Ordering::Acquire) {
            return Ok(());
        }
        // why: nothing was sent.
        Err(refusal(ErrorKind::Closed, op, "the quorum was closed"))
    }

    pub(crate) fn refuse_keep_for(
        &self,
        op: &'static str,
        keep_for: Duration,
        name: &LeaseName,
    ) -> Result<(), BackendError> {
        if keep_for.is_zero() || self.profile.keep_for == Declared::Yes {
            return Ok(());
        }
        let message = "not every node keeps a name taken after its release; nothing was released. Release it at once, or let it expire";
        // why: nothing was sent.
        Err(refusal(ErrorKind::Unsupported, op, message).with_name(name))
    }
}

/// The quorum's profile: the guarantees that all of its nodes share.
fn profile(stores: &[Arc<dyn LeaseBackend>], max_ttl: Duration) -> Result<Profile, BackendError> {
    if stores.len() < NODES_MIN {
        let message = format!(
            "a quorum has at least {NODES_MIN} nodes and this one {}: fewer survive no loss. Use one store, or name more",
            stores.len()
        );
        return Err(join::error(ErrorKind::ConfigInvalid, message));
    }
    for (node, store) in (1..).zip(stores) {
        let Profile { name, token, expiry, .. } = store.profile();
        if *token != TokenSource::Value || *expiry != Expiry::Ttl {
            let message = format!(
                "node {node} ({name}) cannot vote: it numbers its grants itself, or keeps them by a session. Use it alone, which is safer than a quorum, or choose nodes such as Redis or Postgres"
            );
            return Err(join::error(ErrorKind::Unsupported, message));
        }
        if !store.profile().expiry_lag.is_zero() {
            let message = format!(
                "node {node} ({name}) cannot vote: its clients decide when a grant expires. Use it alone, or choose nodes such as Redis or Postgres"
            );
            return Err(join::error(ErrorKind::Unsupported, message));
        }
        if stores.iter().take(node - 1).any(|other| Arc::ptr_eq(other, store)) {
            return Err(join::error(
                ErrorKind::ConfigInvalid,
                format!("node {node} is named twice: it would vote twice"),
            ));
        }
    }
    let profiles = || stores.iter().map(|store| store.profile());
    let longest = |of: fn(&Profile) -> Duration| profiles().map(of).max().unwrap_or_default();
    let all = |is: fn(&Profile) -> bool| profiles().all(is);
    let ttl_max = profiles().map(|p| p.ttl_max).min().unwrap_or_default();
    let (ttl_min, margin) = (longest(|p| p.ttl_min), longest(|p| p.margin));
    if max_ttl < ttl_min || Quarantine::record_ttl_min(max_ttl, margin) > ttl_max {
        let message = format!(
            "max_ttl, the longest ttl of a quorum, cannot be {max_ttl:?} on these nodes: choose one between {ttl_min:?} and {:?}",
            ttl_max / 5
        );
        return Err(join::error(ErrorKind::ConfigInvalid, message));
    }
    let mut profile = Profile::new(NAME)
        .with_ttl_range(ttl_min, max_ttl, longest(|p| p.ttl_granularity))
        .with_margin(margin)
        .with_batch_max(profiles().map(|p| p.batch_max).min().unwrap_or(1))
        .with_keep_for(if all(|p| p.keep_for == Declared::Yes) { Declared::Yes } else { Declared::No });
    if let Some(durability) = profiles().map(|p| p.durability).min() {
        profile = profile.with_durability(durability);
    }
    if !all(|p| p.ttl_change == TtlChange::InPlace) {
        profile.ttl_change = TtlChange::Refused;
    }
    Ok(profile)
}

/// Short enough that a waiter polls while a holder that has released, and wants the name again, still yields.
const PAUSE_MAX: Duration = Duration::from_millis(80);

#[async_trait]
impl LeaseBackend for QuorumBackend {
    fn profile(&self) -> &Profile {
        &self.profile
    }

    async fn acquire(&self, request: &AcquireRequest) -> Result<Attempt, BackendError> {
        self.profile.refuse(request)?;
        self.refuse_closed("acquire")?;
        let candidate =
            self.candidates.begin_attempt(request.owner, &request.holder_info, self.nodes.context.now());
        let attempt = self.nodes.elect(request, &candidate).await?;
        if let Attempt::Granted(grant) = &attempt {
            self.candidates.record_grant(request.owner, &candidate.ballot, grant.token);
        }
        Ok(attempt)
    }

    async fn renew(&self, renewals: &[Renewal]) -> Vec<Result<RenewAnswer, BackendError>> {
        if let Err(closed) = self.refuse_closed("renew") {
            return renewals.iter().map(|_| Err(closed.clone())).collect();
        }
        self.nodes.renew(&self.candidates, renewals).await
    }

    async fn release(&self, request: &ReleaseRequest) -> Result<Released, BackendError> {
        self.refuse_closed("release")?;
        self.refuse_keep_for("release", request.keep_for, &request.claim.name)?;
        let (candidate, was_open) =
            self.candidates.begin_release(request.claim.owner, self.nodes.context.now());
        let answers = self.nodes.release(request, &candidate.ballot).await?;
        let had_grant = was_open && candidate.token.is_some();
        Ok(view::released(answers, had_grant, self.nodes.stores.len()))
    }

    async fn inspect(&self, name: &LeaseName) -> Result<Inspection, BackendError> {
        self.refuse_closed("inspect")?;
        let seen = self.nodes.require_majority("inspect", Some(name), self.nodes.inspect(name).await)?;
        self.nodes.refuse_unclear_seal("inspect", seen.iter().map(movable::shows_seal))?;
        Ok(view::inspection(name, seen, self.nodes.stores.len()))
    }

    async fn waiter(&self, request: &AcquireRequest) -> Result<Box<dyn Waiter>, BackendError> {
        self.profile.refuse(request)?;
        self.refuse_closed("waiter")?;
        Ok(Box::new(PollWaiter::at_most(PAUSE_MAX, self.nodes.context.clone())))
    }

    fn facets(&self) -> Facets<'_> {
        let keeps_values = self.nodes.keeps_values();
        let mut facets = Facets::default();
        facets.admin = Some(self);
        facets.sweep = Some(self);
        facets.last_grants = Some(self);
        facets.examine = Some(self);
        facets.fenced = keeps_values.then_some(self as _);
        facets.movable = keeps_values.then_some(self as _);
        facets.audit = self.nodes.keeps_audit_log().then_some(self as _);
        facets.concurrent_calls =
            self.nodes.stores.iter().map(|it| it.facets().concurrent_calls).min().flatten();
        facets.pending = Some(&self.nodes.pending);
        facets
    }

    async fn close(&self) {
        self.is_closed.store(true, Ordering::Release);
        self.nodes.pending.await_replicas(&self.nodes.context).await;
        join_all(self.nodes.stores.iter().map(|store| store.close())).await;
    }
}
