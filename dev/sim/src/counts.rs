//! What happened in a run, counted: a search that never met a danger proves nothing about it.

use std::cell::RefCell;
use std::collections::BTreeMap;

thread_local! {
    /// By event and operation, so that counting formats nothing.
    static COUNTS: RefCell<BTreeMap<(&'static str, &'static str), u64>> = RefCell::default();
}

/// How often each thing happened. A run has its thread for itself, and its counts are that thread's.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Counts(BTreeMap<String, u64>);

impl Counts {
    pub(crate) fn add(what: &'static str) {
        Self::add_for(what, "");
    }

    pub(crate) fn add_for(what: &'static str, op: &'static str) {
        COUNTS.with_borrow_mut(|counts| *counts.entry((what, op)).or_default() += 1);
    }

    /// What was counted on this thread since the last call.
    pub(crate) fn take() -> Self {
        let name = |(what, op): (&str, &str)| [what, op].join(if op.is_empty() { "" } else { ": " });
        Counts(COUNTS.take().into_iter().map(|(key, times)| (name(key), times)).collect())
    }

    pub(crate) fn count(&mut self, what: &str, times: u64) {
        match self.0.get_mut(what) {
            Some(count) => *count += times,
            None => drop(self.0.insert(what.to_owned(), times)),
        }
    }

    /// Adds what another run counted.
    pub fn join(&mut self, other: &Counts) {
        other.0.iter().for_each(|(what, times)| self.count(what, *times));
    }

    /// How often something happened.
    pub fn of(&self, what: &str) -> u64 {
        self.0.get(what).copied().unwrap_or(0)
    }

    /// All of it, by name.
    pub fn iter(&self) -> impl Iterator<Item = (&str, u64)> {
        self.0.iter().map(|(what, times)| (&**what, *times))
    }
}
