//! Work that may hang while its process is healthy: the signs of progress that a command gives.
//!
//! A command shows its progress on a descriptor that it gets for that (`--progress-fd`), or by changing a file
//! (`--progress-file`). Every sign is told to the lease, which ends when none came for `--progress-every`; the command is
//! stopped then as at any other loss. Progress is also published in the store, for `leasehold supervise`.
//!
//! What can go wrong, and where it is handled:
//! * The machine is slow to start the command: until it runs nobody asks for progress.
//! * The file lies on a disk that hangs: the looks run on a thread of their own, and hold up nobody who stops the command.

use std::convert::Infallible;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use leasehold::{BackendContext, Lease, StepError};
use rustix::fd::{AsFd, BorrowedFd, OwnedFd};
use rustix::pipe::{PipeFlags, pipe_with};
use tokio::net::unix::pipe;
use tokio::sync::Notify;

use crate::job::args::RunArgs;

/// How often the file is looked at, at least and at most.
const LOOK_MIN: Duration = Duration::from_millis(10);
const LOOK_MAX: Duration = Duration::from_secs(1);
/// The shortest and longest time between two writes of progress to the store.
const PUBLISH_MIN: Duration = Duration::from_millis(500);
const PUBLISH_MAX: Duration = Duration::from_secs(10);

fn poll_interval(every: Duration) -> Duration {
    (every / 10).clamp(LOOK_MIN, LOOK_MAX)
}

/// How long the lease waits for a report of progress. A change of the file is reported only at the next poll, which may
/// itself be late.
pub(super) fn limit(args: &RunArgs) -> Option<Duration> {
    let every = args.progress_every?;
    Some(if args.progress_file.is_some() { every.saturating_add(poll_interval(every) * 2) } else { every })
}

/// Where a command shows that its work goes on.
#[derive(Debug)]
enum Signs {
    File(PathBuf),
    /// Both ends of a pipe, and the number that the command's end has there. Ours stays open too: an end of the file
    /// would say nothing.
    Pipe {
        reader: pipe::Receiver,
        writer: OwnedFd,
        number: i32,
    },
}

/// The progress that is asked of a command.
#[derive(Debug)]
pub(crate) struct Progress {
    signs: Option<(Signs, Duration)>,
    has_started: AtomicBool,
    unpublished: Notify,
}

/// What changes when a file is written or touched.
type Mark = (u64, i64, i64, u64);

async fn mark(path: &Path) -> Option<Mark> {
    let path = path.to_owned();
    let look = move || std::fs::metadata(path).ok();
    let found = tokio::task::spawn_blocking(look).await.ok()??;
    Some((found.ino(), found.mtime(), found.mtime_nsec(), found.size()))
}

impl Progress {
    /// Inside the runtime that listens.
    ///
    /// # Errors
    /// No descriptors are left.
    pub(crate) fn new(args: &RunArgs) -> std::io::Result<Self> {
        let signs = match (&args.progress_file, args.progress_fd) {
            (Some(path), _) => Some(Signs::File(path.clone())),
            (None, Some(number)) => {
                let (reader, writer) = pipe_with(PipeFlags::CLOEXEC)?;
                Some(Signs::Pipe { reader: pipe::Receiver::from_owned_fd(reader)?, writer, number })
            }
            (None, None) => None,
        };
        Ok(Progress {
            signs: signs.zip(args.progress_every),
            has_started: AtomicBool::new(false),
            unpublished: Notify::new(),
        })
    }

    /// What the command gets to write to, and as which of its descriptors.
    pub(super) fn descriptor(&self) -> Option<(BorrowedFd<'_>, i32)> {
        match &self.signs {
            Some((Signs::Pipe { writer, number, .. }, _)) => Some((writer.as_fd(), *number)),
            _ => None,
        }
    }

    /// From now on the command owes signs of progress.
    pub(super) fn begin(&self) {
        self.has_started.store(true, Ordering::Relaxed);
    }

    /// Tells the lease of every sign.
    pub(super) async fn tell(&self, lease: &Lease, context: &BackendContext) -> Infallible {
        let Some((signs, every)) = &self.signs else { std::future::pending::<!>().await };
        let mut before = None;
        loop {
            let look = context.sleep(poll_interval(*every));
            let goes_on = match signs {
                Signs::File(path) => {
                    look.await;
                    let now = mark(path).await;
                    let is_new = now.is_some() && now != before;
                    before = now.or(before);
                    is_new
                }
                Signs::Pipe { reader, .. } => tokio::select! {
                    written = written(reader) => written,
                    () = look => false,
                },
            };
            if goes_on || !self.has_started.load(Ordering::Relaxed) {
                lease.report_progress();
            }
            if goes_on {
                self.unpublished.notify_one();
            }
        }
    }

    /// Writes progress to the store. Separate from [`Progress::tell`], which a slow store must not delay.
    pub(super) async fn publish(&self, lease: &Lease, context: &BackendContext) -> Infallible {
        let Some((_, every)) = &self.signs else { std::future::pending::<!>().await };
        for count in 1_u64.. {
            self.unpublished.notified().await;
            match lease.publish_progress(&count.to_string()).await {
                Ok(()) => {}
                Err(StepError::Backend(e)) if e.is_retryable() => self.unpublished.notify_one(),
                // The lease is lost, or this store or login has no fenced values.
                Err(_) => break,
            }
            context.sleep((*every / 10).clamp(PUBLISH_MIN, PUBLISH_MAX)).await;
        }
        std::future::pending().await
    }
}

/// Completes when something was written since the last time. Cancel-safe.
async fn written(reader: &pipe::Receiver) -> bool {
    let mut bytes = [0u8; 4096];
    loop {
        if reader.readable().await.is_err() {
            return std::future::pending().await;
        }
        match reader.try_read(&mut bytes) {
            Ok(n) if n > 0 => return true,
            // Not while our own end is open.
            Ok(_) => return std::future::pending().await,
            Err(_) => {}
        }
    }
}
