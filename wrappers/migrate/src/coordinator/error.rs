//! Why a coordinator refuses a step.

use std::fmt;
use std::time::Duration;

use leasehold_core::{BackendError, LeaseName};

use super::plan::Loss;

/// An error from a migration step. Nothing was changed, unless the variant says otherwise.
#[derive(Clone, thiserror::Error)]
#[non_exhaustive]
pub enum MigrationError {
    /// Both URLs refer to the same store.
    #[error("source and target are the same store, possibly under two names: there is nothing to move")]
    SameStore,
    /// Leases are held in the target.
    #[error(
        "{count} names are held in the target, including {first:?}, and their holders would not be excluded. Stop them, or wait until the names are free"
    )]
    TargetInUse {
        /// The number of held names.
        count: usize,
        /// One of them.
        first: LeaseName,
    },
    /// The target has fenced data of another application.
    #[error(
        "the target has fenced values or high-water marks of its own, for example under {first:?}. A migration would delete the values, and the marks could reject valid tokens. Use an empty store or namespace"
    )]
    TargetHasValues {
        /// One of the names.
        first: LeaseName,
    },
    /// The fenced values of some names exceed the target's [`fenced_bytes_max`](leasehold_core::backend::Profile::fenced_bytes_max).
    #[error(
        "the fenced values of {count} names are too large for the target: those of {largest:?} would take {bytes} bytes there, and it allows {bytes_max} per name; nothing was changed. Purge or shrink them, or choose another store"
    )]
    ValuesTooLarge {
        /// The number of such names.
        count: usize,
        /// The one with the most bytes.
        largest: LeaseName,
        /// What its values would take in the target.
        bytes: usize,
        /// The target's limit.
        bytes_max: usize,
    },
    /// The source has no held names, fenced values or tokens, so it may be the wrong store.
    #[error(
        "the source shows no sign of use; nothing was changed. Check its address, database and namespace, and that source and target are not swapped"
    )]
    SourceUnused,
    /// One of the stores is part of another migration.
    #[error(
        "one of these stores is part of another migration: finish or abort that one first, with its own URL. If the source was only prepared with a wrong target, abort with the same --from and --to as now (after a start, that moves the clients back to the source). If a store has lost its data, see \"Failures\" in the migration guide"
    )]
    AnotherMigration,
    /// A store lacks the id given to [`Migration::with_id`](super::Migration::with_id).
    #[error(
        "the {store} store has no record of this migration id; nothing was changed. Use the URL that `leasehold migrate prepare` printed. If the store has lost its data, see \"Failures\" in the migration guide"
    )]
    WrongId {
        /// `source` or `target`.
        store: &'static str,
    },
    /// The step cannot verify the source of a prepared migration without its id.
    #[error(
        "this migration was prepared; nothing was changed. Give its URL, which `leasehold migrate prepare` printed, instead of the two stores"
    )]
    IdRequired,
    /// A migration between these stores is under way in the other direction.
    #[error("the migration between these two stores runs in the other direction: swap source and target")]
    Exchanged,
    /// An abort named the target of an earlier start. That store was released, and the present migration was not touched.
    #[error(
        "the source has since been paired with another store, and that migration was not aborted. This target is now free for other migrations"
    )]
    FormerTarget,
    /// Clients would lose guarantees, and the loss was not accepted.
    #[error(
        "the target lacks guarantees of the source ({}): accept each loss by name, or choose another store",
        .lost.iter().map(Loss::to_string).collect::<Vec<_>>().join("; ")
    )]
    NotAccepted {
        /// The guarantees that would be lost.
        lost: Vec<Loss>,
    },
    /// The clocks of the stores disagree.
    #[error(
        "the clocks of the two stores are {apart:?} apart: synchronise them, because a store that loses its data restarts its tokens from its clock"
    )]
    ClocksApart {
        /// The difference between the clocks.
        apart: Duration,
    },
    /// Clients use the target alone, for some or all names.
    #[error(
        "it is too late for that: clients may hold names in the target alone. Finish if you have not, and start a migration back instead"
    )]
    TooLate,
    /// The target has no record of a started migration.
    #[error(
        "the target has no record of a started migration; nothing was changed. If the source is lost, abort, stop its clients, wait for their longest TTL, and run `leasehold epoch raise --above TOKEN` on the target before they use it"
    )]
    NotBegun,
    /// The source was declared lost, but has its data.
    #[error("the source is not lost: finish the migration normally, or abort it")]
    SourceThere,
    /// The source has no record of the migration, and clients hold names there.
    #[error(
        "the given source has no record of this migration, and {count} names are held there, including {first:?}; clients were not switched, and that store {}. Check that it is the right store. If it is, and has lost its data, stop those clients or wait until the names are free",
        if *.is_sealed { "is sealed now" } else { "was not changed" }
    )]
    SourceInUse {
        /// The number of held names.
        count: usize,
        /// One of them.
        first: LeaseName,
        /// This call has sealed it.
        is_sealed: bool,
    },
    /// The source was declared lost, but has been used since, so it may be the wrong store.
    #[error(
        "the given source has no record of this migration, but is not empty, so it may belong to another application; nothing was changed. If it is the right store, declare that unmigrated clients use it (--over-unmigrated)"
    )]
    SourceNotEmpty,
    /// The step needs a store that was left out.
    #[error("this needs both stores")]
    StoreMissing,
    /// A store failed or refused a request. The message says which.
    #[error(transparent)]
    Store(#[from] BackendError),
    /// The source was sealed, and did not refuse a trial acquire. Clients were not switched to the target.
    #[error(
        "the source was sealed, but did not refuse a trial acquire; clients were not switched. If its epoch was raised meanwhile, repeat the command. Otherwise its backend does not enforce a floor at the last token of an epoch: run the conformance cases `movable/` against it"
    )]
    SealIgnored,
}

// `unwrap` and a `main` that returns the error print `Debug`.
impl fmt::Debug for MigrationError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl From<MigrationError> for leasehold_core::Error {
    fn from(error: MigrationError) -> Self {
        Self::Other(Box::new(error))
    }
}
