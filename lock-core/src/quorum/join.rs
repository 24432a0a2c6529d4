//! Joining a quorum: are the nodes enough, are they distinct, and do they remember?
//!
//! Members have been lifted out of epoch 0, in which every store begins, and a store reads its epoch in the same step in
//! which it grants. So a node that has lost its data gives itself away with every grant, and does not count, until
//! it has been kept out for long enough and is lifted again (`quarantine.rs`).

use std::sync::Arc;
use std::time::Duration;

use super::decide::{Membership, majority, membership};
use super::examine::NODE_OUT;
use super::identity;
use super::nodes::{NAME, Nodes, Said};
use super::quarantine::{PATIENCE, Quarantine};
use crate::{
    AcquireRequest, Attempt, BackendContext, BackendError, Claim, Effect, ErrorKind, Finding, LeaseBackend,
    LeaseName, OwnerId, ReleaseRequest, Token,
};

/// What a node is asked for when somebody joins. Several, so that those who join do not meet.
const PROBED: [&str; 8] = [
    "leasehold:quorum/0",
    "leasehold:quorum/1",
    "leasehold:quorum/2",
    "leasehold:quorum/3",
    "leasehold:quorum/4",
    "leasehold:quorum/5",
    "leasehold:quorum/6",
    "leasehold:quorum/7",
];
/// Somebody else may be founding the quorum, or be asking for the same names.
const TRIES: usize = 3 * PROBED.len();
const PAUSE: Duration = Duration::from_millis(50);

type Probe = (OwnerId, Attempt);

fn error(kind: ErrorKind, message: impl Into<String>) -> BackendError {
    // why: names of leases are not touched here.
    BackendError::new(kind, Effect::None, NAME, "connect", message)
}

/// Asks the nodes who they are, and founds the quorum if nobody has. Also returns which nodes do not vote.
pub(super) async fn join(
    stores: Vec<Arc<dyn LeaseBackend>>,
    context: BackendContext,
    margin: Duration,
    max_ttl: Duration,
) -> Result<(Nodes, Vec<Finding>), BackendError> {
    let quarantine = Quarantine::new(stores.len(), max_ttl, margin);
    let mut nodes = Nodes { stores, context, margin, epoch: 0, quarantine };
    let mut names = PROBED;
    fastrand::shuffle(&mut names);
    let mut last = error(ErrorKind::Unavailable, "no node has answered");
    // Somebody else asked for the same name at the same time: the next name will do.
    let mut is_crossed = false;
    for (tried, name) in names.iter().cycle().take(TRIES).enumerate() {
        if tried > 0 && (!is_crossed || tried % names.len() == 0) {
            nodes.context.sleep_until(nodes.context.now() + PAUSE).await;
        }
        let name: LeaseName = name.parse().map_err(|_| error(ErrorKind::Other, "an illegal name"))?;
        let said = probe(&nodes, &name).await;
        give_back(&nodes, &name, &said);
        refuse_twins(&said)?;
        is_crossed = said.iter().any(|said| matches!(said, Some(Ok((_, Attempt::Held(_))))));
        let epochs: Vec<Option<u64>> = said.iter().map(epoch).collect();
        match membership(&epochs) {
            Membership::Of(epoch) => {
                nodes.epoch = epoch;
                refuse_foreign(&nodes, &epochs).await?;
                return Ok((nodes, not_voting(&said, epoch)));
            }
            Membership::New => {
                found(&nodes, &name).await?;
                is_crossed = true;
            }
            Membership::Partial => last = partial(&epochs),
            Membership::Unknown => last = unknown(&nodes, &name, said),
        }
    }
    Err(last)
}

/// Asks every node for a name that nobody needs, each as somebody else.
async fn probe(nodes: &Nodes, name: &LeaseName) -> Said<Probe> {
    let ttl = nodes.stores.iter().map(|store| store.profile().ttl_min).max().unwrap_or_default();
    let ttl = ttl.max(Duration::from_secs(1));
    nodes
        .ask_all(3, |store| {
            let mut request = AcquireRequest::new(name.clone(), OwnerId::random(), ttl, nodes.context.now());
            request.unaided = true;
            async move { Ok((request.owner, store.acquire(&request).await?)) }
        })
        .await
}

/// Gives back what was probed, without waiting. What is not released ends by itself.
fn give_back(nodes: &Nodes, name: &LeaseName, said: &Said<Probe>) {
    for (store, said) in nodes.stores.iter().zip(said) {
        let Some(Ok((owner, Attempt::Granted(_)))) = said else { continue };
        let claim = Claim::new(name.clone(), *owner, None);
        let (store, request) = (Arc::clone(store), ReleaseRequest::new(claim, nodes.context.now()));
        nodes.context.io().spawn(async move { drop(store.release(&request).await) });
    }
}

fn epoch(said: &Option<Result<Probe, BackendError>>) -> Option<u64> {
    match said {
        Some(Ok((_, Attempt::Granted(grant)))) => Some(grant.token.epoch()),
        _ => None,
    }
}

