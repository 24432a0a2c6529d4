//! What a command leaves behind: who only has to read to the end of a pipe, and who else.

use std::collections::HashSet;

use leasehold::backend::{Clock, SystemClock};
use rustix::process::Signal;

use super::kin::Id;
use super::proc::PipeEnd;
use super::tree::{HUNT_LIMIT, Tree};

/// So many processes are named where several are told of.
const NAMED_MAX: usize = 5;

/// Whom a command left behind.
#[derive(Clone, Debug, Default)]
pub(crate) struct Leftovers {
    /// Processes that read a pipe, and those below them: they may only have to read to its end.
    pub(crate) readers: Vec<Id>,
    pub(crate) others: Vec<Id>,
    /// Some are on their way out.
    pub(crate) some_exit: bool,
    /// One of the others has both ends of a pipe, and waits for a processor: it may be a reader that was just forked.
    pub(crate) some_start: bool,
}

/// Processes, for a message.
#[derive(Clone, Debug, Default)]
pub(crate) struct Listing {
    pub(crate) count: i32,
    /// The first few, by name and process id.
    pub(crate) who: String,
}

impl Tree {
    /// Whom the command left behind. `given` are the pipes that the command itself was given to read: who reads these
    /// waits for no end of the command.
    pub(crate) fn leftovers(&self, given: &[(u64, u64)]) -> Leftovers {
        let mut left = Leftovers::default();
        let mut open: Vec<(i32, bool)> = self.own_children().into_iter().map(|pid| (pid, false)).collect();
        let mut seen: HashSet<i32> = open.iter().map(|(pid, _)| *pid).collect();
        while let Some((pid, below_a_reader)) = open.pop() {
            let Some(stat) = self.proc.stat(pid).filter(|stat| stat.alive) else { continue };
            if stat.exiting {
                left.some_exit = true;
                continue;
            }
            let reads = below_a_reader || !self.inputs(pid, given).is_empty();
            let has_a_pipe = || self.proc.pipes(pid, PipeEnd::Read).iter().any(|pipe| !given.contains(pipe));
            left.some_start |= !reads && stat.busy && has_a_pipe();
            let list = if reads { &mut left.readers } else { &mut left.others };
            list.push(Id { pid, started: stat.started });
            let children = self.proc.children(pid).into_iter().filter(|child| seen.insert(*child));
            open.extend(children.map(|child| (child, reads)));
        }
        left
    }

    /// The pipes that a process reads on any descriptor, and a socket as its standard input, that it does not write to
    /// itself, nor anybody below it: an event loop's own pipe, or the output of a child, does not end before its reader does.
    pub(super) fn inputs(&self, pid: i32, given: &[(u64, u64)]) -> Vec<(u64, u64)> {
        let mut pipes = self.proc.pipes(pid, PipeEnd::Read);
        pipes.extend(self.proc.piped_input(pid));
        pipes.retain(|pipe| !given.contains(pipe));
        if pipes.is_empty() {
            return pipes;
        }
        for id in self.descend(vec![pid], SystemClock.now() + HUNT_LIMIT) {
            let written = self.proc.pipes(id.pid, PipeEnd::Write);
            pipes.retain(|pipe| !written.contains(pipe));
        }
        pipes
    }

    /// Sends a signal that was meant for the command to the processes that have lost their parent. Their own children get
    /// only a stop or a continuation, as the command's would.
    pub(crate) fn forward_to_orphans(&self, signal: Signal) {
        let orphans = self.own_children();
        for id in self.living(SystemClock.now() + HUNT_LIMIT) {
            if orphans.contains(&id.pid) || matches!(signal, Signal::TSTP | Signal::CONT) {
                let _ = self.send(id, signal);
            }
        }
        if super::signals::asks_to_end(signal.as_raw()) {
            self.continue_all();
        }
    }

    /// Whether `signal` would end `command`, or without one a process that has lost its parent.
    pub(crate) fn is_fatal(&self, signal: i32, command: Option<i32>) -> bool {
        let dies = |pid: i32| {
            let survived = self.proc.signals(pid, &["SigBlk", "SigIgn", "SigCgt"]);
            survived.is_some_and(|survived| survived >> (signal - 1) & 1 == 0)
        };
        super::signals::ends_by_default(signal)
            && command.map_or_else(|| self.own_children().into_iter().any(dies), dies)
    }

    /// Counts and names these processes. They must still be alive.
    pub(crate) fn listing(&self, ids: &[Id]) -> Listing {
        let name = |id: &Id| {
            let name: String = self.proc.name(id.pid).unwrap_or_else(|| "?".to_owned());
            let is_plain = |c: &char| !c.is_control();
            format!("{} ({})", name.chars().filter(is_plain).collect::<String>(), id.pid)
        };
        let mut text = ids.iter().take(NAMED_MAX).map(name).collect::<Vec<_>>().join(", ");
        if ids.len() > NAMED_MAX {
            text.push_str(&format!(", and {} more", ids.len() - NAMED_MAX));
        }
        Listing { count: i32::try_from(ids.len()).unwrap_or(i32::MAX), who: text }
    }
}
