//! The wrapper's hold on its guardian: the process, the socket, and the tree that it would inherit.

use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};
use std::time::Duration;

use leasehold::Token;
use rustix::net::{AddressFamily, SocketFlags, SocketType, socketpair};
use rustix::process::{
    Pid, Signal, WaitOptions, WaitStatus, getpriority_process, kill_process, set_child_subreaper,
    setpriority_process, waitpid,
};
use tokio::io::Interest;
use tokio::net::UnixStream;

use super::deadline::{self, DeadlineFile, Flag};
use crate::job::args::{RunArgs, signal_name};
use crate::job::guardian::{Awaited, IN_JSON, ON_TERMINAL, WORD};
use crate::job::process::kin::{Claim, Kin};
use crate::job::process::leftovers::Listing;
use crate::job::process::tree::{Children, Tree};
use crate::job::protocol::{Instruction, Received, Report, receive_report, send_instruction};

/// How long the wrapper goes on killing before it says that it cannot.
const KILL_LIMIT: Duration = Duration::from_secs(5);
/// What only the command of this lease has in its environment.
const MARK: [&str; 2] = ["LEASEHOLD_TOKEN", "LEASEHOLD_OWNER"];

/// A started guardian whose command has not been started.
#[derive(Debug)]
pub(crate) struct GuardianHandle {
    pid: Pid,
    /// Its end, once it was reaped: then the number may be anybody's.
    ended: Option<WaitStatus>,
    /// The command, and its end where it fell to this process.
    job: Option<Pid>,
    job_ended: Option<WaitStatus>,
    pub(crate) socket: UnixStream,
    /// What the command can read of its lease's deadline.
    pub(super) deadline: DeadlineFile,
    tree: Tree,
}

/// What a takeover left.
#[derive(Clone, Debug, Default)]
pub(crate) struct TakenOver {
    /// Processes of the command that got SIGKILL.
    pub(crate) killed: Listing,
    /// Processes of the command that live on.
    pub(crate) left: usize,
    /// Processes of which nobody can tell whether they are the command's: they were left alone.
    pub(crate) unknown: usize,
    /// How the command ended, where that was seen.
    pub(crate) job: Option<WaitStatus>,
}

impl GuardianHandle {
    /// Executes this program again as a guardian. The command inherits `environment`.
    pub(crate) fn spawn(
        token: Token,
        environment: &[(&str, Option<String>)],
        on_terminal: bool,
        args: &RunArgs,
    ) -> std::io::Result<Self> {
        let (ours, theirs) =
            socketpair(AddressFamily::UNIX, SocketType::SEQPACKET, SocketFlags::CLOEXEC, None)?;
        set_child_subreaper(Some(rustix::process::getpid()))?;
        // Not by its path: the file may have been replaced since.
        let mut command = Command::new("/proc/self/exe");
        command.arg0("leasehold").arg(WORD).stdin(Stdio::from(theirs));
        command.args(on_terminal.then_some(ON_TERMINAL)).args(args.json.then_some(IN_JSON));
        command.arg(Awaited::of(args).word());
        let deadline = DeadlineFile::new(token)?;
        command.env(deadline::VAR, deadline.path());
        let mut mark = Vec::new();
        for (name, value) in environment {
            match value {
                Some(value) => command.env(name, value),
                None => command.env_remove(name),
            };
            if let (true, Some(value)) = (MARK.contains(name), value) {
                mark.push(format!("{name}={value}"));
            }
        }
        let mut kin = Kin { mark, ..Kin::default() };
        let mut tree =
            Tree::below_self(Claim::Everybody).map_err(|e| std::io::Error::other(e.to_string()))?;
        let process = command.spawn()?;
        let pid = i32::try_from(process.id()).ok().and_then(Pid::from_raw);
        let pid = pid.ok_or_else(|| std::io::Error::other("no process id"))?;
        // Nobody is in its session but its descendants.
        kin.session = (!on_terminal).then_some(pid.as_raw_pid());
        tree.claim(Claim::Proven(kin));
        tree.remember(pid);
        let socket = std::os::unix::net::UnixStream::from(ours);
        socket.set_nonblocking(true)?;
        let socket = UnixStream::from_std(socket)?;
        Ok(GuardianHandle { pid, ended: None, job: None, job_ended: None, socket, deadline, tree })
    }

    /// Gives an instruction; false when it was not taken.
    pub(crate) fn instruct(&self, instruction: Instruction) -> bool {
        send_instruction(&self.socket, instruction, &[]).is_ok()
    }

