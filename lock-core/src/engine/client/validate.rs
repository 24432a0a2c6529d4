//! Refusing settings that a store cannot keep, before any I/O.
//!
//! The profile has the static bounds. A handshake adds the measured round trip, which bounds the ttl from below.

use std::sync::atomic::Ordering;
use std::time::{Duration, SystemTime};

use crate::{
    AcquireError, BackendError, Declared, Effect, ErrorKind, Expiry, LeaseClient, LeaseName, Settings,
    SettingsError,
};

/// How often a handshake asks: the first answer may have waited for a connection, or for a busy machine.
const HANDSHAKE_TRIES: u32 = 3;
/// A renewed lease lasts for so many round trips at least. A renewal is given up after two; with the next one that makes
/// three, and the fourth is what is left of the ttl when the first one is sent.
const ROUND_TRIPS_MIN: u32 = 4;
/// A ttl that lasts for so many reads is accepted, and renewed at the same times, whatever a closer measurement finds.
const READS_AMPLE: u32 = 64;

impl LeaseClient {
    /// Measures the store's latency, as the fastest of a few reads of an unused name. Call it after
    /// connecting. From then on, the client rejects a TTL that leaves no time to retry a renewal
    /// ([`LeaseClient::refuse_ttl`]), and uses the result to [plan](crate::Lease::plan) the first lease. A
    /// later increase in latency only causes a warning.
    ///
    /// # Errors
    /// The backend's error, or a timeout.
    ///
    /// # Cancel safety
    /// If the future is dropped before the second response, the client is unchanged.
    pub async fn handshake(&self) -> Result<Duration, BackendError> {
        let name = LeaseName::new("leasehold-handshake").expect("legal");
        let mut round_trip = Duration::MAX;
        for tried in 0..HANDSHAKE_TRIES {
            let asked_at = self.now();
            self.inspect(&name).await?;
            let took = self.now().since(asked_at);
            let is_confirmed = took.abs_diff(round_trip) <= took / 8;
            round_trip = round_trip.min(took);
            // Or fast enough for whatever the store takes.
            if is_confirmed || round_trip * ROUND_TRIPS_MIN <= self.profile().ttl_min {
                break;
            }
            if tried > 0 {
                // On a slow link the caller may not wait for another.
                self.0.round_trip_nanos.store(round_trip.as_nanos() as u64, Ordering::Relaxed);
            }
        }
        self.set_round_trip(round_trip);
        Ok(round_trip)
    }

    /// As [`LeaseClient::handshake`], for leases of `ttl`. An `earlier` read that was fast enough serves as the measurement, and
    /// nothing is sent.
    pub async fn handshake_for(
        &self,
        ttl: Duration,
        earlier: Option<Duration>,
    ) -> Result<Duration, BackendError> {
        match earlier.filter(|took| *took <= ttl / READS_AMPLE) {
            Some(took) => {
                self.set_round_trip(took);
                Ok(took)
            }
            None => self.handshake().await,
        }
    }

    pub(super) fn set_round_trip(&self, round_trip: Duration) {
        self.0.lanes.trips.add(round_trip);
        self.0.round_trip_nanos.store(round_trip.as_nanos() as u64, Ordering::Relaxed);
    }

    /// What the handshake measured; zero before.
    pub(crate) fn round_trip(&self) -> Duration {
        Duration::from_nanos(self.0.round_trip_nanos.load(Ordering::Relaxed))
    }

    /// Rejects a TTL that the store does not support, or that is too short to renew in time at the latency
    /// that the [handshake](LeaseClient::handshake) measured.
    ///
    /// # Errors
    /// [`ErrorKind::ConfigInvalid`] with [`Effect::None`]. The message suggests a valid TTL.
    pub fn refuse_ttl(&self, ttl: Duration) -> Result<(), BackendError> {
        let profile = self.profile();
        profile.refuse_ttl(ttl)?;
        let round_trip = self.round_trip();
        let least = round_trip * ROUND_TRIPS_MIN;
        if ttl >= least {
            return Ok(());
        }
        let whole = |time: Duration| Duration::from_millis(time.as_micros().div_ceil(1_000) as u64);
        let (round_trip, least) = (whole(round_trip), whole(least));
        let message = format!(
            "the ttl of {ttl:?} is too short for this store, whose latency is {round_trip:?}: a failed \
             renewal could not be retried in time. Use at least {least:?}, or a store with lower latency"
        );
        // why: refused before anything was sent.
        Err(BackendError::new(ErrorKind::ConfigInvalid, Effect::None, profile.name, "acquire", message))
    }

    pub(crate) fn refuse(&self, settings: &Settings) -> Result<(), AcquireError> {
        self.refuse_inherited("acquire")?;
        if self.is_closed() && !mutant!(ShutdownForgotten) {
            return Err(AcquireError::Closed);
        }
        settings.validate()?;
        // Nobody repeats a renewal of a fixed lease.
        let refused = match settings.auto_renew {
            true => self.refuse_ttl(settings.ttl),
            false => self.profile().refuse_ttl(settings.ttl),
        };
        refused?;
        self.refuse_min_hold(settings)?;
        self.refuse_lock_delay(settings)?;
        if settings.deadline.is_some_and(|at| at <= SystemTime::now()) {
            return Err(SettingsError::DeadlinePassed.into());
        }
        Ok(())
    }

    /// Refuses a min_hold that the store cannot keep.
    fn refuse_min_hold(&self, settings: &Settings) -> Result<(), BackendError> {
        let profile = self.profile();
        let (kind, message) = if settings.min_hold.is_zero() {
            return Ok(());
        } else if profile.keep_for == Declared::No {
            let message = "this store cannot keep a name taken after its release (min_hold)".to_owned();
            (ErrorKind::Unsupported, message)
        } else if settings.min_hold > profile.ttl_max {
            let (min_hold, limit) = (settings.min_hold, profile.ttl_max);
            (
                ErrorKind::ConfigInvalid,
                format!("the min_hold of {min_hold:?} is too long for this store: the maximum is {limit:?}"),
            )
        } else {
            return Ok(());
        };
        // why: refused before anything was sent.
        let message = format!("{message}; nothing was granted");
        Err(BackendError::new(kind, Effect::None, profile.name, "acquire", message))
    }

    /// Refuses a lock_delay that the store cannot keep.
    fn refuse_lock_delay(&self, settings: &Settings) -> Result<(), BackendError> {
        let profile = self.profile();
        if settings.lock_delay.is_zero() {
            return Ok(());
        }
        if profile.expiry != Expiry::Ttl {
            let message = "this store's grants end with their session, so it cannot keep a name after a crash \
                 (lock_delay); nothing was granted. Remove lock_delay, or choose a store with a ttl per \
                 name";
            return Err(self.unsupported("acquire", message));
        }
        profile.refuse_ttl(settings.store_ttl())
    }
}
