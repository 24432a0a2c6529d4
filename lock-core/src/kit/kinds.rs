//! Every kind of record that leasehold keeps for itself, and when it is removed. The names are part of the stored format.
//!
//! Steps, revocations and progress have no kind: they are fenced values of the user's name, whose mark may fence the user's
//! own resources. They go with [`LeaseClient::forget_values`](crate::LeaseClient::forget_values).

use crate::LeaseName;

/// When a record is removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Removal {
    /// It is a lease, and goes like any other free name.
    AsLease,
    /// When the lock is free, so that its readers have left.
    WithReaders,
    /// When the semaphore has no holder and no waiter, unless an operator has set its limit.
    WhenIdle,
    /// When the lock is free, and all its runs were reset or have expired.
    WhenSpent,
    /// Never. Their number does not depend on the number of names.
    Never,
}

macro_rules! kinds {
    ($($kind:ident $prefix:literal $removal:ident,)+) => {
        /// The kind of a name that begins with [`LeaseName::RESERVED`].
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum RecordKind {
            $(#[doc = concat!("The names that continue with `", $prefix, "`.")] $kind,)+
        }

        impl RecordKind {
            /// A kind precedes those whose prefix it begins with.
            pub const ALL: &[Self] = &[$(Self::$kind,)+];

            /// What follows [`LeaseName::RESERVED`].
            pub const fn prefix(self) -> &'static str {
                match self {
                    $(Self::$kind => $prefix,)+
                }
            }

            /// When records of this kind are removed.
            pub const fn removal(self) -> Removal {
                match self {
                    $(Self::$kind => Removal::$removal,)+
                }
            }
        }
    };
}

// Only readers of 0.1.6 write `Gate`, `Closing`, and the four kinds from `Readers` to `ClosedGroupApart`.
kinds! {
    Gate "gate/" AsLease,
    PermitGate "permit-gate/" AsLease,
    Closing "closing/" AsLease,
    Vote "ill/" AsLease,
    Mailbox "renewals-" AsLease,
    Readers "readers/" WithReaders,
    ClosedGroup "readers-closed/" WithReaders,
    ReadersApart "migration:readers/" WithReaders,
    ClosedGroupApart "migration:closed/" WithReaders,
    ReaderNotes "reader-notes/" WithReaders,
    Limit "limit/" WhenIdle,
    Periods "once/" WhenSpent,
    KeyList "once-for/" WhenSpent,
    KeyIndex "once-keys/" WhenSpent,
    KeyPage "once-keys-" WhenSpent,
    Bell "revokes" Never,
    Quorum "quorum/" Never,
    Migration "migration" Never,
    Clock "clock/" AsLease,
    CleanUp "clean-up" Never,
}

impl RecordKind {
    /// `None` for a user's name, and for the record of a later release.
    pub fn of(record: &LeaseName) -> Option<Self> {
        let rest = record.as_str().strip_prefix(LeaseName::RESERVED)?;
        Self::ALL.iter().copied().find(|kind| rest.starts_with(kind.prefix()))
    }

    /// The lock that `record` belongs to, whatever its kind.
    pub(crate) fn any_lock_of(record: &LeaseName) -> Option<LeaseName> {
        let kind = Self::of(record)
            .filter(|kind| kind.removal() != Removal::Never && !matches!(kind, Self::Vote | Self::Clock))?;
        Self::lock_of(record, kind.removal())
    }

    /// The lock that `record` belongs to, if its kind has the rule `removal`.
    pub fn lock_of(record: &LeaseName, removal: Removal) -> Option<LeaseName> {
        Self::of(record).filter(|kind| kind.removal() == removal)?;
        LeaseName::new(record.as_str().split_once('/')?.1).ok()
    }
}
