//! Administrative operations: sent to every node, and successful once a majority has applied them.
//!
//! * A **list** merges the nodes' pages, up to the first name after which one of them has more.
//! * A **forced release** compares the holder's token as a majority shows it, and then releases each of its votes by the token
//!   that the vote's node issued.
//! * **Floors** are raised for all names at once, and only at members ([`Nodes::raise_at`]).

use std::sync::Arc;
use std::time::Duration;

use leasehold_core::backend::{
    Backoff, ForceRelease, LeaseAdmin, LeaseBackend, Page, Sweep, SweepPage, SweepRequest, SweepScope,
    async_trait, remove_free_names,
};
use leasehold_core::{BackendError, Effect, ErrorKind, Inspection, LeaseName, Released, Token};

use crate::backend::QuorumBackend;
use crate::decide::majority;
use crate::fenced::floor_of;
use crate::nodes::{GRACE_MIN, NAME, Nodes, refusal};
use crate::quarantine::LONG_GRACE_FACTOR;
use crate::view;

/// How often a forced release tries while the holder is acquiring, releasing or changing its token.
const FORCE_TRIES_MAX: u32 = 8;
const FORCE_PAUSES: Backoff = Backoff::new(GRACE_MIN, Duration::MAX);

fn admin<'a>(store: &'a dyn LeaseBackend, op: &'static str) -> Result<&'a dyn LeaseAdmin, BackendError> {
    store.facets().admin.ok_or_else(|| {
        let message = format!("nodes on {} have no admin operations", store.profile().name);
        // why: nothing was sent.
        refusal(ErrorKind::Unsupported, op, message)
    })
}

#[async_trait]
impl Sweep for QuorumBackend {
    async fn remove_free_names(&self, request: &SweepRequest) -> Result<SweepPage<u64>, BackendError> {
        self.refuse_closed("collect")?;
        let parts: Vec<_> = self.nodes.stores.iter().map(|store| &**store).collect();
        let mut request = request.clone();
        request.is_node = true;
        remove_free_names(&parts, &request).await
    }

    fn scope(&self) -> SweepScope {
        SweepScope::Composite
    }
}

#[async_trait]
impl LeaseAdmin for QuorumBackend {
    async fn list(&self, prefix: &str, page: &Page) -> Result<Vec<Inspection>, BackendError> {
        self.refuse_closed("list")?;
        let (mut found, mut next) = (Vec::new(), page.clone());
        next.limit = page.limit.min(Page::LIMIT_MAX);
        // Only the last page may be short, so names that no majority holds are replaced by further ones.
        while found.len() < next.limit {
            let (piece, end) = self.nodes.list(prefix, &next).await?;
            found.extend(piece);
            if end.is_none() {
                break;
            }
            next.after = end;
        }
        found.truncate(next.limit);
        Ok(found)
    }

    /// A kept name, which has no holder, stays unavailable.
    async fn force_release(&self, request: &ForceRelease) -> Result<Released, BackendError> {
        const OP: &str = "force_release";
        self.refuse_closed(OP)?;
        self.refuse_keep_for(OP, request.keep_for, &request.name)?;
        // why: as long as no node was asked to release anything.
        let mut effect = Effect::None;
        for tries in 0..FORCE_TRIES_MAX {
            match self.nodes.force_release(request).await? {
                Forced::Done(released) => return Ok(released),
                Forced::Ambiguous => {}
                Forced::Partial => effect = Effect::Unknown,
            }
            self.nodes.context.sleep(FORCE_PAUSES.after(tries)).await;
        }
        let message =
            "the nodes disagree on the holder, because the lease is being acquired or released: retry";
        Err(BackendError::new(ErrorKind::Unavailable, effect, NAME, OP, message).with_name(&request.name))
    }

    async fn raise_floor(&self, _name: Option<&LeaseName>, token: Token) -> Result<(), BackendError> {
        // One floor serves all names: raising it for all is raising it for one.
        self.refuse_closed("raise_floor")?;
        self.nodes.raise("raise_floor", token).await
    }

    async fn raise_epoch(&self) -> Result<u64, BackendError> {
        const OP: &str = "raise_epoch";
        self.refuse_closed(OP)?;
        let epoch = self.nodes.epoch(OP).await? + 1;
        let floor = Token::from_parts(epoch, 0).map_err(|e| {
            // why: no floor was raised.
            refusal(ErrorKind::TokenRegression, OP, e.to_string())
        })?;
        self.nodes.raise(OP, floor).await.map(|()| epoch)
    }

    /// A node that cannot do so demands no `min_epoch` of the quorum's clients: the others restore its epoch.
    async fn persist_epoch(&self) -> Result<(), BackendError> {
        const OP: &str = "persist_epoch";
        self.refuse_closed(OP)?;
        let responses = self
            .nodes
            .broadcast(LONG_GRACE_FACTOR, |store| async move { admin(&*store, OP)?.persist_epoch().await });
        self.nodes.require_majority(OP, None, responses.await).map(drop)
    }

    async fn collect_garbage(&self) -> Result<u64, BackendError> {
        const OP: &str = "collect";
        self.refuse_closed(OP)?;
        let responses = self
            .nodes
            .broadcast(LONG_GRACE_FACTOR, |store| async move { admin(&*store, OP)?.collect_garbage().await });
        Ok(self.nodes.require_majority(OP, None, responses.await)?.into_iter().sum())
    }

