//! Groups names into key ranges, because a transaction holds only 128 operations.

use std::collections::{BTreeMap, BTreeSet};

use etcd_client::{GetOptions, GetResponse, TxnOp, WatchOptions};
use leasehold_core::LeaseName;

use crate::keys::Keys;

/// One name, or slots of one lock (`NAME#KIND-INDEX`), in order. A range over any other names could cover the whole
/// namespace.
pub(super) struct Span<'a>(Vec<&'a LeaseName>);

impl<'a> Span<'a> {
    pub(super) fn cover(names: &'a [LeaseName]) -> Vec<Self> {
        let mut groups: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
        for name in names {
            let text = name.as_str();
            let is_slot = |(stem, index): &(&str, &str)| stem.contains('#') && index.parse::<u32>().is_ok();
            let stem = text.rsplit_once('-').filter(is_slot).map(|(stem, _)| stem);
            groups.entry(stem.ok_or(text)).or_default().insert(name);
        }
        groups.into_values().map(|names| Span(names.into_iter().collect())).collect()
    }

    /// The first key, and the end of the range unless there is only one.
    fn records(&self, keys: &Keys) -> (String, Option<String>) {
        let end = self.0[1..].last().map(|last| format!("{}\0", keys.lease(last)));
        (keys.lease(self.0[0]), end)
    }

    /// Reads the records, then the queue entries.
    pub(super) fn reads(&self, keys: &Keys) -> [TxnOp; 2] {
        let (start, end) = self.records(keys);
        let (mut places, queues) = (keys.places(self.0[0]), GetOptions::new().with_prefix());
        let queues = if end.is_some() {
            // Without the index.
            places.truncate(places.rfind('-').map_or(places.len(), |at| at + 1));
            queues.with_keys_only()
        } else {
            queues.with_count_only()
        };
        [
            TxnOp::get(start, end.map(|end| GetOptions::new().with_range(end))),
            TxnOp::get(places, Some(queues)),
        ]
    }

    /// The length of each name's queue, from the response to the second read.
    pub(super) fn waiting(&self, keys: &Keys, queues: &GetResponse) -> Vec<(&'a LeaseName, u64)> {
        if let [name] = self.0[..] {
            return vec![(name, u64::try_from(queues.count()).unwrap_or(0))];
        }
        let count = |name| {
            let places = keys.places(name);
            queues.kvs().iter().filter(|kv| kv.key().starts_with(places.as_bytes())).count() as u64
        };
        self.0.iter().map(|&name| (name, count(name))).collect()
    }

    pub(super) fn watch(&self, keys: &Keys) -> (String, WatchOptions) {
        let ((start, end), options) = (self.records(keys), WatchOptions::new().with_prev_key());
        match end {
            Some(end) => (start, options.with_range(end)),
            None => (start, options),
        }
    }
}
