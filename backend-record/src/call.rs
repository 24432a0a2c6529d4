//! One backend call: its requests, its conflicts, and whether it may have changed the store (I5).

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use leasehold_backend_common::turns::Priority;
use leasehold_core::{
    BackendContext, BackendError, BootTime, Claim, Effect, ErrorKind, LeaseName, Mode, Profile, QueueEntries,
};
use parking_lot::Mutex;

use crate::combine::Combiner;
use crate::error::StoreError;
use crate::exchange::{Answer, Exchange, Proof};
use crate::expiry::{Sightings, Timing};
use crate::format::{self, Data, META, Meta, MetaAndPauses};
use crate::known_pauses::Pauses;
use crate::line::{Lines, PATIENCE, Turn};
use crate::options::Options;
use crate::pool::{self, Connect, Connection, Does, Lane, Pool, Reply};
use crate::store::{Foreign, Reading, Swap, Written};
use crate::watch::Watch;

/// Each conflict means that another client has made progress, so a call retries: for the timeout of a request, and within
/// these counts. A holder's call retries up to the larger one.
const CONFLICTS_MIN: u32 = 12;
const CONFLICTS_MAX: u32 = 256;
const BACKOFF_MAX: Duration = Duration::from_millis(250);
/// Releases are what ends the contention, so their backoff stops growing at so many round trips.
const RELEASE_BACKOFF_MAX: u32 = 3;
/// A call asks for a [pause](crate::pause) once it has lost so often, and for so long. Equal rivals rarely get there.
const STARVED_CONFLICTS: u32 = 3;
const STARVED_AFTER: Duration = Duration::from_millis(200);
/// After this many requests, a call goes to the back of the queue. Scans would otherwise starve all younger calls.
const REQUESTS_AHEAD_MAX: u32 = 8;

/// The state that a backend shares with its waiters.
pub(crate) struct Client {
    pub(crate) id: u32,
    pub(crate) options: Options,
    pub(crate) profile: Profile,
    pub(crate) context: BackendContext,
    pub(crate) pool: Arc<Pool>,
    combiner: Arc<Combiner>,
    pub(crate) sightings: Mutex<Sightings>,
    /// As it was last read. A grant that relies on it is checked afterwards.
    pub(crate) meta: Mutex<Meta>,
    pub(crate) pauses: Mutex<Pauses>,
    pub(crate) entries: Arc<QueueEntries>,
    pub(crate) watch: Watch,
    pub(crate) lines: Lines,
}

impl Client {
    pub(crate) fn new(options: Options, context: BackendContext, connect: Connect) -> Self {
        let pool = Pool::new(Arc::clone(&connect), context.clone(), &options);
        Client {
            combiner: Combiner::new(&pool, &context, &options),
            pool,
            id: leasehold_core::backend::unique_u64() as u32,
            meta: Mutex::default(),
            pauses: Mutex::default(),
            profile: options.profile(),
            sightings: Mutex::new(Sightings::new(options.tolerance())),
            entries: Arc::default(),
            lines: Lines::default(),
            watch: Watch::new(connect, context.clone(), &options),
            options,
            context,
        }
    }

    /// Asks the store what it guarantees. Call it before any lease is read: the pool and the watch use neither value.
    pub(crate) async fn learn_guarantees(&mut self) -> Result<(), BackendError> {
        let assumed = self.options.guarantees();
        let stated =
            self.call("connect", None).send(Does::Read, move |store| store.guarantees(assumed)).await?;
        (self.options.durability, self.options.clock_skew) = (stated.durability, stated.clock_skew);
        self.profile = self.options.profile();
        self.sightings = Mutex::new(Sightings::new(self.options.tolerance()));
        self.pauses = Mutex::default();
        Ok(())
    }

