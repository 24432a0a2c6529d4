//! On a terminal: the wrapper's hold on the [`front`](crate::job::front) that the shell knows.

use std::ffi::OsString;
use std::mem::MaybeUninit;
use std::os::unix::net::UnixStream as StdStream;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use nix::sys::signal::{SigSet, Signal};
use rustix::fd::OwnedFd;
use rustix::io::Errno;
use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, recvmsg};
use rustix::process::{Pid, getpgrp, getppid, kill_process};
use tokio::net::UnixStream;

use crate::job::front::foreground::has_shell;
use crate::job::front::{WORD, stop_message};
use crate::job::process::caller::Caller;
use crate::job::process::proc::Proc;
use crate::job::protocol::unpack;

/// How often a front is looked at that may be stopped.
const LOOK: Duration = Duration::from_millis(500);

/// What a wrapper behind a front was told by it.
#[derive(Debug)]
pub(crate) struct Behind {
    /// The process that started the front.
    pub(crate) parent: Option<Pid>,
    pub(crate) caller: Caller,
    /// The front's process, which is this one's parent.
    front: Option<Pid>,
    socket: StdStream,
}

impl Behind {
    /// Takes the socket and the real stdin, if this process is behind a front; and the words of the command line, which
    /// are the front's then.
    ///
    /// # Errors
    /// The front is gone.
    pub(crate) fn take(words: Vec<OsString>) -> std::io::Result<(Option<Self>, Vec<OsString>)> {
        if words.get(1).is_none_or(|word| word != WORD) || words.len() < 4 {
            return Ok((None, words));
        }
        // Otherwise `exe`, after the path it was started by.
        let _ = nix::sys::prctl::set_name(c"lease-wrapper");
        let front = getppid();
        let socket = rustix::io::fcntl_dupfd_cloexec(rustix::stdio::stdin(), 3)?;
        let [stdin, own_words] = receive(&socket)?;
        rustix::stdio::dup2_stdin(stdin)?;
        let socket = StdStream::from(socket);
        socket.set_nonblocking(true)?;
        let parent = words[2].to_str().and_then(|word| word.parse().ok()).and_then(Pid::from_raw);
        let caller = Caller::from_word(&words[3].to_string_lossy());
        let mut own_words = unpack(own_words)?;
        own_words.insert(0, "leasehold".into());
        Ok((Some(Behind { parent, caller, front, socket }), own_words))
    }

    /// What this process prints while the shell has the terminal is no reason to stop it. Before any thread is started.
    pub(crate) fn stay_in_the_background() {
        let _ = [Signal::SIGTTOU, Signal::SIGTTIN].into_iter().collect::<SigSet>().thread_block();
    }

    /// Inside the runtime that listens. `asking` are the signals that a stopped front is continued for.
    pub(crate) fn listen(self, asking: u64) -> std::io::Result<FrontHandle> {
        let socket = UnixStream::from_std(self.socket)?;
        let proc = Proc::open().ok();
        let mut front =
            FrontHandle { front: self.front, socket, proc, asking, had_shell: AtomicBool::default() };
        front.had_shell = front.has_shell().into();
        Ok(front)
    }
}

fn receive(socket: &OwnedFd) -> std::io::Result<[OwnedFd; 2]> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(2))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    let mut byte = [0u8; 1];
    rustix::io::retry_on_intr(|| {
        recvmsg(socket, &mut [std::io::IoSliceMut::new(&mut byte)], &mut control, RecvFlags::CMSG_CLOEXEC)
    })?;
    let mut descriptors = Vec::new();
    for part in control.drain() {
        if let RecvAncillaryMessage::ScmRights(rights) = part {
            descriptors.extend(rights);
        }
    }
    descriptors.try_into().map_err(|_| Errno::PIPE.into())
}

/// What the front says.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FrontSays {
    /// It got a signal, from the terminal (or the job itself) or from somebody else.
    Signal { signal: i32, by_terminal: bool },
    /// Nothing any more: it was killed.
    Gone,
}

/// The front, from the wrapper's side.
#[derive(Debug)]
pub(crate) struct FrontHandle {
    front: Option<Pid>,
    socket: UnixStream,
    proc: Option<Proc>,
    /// Signals that ask the command to end: bit N-1 for signal N.
    asking: u64,
    /// A shell could continue the job, when that was last asked.
    had_shell: AtomicBool,
}

impl FrontHandle {
    /// Its next word. Cancel-safe.
    ///
    /// A front that is stopped says nothing. When somebody asks it to end, it is continued, so that it can tell.
    pub(crate) async fn hear(&self) -> FrontSays {
        let mut message = [0u8; 2];
        loop {
            if self.pending() & self.asking != 0 {
                self.go_on();
            }
            self.hang_up_if_orphaned();
            let ready = tokio::select! {
                ready = self.socket.readable() => ready,
                () = tokio::time::sleep(LOOK) => continue,
            };
            if ready.is_err() {
                return std::future::pending().await;
            }
            match self.socket.try_read(&mut message) {
                Ok(2) => {
                    return FrontSays::Signal { signal: i32::from(message[0]), by_terminal: message[1] == 1 };
                }
                Ok(_) => return FrontSays::Gone,
                Err(e) if e.kind() == std::io::ErrorKind::WouldBlock => {}
                Err(_) => return FrontSays::Gone,
            }
        }
    }

