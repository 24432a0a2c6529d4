//! A long job in small steps, each of which is done once, whoever holds the lease by then.
//!
//! 1. The holder opens the log of its job. From then on the store takes no record of a former holder.
//! 2. Each step has a key. One whose result is in the log is skipped, and the result handed out; any other is run, and its
//!    result written under the token.
//! 3. The process ends or the lease is lost: the next holder opens the same log and goes on where it ends.
//! 4. The job is done, and its log deleted. A store deletes only all values of a name at once, so next to the user's own values
//!    the records are blanked instead.
//!
//! # What can go wrong, and where it is handled
//! * The process ends after a step has had its effect and before that is written: the next holder runs the step again.
//!   So it has to be one that may be repeated, or effect and record are written in one transaction
//!   ([`StepLog::entry`]).
//! * A former holder goes on: what it records is refused ([`StepError::Stale`]).
//! * Nobody knows whether a record was written: it is written again, under the same token. It is a
//!   [pending write](crate::engine::pending), so it continues if the lease ends or its caller is cancelled.
//! * A log is deleted half: the steps that are left carry the number of their run, and no later run knows it.
//! * A periodic job ends between its period's record and the log's deletion: it has [marked](StepLog::mark_finished) the log
//!   before, so the next period's run deletes it.

use std::collections::HashSet;
use std::fmt;
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::engine::pending::record::Writer;
use crate::kit::fence::FencedWrite;
use crate::kit::retry::Retry;
use crate::recipes::revoke::{OWN_KEYS, REQUEST};
use crate::{
    BackendError, FENCED_KEY_BYTES_MAX, FENCED_VALUE_BYTES_MAX, FencedStore, FencedValue, HolderInfo, Lease,
    LeaseClient, LeaseName, LeaseOver, OwnerId, RunError, Settings, Stale, Token,
};

/// The key of the head of a log, and what it begins with.
const HEAD: &str = "steps";
const FORMAT: &str = "leasehold steps ";
const VERSION: &str = "1";
/// What the key of each step begins with.
const STEP: &str = "step/";
/// Holds the label of the period whose job has finished, until the log is deleted.
const FINISHED: &str = "leasehold/finished";
/// Digits of the number of a run, before each result.
const RUN_BYTES: usize = 32;
/// Replaces the record of a finished job's step. No run has this number.
const BLANK: [u8; RUN_BYTES] = [b'-'; RUN_BYTES];
const OP: &str = "steps";

/// The metadata that marks a shared grant: a group of 0.1.6's readers, or one reader on ZooKeeper.
const SHARED_MARKS: [&str; 2] = [HolderInfo::READERS_KEY, "leasehold.shared"];

/// Why a step was not run, or not recorded.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum StepError {
    /// The lease has ended. The step was not started, was cancelled at an await, or finished too late to be
    /// recorded.
    #[error("{0}; the next holder continues with this step")]
    Over(#[from] LeaseOver),
    /// A newer holder has taken over the job: nothing was recorded.
    #[error(transparent)]
    Stale(#[from] Stale),
    /// The name has the log of another job, which did not finish.
    #[error(
        "{name:?} has the steps of the unfinished job {found:?}, not of {wanted:?}; nothing was changed. Finish that job, or delete its log"
    )]
    OtherJob {
        /// The lease.
        name: LeaseName,
        /// The job that the existing log belongs to.
        found: String,
        /// The requested job.
        wanted: String,
    },
    /// The lease is one of several permits, or a shared lock. Permits would each have their own log, and readers would share one.
    #[error(
        "steps need an exclusive lease, and {name:?} is held as a permit or a shared lock: nothing was run. Lock a name of the job's own"
    )]
    #[non_exhaustive]
    NotExclusive {
        /// The lease.
        name: LeaseName,
    },
    /// Two steps of one job have the same key, so the second would be mistaken for done.
    #[error(
        "the key {0:?} was used for another step of this job: it was not run. Give each step a key of its own"
    )]
    KeyTaken(String),
    /// A step key or job name is empty, too long, or contains a control character.
    #[error(
        "the key of a step, and the name of a job, have 1 to {max} bytes and no control characters, and {0:?} does not: nothing was written",
        max = StepLog::KEY_BYTES_MAX
    )]
    BadKey(String),
    /// The result of a step is too large to be recorded. The step was run, and runs again next time.
    #[error(
        "the result of the step {key:?} has {bytes} bytes, and {max} can be recorded: the step counts as not done. Keep large results elsewhere, and record where",
        max = StepLog::RESULT_BYTES_MAX
    )]
    TooLarge {
        /// The step.
        key: String,
        /// The size of its result.
        bytes: usize,
    },
    /// A record cannot be read: a newer leasehold wrote it, the result type has changed, or it is not a step
    /// record.
    #[error("the record {key:?} in the log of {name:?} cannot be read ({why}): nothing was run")]
    Unreadable {
        /// The lease.
        name: LeaseName,
        /// The key of the record.
        key: String,
        /// What is wrong with it.
        why: String,
    },
    /// The store refused, or did not respond in time. A read is retried for 30 s, and a record for five minutes; both for one
    /// TTL if that is longer.
    #[error(transparent)]
    Backend(#[from] BackendError),
}

