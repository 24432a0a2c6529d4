//! Who of a subreaper's children descends from the command.
//!
//! Everybody below the guardian does: it starts nothing else, and inherits from nobody else. The wrapper is another
//! matter. It may have been executed by a shell that had jobs already, and as process 1 of a container it inherits
//! everybody's orphans. When the guardian dies, the command's processes fall to it beside those strangers. It takes for
//! the command's:
//! * who was seen below the guardian while that lived,
//! * who is in the guardian's session (only its descendants can be),
//! * who has the lease's token and owner in its environment,
//! * and whoever descends from one of these.
//!
//! Nobody else is signalled. Children that came while the guardian lived are strangers for certain; about one that came
//! after its death, and has none of these marks, nobody can tell.

use std::collections::{BTreeSet, HashSet};
use std::time::Duration;

use leasehold::{Clock, SystemClock};
use rustix::process::{Pid, Signal};

use super::proc::Proc;
use super::tree::{HUNT_LIMIT, Id, Tree, child_has_ended, is_living_child};

/// How long a tree is pinned down before it is killed: a storm is never through with it.
const PIN_LIMIT: Duration = Duration::from_millis(100);

/// Whom a process takes for the command's among its own children.
#[derive(Debug)]
pub(crate) enum Claim {
    /// Everybody.
    Everybody,
    /// Who has a proof.
    Proven(Kin),
}

/// What a proof may rest on.
#[derive(Debug, Default)]
pub(crate) struct Kin {
    /// The guardian's session, where it has one of its own.
    pub(crate) session: Option<i32>,
    /// What the command's environment says, and no other one's: `NAME=value`, all of them.
    pub(crate) mark: Vec<String>,
    /// Seen below the guardian.
    pub(crate) known: HashSet<Id>,
    /// Known to be somebody else's.
    pub(crate) strangers: HashSet<Id>,
}

/// What is known about a child.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Whose {
    Ours,
    Strangers,
    Unknown,
}

impl Claim {
    /// Whose `pid`, a child of this process, is.
    pub(crate) fn of(&self, pid: i32, proc: &Proc) -> Whose {
        match self {
            Claim::Everybody => Whose::Ours,
            Claim::Proven(kin) => kin.of(pid, proc),
        }
    }
}

impl Kin {
    fn of(&self, pid: i32, proc: &Proc) -> Whose {
        let Some(stat) = proc.stat(pid) else { return Whose::Unknown };
        let id = Id { pid, started: stat.started };
        if self.strangers.contains(&id) {
            return Whose::Strangers;
        }
        let is_ours = self.known.contains(&id)
            || self.session == Some(stat.session)
            || (!self.mark.is_empty() && proc.environment_has(pid, &self.mark));
        if is_ours { Whose::Ours } else { Whose::Unknown }
    }
}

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
