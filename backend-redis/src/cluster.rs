//! A cluster: which of its nodes has a name.
//!
//! 1. Names are spread over slots, and each slot has a primary. Any node tells who has which (`CLUSTER NODES`), and
//!    with it a number that grows with each change: all are asked, and the newest answer counts.
//! 2. Each primary is a [`Store`] of its own, with its connections and its clock.
//! 3. A call that fails there makes the next one for this node ask anew: a replica may have taken over. Where a node says
//!    that the name has moved, the call is made again at once ([`crate::backend`]). Nobody else waits for that.
//! 4. A waiter subscribes on the node that has its name.
//! 5. Whoever visits all names makes sure that the primaries have all slots between them, before and after ([`All`]).
//!
//! What can go wrong, and where it is handled:
//! * A slot is being migrated to another node: [`crate::lease::resharding`].
//! * Nobody answers: what was known last is tried again.
//! * Many callers fail at once: one asks for all, and not more often than every [`LOOK_EVERY`].

mod node;

use std::collections::{BTreeSet, HashMap};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use leasehold_backend_common::net::Transport;
use leasehold_backend_common::reconnect::of_attempt;
use leasehold_backend_common::{ConfigError, WithoutSecret as _};
use leasehold_core::{BackendContext, BackendError, BootTime, ErrorKind};
use parking_lot::Mutex;

use self::node::Endpoint;
use crate::config::Node;
use crate::conn::guides::{Told, gather, newest};
use crate::conn::identity::Shard;
use crate::conn::wire::Wire;
use crate::core::{Store, code};
use crate::error::{Does, closed, refused, strange};
use crate::keys::SLOTS;
use crate::lease::resharding::{asked_node, is_migrating};
use crate::{Address, RedisConfig};

/// The least time between two questions for the places.
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// How many primaries a connect tries, and how long each has before the next is tried beside it.
const PRIMARIES_TRIED: usize = 3;
const NEXT_PRIMARY_AFTER: Duration = Duration::from_millis(250);
/// A slot that nobody has.
const NOBODY: u16 = u16::MAX;

/// By node, and by whether it is asked for slots that it imports.
type Stores = HashMap<(Node, bool), Arc<Store>>;

/// What is known of a cluster, and a store for each of its primaries.
#[derive(Debug)]
pub(crate) struct Cluster {
    config: RedisConfig,
    context: BackendContext,
    /// The nodes that the configuration names.
    named: Vec<Node>,
    places: Mutex<Arc<Places>>,
    /// None once it is closed.
    stores: Mutex<Option<Stores>>,
    /// Certificates are read once for each node.
    ways: Mutex<HashMap<Node, Transport>>,
    /// Those of the owners whose calls have failed: another node may have taken over.
    doubted: Mutex<BTreeSet<u16>>,
    /// When they may be asked for again; whoever asks keeps the others waiting.
    asking: tokio::sync::Mutex<BootTime>,
}

/// Who has which slots.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Places {
    /// Primaries and replicas.
    nodes: Vec<Node>,
    /// For each slot its primary among the nodes, or [`NOBODY`]; empty before the first answer.
    owners: Vec<u16>,
    /// For each node, how many replicas it has.
    replicas: Vec<u32>,
}

