//! Operations for people: done at every node, and true when a majority has done them.
//!
//! * A **list** is made of the nodes' own lists, up to the name where the first of them goes on.
//! * A **forced release** compares the token of the holder as a majority has it, and ends at each node what that holder has
//!   there, by the node's own token.
//! * **Floors** are raised for all names at once, and at members alone ([`Nodes::raise_at`]).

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
use crate::nodes::{NAME, Nodes, STRAGGLERS, refusal};
use crate::quarantine::PATIENCE;
use crate::view;

/// How often a forced release looks again at a name whose holder is just coming, leaving, or given another token.
const LOOKS_MAX: u32 = 8;
const LOOK_PAUSES: Backoff = Backoff::new(STRAGGLERS, Duration::MAX);

fn admin<'a>(store: &'a dyn LeaseBackend, op: &'static str) -> Result<&'a dyn LeaseAdmin, BackendError> {
    store.facets().admin.ok_or_else(|| {
        let message = format!("nodes on {} have no admin operations", store.profile().name);
        // why: nobody has been asked.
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
        // A page is only short when it is the last one: names that fewer nodes than a majority have are made up for.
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
        for looks in 0..LOOKS_MAX {
            match self.nodes.force_release(request).await? {
                Forced::Done(released) => return Ok(released),
                Forced::Unclear => {}
                Forced::InPart => effect = Effect::Unknown,
            }
            self.nodes.context.sleep(LOOK_PAUSES.after(looks)).await;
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
        let said =
            self.nodes.ask_all(PATIENCE, |store| async move { admin(&*store, OP)?.persist_epoch().await });
        self.nodes.of_majority(OP, None, said.await).map(drop)
    }

    async fn collect_garbage(&self) -> Result<u64, BackendError> {
        const OP: &str = "collect";
        self.refuse_closed(OP)?;
        let said =
            self.nodes.ask_all(PATIENCE, |store| async move { admin(&*store, OP)?.collect_garbage().await });
        Ok(self.nodes.of_majority(OP, None, said.await)?.into_iter().sum())
    }

    async fn count_names(&self, enough: u64) -> Result<Option<u64>, BackendError> {
        const OP: &str = "count";
        self.refuse_closed(OP)?;
        let said =
            self.nodes.ask_all(1, |store| async move { admin(&*store, OP)?.count_names(enough).await });
        Ok(self.nodes.of_majority(OP, None, said.await)?.into_iter().flatten().max())
    }

    async fn prepare(&self) -> Result<(), BackendError> {
        self.refuse_closed("prepare")?;
        let said = self.nodes.ask_all(1, |store| async move { admin(&*store, "prepare")?.prepare().await });
        self.nodes.of_majority("prepare", None, said.await).map(drop)
    }

    async fn probe(&self) -> Result<(), BackendError> {
        self.refuse_closed("probe")?;
        let said = self.nodes.ask_all(1, |store| async move { admin(&*store, "probe")?.probe().await });
        self.nodes.of_majority("probe", None, said.await).map(drop)
    }
}

/// What one try to end a grant has come to.
enum Forced {
    Done(Released),
    /// The nodes do not agree who holds the name.
    Unclear,
    /// Too few of them have ended it: a renewal has just written another token to the others.
    InPart,
}

impl Nodes {
    /// A piece of the list, and where the next one begins.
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
        let said = self
            .ask_until(1, list_at, |said| said.iter().flatten().flatten().any(|(is_sealed, _)| *is_sealed));
        let (sealed, lists): (Vec<bool>, _) = self.of_readers("list", said.await)?.into_iter().unzip();
        self.refuse_unclear_seal("list", sealed.into_iter())?;
        Ok(view::listed(lists, page.limit, self.stores.len()))
    }

    /// Raises the floor of all names at a majority of members.
    async fn raise(self: &Arc<Self>, op: &'static str, floor: Token) -> Result<(), BackendError> {
        let raise_at = |nodes: Arc<Self>, node| async move { nodes.raise_at(node, floor).await };
        // Slow nodes are awaited: the process may exit next.
        self.of_majority(op, None, self.ask_until(1, raise_at, |_| true).await).map(drop)
    }

    /// The highest epoch at a majority of members.
    pub(crate) async fn epoch(self: &Arc<Self>, op: &'static str) -> Result<u64, BackendError> {
        let highest = self.of_readers(op, self.highest().await)?;
        Ok(highest.into_iter().flatten().map(Token::epoch).max().unwrap_or_default())
    }

    /// Ends the grant if the holder's token is the one that is asked for.
    async fn force_release(self: &Arc<Self>, request: &ForceRelease) -> Result<Forced, BackendError> {
        const OP: &str = "force_release";
        let (name, count) = (&request.name, self.stores.len());
        let said = self.inspect(name).await;
        let at_nodes: Vec<Option<Inspection>> =
            said.iter().map(|said| said.as_ref()?.as_ref().ok().cloned()).collect();
        let seen = self.of_majority(OP, Some(name), said)?;
        let is_held = seen.iter().any(|seen| seen.holder().is_some());
        let one = view::inspection(name, seen, count);
        let holder = match one.holder() {
            Some(holder) if holder.token == request.token => holder,
            Some(holder) => return Ok(Forced::Done(Released::NotHeld { by: Some(holder.clone()) })),
            None if one.free_in.is_none() => return Ok(Forced::Done(Released::AlreadyReleased)),
            None if is_held => return Ok(Forced::Unclear),
            None => return Ok(Forced::Done(Released::NotHeld { by: None })),
        };
        let has = Arc::new(view::tokens_of(&holder.fingerprint, &at_nodes));
        let end_at = |nodes: Arc<Self>, node: usize| {
            let (has, mut request) = (Arc::clone(&has), request.clone());
            async move {
                match has[node] {
                    view::Has::Token(token) => {
                        request.token = token;
                        admin(&*nodes.stores[node], OP)?.force_release(&request).await
                    }
                    view::Has::Nothing => Ok(Released::AlreadyReleased),
                    view::Has::Unknown => {
                        let message = "this node did not report the holder";
                        // why: it is not asked to release anything.
                        Err(refusal(ErrorKind::Unavailable, OP, message))
                    }
                }
            }
        };
        // A node that had nothing answers at once, and may still get the holder's late request.
        let said = self.ask_until(1, end_at, view::is_release_undecided);
        let answers = self.of_majority(OP, Some(name), said.await)?;
        let changed = answers.iter().filter(|answer| matches!(answer, Released::NotHeld { .. })).count();
        let is_done = answers.len() - changed >= majority(count);
        Ok(if is_done { Forced::Done(Released::Released) } else { Forced::InPart })
    }
}
