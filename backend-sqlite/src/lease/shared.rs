//! The calls of readers. Unless [one statement](super::group) will do, each is a transaction, which reads the rows, lets
//! [`ReaderList`] decide, and writes them.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use leasehold_core::{
    AcquireRequest, Attempt, BackendError, BootTime, Claim, ForceRelease, Grant, HolderInfo, LeaseName,
    OwnerId, ReaderList, Record, ReleaseRequest, Released, RenewAnswer, Renewal, Token, Write,
};
use serde_json::{Value, json};
use sqlx::sqlite::SqliteRow;

use crate::conn::line::{Checkout, Driver, SerialConnection};
use crate::core::{File, Store};
use crate::error::{is_busy, native, no_token};
use crate::lease::calls::{LOOK_MANY, end_us, now_us, token_time_us};
use crate::lease::readers::StoredReaders;
use crate::lease::record::wall_ms;
use crate::lease::record::{Look, Queue, floor};
use crate::wait::queue::LEAVE;

const WRITE: &str = include_str!("../sql/write_readers.sql");
/// How long the note of a forced release outlasts the row's TTL, as in `sql/force_release.sql`.
const NOTE_MARGIN_MS: i64 = 1_000;

/// One name within a transaction.
struct State {
    name: LeaseName,
    look: Look,
    /// Only an acquire needs it.
    floor: Result<Option<Token>, BackendError>,
    /// Read after the row was.
    now: BootTime,
    found: Option<Record>,
    readers: ReaderList,
    stored: StoredReaders,
    /// The owners that were granted or renewed.
    restarted: Vec<OwnerId>,
    is_changed: bool,
}

impl State {
    fn read(
        store: &Store,
        op: &'static str,
        name: &LeaseName,
        row: &SqliteRow,
    ) -> Result<Self, BackendError> {
        let look = Look { queue: Queue::read(row, store.unix_ms()), ..Look::without_floor(op, row)? };
        let (name, floor, now) = (name.clone(), floor(op, row), store.now());
        let (found, readers) = look.holders(&store.clock_id, now);
        let stored = look.row.as_ref().map(|row| row.readers.clone()).unwrap_or_default();
        Ok(State { name, look, floor, now, found, readers, stored, restarted: Vec::new(), is_changed: false })
    }

    /// Takes in a decision, whose write restarts the TTL of `owner`.
    fn apply<T>(&mut self, owner: Option<OwnerId>, (answer, write): (T, Write)) -> T {
        self.found = Some(match write {
            Write::Nothing => return answer,
            Write::Put(record) => record,
            // The row stays, because its token is the floor of the next one.
            Write::Remove(token) => {
                let info = HolderInfo::default();
                Record { owner: None, token, expires: BootTime::ZERO, acquired_unix_ms: 0, info }
            }
        });
        self.restarted.extend(owner);
        self.is_changed = true;
        answer
    }

    /// An argument of [`WRITE`], if anything has changed.
    fn row(&mut self, clock_id: &str) -> Option<Value> {
        let record = self.found.as_ref().filter(|_| self.is_changed)?;
        self.stored.update(&self.readers, &self.restarted, clock_id, self.now);
        let (readers, noted_until_ms) = std::mem::take(&mut self.stored).into_columns(wall_ms());
        let (owner, token) = (record.owner.map(|owner| owner.to_hex()), record.token.as_i64());
        let expires_us = end_us(record.expires, Duration::ZERO);
        let ttl_us = (expires_us - now_us(self.now)).max(0);
        let (name, acquired_ms, info) = (self.name.as_str(), record.acquired_unix_ms, record.info.to_json());
        Some(json!([name, owner, token, expires_us, ttl_us, acquired_ms, info, readers, noted_until_ms]))
    }

    /// The owner that was granted from the queue. The triggers remove only the entry of the row's owner.
    fn served(&self) -> Option<OwnerId> {
        self.restarted.first().copied().filter(|owner| self.look.queue.contains(owner))
    }

    /// Whether the turn of waiters may have come: a grant has ended, or readers begin while others wait.
    fn is_handed_over(&self) -> bool {
        let before = self.look.row.as_ref().and_then(|row| row.owner);
        before != self.found.as_ref().and_then(|record| record.owner)
            && (before.is_some() || self.look.queue.waiting() > 0)
    }
}

