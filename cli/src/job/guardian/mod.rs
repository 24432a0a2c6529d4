//! The guardian: a small process between wrapper and command that outlives either's trouble.
//!
//! 1. The wrapper executes its own program again with a hidden word; the guardian starts a session
//!    of its own (on a terminal only a process group), becomes the subreaper of all that will be below
//!    it, and reads instructions from its stdin, a socketpair.
//! 2. With the instruction to start it gets the real stdin, the command line, and two times on the boot
//!    clock. It starts the command in a process group of its own (on a terminal in the caller's).
//! 3. It forwards signals to the command, takes later times as the lease is renewed, and reaps.
//! 4. At `term_at` it sends the first signal to the whole tree, at `kill_at` SIGKILL, by its own
//!    timer: it needs nobody for that, neither store nor wrapper.
//! 5. When the command has ended it tells the status. Steps 3 and 4 continue while [`Awaited`] processes run.
//! 6. Of what is left of the tree, processes that read a pipe get time to read to its end; the others get the first
//!    signal at once, and SIGKILL after a moment. It ends when it has no child left.
//!
//! What can go wrong, and where it is handled:
//! * The wrapper dies: the socket closes, and the tree is killed at once.
//! * The wrapper is frozen: no later times come, and the timer ends the tree before the lease ends.
//! * The guardian is frozen or killed: the wrapper sees a closed socket, or its own deadline, kills
//!   the guardian and, being a subreaper too, inherits the tree.
//! * Processes are born as fast as they are killed: [`Tree::hunt`], begun at `term_at`.
//! * A process may not be killed, or is hidden: it is told as left, and counts as alive.
//! * The job's limit on file sizes is ours too: its signal is caught, so that it ends nobody here.
//! * The machine was suspended: the timer counts suspend, and fires right after the resume.
//!
//! The wrapper prints what the guardian reports. The guardian prints one line itself: why it killed the tree of a
//! wrapper that died.

mod awaited;
mod spawn;
mod wait;

use std::collections::HashSet;
use std::os::unix::net::UnixStream;
use std::process::ExitCode;
use std::time::Duration;

use leasehold::BootTime;
use leasehold::backend::{Backoff, Clock, SystemClock};
use rustix::event::{PollFd, PollFlags, poll};
use rustix::fd::{BorrowedFd, OwnedFd};
use rustix::io::Errno;
use rustix::process::{
    Pid, Signal, WaitStatus, kill_process, kill_process_group, set_child_subreaper, setpgid, setsid,
};
use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create, timerfd_settime,
};

use super::process::caller::Caller;
use super::process::kin::{Claim, Id};
use super::process::leftovers::Listing;
use super::process::proc::{NoProc, PipeEnd, piped};
use super::process::signals::{self, Signals};
use super::process::tree::{Children, FUTILE_MAX, Tree};
use super::protocol::{
    Instruction, LEFTOVER_GRACE, LeftoverAction, READ_LIMIT, Received, Report, SETTLE, Times,
    receive_instruction, send_report, unpack,
};
use super::words;
use super::wrapper::behind::Behind;
use super::wrapper::deadline::{DeadlineFile, Flag};
use crate::output::report::Reporter;
pub(crate) use awaited::Awaited;
use awaited::Wait;
use spawn::{Files, Group};

/// The hidden word that makes the program a guardian.
pub(crate) const WORD: &str = "__guardian";
/// The word after it where the command is to stay on the caller's terminal.
pub(crate) const ON_TERMINAL: &str = "terminal";
/// The word after it under `--json`.
pub(crate) const IN_JSON: &str = "json";
/// The longest [`SETTLE`], while a leftover process has not had a processor.
const SETTLE_MAX: Duration = Duration::from_secs(1);
/// Between two looks at them.
const READ_LOOK: Duration = Duration::from_millis(20);
/// Between two strikes.
const STRIKE_PAUSE_MIN: Duration = Duration::from_millis(1);
const STRIKE_PAUSE_MAX: Duration = Duration::from_millis(20);
pub(crate) const NEVER: Times = Times { term_at: BootTime::MAX, kill_at: BootTime::MAX };

