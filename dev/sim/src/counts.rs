//! What happened in a run, counted: a search that never met a danger proves nothing about it.

use std::cell::RefCell;
use std::collections::BTreeMap;

thread_local! {
    static COUNTS: RefCell<Counts> = RefCell::default();
}

/// How often each thing happened. A run has its thread for itself, and its counts are that thread's.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Counts(BTreeMap<String, u64>);

impl Counts {
    pub(crate) fn add(what: &str) {
        COUNTS.with_borrow_mut(|counts| counts.count(what, 1));
    }

    pub(crate) fn add_for(what: &str, op: &str) {
        Self::add(&format!("{what}: {op}"));
    }

    /// What was counted on this thread since the last call.
    pub(crate) fn take() -> Self {
        COUNTS.take()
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