    /// The guardian's next word; none when its end is closed.
    pub(crate) async fn hear(&self) -> Option<Report> {
        loop {
            self.socket.readable().await.ok()?;
            let received = self.socket.try_io(Interest::READABLE, || match receive_report(&self.socket) {
                Received::Message(report, _) => Ok(Some(report)),
                Received::Closed => Ok(None),
                Received::Nothing => Err(std::io::ErrorKind::WouldBlock.into()),
            });
            if let Ok(report) = received {
                return report;
            }
        }
    }

    /// The command was started as this process.
    pub(crate) fn started(&mut self, job: Option<Pid>) {
        self.job = job;
    }

    /// The command, once it was started.
    pub(crate) fn job(&self) -> Option<Pid> {
        self.job
    }

    /// The signals that would not end the command now: it ignores, catches or blocks them, or has not taken them yet. All of
    /// them when it does not run.
    pub(crate) fn survived_signals(&self) -> u64 {
        let Some(job) = self.job.map(Pid::as_raw_pid) else { return u64::MAX };
        let proc = &self.tree.proc;
        if proc.stat(job).is_none_or(|stat| !stat.alive || stat.exiting) {
            return u64::MAX;
        }
        proc.signals(job, &["SigPnd", "ShdPnd", "SigBlk", "SigIgn", "SigCgt"]).unwrap_or(u64::MAX)
    }

    /// Reaps whoever fell to this process, and remembers who is below the guardian and who beside it. Whether the
    /// command has ended and the guardian has not reaped it.
    pub(crate) fn look(&mut self) -> bool {
        self.reap();
        if self.ended.is_some() {
            return false;
        }
        self.tree.remember(self.pid);
        // A guardian that hangs since it has started the command has not told which process that is: its first one.
        let job = self.job.or_else(|| self.tree.first_child_of(self.pid));
        let has_ended = job.is_some_and(|job| self.tree.has_ended(job, self.pid));
        if has_ended {
            self.job = job;
        }
        has_ended
    }

    /// Reaps every child that has ended, and keeps what is of use: a subreaper, or the first process of a container,
    /// inherits everybody's.
    pub(crate) fn reap(&mut self) {
        while self.reap_some() == Children::Unreaped {}
    }

    fn reap_some(&mut self) -> Children {
        let (guardian, job) = (self.pid, self.job);
        let (ended, job_ended) = (&mut self.ended, &mut self.job_ended);
        self.tree.reap(|pid, status| {
            if pid == guardian && ended.is_none() {
                *ended = Some(status);
            } else if Some(pid) == job {
                *job_ended = Some(status);
            }
        })
    }

    /// Kills the guardian, inherits its tree, and kills that.
    pub(crate) fn take_over(&mut self) -> TakenOver {
        let before = getpriority_process(None);
        self.tree.hurry(false);
        self.deadline.raise(Flag::CutShort);
        self.reap();
        if self.ended.is_none() {
            self.tree.inherit_from(self.pid);
        }
        self.dismiss();
        let pinned = self.tree.pin_down();
        let killed = self.tree.listing(&pinned);
        let (job, job_ended) = (self.job, &mut self.job_ended);
        let left = self.tree.kill_until_gone(KILL_LIMIT, |pid, status| {
            if Some(pid) == job {
                *job_ended = Some(status);
            }
        });
        let unknown = self.tree.unknown();
        if let Ok(before) = before {
            let _ = setpriority_process(None, before);
        }
        TakenOver { killed, left, unknown, job: self.job_ended }
    }

    /// Ends a guardian that has nothing left to do; should it be frozen now, it is not waited for.
    pub(crate) fn dismiss(&mut self) {
        if self.ended.is_none() {
            // Not reaped yet, so the pid is its own.
            let _ = kill_process(self.pid, Signal::KILL);
            self.ended =
                waitpid(Some(self.pid), WaitOptions::empty()).ok().flatten().map(|(_, status)| status);
        }
    }

    /// How a guardian ended whose end of the socket is closed.
    pub(crate) fn how_it_ended(&mut self) -> String {
        // It closes on its way out: a moment later there is a status. One that lives on without its socket is broken.
        for _ in 0..100 {
            self.reap();
            if self.ended.is_some() {
                break;
            }
            std::thread::sleep(Duration::from_millis(1));
        }
        match self.ended {
            Some(status) => match (status.terminating_signal(), status.exit_status()) {
                (Some(signal), _) => format!("was killed ({})", signal_name(signal)),
                (None, code) => format!("exited unexpectedly (code {})", code.unwrap_or(-1)),
            },
            None => "closed its end of the connection".to_owned(),
        }
    }
}