impl Cluster {
    /// Connects to the cluster that the configuration names, if it names one. The first store never connects.
    pub(crate) async fn connect(
        config: &RedisConfig,
        context: &BackendContext,
    ) -> Result<Option<(Arc<Store>, Arc<Self>)>, BackendError> {
        const OP: &str = "connect";
        let Address::Cluster { nodes, .. } = &config.address else { return Ok(None) };
        let nodes: Vec<Node> = nodes.iter().map(|(host, port)| Node::at(host, *port)).collect();
        let cluster = Arc::new(Cluster {
            config: config.clone(),
            context: context.clone(),
            named: nodes.clone(),
            places: Mutex::new(Arc::new(Places { nodes, ..Places::default() })),
            stores: Mutex::new(Some(HashMap::new())),
            ways: Mutex::default(),
            doubted: Mutex::default(),
            asking: tokio::sync::Mutex::new(BootTime::ZERO),
        });
        let common = Store::new(config.clone(), context.clone())?;
        // One of them stands for all: settings and access lists are each node's own, and are to be alike.
        cluster.look(OP).await?;
        let one = cluster.begin_with_any(OP).await?;
        let has_all = cluster.places().replicas.iter().all(|replicas| config.wait_replicas >= *replicas);
        common.set_replicated(one.is_replicated() && has_all);
        let volatile_epoch = one.conn.identity.volatile_epoch.load(Ordering::Relaxed);
        common.conn.identity.volatile_epoch.store(volatile_epoch, Ordering::Relaxed);
        Ok(Some((common, cluster)))
    }

    /// Connects to one primary. The next one is tried beside it when it is slow or away: others have names of their own.
    async fn begin_with_any(self: &Arc<Self>, op: &'static str) -> Result<Arc<Store>, BackendError> {
        let places = self.places();
        let mut seen = BTreeSet::from([NOBODY]);
        // From the top: a resharding moves a node's lowest slots first.
        let slots = (0..SLOTS).rev().filter(|slot| seen.insert(places.owner(*slot))).take(PRIMARIES_TRIED);
        let began = self.context.now();
        let mut tries: FuturesUnordered<_> = (0..)
            .zip(slots)
            .map(|(turn, slot)| async move {
                self.context.sleep_until(began + NEXT_PRIMARY_AFTER * turn).await;
                let store = self.store(op, slot).await?;
                store.begin(slot).await.map(|()| store)
            })
            .collect();
        let mut trouble = None;
        while let Some(tried) = tries.next().await {
            match tried {
                Err(error) if error.is_retryable() => _ = trouble.get_or_insert(error),
                ended => return ended,
            }
        }
        Err(trouble.unwrap_or_else(|| without_owner(op)))
    }

    fn places(&self) -> Arc<Places> {
        Arc::clone(&self.places.lock())
    }

    /// The primary that has a slot.
    pub(crate) async fn store(
        self: &Arc<Self>,
        op: &'static str,
        slot: u16,
    ) -> Result<Arc<Store>, BackendError> {
        let owner = self.places().owner(slot);
        let is_doubted = owner == NOBODY || self.doubted.lock().contains(&owner);
        if is_doubted {
            self.look(op).await?;
        }
        let places = self.places();
        let node = places.nodes.get(usize::from(places.owner(slot))).ok_or_else(|| without_owner(op))?;
        self.store_at(op, node, false)
    }

    /// The primary that had a slot when the cluster was last asked.
    pub(crate) fn known_store(&self, slot: u16) -> Option<Arc<Store>> {
        let places = self.places();
        self.store_at("waiter", places.nodes.get(usize::from(places.owner(slot)))?, false).ok()
    }

    /// The node that imports a slot, if the error is an `ASK`.
    pub(crate) fn importing(&self, slot: u16, error: &BackendError) -> Option<Arc<Store>> {
        let (places, (host, port)) = (self.places(), asked_node(error)?);
        let host = match host {
            "" | "?" => &places.nodes.get(usize::from(places.owner(slot)))?.host,
            host => host,
        };
        let known = places.nodes.iter().find(|node| node.is_at(host, port));
        self.store_at(error.op(), known.unwrap_or(&Node::at(host, port)), true).ok()
    }

    /// As [`Store::drop_idle_connections`], on all nodes.
    pub(crate) fn drop_idle_connections(&self) {
        self.stores.lock().iter().flat_map(HashMap::values).for_each(|store| store.drop_idle_connections());
    }

