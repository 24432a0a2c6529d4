//! A file that refuses a late writer.
//!
//! 1. The new content is written into a file beside it and brought to the disk. Nobody is locked out meanwhile.
//! 2. Under the lock of the mark `FILE.fence` the token is compared with the highest one seen, and the mark is raised.
//! 3. Still under the lock, the new file takes the place of the old one: readers see one or the other, whole.
//!
//! # What can go wrong, and where it is handled
//! * The process ends between 2 and 3: the mark is higher and the old content stands. Asking again is right.
//! * The process is frozen between 2 and 3: nobody else can write, so that its write comes before theirs. They are told
//!   after [`FencedFile::WAIT_MAX`].
//! * Power fails: content and mark were on the disk before the name was given to the new file. The mark fits into one
//!   sector.
//! * The file is reached by a symbolic link: content and mark are those of the file itself.

use std::fs::{File, OpenOptions, TryLockError};
use std::io::{self, ErrorKind, Read, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use leasehold_core::{LeaseName, Stale, Token};
use tempfile::NamedTempFile;

use crate::sys;

/// What the first line of a mark begins with, and the version that this program writes.
const FORMAT: &str = "leasehold fence ";
const VERSION: &str = "1";
/// Longer than any mark: a name has 512 bytes at most.
const MARK_BYTES_MAX: u64 = 1024;
/// Between two looks at a lock that somebody has.
const LOOK_EVERY: Duration = Duration::from_millis(5);

/// A file that is replaced as a whole, and only by who comes with a token that is not smaller than the highest one seen.
///
/// The mark stands beside it, in `FILE.fence`; it belongs to one lease name. Every writer has to come this way: a
/// program that opens the file itself is not refused. The file system has to have locks (local ones do).
///
/// ```
/// use leasehold::{FencedFile, FencedFileError, LeaseName, Token};
/// # let dir = tempfile::tempdir()?;
/// # let path = dir.path().join("report.csv");
/// let name: LeaseName = "reports/nightly".parse()?;
/// let report = FencedFile::new(&path); // report.csv
/// report.replace(&name, Token::new(8)?, &b"day,total\n"[..])?; // the token of the lease you hold
///
/// let late = report.replace(&name, Token::new(7)?, &b"older"[..]);
/// assert!(matches!(late, Err(FencedFileError::Stale(_))));
/// assert_eq!(std::fs::read(&path)?, b"day,total\n");
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FencedFile {
    path: PathBuf,
}

/// Why a file was not replaced.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum FencedFileError {
    /// Somebody with a larger token was here: nothing was written.
    #[error(transparent)]
    Stale(#[from] Stale),
    /// The file belongs to another lease, whose tokens say nothing about this one's.
    #[error(
        "{path} is guarded by the lease {guard:?}, and the token is one of {presented:?}: nothing was written"
    )]
    OtherName {
        /// The file.
        path: PathBuf,
        /// The lease that its mark names.
        guard: LeaseName,
        /// The lease whose token was presented.
        presented: LeaseName,
    },
    /// The mark has a format that this program does not know.
    #[error("the mark {0} was written by a newer leasehold: nothing was written. Update this program")]
    NewerFormat(PathBuf),
    /// The mark is none.
    #[error("{0} is no mark of leasehold: nothing was written. Move it away if it does not belong there")]
    Corrupt(PathBuf),
    /// Somebody else was writing all the time.
    #[error(
        "another process has held the lock of {0} for {limit:?}; nothing was written. If that process is frozen, resume or kill it",
        limit = FencedFile::WAIT_MAX
    )]
    Busy(PathBuf),
    /// This user may not give the new file the old one's owner or group, which decide who can read it.
    #[error(
        "{0} has an owner or a group that this user cannot keep, so a reader would lose access: nothing was written. Write it as root or as an owner who is in its group, or let everybody read it"
    )]
    OtherOwner(PathBuf),
    /// The path is a directory, a FIFO, a device, a socket or a dangling symbolic link.
    #[error("{0} is not a regular file or a link to one: nothing was written")]
    NotAFile(PathBuf),
    /// The operating system refused something. The file has its old content, or the new one, whole.
    #[error("{path} could not be replaced: {source}")]
    Io {
        /// The file.
        path: PathBuf,
        /// What it said.
        source: io::Error,
    },
}

