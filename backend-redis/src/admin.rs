//! Operations for people: list, forced release, floors, epoch.
//!
//! Floors are kept for each name, and the namespace has one for names without. An operator who raises the floor of
//! all raises the namespace's first, then walks over the others: a floor that is made meanwhile is made above the
//! namespace's. Holders keep their tokens.
//!
//! In a cluster the namespace's floor has a copy in each slot. All are written before the names are visited, and a raise
//! that broke off is repeated: none is ever lowered. The first one decides which of two operators was quicker.

mod collect;
mod last_grants;
pub(crate) mod member;
mod movable;
mod persist;
mod scan;

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use futures_util::{StreamExt, TryStreamExt};
use leasehold_backend_common::validate;
use leasehold_core::{
    BackendError, Effect, ErrorKind, ForceRelease, Inspection, LeaseAdmin, LeaseName, Page, Released, Token,
    async_trait,
};
use redis::Value;

use self::scan::{NAMES_AT_ONCE, Scan, all_of};
use crate::SCHEME;
use crate::backend::RedisBackend;
use crate::core::Request;
use crate::error::{Does, strange};
use crate::keys::What;
use crate::lease::calls::{bad_floor, released};
use crate::lease::record::{self, KEPT, NO_FLOOR, Note, floor_millis, keep_millis, millis};
use crate::lease::scripts::{self, FLOOR_TTL};
use crate::listing::Listing;

/// A note stays at least so long: a holder that renews at all has read it by then.
const NOTE_LIFE_MIN: std::time::Duration = std::time::Duration::from_secs(60);
/// Slots of a cluster that are written at a time.
const SLOTS_AT_ONCE: usize = 64;
/// A count takes at most one step of a scan for this many of the names that it is asked for.
const COUNTED_PER_STEP: u64 = 50;

/// How far the floors of names are raised.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Reach {
    /// As far as is said.
    Any,
    /// Not above the namespace's, which was raised just before: it is gone where the server has lost its data.
    Namespace,
}

#[async_trait]
impl LeaseAdmin for RedisBackend {
    /// A record that leasehold did not write is listed too, as a name without a holder that stays unavailable
    /// for [`Duration::MAX`](std::time::Duration::MAX): it is never granted, and
    /// [`inspect`](leasehold_core::LeaseBackend::inspect) reports what is wrong with it. A key whose name is
    /// not a valid lease name is skipped.
    ///
    /// The pages that follow a full one use its scan, so they lack names that were acquired since.
    async fn list(&self, prefix: &str, page: &Page) -> Result<Vec<Inspection>, BackendError> {
        let (limit, listings) = (page.limit.min(Page::LIMIT_MAX), &self.store.listings);
        let (mut list, mut after) = (Vec::with_capacity(limit), page.after.clone());
        let mut listing =
            match after.as_ref().and_then(|after| listings.resume(prefix, after, self.store.now())) {
                Some(kept) => kept,
                None => self.scan_leases(prefix, after.clone()).await?,
            };
        // A page is only short when it is the last one: what ended while it was made is made up for.
        while list.len() < limit {
            let names = listing.following(after.as_ref(), limit - list.len());
            match names.last() {
                Some(&last) => {
                    after = Some(last.clone());
                    list.extend(self.still_taken(&names).await?);
                }
                None if listing.is_complete => return Ok(list),
                None => listing = self.scan_leases(prefix, after.clone()).await?,
            }
        }
        if let Some(last) = after {
            listings.keep(listing, last, self.store.now());
        }
        Ok(list)
    }

    async fn force_release(&self, request: &ForceRelease) -> Result<Released, BackendError> {
        const OP: &str = "force_release";
        validate::force_release(SCHEME, request)?;
        let keys = self.store.keys.of(&request.name);
        let note = Note { by: request.by.clone(), reason: request.reason.clone() };
        let mut run = Request::new(&scripts::FORCE_RELEASE, 4, 12, 512);
        run.arg(keys.key(What::Lease))
            .arg(keys.key(What::Floor))
            .arg(keys.key(What::Note))
            .arg(keys.key(What::Readers))
            .arg(record::digits(request.token))
            .arg(keep_millis(request.keep_for))
            .arg(KEPT)
            .arg(floor_millis(request.keep_for))
            .arg(if request.needs_note { note.to_json() } else { String::new() })
            .arg(millis(NOTE_LIFE_MIN))
            .arg(request.fingerprint.as_ref().map_or_else(String::new, |reader| format!(" {reader}")));
        if let Some(semaphore) = self.store.semaphore_of_permit(&request.name) {
            run.arg(self.store.keys.of(&semaphore.queue()).key(What::Lease));
        }
        let answer = self.run(OP, self.slot(&request.name), &run).await;
        answer.and_then(|answer| released(OP, answer)).map_err(|e| e.with_name(&request.name))
    }

    async fn raise_floor(&self, name: Option<&LeaseName>, token: Token) -> Result<(), BackendError> {
        const OP: &str = "raise_floor";
        match name {
            Some(name) => self.raise(OP, &[name], &record::digits(token), Reach::Any).await,
            None => {
                // Nothing is changed where something is wrong.
                self.raise_all(OP, NO_FLOOR, Reach::Any).await?;
                self.raise_namespace(OP, token).await?;
                self.raise_all(OP, &record::digits(token), Reach::Namespace).await
            }
        }
    }

