//! Resolves the stored leases of a name to its holders.
//!
//! | Holder | Stored as |
//! |---|---|
//! | exclusive, or a reader on a store with a shared mode | a grant of `NAME` |
//! | any other reader | `NAME#reader-K`, while its group holds `NAME` |
//! | a holder of permits | one or more `NAME#permit-K`, of which the others carry the first one's fingerprint |
//!
//! A name of these forms is a lock of its own if `NAME` has no group, or is no semaphore. Programs address one reader by its
//! lease, so a native reader also answers to a `NAME#reader-K`, which is derived from its fingerprint.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::try_join_all;

use crate::contract::movable::{READER_KEY, migrating_reader, unmarked_holder};
use crate::kit::names::Names;
use crate::kit::readers::{Group, Roster};
use crate::kit::watch::CONCURRENT_MAX;
use crate::{
    BackendError, Declared, Effect, ErrorKind, HoldMode, HolderInfo, HolderView, Inspection, LeaseClient,
    LeaseName, Profile, Token,
};

/// One holder of a name: an exclusive holder, a reader, or a holder of permits.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Holder {
    /// The name that the user gave.
    pub name: LeaseName,
    /// How it holds the name.
    pub mode: HoldMode,
    /// Its lease; of several permits, the one with the lowest index. The client's calls take it to mean this holder.
    /// A native reader's `NAME#reader-K` is not stored, so backends do not know it. On a store without
    /// [`Profile::joint_renewal`], a reader has `NAME` here.
    pub lease: LeaseName,
    /// Its fingerprint, token, label and times. A reader has the token of its group.
    pub view: HolderView,
    /// The number of waiters for the name in this mode, if the store knows it.
    pub waiting: Option<u64>,
    /// Whether this entry stands for all readers of a group, because they could not be listed.
    pub is_group: bool,
    /// Its grants as the store shows them, the lowest permit first.
    pub(crate) grants: Vec<(LeaseName, HolderView)>,
}

impl Holder {
    pub(crate) fn new(lease: &LeaseName, view: &HolderView, mode: HoldMode, waiting: Option<u64>) -> Self {
        let grants = vec![(lease.clone(), view.clone())];
        let (name, lease, view) = (lease.given(), lease.clone(), view.clone());
        Holder { name, mode, lease, view, waiting, is_group: false, grants }
    }

    /// How many permits it holds; zero in the other modes.
    pub fn permits(&self) -> usize {
        if self.mode == HoldMode::Permit { self.grants.len() } else { 0 }
    }

    /// Whether it holds with `token`, or the store shows that token for one of its leases.
    pub fn has_token(&self, token: Token) -> bool {
        let mut views = self.grants.iter().map(|(_, view)| view).chain([&self.view]);
        views.any(|view| view.token == token || granted(view) == token)
    }

    /// Whether this is one reader, which only its fingerprint identifies.
    pub(crate) fn is_reader(&self) -> bool {
        self.mode == HoldMode::Shared && !self.is_group
    }

    fn has_lease(&self, lease: &LeaseName) -> bool {
        self.grants.iter().any(|(name, _)| name == lease) || self.native_lease().as_ref() == Some(lease)
    }

    fn native_lease(&self) -> Option<LeaseName> {
        self.view.is_shared.then(|| self.name.of_reader(&self.view.fingerprint)).flatten()
    }

    /// Whether this is a reader that a migration can move to another lease and token.
    fn is_moving(&self) -> bool {
        self.is_reader() && self.grants.iter().any(|(_, view)| migrating_reader(view).is_some())
    }

    /// Whether `leases` show one of its grants.
    pub(crate) fn is_among(&self, leases: &[Inspection]) -> bool {
        if self.is_moving() {
            let mut views = leases.iter().flat_map(|seen| &seen.holders);
            return views
                .any(|view| migrating_reader(view).unwrap_or(&view.fingerprint) == self.view.fingerprint);
        }
        self.grants.iter().any(|(lease, own)| {
            leases.iter().filter(|seen| seen.name == *lease).flat_map(|seen| &seen.holders).any(|view| {
                let has_token = view.token == own.token || granted(view) == granted(own);
                has_token && (!own.is_shared || view.fingerprint == own.fingerprint)
            })
        })
    }
}