/// The nodes that failed the probe, or are not in the quorum's epoch. A slow one is not judged.
fn not_voting(said: &Said<Probe>, members: u64) -> Vec<Finding> {
    let out = (1..).zip(said).filter_map(|(node, answer)| {
        let why = match answer {
            Some(Err(error)) => error.message(),
            _ if epoch(answer)? < members => "it is new or has lost its data, and is in quarantine",
            _ => return None,
        };
        Some(NODE_OUT.found(format!("node {node} of {} does not vote: {why}", said.len())))
    });
    out.collect()
}

/// Refuses two nodes that are one store: it would vote twice.
fn refuse_twins(said: &Said<Probe>) -> Result<(), BackendError> {
    let answers =
        || said.iter().enumerate().filter_map(|(node, said)| Some((node, said.as_ref()?.as_ref().ok()?)));
    for (node, (_, attempt)) in answers() {
        let Attempt::Held(contention) = attempt else { continue };
        let Some(holder) = &contention.holder else { continue };
        if let Some((twin, _)) = answers().find(|(_, (owner, _))| owner.fingerprint() == holder.fingerprint) {
            let message = format!(
                "nodes {} and {} are one store, which would vote twice: name each store once",
                twin.min(node) + 1,
                twin.max(node) + 1
            );
            return Err(error(ErrorKind::ConfigInvalid, message));
        }
    }
    Ok(())
}

/// Refuses a member of another quorum: it knows nothing of this one's leases, and would vote at once. Refuses
/// other terms than the founder's, too.
async fn refuse_foreign(nodes: &Nodes, epochs: &[Option<u64>]) -> Result<(), BackendError> {
    let said = nodes.ask_all(3, |store| async move { identity::read(&*store).await }).await;
    // A node in quarantine may have received only some of its ids yet.
    let of_members = said.into_iter().zip(epochs).map(|(ids, epoch)| ids?.ok().filter(|_| *epoch > Some(0)));
    let ids: Vec<Vec<String>> = of_members.map(Option::unwrap_or_default).collect();
    let ours = identity::terms(nodes.stores.len(), nodes.quarantine.max_ttl);
    if let Some(founded) = identity::other_terms(&ids, &ours) {
        let message = format!(
            "this quorum was founded with {founded}, and this client has {ours}: two clients could hold one name. Use the same URL as the other clients"
        );
        return Err(error(ErrorKind::ConfigInvalid, message));
    }
    let Some((one, other)) = identity::mismatch(&ids) else { return Ok(()) };
    let message = format!(
        "nodes {} and {} belong to different quorums: correct the list of nodes, or empty the one that is to join",
        one + 1,
        other + 1
    );
    Err(error(ErrorKind::ConfigInvalid, message))
}

/// Lifts all nodes out of the epoch in which stores begin. May be done by several at once.
async fn found(nodes: &Nodes, name: &LeaseName) -> Result<(), BackendError> {
    let first = Token::from_parts(1, 0).map_err(|e| error(ErrorKind::Other, e.to_string()))?;
    let id = identity::new_id(&identity::terms(nodes.stores.len(), nodes.quarantine.max_ttl));
    let writing = nodes.stores.iter().map(|store| identity::write(&**store, &id));
    futures_util::future::try_join_all(writing).await?;
    let said = nodes.ask_all(PATIENCE, |store| async move {
        match store.facets().admin {
            Some(admin) => admin.raise_floor(None, first).await,
            None => Err(error(ErrorKind::Unsupported, "a node needs admin operations: its epoch is raised")),
        }
    });
    nodes.of_majority("connect", Some(name), said.await).map(drop)
}

fn partial(epochs: &[Option<u64>]) -> BackendError {
    let forgot: Vec<String> =
        (1..).zip(epochs).filter(|(_, e)| **e == Some(0)).map(|(n, _)| n.to_string()).collect();
    error(
        ErrorKind::TokenRegression,
        format!(
            "{} of the {} nodes belong to this quorum, and {} are needed: nodes {} are new or have lost their data. Wait until the longest ttl in use has passed since they started, then raise the epoch of each above those of the others with `leasehold epoch raise`",
            epochs.len() - forgot.len(),
            epochs.len(),
            majority(epochs.len()),
            forgot.join(", ")
        ),
    )
}

fn unknown(nodes: &Nodes, name: &LeaseName, said: Said<Probe>) -> BackendError {
    let errors: Vec<(usize, BackendError)> =
        said.into_iter().enumerate().filter_map(|(node, said)| Some((node, said?.err()?))).collect();
    if errors.len() > nodes.stores.len() - majority(nodes.stores.len()) {
        return nodes.no_majority("connect", Some(name), &errors);
    }
    let away: Vec<String> =
        errors.iter().map(|(node, error)| format!("node {}: {error}", node + 1)).collect();
    let message = format!(
        "this quorum is new, or most of its nodes have lost their data: it needs an answer of every node once ({})",
        away.join("; ")
    );
    error(ErrorKind::Unavailable, message)
}
