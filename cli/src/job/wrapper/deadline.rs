//! The holder's own deadline, published for `leasehold check`, and the job's state, for `fence` and `step`.
//!
//! A store keeps a record for longer than its holder may work: during a lock delay, and after a limit has ended the
//! lease. So the wrapper writes its deadline into a memfd, and the command gets that file's path under `/proc`. The file
//! ends with the wrapper, and stays readable while the wrapper is frozen. Where it cannot be read (another user, another
//! machine), the store alone decides.

use std::fs::File;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::FileExt;

use leasehold::{BootTime, Clock, SystemClock, Token};
use rustix::fs::{MemfdFlags, memfd_create};

/// The variable that has the path.
pub(super) const VAR: &str = "LEASEHOLD_DEADLINE_FILE";

/// Eight bytes with the deadline on the boot clock, and then one for each [`Flag`].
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
}

/// The file of the run around this process. It stays readable if the wrapper dies after it was opened.
#[derive(Debug)]
pub(crate) struct EnclosingRun(Option<DeadlineFile>);

impl EnclosingRun {
    pub(crate) fn open() -> Self {
        EnclosingRun(crate::context::job_env::token_of_job().ok().and_then(open).map(DeadlineFile))
    }

    /// False if there is no run, or its file cannot be read.
    pub(crate) fn has(&self, flag: Flag) -> bool {
        self.0.as_ref().is_some_and(|file| file.has(flag))
    }
}

fn open(token: Token) -> Option<File> {
    let path = std::env::var_os(VAR)?;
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