/// Runs the guardian until nothing is left to guard.
pub(crate) fn main() -> ExitCode {
    // Otherwise `exe`, after the path it was started by. Not `leasehold`: `killall leasehold` must leave it alive.
    let _ = nix::sys::prctl::set_name(c"lease-guardian");
    let socket = rustix::stdio::stdin();
    let has = |wanted: &str| std::env::args_os().skip(2).any(|word| word == wanted);
    let served = Guardian::new(socket, has(ON_TERMINAL)).and_then(|mut guardian| {
        guardian.awaited = Awaited::ALL.into_iter().find(|awaited| has(awaited.word())).unwrap_or_default();
        let left = guardian.serve()?;
        guardian.tell(&Report::Done { left });
        // After the kill: stderr may block.
        if guardian.orphaned.count > 0 {
            Behind::stay_in_the_background();
            words::wrapper_lost(Reporter::new(false, false, has(IN_JSON)), &guardian.orphaned, left);
        }
        Ok(())
    });
    match served {
        Ok(()) => ExitCode::SUCCESS,
        Err(errno) => {
            let _ = send_report(socket, &Report::Broken { errno: errno.raw_os_error() });
            ExitCode::from(crate::output::exit::Exit::Internal.code())
        }
    }
}

/// Where it stands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// The command runs, until the times that the wrapper tells.
    Running,
    /// The command has ended, and its background work runs under the same times. It is looked at again at this time.
    Waiting(BootTime),
    /// The command has ended. Processes that read a pipe have time until `read_until`; the others get the first signal
    /// at `stop_at`.
    Leaving { stop_at: BootTime, read_until: BootTime },
    /// The first signal was sent to the whole tree; SIGKILL is due at this time.
    Stopping(BootTime),
    /// SIGKILL is sent again and again.
    Killing,
}

impl Phase {
    /// When the whole tree is to be stopped.
    fn stop_due(self, times: Times) -> BootTime {
        match self {
            Phase::Running | Phase::Waiting(_) => times.term_at,
            Phase::Leaving { read_until, .. } => times.term_at.min(read_until),
            Phase::Stopping(_) | Phase::Killing => BootTime::MAX,
        }
    }

    /// When the whole tree is to be killed.
    fn kill_due(self, times: Times) -> BootTime {
        match self {
            Phase::Running | Phase::Waiting(_) | Phase::Leaving { .. } => times.kill_at,
            Phase::Stopping(kill_at) => kill_at.min(times.kill_at),
            Phase::Killing => BootTime::ZERO,
        }
    }
}

struct Guardian {
    socket: BorrowedFd<'static>,
    open: bool,
    timer: OwnedFd,
    /// Rings when a child has ended. On a terminal, also the signals that this process has got.
    caught: Signals,
    tree: Tree,
    on_terminal: bool,
    awaited: Awaited,
    /// Once the command has ended, if its processes are awaited.
    wait: Option<Wait>,
    /// The command, if only a signal has prevented the wait for its work.
    unawaited: Option<Pid>,
    /// Once the command is started.
    deadline: Option<DeadlineFile>,
    /// The signals that went to background processes after the command's end.
    forwarded: HashSet<i32>,
    times: Times,
    first: Signal,
    phase: Phase,
    started: bool,
    /// The command while it has not been reaped.
    job: Option<Pid>,
    /// The pipes that the command was given to read: its standard input, and what else the caller left open.
    given: Vec<(u64, u64)>,
    told: HashSet<Id>,
    /// Those among what was left behind that got their SIGKILL while others still read.
    killed: HashSet<Id>,
    /// The processes that were alive when the wrapper died.
    orphaned: Listing,
    said_reading: bool,
    backoff: Backoff,
    futile_hunts: u32,
    in_a_storm: bool,
}

impl Guardian {
    fn new(socket: BorrowedFd<'static>, on_terminal: bool) -> Result<Self, Errno> {
        // On a terminal the wrapper has set some aside, which the command is not to inherit.
        Caller::take_over();
        if on_terminal {
            // In the terminal's session, or the command could not be; out of reach of what the terminal sends.
            setpgid(None, None)?;
        } else {
            setsid()?;
        }
        set_child_subreaper(Some(rustix::process::getpid()))?;
        Self::idle(socket, on_terminal)
    }

