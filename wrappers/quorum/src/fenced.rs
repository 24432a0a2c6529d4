//! Fenced values on a majority: one replicated register for each name, changed as in CASPaxos (Rystsov, 2018).
//!
//! The register holds the name's mark and all its values (`snapshot.rs`), so a token is compared in the same step as
//! its write. A node's own [`FencedStore`] is the acceptor. A write is one *round*:
//!
//! 1. Acquire a short internal lease. Its token numbers the round: it is unique, and above all earlier ones.
//! 2. A majority promises to refuse earlier rounds, and returns its snapshots. The latest one is the current state.
//! 3. Apply the change, and store the result on a majority.
//!
//! A read returns what a majority stores under one round. If there is no such majority, it runs a round without a change.
//!
//! A sealed quorum grants no internal lease, but a migration still writes its record there. Rounds are then *drawn*: above the
//! last one, with random low bits, in a range that no clock reaches. The leases of a later epoch outnumber them again.
//!
//! # Failure cases
//! * A writer stalls beyond its internal lease: the promises of the next round refuse it.
//! * A write reaches a minority: the next round adopts it or discards it for good. It cannot appear after a later
//!   holder has advanced the mark.
//! * A node loses its data: its responses do not count ([`Nodes::as_member`]), no round outlasts its quarantine, and it
//!   receives every register before it votes again ([`Nodes::restore`]).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt};
use leasehold_core::backend::{
    AcquireRequest, Attempt, BootTime, Fenced, FencedStore, FencedValue, FencedWrite, LeaseBackend, OwnerId,
    PollWaiter, ReleaseRequest, Waiter, async_trait, refuse_fenced, unique_u64,
};
use leasehold_core::{BackendError, Effect, ErrorKind, LeaseName, Stale, Token};

use crate::backend::QuorumBackend;
use crate::ballot::Candidates;
use crate::decide::majority;
use crate::identity;
use crate::movable::names_on;
use crate::nodes::{NAME, Nodes, Responses, refusal};
use crate::snapshot::{self, Replica, Snapshot, Versioned};
use crate::view::{RESERVED, reserved};

const OP: &str = "fence";
/// The TTL of the internal lease, and so the longest delay that a dead writer causes.
const ROUND_TTL: Duration = Duration::from_secs(2);
/// The longest wait for the internal lease: several writers in a row may die.
const WAIT_MAX: Duration = Duration::from_secs(10);
/// Names share this many internal leases, which bounds the records that these leave behind.
const STRIPES: u32 = 251;
/// Names that are restored concurrently.
const RESTORED_AT_ONCE: usize = 16;
/// Under this key a node records in which quarantine a name was restored.
const RESTORED: &str = "quorum/restored";
/// Drawn rounds begin at this native part, which clocks reach in 2077.
const DRAWN_MIN: u64 = 3 << 50;
/// Two writers that race for one name draw the same round once in 2^28 times. Leaves four million rounds for each name.
const DRAWN_BITS: u32 = 28;
/// The longest backoff of a writer whose drawn round was overtaken.
const DRAWN_BACKOFF_MS: u64 = 20;

fn apply(change: FencedWrite<'_>, token: Token, to: &mut Snapshot) -> Fenced {
    if let Some(highest) = to.mark.filter(|mark| *mark > token) {
        return Fenced::Stale(Stale { presented: token, highest });
    }
    to.mark = Some(token);
    change.apply(&mut to.values, token);
    Fenced::Accepted
}

/// What a majority stores after a round.
struct Committed {
    round: Token,
    snapshot: Snapshot,
    answer: Fenced,
}

/// A node's fenced values, if it can also list their names: otherwise no other node could be restored from it.
pub(crate) fn values_of(store: &dyn LeaseBackend) -> Option<&dyn FencedStore> {
    let facets = store.facets();
    facets.movable.and(facets.fenced)
}

/// A node's floor for all names, read from a name that is never acquired.
pub(crate) async fn floor_of(store: &dyn LeaseBackend) -> Result<Token, BackendError> {
    Ok(store.inspect(&reserved("epoch")?).await?.token_floor.unwrap_or(Token::FIRST))
}

fn error(kind: ErrorKind, message: impl Into<String>) -> BackendError {
    // why: used before a changed snapshot is sent; after that the caller makes the effect unknown.
    refusal(kind, OP, message)
}

/// The error of a step that changes no mark and no value.
fn unchanged(cause: BackendError) -> BackendError {
    error(cause.kind(), cause.message()).with_source(cause)
}

