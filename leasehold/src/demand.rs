//! What a program demands of its store: compared when it connects, before anything is granted.
//!
//! `?demand=fifo,survives_failover` in the URL, or [`Registry::demanding`](crate::Registry::demanding), or both. A URL
//! comes from whoever runs the program, and demands from whoever wrote it: neither can take the other's back.

use std::fmt;
use std::str::FromStr;

use leasehold_core::{Durability, LeaseBackend, Order, WaitMode};

use crate::did_you_mean;
use crate::error::ConnectError;
use crate::url::{StoreUrl, is_plain};

/// The parameter of URLs.
pub(crate) const PARAM: &str = "demand";

/// A property that a program requires of its store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Demand {
    /// `fenced`: the store supports values that reject writes with a stale token
    /// ([`FencedStore`](crate::FencedStore)).
    Fenced,
    /// `fifo`: waiters are served first come, first served, across processes.
    Fifo,
    /// `notified`: waiters are notified when a name is free, and do not poll.
    Notified,
    /// `survives_restart`: grants survive a crash of the store.
    SurvivesRestart,
    /// `survives_failover`: grants survive the loss of a minority of machines. The size of an etcd or
    /// ZooKeeper cluster is not checked, although a single member cannot fail over.
    SurvivesFailover,
}

impl Demand {
    /// All demands.
    pub const ALL: [Demand; 5] =
        [Demand::Fenced, Demand::Fifo, Demand::Notified, Demand::SurvivesFailover, Demand::SurvivesRestart];

    /// The demand's name in a URL.
    pub const fn word(self) -> &'static str {
        match self {
            Demand::Fenced => "fenced",
            Demand::Fifo => "fifo",
            Demand::Notified => "notified",
            Demand::SurvivesRestart => "survives_restart",
            Demand::SurvivesFailover => "survives_failover",
        }
    }

    /// Returns `None` if `backend` meets the demand. Otherwise returns what it does instead, as a phrase that
    /// completes "this store …".
    pub fn unmet_by(self, backend: &dyn LeaseBackend) -> Option<&'static str> {
        let profile = backend.profile();
        let (is_met, instead) = match self {
            Demand::Fenced => (backend.facets().fenced.is_some(), "does not support fenced values"),
            Demand::Fifo => (profile.order == Order::Fifo, "does not serve waiters in order"),
            Demand::Notified => (profile.wait == WaitMode::Notify, "makes waiters poll"),
            Demand::SurvivesRestart => {
                (profile.durability >= Durability::Disk, "may lose its leases in a restart")
            }
            Demand::SurvivesFailover if profile.name == "redis" => (
                profile.durability >= Durability::Replicated,
                "may lose its last grants when a replica takes over, unless wait_replicas counts every \
                 replica, the servers have appendonly yes and appendfsync always, and the user has \
                 +config|get to verify that",
            ),
            Demand::SurvivesFailover => (
                profile.durability >= Durability::Replicated,
                "runs on one machine, or may lose its last grants in a failover",
            ),
        };
        (!is_met).then_some(instead)
    }
}

impl fmt::Display for Demand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.word())
    }
}

impl FromStr for Demand {
    type Err = ConnectError;

    /// # Errors
    /// [`ConnectError::UnknownDemand`].
    fn from_str(text: &str) -> Result<Self, ConnectError> {
        let words = || Demand::ALL.into_iter().map(Demand::word);
        Demand::ALL.into_iter().find(|demand| demand.word() == text).ok_or_else(|| {
            ConnectError::UnknownDemand {
                demand: if is_plain(text) && did_you_mean(text, words()).is_some() {
                    text.to_owned()
                } else {
                    "-".to_owned()
                },
                suggestion: did_you_mean(text, words()).map(str::to_owned),
                known: words().map(str::to_owned).collect(),
            }
        })
    }
}

/// Takes the demands out of a URL: the store does not know the parameter.
pub(crate) fn taken(url: StoreUrl) -> Result<(StoreUrl, Vec<Demand>), ConnectError> {
    let words = url.param(PARAM).into_iter().flat_map(|value| value.split(','));
    let demands = words.map(str::parse).collect::<Result<_, _>>()?;
    Ok((url.without_param(PARAM), demands))
}

/// Refuses a store that does not meet all demands.
pub(crate) fn refuse_unmet(
    demands: impl IntoIterator<Item = Demand>,
    backend: &dyn LeaseBackend,
) -> Result<(), ConnectError> {
    for demand in demands {
        if let Some(instead) = demand.unmet_by(backend) {
            return Err(ConnectError::Demand { store: backend.profile().name, demand, instead });
        }
    }
    Ok(())
}
