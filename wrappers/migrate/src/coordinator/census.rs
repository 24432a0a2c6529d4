//! Which clients are registered, and which names are held.

use std::cmp::Ordering;
use std::collections::VecDeque;
use std::time::Duration;

use futures_util::future::try_join;
use futures_util::{StreamExt, TryStreamExt};
use leasehold_core::backend::{AcquireRequest, Attempt, Declared, LeaseAdmin, OwnerId, Page, ReleaseRequest};
use leasehold_core::{BackendError, Inspection, LeaseName, Settings};

use super::{Migration, MigrationError, PresentClient};
use crate::admin::names;
use crate::decide::{Phase, Side};
use crate::detached::{is_unmigrated_pipeline, original_of};
use crate::presence::presence_prefix;
use crate::sharing::{is_migrating_reader, is_read_locked};

/// A client that locks both stores has a name in the source alone for a moment, before it has the target's and after it
/// has given that back. So whoever looks like a stranger is looked at again, after each of these pauses: most are gone
/// at once, and at [`Stage::Sealed`] everybody waits for this.
const LOOKS_AFTER: [Duration; 3] = [Duration::ZERO, Duration::from_millis(10), Duration::from_millis(40)];
/// Names that a report tells one by one.
const TOLD_MAX: usize = 20;
/// Names that are looked at more closely together; so many are kept in mind at most.
const SUSPECTS_MAX: usize = 1_000;
/// Calls at the same time.
pub(super) const CALLS_AT_ONCE: usize = 32;

impl Migration {
    /// The first name that is taken in a store, and how many are.
    pub(super) async fn taken(&self, side: Side) -> Result<Option<(LeaseName, usize)>, MigrationError> {
        let mut walk = Walk::new(self.admin(side)?);
        let Some(first) = walk.next().await? else { return Ok(None) };
        Ok(Some((first.name, 1 + walk.count().await?)))
    }

    pub(super) async fn count_names(&self, side: Side) -> Result<usize, MigrationError> {
        Ok(Walk::new(self.admin(side)?).count().await?)
    }

    pub(super) async fn clients(&self) -> Result<Vec<PresentClient>, MigrationError> {
        let (admin, mut page, mut clients) = (self.admin(Side::Source)?, Page::first(), Vec::new());
        loop {
            let piece = admin.list(&presence_prefix(None), &page).await?;
            for seen in &piece {
                let of = |phase: &Phase| seen.name.as_str().starts_with(&presence_prefix(Some(*phase)));
                // What nobody can read off is taken for the phase that stops every move.
                let phase = Phase::ALL.into_iter().find(of).unwrap_or(Phase::Source);
                let label = seen.holder().map_or_else(String::new, |h| h.info.label().to_owned());
                clients.push(PresentClient { phase, label, remaining: seen.free_in });
            }
            // Not a short one: it may lack what has ended meanwhile.
            let Some(last) = piece.last() else { return Ok(clients) };
            page.after = Some(last.name.clone());
        }
    }

    /// Names that are taken in the source and not by the same holder in the target.
    ///
    /// With `awaits_pipelines`, so are the brief detached leases of unmigrated clients, although they could be copied.
    pub(super) async fn strangers(&self, awaits_pipelines: bool) -> Result<Strangers, MigrationError> {
        let mut here = Walk::new(self.admin(Side::Source)?);
        let mut there = Walk::new(self.admin(Side::Target)?);
        let (mut found, mut suspects) = (Strangers::default(), Vec::new());
        loop {
            if here.ahead.is_empty() {
                // Both have nearly the same names: the pages are made at the same time.
                try_join(here.fetch(), there.fetch()).await?;
            }
            let Some(taken) = here.ahead.pop_front() else { break };
            if is_of_migrating_readers(&taken) {
                continue;
            }
            let beside = there.find(&taken.name).await?;
            // The switch removes an earlier step's copy, so that does not keep the name after a forced release.
            let is_copy = beside.as_ref().and_then(Inspection::holder).and_then(original_of).is_some();
            if !is_copy && beside.is_some_and(|beside| is_same(&taken, &beside)) {
                continue;
            }
            let is_awaited = awaits_pipelines && taken.holder().is_some_and(is_unmigrated_pipeline);
            match (!is_awaited && self.is_copyable(&taken)?) || (is_copy && taken.holders.is_empty()) {
                true => found.detached.push(taken.name),
                false => suspects.push(taken.name),
            }
            if suspects.len() == SUSPECTS_MAX {
                self.look_closer(std::mem::take(&mut suspects), &mut found).await?;
            }
        }
        self.look_closer(suspects, &mut found).await?;
        Ok(found)
    }

