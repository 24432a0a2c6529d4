//! How the wrapper learns the command's processes, so that it can take them over from a dead guardian.

use std::collections::BTreeSet;
use std::time::Duration;

use leasehold::backend::{Clock, SystemClock};
use rustix::process::{Pid, Signal};

use super::kin::{Claim, Id, Whose};
use super::tree::{HUNT_LIMIT, Tree, child_has_ended, is_living_child};

/// How long a tree is pinned down before it is killed: a storm is never through with it.
const PIN_LIMIT: Duration = Duration::from_millis(100);

impl Tree {
    /// Remembers who is below `guardian`, and who beside it. Only its children: whoever loses its parent becomes one.
    pub(crate) fn remember(&mut self, guardian: Pid) {
        self.remember_below(guardian, false);
    }

    /// Remembers everybody below `guardian`, which is to be killed, and kills those who are stopped. Its death orphans their
    /// process group, and the kernel would continue them, maybe long after the lease.
    pub(crate) fn inherit_from(&mut self, guardian: Pid) {
        for id in self.remember_below(guardian, true) {
            if self.proc.stat(id.pid).is_some_and(|stat| stat.stopped) {
                let _ = self.send(id, Signal::KILL);
            }
        }
    }

    /// Returns those below it.
    fn remember_below(&mut self, guardian: Pid, deep: bool) -> Vec<Id> {
        let id = |pid: i32| Some(Id { pid, started: self.proc.stat(pid)?.started });
        let guardian = guardian.as_raw_pid();
        let beside: Vec<Id> =
            self.proc.children(self.root).into_iter().filter(|pid| *pid != guardian).filter_map(id).collect();
        let below: Vec<Id> = if deep {
            self.descend(self.proc.children(guardian), SystemClock.now() + HUNT_LIMIT)
        } else {
            self.proc.children(guardian).into_iter().filter_map(id).collect()
        };
        // Had it died meanwhile, those below it could be beside it now.
        if let Claim::Proven(kin) = &mut self.claim
            && child_has_ended(guardian) == Some(false)
        {
            kin.strangers.extend(beside.into_iter().filter(|id| !kin.known.contains(id)));
            kin.known.extend(&below);
        }
        below
    }

    /// Stops everybody whose descent is known, until nobody new is found: who is stopped forks no more, and whoever loses
    /// its parent to the kill that follows is known by then. Returns them.
    pub(crate) fn pin_down(&mut self) -> Vec<Id> {
        let until = SystemClock.now() + PIN_LIMIT;
        let mut pinned = BTreeSet::new();
        loop {
            let found = self.living(until);
            let fresh: Vec<Id> = found.into_iter().filter(|id| pinned.insert(*id)).collect();
            for id in &fresh {
                let _ = self.send(*id, Signal::STOP);
            }
            let is_done = fresh.is_empty() || SystemClock.now() >= until;
            if let Claim::Proven(kin) = &mut self.claim {
                kin.known.extend(fresh);
            }
            if is_done {
                return pinned.into_iter().collect();
            }
        }
    }

    /// How many children may or may not be the command's.
    pub(crate) fn unknown(&self) -> usize {
        let listed = self.proc.children(self.root).into_iter();
        listed
            .filter(|pid| is_living_child(*pid) && self.claim.of(*pid, &self.proc) == Whose::Unknown)
            .count()
    }
}