    /// One that has no instruction yet.
    fn idle(socket: BorrowedFd<'static>, on_terminal: bool) -> Result<Self, Errno> {
        let caught = catch_signals(on_terminal).map_err(|e| errno_of(&e))?;
        let timer = timerfd_create(TimerfdClockId::Boottime, TimerfdFlags::CLOEXEC | TimerfdFlags::NONBLOCK)?;
        // Without /proc nobody below is found: refuse rather than guard with closed eyes.
        let tree = Tree::below_self(Claim::Everybody).map_err(NoProc::errno)?;
        Ok(Guardian {
            socket,
            open: true,
            timer,
            caught,
            tree,
            on_terminal,
            awaited: Awaited::default(),
            wait: None,
            unawaited: None,
            deadline: None,
            forwarded: HashSet::new(),
            times: NEVER,
            first: Signal::TERM,
            phase: Phase::Running,
            started: false,
            job: None,
            given: Vec::new(),
            told: HashSet::new(),
            killed: HashSet::new(),
            orphaned: Listing::default(),
            said_reading: false,
            backoff: Backoff::new(STRIKE_PAUSE_MIN, STRIKE_PAUSE_MAX),
            futile_hunts: 0,
            in_a_storm: false,
        })
    }

    /// Returns how many processes could not be killed.
    fn serve(&mut self) -> Result<i32, Errno> {
        loop {
            // Instructions first: a later time that is waiting in the socket counts (after a freeze).
            self.take_instructions();
            self.tell_signals();
            let children = self.reap();
            self.keep_up(children == Children::Unreaped);
            let nothing_to_come = self.started || !self.open;
            if nothing_to_come && self.job.is_none() && children == Children::None {
                return Ok(0);
            }
            if let Some(left) = self.act(SystemClock.now()) {
                return Ok(left);
            }
            if children != Children::Unreaped {
                self.sleep()?;
            }
        }
    }

    fn take_instructions(&mut self) {
        while self.open {
            match receive_instruction(self.socket) {
                Received::Message(instruction, descriptors) => self.obey(instruction, descriptors),
                Received::Nothing => return,
                Received::Closed => {
                    self.open = false;
                    self.orphaned = self.tree.listing(&self.glance());
                    self.kill();
                }
            }
        }
    }

    /// On a terminal: tells which signals came to this process. Nobody who signals the command's group reaches it.
    fn tell_signals(&self) {
        // Before the start the wrapper waits for another word, and hands nothing on.
        for signal in self.caught.take().into_iter().filter(|_| self.started) {
            let _ = send_report(self.socket, &Report::Signalled { signal });
        }
    }

    fn obey(&mut self, instruction: Instruction, descriptors: Vec<OwnedFd>) {
        match instruction {
            Instruction::Start { times, signal, caller, group, progress } if !self.started => {
                self.times = times;
                self.first = Signal::from_named_raw(signal).unwrap_or(Signal::TERM);
                // The machine may have stood still since this was sent: the name may be somebody else's by now.
                if SystemClock.now() >= times.term_at.min(times.kill_at) {
                    self.started = true;
                    return self.tell(&Report::TimeOver);
                }
                self.start(descriptors, caller, group.map_or(Group::Own, Group::Of), progress);
            }
            Instruction::Start { .. } => {}
            Instruction::Times(times) => {
                self.times = times;
                self.tell(&Report::Heard { kill_at: times.kill_at });
            }
            Instruction::Forward(signal) => self.forward(signal),
            Instruction::Terminate { kill_at } => self.stop(kill_at),
            Instruction::Kill => self.kill(),
        }
    }

    fn kill(&mut self) {
        if self.phase != Phase::Killing {
            self.phase = Phase::Killing;
            self.tree.hurry(!self.on_terminal);
            self.cut_short(Signal::KILL);
            if self.started && self.job.is_none() {
                self.tell_left(LeftoverAction::Kill, &self.glance());
            }
        }
    }

    /// Tells `fence` and `step` in the job, before a signal can end the input that they read.
    fn raise(&self, flag: Flag) {
        self.deadline.iter().for_each(|file| file.raise(flag));
    }