/// Whether a round has failed transiently, and a retry cannot apply its change twice.
fn is_repeatable(result: &Result<Committed, BackendError>, change: Option<(FencedWrite<'_>, Token)>) -> bool {
    result.as_ref().is_err_and(|e| {
        let is_transient = matches!(e.kind(), ErrorKind::Unavailable | ErrorKind::TokenRegression);
        is_transient && (e.effect() == Effect::None || change.is_none())
    })
}

/// A drawn round above `highest`.
fn draw(highest: Token) -> Result<Token, BackendError> {
    let counter = (highest.native().max(DRAWN_MIN) >> DRAWN_BITS) + 1;
    let round =
        Token::from_parts(highest.epoch(), counter << DRAWN_BITS | (unique_u64() % (1 << DRAWN_BITS)));
    round.map_err(|_| error(ErrorKind::Other, "this sealed quorum accepts no more writes under this name"))
}

/// The index of the copy that a majority stores.
fn committed<'a>(copies: impl Iterator<Item = &'a Versioned> + Clone, nodes: usize) -> Option<usize> {
    let stored_by = |round| copies.clone().filter(|(other, _)| *other == round).count();
    copies.clone().position(|(round, _)| stored_by(*round) >= majority(nodes))
}

impl Nodes {
    /// Whether enough nodes keep fenced values.
    pub(crate) fn keeps_values(&self) -> bool {
        let keeping = self.stores.iter().filter(|store| values_of(&***store).is_some());
        keeping.count() >= majority(self.stores.len())
    }

    fn replica<'a>(&'a self, node: usize, name: &'a LeaseName) -> Result<Replica<'a>, BackendError> {
        let missing =
            || error(ErrorKind::Unavailable, "this node is not connected, or keeps no fenced values");
        Ok(Replica { store: values_of(&*self.stores[node]).ok_or_else(missing)?, name })
    }

    /// Runs `call` between two checks of the node's epoch: it may be readmitted, or lose its data, during the call.
    pub(crate) async fn as_member<T>(
        self: &Arc<Self>,
        node: usize,
        call: impl Future<Output = Result<T, BackendError>>,
    ) -> Result<T, BackendError> {
        self.check_member(node).await?;
        let answer = call.await?;
        self.check_member(node).await?;
        Ok(answer)
    }

    pub(crate) async fn check_member(self: &Arc<Self>, node: usize) -> Result<(), BackendError> {
        self.check_voter(node, floor_of(&*self.stores[node]).await?).await
    }

    /// Refuses responses so old that their node may have lost its data and been readmitted since.
    fn refuse_outdated(&self, began: BootTime) -> Result<(), BackendError> {
        if self.context.now().since(began) < self.quarantine.max_ttl {
            return Ok(());
        }
        Err(error(ErrorKind::Timeout, "the nodes took longer than the quorum's max_ttl: retry"))
    }

    /// The snapshots of a majority, each read after its node has promised `round`, if one is given.
    async fn load(
        self: &Arc<Self>,
        name: &LeaseName,
        round: Option<Token>,
    ) -> Result<Vec<Versioned>, BackendError> {
        let load_at = |nodes: Arc<Self>, node| {
            let name = name.clone();
            async move {
                let replica = nodes.replica(node, &name)?;
                let load = async {
                    if let Some(round) = round {
                        replica.promise(round).await?;
                    }
                    replica.load().await
                };
                nodes.as_member(node, load).await
            }
        };
        // A slow node may spare a reader its own round, which would wait for the lease of a dead writer.
        let is_ambiguous: fn(&Responses<Versioned>) -> bool = match round {
            None => |responses| committed(responses.iter().flatten().flatten(), responses.len()).is_none(),
            Some(_) => |_| false,
        };
        self.require_majority(OP, Some(name), self.broadcast_until(1, load_at, is_ambiguous).await)
            .map_err(unchanged)
    }

    async fn read(self: &Arc<Self>, name: &LeaseName) -> Result<Snapshot, BackendError> {
        let began = self.context.now();
        let mut copies = self.load(name, None).await?;
        self.refuse_outdated(began)?;
        match committed(copies.iter(), self.stores.len()) {
            Some(at) => Ok(copies.swap_remove(at).1),
            None => Ok(self.commit(name, None).await.map_err(unchanged)?.snapshot),
        }
    }

