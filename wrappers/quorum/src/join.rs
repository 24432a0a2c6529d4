//! Joining a quorum: checks that the nodes are distinct, and that a majority of them still has its data.
//!
//! Every store starts in epoch 0, and founding raises the members above it. A store reads its epoch in the same step in which it
//! grants, so each vote of a node that has lost its data reveals the loss. Such a node does not count until its quarantine is over
//! and its epoch was raised again (`quarantine.rs`).

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use leasehold_core::backend::{
    Absence, AcquireRequest, Attempt, BackendContext, Claim, Finding, LeaseBackend, OwnerId, Page, Profile,
    ReleaseRequest,
};
use leasehold_core::{BackendError, ErrorKind, LeaseName, Token};

use crate::decide::{Membership, is_in_epoch, majority, membership};
use crate::examine::{NODE_OUT, NOT_PINNED};
use crate::fenced::floor_of;
use crate::identity;
use crate::nodes::{MEMBER_EPOCH, Nodes, Responses, refusal};
use crate::quarantine::{LONG_GRACE_FACTOR, Quarantine};
use crate::restart::Restarts;
use crate::view::RESERVED;

/// The names that a joining client acquires as a probe. There are several, so that concurrent clients rarely collide.
const PROBE_NAMES: [&str; 8] = [
    "leasehold:quorum/0",
    "leasehold:quorum/1",
    "leasehold:quorum/2",
    "leasehold:quorum/3",
    "leasehold:quorum/4",
    "leasehold:quorum/5",
    "leasehold:quorum/6",
    "leasehold:quorum/7",
];
/// Another client may be founding the quorum, or probing the same names.
const TRIES: usize = 3 * PROBE_NAMES.len();
const PAUSE: Duration = Duration::from_millis(50);

enum Probe {
    Attempted(OwnerId, Attempt),
    /// The node grants nothing, or the client only reads; with its floor.
    Floor(Token),
}

pub(crate) fn error(kind: ErrorKind, message: impl Into<String>) -> BackendError {
    // why: joining touches no user's lease.
    refusal(kind, "connect", message)
}

/// Probes the nodes, and founds the quorum if it does not exist and the client has no `pin`. Also returns findings for
/// the nodes that do not vote.
pub(crate) async fn join(
    stores: Vec<Arc<dyn LeaseBackend>>,
    pin: Option<&str>,
    context: BackendContext,
    profile: &Profile,
    max_ttl: Duration,
) -> Result<(Arc<Nodes>, Vec<Finding>), BackendError> {
    let margin = profile.margin;
    let (quarantine, restarts) =
        (Quarantine::new(stores.len(), max_ttl, margin), Restarts::new(stores.len()));
    let checked_ids = identity::CheckedIds::new(vec![None; stores.len()]);
    let pending = Arc::default();
    let nodes = Arc::new(Nodes { stores, context, margin, quarantine, restarts, checked_ids, pending });
    let (mut findings, mut has_readmitted) = (Vec::new(), false);
    let mut names = PROBE_NAMES;
    fastrand::shuffle(&mut names);
    let mut last = error(ErrorKind::Unavailable, "no node has responded");
    // After a collision with another client's probe, the next name is tried without a pause.
    let mut has_collided = false;
    for (tried, name) in names.iter().cycle().take(TRIES).enumerate() {
        if tried > 0 && (!has_collided || tried % names.len() == 0) {
            nodes.context.sleep(PAUSE).await;
        }
        let name: LeaseName = name.parse().map_err(|_| error(ErrorKind::Other, "an illegal name"))?;
        let responses = probe(&nodes, &name).await;
        release_probes(&nodes, &name, &responses);
        check_distinct(&responses)?;
        has_collided = responses
            .iter()
            .any(|response| matches!(response, Some(Ok(Probe::Attempted(_, Attempt::Held(_))))));
        let epochs: Vec<Option<u64>> = responses.iter().map(epoch).collect();
        match membership(&epochs) {
            Membership::Of(_) => {
                check_identity(&nodes, pin, &epochs).await?;
                findings.extend(not_voting(&responses));
                return Ok((nodes, findings));
            }
            Membership::New if pin.is_some() => return Err(all_empty()),
            Membership::New if !nodes.context.may_create() => {
                check_all_unused(&nodes).await?;
                return Err(Absence {
                    profile: profile.clone(),
                    has_audit_log: nodes.keeps_audit_log(),
                    free_connections: nodes.free_connections().await,
                }
                .into());
            }
            Membership::New => {
                found(&nodes, &name).await?;
                let founded = "these nodes were empty, so a new quorum was founded on them. Run `leasehold init`, and give all clients the URL that it prints";
                (findings, has_collided) = (vec![NOT_PINNED.found(founded)], true);
            }
            Membership::Partial => last = too_few_members(&epochs),
            Membership::Unknown => {
                last = too_few_responses(&nodes, &name, responses);
                if !has_readmitted {
                    has_readmitted = readmit_restarted(&nodes).await;
                }
            }
        }
    }
    Err(last)
}

