//! What is asked of a backend and what it answers: small argument structs, owned replies.

use std::sync::Arc;
use std::time::Duration;

use crate::{BackendError, BootTime, HolderInfo, LeaseName, OwnerId, Permits, Token};

/// How a name is shared among its holders.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Default)]
#[non_exhaustive]
pub enum Mode {
    /// One holder.
    #[default]
    Exclusive,
    /// Any number of shared holders, and no exclusive holder at the same time. Those that overlap should have the same
    /// token, which fences and migrations rely on. Each has its own expiry.
    ///
    /// A reader is refused while the holders' token is not above its `token_floor`. It cannot join in a sealed store.
    Shared,
    /// At most `of` holders. The client does not send it: [`Lock::limit`](crate::Lock::limit) uses [`Mode::Permits`].
    Permit {
        /// The maximum number of concurrent holders. All clients of this name must use the same value.
        of: u32,
    },
    /// Permits of the [`Semaphore`](crate::Semaphore) whose queue is the request's name. Only a store that
    /// [grants permits](crate::Facets::grants_permits) gets it.
    Permits(Permits),
}

/// What the store does with a refused attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Default)]
#[non_exhaustive]
pub enum Admission {
    /// It keeps no state for the attempt.
    #[default]
    Try,
    /// It adds an entry with its own TTL to the name's queue. A retry with the same owner renews the entry.
    Queue,
}

/// The other kind of holder that a name can have. A store that [checks rivals](crate::Facets::checks_rivals) looks for it at
/// [`Rival::stored_name`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Rival {
    /// The permits of this name. They are absent if its [limit](crate::Semaphore::LIMIT_KEY) is not stored.
    Permits(LeaseName),
    /// The lock of this name. It is absent if it is neither held nor kept.
    Lock(LeaseName),
}

/// A request to acquire a name.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct AcquireRequest {
    /// The name.
    pub name: LeaseName,
    /// The requesting owner. The request is idempotent: a retry by the same owner gets the same token and a
    /// new expiry.
    pub owner: OwnerId,
    /// How the name is shared.
    pub mode: Mode,
    /// How long the store keeps the name for this owner unless it is renewed: TTL + lock_delay.
    pub store_ttl: Duration,
    /// The part of `store_ttl` that delays the next holder after an unclean end. Session-based stores use it.
    pub lock_delay: Duration,
    /// Whether a refused attempt joins the queue.
    pub admission: Admission,
    /// The grant's token must be larger than this.
    pub token_floor: Option<Token>,
    /// The holder's label and metadata, which other clients can read.
    pub holder_info: HolderInfo,
    /// Derive the token only from the store's own data. A backend may cache its store's epoch so that tokens
    /// keep increasing after a data loss; with this flag, it must ignore that cache. A quorum uses this to
    /// detect which node has lost its data.
    pub unaided: bool,
    /// Compute the token as if the store's clock showed this time, in µs since the Unix epoch, provided that
    /// the clock is behind it by at most [`AcquireRequest::TOKEN_TIME_AHEAD_US`]. This lets the nodes of a
    /// quorum issue the same token. A store may ignore it.
    pub token_time_us: u64,
    /// The grant must outlive this client, which does not renew it. See [`Profile::joint_renewal`](crate::Profile::joint_renewal).
    pub is_joint: bool,
    /// With [`Mode::Permits`], the [stored limit](crate::Semaphore::limit) that the request follows from. If the store has
    /// another value or none, it grants nothing and answers that the request [is outdated](Contention::is_outdated).
    pub limit_record: Option<Arc<[u8]>>,
    /// The caller knows that no earlier request of this owner was granted. A store then need not search a semaphore for the
    /// owner's permits, and may stop reading once enough are free. Clear it before repeating a request whose outcome is unknown.
    pub holds_nothing: bool,
    /// What the caller has to look for after a grant, unless that [is unrivalled](Grant::is_unrivalled). It never refuses a request.
    pub rival: Option<Rival>,
    /// The boot clock just before the call. Value stores return it as the grant's anchor (I3).
    pub sent_at: BootTime,
}

impl AcquireRequest {
    /// Creates an exclusive request that does not queue, with no floor and no holder information.
    pub fn new(name: LeaseName, owner: OwnerId, store_ttl: Duration, sent_at: BootTime) -> Self {
        AcquireRequest {
            name,
            owner,
            mode: Mode::Exclusive,
            store_ttl,
            lock_delay: Duration::ZERO,
            admission: Admission::Try,
            token_floor: None,
            holder_info: HolderInfo::default(),
            unaided: false,
            token_time_us: 0,
            is_joint: false,
            limit_record: None,
            holds_nothing: false,
            rival: None,
            sent_at,
        }
    }

