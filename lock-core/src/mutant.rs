//! Planted defects: each breaks one promise on purpose, so that the conformance suite can show that
//! it would notice. Compiled only with `--cfg leasehold_mutants`; a product build has none of it,
//! and [`mutant!`](crate::mutant!) is the constant `false` there.
//!
//! One defect is planted at a time, for the whole process. Where it sits:
//!
//! * what a store does wrong, in [`Defective`] around the memory backend, and in the statements of other backends;
//! * what a holder does wrong with what it asks and is told, in one wrapper between each client and its store;
//! * the few that neither can express, at their own lines, as `mutant!(Name)`.

mod client;
mod store;

pub(crate) use client::{misled, misread};
pub use store::Defective;

use std::sync::atomic::{AtomicUsize, Ordering};

macro_rules! mutants {
    ($($(#[doc = $doc:literal])+ $variant:ident,)+) => {
        /// A defect that can be planted.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
        pub enum Mutant {
            $($(#[doc = $doc])+ $variant,)+
        }

        impl Mutant {
            /// Every defect.
            pub const ALL: &'static [Mutant] = &[$(Mutant::$variant,)+];

            /// The defect's name, as a case's `proven_by` writes it.
            pub fn name(self) -> &'static str {
                match self { $(Mutant::$variant => stringify!($variant),)+ }
            }

            /// The defect in one sentence.
            pub fn sentence(self) -> &'static str {
                match self { $(Mutant::$variant => concat!($($doc),+).trim_ascii(),)+ }
            }
        }
    };
}

mutants! {
    // Locks built on leases.
    /// `Lock::run` does not release.
    RunKeepsTheLock,
    /// A detached lease is released with its guard.
    DetachedLeaseIsReleased,
    /// A leader that lost its lease does not campaign again.
    LeaderDoesNotReturn,
    /// A leader works until the last moment of its lease.
    LeaderHasNoMargin,
    /// Fenced values are forgotten whatever their mark.
    ForgetIgnoresMark,
    /// Several names are inspected in sorted order.
    ManyAreSorted,
    /// A watcher subscribes to its first name only.
    WatcherSeesFirstNameOnly,
    /// A conversion leaves the grant with its old owner.
    ConversionKeepsTheOwner,
    /// A conversion does not compare the owner.
    ConversionIsBlind,
    /// A semaphore has one permit too many.
    PermitBeyondLimit,
    /// A semaphore's limit changes while permits are held.
    LimitChangesWhileInUse,
    /// A client does not read the limit again after it has taken a permit.
    LimitNotConfirmed,
    /// Garbage collection removes the notes of readers that still hold their name.
    LiveReadersAreForgotten,
    /// A reader inspects the name before its attempt.
    ReaderLooksFirst,
    /// A new caller takes a free permit although others wait.
    PermitPassesWaiters,
    /// A caller keeps some of the permits that it asked for when another is refused.
    BundleIsPartial,
    /// A lowered limit does not count the permits above it.
    LoweredLimitForgetsHolders,
    /// A first value is written under the lowest token.
    FirstValueHasLowestToken,
    /// A paused semaphore grants one permit.
    PauseAdmitsOne,
    /// A waiter that needs more permits than a set limit has stays first in the queue.
    OversizedWaiterBlocks,
    /// Waiters of a semaphore and observers poll a store that could notify them.
    WatchOnlyPolls,
    /// The `max_hold` of a set of names includes the wait for its later names.
    HoldStartsAtFirstName,
    /// A migration carries a read lock into the target as an exclusive one.
    ReaderCarriedAsWriter,
    /// Several names are acquired in the caller's order.
    NamesUnsorted,
    /// A failed acquisition of several names keeps those that it got.
    PartialSetKept,
    /// A failed run completes its period.
    FailedRunCounts,
    /// A periodic job does not check the record again after waiting for the lock.
    PeriodNotRechecked,
    /// The record of finished work is given up at the first error.
    RecordNotRetried,
    /// A waiter starts a periodic job as soon as the store is back, before the former holder can record it.
    NoGraceAfterOutage,
    /// A host with a slow clock runs a period although a later one is done.
    SlowClockRepeatsPeriod,
    /// A name remembers only its latest keys.
    OlderKeysAreDropped,

    // The store's side, in the memory backend.
    /// A name that was held before is granted under its old token again.
    StuckToken,
    /// Tokens count from one instead of from the wall clock.
    TokenWithoutClock,
    /// A released record takes its token with it.
    ReleasedTokenForgotten,
    /// A record that ran out takes its token with it.
    ExpiredTokenForgotten,
    /// A record that is collected takes its token with it.
    SweptTokenForgotten,
    /// A token floor in an acquire is ignored.
    TokenFloorIgnored,
    /// A token floor in a repeated acquire is ignored.
    RepeatedFloorIgnored,
    /// A token floor in a renewal is ignored.
    RenewFloorIgnored,
    /// A held name is granted to whoever asks.
    GrantsTwice,
    /// The look at the record and the write of the grant are two steps.
    GrantsOnRace,
    /// A held name is granted to a rival whose ttl is shorter than what the holder has left.
    ShorterTtlSteals,
    /// The same owner asking again gets a new token.
    ReacquireNewToken,
    /// The same owner asking again does not start the countdown anew.
    ReacquireKeepsExpiry,
    /// An owner whose grant has run out is granted the name under its old token.
    OwnExpiredKeepsToken,
    /// A refused try prolongs what it was refused for.
    RefusedTryLeavesTrace,
    /// A refusal does not tell by whom and for how long.
    RefusalTellsNothing,
    /// A grant never runs out.
    ExpiryNeverFires,
    /// A grant runs out at half its time.
    ExpiryTooEarly,
    /// A grant runs out at the last whole second before its time.
    ExpiryInWholeSeconds,
    /// The anchor of a grant lies after the start of the store's countdown.
    GrantAnchorLate,
    /// A release ends anybody's grant.
    ReleaseIgnoresOwner,
    /// A release frees a name that is to stay taken.
    ReleaseIgnoresKeepFor,
    /// A store that cannot keep a name taken releases it all the same when it is asked to.
    KeepForNotRefused,
    /// A second release frees a name that is kept taken.
    KeptNameIsFreedAgain,
    /// A release of nothing says that it released something.
    ReleaseAlwaysReleased,
    /// A renewal extends a grant that has run out.
    RenewRevivesExpired,
    /// A renewal makes a grant that is gone anew.
    RenewRecreates,
    /// A renewal extends anybody's grant.
    RenewIgnoresOwner,
    /// A renewal is acknowledged and not written.
    RenewExtendsNothing,
    /// A renewal changes the token.
    RenewChangesToken,
    /// A batch is answered in reverse order.
    RenewReversesBatch,
    /// A batch is renewed with the ttl of its first renewal.
    RenewUsesFirstTtl,
    /// A batch is renewed with the token floor of its first renewal.
    RenewUsesFirstFloor,
    /// The anchor of a renewal lies after the start of the store's countdown.
    RenewAnchorLate,
    /// A failed batch is answered by one error, however long it is.
    FailedBatchIsShort,
    /// A renewal of unknown outcome is told as a loss.
    FailedRenewalIsLost,
    /// A call whose reply was lost says that nothing was done.
    LostReplyCalledNoEffect,
    /// A renewal finds no connection while a call has one.
    RenewsBehindCalls,
    /// A release wakes nobody.
    WakeLost,
    /// A wake-up before the wait is forgotten.
    WakeNotLatched,
    /// A waiter does not look again when the holder's time is over.
    WaiterSleepsThroughExpiry,
    /// A dropped waiter stays subscribed.
    WaiterLeaks,
    /// A forced release does not compare the token.
    ForceReleaseBlind,
    /// A forced release takes the token with it.
    ForcedTokenForgotten,
    /// A forced release does not tell the holder by whom and why.
    ForceReleaseSilent,
    /// A raised floor is not written.
    RaisedFloorIgnored,
    /// A raised epoch is not written.
    RaisedEpochIgnored,
    /// A look at a name shows the owner id.
    InspectLeaksOwner,
    /// A look at a name shows a time that is beyond the ttl.
    InspectOverstatesRemaining,
    /// What the holder says about itself is not kept.
    HolderInfoDropped,
    /// Names that look alike are one.
    NamesCollapse,
    /// Of a name only the first 200 bytes count.
    NamesCutBehind,
    /// Of a name only the last 200 bytes count.
    NamesCutInFront,
    /// A list leaves out names with unusual characters.
    ListHidesNames,
    /// A list shows names that do not start with the prefix.
    ListIgnoresPrefix,
    /// A resource accepts a token below the highest one.
    FenceAcceptsLower,
    /// A resource refuses the token that it has seen last.
    FenceRefusesEqual,
    /// A value is written some time after its token was checked, and not in the same step.
    MarkApartFromWrite,
    /// A purge forgets the highest token.
    PurgeForgetsMark,
    /// A key or a value beyond the bounds is written.
    FencedBoundsIgnored,
    /// What the profile does not declare is granted all the same.
    UndeclaredIsGranted,
    /// The profile declares less than this store is shipped with.
    ProfileDeclaresLess,
    /// The second connection to a store declares other bounds than the first.
    ProfileOfSecondDiffers,
    /// The margin is as long as the shortest ttl.
    MarginEatsTtl,
    /// A record that cannot be read is granted to whoever asks.
    CorruptIsGranted,
    /// A record that cannot be read is shown as a free name.
    CorruptIsFree,
    /// Preparing the store again empties it.
    PrepareEmpties,
    /// A closed backend goes on.
    CloseForgotten,

    // Readers and permits that the store grants itself.
    /// A reader is admitted although a writer precedes it in the queue.
    ReaderPassesQueuedWriter,
    /// Every entry of a queue is stored as a writer's.
    QueueForgetsModes,
    /// A reader gets the time that the first reader has left.
    ReaderGetsAnothersTtl,
    /// The name stays taken until the expiry of a reader that has left.
    LeavingReaderLeavesItsExpiry,
    /// A writer is granted a name that readers hold.
    WriterIgnoresReaders,
    /// A release finds a reader only if its claim has the mode.
    HintIsTrusted,
    /// A forced release of one reader ends them all.
    ForceIgnoresFingerprint,
    /// A forced release of one reader ignores `keep_for`.
    ForcedReaderKeepsNothing,
    /// A repeated request of a reader or for permits is granted as a new one.
    RetryIsAnotherHolder,
    /// A request for several permits gets one if the others are taken.
    PermitsArePartial,
    /// Permits are granted whoever holds them.
    PermitsIgnoreHolders,
    /// Permits are granted past the waiter that holds the queue's lease.
    PermitsIgnoreTheGate,
    /// Permits are granted whatever the stored limit is.
    LimitIsNotCompared,
    /// A waiter whose entry has expired in a pause sleeps for ever.
    PausedWaiterNeverRejoins,
    /// A client emulates the permits that its store could grant.
    ModesAreEmulated,
    /// A client takes every grant for one without a holder of the other kind.
    RivalIsNeverSeen,

    // The holder's side, in client, guard and watchdog.
    /// The deadline is counted from the reply.
    DeadlineFromReply,
    /// A reply after the end makes a lease valid again.
    LateReplyResurrects,
    /// One failed renewal ends the lease.
    FailedRenewalLoses,
    /// A check looks at no clock.
    CheckIgnoresDeadline,
    /// Nobody is told that a lease is lost.
    LossSignalNeverFires,
    /// Nobody is warned that a renewal failed.
    RiskNeverShown,
    /// Nobody notices that the process was paused.
    PauseUnnoticed,
    /// Work goes on after the loss of its lease.
    RunIgnoresLoss,
    /// A step that needs more time than is left may start.
    EnsureIgnoresNeed,
    /// The watchdog does not renew.
    WatchdogNeverRenews,
    /// Renewals run on the runtime that made the client.
    RenewsOnTheUsersRuntime,
    /// A fixed lease is renewed.
    FixedIsRenewed,
    /// A release leaves the watchdog renewing.
    RenewsAfterRelease,
    /// A release is told as a loss.
    ReleaseTellsLoss,
    /// One due renewal is sent three times.
    RenewalBurst,
    /// A batch is larger than the store takes.
    BatchMaxIgnored,
    /// A maximum hold does not end the lease.
    MaxHoldIgnored,
    /// A business deadline does not end the lease.
    BusinessDeadlineIgnored,
    /// A shortest hold is not kept.
    MinHoldIgnored,
    /// A shortest hold is taken on although the store keeps no name taken.
    MinHoldNotRefused,
    /// A lease without progress goes on.
    ProgressIgnored,
    /// Renewals are planned as if every store answered at once.
    MeasuredIsIgnored,
    /// A limit comes without an announcement.
    LimitUnannounced,
    /// Nobody is called when a limit ends the lease.
    OverrunUntold,
    /// Work goes on until the lease ends.
    StopMarginIgnored,
    /// A step may go on for longer than it asked for.
    PermitOutlivesItsTime,
    /// The name is free while blocking work still runs.
    BlockingWorkFreesTheName,
    /// A lock delay is asked for with the first grant alone, and forgotten after it.
    LockDelayForgotten,
    /// A lock delay is taken on although grants of the store end with a session.
    LockDelayNotRefused,
    /// A ttl is changed although the store cannot change it.
    FixedTtlIsChanged,
    /// Settings that contradict each other are taken.
    ContradictionsTaken,
    /// Anything that is text is taken for a name.
    IllegalNamesTaken,
    /// A changed ttl does not reach the store.
    SetTtlIgnored,
    /// An attempt whose caller went away is dropped with it.
    AbandonedNotCleaned,
    /// An attempt of unknown outcome is taken for a failed one.
    UnknownTakenForFailure,
    /// An attempt that is granted after everybody gave it up is not taken back.
    LateGrantNotReleased,
    /// A late clean-up of an attempt ends what the same client was granted since.
    CleanUpEndsNewerGrant,
    /// A release whose caller went away is dropped with it.
    DroppedReleaseForgotten,
    /// A background release is not tried again.
    ReleaseNotRetried,
    /// A dropped guard releases nothing.
    DropReleasesNothing,
    /// The queue is ignored: a client that has released a name takes it back before the waiters.
    ReturnsAtOnce,
    /// A wait ends with the first try that the store does not answer.
    OutageEndsTheWait,
    /// A wait has no end.
    WaitNeverTimesOut,
    /// A store that does not answer is waited for without end.
    OperationsUnbounded,
    /// A waiter that was woken does not try again.
    WokenDoesNotLook,
    /// The queue entry of a dead waiter never expires.
    QueueEntryNeverExpires,
    /// The next task of a client contends in the store while the client holds the name.
    LocalPlaceEndsAtGrant,
    /// Local waiters do not stand in line.
    LineIsSkipped,
    /// A token that is not larger than one seen before is accepted.
    RegressionUnnoticed,
    /// A step is recorded without the token of its holder.
    StepWithoutToken,
    /// A step that is done is done again.
    StepForgotten,
    /// A holder does not hear that its lease is asked back.
    RevokeUnheard,
    /// Only the first of several readers is shown.
    ReadersShownAsOne,
    /// A reader obeys a revocation that is addressed to other readers.
    RevokeReachesEveryReader,
    /// A shutdown does not wait for clean-ups.
    ShutdownDoesNotWait,
    /// A client that was shut down acquires.
    ShutdownForgotten,
    /// An owner id prints itself.
    OwnerIdPrinted,

    // Other stores: planted in their own statements.
    /// SQLite: a release ends anybody's grant.
    SqliteReleaseIgnoresOwner,
    /// SQLite: a row dated by another clock is taken for expired.
    SqliteTakeoverOfForeignClock,
    /// SQLite: a renewal extends a grant that has run out.
    SqliteRenewRevivesExpired,
    /// SQLite: a name that is to stay taken is freed.
    SqliteKeptIsFreed,
    /// SQLite: a renewal extends anybody's grant.
    SqliteRenewIgnoresOwner,
    /// SQLite: a raised floor is not written.
    SqliteRaisedFloorIgnored,
    /// SQLite: a reader is admitted although a writer precedes it in the queue.
    SqliteReaderPassesWriter,
    /// Redis: a release ends anybody's grant.
    RedisReleaseIgnoresOwner,
    /// Redis: a token is not made of the server's clock.
    RedisTokenWithoutClock,
    /// Redis: a refused attempt leaves no mark, so that the release wakes nobody.
    RedisRefusalUnmarked,
    /// Redis: a renewal extends anybody's grant.
    RedisRenewIgnoresOwner,
    /// Redis: a renewal is acknowledged and not written.
    RedisRenewExtendsNothing,
    /// Redis: a token floor in a renewal is ignored.
    RedisRenewFloorIgnored,
    /// Redis: an attempt that arrives after its last moment is granted.
    RedisLateAttemptGranted,
    /// Redis: a grant compares its token with no floor of its name.
    RedisFloorNotCompared,
    /// Redis: a token floor in an acquire is ignored.
    RedisTokenFloorIgnored,
    /// Redis: a token floor in a repeated acquire is ignored.
    RedisRepeatedFloorIgnored,
    /// Redis: the same owner asking again does not start the countdown anew.
    RedisReacquireKeepsExpiry,
    /// Redis: a release frees a name that is to stay taken.
    RedisKeptNameFreed,
    /// Redis: a forced release does not compare the token.
    RedisForceReleaseBlind,
    /// Redis: a forced release does not tell the holder by whom and why.
    RedisForceReleaseSilent,
    /// Redis: a raised floor of a name is not written.
    RedisRaisedFloorIgnored,
    /// Redis: a raised floor of the namespace is not written.
    RedisRaisedNamespaceIgnored,
    /// Redis: a resource accepts a token below the highest one.
    RedisFenceAcceptsLower,
    /// Redis: a reader is admitted although a writer precedes it in the queue.
    RedisReaderPassesWriter,
    /// Redis: permits that are owed to waiters are granted.
    RedisPermitsPassWaiters,
    /// Redis: a lowered limit does not count the permits above it.
    RedisLoweredLimitForgetsHolders,
    /// Redis: the release of a permit ends anybody's grant.
    RedisPermitReleaseIgnoresOwner,
    /// Redis: every waiter for permits is told that its turn has come.
    RedisPermitWaiterNeverBlocked,
    /// etcd: a grant on a shared lease is dated by its own acquire, and joins any lease that has not run out.
    EtcdAnchorOfTheAcquire,
    /// etcd: a name whose time is over stays taken as long as others keep its lease alive.
    EtcdEndedNameStays,
    /// etcd: the answer to a keep-alive is taken for a sign of life of every key on the lease.
    EtcdKeepAliveProvesTheKey,
    /// etcd: a release ends anybody's grant.
    EtcdReleaseIgnoresOwner,
    /// etcd: a release, an end or a move compares the revision of the key alone, which comes again after a wipe.
    EtcdComparesRevisionsAlone,
    /// etcd: a renewal takes whatever is under the name for its own grant.
    EtcdRenewIgnoresOwner,
    /// etcd: a keep-alive is believed whoever answered it.
    EtcdKeepAliveUnconfirmed,
    /// etcd: a shared lease is kept alive beyond the term that made it, though the leader of that term can still revoke it.
    EtcdLeaseOutlivesItsTerm,
    /// etcd: a released owner gets no tombstone, so that its late attempt is granted.
    EtcdNoTombstone,
    /// etcd: a raised floor does not lift the base of the tokens.
    EtcdFloorNotWritten,
    /// etcd: a grant does not compare the base that its token is made of.
    EtcdMetaNotCompared,
    /// etcd: a waiter trusts a watch that began after its last read.
    EtcdWatchFromNow,
    /// etcd: an acquire does not look who waits.
    EtcdLineIgnored,
    /// etcd: a shared lease with a key that cannot be deleted is kept alive all the same.
    EtcdChunkNeverRetired,
    /// etcd: a name that is to stay taken is freed.
    EtcdKeptIsFreed,
    /// etcd: a writer's queue entry is stored in the key range that readers ignore.
    EtcdReaderPassesWriter,
    /// PostgreSQL: the end of a grant is reckoned before the lock of its row is waited for.
    PostgresExpiryFromExcluded,
    /// PostgreSQL: a release ends anybody's grant.
    PostgresReleaseIgnoresOwner,
    /// PostgreSQL: a renewal extends anybody's grant.
    PostgresRenewIgnoresOwner,
    /// PostgreSQL: an attempt is granted however late it comes.
    PostgresLateAttemptGranted,
    /// PostgreSQL: a raised floor is not written.
    PostgresRaisedFloorIgnored,
    /// PostgreSQL: a name that is to stay taken is freed.
    PostgresKeptIsFreed,
    /// PostgreSQL: a reader is admitted although a writer precedes it in the queue.
    PostgresReaderPassesWriter,
    /// PostgreSQL: permits that are owed to waiters are granted.
    PostgresPermitsPassWaiters,
    /// PostgreSQL: a lowered limit does not count the permits above it.
    PostgresLoweredLimitForgetsHolders,
    /// PostgreSQL: the release of a permit ends anybody's grant.
    PostgresPermitReleaseIgnoresOwner,
    /// ZooKeeper: a node that another session made for this owner is taken for its grant.
    ZkOldNodeAdopted,
    /// ZooKeeper: a deadline moves as long as the client library has not told of the session's end.
    ZkLibraryIsBelieved,
    /// ZooKeeper: a name whose time is over stays taken as long as others keep its session alive.
    ZkEndedNameStays,
    /// ZooKeeper: a session with a node that cannot be deleted is kept alive by its other names.
    ZkSessionNeverRetired,
    /// ZooKeeper: a heartbeat is taken for a sign of life of every node of its session.
    ZkBeatProvesTheNode,
    /// ZooKeeper: a release ends whoever is first in the line.
    ZkReleaseIgnoresOwner,
    /// ZooKeeper: a place in the line is released like a grant.
    ZkPlaceIsReleased,
    /// ZooKeeper: a token is made of the sequence in the node's name.
    ZkTokenOfTheSequence,
    /// ZooKeeper: a raised floor does not lift the base of the tokens.
    ZkFloorNotWritten,
    /// ZooKeeper: a name that is to stay taken is freed.
    ZkKeptIsFreed,
    /// ZooKeeper: a forced release of one reader ends them all.
    ZkForceEndsEveryReader,
    /// Record stores: a reader is admitted although a writer precedes it in the queue.
    RecordLayerReaderPassesWriter,

    // Stalled calls, skewed clocks and facets, in the memory backend.
    /// An acquire reads the record, and then writes without comparing it.
    AcquireInTwoSteps,
    /// An acquire chooses its token, and then only checks that the name is free.
    TokenChosenBeforeTheGrant,
    /// An acquire locks the record between two requests, without a timeout.
    StalledLockBlocksTheName,
    /// A renewal reads the owner, and then writes the expiry without comparing it.
    RenewInTwoSteps,
    /// A release reads the owner, and then deletes without comparing it.
    ReleaseInTwoSteps,
    /// A forced release reads the token, and then deletes without comparing it.
    ForceReleaseInTwoSteps,
    /// An inspection finds an expired record, and then deletes whatever is there.
    InspectDeletesExpired,
    /// A garbage collection finds expired records, and then deletes whatever is there.
    CollectionInTwoSteps,
    /// A fenced write reads the mark, and then writes without comparing it.
    PutInTwoSteps,
    /// An advance reads the mark, and then overwrites it.
    AdvanceInTwoSteps,
    /// A purge reads the mark, and then deletes without comparing it.
    PurgeInTwoSteps,
    /// A raise reads the floor, and then overwrites it.
    RaiseInTwoSteps,
    /// A rival judges expiry by the wall clock of its context.
    ExpiryByWallClock,
    /// A rival judges expiry by its system clock.
    ExpiryBySystemClock,
    /// The token after the last one of an epoch is the first one of the next.
    TokenOverflowsItsEpoch,
    /// A sealed store cannot be reopened.
    SealIsPermanent,
    /// A lower floor replaces a higher one.
    FloorIsOverwritten,
    /// A client reads the epoch only once.
    EpochIsCached,
    /// A name with a high-water mark and no value is not listed.
    FencedNamesOmitMarks,
    /// `fenced_names` stops after one page.
    FencedNamesStopAtOnePage,
    /// A fenced write passes its token through a double.
    FenceRoundsTokens,
    /// A TTL is cut to 32 bits of milliseconds.
    TtlWrapsAt32Bits,
    /// A listing takes `%` in its prefix for a wildcard.
    ListPrefixIsPattern,
    /// Garbage collection counts a TTL from the grant, not from the last renewal.
    CollectionIgnoresRenewals,
    /// Garbage collection does not keep the tokens of the records that it removes.
    CollectionForgetsTokens,
    /// An abandoned acquire is applied after its owner's release.
    ReleaseOvertakesAcquire,
    /// The highest token leaves out released grants.
    HighestTokenOfHoldersOnly,
    /// A member raises its floor although the grant is not held.
    MemberRaisesBlindly,
    /// The audit log returns the records of all names.
    AuditIgnoresPrefix,
    /// An examination empties the store.
    ExaminationEmpties,
    /// The store breaks a rule that its backend verifies.
    BreaksVerifiedRule,
}

/// Nothing planted: beyond every index.
const NONE: usize = usize::MAX;
static PLANTED: AtomicUsize = AtomicUsize::new(NONE);

/// Plants a defect in this process instead of the one before, or none.
pub fn plant(mutant: Option<Mutant>) {
    PLANTED.store(mutant.map_or(NONE, |m| m as usize), Ordering::SeqCst);
}

/// The defect that is planted.
pub fn planted() -> Option<Mutant> {
    Mutant::ALL.get(PLANTED.load(Ordering::Relaxed)).copied()
}

/// Whether this defect is planted.
pub fn is_planted(mutant: Mutant) -> bool {
    PLANTED.load(Ordering::Relaxed) == mutant as usize
}