crate::debug_as_display!(StepError);

/// The recorded steps of one job, as bytes, for a caller that has only the token. With a [`Lease`], use [`Lease::steps`].
///
/// The log is kept in the store's [`FencedStore`] under the name of the lease, in the keys `steps` and `step/…`.
#[derive(Clone)]
pub struct StepLog {
    client: LeaseClient,
    name: LeaseName,
    writer: Writer,
    /// The lease's, or the default if that is longer or the lease is unknown.
    ttl: Duration,
    outage_limit: Option<Duration>,
    /// Tells its steps from those of earlier runs.
    run: String,
}

impl StepLog {
    /// Longest key of a step, and longest name of a job, in bytes.
    pub const KEY_BYTES_MAX: usize = FENCED_KEY_BYTES_MAX - STEP.len();
    /// The maximum size of a step's result, in bytes: 64 KiB less the run number.
    pub const RESULT_BYTES_MAX: usize = FENCED_VALUE_BYTES_MAX - RUN_BYTES;

    /// Opens the log of `job` under the lease `name`, which is held with `token`, and creates it if it is
    /// missing. Former holders can no longer record steps.
    ///
    /// # Errors
    /// [`StepError::Stale`], [`StepError::OtherJob`], [`StepError::BadKey`], [`StepError::Unreadable`],
    /// [`StepError::NotExclusive`], and [`StepError::Backend`] with
    /// [`ErrorKind::Unsupported`](crate::ErrorKind::Unsupported) where the store keeps no fenced values.
    ///
    /// # Cancel safety
    /// If the future is dropped, an empty log may have been created.
    pub async fn open(
        client: &LeaseClient,
        name: &LeaseName,
        token: Token,
        job: &str,
    ) -> Result<Self, StepError> {
        StepLog::new(client, name, token, Settings::TTL).opened(job).await
    }

    fn new(client: &LeaseClient, name: &LeaseName, token: Token, ttl: Duration) -> Self {
        let writer = Writer::new(client, token, Retry::new(ttl));
        StepLog {
            client: client.clone(),
            name: name.clone(),
            writer,
            ttl,
            outage_limit: None,
            run: String::new(),
        }
    }

    async fn opened(mut self, job: &str) -> Result<Self, StepError> {
        self.refuse_unless_exclusive().await?;
        if !self.look(job).await? {
            self.run = OwnerId::random().to_hex();
            let head = format!("{FORMAT}{VERSION}\n{}\n{job}", self.run);
            self.write(FencedWrite::Put(HEAD, head.as_bytes())).await?;
        }
        let writer = Writer::new(&self.client, self.writer.token, Retry::new(self.ttl).through_denials());
        Ok(StepLog { writer, ..self })
    }