    pub(crate) fn call<'a>(&'a self, op: &'static str, name: Option<&'a LeaseName>) -> Call<'a> {
        Call {
            client: self,
            priority: Priority::of_new_call(),
            began: self.context.attempt_began(),
            requests: 0,
            reads: Does::Read,
            flush: Flush::None,
            proves_all: false,
            op,
            name,
            effect: Effect::None,
            conflicts: 0,
            first_conflict_at: None,
            pauses: 0,
            pauses_until: None,
            rank: None,
            give_up_at: BootTime::MAX,
        }
    }

    /// Whether the server is near its limit, and no lease needs this client's connections.
    pub(crate) fn must_leave_room(&self) -> bool {
        self.pool.is_crowded() && !self.sightings.lock().may_hold(self.context.now())
    }

    /// Closes the idle connections if the client must leave room. Returns whether it did.
    pub(crate) fn leave_room(&self) -> bool {
        let leaves = self.must_leave_room();
        if leaves {
            self.pool.close_idle();
        }
        leaves
    }

    /// Finds out whether the server has filled up since the last login.
    pub(crate) async fn check_room(&self) {
        if !self.options.has_connection_limit || self.pool.is_crowded() {
            return;
        }
        let answer = self
            .pool
            .send(Priority::New, self.context.now(), Does::Poll, |store| store.is_overcrowded())
            .await;
        if matches!(answer, Ok(true)) {
            self.pool.note_crowded();
        }
    }
}

impl std::fmt::Debug for Client {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Client").field("options", &self.options).finish_non_exhaustive()
    }
}

/// A record as it was read, before it is decoded.
#[derive(Clone)]
pub(crate) struct Raw {
    key: String,
    found: Option<(String, Vec<u8>)>,
    timing: Timing,
    pub(crate) foreign: Option<Foreign>,
}

impl Raw {
    fn new(key: &str, reading: Reading, sent: BootTime, replied: BootTime) -> Self {
        let timing = Timing { sent, replied, store_us: reading.now_us, is_unproven: reading.is_unproven };
        Raw { key: key.to_owned(), found: reading.found, timing, foreign: reading.foreign }
    }
}

/// A decoded record. Change `data` and pass it to [`Call::swap`].
pub(crate) struct Slot<T> {
    pub(crate) key: String,
    /// `None` if the record is absent.
    pub(crate) version: Option<String>,
    pub(crate) write_id: String,
    pub(crate) data: T,
    pub(crate) timing: Timing,
}

/// Which of a call's reads waits for the store's flush.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Flush {
    None,
    NextRead,
    LastRead,
}

/// What a change of [`Call::update`] has decided.
#[derive(Clone, Copy)]
pub(crate) enum Update {
    Write,
    /// It succeeds, because the record has the change already.
    Keep,
    /// It promises nothing, so it needs no durable record.
    Refuse,
}

impl Update {
    pub(crate) fn write_if(is_changed: bool) -> Self {
        if is_changed { Update::Write } else { Update::Keep }
    }
}

#[derive(Clone)]
pub(crate) struct Call<'a> {
    pub(crate) client: &'a Client,
    priority: Priority,
    /// Its place among the calls that wait for a connection.
    began: BootTime,
    requests: u32,
    reads: Does,
    flush: Flush,
    /// Even a [glance](Call::glance_many) is proven.
    proves_all: bool,
    op: &'static str,
    name: Option<&'a LeaseName>,
    effect: Effect,
    conflicts: u32,
    first_conflict_at: Option<BootTime>,
    /// How many pauses it has written.
    pub(crate) pauses: u32,
    /// From then on, it waits for no further pause.
    pub(crate) pauses_until: Option<BootTime>,
    /// For a reader's renewal without mailboxes: how many other readers expire sooner, and the longest backoff that it can afford.
    pub(crate) rank: Option<(u32, Duration)>,
    /// From then on, a conflict ends it.
    pub(crate) give_up_at: BootTime,
}

