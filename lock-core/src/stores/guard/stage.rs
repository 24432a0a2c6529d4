//! The stages of a migration, and the stores that clients lock in each.

use serde::{Deserialize, Serialize};

/// One of the two stores.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Side {
    /// The store that clients leave.
    Source,
    /// The store that they move to.
    Target,
}

/// Which stores a client locks. Adjacent phases have a store in common, so their clients exclude each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Phase {
    /// The source alone.
    Source,
    /// The source, then the target.
    Both,
    /// The target alone.
    Target,
}

impl Phase {
    /// All of them, in the order of a migration.
    pub const ALL: [Phase; 3] = [Phase::Source, Phase::Both, Phase::Target];

    /// Whether a client of this phase locks that store.
    pub const fn locks(self, side: Side) -> bool {
        match side {
            Side::Source => !matches!(self, Phase::Target),
            Side::Target => !matches!(self, Phase::Source),
        }
    }

    /// Whether clients of the two phases exclude each other.
    pub const fn is_beside(self, other: Phase) -> bool {
        (self as u8).abs_diff(other as u8) <= 1
    }

    /// The phase's name in lease names and reports.
    pub const fn word(self) -> &'static str {
        match self {
            Phase::Source => "source",
            Phase::Both => "both",
            Phase::Target => "target",
        }
    }
}

/// The stage of a migration, as recorded in the source.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Stage {
    /// Not started, or aborted.
    Source,
    /// Clients lock both stores.
    Both,
    /// As [`Stage::Both`], and the source refuses new grants, or is about to.
    Sealed,
    /// As [`Stage::Both`], and the source is being reopened.
    Opening,
    /// The source is being sealed, and clients do not wait for that. They lock both stores, or only the
    /// target for a name that is sealed and free in the source. Irreversible.
    Draining,
    /// Clients lock only the target. Irreversible.
    Target,
}

impl Stage {
    /// All of them.
    pub const ALL: [Stage; 6] =
        [Stage::Source, Stage::Both, Stage::Sealed, Stage::Opening, Stage::Draining, Stage::Target];

    /// The phase in which clients act.
    pub const fn phase(self) -> Phase {
        match self {
            Stage::Source => Phase::Source,
            Stage::Both | Stage::Sealed | Stage::Opening | Stage::Draining => Phase::Both,
            Stage::Target => Phase::Target,
        }
    }

    /// The stage's name in reports.
    pub const fn word(self) -> &'static str {
        match self {
            Stage::Source => "source",
            Stage::Both => "both",
            Stage::Sealed => "sealed",
            Stage::Opening => "opening",
            Stage::Draining => "draining",
            Stage::Target => "target",
        }
    }
}