    /// All primaries, as far as it is known. None may be missing: it has names of its own.
    pub(crate) async fn primaries(
        self: &Arc<Self>,
        op: &'static str,
    ) -> Result<Vec<Arc<Store>>, BackendError> {
        let is_doubted = self.places().owners.contains(&NOBODY) || !self.doubted.lock().is_empty();
        if is_doubted {
            self.look(op).await?;
        }
        let places = self.places();
        // In the order of their slots, which is the same for all clients.
        let mut seen = BTreeSet::new();
        let nodes = places
            .owners
            .iter()
            .filter(|owner| seen.insert(**owner))
            .map(|owner| places.nodes.get(usize::from(*owner)));
        nodes.map(|node| self.store_at(op, node.ok_or_else(|| without_owner(op))?, false)).collect()
    }

    /// All primaries, for whoever visits all names.
    pub(crate) async fn all(self: &Arc<Self>, op: &'static str) -> Result<All, BackendError> {
        let servers = self.primaries(op).await?;
        if let Ok(shares) = shares(op, &servers).await {
            return Ok(All { servers, shares });
        }
        // What was known may be old.
        self.look(op).await?;
        let servers = self.primaries(op).await?;
        let shares = shares(op, &servers).await?;
        Ok(All { servers, shares })
    }

    fn store_at(
        &self,
        op: &'static str,
        node: &Node,
        is_importing: bool,
    ) -> Result<Arc<Store>, BackendError> {
        let mut stores = self.stores.lock();
        let stores = stores.as_mut().ok_or_else(|| closed(op))?;
        let key = (node.clone(), is_importing);
        if let Some(store) = stores.get(&key) {
            return Ok(Arc::clone(store));
        }
        let store = Store::new(self.config.for_node(node, is_importing), self.context.clone())?;
        if !is_importing {
            store.conn.identity.set_shard(self.places().shard_of(node), self.context.now());
        }
        stores.insert(key, Arc::clone(&store));
        Ok(store)
    }

    fn way_to(&self, node: &Node) -> Result<Transport, ConfigError> {
        let mut ways = self.ways.lock();
        if let Some(way) = ways.get(node) {
            return Ok(way.clone());
        }
        let way = self.config.for_node(node, false).transport(&self.context)?;
        ways.insert(node.clone(), way.clone());
        Ok(way)
    }

    /// Learns from the error of a call for a slot. Whether it is to be made again: the name has moved, and nothing was
    /// done.
    pub(crate) fn has_moved(&self, slot: u16, error: &BackendError) -> bool {
        if matches!(error.kind(), ErrorKind::Unavailable | ErrorKind::Timeout) && !is_migrating(error) {
            self.doubt(slot);
        }
        code(error) == Some("MOVED")
    }

    /// Asks who has a slot before the next call for its node.
    fn doubt(&self, slot: u16) {
        let owner = self.places().owner(slot);
        self.doubted.lock().insert(owner);
    }

    /// Asks for the places. Whoever comes while that is under way waits for the same answer.
    async fn look(self: &Arc<Self>, op: &'static str) -> Result<(), BackendError> {
        let (cluster, known) = (Arc::clone(self), self.places());
        let is_first = known.owners.is_empty();
        // The caller's runtime may have no I/O, or not be there at all. And he may have no time for the answer, which the
        // next one needs.
        let asking = self.context.io().spawn(async move { cluster.look_in_turn(op, &known).await });
        match asking.await {
            Ok(Err(error)) if is_first => Err(error.without_secret(self.config.password.as_ref())),
            // Without an answer, what was known last has to do.
            Ok(_) => Ok(()),
            // The watchdog's runtime has gone.
            Err(_) => Err(closed(op)),
        }
    }