leasehold_core::debug_as_display!(FencedFileError);

impl FencedFile {
    /// How long a writer waits for another one that has the lock: that one has only to compare and to rename.
    pub const WAIT_MAX: Duration = Duration::from_secs(10);

    /// The file at `path`; it need not exist yet.
    pub fn new(path: impl Into<PathBuf>) -> Self {
        FencedFile { path: path.into() }
    }

    /// Replaces the file by `content` if no larger token than `token` was seen.
    ///
    /// Blocks: for as long as `content` is read, the disk takes, and [`FencedFile::WAIT_MAX`] at most. The file keeps its
    /// mode, owner and group, and on Linux its ACL. If this user may not keep the owner or the group, the file is replaced
    /// only if that changes nobody's right to read it.
    ///
    /// # Errors
    /// [`FencedFileError`].
    pub fn replace(
        &self,
        name: &LeaseName,
        token: Token,
        mut content: impl Read,
    ) -> Result<(), FencedFileError> {
        let mut new = self.begin()?;
        io::copy(&mut content, new.fresh.as_file_mut()).map_err(|e| self.failed(e))?;
        new.commit(name, token)
    }

    /// Begins a replacement whose content the caller writes. The file changes only at [`Replacement::commit`].
    ///
    /// # Errors
    /// [`FencedFileError::NotAFile`], [`FencedFileError::OtherOwner`] and [`FencedFileError::Io`].
    pub fn begin(&self) -> Result<Replacement, FencedFileError> {
        let failed = |e| self.failed(e);
        let path = match self.path.canonicalize() {
            Err(e) if e.kind() == ErrorKind::NotFound => self.path.clone(),
            path => path.map_err(failed)?,
        };
        if path.symlink_metadata().is_ok_and(|old| !old.is_file()) {
            return Err(FencedFileError::NotAFile(self.path.clone()));
        }
        let fresh = sys::temporary_file(".leasehold-", folder_of(&path)).map_err(failed)?;
        match path.metadata() {
            Ok(old) if sys::copy_access(&path, &old, fresh.as_file()).map_err(failed)? => {}
            Ok(_) => return Err(FencedFileError::OtherOwner(self.path.clone())),
            Err(e) if e.kind() == ErrorKind::NotFound => {}
            Err(e) => return Err(failed(e)),
        }
        Ok(Replacement { file: self.clone(), path, fresh })
    }

    fn failed(&self, source: io::Error) -> FencedFileError {
        FencedFileError::Io { path: self.path.clone(), source }
    }
}

fn folder_of(path: &Path) -> &Path {
    path.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

/// The new content of a [`FencedFile`], in a temporary file beside it. Dropping it leaves the old content.
///
/// Writes are not buffered, and [`Write::flush`] brings them to the disk.
#[derive(Debug)]
#[must_use = "the file is replaced only by `commit`"]
pub struct Replacement {
    file: FencedFile,
    /// Without symbolic links.
    path: PathBuf,
    fresh: NamedTempFile,
}

impl Replacement {
    /// Replaces the file if no larger token than `token` was seen.
    ///
    /// # Errors
    /// [`FencedFileError`].
    pub fn commit(self, name: &LeaseName, token: Token) -> Result<(), FencedFileError> {
        let Replacement { file, path, fresh } = self;
        let failed = |e| file.failed(e);
        fresh.as_file().sync_all().map_err(failed)?;
        let mut mark = path.clone().into_os_string();
        mark.push(".fence");
        let mark = Mark::locked(mark.into(), fresh.as_file(), failed)?;
        mark.accept(&path, name, token, failed)?;
        let renamed = fresh.persist(&path).map_err(|e| failed(e.error))?;
        sys::sync_rename(folder_of(&path), &renamed).map_err(failed)
    }
}

impl Write for Replacement {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.fresh.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.fresh.as_file().sync_all()
    }
}

