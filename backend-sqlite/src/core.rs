//! Connections and calls: one writer, one for renewals, one for the queue, one reader; opened on one file, watched for its
//! removal, and made anew on the next one.
//!
//! * **Writer**: acquires and releases, one after another: a release is ordered after the acquire that was
//!   abandoned before it (I7).
//! * **Renewer**: renewals only, so that nothing of ours stands before them; the writer gives way to them. SQLite
//!   has one writer for the whole file, so other people's transactions still may stand there.
//! * **Queuer**: waiters' entries. Its commits are not flushed, so that waiters hardly hold the write lock. An entry is
//!   worthless after a power loss anyway.
//! * **Reader**: looks. In write-ahead mode they wait for nobody.
//!
//! A busy file is asked again every [`BUSY_SLICE`](crate::conn::connect::BUSY_SLICE) until the call's own limit, by this code rather than by
//! SQLite's busy handler alone: a call that nobody waits for ends with its slice, and a gap between two long
//! transactions of others is not slept through.
//!
//! What can go wrong, and where it is handled:
//! * The file is removed or replaced: [`Store::file`] opens the new one; [`Store::same_file`] tells renewals
//!   that the old one is gone.
//! * A connection breaks: its slot is emptied, and the next call makes it anew ([`crate::conn::line`]).
//! * The path changes between the look at it and the opening: looked at again after the opening.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use futures_util::FutureExt;
use leasehold_core::{BackendContext, BackendError, BootTime, ErrorKind, QueueEntries, Wakeups};
use parking_lot::RwLock;
use sqlx::Connection;
use sqlx::sqlite::{SqliteRow, SqliteSynchronous};
use tokio::sync::{Mutex, watch};

use crate::conn::connect::{Patience, connect, options};
use crate::conn::file::{self, Compared, MissingDirectory};
use crate::conn::index::{self, Index};
use crate::conn::line::{Checkout, Driver, Query, SerialConnection, Way};
use crate::error::{closed, is_busy, native, refused};
use crate::sys::files::{Identity, Place};
use crate::sys::{Handle, clock_id};
use crate::wait::watch::{Commits, wakeups_of};
use crate::{SqliteConfig, schema};

/// How long the database and its companions, once seen in their places, are taken to be there still: no longer than what
/// may happen between a look and the statement behind it anyway. Before a release in a burst of calls nothing is looked
/// at again, before an acquire the open file alone; a grant is answered only after a look of its own, and every other
/// call looks for itself.
const LOOK_GOOD_FOR: Duration = Duration::from_millis(1);
/// How often opening is tried while the file changes under it.
const OPENINGS_MAX: usize = 8;

/// How many statements were sent, for tests and measurements.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Counters {
    /// For calls of the backend's traits. A reader's transaction counts as one.
    pub calls: u64,
    /// For the cleanup of rows that are not held.
    pub upkeep: u64,
}

/// What all clones of a backend share.
pub(crate) struct Store {
    pub(crate) config: SqliteConfig,
    pub(crate) context: BackendContext,
    pub(crate) clock_id: Arc<str>,
    place: Place,
    current: RwLock<Arc<File>>,
    reopening: Mutex<()>,
    closed: AtomicBool,
    pub(crate) calls: AtomicU64,
    pub(crate) entries: Arc<QueueEntries>,
    pub(crate) upkeep_statements: AtomicU64,
}

/// The open file, or what is seen at its path instead.
pub(crate) type AtPath = Result<Arc<File>, &'static str>;

/// An open file.
pub(crate) struct File {
    pub(crate) identity: Identity,
    /// Until the file is closed.
    handle: RwLock<Option<Handle>>,
    /// When it and its companions were last seen in their places, in ns of the boot clock.
    seen: AtomicU64,
    pub(crate) writer: SerialConnection,
    pub(crate) renewer: SerialConnection,
    pub(crate) queuer: SerialConnection,
    pub(crate) reader: SerialConnection,
    /// Wakes the waiters of this process.
    pub(crate) wakeups: Arc<Wakeups>,
    /// Tells of other processes' commits.
    pub(crate) commits: Commits,
    /// Until the connections are closed.
    index: parking_lot::Mutex<Option<Arc<Index>>>,
}

impl Store {
    /// Opens the file of `config`, and makes or migrates its tables where that is wanted.
    pub(crate) async fn open(
        config: SqliteConfig,
        context: BackendContext,
        clock_id_override: Option<String>,
    ) -> Result<Arc<Self>, BackendError> {
        const OP: &str = "connect";
        let path = file::find(&config, OP, MissingDirectory::Make)?;
        let opened = open_on_io(OP, &config, &context, path.clone()).await?;
        Ok(Arc::new(Store {
            config,
            context,
            clock_id: clock_id_override.unwrap_or_else(clock_id).into(),
            place: Place::new(path),
            entries: Arc::default(),
            current: RwLock::new(Arc::new(opened)),
            reopening: Mutex::new(()),
            closed: AtomicBool::new(false),
            calls: AtomicU64::new(0),
            upkeep_statements: AtomicU64::new(0),
        }))
    }