    /// The living, as far as they are found in a moment: a fork storm must not delay the kill.
    fn glance(&self) -> Vec<Id> {
        self.tree.living(SystemClock.now() + STRIKE_PAUSE_MAX)
    }

    /// Hands a signal on: once, to the command alone, which may hand it on itself. Stop and continue concern all of its
    /// group, as from a terminal.
    fn forward(&mut self, number: i32) {
        let Some(signal) = Signal::from_named_raw(number) else { return };
        if (self.job.is_some() || self.wait.is_some())
            && self.tree.is_fatal(number, self.job.map(Pid::as_raw_pid))
        {
            self.raise(Flag::CutShort);
        }
        // While it has not been reaped the number is its own.
        let Some(job) = self.job else {
            if self.wait.is_some() {
                self.forwarded.insert(number);
                self.tree.forward_to_orphans(signal);
            }
            return;
        };
        match signal {
            Signal::CONT => return self.continue_job(job),
            // On a terminal it leads a group only if it has made one.
            Signal::TSTP => _ = kill_process_group(job, signal).or_else(|_| kill_process(job, signal)),
            signal => _ = kill_process(job, signal),
        }
        // A stopped command would not hear it, as timeout(1) knows.
        if signals::asks_to_end(number) {
            self.continue_job(job);
        }
    }

    fn continue_job(&self, job: Pid) {
        if !self.on_terminal {
            let _ = kill_process_group(job, Signal::CONT);
        } else {
            // Its group is the caller's: only who descends from it, and is stopped.
            self.tree.continue_all();
        }
    }

    fn start(&mut self, descriptors: Vec<OwnedFd>, caller: Caller, group: Group, progress: i32) {
        self.started = true;
        let mut descriptors = descriptors.into_iter();
        let (Some(stdin), Some(argv), Some(deadline)) =
            (descriptors.next(), descriptors.next(), descriptors.next())
        else {
            return self.tell(&Report::Broken { errno: Errno::INVAL.raw_os_error() });
        };
        self.deadline = Some(deadline.into());
        self.given = self.tree.proc.pipes(rustix::process::getpid().as_raw_pid(), PipeEnd::Read);
        self.given.extend(rustix::fs::fstat(&stdin).ok().and_then(|stat| piped(&stat)));
        let argv = unpack(argv).map_err(|e| errno_of(&e));
        let progress = descriptors.next().map(|pipe| (pipe, progress));
        let files = Files { stdin, progress };
        match argv.and_then(|argv| spawn::spawn(&argv, &files, caller, self.first.as_raw(), group)) {
            Ok(pid) => {
                self.job = Some(pid);
                if self.on_terminal {
                    self.tree.look_for_stops(pid);
                }
                self.tell(&Report::Started { pid: pid.as_raw_pid() });
            }
            Err(errno) => self.tell(&Report::Failed { errno: errno.raw_os_error() }),
        }
    }

    /// Reaps; tells when the command has ended.
    fn reap(&mut self) -> Children {
        let (job, mut ended, mut cut_off) = (self.job, None, None);
        let children = self.tree.reap(|pid, status| {
            if Some(pid) == job {
                ended = Some(status);
            }
            cut_off =
                cut_off.or(status.terminating_signal().filter(|signal| self.forwarded.contains(signal)));
        });
        self.see_end(ended, children != Children::None);
        if let Some(signal) = cut_off {
            self.tell(&Report::Killed { signal });
        }
        if let Some(signal) = self.tree.take_stop() {
            self.tell(&Report::Stopped { signal });
        }
        children
    }

    /// In a storm they end faster than they are reaped, as only processes do that are made for nothing
    /// else. When it is to be stopped it gets no grace: it could not be ended in time.
    fn keep_up(&mut self, in_a_storm: bool) {
        self.in_a_storm = in_a_storm;
        if in_a_storm && matches!(self.phase, Phase::Stopping(_) | Phase::Leaving { .. }) {
            self.kill();
        }
    }