    /// Runs `write` as a record of finished work.
    async fn recording<F: Future<Output = Result<(), StepError>> + Send + 'static>(
        &self,
        write: impl FnOnce(StepLog) -> F + Send,
    ) -> Result<(), StepError> {
        let write = |writer| write(StepLog { writer, ..self.clone() });
        self.client.record(&self.name, (self.writer.token, self.ttl), write).within(self.outage_limit).await?
    }

    /// Fails as [`StepLog::open`] would, but creates no log.
    ///
    /// # Errors
    /// As [`StepLog::open`].
    ///
    /// # Cancel safety
    /// If the future is dropped, former holders may have been fenced out.
    pub async fn verify(
        client: &LeaseClient,
        name: &LeaseName,
        token: Token,
        job: &str,
    ) -> Result<(), StepError> {
        let mut log = StepLog::new(client, name, token, Settings::TTL);
        log.refuse_unless_exclusive().await?;
        log.look(job).await.map(drop)
    }

    /// As [`StepLog::verify`], but it deletes a log that is marked as finished for another period. Public for the CLI.
    ///
    /// # Errors
    /// As [`StepLog::open`].
    #[doc(hidden)]
    pub async fn verify_for_period(lease: &Lease, job: &str, period: &str) -> Result<(), StepError> {
        let mut log = StepLog::new(&lease.client, lease.name(), lease.token(), Settings::TTL);
        log.refuse_unless_exclusive().await?;
        let found = log.look(job).await;
        if matches!(found, Ok(true) | Err(StepError::OtherJob { .. }))
            && log.finished_period().await?.is_some_and(|finished| finished != period.as_bytes())
        {
            return log.clear().await;
        }
        found.map(drop)
    }

    /// Deletes a log that is marked as finished, if `was_reset` accepts its period's label.
    pub(crate) async fn delete_finished(
        lease: &Lease,
        was_reset: impl Fn(&[u8]) -> bool + Send,
    ) -> Result<(), StepError> {
        let log = StepLog::new(&lease.client, lease.name(), lease.token(), lease.ttl());
        match log.finished_period().await? {
            Some(period) if was_reset(&period) => log.clear().await,
            _ => Ok(()),
        }
    }

    /// The label of the period for which the log is marked as finished.
    async fn finished_period(&self) -> Result<Option<Vec<u8>>, StepError> {
        let Some(mark) = self.read(FINISHED).await?.filter(|mark| !mark.value.is_empty()) else {
            return Ok(None);
        };
        // An earlier release may have replaced the log and left the mark.
        Ok(self.read(HEAD).await?.filter(|head| head.token <= mark.token).map(|_| mark.value))
    }

    /// Marks the log as finished, for a job that records `period` before it deletes the log. Public for the CLI.
    ///
    /// # Errors
    /// As [`StepLog::record`].
    #[doc(hidden)]
    pub async fn mark_finished(lease: &Lease, period: &str) -> Result<(), StepError> {
        let log = StepLog::new(&lease.client, lease.name(), lease.token(), lease.ttl());
        log.put((FINISHED.to_owned(), period.into())).await
    }

    /// Deletes the log of `job`, if there is one, so that its next run begins with the first step. The caller's own fenced
    /// values stay.
    ///
    /// # Errors
    /// As [`StepLog::open`], except that the lease need not be exclusive.
    ///
    /// # Cancel safety
    /// If the future is dropped, the deletion continues in the background. A log that is deleted in part is ignored.
    pub async fn delete(
        client: &LeaseClient,
        name: &LeaseName,
        token: Token,
        job: &str,
    ) -> Result<(), StepError> {
        let job = job.to_owned();
        let delete = |mut log: StepLog| async move {
            let exists = log.look(&job).await? || log.read(FINISHED).await?.is_some();
            if exists { log.clear().await } else { Ok(()) }
        };
        StepLog::new(client, name, token, Settings::TTL).recording(delete).await
    }

    /// Writes the [entry](StepLog::entry) of a step that another process has finished. Public for the CLI.
    ///
    /// # Errors
    /// As [`StepLog::record`].
    #[doc(hidden)]
    pub async fn record_entry(
        client: &LeaseClient,
        name: &LeaseName,
        token: Token,
        entry: (String, Vec<u8>),
    ) -> Result<(), StepError> {
        check(entry.0.strip_prefix(STEP).unwrap_or_default())?;
        StepLog::new(client, name, token, Settings::TTL).put(entry).await
    }

    async fn put(&self, (key, value): (String, Vec<u8>)) -> Result<(), StepError> {
        self.recording(|log| async move { log.write(FencedWrite::Put(&key, &value)).await }).await
    }

    /// Asks the store, because a caller may have only the name and the token.
    async fn refuse_unless_exclusive(&self) -> Result<(), StepError> {
        let seen = self.retrying(|_| self.client.inspect(&self.name)).await?;
        let mut own = seen.holders.iter().filter(|holder| holder.token == self.writer.token);
        let is_shared =
            own.any(|it| it.is_shared || it.info.meta().any(|(key, _)| SHARED_MARKS.contains(&key)));
        let permit = self.retrying(|_| self.client.as_permit(&self.name)).await?;
        if is_shared || permit.is_some_and(|(index, limit)| index > 0 || limit > 1) {
            return Err(StepError::NotExclusive { name: self.name.clone() });
        }
        Ok(())
    }

    async fn clear(&self) -> Result<(), StepError> {
        let keys = self.retrying(|store| store.list(&self.name, "")).await?;
        if !keys.iter().any(|key| is_users_key(key)) {
            let request = self.read(REQUEST).await?.filter(|request| request.token == self.writer.token);
            self.write(FencedWrite::Purge).await?;
            // The holder may not have read it yet.
            return match request {
                Some(request) => self.write(FencedWrite::Put(REQUEST, &request.value)).await,
                None => Ok(()),
            };
        }
        // The head first: without it no record counts.
        self.write(FencedWrite::Put(HEAD, &[])).await?;
        if keys.iter().any(|key| key == FINISHED) {
            self.write(FencedWrite::Put(FINISHED, &[])).await?;
        }
        for key in keys.iter().filter(|key| key.starts_with(STEP)) {
            if self.read(key).await?.is_some_and(|found| found.value != BLANK) {
                self.write(FencedWrite::Put(key, &BLANK)).await?;
            }
        }
        Ok(())
    }

    /// Locks former holders out, and reads the number of the run; whether there is a log.
    async fn look(&mut self, job: &str) -> Result<bool, StepError> {
        check(job)?;
        // Before anything is read: what is read then is the last word.
        self.write(FencedWrite::Advance).await?;
        let Some(head) = self.read(HEAD).await?.filter(|head| !head.value.is_empty()) else {
            return Ok(false);
        };
        let text = String::from_utf8(head.value).map_err(|_| self.unreadable(HEAD, "it is not text"))?;
        let mut lines = text.splitn(3, '\n');
        match lines.next().and_then(|first| first.strip_prefix(FORMAT)) {
            Some(VERSION) => {}
            Some(_) => return Err(self.unreadable(HEAD, "a newer leasehold wrote it: upgrade leasehold")),
            None => return Err(self.unreadable(HEAD, "something else wrote it")),
        }
        match (lines.next(), lines.next()) {
            (Some(run), Some(found)) if run.len() == RUN_BYTES => {
                if found != job {
                    let (name, found, wanted) = (self.name.clone(), found.to_owned(), job.to_owned());
                    return Err(StepError::OtherJob { name, found, wanted });
                }
                self.run = run.to_owned();
                Ok(true)
            }
            _ => Err(self.unreadable(HEAD, "it is truncated")),
        }
    }

    /// The result of a step that is done, and the token of the holder who did it.
    ///
    /// # Errors
    /// [`StepError::BadKey`], [`StepError::Unreadable`], [`StepError::Backend`].
    ///
    /// # Cancel safety
    /// Dropping the future has no side effects.
    pub async fn result(&self, key: &str) -> Result<Option<(Vec<u8>, Token)>, StepError> {
        check(key)?;
        if mutant!(StepForgotten) {
            return Ok(None);
        }
        let Some(FencedValue { mut value, token }) = self.read(&format!("{STEP}{key}")).await? else {
            return Ok(None);
        };
        if value.len() < RUN_BYTES {
            return Err(self.unreadable(key, "it is truncated"));
        }
        let result = value.split_off(RUN_BYTES);
        // What an earlier run has left is not done in this one.
        Ok((value == self.run.as_bytes()).then_some((result, token)))
    }

    /// Records that a step is done. Once this returns, no holder runs it again.
    ///
    /// # Errors
    /// [`StepError::Stale`], [`StepError::TooLarge`], [`StepError::BadKey`], [`StepError::Backend`].
    ///
    /// # Cancel safety
    /// If the future is dropped, the record continues in the background.
    pub async fn record(&self, key: &str, result: &[u8]) -> Result<(), StepError> {
        self.put(self.entry(key, result)?).await
    }

    /// The key and value that record this step in the fenced store, for a resource in the same database.
    /// Write them in the transaction of the step's effect (`leasehold_sqlite::fenced_put`,
    /// `leasehold_postgres::Fence::put`), so that the effect and the record commit atomically.
    ///
    /// # Errors
    /// [`StepError::TooLarge`], [`StepError::BadKey`].
    pub fn entry(&self, key: &str, result: &[u8]) -> Result<(String, Vec<u8>), StepError> {
        check(key)?;
        if result.len() > Self::RESULT_BYTES_MAX {
            return Err(StepError::TooLarge { key: key.to_owned(), bytes: result.len() });
        }
        Ok((format!("{STEP}{key}"), [self.run.as_bytes(), result].concat()))
    }

    fn unreadable(&self, key: &str, why: impl fmt::Display) -> StepError {
        StepError::Unreadable { name: self.name.clone(), key: key.to_owned(), why: why.to_string() }
    }

    fn store(&self) -> Result<&dyn FencedStore, BackendError> {
        let message = "this store does not support fenced values, which steps require; nothing was run";
        self.client.backend().facets().fenced.ok_or_else(|| self.client.unsupported(OP, message))
    }

    async fn read(&self, key: &str) -> Result<Option<FencedValue>, StepError> {
        self.retrying(|store| store.get(&self.name, key)).await
    }

    async fn retrying<'a, T, F>(
        &'a self,
        call: impl Fn(&'a dyn FencedStore) -> F + Send + Sync,
    ) -> Result<T, StepError>
    where
        T: Send,
        F: Future<Output = Result<T, BackendError>> + Send,
    {
        let store = self.store()?;
        Ok(self.writer.send((OP, &self.name), || call(store)).await?)
    }

    async fn write(&self, change: FencedWrite<'_>) -> Result<(), StepError> {
        let token = if mutant!(StepWithoutToken) { Token::LAST } else { self.writer.token };
        // A retry has the same token: whether the first attempt was written makes no difference.
        let answer = self.retrying(|store| change.send(store, &self.name, token)).await?;
        Ok(answer.accepted().inspect_err(|_| crate::metrics::fencing_rejected("steps"))?)
    }
}

