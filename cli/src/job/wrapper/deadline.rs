//! The holder's own deadline, published for `leasehold check`.
//!
//! A store keeps a record for longer than its holder may work: during a lock delay, and after a limit has ended the
//! lease. So the wrapper writes its deadline into a memfd, and the command gets that file's path under `/proc`. The file
//! ends with the wrapper, and stays readable while the wrapper is frozen. Where it cannot be read (another user, another
//! machine), the store alone decides.

use std::fs::File;
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;

use leasehold::{BootTime, Clock, SystemClock, Token};
use rustix::fs::{MemfdFlags, memfd_create};

/// The variable that has the path.
pub(super) const VAR: &str = "LEASEHOLD_DEADLINE_FILE";

/// Eight bytes: the deadline on the boot clock.
#[derive(Debug)]
pub(crate) struct DeadlineFile(File);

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
}

/// Whether the run around this process holds `token`, and its deadline has passed.
pub(crate) fn has_passed(token: Token) -> bool {
    let read = || {
        let path = std::env::var_os(VAR)?;
        std::fs::read_link(&path).ok().filter(|file| file.to_string_lossy().contains(&label(token)))?;
        Some(u64::from_ne_bytes(std::fs::read(path).ok()?.try_into().ok()?))
    };
    read().is_some_and(|nanos| SystemClock.now() >= BootTime::from_nanos(nanos))
}
