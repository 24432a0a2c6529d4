//! Servers that share the names between them.

use std::net::SocketAddr;
use std::time::Duration;

use super::server::START_WITHIN;
use super::{RedisOptions, RedisServer, Reply, StartError};
use crate::eventually;

/// Nodes tell each other of themselves twice in this time: the sooner, the sooner they know each other.
const MEETING_MS: &str = "2000";
/// How many slots there are.
const SLOTS: usize = 16_384;
/// A vote takes a second or two, and many more where the processors are busy.
const TAKEN_OVER_WITHIN: Duration = Duration::from_secs(60);

/// A cluster of which each primary has one replica. Dropped, all nodes are killed.
#[derive(Debug)]
pub struct RedisCluster {
    nodes: Vec<RedisServer>,
}

impl RedisCluster {
    /// So many primaries, each with a replica, as `options` say. A primary that is silent for `down_after` is replaced.
    ///
    /// # Errors
    /// See [`StartError`].
    ///
    /// # Panics
    /// When they have not found each other after 20 s.
    pub fn start(options: &RedisOptions, primaries: usize, down_after: Duration) -> Result<Self, StartError> {
        let options = options
            .clone()
            .config("cluster-enabled", "yes")
            // Beside the data: a node that starts without them is still a member.
            .config("cluster-config-file", "../nodes.conf")
            .config("cluster-node-timeout", MEETING_MS)
            // Whoever is there serves what he has, and a replica takes over however long it was cut off.
            .config("cluster-require-full-coverage", "no")
            .config("cluster-replica-validity-factor", "0")
            // Clients are told of a replica when it has heard from its primary, which is every 10 s.
            .config("repl-ping-replica-period", "1");
        let nodes = (0..2 * primaries).map(|_| options.clone().start()).collect::<Result<Vec<_>, _>>()?;
        for (at, node) in nodes.iter().enumerate() {
            // Before they know each other, so that nobody has to settle who came first.
            node.must(["CLUSTER", "SET-CONFIG-EPOCH", &(at + 1).to_string()]);
            if at < primaries {
                let slots = at * SLOTS / primaries..(at + 1) * SLOTS / primaries;
                let words = ["CLUSTER", "ADDSLOTS"].map(str::to_owned);
                node.must(words.into_iter().chain(slots.map(|slot| slot.to_string())));
            }
            for earlier in &nodes[..at] {
                earlier.must(["CLUSTER", "MEET", "127.0.0.1", &node.port().to_string()]);
            }
        }
        let all = |what: &str, look: &dyn Fn(&str) -> bool| {
            eventually(START_WITHIN, what, || {
                let listed = |node: &RedisServer| node.must(["CLUSTER", "NODES"]).text().unwrap_or_default();
                nodes.iter().all(|node| look(&listed(node))).then_some(())
            });
        };
        all("the nodes have met", &|listed| {
            listed.lines().count() == nodes.len() && !listed.contains("handshake")
        });
        for (primary, replica) in nodes.iter().zip(&nodes[primaries..]) {
            let id = primary.must(["CLUSTER", "MYID"]).text().unwrap_or_default();
            replica.must(["CLUSTER", "REPLICATE", &id]);
        }
        nodes[primaries..].iter().for_each(RedisServer::wait_linked);
        all("every node knows the replicas", &|listed| listed.matches("slave").count() == primaries);
        eventually(START_WITHIN, "every node serves", || {
            let state = |node: &RedisServer| node.must(["CLUSTER", "INFO"]).text().unwrap_or_default();
            nodes.iter().all(|node| state(node).contains("cluster_state:ok")).then_some(())
        });
        for node in &nodes {
            node.must(["CONFIG", "SET", "cluster-node-timeout", &down_after.as_millis().to_string()]);
        }
        Ok(RedisCluster { nodes })
    }

    /// First the primaries, then the replica of each in the same order, as they were in the beginning.
    pub fn nodes(&self) -> &[RedisServer] {
        &self.nodes
    }

    /// Where all nodes listen.
    pub fn addrs(&self) -> Vec<SocketAddr> {
        self.nodes.iter().map(RedisServer::addr).collect()
    }

    /// `redis+cluster://` and all nodes, without a login.
    pub fn url(&self) -> String {
        let addrs: Vec<String> = self.addrs().iter().map(SocketAddr::to_string).collect();
        format!("redis+cluster://{}", addrs.join(","))
    }

    /// The primary that serves a key, once there is one.
    ///
    /// # Panics
    /// When there is none after 60 s.
    #[track_caller]
    pub fn primary_of(&self, key: &str) -> &RedisServer {
        // All others send away whoever asks.
        let serves = |node: &&RedisServer| {
            node.runs() && node.command(["EXISTS", key]).is_ok_and(|reply| reply.integer().is_some())
        };
        eventually(TAKEN_OVER_WITHIN, "a node serves the key", || self.nodes.iter().find(serves))
    }

    /// The replica of a primary.
    ///
    /// # Panics
    /// When it has none after 20 s.
    #[track_caller]
    pub fn replica_of(&self, primary: &RedisServer) -> &RedisServer {
        let port = i64::from(primary.port());
        let follows = |node: &&RedisServer| {
            // `slave`, host, port, …
            let role = if node.runs() { node.command(["ROLE"]).ok() } else { None };
            role.is_some_and(|role| role.items().get(2).is_some_and(|told| told.integer() == Some(port)))
        };
        eventually(START_WITHIN, "a replica follows the primary", || self.nodes.iter().find(follows))
    }

    /// Moves the slot of a key, with all that is in it, to another primary.
    ///
    /// # Panics
    /// When there is no other, or a node does not do its part.
    #[track_caller]
    pub fn move_slot_of(&self, key: &str) -> &RedisServer {
        let from = self.primary_of(key);
        let is_primary = |node: &&RedisServer| {
            let role = if node.runs() { node.command(["ROLE"]).ok() } else { None };
            let role = role.and_then(|role| role.items().first()?.text());
            node.port() != from.port() && role.as_deref() == Some("master")
        };
        let to = self.nodes.iter().find(is_primary).expect("another primary");
        let id = |node: &RedisServer| node.must(["CLUSTER", "MYID"]).text().expect("an id");
        let (old, new, port) = (id(from), id(to), to.port().to_string());
        let slot = from.must(["CLUSTER", "KEYSLOT", key]).integer().expect("a slot").to_string();
        to.must(["CLUSTER", "SETSLOT", &slot, "IMPORTING", &old]);
        from.must(["CLUSTER", "SETSLOT", &slot, "MIGRATING", &new]);
        // Until none is left: clients may be writing.
        loop {
            let keys = from.must(["CLUSTER", "GETKEYSINSLOT", &slot, "1000"]);
            if keys.items().is_empty() {
                break;
            }
            for key in keys.items().iter().filter_map(Reply::text) {
                from.must(["MIGRATE", "127.0.0.1", &port, &key, "0", "5000"]);
            }
        }
        for node in [to, from] {
            node.must(["CLUSTER", "SETSLOT", &slot, "NODE", &new]);
        }
        to
    }
}