/// The token that the holder has. The store shows another one for a lease that a migration has carried.
pub(crate) fn granted(view: &HolderView) -> Token {
    unmarked_holder(view.clone()).token
}

/// A name with all its holders. See [`LeaseClient::holders`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Holders {
    /// The name that the user gave.
    pub name: LeaseName,
    /// Its holders. A reader that is about to be refused can appear for a moment.
    pub holders: Vec<Holder>,
    /// The stored leases that were read.
    pub leases: Vec<Inspection>,
    /// The limit of its semaphore, if it has one. A listing does not read it.
    pub limit: Option<usize>,
}

/// The holders that one lease shows by itself. A group of readers is one entry.
impl From<Inspection> for Holders {
    fn from(seen: Inspection) -> Self {
        Holders::resolve(seen.name.given(), vec![seen], false)
    }
}

impl Holders {
    /// `has_readers`: whether `leases` include all slots of readers.
    fn resolve(name: LeaseName, mut leases: Vec<Inspection>, has_readers: bool) -> Self {
        leases.sort_by_cached_key(|seen| seen.name.slot().map(|(_, mode, index)| (mode.word(), index)));
        leases.dedup_by(|a, b| a.name == b.name);
        let own = leases.iter().find(|seen| seen.name == name);
        let group = own.filter(|own| Group::of(own.holder()).is_some());
        let shared = own.filter(|own| own.holder().is_some_and(|holder| holder.is_shared));
        let mut holders: Vec<Holder> = Vec::new();
        for (seen, view) in leases.iter().flat_map(|seen| seen.holders.iter().map(move |view| (seen, view))) {
            let holder = |mode| {
                let mut holder =
                    Holder { name: name.clone(), ..Holder::new(&seen.name, view, mode, seen.waiting) };
                if let Some(fingerprint) = holder.view.info.take_note(READER_KEY) {
                    holder.view.fingerprint = fingerprint;
                }
                holder
            };
            // The readers of a migration's source hide the group in its target.
            let group = group.or(shared.filter(|_| migrating_reader(view).is_some()));
            match (seen.name.slot_of().filter(|_| seen.name != name).map(|(_, mode)| mode), group) {
                (Some(HoldMode::Permit), _) => {
                    let mut permit = holder(HoldMode::Permit);
                    if let Some(first) = permit.view.info.take_note(HolderInfo::BUNDLE_KEY) {
                        permit.view.fingerprint = first;
                    }
                    let is_same = |known: &&mut Holder| {
                        known.mode == HoldMode::Permit && known.view.fingerprint == permit.view.fingerprint
                    };
                    match holders.iter_mut().find(is_same) {
                        Some(known) => known.grants.append(&mut permit.grants),
                        None => holders.push(permit),
                    }
                }
                (Some(_), Some(group)) if !view.is_shared => {
                    let mut reader = Holder { waiting: group.waiting, ..holder(HoldMode::Shared) };
                    // The slot's note of a migration would hide the group's token.
                    reader.view = unmarked_holder(reader.view);
                    reader.view.token = granted(&group.holders[0]);
                    holders.push(reader);
                }
                // A slot without a group: its reader is not admitted, or has lost the name. `NAME` shows a native reader.
                (Some(_), _) => {}
                (None, _) if view.is_shared => holders.push(holder(HoldMode::Shared)),
                (None, Some(_)) if has_readers && !mutant!(ReadersShownAsOne) => {}
                (None, Some(_)) => holders.push(Holder { is_group: true, ..holder(HoldMode::Shared) }),
                (None, None) => holders.push(holder(HoldMode::Exclusive)),
            }
        }
        Holders { name, holders, leases, limit: None }
    }

