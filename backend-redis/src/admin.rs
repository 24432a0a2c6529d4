//! Operations for people: list, forced release, floors, epoch.
//!
//! Floors are kept for each name, and the namespace has one for names without. An operator who raises the floor of
//! all raises the namespace's first, then walks over the others: a floor that is made meanwhile is made above the
//! namespace's. Holders keep their tokens.
//!
//! In a cluster the namespace's floor has a copy in each slot. All are written before the names are visited, and a raise
//! that broke off is repeated: none is ever lowered. The first one decides which of two operators was quicker.

pub(crate) mod member;
mod movable;

use std::collections::{BTreeMap, BTreeSet};

use futures_util::{StreamExt, TryStreamExt};
use leasehold_backend_common::validate;
use leasehold_core::{
    BackendError, Effect, ErrorKind, ForceRelease, Inspection, LeaseAdmin, LeaseName, Page, Released, Token,
    async_trait,
};
use redis::Value;

use crate::SCHEME;
use crate::backend::RedisBackend;
use crate::cluster::All;
use crate::core::Request;
use crate::error::{Does, strange};
use crate::keys::What;
use crate::lease::calls::{bad_floor, floor_millis, keep_millis, released};
use crate::lease::record::{self, KEPT, NO_FLOOR, Note, millis};
use crate::lease::scripts::{self, FLOOR_TTL};

/// A note stays at least so long: a holder that renews at all has read it by then.
const NOTE_LIFE_MIN: std::time::Duration = std::time::Duration::from_secs(60);
/// Keys that the server is asked to walk over in one step.
const SCAN_STEP: usize = 1_000;
/// Names that are looked at, or raised, in one script.
const NAMES_AT_ONCE: usize = 200;
/// Slots of a cluster that are written at a time.
const SLOTS_AT_ONCE: usize = 64;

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
    async fn list(&self, prefix: &str, page: &Page) -> Result<Vec<Inspection>, BackendError> {
        const OP: &str = "list";
        let limit = page.limit.min(Page::LIMIT_MAX);
        let (mut list, mut after) = (Vec::with_capacity(limit), page.after.clone());
        // A page is only short when it is the last one: what ended while it was made is made up for.
        while list.len() < limit {
            let wanted = limit - list.len();
            let mut names = BTreeSet::new();
            let mut scan = Scan::new(self, prefix, What::Lease);
            while let Some(found) = scan.next(OP).await? {
                names.extend(found.into_iter().filter(|name| {
                    name.as_str().starts_with(prefix) && after.as_ref().is_none_or(|after| name > after)
                }));
                // Only the smallest make it into the page.
                while names.len() > wanted {
                    names.pop_last();
                }
            }
            let names: Vec<&LeaseName> = names.iter().collect();
            for names in self.batches(names.iter().copied(), NAMES_AT_ONCE) {
                let (namespace, seen) = self.look(OP, &names).await?;
                for (name, seen) in names.into_iter().zip(seen) {
                    let name = name.clone();
                    match seen {
                        // It ran out, or was released, while the list was made.
                        Ok(seen) if seen.record.is_none() => {}
                        Ok(seen) => list.push(seen.inspection(name, namespace)),
                        Err(_) => {
                            let mut taken = Inspection::free(name);
                            taken.free_in = Some(std::time::Duration::MAX);
                            list.push(taken);
                        }
                    }
                }
            }
            match names.last() {
                Some(last) if names.len() == wanted => after = Some((*last).clone()),
                _ => break,
            }
        }
        // Slots have an order of their own.
        list.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(list)
    }

    async fn force_release(&self, request: &ForceRelease) -> Result<Released, BackendError> {
        const OP: &str = "force_release";
        validate::force_release(SCHEME, request)?;
        let keys = self.store.keys.of(&request.name);
        let note = Note { by: request.by.clone(), reason: request.reason.clone() };
        let mut run = Request::new(&scripts::FORCE_RELEASE, 3, 9, 512);
        run.arg(keys.key(What::Lease))
            .arg(keys.key(What::Floor))
            .arg(keys.key(What::Note))
            .arg(record::digits(request.token))
            .arg(keep_millis(request.keep_for))
            .arg(KEPT)
            .arg(floor_millis(request.keep_for))
            .arg(note.to_json())
            .arg(millis(NOTE_LIFE_MIN));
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
            for names in self.batches(&names, NAMES_AT_ONCE) {
                self.raise(op, &names, token, reach).await?;
            }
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
            for names in self.batches(&names, NAMES_AT_ONCE) {
                self.raise(op, &names, NO_FLOOR, Reach::Any).await?;
                let (_, seen) = self.look(op, &names).await?;
                highest = highest.max(seen.into_iter().filter_map(|seen| seen.ok()?.floor).max());
            }
        }
        Ok(highest)
    }
}

/// A walk over the names that have a key of one kind, a piece at a time; some may come twice.
struct Scan<'a> {
    backend: &'a RedisBackend,
    what: What,
    pattern: String,
    /// None before the first piece.
    all: Option<All>,
    /// How many servers are done.
    done: usize,
    /// Where the walk over the next one stands.
    cursor: Vec<u8>,
}

/// Where the walk over a server begins, and what it says at the end.
const START: &[u8] = b"0";

impl<'a> Scan<'a> {
    fn new(backend: &'a RedisBackend, prefix: &str, what: What) -> Self {
        let pattern = backend.store.keys.pattern(prefix, what);
        Scan { backend, what, pattern, all: None, done: 0, cursor: START.to_vec() }
    }

    /// The next piece, which may be empty; none when the walk is over. An error where a name may have been missed.
    async fn next(&mut self, op: &'static str) -> Result<Option<Vec<LeaseName>>, BackendError> {
        if self.all.is_none() {
            self.all = Some(self.backend.all(op).await?);
        }
        let Some(all) = &self.all else { return Ok(None) };
        let Some(server) = all.servers.get(self.done) else { return Ok(None) };
        let mut command = redis::cmd("SCAN");
        command.arg(&self.cursor[..]).arg("MATCH").arg(&self.pattern).arg("COUNT").arg(SCAN_STEP);
        let answer = server.command(op, Does::Read, &command).await?;
        let strange = || strange(op, Does::Read);
        let Value::Array(parts) = answer else { return Err(strange()) };
        let [Value::BulkString(next), Value::Array(keys)] = &parts[..] else { return Err(strange()) };
        self.cursor.clone_from(next);
        if next == START {
            self.done += 1;
            if self.done == all.servers.len() {
                all.stayed(op).await?;
            }
        }
        let known = &self.backend.store.keys;
        let name = |key: &Value| match key {
            Value::BulkString(key) => known.name_of(std::str::from_utf8(key).ok()?, self.what),
            _ => None,
        };
        Ok(Some(keys.iter().filter_map(name).collect()))
    }
}
