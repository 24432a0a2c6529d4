//! The time by which expired keys are deleted.
//!
//! A host skips or repeats a key by its own clock. A deletion affects every host, so another clock has to agree.

use super::pages::Entry;
use crate::contract::sweep::StoreClock;
use crate::kit::kinds::RecordKind;
use crate::recipes::clean_up::collect::FORGET_TTL;
use crate::recipes::lock::{Error, Lock, names_of};
use crate::{LeaseName, OwnerId, Token, TokenSource};

/// A host that is no further ahead of the store counts as right. Some stores report only whole seconds.
const AHEAD_MAX_MS: u64 = 5_000;

/// How far this host's clock is believed where the store has none to compare it with.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::recipes) enum OwnClock {
    /// An operator has asked for the deletion.
    Trusted,
    /// The store's clock has to confirm it.
    NeedsWitness,
}

impl Lock {
    fn tokens_show_the_clock(&self) -> bool {
        self.options.client.profile().token == TokenSource::Value
    }

    /// This host's time, or the store's if that is clearly earlier.
    fn time_checked_against(&self, store_us: u64) -> u64 {
        let (own, store) = (self.now_unix_ms(), store_us / 1_000);
        if own > store + AHEAD_MAX_MS { store } else { own }
    }

    fn time_checked_by(&self, token: Token) -> u64 {
        if self.tokens_show_the_clock() {
            self.time_checked_against(token.native())
        } else {
            self.now_unix_ms()
        }
    }

    /// The time by which a collection or a reset deletes keys; zero if none is certain. `token` is that of a new grant.
    pub(super) async fn checked_time(&self, own: OwnClock, token: Option<Token>) -> Result<u64, Error> {
        let client = &self.options.client;
        let clock = match client.backend().facets().sweep {
            Some(sweep) => sweep.clock().await,
            None => StoreClock::InTokens,
        };
        match (clock, token) {
            (StoreClock::At(store_us), _) => Ok(self.time_checked_against(store_us)),
            (StoreClock::Unknown, _) => Ok(0),
            _ if !self.tokens_show_the_clock() => {
                Ok(if own == OwnClock::Trusted { self.now_unix_ms() } else { 0 })
            }
            (_, Some(token)) => Ok(self.time_checked_by(token)),
            (_, None) => self.time_checked_by_a_grant().await,
        }
    }

    async fn time_checked_by_a_grant(&self) -> Result<u64, Error> {
        let client = &self.options.client;
        let name = names_of(&LeaseName::new(OwnerId::random().to_hex())?)?.internal(RecordKind::Clock);
        let ttl = FORGET_TTL.max(client.profile().ttl_min).min(client.profile().ttl_max);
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
