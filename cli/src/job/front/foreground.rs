//! Which process group has the terminal, when the command leaves that of the shell's job.
//!
//! Under env(1) the command leads the job's group, and `setpgid(0, 0)` changes nothing: timeout(1) and shells rely on that.
//! Here the front leads it, so that call puts the command into the background. The kernel reports no such move.
//!
//! 1. The front polls the command's group, often at first.
//! 2. When the command leads a group of its own and the job is in the foreground, the front gives it the terminal. It does
//!    the same after each `fg`. Not in a pipeline, whose other members would lose the terminal.
//! 3. At the end the front takes the terminal back from a group that no longer exists. A shell that ends gives the terminal
//!    to the group it started in, also from the background: the front returns it then.
//!
//! The front blocks TTOU, so it may set the foreground group from the background.

use std::fs::File;
use std::time::Duration;

use rustix::fs::FileType;
use rustix::io::Errno;
use rustix::process::{Pid, Signal, getpgid, getpgrp, getpid, kill_process_group, test_kill_process_group};
use rustix::termios::{tcgetpgrp, tcsetpgrp};

use crate::job::process::proc::Proc;

/// Between two looks. Most commands that move do so as they start.
const PAUSE_MIN: Duration = Duration::from_millis(5);
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// The terminal, as the front looks after it.
#[derive(Debug)]
pub(super) struct Foreground {
    /// The shell gave the terminal to this job when it last started or continued it.
    is_ours: bool,
    /// Who had the terminal when a command in a group of its own was continued in the background.
    other: Option<Pid>,
    /// The command, where it may be given the terminal.
    command: Option<Pid>,
    pause: Duration,
}

impl Foreground {
    pub(super) fn new() -> Self {
        Foreground { is_ours: foreground_terminal().is_some(), other: None, command: None, pause: PAUSE_MIN }
    }

    /// The command runs as this process.
    pub(super) fn started(&mut self, command: Option<Pid>) {
        let is_pipe =
            |fd| rustix::fs::fstat(fd).is_ok_and(|stat| FileType::from_raw_mode(stat.st_mode).is_fifo());
        let is_piped = is_pipe(rustix::stdio::stdout()) || is_pipe(rustix::stdio::stderr());
        self.command = command.filter(|_| getpgrp() == getpid() && !is_piped);
    }

    /// The front got CONT: by `fg`, by `bg`, or by hand.
    pub(super) fn continued(&mut self) {
        self.is_ours = foreground_terminal().is_some();
        let has_moved = self.command.is_some_and(leads_its_group);
        self.other = foreground_group().filter(|_| has_moved && !self.is_ours);
        self.look();
    }

    /// Gives the terminal to a command that has left the job's group. Returns when to look again.
    pub(super) fn look(&mut self) -> Option<Duration> {
        let command = self.command?;
        // `fg` of a running job sends no CONT, so this is asked each time.
        if leads_its_group(command)
            && let Some(terminal) = foreground_terminal()
            && tcsetpgrp(terminal, command).is_ok()
        {
            self.is_ours = true;
            // Whoever has read in the meantime was stopped for it.
            let _ = kill_process_group(command, Signal::CONT);
        }
        self.pause = (self.pause * 3 / 2).min(PAUSE_MAX);
        Some(self.pause)
    }

    /// After the command has ended: a script around leasehold would otherwise go on in the background.
    pub(super) fn take_back(&self) {
        let Ok(terminal) = File::open("/dev/tty") else { return };
        let Ok(group) = tcgetpgrp(&terminal) else { return };
        let is_gone = test_kill_process_group(group) == Err(Errno::SRCH);
        let heir = match self.other {
            Some(other) if is_gone || group == getpgrp() => other,
            None if is_gone && self.is_ours => getpgrp(),
            _ => return,
        };
        let _ = tcsetpgrp(terminal, heir);
    }
}

fn leads_its_group(pid: Pid) -> bool {
    getpgid(Some(pid)) == Ok(pid)
}

fn foreground_group() -> Option<Pid> {
    tcgetpgrp(File::open("/dev/tty").ok()?).ok()
}

/// Whether the terminal belongs to another job than this process and `command`.
pub(super) fn is_in_the_background(command: Pid) -> bool {
    foreground_group().is_some_and(|group| group != getpgrp() && getpgid(Some(command)) != Ok(group))
}

/// The controlling terminal, while this process is in its foreground. Otherwise its modes are another job's.
pub(super) fn foreground_terminal() -> Option<File> {
    File::open("/dev/tty").ok().filter(|terminal| tcgetpgrp(terminal) == Ok(getpgrp()))
}

/// Whether a process above the group of `pid` is in its session: a shell that would continue it.
pub(crate) fn has_shell(proc: &Proc, pid: Pid) -> bool {
    let Some(own) = proc.stat(pid.as_raw_pid()) else { return false };
    let above = std::iter::successors(proc.stat(own.parent), |stat| proc.stat(stat.parent));
    above.take_while(|stat| stat.session == own.session).any(|stat| stat.group != own.group)
}