/// Whether the user, and not leasehold, wrote the fenced value with this key.
pub fn is_users_key(key: &str) -> bool {
    key != HEAD && !key.starts_with(STEP) && !key.starts_with(OWN_KEYS)
}

/// How many of a name's `keys` hold a step record or a value of the user.
pub(crate) async fn count_records(
    store: &dyn FencedStore,
    name: &LeaseName,
    keys: &[String],
) -> Result<usize, BackendError> {
    let mut count = keys.iter().filter(|key| !key.starts_with(OWN_KEYS)).count();
    if keys.iter().any(|key| is_users_key(key)) {
        for key in keys.iter().filter(|key| key.starts_with(STEP)) {
            count -= usize::from(store.get(name, key).await?.is_some_and(|found| found.value == BLANK));
        }
    }
    Ok(count)
}

/// Refuses a key or the name of a job.
fn check(text: &str) -> Result<(), StepError> {
    let is_legal = (1..=StepLog::KEY_BYTES_MAX).contains(&text.len()) && !text.chars().any(char::is_control);
    if is_legal { Ok(()) } else { Err(StepError::BadKey(text.chars().take(64).collect())) }
}

impl fmt::Debug for StepLog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StepLog")
            .field("name", &self.name)
            .field("token", &self.writer.token)
            .finish_non_exhaustive()
    }
}