    pub(crate) fn counters(&self) -> Counters {
        Counters {
            calls: self.calls.load(Ordering::Relaxed),
            upkeep: self.upkeep_statements.load(Ordering::Relaxed),
        }
    }

    pub(crate) fn now(&self) -> BootTime {
        self.context.now()
    }

    fn current(&self) -> Arc<File> {
        Arc::clone(&self.current.read())
    }

    pub(crate) fn refuse_closed(&self, op: &'static str) -> Result<(), BackendError> {
        if self.closed.load(Ordering::Acquire) { Err(closed(op)) } else { Ok(()) }
    }

    /// The open file if it is still the one at the path, with its companions, or what is seen instead.
    pub(crate) fn same_file(&self, op: &'static str) -> Result<AtPath, BackendError> {
        self.refuse_closed(op)?;
        let file = self.current();
        let now = self.now().as_nanos();
        // Until this look has found them again.
        file.seen.store(0, Ordering::Relaxed);
        match file.identity.compare(&self.place, op)? {
            Compared::Same => {
                file.seen.store(now, Ordering::Relaxed);
                Ok(Ok(file))
            }
            Compared::Changed(what) => Ok(Err(what)),
        }
    }

    /// As [`Store::same_file`], content with a look of [`LOOK_GOOD_FOR`].
    pub(crate) fn recent_file(&self, op: &'static str) -> Result<AtPath, BackendError> {
        self.refuse_closed(op)?;
        let file = self.current();
        if self.was_just_seen(&file) { Ok(Ok(file)) } else { self.same_file(op) }
    }

    fn was_just_seen(&self, file: &File) -> bool {
        let since = self.now().as_nanos().saturating_sub(file.seen.load(Ordering::Relaxed));
        since < LOOK_GOOD_FOR.as_nanos() as u64
    }

    /// Whether `file` is still the one at the path, with its companions.
    pub(crate) fn is_there(&self, op: &'static str, file: &Arc<File>) -> bool {
        matches!(self.same_file(op), Ok(Ok(same)) if Arc::ptr_eq(&same, file))
    }

    /// The file at the path: the open one, or the one that took its place, opened now.
    pub(crate) async fn file(&self, op: &'static str) -> Result<Arc<File>, BackendError> {
        match self.same_file(op)? {
            Ok(file) => Ok(file),
            Err(_) => self.next_file(op).boxed().await,
        }
    }

    /// As [`Store::file`], for an acquire: in a burst of calls it asks the open file alone how many names it has, since
    /// one that was removed, replaced or linked must not be written to.
    pub(crate) async fn file_for_a_grant(&self, op: &'static str) -> Result<Arc<File>, BackendError> {
        self.refuse_closed(op)?;
        let file = self.current();
        if self.was_just_seen(&file) && file.has_one_name() {
            return Ok(file);
        }
        self.file(op).await
    }

    /// Opens what took the place of the open file.
    async fn next_file(&self, op: &'static str) -> Result<Arc<File>, BackendError> {
        let _turn = self.reopening.lock().await;
        if let Ok(file) = self.same_file(op)? {
            return Ok(file);
        }
        // Two files must not have their logs open under one name in one process.
        let before = self.current();
        before.disconnect().await;
        // As at the start: the path may lead elsewhere now, or be of no use any more.
        let path = file::find(&self.config, op, MissingDirectory::Refuse)?;
        if path != self.place.database {
            let message =
                format!("{:?} was replaced by another file after it was opened: reconnect", self.config.path);
            return Err(refused(op, ErrorKind::ConfigInvalid, message));
        }
        file::refuse_stale_log(op, &self.place, &before.identity)?;
        index::refuse_removed(op, &self.place, &before.identity)?;
        let file = Arc::new(open_on_io(op, &self.config, &self.context, path).await?);
        *self.current.write() = Arc::clone(&file);
        Ok(file)
    }

    /// Until when a call that was made now waits for others to finish writing. Its caller waits for `bound`, the
    /// ttl, at most: "busy" must come before "no answer", which leaves the outcome unknown.
    pub(crate) fn give_up(&self, bound: Option<Duration>) -> BootTime {
        let limit = self.config.busy_timeout;
        self.now() + bound.map_or(limit, |bound| (bound / 5 * 4).min(limit))
    }

    /// Runs a statement that returns rows, within the default time limit.
    pub(crate) async fn query(
        self: &Arc<Self>,
        op: &'static str,
        line: &SerialConnection,
        make: impl Fn(BootTime) -> Query + Send + 'static,
    ) -> Result<Vec<SqliteRow>, BackendError> {
        Ok(self.persist(op, line, self.give_up(None), Want::Rows, make).await?.rows)
    }