    fn see_end(&mut self, ended: Option<WaitStatus>, has_children: bool) {
        let Some(status) = ended else { return };
        let Some(job) = self.job.take() else { return };
        if status.signaled() {
            self.raise(Flag::Stopping);
        }
        if has_children {
            self.begin_wait(job, status);
        }
        self.tell(&match status.terminating_signal() {
            Some(signal) => Report::Killed { signal },
            // Neither exited nor killed cannot be: stops are not asked for.
            None => Report::Exited { code: status.exit_status().unwrap_or(i32::from(u8::MAX)) },
        });
        if self.wait.is_none() {
            self.leave();
        }
    }

    /// Begins to end what the command left behind.
    fn leave(&mut self) {
        let now = SystemClock.now();
        let soon = now + LEFTOVER_GRACE;
        match self.phase {
            Phase::Running | Phase::Waiting(_) => {
                self.phase = Phase::Leaving { stop_at: now + SETTLE, read_until: now + READ_LIMIT };
            }
            Phase::Stopping(kill_at) => self.phase = Phase::Stopping(kill_at.min(soon)),
            Phase::Leaving { .. } | Phase::Killing => {}
        }
    }

    /// Sees to what the command left behind, while somebody of it may only have to read to the end of a pipe.
    fn tidy(&mut self, stop_at: BootTime, read_until: BootTime, now: BootTime) {
        // A look can miss work, and a reader becomes work when the daemon that held its pipe has ended.
        if now < stop_at || self.awaits_work(now) {
            return;
        }
        let kill_at = stop_at + LEFTOVER_GRACE;
        if self.on_terminal {
            // ^Z stops readers too, and with the command gone nobody would tell the shell.
            self.tree.continue_all();
        }
        let left = self.tree.leftovers(&self.given);
        if left.some_start && self.told.is_empty() && now < read_until - READ_LIMIT + SETTLE_MAX {
            self.phase = Phase::Leaving { stop_at: now + READ_LOOK, read_until };
            return;
        }
        if left.readers.is_empty() && !left.some_exit {
            return self.stop(kill_at.max(now));
        }
        if !left.readers.is_empty() && !std::mem::replace(&mut self.said_reading, true) {
            self.tell_left(LeftoverAction::Read, &left.readers);
        }
        if !left.others.is_empty() {
            self.drop_unawaited();
            self.raise(Flag::CutShort);
        }
        let fresh = self.tree.tell_these(&left.others, self.first, &mut self.told);
        self.tell_left(LeftoverAction::Stop, &fresh);
        if now >= kill_at {
            let fresh = self.tree.tell_these(&left.others, Signal::KILL, &mut self.killed);
            self.tell_left(LeftoverAction::Kill, &fresh);
        }
    }

    fn tell_left(&mut self, step: LeftoverAction, ids: &[Id]) {
        if !ids.is_empty() {
            let Listing { count, who } = self.tree.listing(ids);
            self.tell(&Report::Left { step, count, who });
        }
    }

    /// The first signal to the whole tree, and SIGKILL at `kill_at`.
    fn stop(&mut self, kill_at: BootTime) {
        if self.phase == Phase::Killing {
            return;
        }
        if self.in_a_storm {
            return self.kill();
        }
        let before = match self.phase {
            Phase::Stopping(before) => before,
            _ => BootTime::MAX,
        };
        let kill_at = kill_at.min(before);
        self.phase = Phase::Stopping(kill_at);
        self.tree.hurry(!self.on_terminal);
        self.drop_unawaited();
        self.cut_short(self.first);
        let fresh = self.tree.tell(self.first, &mut self.told, kill_at.min(self.times.kill_at));
        if self.job.is_none() {
            self.tell_left(LeftoverAction::Stop, &fresh);
        }
    }