    /// How far a token's time may be ahead of the store's clock.
    pub const TOKEN_TIME_AHEAD_US: u64 = 10_000_000;

    /// The time to compute the token from, given that the store's clock shows `clock_us`.
    pub fn token_time(&self, clock_us: u64) -> u64 {
        let is_near = self.token_time_us <= clock_us.saturating_add(Self::TOKEN_TIME_AHEAD_US);
        if is_near { clock_us.max(self.token_time_us) } else { clock_us }
    }

    /// The holder information of each permit after the first: the start of the label, and the owner's fingerprint as
    /// `leasehold.with`. The first permit has the metadata, which may leave no room for that.
    pub fn further_info(&self) -> HolderInfo {
        const LABEL_CHARS_MAX: usize = 256;
        let label: String = self.holder_info.label().chars().take(LABEL_CHARS_MAX).collect();
        HolderInfo::new(label, [(HolderInfo::BUNDLE_KEY, self.owner.fingerprint())]).unwrap_or_default()
    }

    /// The claim that releases this attempt, whether or not it was granted.
    pub fn claim(&self) -> Claim {
        Claim { name: self.name.clone(), owner: self.owner, token: None, mode: self.mode }
    }
}

/// The store's response to an attempt. Contention is not an error.
#[derive(Clone, Debug)]
pub enum Attempt {
    /// The name was granted to this owner.
    Granted(Grant),
    /// The name is not available.
    Held(Contention),
}

/// One successful acquisition of a name.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Grant {
    /// The name.
    pub name: LeaseName,
    /// Its owner.
    pub owner: OwnerId,
    /// The fencing token.
    pub token: Token,
    /// How long the store keeps the name, from when it started the countdown.
    pub ttl: Duration,
    /// The holder's boot clock before the request that last started the store's countdown.
    pub anchor: BootTime,
    /// The mode of its request.
    pub mode: Mode,
    /// With [`Mode::Permits`], `name` and `token` are those of the first permit, and these are the others.
    pub further: Vec<Claim>,
    /// The store has found the [rival](AcquireRequest::rival) absent, in the step that made this grant or after it. False is always safe.
    pub is_unrivalled: bool,
    /// The store has found a record of the rival. A caller that may not read it is then refused.
    pub has_rival: bool,
}

impl Grant {
    /// Creates the grant for a store with value tokens, whose countdown started with `request`.
    pub fn of(request: &AcquireRequest, token: Token) -> Self {
        Grant {
            name: request.name.clone(),
            owner: request.owner,
            token,
            ttl: request.store_ttl,
            anchor: request.sent_at,
            mode: request.mode,
            further: Vec::new(),
            is_unrivalled: false,
            has_rival: false,
        }
    }

    /// The claim of this grant.
    pub fn claim(&self) -> Claim {
        Claim { name: self.name.clone(), owner: self.owner, token: Some(self.token), mode: self.mode }
    }
}

/// Why an attempt was refused, as far as the store reports it.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Contention {
    /// The current holder. `None` if the name is kept without a holder (`min_hold`, `lock_delay`), or was
    /// freed while the store read it.
    pub holder: Option<HolderView>,
    /// How long until the name is free if it is not renewed; `None` if the store does not know. Behind a waiter, it can
    /// be the time that is left of that waiter's queue entry.
    pub remaining: Option<Duration>,
    /// The number of waiters ahead of this owner, if the store has a queue.
    pub ahead: Option<u64>,
    /// How long this owner's queue entry lasts unless a retry renews it.
    pub place: Option<Duration>,
    /// No name is granted: the store is sealed for the last step of a [migration](crate::migrate). `remaining` is then the
    /// pause before the next attempt.
    pub is_sealed: bool,
    /// The client that timed out holds the name itself. The client sets this, not the backend.
    pub is_own: bool,
    /// The limit of a semaphore that has too few free permits. The client sets this, not the backend.
    pub limit: Option<u32>,
    /// For a shared request: an earlier waiter conflicts with it, whoever holds the name.
    pub is_behind_writer: bool,
    /// For an exclusive request: the name is free, but an earlier waiter is next. It only affects messages.
    pub is_reserved_for_waiter: bool,
    /// For permits: the most that one earlier waiter needs.
    pub largest_ahead: u32,
    /// For permits: the stored limit differs from [`AcquireRequest::limit_record`].
    pub is_outdated: bool,
    /// Set if the other kind of the name is the cause, which `holder` then describes. For a lock it is the name of a permit, or of
    /// the semaphore's queue. For permits it is the name of the lock. The client sets this, not the backend.
    pub rival: Option<LeaseName>,
    /// No holder or waiter is the cause: other clients are between two of their steps, and the caller retries.
    pub is_transient: bool,
    /// The caller runs under the lease that it would have to wait for.
    pub(crate) is_nested: bool,
}