/// The steps of a job that works under a lease. See [`Lease::steps`].
#[derive(Debug)]
pub struct Steps<'a> {
    lease: &'a Lease,
    log: StepLog,
    taken: HashSet<String>,
}

impl Lease {
    /// Opens the step log of `job`. The next holder of this name skips the steps that it records as done.
    ///
    /// ```
    /// # use leasehold_core::{Lease, LeaseClient, MemoryBackend, Settings, TryAcquire, Wait, Watchdog};
    /// # use std::time::Duration;
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let watchdog = Watchdog::start()?;
    /// # let client = LeaseClient::new(MemoryBackend::new(watchdog.context()), &watchdog);
    /// # async fn count() -> Result<u64, Box<dyn std::error::Error>> { Ok(42) }
    /// # async fn send(_: u64, _: leasehold_core::Token) -> Result<(), Box<dyn std::error::Error>> { Ok(()) }
    /// let lease = client.acquire(&"billing".parse()?, &Settings::new(), Wait::Forever).await?;
    /// let mut steps = lease.steps("2026-12").await?;
    /// let total: u64 = steps.step("count", |_| count()).await?;
    /// steps.step("send", |token| send(total, token)).await?; // the token goes with every write
    /// steps.finish().await?;
    /// lease.release().await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// As [`StepLog::open`].
    ///
    /// # Cancel safety
    /// As [`StepLog::open`].
    pub async fn steps(&self, job: &str) -> Result<Steps<'_>, StepError> {
        self.check()?;
        let log = StepLog::new(&self.client, self.name(), self.token(), self.ttl().max(Settings::TTL));
        let log = StepLog { outage_limit: self.settings.outage_limit, ..log }.opened(job).await?;
        Ok(Steps { lease: self, log, taken: HashSet::new() })
    }
}