/// What a transaction does.
struct Transaction<F> {
    op: &'static str,
    look: &'static str,
    names: Vec<LeaseName>,
    decide: F,
}

impl<F> Transaction<F> {
    fn read(&self, store: &Store, rows: &[SqliteRow]) -> Result<Vec<State>, BackendError> {
        self.names.iter().zip(rows).map(|(name, row)| State::read(store, self.op, name, row)).collect()
    }

    async fn run<T: Send>(
        &self,
        store: &Store,
        checkout: &mut Checkout,
    ) -> Result<Result<(T, Vec<State>), BackendError>, sqlx::Error>
    where
        F: Fn(&mut [State]) -> T + Sync,
    {
        let clock_id = &*store.clock_id;
        let names = Value::from_iter(self.names.iter().map(LeaseName::as_str)).to_string();
        store.calls.fetch_add(1, Ordering::Relaxed);
        let mut transaction = checkout.transaction().await?;
        let rows = sqlx::query(self.look).bind(names).bind(clock_id).fetch_all(&mut *transaction).await?;
        let mut states = match self.read(store, &rows) {
            Ok(states) => states,
            Err(e) => return Ok(Err(e)),
        };
        let answer = (self.decide)(&mut states);
        let changed: Vec<Value> = states.iter_mut().filter_map(|state| state.row(clock_id)).collect();
        if !changed.is_empty() {
            let changed = Value::from(changed).to_string();
            sqlx::query(WRITE).bind(changed).bind(clock_id).execute(&mut *transaction).await?;
        }
        for state in &states {
            let Some(owner) = state.served() else { continue };
            sqlx::query(LEAVE)
                .bind(state.name.as_str())
                .bind(owner.to_hex())
                .execute(&mut *transaction)
                .await?;
        }
        transaction.commit().await?;
        Ok(Ok((answer, states)))
    }
}

