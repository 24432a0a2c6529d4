//! What a store declares about itself.

use std::time::Duration;

use leasehold_core::{Declared, Durability, Profile, WaitMode};

/// A store's properties and the client's limits. Start with [`Options::new`] and assign the fields that differ.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Options {
    /// The store's name, as in its URL scheme.
    pub name: &'static str,
    /// The failures that a write survives. Declare [`Durability::Replicated`] only if no failover can undo a write that was
    /// acknowledged. Default: [`Durability::Process`].
    pub durability: Durability,
    /// Whether a read can return a write that is not yet durable. Such a store must implement
    /// [`RecordStore::read_durably`](crate::RecordStore::read_durably). Default: no.
    pub has_early_visibility: bool,
    /// The store's time is rounded down by less than this: a second for an HTTP `Date`. Default: 1 ms.
    pub clock_resolution: Duration,
    /// How far apart the clocks of the servers that answer reads may be. **If they differ by more, a client that has just
    /// started can take a lease that is still held.** Default: zero, for a single server.
    pub clock_skew: Duration,
    /// Whether [`RecordStore::list`](crate::RecordStore::list) is implemented. Default: no.
    pub can_list: bool,
    /// Clear it if [`RecordStore::delete`](crate::RecordStore::delete) is not implemented, so that `gc` says so and clients do
    /// not look for free names. Default: yes.
    pub can_delete: bool,
    /// Whether clients delete the records of old free names in the background, if they can list and delete. Turn it off if
    /// other programs may own those records. Clients then remove only leasehold's own fenced records, and only on a timer.
    /// Default: yes.
    pub collects_in_background: bool,
    /// Whether [`RecordStore::watch`](crate::RecordStore::watch) is implemented. Default: no.
    pub can_watch: bool,
    /// The most subscriptions by [`RecordStore::watch_key`](crate::RecordStore::watch_key), each on a connection of its own.
    /// Holders use at most half of them. Default: 0, for a store without that method.
    pub key_watches: usize,
    /// Whether [`RecordStore::prepare`](crate::RecordStore::prepare) is called if the first read fails as `ConfigInvalid`.
    /// Default: no.
    pub prepares_on_connect: bool,
    /// Whether waiters are served in order. Each one then writes every two seconds or so. Without a queue, only a writer that
    /// waits for readers does. Default: yes.
    pub has_queue: bool,
    /// The most waiters in the queue of a name. Further ones poll until there is room. Default: 64.
    pub queue_max: usize,
    /// The most keys in one [`RecordStore::read_many`](crate::RecordStore::read_many). Default: 1, which reads several keys
    /// over several connections.
    pub keys_per_read: usize,
    /// The most records in one [`RecordStore::replace_many`](crate::RecordStore::replace_many). Default: 1, which renews each
    /// lease by itself.
    pub keys_per_write: usize,
    /// The most calls that share a request, if they would otherwise wait for a connection. Their reads become one
    /// [`RecordStore::read_many`](crate::RecordStore::read_many) of up to `keys_per_read` keys, and their writes one
    /// [`RecordStore::write_many`](crate::RecordStore::write_many). Default: 1.
    pub calls_per_request: usize,
    /// The largest record. All fenced values of a name share one, and take a third more than their size. Default: 1.5 MiB.
    pub record_bytes_max: usize,
    /// The shortest TTL. Default: 100 ms.
    pub ttl_min: Duration,
    /// The timeout of one request, from when it is sent. Default: 2 s.
    pub op_timeout: Duration,
    /// The timeout of opening a connection, if it is longer than `op_timeout`. A login of several round trips can
    /// [restart](leasehold_core::BackendContext::restart_timeouts) it. Default: 2 s.
    pub connect_timeout: Duration,
    /// The longest pause between two reads of the first waiter. Later ones pause up to five times as long. Default: 100 ms.
    pub poll_interval: Duration,
    /// The most requests at a time for calls, and again for renewals, each on a connection. Watches have their own. Default: 4.
    pub connections: usize,
    /// Whether the server has few connections, and shares them with others. Waiters then ask
    /// [`RecordStore::is_overcrowded`](crate::RecordStore::is_overcrowded), and a timeout costs as few connections as it can.
    /// Default: no.
    pub has_connection_limit: bool,
    /// Whether the driver's futures must not be dropped, as in many drivers with a pool. A login or request that has timed out
    /// then runs on in the background, for up to a minute. Subscriptions and goodbyes are still dropped. Default: no.
    pub finishes_requests: bool,
}

/// The [`Options`] that a store can correct once it knows its server. See
/// [`RecordStore::guarantees`](crate::RecordStore::guarantees).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Guarantees {
    /// As [`Options::durability`].
    pub durability: Durability,
    /// As [`Options::clock_skew`].
    pub clock_skew: Duration,
}

impl Options {
    /// The defaults, for a store that only reads and writes.
    pub const fn new(name: &'static str) -> Self {
        Options {
            name,
            durability: Durability::Process,
            has_early_visibility: false,
            clock_resolution: Duration::from_millis(1),
            clock_skew: Duration::ZERO,
            can_list: false,
            can_delete: true,
            collects_in_background: true,
            can_watch: false,
            key_watches: 0,
            prepares_on_connect: false,
            has_queue: true,
            queue_max: 64,
            keys_per_read: 1,
            keys_per_write: 1,
            calls_per_request: 1,
            record_bytes_max: 3 << 19,
            ttl_min: Duration::from_millis(100),
            op_timeout: Duration::from_secs(2),
            connect_timeout: Duration::from_secs(2),
            poll_interval: Duration::from_millis(100),
            connections: 4,
            has_connection_limit: false,
            finishes_requests: false,
        }
    }

    pub(crate) fn guarantees(&self) -> Guarantees {
        Guarantees { durability: self.durability, clock_skew: self.clock_skew }
    }

    /// How much the difference of two store times can exceed the time that has passed between them.
    pub(crate) fn tolerance(&self) -> Duration {
        self.clock_resolution.max(Duration::from_micros(1)).saturating_add(self.clock_skew)
    }

    /// The profile of a backend with these options.
    pub fn profile(&self) -> Profile {
        /// More than a record takes besides its name and values.
        const ENVELOPE_BYTES: usize = 160;
        let is_notified = self.can_watch || self.key_watches > 0;
        let mut profile = Profile::new(self.name)
            .with_durability(self.durability)
            .with_batch_max(self.keys_per_write)
            .with_attempts_max(1)
            .with_joint_renewal(Declared::Yes)
            .with_shared(Declared::Yes)
            .with_reader_keep_for(Declared::Yes)
            .with_wait(if is_notified { WaitMode::Notify } else { WaitMode::Poll });
        profile.ttl_min = self.ttl_min;
        profile.fenced_bytes_max = Some(self.record_bytes_max.saturating_sub(ENVELOPE_BYTES));
        profile.expiry_lag = self.tolerance().saturating_mul(2);
        if self.has_queue { profile.with_strict_queue() } else { profile }
    }
}
