//! On a terminal: the process that the shell knows, in front of the wrapper.
//!
//! A shell takes a job for stopped when the process that it started is. That process may not be the one that renews the
//! lease. So on a terminal the program splits:
//!
//! 1. The *front* is what the shell started. It starts the wrapper (this program again, in the same process group),
//!    hands it the real stdin and its command line over a socketpair, and does nothing but tell it of signals.
//! 2. The command is in that process group too: it has the terminal as under env(1). ^C and ^Z reach it from the
//!    terminal, once; `fg`, `bg` and pipelines are the shell's business.
//! 3. When the command is stopped, the wrapper says so, and the front stops itself by the same signal: the shell prompts.
//!    The wrapper goes on renewing; only the guardian is in a process group of its own.
//! 4. When the wrapper has ended, the front ends as it did.
//!
//! The process list shows the wrapper with the words of the command alone. So whoever signals by a pattern (`pkill -f`)
//! reaches front and wrapper together only where the command gets the signal too, as with one to the process group.
//!
//! What can go wrong, and where it is handled:
//! * The front is killed: its end of the socket closes, and the wrapper ends the command and releases.
//! * The wrapper is killed: its guardian ends the command, and the front ends by the same signal.
//! * Nobody could continue a stopped front (no shell above it): it does not stop, and the command is continued.
//! * The shell goes away while the job is stopped: the wrapper sends HUP and CONT, as the kernel does to an orphaned group.
//! * The command makes a process group of its own: see [`foreground`].
//! * A stop is told that is over by now (`fg` came meanwhile): the front looks at the command first.

pub(super) mod foreground;

use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};
use std::time::Duration;

use nix::sys::signal::{SigSet, Signal};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fd::{AsFd, BorrowedFd};
use rustix::io::Errno;
use rustix::net::{
    AddressFamily, SendAncillaryBuffer, SendAncillaryMessage, SendFlags, SocketFlags, SocketType, sendmsg,
    socketpair,
};
use rustix::process::{Pid, WaitOptions, getpid, getppid, wait};
use rustix::termios::{OptionalActions, tcgetattr, tcsetattr};

use super::process::caller::Caller;
use super::process::proc::Proc;
use super::protocol::pack;
use crate::output::exit::{Ending, Exit, Failure};
use foreground::{Foreground, foreground_terminal, has_shell, is_in_the_background};

/// The hidden word that makes the program a wrapper behind a front: the parent's process id and the caller's settings
/// follow it, and then the command's words, for the process list.
pub(crate) const WORD: &str = "__behind";
/// What the process list calls that wrapper. Not `leasehold`: a pattern like `leasehold.*rsync` fits the front alone.
const SHOWN_AS: &str = "lease-wrapper";

/// `/dev/tty`: whatever terminal controls the process that opens it.
const DEV_TTY: u64 = 5 << 8;
/// Between a stop and the look at who is stopped.
const STOP_SETTLE: Duration = Duration::from_millis(20);

/// A message of the front: a signal came, and whether the terminal, or the job itself, sent it.
pub(super) fn signal_message(signal: i32, by_terminal: bool) -> [u8; 2] {
    [u8::try_from(signal).unwrap_or(0), u8::from(by_terminal)]
}

/// A message of the wrapper: stop by this signal if that process is stopped. With signal 0: that process is the command.
pub(super) fn stop_message(signal: i32, job: Option<Pid>) -> [u8; 5] {
    let [a, b, c, d] = job.map_or(0, Pid::as_raw_pid).to_le_bytes();
    [u8::try_from(signal).unwrap_or(0), a, b, c, d]
}

/// Whether this process is on its controlling terminal: in its foreground, or with a standard stream on it.
///
/// By `/proc`: in a pid namespace below the terminal's session there is no number for that, nor for the process group
/// (both read 0), and no job that the command could join.
pub(crate) fn is_on_terminal() -> bool {
    let me = Proc::open().ok().and_then(|proc| proc.stat(getpid().as_raw_pid()));
    let Some(me) = me.filter(|me| me.terminal != 0 && me.session > 0 && me.group > 0) else { return false };
    let is_ours = |fd: BorrowedFd<'_>| {
        let device = rustix::fs::fstat(fd).map_or(0, |stat| stat.st_rdev);
        rustix::termios::isatty(fd) && (device == me.terminal || device == DEV_TTY)
    };
    me.foreground == me.group
        || is_ours(rustix::stdio::stdin())
        || is_ours(rustix::stdio::stdout())
        || is_ours(rustix::stdio::stderr())
}

