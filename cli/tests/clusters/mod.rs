//! The clustered set-ups, and the faults that are done to them. `setup_faults.rs` does each fault once to a known holder;
//! `partitions.rs` mixes them while many contend.
//!
//! Every set-up here acknowledges a grant only when it would survive a failover. Each runs in a [`Network`] of its own.

#![allow(dead_code, reason = "each test uses a part")]

#[cfg(feature = "etcd")]
mod etcd;
#[cfg(feature = "postgres")]
pub(crate) mod postgres;
#[cfg(feature = "redis")]
mod redis;
#[cfg(feature = "zk")]
mod zk;

use std::net::SocketAddr;
use std::time::Duration;

use leasehold_testkit::eventually;
use leasehold_testkit::network::{Network, Packets};

/// An election may have to be repeated.
const ELECTED_WITHIN: Duration = Duration::from_secs(60);
/// How old a copy has to be for etcd's tokens to rise over it, as its page has it.
pub(crate) const COPY_AGE: Duration = Duration::from_millis(5_500);

/// Servers that keep leases together, each known by its pid.
pub(crate) trait Setup: Sync + Sized {
    /// Whether the others grant names while the leader is cut off.
    const HAS_MAJORITY: bool;
    /// Whether a client that is connected refuses a stale cluster at the same addresses.
    const REFUSES_A_TWIN: bool = false;
    /// What [`Damage::Full`] does to a read lock.
    const READER_WHEN_FULL: Expected = Expected::Kept;
    /// Whether clients that were connected wait for the holders that [`Damage::Wiped`] has made it forget.
    const DELAYS_AFTER_A_WIPE: bool = false;
    /// What [`Setup::damage`] can do.
    const DAMAGES: &[Damage];

    fn launch() -> Self;
    fn url(&self) -> String;
    /// Everything that clients connect to.
    fn endpoints(&self) -> Vec<SocketAddr>;
    fn servers(&self) -> Vec<i32>;
    fn leader(&self) -> i32;
    fn follower(&self) -> i32;

    /// Returns when the others have done what they do without `leader`.
    fn wait_replaced(&self, leader: i32) {
        eventually(ELECTED_WITHIN, "another server leads", || (self.leader() != leader).then_some(()));
    }

    /// Returns when `member` has caught up, so that the next fault finds a whole set-up.
    fn wait_rejoined(&self, _member: i32) {}

    /// Sets the point that [`Damage::RolledBack`] goes back to.
    fn checkpoint(&self) {}

    /// Does it, and returns when the set-up is whole again. What lasts, lasts while `meanwhile` runs.
    fn damage(&self, what: Damage, meanwhile: impl FnOnce());
}

/// What is done to all servers of a set-up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Damage {
    Restarted,
    Wiped,
    RolledBack,
    Evicted,
    Deleted,
    Maintained,
    Full,
    ReadOnly,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    LeaderIsolated,
    FollowerIsolated,
    Clients(Packets),
    Servers(Damage),
}

/// What a fault does to a lease, if it lasts for longer than the ttl.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Expected {
    /// It goes on.
    Kept,
    /// It is lost, before anybody else is granted the name.
    Lost,
    /// Either of these.
    KeptOrLost,
    /// The store forgets it. Its holder is told by the next renewal, and the next token is larger.
    Forgotten,
}

use Fault::{Clients, FollowerIsolated, LeaderIsolated, Servers};

const OF_THE_NETWORK: [Fault; 8] = [
    LeaderIsolated,
    FollowerIsolated,
    Clients(Packets::Dropped),
    Clients(Packets::RepliesDropped),
    Clients(Packets::Lossy(20)),
    Clients(Packets::Throttled),
    Clients(Packets::Reset),
    Clients(Packets::NewRefused),
];

impl Fault {
    /// All that this set-up offers and that waiters get over.
    pub(crate) fn mixed<S: Setup>() -> Vec<Fault> {
        let all = OF_THE_NETWORK.into_iter().chain(S::DAMAGES.iter().copied().map(Servers));
        all.filter(|fault| !fault.ends_waits()).collect()
    }

    pub(crate) const fn name(self) -> &'static str {
        match self {
            LeaderIsolated => "leader cut off from the other servers",
            FollowerIsolated => "follower cut off from the other servers",
            Clients(Packets::Dropped) => "clients cut off",
            Clients(Packets::RepliesDropped) => "replies dropped",
            Clients(Packets::Lossy(_)) => "a fifth of all packets dropped",
            Clients(Packets::Throttled) => "two packets a second",
            Clients(Packets::Reset) => "connections reset",
            Clients(Packets::NewRefused) => "new connections refused",
            Servers(Damage::Restarted) => "all servers killed and started again",
            Servers(Damage::Wiped) => "all data lost",
            Servers(Damage::RolledBack) => "the last seconds of writes lost",
            Servers(Damage::Evicted) => "keys evicted",
            Servers(Damage::Deleted) => "leases deleted by an operator",
            Servers(Damage::Maintained) => "compacted, defragmented, members changed",
            Servers(Damage::Full) => "no space left",
            Servers(Damage::ReadOnly) => "writes refused",
        }
    }

    pub(crate) const fn expected(self) -> Expected {
        match self {
            Clients(Packets::NewRefused) | Servers(Damage::Maintained | Damage::Full) => Expected::Kept,
            Clients(Packets::Dropped | Packets::RepliesDropped | Packets::Reset)
            | Servers(Damage::ReadOnly) => Expected::Lost,
            LeaderIsolated
            | FollowerIsolated
            | Clients(Packets::Lossy(_) | Packets::Throttled)
            | Servers(Damage::Restarted) => Expected::KeptOrLost,
            Servers(Damage::Wiped | Damage::RolledBack | Damage::Evicted | Damage::Deleted) => {
                Expected::Forgotten
            }
        }
    }

    /// Whether it is a setting of the operator's, which no retry gets over: waiters end with an error that names it.
    pub(crate) fn ends_waits(self) -> bool {
        self == Servers(Damage::ReadOnly)
    }

    /// Does it, and returns when the set-up is whole again. What lasts, lasts while `meanwhile` runs. Returns how many packets
    /// a fault of the network has hit.
    pub(crate) fn strike(
        self,
        setup: &impl Setup,
        network: &Network,
        meanwhile: impl FnOnce(),
    ) -> Option<u64> {
        let servers = setup.servers();
        let isolated = match self {
            Servers(damage) => {
                setup.damage(damage, meanwhile);
                return None;
            }
            Clients(packets) => {
                network.disturb_clients(&servers, packets);
                None
            }
            LeaderIsolated => Some(setup.leader()),
            FollowerIsolated => Some(setup.follower()),
        };
        if let Some(member) = isolated {
            network.isolate(member, &servers);
            if self == LeaderIsolated {
                setup.wait_replaced(member);
            }
        }
        meanwhile();
        let hit = network.heal();
        if let Some(member) = isolated {
            setup.wait_rejoined(member);
        }
        Some(hit)
    }
}

fn hosts(addrs: &[SocketAddr]) -> String {
    addrs.iter().map(ToString::to_string).collect::<Vec<_>>().join(",")
}