impl Call<'_> {
    pub(crate) fn renewing(self) -> Self {
        Call { priority: Priority::Renewal, ..self }
    }

    pub(crate) fn releasing(self) -> Self {
        Call { priority: Priority::Release, ..self }
    }

    /// For a call that completes an earlier one, and so is not refused in an overload.
    pub(crate) fn continuing(self) -> Self {
        Call { priority: Priority::Continued, ..self }
    }

    /// A reader's turn at its name's record of the kind `T`. Writers already queue in the client.
    pub(crate) async fn turn_at<T: Data>(&self, claim: &Claim) -> Result<Option<Turn>, BackendError> {
        if claim.mode != Mode::Shared {
            return Ok(None);
        }
        let Client { lines, pool, context, .. } = self.client;
        let turn = lines.of(T::key(&claim.name), Lane::Calls).turn(context, PATIENCE, self.priority);
        pool.behind_others(self.priority, turn).await.map(Some).map_err(|error| self.failed(error))
    }

    fn count_request(&mut self) {
        if self.priority == Priority::New {
            self.priority = Priority::Continued;
        }
        self.requests += 1;
        if self.requests >= REQUESTS_AHEAD_MAX {
            (self.requests, self.began) = (0, self.client.context.now());
        }
    }

    pub(crate) fn polling(self) -> Self {
        Call { reads: Does::Poll, ..self }
    }

    pub(crate) fn error(&self, kind: ErrorKind, message: impl Into<String>) -> BackendError {
        self.failed(StoreError::refused(kind, message))
    }

    pub(crate) fn failed(&self, error: StoreError) -> BackendError {
        let error = error.of_call(self.client.options.name, self.op, self.effect);
        match self.name {
            Some(name) => error.with_name(name),
            None => error,
        }
    }

    pub(crate) fn corrupt(&self, key: &str) -> BackendError {
        let message = format!(
            "the record {key:?} was not written by leasehold, or was written by a newer version. Inspect it, and remove it \
             if it is unused"
        );
        self.error(ErrorKind::Corrupt, message)
    }

    pub(crate) fn check_open(&self) -> Result<(), BackendError> {
        if self.client.pool.is_closed() { Err(self.failed(pool::closed())) } else { Ok(()) }
    }

    pub(crate) async fn send<T: Send + 'static>(
        &mut self,
        does: Does,
        request: impl for<'c> Fn(&'c mut Connection) -> Reply<'c, T> + Send + Sync + 'static,
    ) -> Result<T, BackendError> {
        self.request(does, request).await.map_err(|error| self.failed(error))
    }

    /// As [`Call::send`], with the store's own error.
    pub(crate) async fn request<T: Send + 'static>(
        &mut self,
        does: Does,
        request: impl for<'c> Fn(&'c mut Connection) -> Reply<'c, T> + Send + Sync + 'static,
    ) -> Result<T, StoreError> {
        let (pool, priority, began, request) =
            (&self.client.pool, self.priority, self.began, Arc::new(request));
        if pool.is_closed() {
            return Err(pool::closed());
        }
        let send = || {
            let request = Arc::clone(&request);
            pool.send(priority, began, does, move |store| request(store))
        };
        let result = match send().await {
            // Every client may read `meta`. If that is denied too, the fault is not in this request.
            Err(denial) if denial.is_denial() && priority != Priority::Renewal && self.op != "connect" => {
                match pool.send(priority, began, Does::Read, |store| store.read(META)).await {
                    // The rejection may have just ended.
                    Ok(_) => send().await,
                    Err(_) => Err(denial.rejected()),
                }
            }
            result => result,
        };
        self.note_request(does, result.as_ref().err());
        result
    }

    fn note_request(&mut self, does: Does, error: Option<&StoreError>) {
        self.count_request();
        if does == Does::Write && !error.is_some_and(StoreError::is_refusal) {
            self.effect = Effect::Unknown;
        }
    }

    /// Sends `exchange`, in one request with those of other calls if all connections are in use.
    async fn exchange(&mut self, exchange: &Arc<Exchange>) -> Result<Answer, BackendError> {
        let Client { combiner, context, .. } = self.client;
        let does = if exchange.swap.is_some() { Does::Write } else { self.reads };
        let under_way = combiner.begin(self.priority);
        let shared = match under_way.is_some() && combiner.takes(exchange, does) {
            true => Box::pin(combiner.send(exchange, self.priority, self.began, does)).await,
            false => None,
        };
        // Only a request of its own finds out what a denial means.
        let result = match shared.filter(|result| !result.as_ref().is_err_and(StoreError::is_denial)) {
            Some(result) => {
                self.note_request(does, result.as_ref().err());
                result
            }
            None => {
                let (asked, clock) = (Arc::clone(exchange), Arc::clone(context.clock()));
                self.request(does, move |store| {
                    let (exchange, sent) = (Arc::clone(&asked), clock.now());
                    Box::pin(async move { exchange.send(store, sent).await })
                })
                .await
            }
        };
        combiner.note(exchange, &result);
        result.map_err(|error| self.failed(error))
    }

    pub(crate) fn is_of_holder(&self) -> bool {
        matches!(self.priority, Priority::Renewal | Priority::Release)
    }

    pub(crate) fn is_first_try(&self) -> bool {
        self.conflicts == 0
    }

    /// Whether it is unlikely to win unless its rivals pause.
    pub(crate) fn is_starved(&self) -> bool {
        let is_long = |first| {
            self.client.context.now().since(first) >= STARVED_AFTER.min(self.give_up_at.since(first) / 4)
        };
        self.conflicts >= STARVED_CONFLICTS && self.first_conflict_at.is_some_and(is_long)
    }

    pub(crate) fn forget_conflicts(&mut self) {
        (self.conflicts, self.first_conflict_at) = (0, None);
    }

    /// Counts a step that another client has overtaken, and fails if that keeps happening.
    pub(crate) fn note_conflict(&mut self) -> Result<(), BackendError> {
        let now = self.client.context.now();
        let is_late = now.since(*self.first_conflict_at.get_or_insert(now)) >= self.client.options.op_timeout;
        self.conflicts += 1;
        let kind = match self.conflicts {
            CONFLICTS_MAX.. => ErrorKind::Unavailable,
            CONFLICTS_MIN.. if is_late && !self.is_of_holder() => ErrorKind::Timeout,
            _ if now >= self.give_up_at => ErrorKind::Timeout,
            _ => return Ok(()),
        };
        Err(self.error(kind, "other clients keep changing the record").with_contention())
    }

    /// Whether the last read may stand for a write, because no crash can undo what it returned. If not, the caller must read
    /// that record again, alone, and that read waits for the store's flush.
    pub(crate) fn vouch_for_read(&mut self) -> bool {
        if self.client.options.has_early_visibility && self.flush != Flush::LastRead {
            self.flush = Flush::NextRead;
        }
        self.flush != Flush::NextRead
    }

    /// Whether a decision that no write checks may rest on that read. If not, the caller must read again, and gets a proof.
    pub(crate) fn may_rely_on(&mut self, read: Timing) -> bool {
        self.proves_all |= read.is_unproven;
        !read.is_unproven
    }

    /// Reads any number of records, in concurrent requests if one is not enough. If the last key is `meta`, it is read no
    /// earlier than the others.
    pub(crate) async fn read_many(&mut self, keys: Vec<String>) -> Result<Vec<Raw>, BackendError> {
        self.read_with(keys, Proof::Current).await
    }

    /// As [`Call::read_many`], but a former primary may answer. Use it only for a poll, or if a compare-and-swap of that record
    /// follows. Any other decision must first ask [`Call::may_rely_on`].
    pub(crate) async fn glance_many(&mut self, keys: Vec<String>) -> Result<Vec<Raw>, BackendError> {
        let mut raw =
            self.read_with(keys, if self.proves_all { Proof::Current } else { Proof::None }).await?;
        let is_unproven = raw.iter().any(|one| one.timing.is_unproven);
        raw.iter_mut().for_each(|one| one.timing.is_unproven = is_unproven);
        Ok(raw)
    }

    async fn read_with(&mut self, mut keys: Vec<String>, proof: Proof) -> Result<Vec<Raw>, BackendError> {
        let Options { keys_per_read, connections, .. } = self.client.options;
        self.flush =
            if self.flush == Flush::NextRead && keys.len() == 1 { Flush::LastRead } else { Flush::None };
        if keys.len() <= keys_per_read {
            return self
                .read_once(keys, if self.flush == Flush::LastRead { Proof::Durable } else { proof })
                .await;
        }
        let meta = Vec::from_iter(keys.pop_if(|key| key == META));
        let mut raw = Vec::with_capacity(keys.len() + 1);
        for round in keys.chunks(keys_per_read.saturating_mul(connections)) {
            let mut reads = Vec::new();
            for keys in round.chunks(keys_per_read) {
                let mut call = self.clone();
                reads.push(async move { call.read_once(keys.to_vec(), proof).await });
            }
            raw.extend(try_join_all(reads).await?.into_iter().flatten());
            self.count_request();
        }
        raw.extend(self.read_once(meta, proof).await?);
        Ok(raw)
    }

    /// Reads in the order of `keys`, or from one snapshot.
    async fn read_once(&mut self, keys: Vec<String>, proof: Proof) -> Result<Vec<Raw>, BackendError> {
        if keys.is_empty() {
            return Ok(Vec::new());
        }
        let exchange = Arc::new(Exchange { swap: None, keys, proof });
        let Answer { sent, readings, .. } = self.exchange(&exchange).await?;
        let mut sightings = self.client.sightings.lock();
        // Read under the lock, so that replies are noted in order.
        let replied = self.client.context.now();
        let raw =
            exchange.keys.iter().zip(readings).map(|(key, reading)| Raw::new(key, reading, sent, replied));
        Ok(raw.inspect(|raw| sightings.note_clock(raw.timing)).collect())
    }

    /// Decodes the next of the records that [`Call::read_many`] returned.
    pub(crate) fn decode<T: Data>(&self, raw: Option<Raw>) -> Result<Slot<T>, BackendError> {
        let Raw { key, found, timing, foreign } = raw.expect("one record per key");
        let (version, bytes) = match found {
            Some((version, bytes)) if foreign.is_none() || !bytes.is_empty() => (version, bytes),
            found => {
                let version = found.map(|(version, _)| version);
                return Ok(Slot { key, version, write_id: String::new(), data: T::default(), timing });
            }
        };
        let (write_id, data) = format::decode(&key, &bytes).ok_or_else(|| self.corrupt(&key))?;
        Ok(Slot { key, version: Some(version), write_id, data, timing })
    }

    pub(crate) async fn read<T: Data>(&mut self, key: String) -> Result<Slot<T>, BackendError> {
        let raw = self.read_many(vec![key]).await?.pop();
        self.decode(raw)
    }

    /// As [`Call::glance_many`].
    pub(crate) async fn glance<T: Data>(&mut self, key: String) -> Result<Slot<T>, BackendError> {
        let raw = self.glance_many(vec![key]).await?.pop();
        self.decode(raw)
    }

    /// Writes `slot.data` if the record is unchanged, and returns whether it did. The slot then has the new version.
    pub(crate) async fn swap<T: Data>(&mut self, slot: &mut Slot<T>) -> Result<bool, BackendError> {
        Ok(self.swap_then(slot, &[]).await?.0)
    }

    /// As [`Call::swap`]. Also returns the records `then` as they are after the write, if the store reads them in the same request.
    pub(crate) async fn swap_then<T: Data>(
        &mut self,
        slot: &mut Slot<T>,
        then: &[String],
    ) -> Result<(bool, Vec<Raw>), BackendError> {
        let (context, sent) = (&self.client.context, self.client.context.now());
        let written = self.write(slot, then).await?;
        if !written.0 {
            let (round_trip, whole_try) = (context.now().since(sent), context.now().since(slot.timing.sent));
            self.note_conflict()?;
            self.back_off(round_trip).await;
            if let Some(name) = self.name.filter(|_| self.is_starved() && slot.key != META) {
                Box::pin(self.request_pause(name, whole_try)).await;
            }
        }
        Ok(written)
    }

    /// As [`Call::swap_then`], but a conflict has no consequences.
    pub(crate) async fn write<T: Data>(
        &mut self,
        slot: &mut Slot<T>,
        then: &[String],
    ) -> Result<(bool, Vec<Raw>), BackendError> {
        let (body, most) = (format::encode(&slot.key, &slot.data), self.client.options.record_bytes_max);
        if body.bytes.len() > most {
            let message = format!(
                "the record would have {} bytes, and this store takes {most}; nothing was written. All fenced values of a \
                 name share one record: write smaller values, or purge the old ones",
                body.bytes.len()
            );
            return Err(self.error(ErrorKind::ConfigInvalid, message));
        }
        let (write_id, effect, context) = (body.id.clone(), self.effect, &self.client.context);
        let sent = context.now();
        let swap = Some(Swap { key: slot.key.clone(), expected: slot.version.clone(), body });
        let exchange = Arc::new(Exchange { swap, keys: then.to_vec(), proof: Proof::Current });
        if let Answer { written: Some(Written::Done(version)), mut readings, .. } =
            self.exchange(&exchange).await?
        {
            (slot.version, slot.write_id) = (Some(version), write_id);
            readings.truncate(if readings.len() == then.len() { then.len() } else { 0 });
            let raw =
                then.iter().zip(readings).map(|(key, reading)| Raw::new(key, reading, sent, context.now()));
            return Ok((true, raw.collect()));
        }
        self.effect = effect;
        Ok((false, Vec::new()))
    }

    /// A record takes one write per round trip, so rivals spread out over as many.
    async fn back_off(&self, round_trip: Duration) {
        let now = self.client.context.now();
        let pause = match self.rank {
            // Readers see each other's expiries, so they can go in the order of their deadlines.
            Some((sooner, longest)) => (round_trip * sooner)
                .min(longest)
                .mul_f64(1.0 + fastrand::f64() / 4.0)
                .min(self.give_up_at.since(now)),
            None => {
                let most = if self.priority == Priority::Release { RELEASE_BACKOFF_MAX } else { u32::MAX };
                (round_trip * (self.conflicts - 1).min(most)).min(BACKOFF_MAX).mul_f64(0.5 + fastrand::f64())
            }
        };
        self.sleep(pause).await;
    }

    /// A pause that no timeout counts.
    pub(crate) async fn sleep(&self, pause: Duration) {
        let context = &self.client.context;
        if !pause.is_zero() {
            context.restart_timeouts(context.now() + pause);
            context.sleep(pause).await;
        }
    }

    /// Applies `change` to the current record until the write succeeds, or none is needed.
    pub(crate) async fn update<T: Data, R: Send>(
        &mut self,
        key: String,
        mut change: impl FnMut(&mut Slot<T>) -> (R, Update) + Send,
    ) -> Result<R, BackendError> {
        self.forget_conflicts();
        loop {
            let mut slot = self.glance(key.clone()).await?;
            let (result, update) = change(&mut slot);
            let is_done = match update {
                Update::Write => self.swap(&mut slot).await?,
                Update::Keep => self.vouch_for_read() && self.may_rely_on(slot.timing),
                Update::Refuse => self.may_rely_on(slot.timing),
            };
            if is_done {
                return Ok(result);
            }
        }
    }

    pub(crate) async fn read_meta(&mut self) -> Result<Meta, BackendError> {
        self.meta_from(None).await
    }

    /// Reads `meta`, unless `raw` has just been read.
    pub(crate) async fn meta_from(&mut self, raw: Option<Raw>) -> Result<Meta, BackendError> {
        let raw = if raw.is_some() { raw } else { self.read_many(vec![META.to_owned()]).await?.pop() };
        self.decode_meta(raw).inspect(|meta| *self.client.meta.lock() = *meta)
    }

    /// Also notes the pauses.
    pub(crate) fn decode_meta(&self, raw: Option<Raw>) -> Result<Meta, BackendError> {
        let slot: Slot<MetaAndPauses> = self.decode(raw)?;
        self.client.pauses.lock().note(&slot.data.pauses, slot.timing, self.client.options.tolerance());
        Ok(slot.data.meta)
    }

    /// Returns the changed record.
    pub(crate) async fn update_meta(
        &mut self,
        change: impl Fn(&mut Meta) + Send + Sync,
    ) -> Result<Meta, BackendError> {
        let meta = self.update(META.to_owned(), |slot: &mut Slot<Meta>| {
            let before = slot.data;
            change(&mut slot.data);
            (slot.data, Update::write_if(slot.data != before))
        });
        meta.await.inspect(|meta| *self.client.meta.lock() = *meta)
    }

    /// Deletes the record if it is unchanged, and returns whether it did.
    pub(crate) async fn delete<T: Data>(&mut self, slot: &Slot<T>) -> Result<bool, BackendError> {
        let Some(version) = slot.version.clone() else { return Ok(false) };
        let key = slot.key.clone();
        self.send(Does::Write, move |store| {
            let (key, version) = (key.clone(), version.clone());
            Box::pin(async move { store.delete(&key, &version).await })
        })
        .await
    }
}