    /// Makes it stop by `signal`, as `job` did, unless that runs again by then.
    pub(crate) fn stop(&self, signal: i32, job: Option<Pid>) {
        let _ = self.socket.try_write(&stop_message(signal, job));
    }

    /// Whether a shell could continue the job.
    pub(crate) fn has_shell(&self) -> bool {
        self.front.zip(self.proc.as_ref()).is_some_and(|(front, proc)| has_shell(proc, front))
    }

    /// Tells it which process the command is.
    pub(crate) fn started(&self, job: Option<Pid>) {
        // Not by `try_write`, which waits for the runtime to find the socket writable.
        let _ = rustix::net::send(&self.socket, &stop_message(0, job), rustix::net::SendFlags::NOSIGNAL);
    }

    /// Continues it if it is stopped.
    pub(crate) fn go_on(&self) {
        if let Some((front, _)) = self.stopped() {
            let _ = kill_process(front, rustix::process::Signal::CONT);
        }
    }

    fn stopped(&self) -> Option<(Pid, &Proc)> {
        // The parent of this process, or gone: then its number may be anybody's.
        let front = self.front.filter(|front| getppid() == Some(*front))?;
        let proc = self.proc.as_ref()?;
        proc.stat(front.as_raw_pid())?.stopped.then_some((front, proc))
    }

    /// A stopped job that loses its shell gets HUP and CONT (POSIX, `_exit`). The kernel sends neither here: the command's
    /// parent, the guardian, is in the session, so the group does not count as orphaned. The lease would be renewed for ever.
    fn hang_up_if_orphaned(&self) {
        if self.had_shell.load(Ordering::Relaxed)
            && self.stopped().is_some_and(|(front, proc)| !has_shell(proc, front))
        {
            self.had_shell.store(false, Ordering::Relaxed);
            for signal in [rustix::process::Signal::HUP, rustix::process::Signal::CONT] {
                let _ = rustix::process::kill_current_process_group(signal);
            }
        }
    }

    /// Whether its report of a signal may still come: it has not taken the signal, is about to report it, or the report
    /// was not read yet. Asked in the order in which a signal passes, so that none slips through.
    pub(crate) fn may_yet_report(&self, signal: i32) -> bool {
        let is_busy = || self.proc.as_ref()?.stat(self.front?.as_raw_pid()).map(|stat| stat.busy);
        ((1..=64).contains(&signal) && self.pending() >> (signal - 1) & 1 == 1)
            || is_busy() == Some(true)
            || rustix::io::ioctl_fionread(&self.socket).is_ok_and(|bytes| bytes > 0)
    }

    fn pending(&self) -> u64 {
        let (Some(front), Some(proc)) = (self.front, &self.proc) else { return 0 };
        proc.signals(front.as_raw_pid(), &["SigPnd", "ShdPnd"]).unwrap_or(0)
    }

    /// The process group of the job, as the shell knows it.
    pub(crate) fn group(&self) -> Pid {
        getpgrp()
    }
}

#[cfg(test)]
mod tests {
    use rustix::net::{AddressFamily, SocketFlags, SocketType, socketpair};

    use super::*;

    fn front(pid: Option<Pid>) -> (FrontHandle, OwnedFd) {
        let (ours, theirs) =
            socketpair(AddressFamily::UNIX, SocketType::SEQPACKET, SocketFlags::NONBLOCK, None)
                .expect("a pair");
        let socket = UnixStream::from_std(ours.into()).expect("a runtime");
        (
            FrontHandle {
                front: pid,
                socket,
                proc: Proc::open().ok(),
                asking: 0,
                had_shell: AtomicBool::new(false),
            },
            theirs,
        )
    }

    /// Otherwise a wrapper that was not scheduled for a moment takes ^C for its own, and forwards it a second time.
    #[tokio::test]
    async fn an_unread_report_is_waited_for() {
        let (front, theirs) = front(None);
        assert!(!front.may_yet_report(2));
        rustix::io::write(&theirs, &[2, 1]).expect("there is room");
        assert!(front.may_yet_report(2));
        assert_eq!(front.hear().await, FrontSays::Signal { signal: 2, by_terminal: true });
        assert!(!front.may_yet_report(2));
    }

    #[tokio::test]
    async fn a_front_that_runs_is_waited_for() {
        // This thread runs while it reads its own state.
        let thread = std::fs::read_link("/proc/thread-self").expect("a link");
        let id = thread.file_name().and_then(|id| id.to_str()?.parse().ok()).and_then(Pid::from_raw);
        assert!(front(id).0.may_yet_report(2));
    }
}