    async fn raise_epoch(&self) -> Result<u64, BackendError> {
        const OP: &str = "raise_epoch";
        loop {
            let epoch = self.highest(OP).await?.map_or(0, Token::epoch) + 1;
            let token = Token::from_parts(epoch, 0).map_err(|_| {
                let message = format!("no larger epoch exists: {} is the last one", Token::EPOCH_MAX);
                // why: nothing was written yet.
                BackendError::new(ErrorKind::TokenRegression, Effect::None, SCHEME, OP, message)
            })?;
            // Another operator may have been quicker: then there is a higher one to be above.
            if self.raise_namespace(OP, token).await? {
                self.raise_all(OP, &record::digits(token), Reach::Namespace).await?;
                return Ok(epoch);
            }
        }
    }

    /// Starts a snapshot or a rewrite of the append-only file, unless the server syncs every write.
    async fn persist_epoch(&self) -> Result<(), BackendError> {
        self.persist().await.map_err(BackendError::with_unknown_effect)
    }

    fn volatile_epoch(&self) -> u64 {
        self.store.conn.identity.volatile_epoch.load(Ordering::Relaxed)
    }

    /// Keeps floors that are ahead of the server's clock or of the namespace's epoch, and all of a sealed namespace.
    async fn collect_garbage(&self) -> Result<u64, BackendError> {
        self.collect_all().await
    }

    /// Counts floors. Among many keys of other programs it stops early, after about 100 keys for each of `enough`.
    async fn count_names(&self, enough: u64) -> Result<Option<u64>, BackendError> {
        const OP: &str = "count";
        let (mut scan, mut count) = (Scan::new(self, "", What::Floor), 0);
        for _ in 0..enough.div_ceil(COUNTED_PER_STEP) {
            let Some(names) = scan.next(OP).await? else { break };
            count += names.len() as u64;
            if count >= enough {
                break;
            }
        }
        Ok(Some(count))
    }

    async fn forget_fenced(&self, name: &LeaseName, mark: Token) -> Result<bool, BackendError> {
        const OP: &str = "forget_fenced";
        let keys = self.store.keys.of(name);
        let mut run = Request::new(&scripts::FORGET, 2, 3, 256);
        run.arg(keys.key(What::Mark)).arg(keys.key(What::Values)).arg(record::digits(mark));
        match self.run(OP, self.slot(name), &run).await.map_err(|e| e.with_name(name))? {
            Value::Int(removed) => Ok(removed == 1),
            _ => Err(strange(OP, Does::Write)),
        }
    }

    async fn prepare(&self) -> Result<(), BackendError> {
        const OP: &str = "prepare";
        for server in self.servers(OP).await? {
            // A right that only a release needs for which somebody waits: better missed now than then.
            let publish = redis::cmd("PUBLISH").arg(self.store.keys.namespace_in(0)).arg("").take();
            server.command(OP, Does::Read, &publish).await?;
            for script in scripts::all() {
                let load = redis::cmd("SCRIPT").arg("LOAD").arg(&script.text).take();
                match server.command(OP, Does::Read, &load).await {
                    Ok(_) => {}
                    // Loading is a convenience: each script is sent by its text when it is not known.
                    Err(e) if e.kind() == ErrorKind::PermissionDenied => return self.probe().await,
                    Err(e) => return Err(e),
                }
            }
        }
        Ok(())
    }

    async fn probe(&self) -> Result<(), BackendError> {
        const OP: &str = "probe";
        for server in self.servers(OP).await? {
            server.command(OP, Does::Read, &redis::cmd("PING")).await?;
        }
        Ok(())
    }
}