    /// Does what is due. Some when only processes are left that may not be killed.
    fn act(&mut self, now: BootTime) -> Option<i32> {
        if now >= self.phase.stop_due(self.times) {
            if now >= self.times.term_at {
                self.tell(&Report::TimeOver);
            }
            self.stop(self.times.kill_at.min(now + self.grace()));
        } else if let Phase::Leaving { stop_at, read_until } = self.phase {
            self.tidy(stop_at, read_until, now);
        } else if matches!(self.phase, Phase::Waiting(look_at) if now >= look_at) && !self.awaits_work(now) {
            self.leave();
        }
        if now < self.phase.kill_due(self.times) {
            return None;
        }
        if matches!(self.phase, Phase::Running | Phase::Waiting(_) | Phase::Leaving { .. }) {
            self.tell(&Report::TimeOver);
        }
        self.kill();
        let (job, mut ended) = (self.job, None);
        // On a terminal its group is the caller's, who is not ours.
        let group = job.filter(|_| !self.on_terminal);
        let left = self.tree.hunt(group, |pid, status| {
            if Some(pid) == job {
                ended = Some(status);
            }
        });
        self.see_end(ended, false);
        self.futile_hunts = if left.is_futile() { self.futile_hunts + 1 } else { 0 };
        if left.storm {
            self.backoff.skip();
        }
        let out_of_reach = i32::try_from(left.out_of_reach).unwrap_or(i32::MAX);
        (self.futile_hunts > FUTILE_MAX).then_some(out_of_reach)
    }

    /// The longest time between the first signal and SIGKILL, where the phase has none of its own.
    fn grace(&self) -> Duration {
        if matches!(self.phase, Phase::Leaving { .. }) { LEFTOVER_GRACE } else { Duration::MAX }
    }

    /// Sleeps until an instruction, the end of a child, or the next time.
    fn sleep(&mut self) -> Result<(), Errno> {
        let wake = match self.phase {
            Phase::Running | Phase::Stopping(_) => {
                self.phase.stop_due(self.times).min(self.phase.kill_due(self.times))
            }
            Phase::Waiting(look_at) => look_at.min(self.times.term_at).min(self.times.kill_at),
            Phase::Leaving { .. } => SystemClock.now() + READ_LOOK,
            Phase::Killing => SystemClock.now() + self.backoff.next_pause(),
        };
        set_timer(&self.timer, wake)?;
        let mut descriptors =
            vec![PollFd::new(&self.timer, PollFlags::IN), PollFd::new(&self.caught.bell, PollFlags::IN)];
        if self.open {
            descriptors.push(PollFd::new(&self.socket, PollFlags::IN));
        }
        match poll(&mut descriptors, None) {
            Ok(_) | Err(Errno::INTR) => {}
            Err(errno) => return Err(errno),
        }
        drain(&self.caught.bell);
        Ok(())
    }

    fn tell(&mut self, report: &Report) {
        // A wrapper that is gone needs no report, and a frozen one has room for these few.
        let _ = send_report(self.socket, report);
    }
}

/// The bell rings when a child ends. Other signals do nothing here: the wrapper
/// decides what they mean, and on a terminal is told of them. The handlers are gone in the command, which gets the
/// defaults; what the caller ignored stays ignored, but for SIGCHLD, without which no child's end would be seen.
fn catch_signals(on_terminal: bool) -> std::io::Result<Signals> {
    use signal_hook::consts::{
        SIGABRT, SIGALRM, SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGTSTP, SIGUSR1, SIGUSR2, SIGXFSZ,
    };
    let all = [SIGABRT, SIGALRM, SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGTSTP, SIGUSR1, SIGUSR2, SIGXFSZ];
    if on_terminal { Signals::catch_these(&all, &[]) } else { Signals::catch_these(&[], &all) }
}

fn drain(mut stream: &UnixStream) {
    use std::io::Read;
    let mut bytes = [0u8; 256];
    while matches!(stream.read(&mut bytes), Ok(n) if n > 0) {}
}

fn set_timer(timer: &OwnedFd, at: BootTime) -> Result<(), Errno> {
    let spec = Itimerspec {
        it_interval: Timespec { tv_sec: 0, tv_nsec: 0 },
        // All zero would disarm it; a time in the past fires at once.
        it_value: Timespec {
            tv_sec: i64::try_from(at.as_nanos() / 1_000_000_000).unwrap_or(i64::MAX),
            tv_nsec: (at.as_nanos() % 1_000_000_000).max(1) as _,
        },
    };
    timerfd_settime(timer, TimerfdTimerFlags::ABSTIME, &spec).map(drop)
}

fn errno_of(error: &std::io::Error) -> Errno {
    Errno::from_io_error(error).unwrap_or(Errno::IO)
}

#[cfg(test)]
mod tests;
