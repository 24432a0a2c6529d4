//! The holder's own deadline, published for `leasehold check`, and the job's state, for `fence` and `step`.
//!
//! A store keeps a record for longer than its holder may work: during a lock delay, and after a limit has ended the
//! lease. So the wrapper writes its deadline into a memfd, and the command gets that file's path under `/proc`. The file
//! ends with the wrapper, and stays readable while the wrapper is frozen. Where it cannot be read (another user, another
//! machine), the store alone decides.

use std::fs::File;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

use leasehold::backend::{Clock, SystemClock};
use leasehold::{BootTime, Token};
use rustix::fs::{MemfdFlags, memfd_create};

use crate::context::job_env::token_of_job;

/// The variable that has the path.
pub(super) const VAR: &str = "LEASEHOLD_DEADLINE_FILE";
/// In a nested run: `TOKEN:PATH` of each run around it, separated by spaces.
pub(super) const OUTER_VAR: &str = "LEASEHOLD_OUTER_DEADLINE_FILES";

/// The offset of the count of signals.
const SIGNALS_AT: u64 = 16;

/// Eight bytes with the deadline on the boot clock, one for each [`Flag`], and a count of signals.
#[derive(Debug)]
pub(crate) struct DeadlineFile(File);

/// A fact about the job, by its offset. Each has a byte of its own, because wrapper and guardian both write.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Flag {
    /// `--stop-children` was given.
    StopsChildren = 8,
    /// The command was told to stop. It may still finish what it has begun.
    Stopping = 9,
    /// leasehold stops the job's processes itself. Raised before the first of them gets a signal.
    CutShort = 10,
}

impl From<OwnedFd> for DeadlineFile {
    fn from(file: OwnedFd) -> Self {
        DeadlineFile(file.into())
    }
}

impl AsFd for DeadlineFile {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

/// Names the grant and the clock: in another namespace the path leads elsewhere, or the time means something else.
fn label(token: Token) -> String {
    let clock = std::fs::read_link("/proc/self/ns/time").unwrap_or_default();
    format!("leasehold {token} {}.", clock.display())
}

impl DeadlineFile {
    pub(super) fn new(token: Token) -> std::io::Result<Self> {
        Ok(DeadlineFile(memfd_create(label(token), MemfdFlags::CLOEXEC)?.into()))
    }

    pub(super) fn path(&self) -> String {
        format!("/proc/{}/fd/{}", std::process::id(), self.0.as_raw_fd())
    }

    /// None: the lease is over.
    pub(super) fn publish(&self, deadline: Option<BootTime>) {
        // Only the first write can fail, and an empty file says nothing.
        let _ = self.0.write_all_at(&deadline.unwrap_or(BootTime::ZERO).as_nanos().to_ne_bytes(), 0);
    }

    pub(crate) fn raise(&self, flag: Flag) {
        let _ = self.0.write_all_at(&[1], flag as u64);
    }

    pub(crate) fn has(&self, flag: Flag) -> bool {
        read(&self.0, flag as u64) == Some([1])
    }

    /// Counts a signal that asks the command to end. Unlike a flag, it does not concern the processes that start later.
    pub(super) fn count_signal(&self) {
        let _ = self.0.write_all_at(&(self.signals() + 1).to_ne_bytes(), SIGNALS_AT);
    }

    fn signals(&self) -> u64 {
        read(&self.0, SIGNALS_AT).map_or(0, u64::from_ne_bytes)
    }
}

/// The files of the runs around this process. Each stays readable if its wrapper dies after it was opened.
#[derive(Debug)]
pub(crate) struct EnclosingRuns {
    innermost: Option<DeadlineFile>,
    outer: Vec<DeadlineFile>,
}

impl EnclosingRuns {
    pub(crate) fn open() -> Self {
        let open_outer = |entry: &str| {
            let (token, path) = entry.split_once(':')?;
            open_at(path.into(), token.parse().ok()?).map(DeadlineFile)
        };
        EnclosingRuns {
            innermost: token_of_job().ok().and_then(open).map(DeadlineFile),
            outer: std::env::var(OUTER_VAR).unwrap_or_default().split(' ').filter_map(open_outer).collect(),
        }
    }

    /// Whether any of the runs has raised `flag`. A file that cannot be read has none.
    pub(crate) fn has(&self, flag: Flag) -> bool {
        self.files().any(|file| file.has(flag))
    }

    pub(crate) fn innermost_has(&self, flag: Flag) -> bool {
        self.innermost.as_ref().is_some_and(|file| file.has(flag))
    }

    /// Grows with each signal that asks one of the commands to end.
    pub(crate) fn signals(&self) -> u64 {
        self.files().map(DeadlineFile::signals).sum()
    }

    fn files(&self) -> impl Iterator<Item = &DeadlineFile> {
        self.innermost.iter().chain(&self.outer)
    }
}

/// The value of [`OUTER_VAR`] for this run's command.
pub(super) fn outer_files() -> Option<String> {
    let outer = std::env::var(OUTER_VAR).unwrap_or_default();
    let innermost = format!("{}:{}", token_of_job().ok()?, std::env::var(VAR).ok()?);
    Some(format!("{outer} {innermost}").trim_start().to_owned())
}

fn open(token: Token) -> Option<File> {
    open_at(std::env::var_os(VAR)?.into(), token)
}

fn open_at(path: PathBuf, token: Token) -> Option<File> {
    std::fs::read_link(&path).ok().filter(|file| file.to_string_lossy().contains(&label(token)))?;
    File::open(path).ok()
}

fn read<const N: usize>(file: &File, offset: u64) -> Option<[u8; N]> {
    let mut bytes = [0; N];
    file.read_exact_at(&mut bytes, offset).ok().map(|()| bytes)
}

/// Whether the run around this process holds `token`, and its deadline has passed.
pub(crate) fn has_passed(token: Token) -> bool {
    let nanos = open(token).and_then(|file| read(&file, 0)).map(u64::from_ne_bytes);
    nanos.is_some_and(|nanos| SystemClock.now() >= BootTime::from_nanos(nanos))
}
