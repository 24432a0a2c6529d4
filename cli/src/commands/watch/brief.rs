//! Finds the leases that began and ended between two looks, by the store's [latest grants](leasehold::backend::LastGrants).

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use leasehold::backend::LastGrant;
use leasehold::{BackendError, Inspection, LeaseClient, LeaseName, Token};

/// What is taken, by name.
pub(super) type Taken = BTreeMap<LeaseName, Inspection>;

/// How long a name is remembered after the store has last shown it. A store can report a grant late, or omit it once.
const REMEMBERED_FOR: Duration = Duration::from_secs(60);

/// One reading of the latest grants.
pub(super) struct Grants {
    /// Changes when a migration switches to its other store, whose versions are not comparable.
    side: Option<usize>,
    latest: Vec<LastGrant>,
}

impl Grants {
    pub(super) async fn read(client: &LeaseClient, prefix: &str) -> Result<Self, BackendError> {
        let serving = client.backend().facets().serving;
        let facet = serving.map_or(client.backend().facets(), |store| store.facets()).last_grants;
        let mut latest = match facet {
            Some(facet) => facet.last_grants(prefix).await?,
            None => Vec::new(),
        };
        // leasehold takes its own leases briefly all the time.
        let is_own = |text: &str| text.starts_with(LeaseName::RESERVED);
        latest.retain(|grant| is_own(prefix) || !is_own(grant.name.as_str()));
        if serving.is_some() {
            // The holders of a migration may have the other store's tokens.
            latest.iter_mut().for_each(|grant| grant.token = None);
        }
        Ok(Grants { side: serving.and(facet).map(|facet| std::ptr::from_ref(facet).addr()), latest })
    }
}

/// What earlier looks have shown of a name.
struct Known {
    version: u64,
    /// The highest token of a holder that was listed.
    listed: Option<Token>,
    at: Instant,
}

#[derive(Default)]
pub(super) struct BriefLeases {
    side: Option<usize>,
    known: BTreeMap<LeaseName, Known>,
}

impl BriefLeases {
    /// The new grants that no listing has shown. `grants` was read between the listings `before` and `now`.
    pub(super) fn among(&mut self, grants: Grants, before: Option<&Taken>, now: &Taken) -> Vec<LastGrant> {
        let at = Instant::now();
        let is_same_side = std::mem::replace(&mut self.side, grants.side) == grants.side;
        if !is_same_side {
            self.known.clear();
        }
        let unknown = || Known { version: 0, listed: None, at };
        for (name, seen) in now {
            let known = self.known.entry(name.clone()).or_insert_with(unknown);
            let listed = seen.holders.iter().map(|holder| holder.token).max();
            (known.listed, known.at) = (known.listed.max(listed), at);
        }
        let mut brief = grants.latest;
        brief.retain(|grant| {
            let known = self.known.entry(grant.name.clone()).or_insert_with(unknown);
            let is_new = grant.version > known.version;
            (known.version, known.at) = (known.version.max(grant.version), at);
            let Some(before) = before.filter(|_| is_new && is_same_side) else { return false };
            match grant.token {
                Some(token) => Some(token) > known.listed,
                None => !before.contains_key(&grant.name) && !now.contains_key(&grant.name),
            }
        });
        self.known.retain(|_, known| at.duration_since(known.at) < REMEMBERED_FOR);
        brief
    }
}