/// Runs the wrapper of the command `argv` behind this process, and tells how it ended.
///
/// # Errors
/// Internal: processes or descriptors are exhausted. Nothing was started.
pub(crate) fn run(argv: &[OsString]) -> Result<Ending, Failure> {
    let internal = |e: std::io::Error| {
        Failure::new(
            Exit::Internal,
            format_args!(
                "the wrapper could not be started ({e}): nothing was started. Processes or descriptors may be exhausted (ulimit -u, ulimit -n)"
            ),
        )
    };
    let modes = foreground_terminal().and_then(|terminal| tcgetattr(terminal).ok());
    let mut front = Front::start(argv).map_err(internal)?;
    let ending = front.serve().map_err(|errno| internal(errno.into()))?;
    front.foreground.take_back();
    // A shell restores the terminal after a job that a signal ended. This job ends with a code, and the command that
    // leasehold stopped may have left raw mode on.
    if ending.code() == Exit::Lost.code()
        && let (Some(modes), Some(terminal)) = (modes, foreground_terminal())
    {
        let _ = tcsetattr(terminal, OptionalActions::Now, &modes);
    }
    let _ = SigSet::all().thread_unblock();
    Ok(ending)
}

#[derive(Debug)]
struct Front {
    socket: std::os::unix::net::UnixStream,
    signals: SignalFd,
    wrapper: Pid,
    proc: Option<Proc>,
    foreground: Foreground,
}

impl Front {
    fn start(argv: &[OsString]) -> std::io::Result<Self> {
        let words = pack(&crate::context::command_line::WORDS[1..])?;
        let caller = Caller::look();
        let parent = getppid().map_or(0, Pid::as_raw_pid);
        let (ours, theirs) =
            socketpair(AddressFamily::UNIX, SocketType::SEQPACKET, SocketFlags::CLOEXEC, None)?;
        let mut command = Command::new("/proc/self/exe");
        command.arg0(SHOWN_AS).args([WORD, &parent.to_string(), &caller.to_word()]);
        command.args(argv).stdin(Stdio::from(theirs));
        // Before its own signals are set aside: it inherits the mask of the caller.
        let wrapper = i32::try_from(command.spawn()?.id()).ok().and_then(Pid::from_raw);
        let wrapper = wrapper.ok_or_else(|| std::io::Error::other("no process id"))?;
        // All of them wait here, so that none stops or ends this process without the wrapper.
        SigSet::all().thread_block()?;
        let signals = SignalFd::with_flags(&SigSet::all(), SfdFlags::SFD_NONBLOCK | SfdFlags::SFD_CLOEXEC)?;
        hand_over(ours.as_fd(), &[rustix::stdio::stdin(), words.as_fd()])?;
        let socket = std::os::unix::net::UnixStream::from(ours);
        socket.set_nonblocking(true)?;
        Ok(Front { socket, signals, wrapper, proc: Proc::open().ok(), foreground: Foreground::new() })
    }

    fn serve(&mut self) -> Result<Ending, Errno> {
        let mut is_open = true;
        loop {
            while let Ok(Some(info)) = self.signals.read_signal() {
                let signal = info.ssi_signo as i32;
                // SI_KERNEL and its like are positive; SI_USER and what else a process sends is not.
                let by_terminal = info.ssi_code > 0;
                if signal == Signal::SIGCONT as i32 {
                    // Before the wrapper continues the command, which may read at once.
                    self.foreground.continued();
                }
                if signal != Signal::SIGCHLD as i32 {
                    // A job may well send itself signals (`kill 0`): it does not insist by that.
                    let by_job =
                        || i32::try_from(info.ssi_pid).is_ok_and(|sender| self.is_of_the_job(sender));
                    self.tell(signal, by_terminal || by_job());
                }
                // Some of the job may be stopped now though the command is not: a child that it waits for.
                if signal == Signal::SIGTSTP as i32 && by_terminal && !self.can_be_continued() {
                    std::thread::sleep(STOP_SETTLE);
                    self.tell(Signal::SIGCONT as i32, false);
                }
            }
            if let Some(ending) = self.ended() {
                return Ok(ending);
            }
            let mut message = [0u8; 16];
            match rustix::io::read(&self.socket, &mut message) {
                Ok(0) => is_open = false,
                Ok(_) => {
                    let job = i32::from_le_bytes([message[1], message[2], message[3], message[4]]);
                    match message[0] {
                        0 => self.foreground.started(Pid::from_raw(job)),
                        signal => self.stop(i32::from(signal), Pid::from_raw(job)),
                    }
                    continue;
                }
                Err(_) => {}
            }
            let mut ready = vec![PollFd::new(&self.signals, PollFlags::IN)];
            if is_open {
                ready.push(PollFd::new(&self.socket, PollFlags::IN));
            }
            let next_look = self.foreground.look().and_then(|pause| Timespec::try_from(pause).ok());
            match poll(&mut ready, next_look.as_ref()) {
                Ok(_) | Err(Errno::INTR) => {}
                Err(errno) => return Err(errno),
            }
        }
    }