impl Contention {
    /// Creates a refusal caused by `holder`, whose grant expires in `remaining`.
    pub fn new(holder: Option<HolderView>, remaining: Option<Duration>) -> Self {
        Contention { holder, remaining, ..Contention::default() }
    }

    /// Whether the caller runs under the lease that it would have to wait for.
    pub fn is_nested(&self) -> bool {
        self.is_nested
    }
}

/// A holder as other clients see it.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct HolderView {
    /// An eight-digit fingerprint of the owner. The owner ID itself is a capability and is not exposed.
    pub fingerprint: String,
    /// The holder's token.
    pub token: Token,
    /// The holder's label and metadata.
    pub info: HolderInfo,
    /// When the lease was acquired, by the store's wall clock, in milliseconds since the Unix epoch. For
    /// display only.
    pub acquired_unix_ms: Option<u64>,
    /// How long until the grant expires unless it is renewed.
    pub remaining: Option<Duration>,
    /// Whether the grant was requested with [`Mode::Shared`].
    pub is_shared: bool,
}

impl HolderView {
    /// Creates a view with only an owner and a token.
    pub fn new(owner: &OwnerId, token: Token) -> Self {
        HolderView {
            fingerprint: owner.fingerprint(),
            token,
            info: HolderInfo::default(),
            acquired_unix_ms: None,
            remaining: None,
            is_shared: false,
        }
    }
}

/// Identifies a grant to end. A cancelled attempt has a claim even though it received no grant.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Claim {
    /// The name.
    pub name: LeaseName,
    /// The requesting owner.
    pub owner: OwnerId,
    /// The token, if a grant was received.
    pub token: Option<Token>,
    /// The mode of the request. A queue entry keeps it. For a renewal or a release it is only a hint, which may save a request
    /// or wake a waiter sooner: the store finds the owner's grant whatever it says.
    pub mode: Mode,
}

impl Claim {
    /// A claim of `owner` on `name`.
    pub fn new(name: LeaseName, owner: OwnerId, token: Option<Token>) -> Self {
        Claim { name, owner, token, mode: Mode::Exclusive }
    }
}

/// A request to end a grant, or to clean up after an attempt.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ReleaseRequest {
    /// The grant to release.
    pub claim: Claim,
    /// How long the name stays unavailable after the release (`min_hold`, `lock_delay`). A kept name has no
    /// owner.
    pub keep_for: Duration,
    /// The boot clock just before the call.
    pub sent_at: BootTime,
}

impl ReleaseRequest {
    /// A release that frees the name at once.
    pub fn new(claim: Claim, sent_at: BootTime) -> Self {
        ReleaseRequest { claim, keep_for: Duration::ZERO, sent_at }
    }
}

/// The store's response to a release. A repeated release is safe, and is reported as such.
#[derive(Clone, Debug)]
pub enum Released {
    /// This owner held the grant, and it is now released.
    Released,
    /// Neither this owner nor any other holds the name.
    AlreadyReleased,
    /// Another owner holds the name, and its grant was not changed.
    NotHeld {
        /// The other holder, if the store reports it.
        by: Option<HolderView>,
    },
}

/// One renewal in a batch. The store compares only the owner.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Renewal {
    /// The grant to renew.
    pub claim: Claim,
    /// The store's new countdown: TTL + lock_delay.
    pub store_ttl: Duration,
    /// If this is above the record's token, a store with value tokens writes it to the record and the floor
    /// in the same step.
    pub token_floor: Option<Token>,
    /// The boot clock just before the call.
    pub sent_at: BootTime,
}

impl Renewal {
    /// A renewal of `claim`.
    pub fn new(claim: Claim, store_ttl: Duration, sent_at: BootTime) -> Self {
        Renewal { claim, store_ttl, token_floor: None, sent_at }
    }
}

/// The store's response to one renewal. An unknown outcome is always an error instead (I5).
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum RenewAnswer {
    /// The store restarted the countdown.
    Renewed {
        /// The holder's boot clock before the request that started it.
        anchor: BootTime,
        /// The length of the countdown.
        ttl: Duration,
        /// A pending request that the holder release the lease.
        revoke: Option<Revoke>,
    },
    /// The grant is permanently lost.
    Lost(LostCause),
}

impl RenewAnswer {
    /// Creates the response for a store with value tokens, whose countdown started with `renewal`.
    pub fn renewed(renewal: &Renewal) -> Self {
        RenewAnswer::Renewed { anchor: renewal.sent_at, ttl: renewal.store_ttl, revoke: None }
    }