impl Store {
    /// Tries a transaction on `names` until the file is not busy, or until `give_up`.
    async fn transact<T: Send + 'static>(
        self: &Arc<Self>,
        op: &'static str,
        (file, line): (&File, &SerialConnection),
        names: Vec<LeaseName>,
        give_up: BootTime,
        decide: impl Fn(&mut [State]) -> T + Send + Sync + 'static,
    ) -> Result<T, BackendError> {
        let store = Arc::clone(self);
        let transaction = Transaction { op, look: LOOK_MANY.as_str(), names, decide };
        let job = async move |mut checkout: Checkout| {
            checkout.begin(op).await?;
            loop {
                let tried = transaction.run(&store, &mut checkout).await;
                match checkout.keep_or_drop(tried) {
                    Ok(done) => return done,
                    Err(e) if is_busy(&e) && store.now() < give_up => {
                        store.refuse_closed(op)?;
                        checkout.refuse_abandoned(op)?;
                    }
                    Err(e) => return Err(native(op, e)),
                }
            }
        };
        let (answer, states) = line.run(op, Driver::Io, job).await?;
        for state in states.iter().filter(|state| state.is_handed_over()) {
            file.wake_turn(&state.name, &state.look.queue);
        }
        Ok(answer)
    }

    /// A transaction on one name. It uses the acquires' connection, so a release follows an abandoned acquire.
    async fn decide<T: Send + 'static>(
        self: &Arc<Self>,
        op: &'static str,
        file: &File,
        name: &LeaseName,
        give_up: BootTime,
        decide: impl Fn(&mut State) -> T + Send + Sync + 'static,
    ) -> Result<T, BackendError> {
        let decide = move |states: &mut [State]| decide(&mut states[0]);
        let decided = self.transact(op, (file, &file.writer), vec![name.clone()], give_up, decide).await;
        decided.map_err(|e| e.with_name(name))
    }

    pub(crate) async fn acquire_shared(
        self: &Arc<Self>,
        file: &File,
        request: &AcquireRequest,
        give_up: BootTime,
    ) -> Result<Attempt, BackendError> {
        const OP: &str = "acquire";
        let (wanted, claim, clock_id) = (request.clone(), request.claim(), Arc::clone(&self.clock_id));
        // A refusal does not wait for the write lock.
        let look = self.look_for(file, OP, &claim).await?;
        let now = self.now();
        self.sight(OP, file, std::slice::from_ref(&look), now, give_up).await?;
        if let Some(seen) = look.refusal(&claim, &clock_id, now) {
            return Ok(Attempt::Held(seen));
        }
        if let Some(grant) = self.join_group(file, request, &look, give_up).await? {
            return Ok(Attempt::Granted(grant));
        }
        let decide = move |it: &mut State| {
            if let Some(seen) = it.look.refusal(&claim, &clock_id, it.now) {
                return Ok(Attempt::Held(seen));
            }
            let (request, floor) = (starting(&wanted, it.now), it.floor.clone()?);
            let decided = it.readers.acquire(it.found.clone(), &request, it.now, token_time_us(), floor);
            decided.map(|decided| it.apply(Some(request.owner), decided)).map_err(|_| no_token(OP))
        };
        self.decide(OP, file, &request.name, give_up, decide).await?
    }

    /// Renews readers, of which several may have one name.
    pub(crate) async fn renew_shared(
        self: &Arc<Self>,
        file: &File,
        renewals: Vec<Renewal>,
    ) -> Vec<Result<RenewAnswer, BackendError>> {
        const OP: &str = "renew";
        let Some(shortest) = renewals.iter().map(|renewal| renewal.store_ttl).min() else {
            return Vec::new();
        };
        let (count, mut names) =
            (renewals.len(), Vec::from_iter(renewals.iter().map(|it| it.claim.name.clone())));
        names.sort_unstable();
        names.dedup();
        let decide = move |states: &mut [State]| {
            let renew = |mut renewal: Renewal| {
                let at = states.partition_point(|state| state.name < renewal.claim.name);
                let (it, owner) = (&mut states[at], renewal.claim.owner);
                renewal.sent_at = it.now;
                let decided = it.readers.renew(it.found.clone(), &renewal, it.now, token_time_us());
                Ok(match it.apply(Some(owner), decided.map_err(|_| no_token(OP))?) {
                    RenewAnswer::Lost(cause) => RenewAnswer::Lost(it.look.revocation(owner).unwrap_or(cause)),
                    renewed => renewed,
                })
            };
            renewals.iter().cloned().map(renew).collect::<Vec<Result<RenewAnswer, BackendError>>>()
        };
        let answers =
            self.transact(OP, (file, &file.renewer), names, self.give_up(Some(shortest)), decide).await;
        answers.unwrap_or_else(|e| vec![Err(e); count])
    }

    pub(crate) async fn release_shared(
        self: &Arc<Self>,
        file: &File,
        request: &ReleaseRequest,
    ) -> Result<Released, BackendError> {
        let give_up = self.give_up(None);
        if self.leave_group(file, &request.claim, give_up).await? {
            return Ok(Released::Released);
        }
        let wanted = request.clone();
        let decide = move |it: &mut State| {
            let decided = it.readers.release(it.found.clone(), &wanted, it.now);
            it.apply(None, decided)
        };
        self.decide("release", file, &request.claim.name, give_up, decide).await
    }

    pub(crate) async fn convert_to_shared(
        self: &Arc<Self>,
        file: &File,
        from: &Claim,
        to: &AcquireRequest,
    ) -> Result<Option<Grant>, BackendError> {
        let (from, wanted) = (from.clone(), to.clone());
        let decide = move |it: &mut State| {
            let decided = it.readers.convert(it.found.clone(), &from, &starting(&wanted, it.now), it.now);
            it.apply(Some(wanted.owner), decided)
        };
        self.decide("convert", file, &to.name, self.give_up(Some(to.store_ttl)), decide).await
    }

    pub(crate) async fn force_release_shared(
        self: &Arc<Self>,
        file: &File,
        request: &ForceRelease,
    ) -> Result<Released, BackendError> {
        let wanted = request.clone();
        let decide = move |it: &mut State| {
            let (released, write, ended) = it.readers.force_release(it.found.clone(), &wanted, it.now);
            if let (Some(row), false) = (&it.look.row, ended.is_empty()) {
                it.stored.revoke(&ended, &wanted, wall_ms() + (row.ttl_us / 1_000) as i64 + NOTE_MARGIN_MS);
            }
            it.apply(None, (released, write))
        };
        self.decide("force_release", file, &request.name, self.give_up(None), decide).await
    }
}

/// The countdown begins with the try that got the write lock.
fn starting(request: &AcquireRequest, now: BootTime) -> AcquireRequest {
    let mut request = request.clone();
    request.sent_at = now;
    request
}
