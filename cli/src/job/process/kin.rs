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

use std::collections::HashSet;

use super::proc::Proc;

/// A process, named for good: a pid may pass to another, a pid with its start time does not.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Id {
    pub(crate) pid: i32,
    pub(crate) started: u64,
}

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
