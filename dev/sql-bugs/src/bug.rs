//! The bugs that can be switched on.

use std::str::FromStr;

macro_rules! bugs {
    ($($(#[$doc:meta])+ $name:ident,)+) => {
        /// A mistake that the author of a backend could make.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Bug {
            $($(#[$doc])+ $name,)+
        }

        impl Bug {
            /// Every bug.
            pub const ALL: &[Bug] = &[$(Bug::$name),+];
        }
    };
}

bugs! {
    /// Acquire reads that the name is free, and then writes unconditionally.
    AcquireReadsThenWrites,
    /// Release reads the owner, and then frees the name unconditionally (GET, then DEL).
    ReleaseReadsThenWrites,
    /// A renewal reads the owner, and then writes its grant back unconditionally.
    RenewalReadsThenWrites,
    /// A forced release reads the token, and then frees the name unconditionally.
    ForcedReleaseReadsThenWrites,
    /// A fenced write checks the high-water mark in one statement and stores the value in another.
    PutReadsThenWrites,
    /// Acquire reads the floor, and writes its grant even if the floor has risen since.
    FloorReadBeforeWrite,
    /// Acquire does not check whether its conditional update changed a row.
    AffectedRowsIgnored,
    /// Acquire takes an insert that found an existing row for one that inserted it.
    FoundRowTakenForInserted,
    /// Calls lock the row in a transaction, so a stalled client blocks the name beyond its TTL.
    TransactionStaysOpen,
    /// The release of an abandoned acquire writes nothing, so that acquire can still be applied afterwards.
    AbandonedAcquireLands,

    /// Release does not compare the owner.
    ReleaseIgnoresOwner,
    /// A renewal does not compare the owner.
    RenewalIgnoresOwner,
    /// A renewal revives a grant that has expired.
    RenewalIgnoresExpiry,
    /// The owner identifies the client instead of the acquisition, so two tasks of one process share a grant.
    OwnerIsTheClient,
    /// A repeated acquire by the holder succeeds without resetting the expiry.
    RetryKeepsOldExpiry,
    /// The results of a batch of renewals come in the table's order instead of the request's.
    BatchInTableOrder,

    /// Expiry follows the client's wall clock.
    ExpiryByWallClock,
    /// Expiry follows `BackendContext::now`, which differs between machines.
    ExpiryByContextClock,
    /// The server's time is read in whole seconds.
    ClockInWholeSeconds,
    /// A contender judges the holder's expiry by its own TTL.
    ExpiryByContendersTtl,
    /// The TTL is sent as a 32-bit number of milliseconds, which wraps after 49 days.
    TtlWrapsAt32Bits,
    /// The holder's deadline counts from the response instead of the request.
    AnchorAfterResponse,

    /// Names are compared without regard to case, as in MySQL's default collation.
    NamesIgnoreCase,
    /// Names are compared without trailing spaces, as in a `PAD SPACE` collation.
    NamesIgnoreTrailingSpaces,
    /// Only the first 255 characters of a name are compared, as in a `VARCHAR(255)` that truncates.
    NamesTruncated,
    /// The prefix of a listing goes into `LIKE` unescaped, so `_` and `%` are wildcards.
    PrefixIsLikePattern,

    /// The token is a counter in the lease's row, and a release discards it.
    ReleaseResetsCounter,
    /// The token is `floor + 1` without an overflow check, so a sealed store grants in the next epoch.
    TokenOverflowsSeal,
    /// `raise_floor` assigns the floor, so a smaller token lowers it.
    FloorCanFall,
    /// Fenced writes pass the token through a double, which rounds it above 2^53.
    FenceRoundsTokens,
    /// A purge deletes the high-water mark with the values.
    PurgeDropsMark,
    /// Garbage collection deletes rows without raising the floor to their tokens.
    CollectionForgetsTokens,
    /// Garbage collection counts the TTL from the grant, so it deletes leases that were renewed.
    CollectionIgnoresRenewals,

    /// Both methods of `Movable` panic.
    MovablePanics,
    /// `Movable::epoch` returns the epoch that it read first.
    EpochIsCached,
    /// `Movable::fenced_names` omits names that have a high-water mark and no value.
    FencedNamesOmitMarks,
    /// `Movable::fenced_names` stops after its first page.
    FencedNamesStopAtOnePage,

    /// A write whose response is lost is reported as having had no effect.
    LostResponseCalledHarmless,
    /// A renewal that fails is reported as a lost lease.
    RenewalErrorIsLoss,
    /// A connection that failed goes back into the pool.
    BrokenConnectionReused,
}

impl FromStr for Bug {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        let found = Bug::ALL.iter().copied().find(|bug| format!("{bug:?}") == name);
        found.ok_or_else(|| format!("there is no bug named {name:?}; the bugs are {:?}", Bug::ALL))
    }
}
