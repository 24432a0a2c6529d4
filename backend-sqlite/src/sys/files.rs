//! Paths, inodes and file systems, as every system describes them.

use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};

/// File systems whose locks and shared memory work among the processes of one machine.
pub(crate) const LOCAL: &[(u64, &str)] = &[
    (0xef53, "ext2/3/4"),
    (0x5846_5342, "xfs"),
    (0x9123_683e, "btrfs"),
    (0x0102_1994, "tmpfs"),
    (0x8584_58f6, "ramfs"),
    (0x794c_7630, "overlayfs"),
    (0xf2f5_2010, "f2fs"),
    (0x2fc1_2fc1, "zfs"),
    (0xca45_1a4e, "bcachefs"),
    (0x5265_4973, "reiserfs"),
    (0x3153_464a, "jfs"),
    (0x3434, "nilfs2"),
];

/// File systems that are refused by name; any other is refused by number.
pub(crate) const REFUSED: &[(u64, &str)] = &[
    (0x6969, "NFS"),
    (0x517b, "SMB"),
    (0xff53_4d42, "CIFS"),
    (0xfe53_4d42, "SMB2"),
    (0x0102_1997, "9p"),
    (0x6573_5546, "FUSE"),
    (0x00c3_6400, "Ceph"),
    (0x5346_414f, "AFS"),
    (0x6b41_4653, "AFS"),
    (0x7375_7245, "Coda"),
    (0x7461_636f, "OCFS2"),
    (0x0116_1970, "GFS2"),
    (0x0bd0_0bd0, "Lustre"),
    (0x4750_4653, "GPFS"),
    (0x4d44, "FAT"),
    (0x2011_bab0, "exFAT"),
    (0xf15f, "eCryptfs"),
];

/// A database's path and those of its companions.
#[derive(Clone, Debug)]
pub(crate) struct Place {
    pub(crate) database: PathBuf,
    pub(crate) wal: PathBuf,
    pub(crate) shm: PathBuf,
}

impl Place {
    pub(crate) fn new(database: PathBuf) -> Self {
        let (wal, shm) = (companion(&database, "-wal"), companion(&database, "-shm"));
        Place { database, wal, shm }
    }
}

/// Which file the connections have open.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Identity {
    /// Device and inode of the database.
    pub(crate) database: (u64, u64),
    /// Device and inode of its write-ahead log, where the newest commits are.
    pub(crate) wal: Option<(u64, u64)>,
    /// Device and inode of the shared memory, where the locks are and the index of the log.
    pub(crate) shm: Option<(u64, u64)>,
}

/// Device, inode and number of names of what is at a path.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Inode {
    pub(crate) file: (u64, u64),
    pub(crate) links: u64,
}

/// The file system that a database lies on.
#[derive(Clone, Debug)]
pub(crate) struct FileSystem {
    /// Its number on Linux.
    pub(crate) magic: Option<u64>,
    pub(crate) name: String,
    /// Whether locks and shared memory are known to work on it.
    pub(crate) is_local: bool,
}

impl FileSystem {
    pub(crate) fn from_magic(magic: u64) -> Self {
        let find = |table: &[(u64, &str)]| {
            table.iter().find(|(known, _)| *known == magic).map(|(_, name)| (*name).to_owned())
        };
        let local = find(LOCAL);
        let is_local = local.is_some();
        let name =
            local.or_else(|| find(REFUSED)).unwrap_or_else(|| format!("of an unknown kind ({magic:#x})"));
        FileSystem { magic: Some(magic), name, is_local }
    }
}

pub(crate) fn is_gone(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory)
}

/// The path with `suffix` at its end.
pub(crate) fn companion(path: &Path, suffix: &str) -> PathBuf {
    let mut name = OsString::from(path);
    name.push(suffix);
    name.into()
}
