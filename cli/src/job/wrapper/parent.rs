//! `--die-with-parent`: the end of the process that started leasehold.

use std::os::unix::net::UnixStream as StdStream;

use rustix::event::{PollFd, PollFlags, poll};
use rustix::process::{Pid, PidfdFlags, pidfd_open};
use tokio::net::UnixStream;

use crate::job::process::proc::Proc;

/// The parent process, if its end matters.
#[derive(Debug)]
pub(crate) enum Parent {
    /// Nobody asked.
    Ignored,
    /// A thread waits for its end, and closes the other end of this then.
    Watched(UnixStream),
    /// It had ended before it could be watched.
    Gone,
}

impl Parent {
    /// The parent of `child` as it was when the program began: `before` was read then. Made inside a runtime.
    ///
    /// # Errors
    /// It cannot be watched (an old kernel, no descriptors or threads left).
    pub(crate) fn watch(before: Option<Pid>, child: Pid) -> std::io::Result<Self> {
        let Some(parent) = before else { return Ok(Parent::Gone) };
        let handle = match pidfd_open(parent, PidfdFlags::empty()) {
            Err(rustix::io::Errno::SRCH) => return Ok(Parent::Gone),
            handle => handle?,
        };
        // The handle is the parent's if that is still the parent: it had not ended before.
        let now = Proc::open().ok().and_then(|proc| proc.stat(child.as_raw_pid())).map(|stat| stat.parent);
        if now != Some(parent.as_raw_pid()) {
            return Ok(Parent::Gone);
        }
        let (ours, theirs) = StdStream::pair()?;
        ours.set_nonblocking(true)?;
        std::thread::Builder::new().name("parent".to_owned()).spawn(move || {
            let mut ended = [PollFd::new(&handle, PollFlags::IN)];
            while poll(&mut ended, None) == Err(rustix::io::Errno::INTR) {}
            drop(theirs);
        })?;
        Ok(Parent::Watched(UnixStream::from_std(ours)?))
    }

    /// Completes when it has ended. Cancel-safe.
    pub(crate) async fn gone(&self) {
        match self {
            Parent::Ignored => std::future::pending().await,
            Parent::Gone => {}
            Parent::Watched(end) => {
                if end.readable().await.is_err() {
                    std::future::pending::<()>().await;
                }
            }
        }
    }
}
