//! Garbage collection: applies the [rules for removal](crate::kit::kinds) to a whole store.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::{FutureExt, TryStreamExt};
use tokio::sync::OnceCell;

use super::step::place_of_position;
use crate::engine::clean_up::position::Position;
use crate::kit::fence::high_water_mark;
use crate::kit::kinds::{RecordKind, Removal};
use crate::kit::reader_records::forget_if_ended;
use crate::recipes::lock::Error;
use crate::recipes::lock::limit::{Collected, LimitRecord};
use crate::recipes::periodic::clock::OwnClock;
use crate::{BackendError, Effect, ErrorKind, LeaseClient, LeaseName, Token};

const OP: &str = "collect";
/// The most records that are examined at once.
const AT_ONCE_MAX: u128 = 16;
/// The round trips of a timeout that each of them is given: on a slow store, more would time out waiting for a connection.
const ROUND_TRIPS_EACH: u128 = 16;
/// A client that is killed while it removes a name's values blocks the name for this long.
pub(in crate::recipes) const FORGET_TTL: Duration = Duration::from_secs(10);

/// What the records of one collection share.
pub(in crate::recipes) struct Collection {
    /// Records that were written more recently stay.
    age: Duration,
    pub(in crate::recipes) own_clock: OwnClock,
    /// The time by which keys are deleted, once one has seemed expired.
    pub(in crate::recipes) time: OnceCell<u64>,
    /// No clock is believed beyond this time.
    pub(in crate::recipes) until_ms: u64,
    /// Keys have stayed that are expired by this host's clock alone.
    pub(in crate::recipes) keeps_keys: AtomicBool,
    keeps_limits: AtomicBool,
}

/// What a garbage collection has done.
#[derive(Debug, Default)]
pub struct GarbageReport {
    /// The number of removed records.
    pub removed: u64,
    /// The denial that kept fenced records.
    pub denied: Option<BackendError>,
    /// Whether expired keys have stayed because nothing confirms this host's clock.
    pub keeps_keys: bool,
}

impl Collection {
    pub(in crate::recipes) fn new(age: Duration, own_clock: OwnClock, until_ms: u64) -> Self {
        let (keeps_keys, keeps_limits) = Default::default();
        Collection { age, own_clock, time: OnceCell::new(), until_ms, keeps_keys, keeps_limits }
    }

    /// Whether a record with this mark is too recent. Tokens roughly follow the time, and no safety depends on the answer.
    pub(in crate::recipes) fn spares(&self, client: &LeaseClient, mark: Token) -> bool {
        Duration::from_micros(mark.native().abs_diff(client.0.watchdog.context().clock().unix_micros()))
            < self.age
    }
}

impl LeaseClient {
    /// Does what `leasehold gc` does, and returns the number of removed records. It removes:
    ///
    /// * the records of free names, while tokens keep increasing;
    /// * what [readers](crate::recipes::lock::Lock::shared) have left for free names;
    /// * the limits of idle [semaphores](crate::recipes::lock::Lock::limit), unless they were [set](LeaseClient::set_limit);
    /// * the [keys](crate::recipes::lock::Lock::once_for) of free names, once all have [expired](crate::recipes::periodic::OncePer::forget_after).
    ///
    /// A clock may have jumped ahead, so expired keys can stay until a call an hour later.
    ///
    /// Records stay if the store cannot remove them, and fenced ones also if the login may not. Each request has its own
    /// timeout, and other clients may keep running.
    ///
    /// On most stores, clients also do this by themselves, in small steps: on a timer, and sometimes in
    /// [`shutdown`](LeaseClient::shutdown). The environment variable `LEASEHOLD_NO_CLEAN_UP=1` switches that off.
    ///
    /// # Errors
    /// The store's error; [`ErrorKind::Unsupported`] if it has no admin operations. A retry removes the rest.
    ///
    /// # Cancel safety
    /// If the future is dropped, some records may be gone. No holder is affected.
    pub async fn collect_garbage(&self) -> Result<u64, BackendError> {
        Ok(self.collect_permitted().await?.removed)
    }

    /// As [`LeaseClient::collect_garbage`], with the reasons why records have stayed.
    pub async fn collect_permitted(&self) -> Result<GarbageReport, BackendError> {
        let message = "this store has no admin operations, so it cannot collect garbage";
        let admin = self.backend().facets().admin.ok_or_else(|| self.unsupported(OP, message))?;
        let mut report = GarbageReport::default();
        if !admin.can_delete() {
            return Ok(report);
        }
        // Values come first, because removing a limit leaves the free name of its guard.
        let values = self.collect_values(&mut report).await;
        report.removed += admin.collect_garbage().await?;
        match values {
            Err(error) if error.kind() == ErrorKind::PermissionDenied => report.denied = Some(error),
            values => values?,
        }
        Ok(report)
    }

