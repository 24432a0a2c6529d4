//! What is wrong with where the database lies: file system, rights, free space.
//!
//! Journal mode and synchronisation are set by the backend itself on every connection, and nobody can change them while
//! it is open.

use std::io;

use leasehold_core::{BackendError, Diagnosis, Examine, Finding, Severity, async_trait};

use crate::backend::SqliteBackend;
use crate::error::refused;
use crate::sys;
use crate::sys::files::FileSystem;

/// Everything that can be found here.
pub const DIAGNOSES: &[&Diagnosis] = &[&IN_MEMORY, &IN_A_CONTAINER, &NETWORK, &EVERYBODYS, &DISK_IS_FULL];

const IN_MEMORY: Diagnosis = Diagnosis::new(
    "LH101",
    Severity::Warning,
    "The file is on an in-memory file system. A reboot ends all leases anyway, but here it also deletes fenced values, high-water marks and the epoch.",
    "Put the file on a disk.",
);
const IN_A_CONTAINER: Diagnosis = Diagnosis::new(
    "LH102",
    Severity::Note,
    "The file is in a container's writable layer, so other containers, including this one's replacement, do not share its leases.",
    "Put the file on a volume that all of them mount.",
);
const NETWORK: Diagnosis = Diagnosis::new(
    "LH103",
    Severity::Error,
    "The file is on a file system whose locks are not known to work, so two machines may hold one lease. allow_network_fs=1 accepts that risk.",
    "Put the file on a local disk, or choose a store with a server.",
);
const EVERYBODYS: Diagnosis = Diagnosis::new(
    "LH104",
    Severity::Warning,
    "Every user of this machine may write to the file, and end or take any lease.",
    "chmod o-w the file, its -wal and its -shm, and share it through a group.",
);
const DISK_IS_FULL: Diagnosis = Diagnosis::new(
    "LH105",
    Severity::Warning,
    "The disk is nearly full. Once it is full, acquires and renewals fail, and held leases are lost.",
    "Free some disk space.",
);

/// SQLite's log may grow to several megabytes between two checkpoints.
const FREE_MIN: u64 = 16 << 20;
const MEMORY: [u64; 2] = [0x0102_1994, 0x8584_58f6];
const OVERLAY: u64 = 0x794c_7630;

/// What the operating system tells of the file.
#[derive(Clone, Copy, Debug)]
struct FileFacts {
    /// The file system's magic number, on Linux.
    fs: Option<u64>,
    is_known_to_work: bool,
    mode: u32,
    /// Bytes that this user may still write.
    free: u64,
}

#[async_trait]
impl Examine for SqliteBackend {
    async fn examine(&self) -> Result<Vec<Finding>, BackendError> {
        let config = &self.store.config;
        let look = || -> io::Result<FileFacts> {
            let fs = FileSystem::of(config, &config.path)?;
            Ok(FileFacts {
                fs: fs.magic,
                is_known_to_work: fs.is_local,
                mode: sys::mode(&config.path)?,
                free: sys::free_bytes(&config.path)?,
            })
        };
        let seen = look().map_err(|e| {
            let message = format!("{:?} cannot be looked at: {e}", config.path);
            refused("examine", leasehold_core::ErrorKind::Unavailable, message)
        })?;
        Ok(judge(seen))
    }
}

fn judge(seen: FileFacts) -> Vec<Finding> {
    let mut found = Vec::new();
    if seen.fs.is_some_and(|fs| MEMORY.contains(&fs)) {
        found.push(IN_MEMORY.found("it is on tmpfs or ramfs"));
    }
    if seen.fs == Some(OVERLAY) {
        found.push(IN_A_CONTAINER.found("it is on overlayfs"));
    }
    if !seen.is_known_to_work {
        found.push(NETWORK.found(match seen.fs {
            Some(magic) => format!("its file system has the number {magic:#x}"),
            None => "its file system is not a known local one".to_owned(),
        }));
    }
    if seen.mode & 0o002 != 0 {
        found.push(EVERYBODYS.found(format!("its mode is {:03o}", seen.mode & 0o777)));
    }
    if seen.free < FREE_MIN {
        found.push(DISK_IS_FULL.found(format!("{} KiB are free", seen.free >> 10)));
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_trouble_has_its_id() {
        let good = FileFacts { fs: Some(0xef53), is_known_to_work: true, mode: 0o100_600, free: 1 << 30 };
        let ids = |seen| judge(seen).iter().map(|finding| finding.diagnosis.id).collect::<Vec<_>>();
        assert_eq!(ids(good), [""; 0]);
        assert_eq!(ids(FileFacts { fs: Some(0x0102_1994), ..good }), ["LH101"]);
        assert_eq!(ids(FileFacts { fs: Some(OVERLAY), ..good }), ["LH102"]);
        assert_eq!(ids(FileFacts { is_known_to_work: false, ..good }), ["LH103"]);
        assert_eq!(ids(FileFacts { mode: 0o100_666, ..good }), ["LH104"]);
        assert_eq!(ids(FileFacts { free: 1 << 20, ..good }), ["LH105"]);
    }
}