    fn tell(&self, signal: i32, by_terminal: bool) {
        // A wrapper that is gone needs no message, and a frozen one has room for these few.
        let _ = rustix::net::send(&self.socket, &signal_message(signal, by_terminal), SendFlags::NOSIGNAL);
    }

    /// Reaps, as the first process of a container has to for everybody; the wrapper's end is this one's.
    fn ended(&self) -> Option<Ending> {
        loop {
            match wait(WaitOptions::NOHANG) {
                Ok(Some((pid, status))) if pid == self.wrapper => {
                    return Some(match status.terminating_signal() {
                        Some(signal) => Ending::CommandKilled(signal),
                        None => Ending::Command(
                            status.exit_status().and_then(|code| u8::try_from(code).ok()).unwrap_or(u8::MAX),
                        ),
                    });
                }
                Ok(Some(_)) | Err(Errno::INTR) => {}
                Ok(None) => return None,
                // It has a child until the wrapper is reaped.
                Err(_) => return Some(Exit::Internal.into()),
            }
        }
    }

    /// Stops as the command has, so that the shell takes the job for stopped.
    fn stop(&self, signal: i32, job: Option<Pid>) {
        let Ok(signal) = Signal::try_from(signal) else { return };
        // What continues the job continues this process first, or the command: give both the time.
        std::thread::sleep(STOP_SETTLE);
        let stopped = |pid: Pid| {
            let stat = self.proc.as_ref().and_then(|proc| proc.stat(pid.as_raw_pid()));
            stat.is_some_and(|stat| stat.stopped)
        };
        if job.is_some_and(|job| !stopped(job)) {
            return;
        }
        if !self.can_be_continued() {
            // An orphaned group would get EIO. This one does not count as orphaned, and would be stopped again for ever.
            if matches!(signal, Signal::SIGTTIN | Signal::SIGTTOU) && job.is_some_and(is_in_the_background) {
                self.tell(Signal::SIGHUP as i32, false);
            }
            return self.tell(Signal::SIGCONT as i32, false);
        }
        // STOP needs no permission of ours; the others are blocked, and taken when they are let through.
        let _ = nix::sys::signal::raise(signal);
        let only = SigSet::from(signal);
        let _ = only.thread_unblock();
        let _ = only.thread_block();
    }

    /// Whether a process descends from the wrapper.
    fn is_of_the_job(&self, mut pid: i32) -> bool {
        let Some(proc) = &self.proc else { return false };
        while let Some(stat) = proc.stat(pid) {
            if stat.parent == self.wrapper.as_raw_pid() {
                return true;
            }
            pid = stat.parent;
        }
        false
    }

    fn can_be_continued(&self) -> bool {
        self.proc.as_ref().is_some_and(|proc| has_shell(proc, getpid()))
    }
}

/// Sends the real stdin, and the command line.
fn hand_over(socket: BorrowedFd<'_>, descriptors: &[BorrowedFd<'_>; 2]) -> std::io::Result<()> {
    let mut space = [std::mem::MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(2))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    if !control.push(SendAncillaryMessage::ScmRights(descriptors)) {
        return Err(Errno::INVAL.into());
    }
    sendmsg(socket, &[std::io::IoSlice::new(&[1])], &mut control, SendFlags::NOSIGNAL)?;
    Ok(())
}