/// No client may have run since the quarantine of these nodes ended. Returns whether there were any.
async fn readmit_restarted(nodes: &Arc<Nodes>) -> bool {
    let restarted: Vec<usize> =
        (0..nodes.stores.len()).filter(|node| nodes.restarts.was_found(*node)).collect();
    for node in &restarted {
        // The next probe shows the result.
        let _ = nodes.readmit(*node).await;
    }
    !restarted.is_empty()
}

/// Acquires an internal name at every node, each under a different owner ID.
async fn probe(nodes: &Arc<Nodes>, name: &LeaseName) -> Responses<Probe> {
    let ttl = nodes.stores.iter().map(|store| store.profile().ttl_min).max().unwrap_or_default();
    let ttl = ttl.max(Duration::from_secs(1));
    let probe_at = |nodes: Arc<Nodes>, node: usize| {
        let mut request = AcquireRequest::new(name.clone(), OwnerId::random(), ttl, nodes.context.now());
        request.unaided = true;
        let store = Arc::clone(&nodes.stores[node]);
        async move {
            if nodes.has_restarted(node).await? && is_in_epoch(floor_of(&*store).await?, MEMBER_EPOCH) {
                return Err(nodes.restarted());
            }
            if !nodes.context.may_create() {
                return Ok(Probe::Floor(floor_of(&*store).await?));
            }
            match store.acquire(&request).await {
                Err(e) if e.kind() == ErrorKind::TokenRegression => {
                    Ok(Probe::Floor(floor_of(&*store).await?))
                }
                attempt => Ok(Probe::Attempted(request.owner, attempt?)),
            }
        }
    };
    nodes.broadcast_indexed(3, probe_at).await
}

/// Releases the probes without waiting. One that is not released expires.
fn release_probes(nodes: &Nodes, name: &LeaseName, responses: &Responses<Probe>) {
    for (store, response) in nodes.stores.iter().zip(responses) {
        let Some(Ok(Probe::Attempted(owner, Attempt::Granted(_)))) = response else { continue };
        let claim = Claim::new(name.clone(), *owner, None);
        let (store, request) = (Arc::clone(store), ReleaseRequest::new(claim, nodes.context.now()));
        nodes.context.io().spawn(async move { drop(store.release(&request).await) });
    }
}

fn epoch(response: &Option<Result<Probe, BackendError>>) -> Option<u64> {
    match response {
        Some(Ok(Probe::Attempted(_, Attempt::Granted(grant)))) => Some(grant.token.epoch()),
        Some(Ok(Probe::Floor(floor))) => Some(floor.epoch()),
        _ => None,
    }
}

/// The nodes that failed the probe, or are not in the quorum's epoch. A node that is only slow is not reported.
fn not_voting(responses: &Responses<Probe>) -> Vec<Finding> {
    let out = (1..).zip(responses).filter_map(|(node, answer)| {
        let why = match answer {
            Some(Err(error)) => error.message(),
            _ if epoch(answer)? < MEMBER_EPOCH => "it is new or has lost its data, and is in quarantine",
            _ => return None,
        };
        Some(NODE_OUT.found(format!("node {node} of {} does not vote: {why}", responses.len())))
    });
    out.collect()
}

/// Fails if two nodes are one store, which would vote twice.
fn check_distinct(responses: &Responses<Probe>) -> Result<(), BackendError> {
    let answers = || {
        responses.iter().enumerate().filter_map(|(node, response)| match response {
            Some(Ok(Probe::Attempted(owner, attempt))) => Some((node, (owner, attempt))),
            _ => None,
        })
    };
    for (node, (_, attempt)) in answers() {
        let Attempt::Held(contention) = attempt else { continue };
        let Some(holder) = &contention.holder else { continue };
        if let Some((duplicate, _)) =
            answers().find(|(_, (owner, _))| owner.fingerprint() == holder.fingerprint)
        {
            let message = format!(
                "nodes {} and {} are one store, which would vote twice: name each store once",
                duplicate.min(node) + 1,
                duplicate.max(node) + 1
            );
            return Err(error(ErrorKind::ConfigInvalid, message));
        }
    }
    Ok(())
}

/// Fails unless the nodes belong to one quorum, and to the pinned one if there is a pin.
async fn check_identity(
    nodes: &Arc<Nodes>,
    pin: Option<&str>,
    epochs: &[Option<u64>],
) -> Result<(), BackendError> {
    let read = |nodes: Arc<Nodes>, node: usize| async move { identity::read(&*nodes.stores[node]).await };
    let has_no_id =
        |responses: &Responses<Vec<String>>| responses.iter().flatten().flatten().all(Vec::is_empty);
    let responses = nodes.broadcast_until(3, read, has_no_id).await;
    let is_member = |node: usize| epochs[node] >= Some(MEMBER_EPOCH);
    let of_node = |node: usize| responses[node].as_ref()?.as_ref().ok();
    // A node in quarantine may have received only some of its ids yet.
    let ids = (0..responses.len())
        .filter(|node| is_member(*node))
        .filter_map(|node| Some((node, of_node(node)?.clone())));
    nodes.accept_ids(ids)?;
    let Some(pin) = pin else { return Ok(()) };
    let known = || (0..responses.len()).filter_map(of_node).flatten();
    if let Some(id) = known().find(|id| identity::pin(id) == pin) {
        // An operator has readmitted these by hand. They may be the only ones left later.
        for node in (0..responses.len()).filter(|node| {
            nodes.context.may_create() && is_member(*node) && of_node(*node).is_some_and(Vec::is_empty)
        }) {
            drop(identity::write(&*nodes.stores[node], id).await);
        }
        return Ok(());
    }
    let found = known().next().map_or_else(|| "none".to_owned(), |id| identity::pin(id).to_owned());
    match nodes.require_read_majority("connect", responses) {
        // A login for leases alone cannot read the ids. It still founds nothing.
        Err(e) if e.kind() == ErrorKind::PermissionDenied => Ok(()),
        Err(e) => Err(e),
        Ok(_) => {
            let message = format!(
                "these nodes are not the quorum with the ID {pin}: their ID is {found}. Check the hosts, database and namespace in the URL"
            );
            Err(error(ErrorKind::ConfigInvalid, message))
        }
    }
}

