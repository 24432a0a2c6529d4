//! What the store holds: a record for each name that is taken, and what outlives records.
//!
//! * The **floor**: no later token is at or below it. It keeps the token of every record that was removed.
//! * **Expired** records stay until their name is asked for again, or until the sweep that runs once in so many
//!   acquires.
//! * **Revoked** grants: their holders learn by whom and why at their next renewal.

use std::collections::HashMap;

use super::fenced::FencedRecord;
use crate::kit::record::Write;
use crate::{BootTime, Inspection, LeaseName, LostCause, OwnerId, ReaderList, Record, Token};

/// A sweep looks at every record, after at least so many acquires.
const SWEEP_EVERY_MIN: usize = 1024;
/// How many revoked grants are remembered; then all are forgotten at once.
const REVOKED_MAX: usize = 1024;

#[derive(Default)]
pub(crate) struct Contents {
    pub(crate) records: HashMap<LeaseName, Record>,
    readers: HashMap<LeaseName, ReaderList>,
    pub(crate) queues: super::waiting::Queues,
    /// No later token is at or below this.
    pub(crate) floor: Option<Token>,
    /// Why the grant of an owner was ended by somebody else.
    pub(super) revoked: HashMap<OwnerId, LostCause>,
    pub(crate) fenced: HashMap<LeaseName, FencedRecord>,
    acquires_until_sweep: usize,
}

impl Contents {
    pub(super) fn read(&self, name: &LeaseName) -> Option<Record> {
        self.records.get(name).cloned()
    }

    /// The readers of the name's current record.
    pub(super) fn readers(&self, name: &LeaseName, now: BootTime) -> ReaderList {
        match self.readers.get(name) {
            Some(ReaderList { group: Some(group), readers, .. }) => {
                ReaderList::of(*group, readers.clone(), self.records.get(name), now)
            }
            _ => ReaderList::default(),
        }
    }

    /// Applies a decision about the record of `name` and its readers.
    pub(super) fn decide<T, E>(
        &mut self,
        name: &LeaseName,
        now: BootTime,
        decision: impl FnOnce(&mut ReaderList, Option<Record>) -> Result<(T, Write), E>,
    ) -> Result<T, E> {
        let mut readers = self.readers(name, now);
        let (answer, write) = decision(&mut readers, self.read(name))?;
        if readers.group.is_some() {
            self.readers.insert(name.clone(), readers);
        } else if !self.readers.is_empty() {
            self.readers.remove(name);
        }
        self.write(name, write);
        Ok(answer)
    }

    pub(super) fn write(&mut self, name: &LeaseName, write: Write) {
        match write {
            Write::Nothing => {}
            Write::Put(record) => drop(self.records.insert(name.clone(), record)),
            Write::Remove(token) => {
                self.records.remove(name);
                self.raise_floor(token);
            }
        }
    }

    pub(super) fn raise_floor(&mut self, token: Token) {
        self.floor = self.floor.max(Some(token));
    }

    /// The largest token that was granted or promised.
    pub(super) fn highest(&self) -> Option<Token> {
        self.records.values().map(|record| record.token).max().max(self.floor)
    }

    pub(super) fn inspect(&self, name: &LeaseName, now: BootTime) -> Inspection {
        self.readers(name, now).inspect(self.records.get(name), name, now, self.floor)
    }

    pub(super) fn revoke(&mut self, owner: OwnerId, by: &str, reason: &str) {
        if self.revoked.len() >= REVOKED_MAX {
            self.revoked.clear();
        }
        self.revoked.insert(owner, LostCause::Revoked { by: by.to_owned(), reason: reason.to_owned() });
    }

    /// Removes what has run out, once in as many acquires as there are records: a constant cost for each.
    pub(super) fn sweep(&mut self, now: BootTime) {
        if self.acquires_until_sweep > 0 {
            self.acquires_until_sweep -= 1;
            return;
        }
        self.remove_expired(now);
    }

    /// Removes the records that have expired, and returns their number. The floor keeps their tokens.
    pub(super) fn remove_expired(&mut self, now: BootTime) -> usize {
        let before = self.records.len();
        let Contents { records, readers, floor, .. } = self;
        records.retain(|_, record| {
            let live = record.is_live(now);
            if !live {
                *floor = (*floor).max(Some(record.token));
            }
            live
        });
        readers.retain(|name, _| records.contains_key(name));
        self.acquires_until_sweep = self.records.len().max(SWEEP_EVERY_MIN);
        before - self.records.len()
    }
}
