//! Resolves the stored leases of a name to its holders.
//!
//! | Holder | Stored as |
//! |---|---|
//! | exclusive, or a reader | a grant of `NAME` |
//! | a holder of permits | one or more `NAME#permit-K`, of which the others carry the first one's fingerprint |
//!
//! A name of that form is a lock of its own if `NAME` is no semaphore. Programs address one reader by its lease, so a reader also
//! answers to `NAME#reader-K`, which is derived from its fingerprint.

use std::collections::BTreeMap;

use crate::contract::movable::{READER_KEY, unmarked_holder};
use crate::{
    BackendError, Declared, HoldMode, HolderInfo, HolderView, Inspection, LeaseClient, LeaseName, Profile,
    Token,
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
    /// A reader's `NAME#reader-K` is not stored, so backends do not know it. On a store without
    /// [`Profile::joint_renewal`], a reader has `NAME` here.
    pub lease: LeaseName,
    /// Its fingerprint, token, label and times. Readers that overlap have the same token.
    pub view: HolderView,
    /// The number of waiters for the name in this mode, if the store knows it.
    pub waiting: Option<u64>,
    /// Only its token is known, so it stands for all who have that.
    pub(crate) is_any_with_token: bool,
    /// Its grants as the store shows them, the lowest permit first.
    pub(crate) grants: Vec<(LeaseName, HolderView)>,
}

impl Holder {
    pub(crate) fn new(lease: &LeaseName, view: &HolderView, mode: HoldMode, waiting: Option<u64>) -> Self {
        let grants = vec![(lease.clone(), view.clone())];
        let (name, lease, view) = (lease.given(), lease.clone(), view.clone());
        Holder { name, mode, lease, view, waiting, is_any_with_token: false, grants }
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
        self.mode == HoldMode::Shared
    }

    fn has_lease(&self, lease: &LeaseName) -> bool {
        self.grants.iter().any(|(name, _)| name == lease) || self.reader_lease().as_ref() == Some(lease)
    }

    fn reader_lease(&self) -> Option<LeaseName> {
        self.view.is_shared.then(|| self.name.of_reader(&self.view.fingerprint)).flatten()
    }

    /// Whether this is a reader that a migration can move to another token.
    fn is_moving(&self) -> bool {
        let is_marked = |view: &HolderView| view.info.meta().any(|(key, _)| key == READER_KEY);
        self.is_reader() && self.grants.iter().any(|(_, view)| is_marked(view))
    }