    /// The response for a lease that needs two grants: lost if either is, and otherwise valid until the earlier deadline.
    pub(crate) fn of_both(
        first: Result<Self, BackendError>,
        second: Result<Self, BackendError>,
    ) -> Result<Self, BackendError> {
        match (first, second) {
            (Ok(RenewAnswer::Lost(cause)), _) | (_, Ok(RenewAnswer::Lost(cause))) => {
                Ok(RenewAnswer::Lost(cause))
            }
            (Err(error), _) | (_, Err(error)) => Err(error.with_unknown_effect()),
            (
                Ok(RenewAnswer::Renewed { anchor, ttl, revoke }),
                Ok(RenewAnswer::Renewed { anchor: other_anchor, ttl: other_ttl, .. }),
            ) => {
                Ok(RenewAnswer::Renewed { anchor: anchor.min(other_anchor), ttl: ttl.min(other_ttl), revoke })
            }
        }
    }
}

/// A request that the holder release its lease.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Revoke {
    /// The requester.
    pub by: String,
    /// The reason for the request.
    pub reason: String,
}

/// Why a lease was lost. States, errors and exit messages all use this type.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum LostCause {
    /// The lease expired by the holder's clock, because no renewal was acknowledged in time.
    #[error("no renewal was acknowledged in time")]
    Expired,
    /// The store no longer has the grant, and the name has no other holder: the grant expired there or was
    /// deleted.
    #[error("the store no longer has it: it expired, or was deleted or revoked")]
    ExpiredInStore,
    /// Another owner now holds the name.
    #[error("the name belongs to another holder now (token {})", .by.token)]
    Taken {
        /// The new holder.
        by: Box<OtherHolder>,
    },
    /// An operator ended it.
    #[error("it was revoked by {by}: {reason}")]
    Revoked {
        /// The operator who ended it.
        by: String,
        /// The reason that the operator gave.
        reason: String,
    },
    /// The store has lost the grant or was replaced (removed, wiped or restored).
    #[error("the store no longer knows it: {detail}")]
    StoreForgot {
        /// What the backend observed.
        detail: String,
    },
    /// The session that the grant belonged to has ended.
    #[error("the session that carried it has ended")]
    SessionEnded,
    /// The process did not run (frozen, suspended) until after the deadline.
    #[error("the process was paused for {paused:?}, longer than the lease had left")]
    Paused {
        /// The length of the pause. A suspend counts in full. A stall counts from when the watchdog was next
        /// due to run, so it may have begun earlier. For a lease that is not renewed, that time may be the
        /// end of the lease.
        paused: Duration,
    },
    /// This process is a forked child, and the lease is its parent's.
    #[error("it belongs to the process that forked this one")]
    Inherited,
}

/// The other holder in a loss cause: the comparable part of a [`HolderView`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct OtherHolder {
    /// The other holder's token.
    pub token: Token,
    /// Its fingerprint.
    pub fingerprint: String,
    /// Its label.
    pub label: String,
}

impl LostCause {
    /// The cause "taken by `holder`".
    pub fn taken(holder: &HolderView) -> Self {
        LostCause::Taken {
            by: Box::new(OtherHolder {
                token: holder.token,
                fingerprint: holder.fingerprint.clone(),
                label: holder.info.label().to_owned(),
            }),
        }
    }

    /// A short, stable identifier for metrics and JSON.
    pub fn word(&self) -> &'static str {
        match self {
            LostCause::Expired => "expired",
            LostCause::ExpiredInStore => "expired_in_store",
            LostCause::Taken { .. } => "taken",
            LostCause::Revoked { .. } => "revoked",
            LostCause::StoreForgot { .. } => "store_forgot",
            LostCause::SessionEnded => "session_ended",
            LostCause::Paused { .. } => "paused",
            LostCause::Inherited => "inherited",
        }
    }
}

/// The current state of a name in the store.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Inspection {
    /// The name.
    pub name: LeaseName,
    /// All unexpired holders.
    pub holders: Vec<HolderView>,
    /// The number of waiters, if the store knows it.
    pub waiting: Option<u64>,
    /// How long until the name is free if it is not renewed: the holders' remaining time, or the rest of a
    /// `min_hold` or `lock_delay`. `None` if it is free.
    pub free_in: Option<Duration>,
    /// The highest token that this store is known to have granted or reserved for the name.
    pub token_floor: Option<Token>,
}

impl Inspection {
    /// The state of a name that has no holder.
    pub fn free(name: LeaseName) -> Self {
        Inspection { name, holders: Vec::new(), waiting: None, free_in: None, token_floor: None }
    }

    /// Whether the name has a holder, or is kept without one.
    pub(crate) fn is_taken(&self) -> bool {
        !self.holders.is_empty() || self.free_in.is_some()
    }

    /// The holder of an exclusive name.
    pub fn holder(&self) -> Option<&HolderView> {
        self.holders.first()
    }
}