    async fn collect_values(&self, report: &mut GarbageReport) -> Result<(), BackendError> {
        let facets = self.backend().facets();
        let (Some(movable), Some(_)) = (facets.movable, facets.fenced) else { return Ok(()) };
        let each = self.round_trip().as_nanos().max(1) * ROUND_TRIPS_EACH;
        let at_once = (self.0.operation_timeout.as_nanos() / each).clamp(1, AT_ONCE_MAX) as usize;
        let unix_ms = self.0.watchdog.context().clock().unix_micros() / 1_000;
        let mut position = self.stored_position().await?;
        let was_stored = position.as_ref().is_some_and(|position| *position != Position::default());
        // Where no reading is stored, a later collection would know no more than this one.
        let until_ms = position.as_mut().map_or(u64::MAX, |position| position.plausible_until_ms(unix_ms));
        let collection = Collection::new(Duration::ZERO, OwnClock::Trusted, until_ms);
        let collect = |record: LeaseName| self.collect_record(record, &collection).boxed();
        let mut counts = movable.fenced_names().map_ok(collect).try_buffer_unordered(at_once);
        while let Some(count) = counts.try_next().await? {
            report.removed += count;
        }
        report.keeps_keys = collection.keeps_keys.load(Ordering::Relaxed);
        match position {
            // Only a stored reading lets a later collection believe this clock, and a right one replaces a wrong one.
            Some(position) if report.keeps_keys || was_stored => self.store_position(&position).await,
            _ => Ok(()),
        }
    }

    /// The clean-up's position, with its readings of the clock; none if this kind of store keeps none.
    async fn stored_position(&self) -> Result<Option<Position>, BackendError> {
        let Some((values, name, key)) = place_of_position(self) else { return Ok(None) };
        let found = self.bounded(OP, Effect::None, values.get(&name, key)).await?;
        Ok(Some(found.and_then(|found| serde_json::from_slice(&found.value).ok()).unwrap_or_default()))
    }

    async fn store_position(&self, position: &Position) -> Result<(), BackendError> {
        let (Some((values, name, key)), Ok(text)) = (place_of_position(self), serde_json::to_vec(position))
        else {
            return Ok(());
        };
        self.bounded(OP, Effect::Unknown, values.put(&name, key, &text, Token::FIRST)).await.map(drop)
    }

    pub(super) async fn collect_record(
        &self,
        record: LeaseName,
        collection: &Collection,
    ) -> Result<u64, BackendError> {
        let Some(kind) = RecordKind::of(&record) else { return Ok(0) };
        let Some(name) = RecordKind::lock_of(&record, kind.removal()) else { return Ok(0) };
        let (store, keeps_limits) = (&**self.backend(), &collection.keeps_limits);
        if !collection.age.is_zero() && matches!(kind.removal(), Removal::WithReaders | Removal::WhenIdle) {
            let mark = high_water_mark(self.values_for("garbage collection")?, &record);
            if collection.spares(self, self.bounded(OP, Effect::Unknown, mark).await?) {
                return Ok(0);
            }
        }
        let removed = match kind.removal() {
            Removal::WithReaders => {
                forget_if_ended(store, store, &record).await.map(u64::from).map_err(Error::from)
            }
            Removal::WhenIdle if keeps_limits.load(Ordering::Relaxed) => Ok(0),
            Removal::WhenIdle => {
                let collected = async { LimitRecord::new(self, &name)?.collect().await }.await;
                keeps_limits.fetch_or(matches!(collected, Ok(Collected::StoreCannot)), Ordering::Relaxed);
                collected.map(|collected| u64::from(collected == Collected::Removed))
            }
            Removal::WhenSpent => self.lock(&name).collect_spent(&name, kind, record, collection).await,
            Removal::AsLease | Removal::Never => Ok(0),
        };
        match removed {
            Ok(removed) => Ok(removed),
            Err(Error::Backend(error)) if !spares_record(&error) => Err(error),
            // Also a name that no lock can have.
            Err(_) => Ok(0),
        }
    }

    /// Removes the fenced values of `name` and their high-water mark, including its step log, revocations and progress. It
    /// takes the lock meanwhile. Returns false if the store cannot remove a mark, in which case only the values are gone.
    ///
    /// **The name then accepts any token again.** Call this only when no former holder can still write.
    ///
    /// # Errors
    /// [`Error::Held`] if the name or one of its permits is taken, and [`ErrorKind::ConfigInvalid`] if it is [reserved](LeaseName::RESERVED).
    /// After another error of the store, the values and the mark may be gone.
    ///
    /// # Cancel safety
    /// If the future is dropped, the values and the mark may be gone.
    pub async fn forget_values(&self, name: &LeaseName) -> Result<bool, Error> {
        const OP: &str = "forget_values";
        let (profile, values) = (self.profile(), self.values_for("removing a name's values")?);
        if name.is_reserved() {
            let message = "this name is leasehold's own; nothing was removed. Collect garbage instead";
            // why: refused before anything was sent.
            let refusal = BackendError::refusal(ErrorKind::ConfigInvalid, profile.name, OP, message);
            return Err(refusal.with_name(name).into());
        }
        let ttl = FORGET_TTL.max(profile.ttl_min).min(profile.ttl_max);
        let lease = self.lock(name).ttl(ttl).wait(Duration::ZERO).acquire_for_removal().await?;
        let forgetting = async {
            let mark = self.bounded(OP, Effect::Unknown, high_water_mark(values, name)).await?;
            if self.forget_at(name, mark).await? {
                return Ok(true);
            }
            // Some stores remove only a limited number of values with the mark.
            self.bounded(OP, Effect::Unknown, values.purge(name, mark)).await?.accepted()?;
            Ok::<_, Error>(self.forget_at(name, mark).await?)
        };
        let is_forgotten = forgetting.await;
        lease.release_unused().await;
        is_forgotten
    }
}

/// Whether the error only says that a record has to stay: a later release wrote it, or a migration forbids grants here.
fn spares_record(error: &BackendError) -> bool {
    matches!(error.kind(), ErrorKind::Corrupt | ErrorKind::TokenRegression | ErrorKind::ConfigInvalid)
}