    async fn count_names(&self, enough: u64) -> Result<Option<u64>, BackendError> {
        const OP: &str = "count";
        self.refuse_closed(OP)?;
        let responses =
            self.nodes.broadcast(1, |store| async move { admin(&*store, OP)?.count_names(enough).await });
        Ok(self.nodes.require_majority(OP, None, responses.await)?.into_iter().flatten().max())
    }

    async fn prepare(&self) -> Result<(), BackendError> {
        self.refuse_closed("prepare")?;
        let responses =
            self.nodes.broadcast(1, |store| async move { admin(&*store, "prepare")?.prepare().await });
        self.nodes.require_majority("prepare", None, responses.await).map(drop)
    }

    async fn probe(&self) -> Result<(), BackendError> {
        self.refuse_closed("probe")?;
        let responses =
            self.nodes.broadcast(1, |store| async move { admin(&*store, "probe")?.probe().await });
        self.nodes.require_majority("probe", None, responses.await).map(drop)
    }
}

/// The outcome of one try at a forced release.
enum Forced {
    Done(Released),
    /// The nodes disagree on the holder.
    Ambiguous,
    /// Too few nodes have released their vote: a renewal has just written another token to the others.
    Partial,
}

impl Nodes {
    /// Part of the list, and the name after which the next part begins.
    async fn list(
        self: &Arc<Self>,
        prefix: &str,
        page: &Page,
    ) -> Result<(Vec<Inspection>, Option<LeaseName>), BackendError> {
        let asked = Arc::new((prefix.to_owned(), page.clone()));
        let list_at = |nodes: Arc<Self>, node: usize| {
            let (store, asked) = (Arc::clone(&nodes.stores[node]), Arc::clone(&asked));
            async move {
                let is_sealed = floor_of(&*store).await?.is_seal();
                let list = admin(&*store, "list")?.list(&asked.0, &asked.1).await?;
                nodes.check_member(node).await?;
                Ok((is_sealed, list))
            }
        };
        let responses = self.broadcast_until(1, list_at, |responses| {
            responses.iter().flatten().flatten().any(|(is_sealed, _)| *is_sealed)
        });
        let (sealed, lists): (Vec<bool>, _) =
            self.require_read_majority("list", responses.await)?.into_iter().unzip();
        self.refuse_unclear_seal("list", sealed.into_iter())?;
        Ok(view::listed(lists, page.limit, self.stores.len()))
    }

    /// Raises the floor of all names at a majority of members.
    async fn raise(self: &Arc<Self>, op: &'static str, floor: Token) -> Result<(), BackendError> {
        let raise_at = |nodes: Arc<Self>, node| async move { nodes.raise_at(node, floor).await };
        // Slow nodes are awaited: the process may exit next.
        self.require_majority(op, None, self.broadcast_until(1, raise_at, |_| true).await).map(drop)
    }

    /// The highest epoch at a majority of members.
    pub(crate) async fn epoch(self: &Arc<Self>, op: &'static str) -> Result<u64, BackendError> {
        let highest = self.require_read_majority(op, self.highest().await)?;
        Ok(highest.into_iter().flatten().map(Token::epoch).max().unwrap_or_default())
    }

    /// Ends the grant if the holder has the request's token.
    async fn force_release(self: &Arc<Self>, request: &ForceRelease) -> Result<Forced, BackendError> {
        const OP: &str = "force_release";
        let (name, count) = (&request.name, self.stores.len());
        let responses = self.inspect(name).await;
        let at_nodes: Vec<Option<Inspection>> =
            responses.iter().map(|response| response.as_ref()?.as_ref().ok().cloned()).collect();
        let seen = self.require_majority(OP, Some(name), responses)?;
        let is_held = seen.iter().any(|seen| seen.holder().is_some());
        let merged = view::inspection(name, seen, count);
        let holder = match merged.holder() {
            Some(holder) if holder.token == request.token => holder,
            Some(holder) => return Ok(Forced::Done(Released::NotHeld { by: Some(holder.clone()) })),
            None if merged.free_in.is_none() => return Ok(Forced::Done(Released::AlreadyReleased)),
            None if is_held => return Ok(Forced::Ambiguous),
            None => return Ok(Forced::Done(Released::NotHeld { by: None })),
        };
        let votes = Arc::new(view::votes_for(&holder.fingerprint, &at_nodes));
        let release_at = |nodes: Arc<Self>, node: usize| {
            let (votes, mut request) = (Arc::clone(&votes), request.clone());
            async move {
                match votes[node] {
                    view::StoredVote::Token(token) => {
                        request.token = token;
                        admin(&*nodes.stores[node], OP)?.force_release(&request).await
                    }
                    view::StoredVote::Missing => Ok(Released::AlreadyReleased),
                    view::StoredVote::Unknown => {
                        let message = "this node did not report the holder";
                        // why: it is not asked to release anything.
                        Err(refusal(ErrorKind::Unavailable, OP, message))
                    }
                }
            }
        };
        // A node without a vote responds at once, and may still receive the holder's delayed request.
        let responses = self.broadcast_until(1, release_at, view::is_release_undecided);
        let answers = self.require_majority(OP, Some(name), responses.await)?;
        let changed = answers.iter().filter(|answer| matches!(answer, Released::NotHeld { .. })).count();
        let is_done = answers.len() - changed >= majority(count);
        Ok(if is_done { Forced::Done(Released::Released) } else { Forced::Partial })
    }
}