/// The mark, locked until it is dropped.
struct Mark {
    path: PathBuf,
    file: File,
}

impl Mark {
    /// A new mark gets the owner and group of `guarded`, so that a write by root does not lock the owner out.
    fn open(path: &Path, guarded: &File) -> io::Result<File> {
        match File::create_new(path) {
            Ok(file) => sys::copy_owner(&guarded.metadata()?, &file).map(|_| file),
            Err(e) if e.kind() == ErrorKind::AlreadyExists => {
                OpenOptions::new().read(true).write(true).create(true).truncate(false).open(path)
            }
            Err(e) => Err(e),
        }
    }

    fn locked(
        path: PathBuf,
        guarded: &File,
        failed: impl Fn(io::Error) -> FencedFileError,
    ) -> Result<Self, FencedFileError> {
        let named =
            |e: io::Error| io::Error::new(e.kind(), format!("cannot open its mark {}: {e}", path.display()));
        let file = Self::open(&path, guarded).map_err(|e| failed(named(e)))?;
        let started = Instant::now();
        loop {
            match file.try_lock() {
                Ok(()) => return Ok(Mark { path, file }),
                Err(TryLockError::WouldBlock) if started.elapsed() < FencedFile::WAIT_MAX => {
                    std::thread::sleep(LOOK_EVERY);
                }
                Err(TryLockError::WouldBlock) => return Err(FencedFileError::Busy(path)),
                Err(TryLockError::Error(e)) => return Err(failed(e)),
            }
        }
    }

    /// Compares and raises.
    fn accept(
        &self,
        guarded: &Path,
        name: &LeaseName,
        token: Token,
        failed: impl Fn(io::Error) -> FencedFileError,
    ) -> Result<(), FencedFileError> {
        let mut text = Vec::new();
        (&self.file).take(MARK_BYTES_MAX).read_to_end(&mut text).map_err(&failed)?;
        if !text.is_empty() {
            let (highest, guard) = self.parse(&text)?;
            if guard != *name {
                let (path, presented) = (guarded.to_owned(), name.clone());
                return Err(FencedFileError::OtherName { path, guard, presented });
            }
            if highest > token {
                leasehold_core::metrics::fencing_rejected("file");
                return Err(Stale { presented: token, highest }.into());
            }
            if highest == token {
                return Ok(());
            }
        }
        // Always of one length: it is written over in place.
        let text = format!("{FORMAT}{VERSION}\n{:020}\n{name}\n", token.get());
        sys::write_at_start(&self.file, text.as_bytes()).and_then(|()| self.file.sync_all()).map_err(failed)
    }

