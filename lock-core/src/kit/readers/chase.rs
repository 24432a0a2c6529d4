//! Detects that groups begin and end faster than a reader can join them. No write conflicts then, so the store cannot tell.

use std::time::Duration;

use super::Group;
use crate::Token;

/// To find a group and register for it takes about as long as this many reads of the name.
const READS_PER_STEP: u32 = 3;

/// The groups that one attempt has seen.
#[derive(Debug, Default)]
pub(super) struct Chase {
    /// The least time that a read has taken, which leaves out any wait for a connection.
    read_takes: Option<Duration>,
    last: Option<Token>,
    /// The last group began during this attempt. An earlier one may have been about to end anyway.
    is_last_new: bool,
    has_missed: bool,
    pauses: u32,
}

impl Chase {
    /// Notes a read of the name.
    pub(super) fn read(&mut self, group: Option<Group>, took: Duration) {
        self.saw(group);
        self.read_takes = Some(self.read_takes.map_or(took, |least| least.min(took)));
    }

    /// Notes which group holds the name now.
    pub(super) fn saw(&mut self, group: Option<Group>) {
        let token = group.map(|group| group.token);
        if std::mem::replace(&mut self.last, token) != token {
            self.has_missed |= self.is_last_new;
            self.is_last_new = token.is_some() && self.read_takes.is_some();
        }
    }

    /// Notes that a later group already has readers.
    pub(super) fn was_too_late(&mut self) {
        self.has_missed = true;
    }

    /// If it has missed a whole group since the last pause, the step for which to request the next one.
    pub(super) fn next_pause(&mut self) -> Option<Duration> {
        let read_takes = self.read_takes.filter(|_| self.has_missed)?;
        // The pause comes too late for the group that it saw last.
        (self.has_missed, self.is_last_new) = (false, false);
        self.pauses += 1;
        Some(read_takes.saturating_mul(READS_PER_STEP * self.pauses))
    }
}