    /// Gives native readers their leases, on the stores where earlier releases had one per reader.
    fn with_reader_leases(mut self, store: &Profile) -> Self {
        for holder in self.holders.iter_mut().filter(|_| store.joint_renewal == Declared::Yes) {
            if let Some(lease) = holder.native_lease() {
                holder.lease = lease;
            }
        }
        self
    }

    /// The stored lease with this name, or the one that has this native reader, if it was read.
    pub fn lease(&self, name: &LeaseName) -> Option<&Inspection> {
        let stored = |name: &LeaseName| self.leases.iter().find(|seen| seen.name == *name);
        stored(name).or_else(|| stored(&self.holders.iter().find(|one| one.lease == *name)?.grants[0].0))
    }

    /// The leases that are taken and belong to no holder, such as a name in its lock delay.
    pub fn kept(&self) -> impl Iterator<Item = &Inspection> {
        self.leases.iter().filter(|seen| {
            let is_its = |holder: &Holder| {
                holder.has_lease(&seen.name) || (holder.mode == HoldMode::Shared && holder.name == seen.name)
            };
            seen.is_taken() && !self.holders.iter().any(is_its)
        })
    }
}

fn by_name(listed: Vec<Inspection>) -> BTreeMap<LeaseName, Vec<Inspection>> {
    let mut names = BTreeMap::<_, Vec<_>>::new();
    for seen in listed {
        names.entry(seen.name.given()).or_default().push(seen);
    }
    names
}

impl LeaseClient {
    /// Reads who holds `name`: its exclusive holder or each of its readers, and each holder of its permits. For
    /// `NAME#permit-K` or `NAME#reader-K`, only the holder of that lease.
    ///
    /// Readers that share one grant are found in their group's fenced values, or else by a listing. If both are denied, they are
    /// [one entry](Holder::is_group). The reads are not a snapshot, but miss nobody who holds throughout.
    ///
    /// # Errors
    /// The backend's error, or a timeout.
    ///
    /// # Cancel safety
    /// Dropping the future has no side effects.
    pub async fn holders(&self, name: &LeaseName) -> Result<Holders, BackendError> {
        let is_slot = match name.slot_of() {
            Some((given, HoldMode::Shared)) => {
                let own = self.inspect(&given).await?;
                self.may_have_slots(&own) || Holders::from(own).holders.iter().any(|one| one.has_lease(name))
            }
            _ => self.as_permit(name).await?.is_some(),
        };
        let given = if is_slot { name.given() } else { name.clone() };
        let (mut leases, has_readers) = self.with_slots(&given).await?;
        let permits = self.inspect_permits(&given).await?;
        // After a limit was lowered, there can be more permits than that.
        let limit = if permits.is_empty() { None } else { self.limit_of(&given).await? };
        let limit = limit.map(|(limit, _)| limit as usize);
        leases.extend(permits.into_iter().filter(Inspection::is_taken));
        if !leases.iter().any(|seen| seen.name == *name) {
            leases.push(self.inspect(name).await?);
        }
        let mut seen = Holders { limit, ..Holders::resolve(given, leases, has_readers) };
        if seen.name != *name {
            seen.holders.retain(|holder| holder.has_lease(name));
            seen.leases.retain(|lease| lease.name == *name);
        }
        Ok(seen.with_reader_leases(self.serving_profile()))
    }

    /// As [`LeaseClient::holders`], for all taken names that start with `prefix`, sorted. leasehold's own leases are left
    /// out, unless `prefix` is [reserved](LeaseName::RESERVED).
    ///
    /// # Errors
    /// As [`LeaseClient::taken`].
    ///
    /// # Cancel safety
    /// Dropping the future has no side effects.
    pub async fn list_holders(&self, prefix: &str) -> Result<Vec<Holders>, BackendError> {
        self.holders_among(prefix, self.taken(prefix).await?).await
    }

