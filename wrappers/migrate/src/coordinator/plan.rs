//! What a migration would mean, before anything is moved.

use std::fmt;

use futures_util::{StreamExt, TryStreamExt};
use leasehold_core::Inspection;
use leasehold_core::backend::{
    Declared, Durability, Expiry, LeaseBackend, Order, Profile, TtlChange, WaitMode,
};

use super::census::Walk;
use super::{Migration, MigrationError, values};
use crate::decide::Side;
use crate::sharing::has_shared_locks;

/// Names that are looked up in the target at the same time.
const NAMES_AT_ONCE: usize = 32;
/// One for renewals, and one for other calls.
const CONNECTIONS_PER_JOB: u64 = 2;

/// A guarantee of a store that clients may rely on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Property {
    /// What a granted token survives.
    Durability,
    /// The shortest TTL.
    ShortTtl,
    /// The longest TTL.
    LongTtl,
    /// A held lease can change its TTL.
    TtlChange,
    /// A name stays taken for a while after a release (`min_hold`).
    MinHold,
    /// A name stays taken for a while after a crash (`lock_delay`).
    LockDelay,
    /// Waiters are served in arrival order.
    Order,
    /// Waiters are notified, and need not poll.
    Notify,
}

impl Property {
    /// All of them.
    pub const ALL: [Property; 8] = [
        Property::Durability,
        Property::ShortTtl,
        Property::LongTtl,
        Property::TtlChange,
        Property::MinHold,
        Property::LockDelay,
        Property::Order,
        Property::Notify,
    ];

    /// The name to use when accepting the loss of this guarantee.
    pub const fn word(self) -> &'static str {
        match self {
            Property::Durability => "durability",
            Property::ShortTtl => "short-ttl",
            Property::LongTtl => "long-ttl",
            Property::TtlChange => "ttl-change",
            Property::MinHold => "min-hold",
            Property::LockDelay => "lock-delay",
            Property::Order => "order",
            Property::Notify => "notify",
        }
    }

    /// What is said of it where a store does not promise it as well as another one.
    fn lost(self, from: &Profile, to: &Profile) -> Option<String> {
        let not_any_more = |had: bool, has: bool, what: &str| (had && !has).then(|| what.to_owned());
        match self {
            Property::Durability => {
                let what = match to.durability {
                    Durability::Process => "tokens may be forgotten when the store's process ends",
                    _ => "tokens may be forgotten when one machine is lost",
                };
                not_any_more(true, to.durability >= from.durability, what)
            }
            Property::ShortTtl => (to.ttl_min > from.ttl_min)
                .then(|| format!("the shortest ttl is {:?}, not {:?}", to.ttl_min, from.ttl_min)),
            Property::LongTtl => (to.ttl_max < from.ttl_max)
                .then(|| format!("the longest ttl is {:?}, not {:?}", to.ttl_max, from.ttl_max)),
            Property::TtlChange => {
                let can = |profile: &Profile| profile.ttl_change != TtlChange::Refused;
                not_any_more(can(from), can(to), "a held lease cannot change its ttl")
            }
            Property::MinHold => {
                let can = |profile: &Profile| profile.keep_for == Declared::Yes;
                not_any_more(can(from), can(to), "no name stays taken after its release")
            }
            Property::LockDelay => {
                let can = |profile: &Profile| profile.expiry == Expiry::Ttl;
                not_any_more(can(from), can(to), "no name stays taken after a crash of its holder")
            }
            Property::Order => {
                let can = |profile: &Profile| profile.order == Order::Fifo;
                not_any_more(can(from), can(to), "waiters are not served in order")
            }
            Property::Notify => {
                let can = |profile: &Profile| profile.wait == WaitMode::Notify;
                not_any_more(can(from), can(to), "waiters poll, and are not notified")
            }
        }
    }
}

/// A guarantee of the source that the target lacks.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Loss {
    /// The lost guarantee.
    pub property: Property,
    /// A description of what holds after the migration.
    pub what: String,
}

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.property.word(), self.what)
    }
}

/// Everything that a fleet loses.
pub(super) fn losses(from: &Profile, to: &Profile) -> Vec<Loss> {
    let lost = |property: Property| Some(Loss { property, what: property.lost(from, to)? });
    Property::ALL.into_iter().filter_map(lost).collect()
}

/// A primitive that is refused during a migration, or after it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Unavailable {
    /// `shared-lock`, `downgrade` or `detached-lease`.
    pub primitive: &'static str,
    /// When it is refused, and why.
    pub what: &'static str,
}

impl fmt::Display for Unavailable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.primitive, self.what)
    }
}

/// The source's primitives that a migration does not carry. The others need only leases and fenced values.
fn unavailable(from: &dyn LeaseBackend, to: &dyn LeaseBackend) -> Vec<Unavailable> {
    let mut found = Vec::new();
    if has_shared_locks(from.profile()) && !has_shared_locks(to.profile()) {
        let what = "the target has no shared locks, so its URL and the migration URL refuse them";
        found.push(Unavailable { primitive: "shared-lock", what });
    }
    if from.facets().convert.is_some() {
        let what = match to.facets().convert {
            Some(_) => {
                "the migration URL refuses to turn a writer into a reader; the target's URL allows it again"
            }
            None => {
                "the target cannot turn a writer into a reader, so its URL and the migration URL refuse that"
            }
        };
        found.push(Unavailable { primitive: "downgrade", what });
    }
    if from.profile().keeps_detached_leases() && !to.profile().keeps_detached_leases() {
        let what =
            "the target cannot keep a lease without its process, so `acquire` is refused from the start on";
        found.push(Unavailable { primitive: "detached-lease", what });
    }
    found
}

