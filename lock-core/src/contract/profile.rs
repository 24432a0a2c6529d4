//! What a store promises, declared by its backend.
//!
//! A profile is read twice: the core refuses what a store cannot do before any I/O
//! ([`Profile::refuse`]), and the conformance suite picks its cases by it. What is declared is
//! tested, but for [`Durability`], which no case can see; what is not declared is tested to be refused.

use std::time::Duration;

use crate::{AcquireRequest, Admission, BackendError, ErrorKind, Mode};

/// How a grant expires.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Expiry {
    /// Each grant's record has its own TTL.
    Ttl,
    /// The grant ends with a session that many grants share and that heartbeats keep alive.
    Session,
    /// The grant ends with the connection that acquired it.
    Connection,
    /// The grant ends by a TTL, with a session or connection, or both. This applies to a migration between
    /// stores that expire grants differently. Only the client that acquired a grant is certain to be able to
    /// renew it, and closing that client may not free the name.
    Mixed,
}

/// Where tokens come from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum TokenSource {
    /// `max(last + 1, store clock, floor + 1)`, written with the grant. The store can enforce a floor.
    Value,
    /// The store's own revision or transaction number.
    Native,
}

/// The order in which waiters are served.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Order {
    /// No order across processes. Within one process waiters are served first come, first served.
    Unordered,
    /// First come, first served.
    Fifo,
}

/// How a waiter learns when to retry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum WaitMode {
    /// The store or the operating system notifies it.
    Notify,
    /// It polls the store.
    Poll,
}

/// The failures that a granted token survives. The conformance suite tests `Replicated` with a failover, if the
/// harness has a replica set. A loss of power is left to the store's own tests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Durability {
    /// Lost when the process that contains the store exits.
    Process,
    /// Survives a crash of processes and a loss of power.
    Disk,
    /// Survives the loss of a minority of machines.
    Replicated,
}

/// Whether the TTL of a held grant can be changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum TtlChange {
    /// The next renewal applies the new TTL.
    InPlace,
    /// The grant is moved in order to change its TTL.
    Move,
    /// The TTL cannot be changed.
    Refused,
}

/// A store's guarantees and limits. Build it with [`Profile::new`] and the `with_` methods, which are all
/// `const`.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Profile {
    /// The backend's name, as in its URL scheme.
    pub name: &'static str,
    /// The maximum number of renewals in one call of `renew`.
    pub batch_max: usize,
    /// How many attempts for one read lock or semaphore a client sends concurrently; 16 by default. One suits a store on which
    /// such attempts would only conflict. An emulated mode sends at least the default.
    pub attempts_max: usize,
    /// The store's time granularity, which is subtracted from every grant in addition to the drift.
    pub margin: Duration,
    /// Shortest TTL.
    pub ttl_min: Duration,
    /// Longest TTL.
    pub ttl_max: Duration,
    /// The store rounds each TTL up to a multiple of this.
    pub ttl_granularity: Duration,
    /// Whether the TTL of a held grant can change.
    pub ttl_change: TtlChange,
    /// How a grant expires.
    pub expiry: Expiry,
    /// How long after its TTL a grant may still be shown as held, because clients judge its expiry by a clock that is coarse
    /// or skewed. Zero if the store expires grants itself.
    pub expiry_lag: Duration,
    /// Whether the store gives each grant a whole TTL again after a restart or an election. A release is then worth sending
    /// even after the grant should have expired.
    pub restarts_ttls: bool,
    /// Where tokens come from.
    pub token: TokenSource,
    /// The order in which waiters are served.
    pub order: Order,
    /// Whether some clients may wait outside the store's queue, such as those of an earlier release. A client that keeps
    /// reacquiring a name then pauses now and then, so that they get a turn.
    pub has_unqueued_waiters: bool,
    /// How waiters learn when to retry.
    pub wait: WaitMode,
    /// The failures that a token survives.
    pub durability: Durability,
    /// Whether [`Mode::Shared`] is supported. [`Lock::shared`](crate::Lock::shared) needs this.
    pub shared: Declared,
    /// Whether a grant that was acquired with [`AcquireRequest::is_joint`] depends on no connection or session, and any client
    /// can end it. [Detached leases](crate::Lock::acquire_detached) need this.
    pub joint_renewal: Declared,
    /// Whether [`Admission::Queue`] is supported.
    pub queue: Declared,
    /// Whether `keep_for` of a release is honoured.
    pub keep_for: Declared,
    /// Whether [`ForceRelease::keep_for`](crate::ForceRelease::keep_for) is honoured for a reader beside others, as by
    /// [`ReaderList`](crate::ReaderList). Otherwise clients ask for it only with the last reader.
    pub reader_keep_for: Declared,
    /// The most bytes that the fenced values of one name may take together, if the store limits that. The name and each key
    /// count as JSON strings, and each value as Base64 plus 48 bytes. A migration refuses a target that is too small.
    pub fenced_bytes_max: Option<usize>,
    /// A wrapper passes detached leases on to its stores, although it renews no joint grant.
    pub passes_detached: bool,
}

/// Whether a store declares a capability.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Declared {
    /// Declared. The conformance suite tests the capability.
    Yes,
    /// Not declared. The conformance suite tests that the store rejects it.
    No,
}

impl Profile {
    pub(crate) const ATTEMPTS_MAX: usize = 16;

