//! Values that refuse a late writer, while the fleet moves.
//!
//! A write goes wherever the name is locked: to the source, then to the target, and counts when both have accepted it.
//! So a writer whose lease was lost is refused by whichever store its successor has written to. The source's values are
//! read until the switch; before it, the coordinator copies what the target lacks (`values.rs`).
//!
//! # What can go wrong, and where it is handled
//! * A writer who holds no lease and stalls: it is present, as a holder is, so that the coordinator waits for it.
//! * The switch closes the source's marks for later writers while a holder still locks both: refused there, it looks
//!   where the fleet is before it believes it.
//! * A writer dies between the two stores: as after any write without an answer, nobody knows whether it was done. Until
//!   the switch it is seen, and may be gone after that.

use std::time::Duration;

use leasehold_core::backend::{Fenced, FencedStore, FencedValue, FencedWrite, async_trait};
use leasehold_core::{BackendError, Effect, ErrorKind, HolderInfo, LeaseName, Token};

use super::backend::{MigratingBackend, refuse_reserved};
use super::decide::{Phase, Side};
use super::presence::Acting;

/// What a write is expected to take at most; a slower one is reported as unknown when the phase is over.
const WRITE_TIME: Duration = Duration::from_secs(1);

impl MigratingBackend {
    fn values(&self, side: Side) -> &dyn FencedStore {
        self.desk.stores.at(side)
    }

    /// The phase to write in.
    async fn writing(&self) -> Result<Acting, BackendError> {
        let acting = self.desk.acting(self.now() + WRITE_TIME, &HolderInfo::default()).await;
        acting.map_err(|e| match e.kind() {
            // A presence is a lease of the source, which takes no new ones before the switch.
            ErrorKind::TokenRegression => {
                let message = "clients are being switched to the target; nothing was written. Retry";
                // why: only a presence was asked for.
                BackendError::refusal(ErrorKind::Unavailable, "migrate", "fence", message)
            }
            _ => e,
        })
    }

    async fn write(
        &self,
        name: &LeaseName,
        token: Token,
        write: FencedWrite<'_>,
    ) -> Result<Fenced, BackendError> {
        refuse_reserved(name)?;
        let mut acting = self.writing().await?;
        let mut has_written = false;
        if acting.phase.locks(Side::Source) {
            let answer = write.send(self.values(Side::Source), name, token).await?;
            if answer != Fenced::Accepted {
                if acting.phase == Phase::Source {
                    return Ok(answer);
                }
                self.desk.doubt();
                acting = self.writing().await?;
                if acting.phase != Phase::Target {
                    return Ok(answer);
                }
            }
            has_written = answer == Fenced::Accepted;
        }
        let mut answer = Fenced::Accepted;
        if acting.phase.locks(Side::Target) {
            let there = write.send(self.values(Side::Target), name, token).await;
            answer = there.map_err(|e| if has_written { e.with_unknown_effect() } else { e })?;
        }
        if self.now() > acting.until {
            let message = "the write took so long that the migration may have advanced meanwhile: read the value, or write it again";
            let error = BackendError::new(ErrorKind::Timeout, Effect::Unknown, "migrate", "fence", message);
            return Err(error.with_name(name));
        }
        Ok(answer)
    }

    /// The store whose values count now. What was read in the source counts if the fleet had not left it by then.
    pub(super) async fn has_left_the_source(&self) -> Result<bool, BackendError> {
        Ok(self.desk.read(false).await?.phase == Phase::Target)
    }
}

#[async_trait]
impl FencedStore for MigratingBackend {
    async fn advance(&self, name: &LeaseName, token: Token) -> Result<Fenced, BackendError> {
        self.write(name, token, FencedWrite::Advance).await
    }

    async fn put(
        &self,
        name: &LeaseName,
        key: &str,
        value: &[u8],
        token: Token,
    ) -> Result<Fenced, BackendError> {
        self.write(name, token, FencedWrite::Put(key, value)).await
    }

    async fn get(&self, name: &LeaseName, key: &str) -> Result<Option<FencedValue>, BackendError> {
        if self.desk.phase().await? != Phase::Target {
            let value = self.values(Side::Source).get(name, key).await?;
            if !self.has_left_the_source().await? {
                return Ok(value);
            }
        }
        self.values(Side::Target).get(name, key).await
    }

    async fn list(&self, name: &LeaseName, prefix: &str) -> Result<Vec<String>, BackendError> {
        if self.desk.phase().await? != Phase::Target {
            let keys = self.values(Side::Source).list(name, prefix).await?;
            if !self.has_left_the_source().await? {
                return Ok(keys);
            }
        }
        self.values(Side::Target).list(name, prefix).await
    }

    async fn purge(&self, name: &LeaseName, token: Token) -> Result<Fenced, BackendError> {
        self.write(name, token, FencedWrite::Purge).await
    }
}
