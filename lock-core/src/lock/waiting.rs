//! One wait for a lock. Its steps share a deadline, an observer and a backoff.

use std::time::Duration;

use super::{Error, Options};
use crate::rng::Jitter;
use crate::{
    BackendError, BootTime, Contention, Effect, ErrorKind, FencedStore, Lease, LeaseClient, LeaseName,
    QueueEntry, Settings, Wait,
};

const BACKOFF_MIN: Duration = Duration::from_millis(25);
const BACKOFF_MAX: Duration = Duration::from_secs(5);

pub(super) struct Waiting<'a> {
    pub(super) client: &'a LeaseClient,
    pub(super) settings: &'a Settings,
    observe: &'a mut (dyn FnMut(&Contention) + Send),
    started: BootTime,
    until: BootTime,
    /// When the current outage began.
    failing_since: Option<BootTime>,
}

impl<'a> Waiting<'a> {
    pub(super) fn new(
        options: &'a Options,
        settings: &'a Settings,
        observe: &'a mut (dyn FnMut(&Contention) + Send),
    ) -> Self {
        let (client, started) = (&options.client, options.client.now());
        Waiting { client, settings, observe, started, until: started + options.wait, failing_since: None }
    }

    pub(super) fn is_try(&self) -> bool {
        self.until == self.started
    }

    pub(super) fn left(&self) -> Wait {
        match self.until {
            BootTime::MAX => Wait::Forever,
            until => Wait::AtMost(until.since(self.client.now())),
        }
    }

    /// Ends the current outage.
    pub(super) fn answered(&mut self) {
        self.failing_since = None;
    }

    pub(super) fn observe(&mut self, seen: &Contention) {
        self.answered();
        (self.observe)(seen);
    }

    pub(super) fn held(&self, name: &LeaseName, seen: Contention) -> Error {
        let waited = if self.is_try() { Duration::ZERO } else { self.client.now().since(self.started) };
        Error::Held { name: name.clone(), waited, seen: Box::new(seen) }
    }

    /// Restates a timeout on an internal lease as one on the user's `name`.
    pub(super) fn blame(&self, error: impl Into<Error>, name: &LeaseName, seen: &Contention) -> Error {
        match error.into() {
            Error::Held { .. } => self.held(name, seen.clone()),
            error => error,
        }
    }

    /// Waits for an internal lease that serializes waiters.
    pub(super) async fn enter(&mut self, gate: &LeaseName, settings: &Settings) -> Result<Lease, Error> {
        let wait = self.left();
        Ok(self.client.acquire_ungated(gate, settings, wait, |_| self.failing_since = None).await?)
    }

    /// Pauses before another attempt, or returns `error` if no attempt should follow.
    pub(super) async fn back_off(&mut self, error: Error) -> Result<(), Error> {
        let now = self.client.now();
        let outage = now.since(*self.failing_since.get_or_insert(now));
        let is_retryable = matches!(&error, Error::Backend(error) if error.is_outage());
        if !is_retryable
            || now >= self.until
            || self.settings.outage_limit.is_some_and(|limit| outage >= limit)
        {
            return Err(error);
        }
        let pause = Jitter::seeded().shorten((outage / 4).clamp(BACKOFF_MIN, BACKOFF_MAX), 50);
        self.client.0.watchdog.sleep_until((now + pause).min(self.until)).await;
        Ok(())
    }
}

impl LeaseClient {
    /// The settings of an internal lease. The user's limits and delays do not apply to it. A killed waiter keeps its gate
    /// until that expires, so the TTL is as short as a queue entry's.
    pub(super) fn internal(&self, settings: &Settings) -> Settings {
        Settings {
            ttl: settings.ttl.min(QueueEntry::TTL_MAX.max(self.profile().ttl_min)),
            outage_limit: settings.outage_limit,
            holder: settings.holder.clone(),
            ..Settings::new()
        }
    }

    /// The store's fenced values, which `what` needs.
    pub(super) fn values_for(&self, what: &str) -> Result<&dyn FencedStore, BackendError> {
        self.backend().facets().fenced.ok_or_else(|| {
            let message = format!(
                "{what} needs fenced values, which this store lacks; nothing was written. Use another store"
            );
            // why: refused before anything was sent.
            BackendError::new(ErrorKind::Unsupported, Effect::None, self.profile().name, "acquire", message)
        })
    }

    pub(super) fn unreadable(&self, record: &LeaseName) -> BackendError {
        let message = "the record was written by a newer version or by another program; nothing was granted";
        // why: the record was only read.
        BackendError::new(ErrorKind::Corrupt, Effect::None, self.profile().name, "acquire", message)
            .with_name(record)
    }
}
