//! The names that one scan found, kept for the next pages of the same list.
//!
//! `SCAN` has no order, so each page would otherwise walk the whole database again.

use std::collections::BTreeSet;
use std::ops::Bound;
use std::time::Duration;

use leasehold_core::{BootTime, LeaseName};
use parking_lot::Mutex;

/// The names that are kept of one scan, which is some megabytes. A longer list scans again after them.
const NAMES_MAX: usize = 100_000;
/// A caller that asks for the next page later than this gets a new scan.
const KEPT_FOR: Duration = Duration::from_secs(10);

/// The smallest names of a scan.
#[derive(Debug)]
pub(crate) struct Listing {
    scan: u64,
    prefix: String,
    /// Names up to this one are left out.
    after: Option<LeaseName>,
    names: BTreeSet<LeaseName>,
    /// False if larger names were dropped.
    pub(crate) is_complete: bool,
}

impl Listing {
    pub(crate) fn add(&mut self, found: Vec<LeaseName>) {
        let is_wanted =
            |name: &LeaseName| name.as_str().starts_with(&self.prefix) && Some(name) > self.after.as_ref();
        self.names.extend(found.into_iter().filter(is_wanted));
        while self.names.len() > NAMES_MAX {
            self.names.pop_last();
            self.is_complete = false;
        }
    }

    /// Up to `count` names that follow `after`.
    pub(crate) fn following(&self, after: Option<&LeaseName>, count: usize) -> Vec<&LeaseName> {
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        self.names.range::<LeaseName, _>((from, Bound::Unbounded)).take(count).collect()
    }
}

/// Keeps only the latest scan, so no list continues with a scan that is older than its first page.
#[derive(Debug, Default)]
pub(crate) struct Listings(Mutex<Latest>);

#[derive(Debug, Default)]
struct Latest {
    scan: u64,
    /// With the last name of its last page, and the time of that page.
    kept: Option<(Listing, LeaseName, BootTime)>,
}

impl Listings {
    /// An empty listing for a scan that starts now.
    pub(crate) fn begin(&self, prefix: &str, after: Option<LeaseName>) -> Listing {
        let mut latest = self.0.lock();
        *latest = Latest { scan: latest.scan + 1, kept: None };
        Listing {
            scan: latest.scan,
            prefix: prefix.to_owned(),
            after,
            names: BTreeSet::new(),
            is_complete: true,
        }
    }

    /// Keeps a listing after a full page that ended with `last`.
    pub(crate) fn keep(&self, listing: Listing, last: LeaseName, now: BootTime) {
        let mut latest = self.0.lock();
        if latest.scan == listing.scan {
            latest.kept = Some((listing, last, now));
        }
    }

    /// The kept listing, if `after` is in its last page. A quorum continues where its shortest node's page ended.
    pub(crate) fn resume(&self, prefix: &str, after: &LeaseName, now: BootTime) -> Option<Listing> {
        let (mut listing, _, _) = self.0.lock().kept.take().filter(|(listing, last, at)| {
            let is_next = listing.after.as_ref() < Some(after) && after <= last;
            is_next && listing.prefix == prefix && now.since(*at) < KEPT_FOR
        })?;
        listing.names = listing.names.split_off(after);
        listing.after = Some(after.clone());
        Some(listing)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(text: &str) -> LeaseName {
        text.parse().expect("legal")
    }

    #[test]
    fn only_the_next_page_of_the_latest_scan_is_resumed() {
        let (listings, now) = (Listings::default(), BootTime::ZERO);
        let resumes = |prefix, after, at| {
            listings.keep(listings.begin("p", Some(name("pb"))), name("pd"), now);
            listings.resume(prefix, &name(after), at).is_some()
        };
        assert!(resumes("p", "pd", now) && resumes("p", "pc", now));
        assert!(!resumes("p", "pb", now) && !resumes("p", "pe", now) && !resumes("", "pd", now));
        assert!(!resumes("p", "pd", now + KEPT_FOR));

        let (earlier, _later) = (listings.begin("p", None), listings.begin("p", None));
        listings.keep(earlier, name("pd"), now);
        assert!(listings.resume("p", &name("pd"), now).is_none());
    }

    #[test]
    fn a_listing_keeps_the_smallest_names() {
        let mut listing = Listings::default().begin("", None);
        listing.add((1..=NAMES_MAX).map(|n| name(&format!("{n:06}"))).collect());
        assert!(listing.is_complete);
        listing.add(vec![name("000000")]);
        let all = listing.following(None, usize::MAX);
        assert_eq!((listing.is_complete, all.len(), all[0].as_str()), (false, NAMES_MAX, "000000"));
    }
}