    /// Runs one round under the name's internal lease.
    async fn commit(
        self: &Arc<Self>,
        name: &LeaseName,
        change: Option<(FencedWrite<'_>, Token)>,
    ) -> Result<Committed, BackendError> {
        // Part of the format: all clients must draw a name's rounds from the same lease.
        let stripe = name.as_str().bytes().fold(0, |hash, byte| (hash * 31 + u32::from(byte)) % STRIPES);
        let lease = reserved(&format!("round/{stripe}"))?;
        let ttl = self.stores.iter().map(|store| store.profile().ttl_min).fold(ROUND_TTL, Duration::max);
        let ttl = ttl.min(self.quarantine.max_ttl);
        let (deadline, mut waiter) = (self.context.now() + WAIT_MAX, PollWaiter::new(self.context.clone()));
        let candidates = Candidates::default();
        while self.context.now() < deadline {
            let request = AcquireRequest::new(lease.clone(), OwnerId::random(), ttl, self.context.now());
            let candidate = candidates.begin_attempt(request.owner, &request.holder_info, request.sent_at);
            let mut committed = match self.elect(&request, &candidate).await {
                Ok(Attempt::Granted(grant)) => self.round(name, grant.token, change).await,
                Ok(Attempt::Held(seen)) => {
                    waiter.wait(&seen).await;
                    continue;
                }
                Err(cause) => Err(unchanged(cause)),
            };
            let now = self.context.now();
            let (candidate, _) = candidates.begin_release(request.owner, now);
            // What is not released expires.
            drop(self.release(&ReleaseRequest::new(request.claim(), now), &candidate.ballot).await);
            while is_repeatable(&committed, change)
                && self.context.now() < deadline
                && let Some(round) = self.drawn_round(name).await?
            {
                committed = self.round(name, round, change).await;
                if is_repeatable(&committed, change) {
                    let backoff = Duration::from_millis(fastrand::u64(1..=DRAWN_BACKOFF_MS));
                    self.context.sleep(backoff).await;
                }
            }
            return committed;
        }
        Err(error(ErrorKind::Timeout, "other writers kept the fenced values busy; nothing was written"))
    }

    /// The next round of a name if leases cannot number it: a node is sealed, or has promised a drawn round.
    async fn drawn_round(self: &Arc<Self>, name: &LeaseName) -> Result<Option<Token>, BackendError> {
        let responses = self.broadcast_indexed(1, |nodes, node| {
            let name = name.clone();
            async move {
                let floor = floor_of(&*nodes.stores[node]).await?;
                nodes.check_voter(node, floor).await?;
                Ok((floor.is_seal(), nodes.replica(node, &name)?.promised().await?))
            }
        });
        // The caller's own error is more informative.
        let Ok(seen) = self.require_majority(OP, Some(name), responses.await) else { return Ok(None) };
        let promised = seen.iter().map(|(_, promised)| *promised).max().unwrap_or(Token::FIRST);
        let is_drawn = promised.native() >= DRAWN_MIN || seen.iter().any(|(is_sealed, _)| *is_sealed);
        is_drawn.then(|| draw(promised)).transpose()
    }

    async fn round(
        self: &Arc<Self>,
        name: &LeaseName,
        round: Token,
        change: Option<(FencedWrite<'_>, Token)>,
    ) -> Result<Committed, BackendError> {
        let began = self.context.now();
        let copies = self.load(name, Some(round)).await?;
        self.refuse_outdated(began)?;
        let (latest, mut snapshot) = copies.into_iter().max_by_key(|(round, _)| *round).unwrap_or_default();
        if latest >= Some(round) {
            return Err(error(ErrorKind::Unavailable, "a later write has overtaken this call: retry"));
        }
        // A refusal is stored too: the mark that causes it may be on a minority so far.
        let answer = change.map_or(Fenced::Accepted, |(change, token)| apply(change, token, &mut snapshot));
        let bytes: Arc<[u8]> = snapshot.encode().into();
        if bytes.len() > snapshot::BYTES_MAX {
            let message = format!(
                "on a quorum the fenced values of a name have at most {} bytes together; nothing was written",
                snapshot::BYTES_MAX
            );
            return Err(error(ErrorKind::ConfigInvalid, message));
        }
        let responses = self.broadcast_indexed(1, |nodes, node| {
            let (name, bytes, ticket) = (name.clone(), Arc::clone(&bytes), nodes.replica_write(name));
            async move {
                // A slow node's copy is the only one left if the majority restarts from snapshots.
                let _ticket = ticket;
                nodes.as_member(node, nodes.replica(node, &name)?.save(round, &bytes)).await
            }
        });
        let stored =
            self.require_majority(OP, Some(name), responses.await).and_then(|_| self.refuse_outdated(began));
        stored.map_err(BackendError::with_unknown_effect)?;
        Ok(Committed { round, snapshot, answer })
    }

    /// Copies every register to a node at the end of the quarantine that `marker` identifies. Any client continues where
    /// another one stopped.
    pub(crate) async fn restore(self: &Arc<Self>, node: usize, marker: &[u8]) -> Result<(), BackendError> {
        let Some(store) = values_of(&*self.stores[node]) else { return Ok(()) };
        let responses = self.broadcast_indexed(1, |nodes, other| async move {
            nodes.as_member(other, identity::read(&*nodes.stores[other])).await
        });
        for id in BTreeSet::from_iter(self.require_majority(OP, None, responses.await)?.concat()) {
            identity::write(&*self.stores[node], &id).await?;
        }
        let mut names = Vec::from_iter(self.fenced_names().await?);
        // Clients that restore at the same time share the work.
        fastrand::shuffle(&mut names);
        let restoring = futures_util::stream::iter(names).map(|name: LeaseName| async move {
            if store.get(&name, RESTORED).await?.is_some_and(|found| found.value == marker) {
                return Ok(());
            }
            let Committed { round, snapshot, .. } = self.commit(&name, None).await?;
            let replica = Replica { store, name: &name };
            replica.save(round, &snapshot.encode()).await?;
            replica.put(RESTORED, marker, round).await
        });
        restoring.buffer_unordered(RESTORED_AT_ONCE).try_collect::<()>().await
    }

    /// Gives a node the newest copy of every register that any node has, without a round. Those were all proposed before, so
    /// storing them once more is safe.
    pub(crate) async fn copy_newest(&self, node: usize) -> Result<(), BackendError> {
        let Some(own) = values_of(&*self.stores[node]) else { return Ok(()) };
        let mut names = BTreeSet::new();
        for store in &self.stores {
            names.extend(names_on(&**store).await?);
        }
        let copying = futures_util::stream::iter(names).map(|name: LeaseName| async move {
            let mut newest = Versioned::default();
            for store in self.stores.iter().filter_map(|store| values_of(&**store)) {
                let copy = Replica { store, name: &name }.load().await?;
                if copy.0 > newest.0 {
                    newest = copy;
                }
            }
            let replica = Replica { store: own, name: &name };
            match newest {
                (Some(round), snapshot) if round >= replica.promised().await? => {
                    replica.save(round, &snapshot.encode()).await
                }
                _ => Ok(()),
            }
        });
        copying.buffer_unordered(RESTORED_AT_ONCE).try_collect::<()>().await
    }
}

impl QuorumBackend {
    async fn change(
        &self,
        name: &LeaseName,
        change: FencedWrite<'_>,
        token: Token,
    ) -> Result<Fenced, BackendError> {
        self.refuse_closed(OP)?;
        if name.as_str().starts_with(RESERVED) {
            let message =
                format!("names that begin with {RESERVED:?} belong to the quorum; nothing was written");
            return Err(error(ErrorKind::ConfigInvalid, message).with_name(name));
        }
        Ok(self.nodes.commit(name, Some((change, token))).await.map_err(|e| e.with_name(name))?.answer)
    }

    async fn snapshot(&self, name: &LeaseName) -> Result<Snapshot, BackendError> {
        self.refuse_closed(OP)?;
        self.nodes.read(name).await.map_err(|e| e.with_name(name))
    }
}

#[async_trait]
impl FencedStore for QuorumBackend {
    async fn advance(&self, name: &LeaseName, token: Token) -> Result<Fenced, BackendError> {
        self.change(name, FencedWrite::Advance, token).await
    }

    async fn put(
        &self,
        name: &LeaseName,
        key: &str,
        value: &[u8],
        token: Token,
    ) -> Result<Fenced, BackendError> {
        refuse_fenced(NAME, key, value)?;
        self.change(name, FencedWrite::Put(key, value), token).await
    }

    async fn get(&self, name: &LeaseName, key: &str) -> Result<Option<FencedValue>, BackendError> {
        Ok(self.snapshot(name).await?.values.remove(key))
    }

    async fn list(&self, name: &LeaseName, prefix: &str) -> Result<Vec<String>, BackendError> {
        Ok(self.snapshot(name).await?.values.into_keys().filter(|key| key.starts_with(prefix)).collect())
    }

    async fn purge(&self, name: &LeaseName, token: Token) -> Result<Fenced, BackendError> {
        self.change(name, FencedWrite::Purge, token).await
    }
}