    /// Whether `leases` show one of its grants.
    pub(crate) fn is_among(&self, leases: &[Inspection]) -> bool {
        if self.is_moving() {
            let mut views = leases.iter().flat_map(|seen| &seen.holders);
            return views.any(|view| view.fingerprint == self.view.fingerprint);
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

/// The holders that one lease shows by itself.
impl From<Inspection> for Holders {
    fn from(seen: Inspection) -> Self {
        Holders::resolve(lock_of(&seen), vec![seen])
    }
}

impl Holders {
    fn resolve(name: LeaseName, mut leases: Vec<Inspection>) -> Self {
        leases.sort_by_cached_key(|seen| seen.name.slot().map(|(_, mode, index)| (mode.word(), index)));
        leases.dedup_by(|a, b| a.name == b.name);
        let mut holders: Vec<Holder> = Vec::new();
        for (seen, view) in leases.iter().flat_map(|seen| seen.holders.iter().map(move |view| (seen, view))) {
            let mode = match is_permit_of(seen, &name) {
                true => HoldMode::Permit,
                // `NAME` shows that reader too.
                false if seen.name != name => continue,
                false if view.is_shared => HoldMode::Shared,
                false => HoldMode::Exclusive,
            };
            let mut holder =
                Holder { name: name.clone(), ..Holder::new(&seen.name, view, mode, seen.waiting) };
            holder.view.info.take_note(READER_KEY);
            holder.view.info.take_note(HolderInfo::LIMIT_KEY);
            if mode == HoldMode::Permit
                && let Some(first) = holder.view.info.take_note(HolderInfo::BUNDLE_KEY)
            {
                holder.view.fingerprint = first;
            }
            let is_same = |known: &&mut Holder| {
                [known.mode, mode] == [HoldMode::Permit; 2]
                    && known.view.fingerprint == holder.view.fingerprint
            };
            match holders.iter_mut().find(is_same) {
                Some(known) => known.grants.append(&mut holder.grants),
                None => holders.push(holder),
            }
        }
        Holders { name, holders, leases, limit: None }
    }

    /// Gives each reader a lease name of its own, on a store that can address one.
    fn with_reader_leases(mut self, store: &Profile) -> Self {
        for holder in self.holders.iter_mut().filter(|_| store.joint_renewal == Declared::Yes) {
            if let Some(lease) = holder.reader_lease() {
                holder.lease = lease;
            }
        }
        self
    }

    /// The stored lease with this name, or the one that has this reader, if it was read.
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

/// `NAME` for `NAME#permit-K`, and for a reader's lease. Otherwise the lease's own name.
fn lock_of(seen: &Inspection) -> LeaseName {
    match seen.name.slot_of() {
        Some((given, mode)) if mode == HoldMode::Permit || seen.holder().is_some_and(|it| it.is_shared) => {
            given
        }
        _ => seen.name.clone(),
    }
}

fn is_permit_of(seen: &Inspection, name: &LeaseName) -> bool {
    seen.name != *name && matches!(seen.name.slot_of(), Some((_, HoldMode::Permit)))
}

fn by_name(listed: Vec<Inspection>) -> BTreeMap<LeaseName, Vec<Inspection>> {
    let mut names = BTreeMap::<_, Vec<_>>::new();
    for seen in listed {
        let given = seen.name.slot_of().filter(|(_, mode)| *mode == HoldMode::Permit);
        names.entry(given.map_or_else(|| seen.name.clone(), |(given, _)| given)).or_default().push(seen);
    }
    names
}

impl LeaseClient {
    /// Reads who holds `name`: its exclusive holder or each of its readers, and each holder of its permits. For
    /// `NAME#permit-K` or `NAME#reader-K`, only the holder of that lease.
    ///
    /// The reads are not a snapshot, but miss nobody who holds throughout.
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
                Holders::from(own).holders.iter().any(|one| one.has_lease(name))
            }
            _ => self.as_permit(name).await?.is_some(),
        };
        let given = if is_slot { name.given() } else { name.clone() };
        let mut leases = vec![self.inspect(&given).await?];
        let permits = self.inspect_permits(&given).await?;
        // After a limit was lowered, there can be more permits than that.
        let limit = if permits.is_empty() { None } else { self.limit_of(&given).await? };
        let limit = limit.map(|(limit, _)| limit as usize);
        leases.extend(permits.into_iter().filter(Inspection::is_taken));
        if !leases.iter().any(|seen| seen.name == *name) {
            leases.push(self.inspect(name).await?);
        }
        let mut seen = Holders { limit, ..Holders::resolve(given, leases) };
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
        for (name, leases) in by_name(listed) {
            // A login that cannot read the semaphore still sees the holders.
            let has_permits = leases.iter().any(|seen| is_permit_of(seen, &name));
            let permits = if has_permits { self.inspect_permits(&name).await.ok() } else { None };
            for mut seen in leases {
                let mut lock = name.clone();
                match permits.as_deref().filter(|_| is_permit_of(&seen, &name)) {
                    Some([]) => lock = seen.name.clone(),
                    // Waiters queue for the semaphore, not for a permit.
                    Some([any, ..]) => seen.waiting = any.waiting,
                    None => {}
                }
                all.entry(lock).or_default().push(seen);
            }
        }
        let resolved = all.into_iter().map(|(name, leases)| Holders::resolve(name, leases));
        Ok(resolved.map(|seen| seen.with_reader_leases(self.serving_profile())).collect())
    }

    /// The store's profile; in a migration, that of the store on which clients rely now.
    pub(super) fn serving_profile(&self) -> &Profile {
        self.backend().facets().serving.map_or(self.profile(), |store| store.profile())
    }

    /// Reads the names of those `holders` that a migration can move.
    pub(crate) async fn moving_readers(&self, holders: &[Holder]) -> Result<Vec<Holders>, BackendError> {
        let mut read: Vec<Holders> = Vec::new();
        for holder in holders.iter().filter(|holder| holder.is_moving()) {
            if !read.iter().any(|seen| seen.name == holder.name) {
                read.push(Holders::resolve(holder.name.clone(), vec![self.inspect(&holder.name).await?]));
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
}

#[cfg(all(test, not(shuttle)))]
mod tests {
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
        let mut reader = held("r", c, 5);
        reader.holders[0].is_shared = true;
        let mut further = held("p#permit-10", c, 1);
        further.holders[0].info = HolderInfo::default().with_note(HolderInfo::BUNDLE_KEY, a.fingerprint());
        let listed = vec![
            further,
            held("p#permit-2", a, 2),
            held("p#permit-3", b, 3),
            held("p#permit-office", b, 4),
            reader,
            held("x", b, 7),
            held("x#reader-0", a, 8),
        ];
        let resolve = |(name, leases)| Holders::resolve(name, leases);
        let all: Vec<_> = by_name(listed).into_iter().map(resolve).collect();
        let line =
            |h: &Holder| format!("{} {} {} {} {}", h.name, h.mode.word(), h.lease, h.view.token, h.permits());
        assert_eq!(
            all.iter().flat_map(|name| &name.holders).map(line).collect::<Vec<_>>(),
            [
                "p permit p#permit-2 2 2",
                "p permit p#permit-3 3 1",
                "p#permit-office exclusive p#permit-office 4 0",
                "r shared r 5 0",
                "x exclusive x 7 0",
                "x#reader-0 exclusive x#reader-0 8 0",
            ]
        );
        assert_eq!(all.iter().flat_map(Holders::kept).count(), 0);
    }
}