    async fn look_in_turn(&self, op: &'static str, known: &Arc<Places>) -> Result<(), BackendError> {
        let mut not_before = self.asking.lock().await;
        // Somebody has asked meanwhile.
        if !Arc::ptr_eq(known, &self.places()) {
            return Ok(());
        }
        self.context.sleep_until(*not_before).await;
        let told = self.ask_all(op).await;
        *not_before = self.context.now() + LOOK_EVERY;
        let (places, outcome) = match told {
            Ok(places) => (places, Ok(())),
            // A copy, so that those who wait do not ask one after the other. The doubts stay.
            Err(error) => (Places::clone(known), Err(error)),
        };
        let places = Arc::new(places);
        self.publish(&places);
        if outcome.is_ok() {
            self.doubted.lock().clear();
            self.forget_others(&places);
        }
        outcome
    }

    /// Under the lock of the stores, so that no call finds one that does not know its slots yet.
    fn publish(&self, places: &Arc<Places>) {
        let stores = self.stores.lock();
        *self.places.lock() = Arc::clone(places);
        for ((node, is_importing), store) in stores.iter().flatten() {
            store
                .conn
                .identity
                .set_shard(places.shard_of(node).filter(|_| !is_importing), self.context.now());
        }
    }

    async fn ask_all(&self, op: &'static str) -> Result<Places, BackendError> {
        let known = self.places();
        let nodes: BTreeSet<&Node> = known.nodes.iter().chain(&self.named).collect();
        let ways = nodes.into_iter().map(|node| self.way_to(node).map(|way| (node, way)));
        let ways = ways.collect::<Result<Vec<_>, _>>()?;
        let asked: FuturesUnordered<_> =
            ways.iter().map(|(node, way)| ask(op, node, way, &self.config)).collect();
        let is_first = known.owners.is_empty();
        let limit = if is_first { self.config.connect_timeout } else { self.config.op_timeout };
        let answers = gather(&self.context, limit, ways.len(), asked).await;
        answers.and_then(|answers| newest(op, answers)).map_err(of_attempt)
    }

    /// Lets go what belongs to nodes that have gone, and to migrations, which may be over.
    fn forget_others(&self, places: &Places) {
        if let Some(stores) = self.stores.lock().as_mut() {
            stores.retain(|(node, is_importing), _| !is_importing && places.nodes.contains(node));
        }
        let mut ways = self.ways.lock();
        ways.retain(|node, _| places.nodes.contains(node) || self.named.contains(node));
    }

    /// Ends all connections.
    pub(crate) fn close(&self) {
        let stores = self.stores.lock().take();
        stores.iter().flat_map(HashMap::values).for_each(|store| store.close());
    }
}

/// A renewal that has no answer yet. Dropped, it was given up: its node may hang, and another one have taken over.
pub(crate) struct Pending<'a> {
    pub(crate) cluster: &'a Cluster,
    pub(crate) slot: u16,
    pub(crate) is_over: bool,
}

impl Drop for Pending<'_> {
    fn drop(&mut self) {
        if !self.is_over {
            self.cluster.doubt(self.slot);
        }
    }
}

/// All servers, for whoever visits all names.
pub(crate) struct All {
    pub(crate) servers: Vec<Arc<Store>>,
    /// The slots of each of them; none outside of a cluster.
    shares: Vec<String>,
}

impl All {
    /// The only one.
    pub(crate) fn alone(server: &Arc<Store>) -> Self {
        All { servers: vec![Arc::clone(server)], shares: Vec::new() }
    }

    /// Refuses what was found with them where slots have moved since, or a replica has taken over: a name may have been
    /// met nowhere.
    pub(crate) async fn stayed(&self, op: &'static str) -> Result<(), BackendError> {
        if self.shares.is_empty() || shares(op, &self.servers).await? == self.shares {
            return Ok(());
        }
        Err(moving(op))
    }
}

/// The slots of each of these servers, as it says itself. They are to have all slots between them.
async fn shares(op: &'static str, servers: &[Arc<Store>]) -> Result<Vec<String>, BackendError> {
    let question = redis::cmd("CLUSTER").arg("NODES").take();
    let (mut shares, mut count) = (Vec::with_capacity(servers.len()), 0);
    for server in servers {
        let answer = server.command(op, Does::Read, &question).await?;
        let text: String = redis::from_redis_value(answer).map_err(|_| strange(op, Does::Read))?;
        let (share, slots) = own_slots(&text).unwrap_or_default();
        shares.push(share);
        count += slots;
    }
    if count == usize::from(SLOTS) { Ok(shares) } else { Err(moving(op)) }
}