/// Fails if clients use the node as a single store: a majority of the other nodes would grant their names again.
async fn check_unused(store: &dyn LeaseBackend, node: usize) -> Result<(), BackendError> {
    let Some(admin) = store.facets().admin else { return Ok(()) };
    let taken = admin.list("", &Page::first()).await?;
    let Some(held) = taken.iter().find(|seen| !seen.name.as_str().starts_with(RESERVED)) else {
        return Ok(());
    };
    // Another client has founded the quorum meanwhile, and these are its leases.
    if is_in_epoch(floor_of(store).await?, MEMBER_EPOCH) {
        return Ok(());
    }
    let message = format!(
        "no quorum was founded, because node {} is in use as a single store: {:?} is held there. Found the quorum on empty stores or in another namespace, and move the clients with `leasehold migrate`",
        node + 1,
        held.name
    );
    Err(error(ErrorKind::ConfigInvalid, message))
}

async fn check_all_unused(nodes: &Nodes) -> Result<(), BackendError> {
    try_join_all(nodes.stores.iter().enumerate().map(|(node, store)| check_unused(&**store, node)))
        .await
        .map(drop)
}

/// Raises all nodes out of the initial epoch. Several clients may do so at once.
async fn found(nodes: &Arc<Nodes>, name: &LeaseName) -> Result<(), BackendError> {
    let first = Token::from_parts(MEMBER_EPOCH, 0).map_err(|e| error(ErrorKind::Other, e.to_string()))?;
    check_all_unused(nodes).await?;
    for node in 0..nodes.stores.len() {
        // It has restarted since an attempt that founded nothing.
        if let Some(restart) = nodes.restart_of(node).await? {
            nodes.admit(node, &restart).await?;
        }
    }
    let id = identity::new_id(&identity::terms(nodes.stores.len(), nodes.quarantine.max_ttl));
    let writing = nodes.stores.iter().map(|store| identity::write(&**store, &id));
    try_join_all(writing).await?;
    let responses = nodes.broadcast(LONG_GRACE_FACTOR, |store| async move {
        match store.facets().admin {
            Some(admin) => admin.raise_floor(None, first).await,
            None => Err(error(ErrorKind::Unsupported, "a node needs admin operations: its epoch is raised")),
        }
    });
    nodes.require_majority("connect", Some(name), responses.await).map(drop)
}

fn all_empty() -> BackendError {
    error(
        ErrorKind::Unavailable,
        "all nodes are empty: either the hosts, database or namespace in the URL are wrong, or the quorum has lost its data. After a loss, wait for max_ttl and run `leasehold init` without quorum_id",
    )
}

fn too_few_members(epochs: &[Option<u64>]) -> BackendError {
    let emptied: Vec<String> =
        (1..).zip(epochs).filter(|(_, e)| **e == Some(0)).map(|(n, _)| n.to_string()).collect();
    error(
        ErrorKind::Unavailable,
        format!(
            "{} of the {} nodes belong to this quorum, and {} are needed: nodes {} are new or have lost their data. Check the URL. After a loss, wait for max_ttl, then raise the epoch of each above those of the others with `leasehold epoch raise`",
            epochs.len() - emptied.len(),
            epochs.len(),
            majority(epochs.len()),
            emptied.join(", ")
        ),
    )
}

fn too_few_responses(nodes: &Nodes, name: &LeaseName, responses: Responses<Probe>) -> BackendError {
    let errors: Vec<(usize, BackendError)> = responses
        .into_iter()
        .enumerate()
        .filter_map(|(node, response)| Some((node, response?.err()?)))
        .collect();
    if errors.len() > nodes.stores.len() - majority(nodes.stores.len()) {
        return nodes.no_majority("connect", Some(name), &errors);
    }
    let unreachable: Vec<String> =
        errors.iter().map(|(node, error)| format!("node {}: {error}", node + 1)).collect();
    let message = format!(
        "too few of the responding nodes have this quorum's data. Bring the others back: if the quorum is new, or most of its nodes have lost their data, every node must respond ({})",
        unreachable.join("; ")
    );
    error(ErrorKind::Unavailable, message)
}