    /// The default profile: exclusive leases with a TTL in each record, polling waiters, value tokens, no
    /// queue, batches of 512, TTLs from 100 ms to 366 days, and no durability.
    pub const fn new(name: &'static str) -> Self {
        Profile {
            name,
            batch_max: 512,
            attempts_max: Self::ATTEMPTS_MAX,
            margin: Duration::from_millis(1),
            ttl_min: Duration::from_millis(100),
            ttl_max: Duration::from_secs(366 * 24 * 3600),
            ttl_granularity: Duration::from_millis(1),
            ttl_change: TtlChange::InPlace,
            expiry: Expiry::Ttl,
            expiry_lag: Duration::ZERO,
            restarts_ttls: false,
            token: TokenSource::Value,
            order: Order::Unordered,
            has_unqueued_waiters: true,
            wait: WaitMode::Poll,
            durability: Durability::Process,
            shared: Declared::No,
            joint_renewal: Declared::No,
            queue: Declared::No,
            keep_for: Declared::Yes,
            reader_keep_for: Declared::No,
            fenced_bytes_max: None,
            passes_detached: false,
        }
    }

    /// Whether a grant can outlive its client, as a [detached lease](crate::Lock::acquire_detached) does.
    pub const fn keeps_detached_leases(&self) -> bool {
        matches!(self.joint_renewal, Declared::Yes) || self.passes_detached
    }

    /// Sets the range and granularity of TTLs.
    #[must_use]
    pub const fn with_ttl_range(mut self, min: Duration, max: Duration, granularity: Duration) -> Self {
        self.ttl_min = min;
        self.ttl_max = max;
        self.ttl_granularity = granularity;
        self
    }

    /// Sets [`Profile::joint_renewal`].
    #[must_use]
    pub const fn with_joint_renewal(mut self, joint_renewal: Declared) -> Self {
        self.joint_renewal = joint_renewal;
        self
    }

    /// Sets [`Profile::shared`].
    #[must_use]
    pub const fn with_shared(mut self, shared: Declared) -> Self {
        self.shared = shared;
        self
    }

    /// Sets the margin.
    #[must_use]
    pub const fn with_margin(mut self, margin: Duration) -> Self {
        self.margin = margin;
        self
    }

    /// Sets the maximum batch size.
    #[must_use]
    pub const fn with_batch_max(mut self, batch_max: usize) -> Self {
        self.batch_max = batch_max;
        self
    }

    /// Sets the number of concurrent attempts for one read lock or semaphore.
    #[must_use]
    pub const fn with_attempts_max(mut self, attempts_max: usize) -> Self {
        self.attempts_max = attempts_max;
        self
    }

    /// Sets the wait mode.
    #[must_use]
    pub const fn with_wait(mut self, wait: WaitMode) -> Self {
        self.wait = wait;
        self
    }

    /// Sets the order of waiters.
    #[must_use]
    pub const fn with_order(mut self, order: Order) -> Self {
        self.order = order;
        self
    }

    /// Declares that all waiters join one first-come, first-served queue.
    #[must_use]
    pub const fn with_strict_queue(mut self) -> Self {
        self.has_unqueued_waiters = false;
        self.with_order(Order::Fifo)
    }

    /// Sets the durability.
    #[must_use]
    pub const fn with_durability(mut self, durability: Durability) -> Self {
        self.durability = durability;
        self
    }

    /// Sets [`Profile::reader_keep_for`].
    #[must_use]
    pub const fn with_reader_keep_for(mut self, reader_keep_for: Declared) -> Self {
        self.reader_keep_for = reader_keep_for;
        self
    }

    /// Sets whether `keep_for` is supported.
    #[must_use]
    pub const fn with_keep_for(mut self, keep_for: Declared) -> Self {
        self.keep_for = keep_for;
        self
    }

    /// Rejects a request that needs something this profile does not declare. Every backend calls it first in
    /// `acquire` and `waiter`, so that an unsupported request never reaches the store. It rejects [`Mode::Permits`], so a
    /// backend that [grants permits](crate::Facets::grants_permits) checks only the [TTL](Profile::refuse_ttl) of those.
    ///
    /// # Errors
    /// [`ErrorKind::Unsupported`] or [`ErrorKind::ConfigInvalid`] (ttl out of range), always with
    /// [`Effect::None`](crate::Effect::None): nothing was sent.
    pub fn refuse(&self, request: &AcquireRequest) -> Result<(), BackendError> {
        self.refuse_ttl(request.store_ttl).map_err(|e| e.with_name(&request.name))?;
        let what = match (request.mode, request.admission) {
            (Mode::Shared, _) if self.shared == Declared::No => "shared leases",
            (Mode::Permit { .. } | Mode::Permits(_), _) => "permits (semaphores)",
            (_, Admission::Queue) if self.queue == Declared::No => "a queue of waiters",
            _ => return Ok(()),
        };
        let message = format!(
            "this store does not offer {what}; nothing was granted. Request a plain exclusive lease, or choose a store that supports it"
        );
        // why: refused before anything was sent.
        Err(BackendError::refusal(ErrorKind::Unsupported, self.name, "acquire", message)
            .with_name(&request.name))
    }

    /// Rejects a TTL outside this store's range.
    ///
    /// # Errors
    /// [`ErrorKind::ConfigInvalid`] with [`Effect::None`](crate::Effect::None). The message gives the TTL and
    /// the bound that it violates.
    pub fn refuse_ttl(&self, ttl: Duration) -> Result<(), BackendError> {
        let (word, bound, limit) = if ttl < self.ttl_min {
            ("short", "minimum", self.ttl_min)
        } else if ttl > self.ttl_max {
            ("long", "maximum", self.ttl_max)
        } else {
            return Ok(());
        };

        let message = format!(
            "the ttl of {ttl:?} is too {word} for this store: the {bound} is {limit:?}; nothing was granted"
        );
        // why: refused before anything was sent.
        Err(BackendError::refusal(ErrorKind::ConfigInvalid, self.name, "acquire", message))
    }
}
