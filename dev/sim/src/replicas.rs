//! The failovers of a replicated record store. None loses an acknowledged write.
//!
//! For a while after each, some requests still reach the former primary. It answers unproven reads from its own records, applies
//! writes that are later rolled back, and reports conflicts. Whatever needs a majority fails there.

use std::sync::{Arc, Mutex};

use crate::counts::Counts;
use crate::plan::Plan;
use crate::records::Contents;

/// What has to happen in a search on a replicated store that is to prove something.
pub(crate) const REQUIRED: &[&str] = &[
    "failover",
    "unproven read: outdated",
    "unproven read: rolled back",
    "former primary: no majority",
    "checked: answer without a write",
    "swap conflicted",
    "combined read",
    "combined swap",
    "combined swap with a conflict",
    "combined swap refused",
];

pub(crate) struct Failovers {
    rng: fastrand::Rng,
    ttl: u64,
    /// When faults stop.
    end: u64,
    next_at: u64,
    former: Option<Former>,
}

struct Former {
    contents: Arc<Mutex<Contents>>,
    until: u64,
    /// Of a hundred requests, so many reach it.
    share: u32,
}

impl Failovers {
    pub(crate) fn new(plan: &Plan, mut rng: fastrand::Rng) -> Self {
        let (end, next_at) = (if plan.is_calm() { 0 } else { plan.length }, rng.u64(..plan.ttl));
        Failovers { rng, ttl: plan.ttl, end, next_at, former: None }
    }

    /// The former primary's records, if the request that arrives `now` goes there. `current` are the primary's.
    pub(crate) fn route(&mut self, now: u64, current: &Contents) -> Option<Arc<Mutex<Contents>>> {
        if (self.next_at..self.end).contains(&now) {
            Counts::add("failover");
            let last =
                current.iter().map(|(key, writes)| (key.clone(), Vec::from_iter(writes.last().cloned())));
            let until = self.end.min(now + self.rng.u64(..self.ttl * 2));
            let share = self.rng.u32(10..=70);
            self.former = Some(Former { contents: Arc::new(Mutex::new(last.collect())), until, share });
            self.next_at = until + self.rng.u64(..self.ttl * 2);
        }
        let former = self.former.as_ref().filter(|former| now < former.until)?;
        (self.rng.u32(..100) < former.share).then(|| Arc::clone(&former.contents))
    }
}