/// The slots of the node that answers `CLUSTER NODES`, and how many they are; none where it is a replica, or one of them
/// is on its way.
fn own_slots(text: &str) -> Option<(String, usize)> {
    let mut nodes = text.lines().map(|line| line.split(' ').collect::<Vec<_>>());
    let own = nodes.find(|fields| fields.get(2).is_some_and(|flags| flags.contains("myself")))?;
    let slots = own.get(8..).filter(|_| own[2].contains("master"))?;
    let mut count = 0;
    for slot in slots {
        count += range(slot)?.count();
    }
    Some((slots.join(" "), count))
}

/// `first-last`, or one slot. What stands in brackets is on its way, and no range.
fn range(text: &str) -> Option<RangeInclusive<usize>> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    Some(first.parse().ok()?..=last.parse().ok()?)
}

fn without_owner(op: &'static str) -> BackendError {
    let message = "no cluster node serves this name now: check for a failed primary without a replica (redis-cli \
         --cluster check)";
    refused(op, ErrorKind::Unavailable, message)
}

fn moving(op: &'static str) -> BackendError {
    let message = "the cluster is resharding or failing over, so some names would be missed. Retry when it has \
         finished";
    refused(op, ErrorKind::Unavailable, message)
}

/// What one node tells.
async fn ask(
    op: &'static str,
    node: &Node,
    way: &Transport,
    config: &RedisConfig,
) -> Result<Told<Places>, BackendError> {
    let wire = Wire::connect(op, way).await?;
    let text = node.members(op, &wire, way, config).await?;
    // Only this command shows the preference, and the user may lack the right to it.
    let slots = wire.ask(op, way, config, &[redis::cmd("CLUSTER").arg("SLOTS").take()]).await;
    // Without it, a certificate is more likely to have the name.
    let guessed = if config.is_encrypted() { Endpoint::Hostname } else { Endpoint::Ip };
    let endpoint = slots.ok().and_then(|slots| Endpoint::preferred(slots.first()?)).unwrap_or(guessed);
    Places::read(&text, &node.host, endpoint).ok_or_else(|| strange(op, Does::Read))
}

impl Places {
    fn owner(&self, slot: u16) -> u16 {
        self.owners.get(usize::from(slot)).copied().unwrap_or(NOBODY)
    }

    /// None for a node without slots.
    fn shard_of(&self, node: &Node) -> Option<Shard> {
        let at = self.nodes.iter().position(|known| known == node)?;
        let slot = (0..SLOTS).rfind(|slot| usize::from(self.owner(*slot)) == at)?;
        Some(Shard { slot, replicas: *self.replicas.get(at)? })
    }

