//! The time by which expired keys are deleted.
//!
//! A host skips or repeats a key by its own clock. A deletion affects every host, so another clock has to agree.

use std::time::Duration;

use super::period_pages::Entry;
use super::{Error, Lock, names_of};
use crate::kit::kinds::RecordKind;
use crate::{LeaseName, OwnerId, Token, TokenSource};

/// A host that is no further ahead of the store counts as right. Some stores report only whole seconds.
const AHEAD_MAX_MS: u64 = 5_000;
/// The lease that shows the store's clock is released at once.
const PROBE_TTL: Duration = Duration::from_secs(30);

impl Lock {
    fn tokens_show_the_clock(&self) -> bool {
        self.options.client.profile().token == TokenSource::Value
    }

    /// This host's time, or the store's time at the grant of `token` if that is clearly earlier.
    pub(super) fn time_checked_by(&self, token: Token) -> u64 {
        let (own, store) = (self.now_unix_ms(), token.native() / 1_000);
        if self.tokens_show_the_clock() && own > store + AHEAD_MAX_MS { store } else { own }
    }

    /// As [`Lock::time_checked_by`], for a caller that holds no lease.
    pub(super) async fn checked_time(&self) -> Result<u64, Error> {
        if !self.tokens_show_the_clock() {
            return Ok(self.now_unix_ms());
        }
        let client = &self.options.client;
        let name = names_of(&LeaseName::new(OwnerId::random().to_hex())?)?.internal(RecordKind::Clock);
        let ttl = PROBE_TTL.max(client.profile().ttl_min).min(client.profile().ttl_max);
        let lease = client.lock(&name).ttl(ttl).try_acquire().await?;
        let time = self.time_checked_by(lease.token());
        lease.release_unused().await;
        Ok(time)
    }

    /// The time by which the holder of `token` deletes keys, given the `latest` runs.
    pub(super) fn deletion_time(&self, token: Token, latest: &[Entry]) -> u64 {
        let mut runs = latest.iter().map(|entry| entry.requested_unix_ms);
        // A local store shares this host's clock, so the previous run must agree too. Without a store's clock, all must.
        let agreed = if self.tokens_show_the_clock() { runs.next_back() } else { runs.min() };
        self.time_checked_by(token).min(agreed.unwrap_or(0))
    }
}