    fn parse(&self, text: &[u8]) -> Result<(Token, LeaseName), FencedFileError> {
        let corrupt = || FencedFileError::Corrupt(self.path.clone());
        let text = std::str::from_utf8(text).map_err(|_| corrupt())?;
        let mut lines = text.lines();
        match lines.next().and_then(|first| first.strip_prefix(FORMAT)) {
            Some(VERSION) => {}
            Some(other) if other.parse::<u32>().is_ok() => {
                return Err(FencedFileError::NewerFormat(self.path.clone()));
            }
            _ => return Err(corrupt()),
        }
        let token = lines.next().and_then(|line| line.parse().ok());
        let name = lines.next().and_then(|line| line.parse().ok());
        token.zip(name).ok_or_else(corrupt)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn name(text: &str) -> LeaseName {
        text.parse().expect("a legal name")
    }

    fn token(n: u64) -> Token {
        Token::new(n).expect("a legal token")
    }

    #[test]
    #[cfg(unix)]
    fn the_mark_belongs_to_the_file_the_name_and_the_epoch() {
        use std::fs::Permissions;
        use std::os::unix::fs::PermissionsExt;

        let dir = tempfile::tempdir().expect("a directory");
        let (path, link) = (dir.path().join("report"), dir.path().join("latest"));
        let report = FencedFile::new(&path);
        report.replace(&name("n"), token(8), &b"eight"[..]).expect("the first");
        fs::set_permissions(&path, Permissions::from_mode(0o640)).expect("own file");
        std::os::unix::fs::symlink(&path, &link).expect("a link");
        let late = FencedFile::new(&link).replace(&name("n"), token(7), &b"seven"[..]);
        assert!(
            matches!(late, Err(FencedFileError::Stale(s)) if (s.presented, s.highest) == (token(7), token(8)))
        );
        let other = report.replace(&name("m"), token(9), &b"nine"[..]);
        assert!(matches!(other, Err(FencedFileError::OtherName { .. })), "{other:?}");
        assert_eq!(fs::read(&path).expect("there"), b"eight");

        // A later epoch is a larger token, whatever the clock behind it says.
        let raised = Token::from_parts(1, 1).expect("a legal token");
        FencedFile::new(&link).replace(&name("n"), raised, &b"raised"[..]).expect("later");
        let late = report.replace(&name("n"), token(1 << 51), &b"late"[..]);
        assert!(matches!(late, Err(FencedFileError::Stale(_))), "{late:?}");
        assert_eq!(fs::read(&path).expect("there"), b"raised");
        assert!(link.is_symlink());
        assert_eq!(path.metadata().expect("there").permissions().mode() & 0o777, 0o640);
        // Nothing is left of those who were refused.
        assert_eq!(fs::read_dir(dir.path()).expect("there").count(), 3, "file, mark and link");
    }

    /// Each compares for itself: a token that is late for one of them may be the first that the other sees.
    #[test]
    fn two_files_of_one_lease_have_a_mark_each() {
        let dir = tempfile::tempdir().expect("a directory");
        let [report, ledger] = ["report", "ledger"].map(|file| FencedFile::new(dir.path().join(file)));
        report.replace(&name("n"), token(8), &b"eight"[..]).expect("the first");
        ledger.replace(&name("n"), token(7), &b"seven"[..]).expect("the first here");
        ledger.replace(&name("n"), token(8), &b"eight"[..]).expect("later");
        for file in [&report, &ledger] {
            let late = file.replace(&name("n"), token(7), &b"late"[..]);
            assert!(matches!(late, Err(FencedFileError::Stale(_))), "{late:?}");
            assert_eq!(fs::read(&file.path).expect("there"), b"eight");
        }
    }

    #[test]
    fn a_mark_that_is_not_understood_lets_nobody_write() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("report");
        let report = FencedFile::new(&path);
        report.replace(&name("n"), token(8), &b"eight"[..]).expect("the first");
        let mark = dir.path().join("report.fence");
        for (text, is_newer) in [
            ("leasehold fence 2\nwhatever", true),
            ("leasehold fence 1\n00000000000000000000\nn\n", false),
            ("leasehold fence 1\n", false),
            ("a file of somebody else's", false),
        ] {
            fs::write(&mark, text).expect("own file");
            let refused = report.replace(&name("n"), token(9), &b"nine"[..]);
            match refused {
                Err(FencedFileError::NewerFormat(_)) => assert!(is_newer, "{text}"),
                Err(FencedFileError::Corrupt(_)) => assert!(!is_newer, "{text}"),
                other => panic!("{text}: {other:?}"),
            }
            assert_eq!(fs::read_to_string(&mark).expect("there"), text, "left as it was");
        }
        assert_eq!(fs::read(&path).expect("there"), b"eight");
    }
}