    /// Reads the answer to `CLUSTER NODES` of the node at `asked`, which may not know its own address.
    ///
    /// `<id> <ip:port@bus[,hostname]> <flags> <primary's id> <ping> <pong> <epoch> <link> <slot> <slot-slot> …`
    fn read(text: &str, asked: &str, endpoint: Endpoint) -> Option<Told<Self>> {
        let mut places = Places { owners: vec![NOBODY; usize::from(SLOTS)], ..Places::default() };
        let (mut epoch, mut ids, mut replicas) = (0_u64, Vec::new(), HashMap::<&str, u32>::new());
        for line in text.lines() {
            let fields: Vec<&str> = line.split(' ').collect();
            let [id, address, flags, primary, _, _, number, _, slots @ ..] = fields.as_slice() else {
                return None;
            };
            let is = |flag: &str| flags.split(',').any(|known| known == flag);
            // One that is away may be back, and take over.
            if is("slave") {
                *replicas.entry(*primary).or_default() += 1;
            }
            if is("fail") || is("noaddr") || is("handshake") {
                continue;
            }
            let at = u16::try_from(places.nodes.len()).ok()?;
            places.nodes.push(Node::read(id, address, asked, endpoint)?);
            ids.push(*id);
            if is("master") {
                epoch = epoch.max(number.parse().ok()?);
                for slots in slots.iter().filter(|slots| !slots.starts_with('[')) {
                    places.owners.get_mut(range(slots)?)?.fill(at);
                }
            }
        }
        places.replicas = ids.iter().map(|id| replicas.get(id).copied().unwrap_or(0)).collect();
        Some(Told { epoch, what: places })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODES: &str = "\
07c37df 127.0.0.1:30004@31004,h4 slave e7d1eec 0 1426238317239 4 connected
67ed2db 127.0.0.1:30002@31002,h2 master - 0 1426238316232 2 connected 5461-10922
292f8b3 127.0.0.1:30003@31003,h3,shard-id=1 master - 0 1426238318243 3 connected 10923-16382 16383 [93-<-67ed2db]
6ec2392 127.0.0.1:30005@31005 slave,fail e7d1eec 0 1426238316232 5 disconnected
824fe11 :0@0 master,noaddr - 0 1426238317741 6 disconnected
e7d1eec :30001@31001 myself,master - 0 0 7 connected 0-5460
";

    #[test]
    fn the_places_of_names_are_read() {
        let Told { epoch, what: places } =
            Places::read(NODES, "asked", Endpoint::Ip).expect("an answer of a node");
        let addresses: Vec<_> = places.nodes.iter().map(|node| (node.host.as_str(), node.port)).collect();
        assert_eq!(
            addresses,
            [("127.0.0.1", 30004), ("127.0.0.1", 30002), ("127.0.0.1", 30003), ("asked", 30001)]
        );
        let owners = [0, 5460, 5461, 10922, 10923, 16383].map(|slot: usize| places.owners[slot]);
        assert_eq!(owners, [3, 3, 1, 1, 2, 2]);
        let shard = places.shard_of(&places.nodes[3]);
        assert_eq!(shard, Some(Shard { slot: 5460, replicas: 2 }), "a replica that is away may be back");
        assert_eq!((epoch, places.shard_of(&places.nodes[0])), (7, None));

        let named = Places::read(NODES, "asked", Endpoint::Hostname).expect("an answer of a node").what;
        let hosts: Vec<&str> = named.nodes.iter().map(|node| node.host.as_str()).collect();
        assert_eq!(hosts, ["h4", "h2", "h3", "asked"]);
        let unknown = Places::read(NODES, "asked", Endpoint::Unknown).expect("an answer of a node").what;
        assert!(unknown.nodes.iter().all(|node| node.host == "asked"), "{:?}", unknown.nodes);

        // A primary that is down and has no replica.
        let down = NODES.replace("master - 0 1426238316232", "master,fail - 0 1426238316232");
        assert_eq!(Places::read(&down, "asked", Endpoint::Ip).expect("an answer").what.owners[5461], NOBODY);
        for wrong in ["x", "a b master - 0 0 1 connected", "a b:1 master - 0 0 1 connected 0-16384"] {
            assert!(Places::read(wrong, "asked", Endpoint::Ip).is_none(), "{wrong}");
        }
    }

    /// Whoever visits all names would miss one that is on its way, or that another node has by now.
    #[test]
    fn a_node_tells_its_own_slots_where_none_is_on_its_way() {
        assert_eq!(own_slots(NODES), Some(("0-5460".to_owned(), 5461)));
        let is_leaving = ("0-5460", "0-5460 [93->-67ed2db]");
        for (from, to) in [is_leaving, ("myself,master", "myself,slave"), ("myself,", "")] {
            assert_eq!(own_slots(&NODES.replace(from, to)), None, "{to}");
        }
    }
}