    /// As [`LeaseClient::list_holders`], for a caller that has listed `prefix` itself.
    ///
    /// # Errors
    /// As [`LeaseClient::inspect`].
    ///
    /// # Cancel safety
    /// Dropping the future has no side effects.
    pub async fn holders_among(
        &self,
        prefix: &str,
        mut listed: Vec<Inspection>,
    ) -> Result<Vec<Holders>, BackendError> {
        listed.retain(|seen| !seen.name.is_reserved() || prefix.starts_with(LeaseName::RESERVED));
        let mut all = BTreeMap::<_, Vec<_>>::new();
        for (name, mut leases) in by_name(listed) {
            let mode =
                |seen: &Inspection| seen.name.slot_of().filter(|_| seen.name != name).map(|(_, mode)| mode);
            let has = |wanted| leases.iter().any(|seen| mode(seen) == Some(wanted));
            let (has_permits, has_slots) = (has(HoldMode::Permit), has(HoldMode::Shared));
            // The listing may also have missed a group that has just started.
            if has_slots && !leases.iter().any(|seen| seen.name == name) {
                leases.extend(Some(self.inspect(&name).await?).filter(Inspection::is_taken));
            }
            let has_group = leases.iter().any(|seen| seen.name == name && self.may_have_slots(seen));
            // A login that cannot read the semaphore still sees the holders.
            let permits = if has_permits { self.inspect_permits(&name).await.ok() } else { None };
            for mut seen in leases {
                let is_own_lock = match (mode(&seen), permits.as_deref()) {
                    (Some(HoldMode::Permit), Some([])) => true,
                    // Waiters queue for the semaphore, not for a permit.
                    (Some(HoldMode::Permit), Some([any, ..])) => {
                        seen.waiting = any.waiting;
                        false
                    }
                    (Some(HoldMode::Shared), _) => {
                        !has_group && seen.holder().is_some_and(|view| migrating_reader(view).is_none())
                    }
                    _ => false,
                };
                all.entry(if is_own_lock { &seen.name } else { &name }.clone()).or_default().push(seen);
            }
        }
        let resolved = all.into_iter().map(|(name, leases)| Holders::resolve(name, leases, true));
        Ok(resolved.map(|seen| seen.with_reader_leases(self.serving_profile())).collect())
    }

    /// The store's profile; in a migration, that of the store on which clients rely now.
    pub(super) fn serving_profile(&self) -> &Profile {
        self.backend().facets().serving.map_or(self.profile(), |store| store.profile())
    }

    /// Whether a group holds the name, or the readers of a migration's source may hide one.
    fn may_have_slots(&self, seen: &Inspection) -> bool {
        let is_migrating = self.backend().facets().serving.is_some();
        Group::of(seen.holder()).is_some()
            || (is_migrating && seen.holder().is_some_and(|holder| holder.is_shared))
    }

    /// As [`LeaseClient::holders`], without permits.
    pub(crate) async fn lock_holders(&self, name: &LeaseName) -> Result<Holders, BackendError> {
        let (leases, has_readers) = self.with_slots(name).await?;
        Ok(Holders::resolve(name.clone(), leases, has_readers))
    }

    /// Reads the names of those `holders` that a migration can move.
    pub(crate) async fn moving_readers(&self, holders: &[Holder]) -> Result<Vec<Holders>, BackendError> {
        let mut read: Vec<Holders> = Vec::new();
        for holder in holders.iter().filter(|holder| holder.is_moving()) {
            if !read.iter().any(|seen| seen.name == holder.name) {
                read.push(self.lock_holders(&holder.name).await?);
            }
        }
        Ok(read)
    }

    /// `holders`, with each reader of a migration where it is now, unless it has left.
    pub(crate) async fn follow(&self, holders: &[Holder]) -> Result<Vec<Holder>, BackendError> {
        let read = self.moving_readers(holders).await?;
        let current = |holder: &Holder| {
            let is_same = |now: &&Holder| now.view.fingerprint == holder.view.fingerprint;
            let moved = read.iter().flat_map(|seen| &seen.holders).find(is_same);
            if holder.is_moving() { moved.cloned() } else { Some(holder.clone()) }
        };
        Ok(holders.iter().filter_map(current).collect())
    }