    /// Sends a statement until the file is not busy, or until `give_up`. `make` is told the time of each try.
    pub(crate) async fn persist(
        self: &Arc<Self>,
        op: &'static str,
        line: &SerialConnection,
        give_up: BootTime,
        want: Want,
        make: impl Fn(BootTime) -> Query + Send + 'static,
    ) -> Result<Sent, BackendError> {
        let store = Arc::clone(self);
        line.run(op, Driver::Caller, async move |mut checkout: Checkout| {
            checkout.begin(op).await?;
            loop {
                let (at, calls) = (store.now(), &store.calls);
                let answer = match want {
                    Want::Rows => checkout.once(calls, make(at)).await.map(|rows| (rows, 0)),
                    Want::Changes => checkout.change(calls, make(at)).await.map(|count| (Vec::new(), count)),
                };
                match answer {
                    Ok((rows, changed)) => return Ok(Sent { rows, changed, at }),
                    Err(e) if is_busy(&e) && store.now() < give_up => {
                        store.refuse_closed(op)?;
                        checkout.refuse_abandoned(op)?;
                    }
                    Err(e) => return Err(native(op, e)),
                }
            }
        })
        .await
    }

    /// Ends the connections in order, after the calls under way; none is opened again. Idempotent.
    pub(crate) async fn close(&self) {
        self.entries.flush(&self.context).await;
        self.closed.store(true, Ordering::Release);
        // After whoever is just opening the next file: it would stay open.
        let _turn = self.reopening.lock().await;
        self.current().close().await;
    }
}

/// What is taken of a statement's answer.
#[derive(Clone, Copy)]
pub(crate) enum Want {
    Rows,
    Changes,
}

/// The answer to a statement.
pub(crate) struct Sent {
    /// Empty unless [`Want::Rows`].
    pub(crate) rows: Vec<SqliteRow>,
    /// Zero unless [`Want::Changes`].
    pub(crate) changed: u64,
    /// The time of the try that was answered, which the statement counts from.
    pub(crate) at: BootTime,
}

impl File {
    /// Whether it is there under one name.
    fn has_one_name(&self) -> bool {
        let handle = self.handle.read();
        handle.as_ref().is_some_and(Handle::has_one_name)
    }

    /// Ends the connections, after the calls that were made before. Later calls make them anew if the file is
    /// still the same.
    async fn disconnect(&self) {
        for line in [&self.writer, &self.renewer, &self.queuer, &self.reader] {
            line.disconnect().await;
        }
        self.index.lock().take();
    }

    /// As [`File::disconnect`], for good: nothing of it stays open.
    async fn close(&self) {
        for line in [&self.writer, &self.renewer, &self.queuer, &self.reader] {
            line.close().await;
        }
        self.commits.close();
        self.handle.write().take();
        self.index.lock().take();
    }
}

leasehold_backend_common::debug_one_field!(Store, path = place.database);

async fn open_on_io(
    op: &'static str,
    config: &SqliteConfig,
    context: &BackendContext,
    path: PathBuf,
) -> Result<File, BackendError> {
    let opening = open(op, config.clone(), context.clone(), path);
    context.io().spawn(opening).await.unwrap_or_else(|_| Err(closed(op)))
}

/// Opens writer and renewer, and makes sure of the tables, on the I/O runtime.
async fn open(
    op: &'static str,
    config: SqliteConfig,
    context: BackendContext,
    path: PathBuf,
) -> Result<File, BackendError> {
    let options = options(&config, &path);
    let place = Place::new(path);
    let patience = Patience { context: context.clone(), until: context.now() + config.busy_timeout };
    let unavailable = |e: std::io::Error| refused(op, ErrorKind::Unavailable, e.to_string());
    for _ in 0..OPENINGS_MAX {
        let before = Identity::of(&place).map_err(unavailable)?;
        let mut writer = connect(op, &options, &patience).await?;
        schema::ensure(op, &mut writer, config.schema, &patience).await?;
        let renewer = connect(op, &options, &patience).await?;
        let identity = Identity::of(&place).map_err(unavailable)?;
        if identity.database != before.database {
            continue;
        }
        let index = match Index::of(op, &place, &identity) {
            Ok(index) => index,
            Err(e) => {
                // Closed now, not whenever their threads come to it: what is left open is what is wrong.
                for connection in [writer, renewer] {
                    let _ = connection.close().await;
                }
                return Err(e);
            }
        };
        let renewals = watch::Sender::new(0);
        let unflushed = options.clone().synchronous(SqliteSynchronous::Normal);
        let line = |connection, options, way| {
            SerialConnection::new(connection, options, (identity, place.clone()), way, context.clone())
        };
        let Some(handle) = Handle::of(&place, &identity).map_err(unavailable)? else { continue };
        return Ok(File {
            identity,
            handle: RwLock::new(Some(handle)),
            seen: AtomicU64::new(0),
            writer: line(Some(writer), &options, Way::Given(renewals.clone())),
            queuer: line(None, &unflushed, Way::Given(renewals.clone())),
            renewer: line(Some(renewer), &options, Way::Announced(renewals)),
            reader: line(None, &options, Way::Free),
            wakeups: wakeups_of(identity.database),
            index: parking_lot::Mutex::new(Some(index)),
            commits: Commits::new(&context, &place),
        });
    }
    let message = "the database file keeps being replaced: nothing was opened";
    Err(refused(op, ErrorKind::Unavailable, message))
}
