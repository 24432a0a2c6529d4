//! The clocks of two clients differ. Neither decides when the other's grant ends (I1, I2, I3).

use std::time::Duration;

use leasehold_core::{Attempt, BootTime, Declared, Expiry, ForceRelease, LeaseName, Page, RenewAnswer};

use super::becomes_free;
use crate::case::{check, check_until};
use crate::host::{AHEAD, Skew, node_ahead};
use crate::{Bench, Failed, Node};

/// Long enough for a few calls on a busy machine, and over by the clock that is ahead.
const HELD_FOR: Duration = Duration::from_secs(20);

/// A client whose context has a different wall clock sees grants expire at the same moment as every other client.
pub(crate) async fn skewed_wall_clock_moves_no_expiry(bench: Bench) -> Result<(), Failed> {
    both_ways(&bench, Skew::Wall, "context wall clock").await
}

/// A client on another host, with a different boot clock, sees grants expire at the same moment as every other client.
pub(crate) async fn skewed_boot_clock_moves_no_expiry(bench: Bench) -> Result<(), Failed> {
    both_ways(&bench, Skew::Boot, "boot clock").await
}

/// A client with a different system clock sees grants expire at the same moment as every other client.
pub(crate) async fn shifted_system_clock_moves_no_expiry(bench: Bench) -> Result<(), Failed> {
    both_ways(&bench, Skew::System, "system clock").await
}

async fn both_ways(bench: &Bench, skew: Skew, clock: &str) -> Result<(), Failed> {
    let plain = bench.node().await?;
    let ahead = node_ahead(bench, skew).await?;
    for (holder, other, side) in [(&plain, &ahead, "ahead of"), (&ahead, &plain, "behind")] {
        let who = format!("a client whose {clock} is {AHEAD:?} {side} the holder's");
        Pair { bench, holder, other, who }.agree().await?;
    }
    Ok(())
}

struct Pair<'a> {
    bench: &'a Bench,
    holder: &'a Node,
    other: &'a Node,
    /// `other`, in words.
    who: String,
}

impl Pair<'_> {
    async fn agree(&self) -> Result<(), Failed> {
        let Pair { bench, holder, other, who } = self;
        let (name, ttl) = (bench.name(), HELD_FOR.min(holder.long_ttl()).max(holder.ttl()));
        let grant = holder.grant(&name, ttl).await?;
        let end = grant.anchor + grant.ttl;
        self.is_taken(&name, end, "granted").await?;
        let seen = other.store_inspect(&name).await?;
        let is_shown = seen.holder().is_some_and(|shown| shown.token == grant.token);
        check_until!(
            bench,
            end,
            is_shown,
            "expected {who} to see the holder of {name}, but it saw {:?}",
            seen.holders
        );
        if let Some(admin) = other.store_admin() {
            let is_listed =
                admin.list(name.as_str(), &Page::first()).await?.iter().any(|seen| seen.name == name);
            check_until!(
                bench,
                end,
                is_listed,
                "expected {who} to list the held name {name}, but it did not"
            );
        }
        match holder.renew(&grant.claim(), ttl).await? {
            RenewAnswer::Renewed { anchor, ttl, .. } => self.is_taken(&name, anchor + ttl, "renewed").await?,
            lost => check_until!(
                bench,
                end,
                false,
                "expected {name} to be renewed beside {who}, but got {lost:?}"
            ),
        }
        holder.release(&grant.claim()).await?;
        let next = other.grant(&name, other.ttl()).await?;
        check!(
            next.token > grant.token,
            "expected {who} to get a token of {name} above {}, but it got {}",
            grant.token,
            next.token
        );
        if holder.profile().keep_for == Declared::Yes {
            self.kept_names(ttl).await?;
        }
        becomes_free(bench, holder, &name, next.ttl * 2).await.map(drop)
    }

    /// A release and a forced release keep a name for `keep_for`, by everybody's clock.
    async fn kept_names(&self, keep_for: Duration) -> Result<(), Failed> {
        let Pair { bench, holder, .. } = self;
        let grant = holder.grant(&bench.name(), keep_for).await?;
        let end = bench.now() + keep_for;
        holder.release_keeping(&grant.claim(), keep_for).await?;
        self.is_taken(&grant.name, end, "kept by a release").await?;
        let Some(admin) = holder.store_admin() else { return Ok(()) };
        let grant = holder.grant(&bench.name(), keep_for).await?;
        let request =
            ForceRelease::new(grant.name.clone(), grant.token, "the suite", "a test", keep_for, bench.now());
        admin.force_release(&request).await?;
        self.is_taken(&grant.name, request.sent_at + keep_for, "kept by a forced release").await
    }

    /// Checks that the other client finds `name` taken until about `end`.
    async fn is_taken(&self, name: &LeaseName, end: BootTime, how: &str) -> Result<(), Failed> {
        let Pair { bench, other, who, .. } = self;
        let left = end.since(bench.now());
        match other.attempt(&other.request(name, other.ttl())).await? {
            Attempt::Granted(grant) => Err(Failed::second_grant(
                name,
                format!(
                    "{name} was {how} for another {left:?}: expected {who} to be refused, but it was granted token {}. Expiry \
                     must not depend on a client's clock",
                    grant.token
                ),
            )),
            Attempt::Held(seen) => {
                let told =
                    seen.remaining.filter(|_| other.profile().expiry == Expiry::Ttl).unwrap_or_default();
                // A slow call starts the countdown late, but not by most of the skew.
                let is_near = told < left + AHEAD / 3 * 2;
                check!(is_near, "{name} was {how} for another {left:?}, but {who} was told to wait {told:?}");
                Ok(())
            }
        }
    }
}