    /// Adds those of `suspects` who are still there after a client that locks both has come from one to the other.
    async fn look_closer(
        &self,
        mut suspects: Vec<LeaseName>,
        found: &mut Strangers,
    ) -> Result<(), MigrationError> {
        for pause in LOOKS_AFTER {
            if suspects.is_empty() {
                return Ok(());
            }
            self.context.sleep(pause).await;
            let looks = futures_util::stream::iter(suspects).map(|name| self.is_stranger(name));
            let strangers: Vec<_> = looks.buffered(CALLS_AT_ONCE).try_collect().await?;
            suspects = strangers.into_iter().flatten().collect();
        }
        found.count += suspects.len();
        found.names.extend(suspects);
        found.names.truncate(TOLD_MAX);
        Ok(())
    }

    /// The name, if a stranger has it.
    async fn is_stranger(&self, name: LeaseName) -> Result<Option<LeaseName>, MigrationError> {
        let (source, target) = (self.at(Side::Source)?, self.at(Side::Target)?);
        let (here, there) = try_join(source.inspect(&name), target.inspect(&name)).await?;
        let is_over = here.free_in.is_none() || is_of_migrating_readers(&here) || is_same(&here, &there);
        Ok((!is_over && !self.keep_there(&here).await?).then_some(name))
    }

    /// A min_hold or lock_delay that still runs goes on in the target. Whether it does.
    pub(super) async fn keep_there(&self, here: &Inspection) -> Result<bool, MigrationError> {
        let (store, now) = (self.at(Side::Target)?, self.context.now());
        let profile = store.profile();
        let kept = here.free_in.filter(|left| here.holders.is_empty() && *left <= profile.ttl_max);
        let Some(left) = kept.filter(|_| profile.keep_for == Declared::Yes) else { return Ok(false) };
        // The release sets the time. A long TTL would be a long recovery delay on a new target.
        let ttl = left.min(Settings::TTL).max(profile.ttl_min);
        let request = AcquireRequest::new(here.name.clone(), OwnerId::random(), ttl, now);
        let Attempt::Granted(_) = store.acquire(&request).await? else { return Ok(false) };
        let mut release = ReleaseRequest::new(request.claim(), now);
        release.keep_for = left;
        store.release(&release).await?;
        Ok(true)
    }
}

/// Names of clients that know of no migration.
#[derive(Default)]
pub(super) struct Strangers {
    pub(super) count: usize,
    /// Some of them.
    pub(super) names: Vec<LeaseName>,
    /// The detached leases that the switch can copy. They are not counted.
    pub(super) detached: Vec<LeaseName>,
}

/// Names that are taken, in order, a page at a time.
pub(super) struct Walk<'a> {
    admin: &'a dyn LeaseAdmin,
    page: Page,
    /// Less than two pages.
    ahead: VecDeque<Inspection>,
    is_last: bool,
}

impl<'a> Walk<'a> {
    pub(super) fn new(admin: &'a dyn LeaseAdmin) -> Self {
        Walk { admin, page: Page::first(), ahead: VecDeque::new(), is_last: false }
    }

    /// Asks for another page, unless one is there, or there is none.
    async fn fetch(&mut self) -> Result<(), BackendError> {
        if self.is_last || self.ahead.len() >= self.page.limit {
            return Ok(());
        }
        let piece = names(self.admin, "", &self.page).await?;
        self.is_last = piece.len() < self.page.limit;
        if let Some(last) = piece.last() {
            self.page.after = Some(last.name.clone());
        }
        self.ahead.extend(piece);
        Ok(())
    }