impl RedisBackend {
    /// Names that can be asked for in one script, `at_most` each.
    pub(crate) fn batches<'a>(
        &self,
        names: impl IntoIterator<Item = &'a LeaseName>,
        at_most: usize,
    ) -> Vec<Vec<&'a LeaseName>> {
        let mut slots: BTreeMap<u16, Vec<&LeaseName>> = BTreeMap::new();
        for name in names {
            slots.entry(self.slot(name)).or_default().push(name);
        }
        let at_once = self.store.keys.names_per_request(slots.values().flatten().copied()).min(at_most);
        slots.values().flat_map(|names| names.chunks(at_once)).map(<[_]>::to_vec).collect()
    }

    async fn scan_leases(&self, prefix: &str, after: Option<LeaseName>) -> Result<Listing, BackendError> {
        let mut listing = self.store.listings.begin(prefix, after);
        let mut scan = Scan::new(self, prefix, What::Lease);
        while let Some(found) = scan.next("list").await? {
            listing.add(found);
        }
        Ok(listing)
    }

    /// Those of `names` that have not run out or been released since they were found, sorted.
    async fn still_taken(&self, names: &[&LeaseName]) -> Result<Vec<Inspection>, BackendError> {
        let batches = self.batches(names.iter().copied(), NAMES_AT_ONCE);
        let calls = batches.iter().map(|names| self.look("list", names)).collect();
        let looks = all_of(calls).await?;
        let mut taken = Vec::with_capacity(names.len());
        for (names, (namespace, seen)) in batches.into_iter().zip(looks) {
            for (name, seen) in names.into_iter().cloned().zip(seen) {
                match seen {
                    Ok(seen) if seen.record.is_none() => {}
                    Ok(seen) => taken.push(seen.inspection(name, namespace)),
                    Err(_) => {
                        let mut unreadable = Inspection::free(name);
                        unreadable.free_in = Some(std::time::Duration::MAX);
                        taken.push(unreadable);
                    }
                }
            }
        }
        // Slots have an order of their own.
        taken.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(taken)
    }

    /// Raises the namespace's floor, in all its copies. Whether the first one was lower.
    async fn raise_namespace(&self, op: &'static str, token: Token) -> Result<bool, BackendError> {
        let all = self.all(op).await?;
        let mut slots = self.store.keys.slots();
        let first = slots.next().unwrap_or(0);
        let was_lower = self.raise_copy(op, first, token).await?;
        let raising = futures_util::stream::iter(slots).map(|slot| self.raise_copy(op, slot, token));
        let raised = raising.buffer_unordered(SLOTS_AT_ONCE).try_collect::<Vec<bool>>().await;
        raised.map_err(BackendError::with_unknown_effect)?;
        for server in &all.servers {
            server.settle(op).await?;
        }
        // A replica that has taken over may lack a copy.
        all.stayed(op).await.map_err(BackendError::with_unknown_effect)?;
        Ok(was_lower)
    }

    async fn raise_copy(&self, op: &'static str, slot: u16, token: Token) -> Result<bool, BackendError> {
        let mut run = Request::new(&scripts::RAISE_NAMESPACE, 1, 2, 128);
        run.arg(self.store.keys.namespace_in(slot)).arg(record::digits(token));
        // Replicas are waited for once, behind the last copy.
        run.is_forgettable = true;
        match self.run(op, slot, &run).await? {
            Value::Int(1) => Ok(true),
            Value::Int(0) => Ok(false),
            Value::Int(_) => Err(bad_floor(op, "namespace")),
            _ => Err(strange(op, Does::Write)),
        }
    }

    /// Raises every floor that there is to a token's digits.
    async fn raise_all(&self, op: &'static str, token: &str, reach: Reach) -> Result<(), BackendError> {
        let mut scan = Scan::new(self, "", What::Floor);
        while let Some(names) = scan.next(op).await? {
            let batches = self.batches(&names, NAMES_AT_ONCE);
            let calls = batches.iter().map(|names| self.raise(op, names, token, reach)).collect();
            all_of(calls).await?;
        }
        Ok(())
    }

    /// Raises the floors of names of one slot. The first one that is none is the error's.
    async fn raise(
        &self,
        op: &'static str,
        names: &[&LeaseName],
        token: &str,
        reach: Reach,
    ) -> Result<(), BackendError> {
        let slot = names.first().map_or(0, |name| self.slot(name));
        let mut run =
            Request::new(&scripts::RAISE, 1 + 2 * names.len(), 4 + 2 * names.len(), 128 * names.len());
        run.arg(self.store.keys.namespace_in(slot));
        for name in names {
            let keys = self.store.keys.of(name);
            run.arg(keys.key(What::Lease)).arg(keys.key(What::Floor));
        }
        run.arg(token).arg(millis(FLOOR_TTL));
        if reach == Reach::Namespace {
            run.arg("n");
        }
        match self.run(op, slot, &run).await? {
            Value::Int(0) => Ok(()),
            Value::Int(bad) => {
                let name = usize::try_from(bad - 1).ok().and_then(|at| names.get(at));
                let error = bad_floor(op, "floor");
                Err(name.map_or_else(|| error.clone(), |name| error.clone().with_name(name)))
            }
            _ => Err(strange(op, Does::Write)),
        }
    }

    /// The highest token that any name, or the namespace, is known to have; none may be unreadable.
    async fn highest(&self, op: &'static str) -> Result<Option<Token>, BackendError> {
        let (mut highest, _) = self.look(op, &[]).await?;
        let mut scan = Scan::new(self, "", What::Floor);
        while let Some(names) = scan.next(op).await? {
            let batches = self.batches(&names, NAMES_AT_ONCE);
            let calls = batches.iter().map(|names| self.highest_of(op, names)).collect();
            highest = all_of(calls).await?.into_iter().fold(highest, Option::max);
        }
        // A floor that was collected during the scan is in the namespace's now.
        Ok(highest.max(self.look(op, &[]).await?.0))
    }

    async fn highest_of(
        &self,
        op: &'static str,
        names: &[&LeaseName],
    ) -> Result<Option<Token>, BackendError> {
        self.raise(op, names, NO_FLOOR, Reach::Any).await?;
        let (_, seen) = self.look(op, names).await?;
        Ok(seen.into_iter().filter_map(|seen| seen.ok()?.floor).max())
    }
}