/// The result of a dry run of a migration.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct DryRun {
    /// Names that are taken in the source.
    pub names: usize,
    /// The number of waiters for these names; `None` if the source does not count waiters.
    pub waiting: Option<u64>,
    /// Names that have fenced values or a high-water mark: they are copied.
    pub fenced_names: usize,
    /// Whether the source shows a sign of use, which [`Migration::prepare`] requires.
    pub is_source_used: bool,
    /// The guarantees that clients lose. Each has to be accepted.
    pub lost: Vec<Loss>,
    /// The source's primitives that clients cannot use during the migration, or after it.
    pub unavailable: Vec<Unavailable>,
    /// Whether both stores keep detached leases, so that they move.
    pub moves_detached: bool,
    /// The names among `names` that detached leases hold.
    pub detached: usize,
    /// Those of them that the target cannot keep. The migration does not finish while one is held.
    pub detached_staying: usize,
    /// How many more connections the target accepts; `None` if it has no such limit, or does not show it.
    pub free_connections: Option<u64>,
}

impl DryRun {
    /// How many more jobs or other clients with one lease each can be connected to the target at a time.
    pub fn jobs_that_fit(&self) -> Option<u64> {
        self.free_connections.map(|free| free / CONNECTIONS_PER_JOB)
    }
}

impl Migration {
    /// Reads both stores, looks up each held name in the target, and lists the guarantees that clients would lose. Writes
    /// nothing.
    ///
    /// # Errors
    /// [`MigrationError::AnotherMigration`], [`MigrationError::TargetInUse`],
    /// [`MigrationError::TargetHasValues`], [`MigrationError::ValuesTooLarge`], and a store's error, such as a name that is
    /// not valid in the target.
    ///
    /// # Cancel safety
    /// Dropping the future has no side effects.
    pub async fn plan(&self) -> Result<DryRun, MigrationError> {
        let here = self.place(Side::Source)?.read().await?;
        self.refuse_wrong_id(Side::Source, here.as_ref())?;
        if let Some(here) = &here {
            self.refuse_other_move(here, true).await?;
        }
        self.refuse_taken_target(here.as_ref().map_or("", |here| &here.id)).await?;
        self.refuse_unfinished().await?;
        self.refuse_used_target().await?;
        self.refuse_large_values().await?;
        let target = self.at(Side::Target)?;
        // Before the look-ups below open more.
        let free_connections = match target.facets().examine {
            Some(examine) => examine.free_connections().await?,
            None => None,
        };
        let (mut names, mut waiting, mut detached, mut detached_staying) = (0, Some(0), 0, 0);
        let mut walk = Walk::new(self.admin(Side::Source)?);
        loop {
            let mut piece = Vec::with_capacity(NAMES_AT_ONCE);
            while piece.len() < NAMES_AT_ONCE
                && let Some(taken) = walk.next().await?
            {
                if taken.holder().is_some_and(|holder| holder.info.is_detached()) {
                    detached += 1;
                    detached_staying += usize::from(!self.is_copyable(&taken)?);
                }
                piece.push(taken);
            }
            names += piece.len();
            waiting = piece.iter().map(|taken| taken.waiting).chain([waiting]).sum();
            let is_last = piece.len() < NAMES_AT_ONCE;
            let look_up = |taken: Inspection| async move { target.inspect(&taken.name).await.map(drop) };
            let looks = futures_util::stream::iter(piece).map(look_up);
            looks.buffer_unordered(NAMES_AT_ONCE).try_collect::<Vec<()>>().await?;
            if is_last {
                break;
            }
        }
        let fenced = values::moving(self.movable(Side::Source)?);
        let fenced_names = fenced.try_fold(0, |count, _| std::future::ready(Ok(count + 1))).await?;
        let source = self.at(Side::Source)?;
        Ok(DryRun {
            names,
            waiting,
            fenced_names,
            is_source_used: self.is_source_used().await?,
            lost: self.losses()?,
            unavailable: unavailable(source, target),
            moves_detached: [source, target].iter().all(|store| store.profile().keeps_detached_leases()),
            detached,
            detached_staying,
            free_connections,
        })
    }

    pub(super) fn losses(&self) -> Result<Vec<Loss>, MigrationError> {
        Ok(losses(self.at(Side::Source)?.profile(), self.at(Side::Target)?.profile()))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn what_is_lost_is_told_and_what_is_won_is_not() {
        let rich = Profile::new("rich").with_durability(Durability::Replicated).with_wait(WaitMode::Notify);
        let poor = Profile::new("poor").with_keep_for(Declared::No).with_ttl_range(
            Duration::from_secs(2),
            Duration::from_secs(60),
            Duration::from_secs(1),
        );
        let words = |from, to| -> Vec<_> { losses(from, to).iter().map(|l| l.property.word()).collect() };
        assert_eq!(words(&rich, &poor), ["durability", "short-ttl", "long-ttl", "min-hold", "notify"]);
        assert!(words(&poor, &rich).is_empty());
        assert!(words(&rich, &rich).is_empty());
        let told = losses(&rich, &poor)[0].to_string();
        assert_eq!(told, "durability: tokens may be forgotten when the store's process ends");
    }
}