    pub(super) async fn next(&mut self) -> Result<Option<Inspection>, BackendError> {
        if self.ahead.is_empty() {
            self.fetch().await?;
        }
        Ok(self.ahead.pop_front())
    }

    /// The name, if it is taken. Names are looked for in their order.
    async fn find(&mut self, name: &LeaseName) -> Result<Option<Inspection>, BackendError> {
        loop {
            if self.ahead.is_empty() {
                self.fetch().await?;
            }
            match self.ahead.front().map(|next| next.name.cmp(name)) {
                Some(Ordering::Less) => _ = self.ahead.pop_front(),
                Some(Ordering::Equal) => return Ok(self.ahead.pop_front()),
                Some(Ordering::Greater) | None => return Ok(None),
            }
        }
    }

    /// How many are left.
    async fn count(mut self) -> Result<usize, BackendError> {
        let mut count = 0;
        while self.next().await?.is_some() {
            count += 1;
        }
        Ok(count)
    }
}

/// Whether a name in the source shows no sign of an unmigrated reader or writer. A migrating reader is recognised by its mark:
/// its presence holds the switch back until it has locked the target.
fn is_of_migrating_readers(here: &Inspection) -> bool {
    is_read_locked(here) && here.holders.iter().all(is_migrating_reader)
}

/// Whether each holder of a name in the source has it in the target too, or it is kept without one in both.
fn is_same(here: &Inspection, there: &Inspection) -> bool {
    if here.holders.is_empty() {
        // A lock delay or min_hold still runs: it has to run there too.
        return there.free_in.is_some();
    }
    here.holders.iter().all(|own| there.holders.iter().any(|other| other.fingerprint == own.fingerprint))
}

#[cfg(test)]
mod tests {
    use leasehold_core::Released;
    use leasehold_core::backend::{ForceRelease, async_trait};

    use super::*;

    /// So many names, of which every seventh ends while its page is made.
    #[derive(Debug)]
    struct Busy(usize);

    #[async_trait]
    impl LeaseAdmin for Busy {
        async fn list(&self, _prefix: &str, page: &Page) -> Result<Vec<Inspection>, BackendError> {
            let all = (0..self.0).map(|n| (n, LeaseName::new(format!("{n:06}")).expect("legal")));
            let rest = all.filter(|(_, name)| page.after.as_ref().is_none_or(|after| name > after));
            let left = rest.take(page.limit).filter(|(n, _)| n % 7 != 0);
            Ok(left.map(|(_, name)| Inspection::free(name)).collect())
        }
        async fn force_release(&self, _request: &ForceRelease) -> Result<Released, BackendError> {
            unreachable!("it is only listed")
        }
        async fn raise_floor(
            &self,
            _name: Option<&LeaseName>,
            _token: leasehold_core::Token,
        ) -> Result<(), BackendError> {
            unreachable!("it is only listed")
        }
        async fn raise_epoch(&self) -> Result<u64, BackendError> {
            unreachable!("it is only listed")
        }
        async fn prepare(&self) -> Result<(), BackendError> {
            unreachable!("it is only listed")
        }
        async fn probe(&self) -> Result<(), BackendError> {
            unreachable!("it is only listed")
        }
    }

    /// A name that is missed here is one that a stranger still holds when the fleet leaves the store.
    #[tokio::test]
    async fn a_walk_misses_no_name_and_keeps_few_in_mind() {
        const NAMES: usize = 5_000;
        let store = Busy(NAMES);
        let (mut walk, mut beside, mut found) = (Walk::new(&store), Walk::new(&store), 0);
        while let Some(taken) = walk.next().await.expect("answered") {
            let same = beside.find(&taken.name).await.expect("answered");
            assert_eq!(same.map(|same| same.name), Some(taken.name));
            assert!(walk.ahead.len().max(beside.ahead.len()) < 2 * Page::LIMIT_MAX);
            found += 1;
        }
        assert_eq!(found, (0..NAMES).filter(|n| n % 7 != 0).count());
        let beyond = LeaseName::new("1").expect("legal");
        assert!(beside.find(&beyond).await.expect("answered").is_none());
    }
}