impl Steps<'_> {
    /// Runs `work` as step `key`, or returns the recorded result if the step is already done.
    ///
    /// `work` gets the fencing token for the resource. If the lease ends, it is dropped at its current await
    /// ([`Lease::run`]). Its result is kept as JSON, of up to [`StepLog::RESULT_BYTES_MAX`] bytes. An error
    /// of `work` is returned and not recorded: the step is not done, and can be retried with the same key.
    ///
    /// # Errors
    /// The error of `work`, or a [`StepError`].
    ///
    /// # Cancel safety
    /// If the future is dropped, the step may have had its effect, and may have been recorded.
    #[allow(clippy::future_not_send)] // Send whenever `work` and its output are
    pub async fn step<T, E, W>(&mut self, key: &str, work: impl FnOnce(Token) -> W) -> Result<T, E>
    where
        T: Serialize + DeserializeOwned,
        E: From<StepError>,
        W: Future<Output = Result<T, E>>,
    {
        if let Some(done) = self.begin(key).await? {
            return Ok(done);
        }
        let output = match self.lease.run(work(self.token())).await {
            Ok(output) => output?,
            Err(RunError::Stopped(over) | RunError::Late { over, .. }) => {
                return Err(StepError::Over(over).into());
            }
        };
        if let Err(error) = self.done(key, &output).await {
            // The record may have been written: a retry then returns it.
            self.taken.remove(key);
            return Err(error.into());
        }
        Ok(output)
    }

    /// The first half of [`Steps::step`], for work that is not a future. Returns the recorded result if the
    /// step is already done.
    ///
    /// # Errors
    /// [`StepError`], in which case do not run the step.
    ///
    /// # Cancel safety
    /// Dropping the future has no side effects.
    pub async fn begin<T: DeserializeOwned>(&mut self, key: &str) -> Result<Option<T>, StepError> {
        let recorded = self.log.result(key).await?;
        // Without a record the earlier step has failed, and this is its retry.
        if !self.taken.insert(key.to_owned()) && recorded.is_some() {
            return Err(StepError::KeyTaken(key.to_owned()));
        }
        match recorded {
            Some((result, _)) => {
                serde_json::from_slice(&result).map(Some).map_err(|e| self.log.unreadable(key, e))
            }
            None => Ok(self.lease.check().map(|()| None)?),
        }
    }

    /// The second half: records that the step is done, if the lease is still valid.
    ///
    /// # Errors
    /// As [`StepLog::record`], and [`StepError::Over`].
    ///
    /// # Cancel safety
    /// If the future is dropped, the step may have been recorded.
    #[allow(clippy::future_not_send)] // Send whenever `output` may be shared
    pub async fn done<T: Serialize>(&self, key: &str, output: &T) -> Result<(), StepError> {
        self.lease.check()?;
        let result = serde_json::to_vec(output).map_err(|e| self.log.unreadable(key, e))?;
        self.log.record(key, &result).await
    }

    /// The fencing token, for the resource.
    pub fn token(&self) -> Token {
        self.lease.token()
    }

    /// The log itself, for steps whose effect and record are written in one transaction.
    pub fn log(&self) -> &StepLog {
        &self.log
    }

    /// Finishes the job and deletes its log, so that its next run starts with the first step.
    ///
    /// # Errors
    /// As [`StepLog::delete`]. The log then remains, and the job counts as unfinished.
    ///
    /// # Cancel safety
    /// As [`StepLog::delete`].
    pub async fn finish(self) -> Result<(), StepError> {
        self.log.recording(|log| async move { log.clear().await }).await
    }
}
