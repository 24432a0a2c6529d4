//! A forked child inherits SQLite's record of the locks on each open file, but not the locks. A new connection would share that
//! record, and exclude nobody (<https://www.sqlite.org/howtocorrupt.html>). SQLite drops it with the file's last connection.

use leasehold_core::fork::Opened;
use leasehold_core::{BackendError, ErrorKind};
use sqlx::sqlite::SqliteConnectOptions;

use crate::error::refused;
use crate::sys;

/// The options for one connection, which counts its file as open.
///
/// # Errors
/// [`ErrorKind::ConfigInvalid`] if the file was open when this process was forked.
pub(crate) fn tracked(
    op: &'static str,
    options: &SqliteConnectOptions,
) -> Result<SqliteConnectOptions, BackendError> {
    /// By device and inode.
    static FILES: Opened<(u64, u64)> = Opened::new();
    #[cfg(unix)]
    sys::SQLITE_MUTEXES.hold_during_forks();
    let path = options.get_filename();
    // Connecting reports a file that cannot be seen.
    let Ok(Some(seen)) = sys::see(path) else { return Ok(options.clone()) };
    if FILES.is_inherited(seen.file) {
        let message = format!(
            "{path:?} was open in the parent process at the fork, so SQLite cannot lock it in this one. Open it only after the fork, shut the parent's clients down before the fork, or choose a server store"
        );
        return Err(refused(op, ErrorKind::ConfigInvalid, message));
    }
    // A dropped connection closes later, on its own thread. SQLite frees this unused collation just after that.
    let mark = FILES.mark(seen.file);
    Ok(options.clone().collation("leasehold_open", move |a, b| {
        let _kept = &mark;
        a.cmp(b)
    }))
}