    /// The lease `name`, and the slots of its readers if a group holds it; and whether those could be listed.
    async fn with_slots(&self, name: &LeaseName) -> Result<(Vec<Inspection>, bool), BackendError> {
        let mut leases = vec![self.inspect(name).await?];
        if !self.may_have_slots(&leases[0]) {
            return Ok((leases, true));
        }
        let slots = match if_allowed(self.registered_slots(&leases[0]).await)?.flatten() {
            None => if_allowed(self.taken(&format!("{name}#reader-")).await)?,
            slots => slots,
        };
        let has_readers = slots.is_some();
        let is_its = |slot: &Inspection| slot.is_taken() && slot.name.given() == *name;
        leases.extend(slots.into_iter().flatten().filter(is_its));
        Ok((leases, has_readers))
    }

    /// The slots in the roster of the group that holds `own`. None where one roster does not have them all: during a
    /// migration, each store has its own.
    async fn registered_slots(&self, own: &Inspection) -> Result<Option<Vec<Inspection>>, BackendError> {
        let facets = self.backend().facets();
        let has_roster = facets.fenced.is_some() && facets.serving.is_none();
        let group = Group::of(own.holder()).filter(|_| has_roster);
        let Some((group, names)) = group.zip(Names::new(&own.name)) else { return Ok(None) };
        let roster = Roster::new(Arc::clone(self.backend()), self.0.watchdog.context(), names);
        let slots = self.bounded("inspect", Effect::None, roster.slots(group)).await?;
        let mut taken = self.inspect_many(&slots).await?;
        taken.retain(Inspection::is_taken);
        // A read of several names may show a grant's whole TTL as its remaining time.
        let mut exact = Vec::with_capacity(taken.len());
        for slots in taken.chunks(CONCURRENT_MAX) {
            exact.extend(try_join_all(slots.iter().map(|slot| self.inspect(&slot.name))).await?);
        }
        Ok(Some(exact))
    }
}

/// None if the store or the login does not allow the call.
fn if_allowed<T>(answer: Result<T, BackendError>) -> Result<Option<T>, BackendError> {
    match answer {
        Err(e) if matches!(e.kind(), ErrorKind::Unsupported | ErrorKind::PermissionDenied) => Ok(None),
        answer => answer.map(Some),
    }
}

#[cfg(all(test, not(shuttle)))]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::OwnerId;

    fn held(name: &str, owner: OwnerId, token: u64) -> Inspection {
        let mut seen = Inspection::free(name.parse().expect("legal"));
        seen.holders.push(HolderView::new(&owner, Token::new(token).expect("legal")));
        seen
    }

    #[test]
    fn leases_resolve_to_holders() {
        let [a, b, c] = [(); 3].map(|()| OwnerId::random());
        let mut group = held("r", c, 5);
        group.holders[0].info = Group::info(c, Duration::from_secs(1), false);
        let mut further = held("p#permit-10", c, 1);
        further.holders[0].info = HolderInfo::default().with_note(HolderInfo::BUNDLE_KEY, a.fingerprint());
        let listed = vec![
            further,
            held("p#permit-2", a, 2),
            held("p#permit-3", b, 3),
            held("p#permit-office", b, 4),
            group,
            held("r#reader-0", a, 6),
            held("x", b, 7),
            held("x#reader-0", a, 8),
        ];
        let resolve = |(name, leases)| Holders::resolve(name, leases, true);
        let all: Vec<_> = by_name(listed).into_iter().map(resolve).collect();
        let line =
            |h: &Holder| format!("{} {} {} {} {}", h.name, h.mode.word(), h.lease, h.view.token, h.permits());
        assert_eq!(
            all.iter().flat_map(|name| &name.holders).map(line).collect::<Vec<_>>(),
            [
                "p permit p#permit-2 2 2",
                "p permit p#permit-3 3 1",
                "p#permit-office exclusive p#permit-office 4 0",
                "r shared r#reader-0 5 0",
                "x exclusive x 7 0",
            ]
        );
        let kept: Vec<_> = all.iter().flat_map(Holders::kept).map(|seen| seen.name.as_str()).collect();
        assert_eq!(kept, ["x#reader-0"]);
    }
}
