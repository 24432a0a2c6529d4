//! The statements of leases, one function each: what is bound, what comes back, what it means.
//!
//! What can go wrong, and where it is handled:
//! * The file is busy: tried again within the call's limit; an acquire looks meanwhile, and who asks for a held
//!   name is told so without waiting ([`Store::attempt`]).
//! * The name is free again when the look asks by whom it was refused: the caller tries again
//!   ([`crate::backend`]).
//! * A row of another clock: sighted, with a time that is read after the row was ([`Store::refusal`]).
//! * One renewal of a batch exhausts its epoch: found out one by one ([`Store::renew_all`]).

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use leasehold_core::backend::Rival;
use leasehold_core::fork::Lazy;
use leasehold_core::{
    AcquireRequest, Attempt, BackendError, BootTime, Claim, Contention, Effect, ErrorKind, Grant, LeaseName,
    Mode, ReleaseRequest, RenewAnswer, Renewal, Token,
};
use serde_json::{Value, json};
use sqlx::sqlite::{SqliteArguments, SqliteRow};
use sqlx::{Arguments as _, Row as _};

use crate::SCHEME;
use crate::conn::line::{Checkout, Driver, Query};
use crate::core::{File, Sent, Store, Want};
use crate::error::{is_busy, is_without_token, native};
use crate::lease::record::{Look, Queue, wall_ms};

/// Bare, because each call hashes and copies the text.
static ACQUIRE: Lazy<String> = Lazy::new(|| bare(include_str!("../sql/acquire.sql")));
static RELEASE: Lazy<String> = Lazy::new(|| bare(include_str!("../sql/release.sql")));
static RENEW: Lazy<String> = Lazy::new(|| bare(include_str!("../sql/renew.sql")));
static LOOK: Lazy<String> = Lazy::new(|| bare(include_str!("../sql/look.sql")));
pub(super) static LOOK_MANY: Lazy<String> = Lazy::new(|| bare(include_str!("../sql/look_many.sql")));
const RAISE_FLOOR: &str = include_str!("../sql/raise_floor.sql");
const SIGHT: &str = include_str!("../sql/sight.sql");

/// Whole microseconds, rounded up: a countdown is never shorter than asked for.
pub(crate) fn micros(d: Duration) -> i64 {
    i64::try_from(d.as_nanos().div_ceil(1_000)).unwrap_or(i64::MAX)
}

/// A point of time in whole microseconds, rounded down, as "now" is compared.
pub(crate) fn now_us(at: BootTime) -> i64 {
    i64::try_from(at.as_micros()).unwrap_or(i64::MAX)
}

/// The end of something that lasts `d` from `start`.
pub(crate) fn end_us(start: BootTime, d: Duration) -> i64 {
    i64::try_from((start + d).as_nanos().div_ceil(1_000)).unwrap_or(i64::MAX)
}

/// A statement without its comments and its layout. None of them has `--` in a literal.
pub(super) fn bare(sql: &str) -> String {
    let lines = sql.lines().map(|line| line.split("--").next().unwrap_or_default());
    lines.flat_map(str::split_whitespace).collect::<Vec<_>>().join(" ")
}

fn acquire_sql() -> &'static str {
    #[cfg(leasehold_mutants)]
    if leasehold_core::mutant!(SqliteTakeoverOfForeignClock) {
        // The end of a row is believed whatever clock dated it.
        static DEFECT: std::sync::OnceLock<String> = std::sync::OnceLock::new();
        return DEFECT.get_or_init(|| {
            planted(&ACQUIRE, "OR (l.clock_id = ?5 AND l.expires_us <= ?3)", "OR l.expires_us <= ?3")
        });
    }
    &ACQUIRE
}

fn release_sql() -> &'static str {
    #[cfg(leasehold_mutants)]
    if leasehold_core::mutant!(SqliteReleaseIgnoresOwner) {
        static DEFECT: std::sync::LazyLock<String> =
            std::sync::LazyLock::new(|| planted(&RELEASE, "owner = ?2", "?2 = ?2"));
        return &DEFECT;
    }
    #[cfg(leasehold_mutants)]
    if leasehold_core::mutant!(SqliteKeptIsFreed) {
        static DEFECT: std::sync::LazyLock<String> =
            std::sync::LazyLock::new(|| planted(&RELEASE, "expires_us = ?3", "expires_us = min(?3, 0)"));
        return &DEFECT;
    }
    &RELEASE
}

fn renew_sql() -> &'static str {
    #[cfg(leasehold_mutants)]
    if leasehold_core::mutant!(SqliteRenewRevivesExpired) {
        static DEFECT: std::sync::LazyLock<String> = std::sync::LazyLock::new(|| {
            planted(&RENEW, "AND l.expires_us <= ?2)", "AND l.expires_us <= min(?2, 0))")
        });
        return &DEFECT;
    }
    #[cfg(leasehold_mutants)]
    if leasehold_core::mutant!(SqliteRenewIgnoresOwner) {
        static DEFECT: std::sync::LazyLock<String> =
            std::sync::LazyLock::new(|| planted(&RENEW, "l.owner = r.owner", "l.owner IS NOT NULL"));
        return &DEFECT;
    }
    &RENEW
}

pub(crate) fn raise_floor_sql() -> &'static str {
    #[cfg(leasehold_mutants)]
    if leasehold_core::mutant!(SqliteRaisedFloorIgnored) {
        static DEFECT: std::sync::LazyLock<String> =
            std::sync::LazyLock::new(|| planted(RAISE_FLOOR, "max(value, excluded.value)", "value"));
        return &DEFECT;
    }
    RAISE_FLOOR
}

/// The statement with one condition changed.
#[cfg(leasehold_mutants)]
fn planted(sql: &str, right: &str, wrong: &str) -> String {
    assert_eq!(sql.matches(right).count(), 1, "{right:?} is not there once: {sql}");
    sql.replace(right, wrong)
}

fn acquire_query(store: &Store, request: &AcquireRequest, now: BootTime) -> Query {
    with_room(acquire_sql(), 11)
        .bind(Arc::<str>::from(&request.name))
        .bind(request.owner.to_hex())
        .bind(now_us(now))
        .bind(micros(request.store_ttl))
        .bind(Arc::clone(&store.clock_id))
        .bind(request.holder_info.to_json())
        .bind(request.token_floor.map_or(0, Token::as_i64))
        .bind(end_us(now, request.store_ttl))
        .bind(wall_ms())
        .bind(proposed_us(request))
        .bind(store.unix_ms())
}

/// The time that a quorum proposes for the token, so that all its nodes issue the same one.
fn proposed_us(request: &AcquireRequest) -> Option<i64> {
    if request.token_time_us == 0 {
        return None;
    }
    let time_us = request.token_time(wall_ms().unsigned_abs().saturating_mul(1_000));
    i64::try_from(time_us).ok().filter(|_| time_us < Token::NATIVE_MAX)
}

/// As in `sql/acquire.sql`, a wall clock that no token can hold counts as 1970.
pub(super) fn token_time_us() -> u64 {
    let us = wall_ms().unsigned_abs().saturating_mul(1_000);
    if us < Token::NATIVE_MAX { us } else { 0 }
}

/// A statement with room for its arguments.
fn with_room(sql: &'static str, arguments: usize) -> Query {
    let mut room = SqliteArguments::default();
    room.reserve(arguments, 0);
    sqlx::query_with(sql, room)
}

/// What became of one attempt.
enum Tried {
    Granted(Grant),
    /// The file was busy, and a look told that the name is another owner's.
    Held(Contention),
    /// By the statement; a look tells by whom.
    Refused,
}

impl Store {
    /// One name as it stands now, with the head of its queue.
    pub(crate) async fn look(
        self: &Arc<Self>,
        file: &File,
        op: &'static str,
        name: &LeaseName,
    ) -> Result<Look, BackendError> {
        self.look_with(file, op, name, Some(Queue::HEAD)).await
    }

    /// As [`Store::look`], with as much of the queue as it takes to decide on `claim`.
    pub(crate) async fn look_for(
        self: &Arc<Self>,
        file: &File,
        op: &'static str,
        claim: &Claim,
    ) -> Result<Look, BackendError> {
        let look = self.look(file, op, &claim.name).await?;
        let is_behind_head = look.queue.before(&claim.owner).count() == Queue::HEAD;
        if is_behind_head && look.refusal(claim, &self.clock_id, self.now()).is_none() {
            return self.look_with(file, op, &claim.name, None).await;
        }
        Ok(look)
    }

    /// As [`Store::look`], with at most so many `waiters`, or all.
    pub(crate) async fn look_with(
        self: &Arc<Self>,
        file: &File,
        op: &'static str,
        name: &LeaseName,
        waiters: Option<usize>,
    ) -> Result<Look, BackendError> {
        let (sql, wanted, clock_id) = (LOOK.as_str(), Arc::<str>::from(name), Arc::clone(&self.clock_id));
        let (now_ms, limit) = (self.unix_ms(), waiters.map_or(-1, |most| most as i64));
        let look = move |_| {
            with_room(sql, 4).bind(Arc::clone(&wanted)).bind(Arc::clone(&clock_id)).bind(now_ms).bind(limit)
        };
        let rows = self.query(op, &file.reader, look).await?;
        match rows.first() {
            Some(found) => {
                let look = Look::read(op, found).map_err(|e| e.with_name(name))?;
                Ok(Look { queue: Queue::read(found, now_ms), ..look })
            }
            None => Ok(Look::default()),
        }
    }

    /// Sends the attempt until the file is not busy; the grant, or who is in the way.
    pub(crate) async fn attempt(
        self: &Arc<Self>,
        file: &Arc<File>,
        request: &AcquireRequest,
        give_up: BootTime,
    ) -> Result<Result<Grant, Option<Contention>>, BackendError> {
        if request.mode == Mode::Shared {
            return Ok(match self.acquire_shared(file, request, give_up).boxed().await? {
                Attempt::Granted(grant) => Ok(grant),
                Attempt::Held(seen) => Err(Some(seen)),
            });
        }
        let (store, looked, wanted) = (Arc::clone(self), Arc::clone(file), request.clone());
        let tried = file
            .writer
            .run("acquire", Driver::Caller, async move |mut checkout: Checkout| {
                checkout.begin("acquire").await?;
                store.granted(&mut checkout, &looked, &wanted, give_up).await
            })
            .await?;
        match tried {
            Tried::Granted(grant) => Ok(Ok(grant)),
            Tried::Held(seen) => Ok(Err(Some(seen))),
            Tried::Refused => Ok(Err(self.refusal(file, request, give_up).boxed().await?)),
        }
    }

    async fn granted(
        self: &Arc<Self>,
        checkout: &mut Checkout,
        file: &File,
        request: &AcquireRequest,
        give_up: BootTime,
    ) -> Result<Tried, BackendError> {
        const OP: &str = "acquire";
        loop {
            let now = self.now();
            match checkout.once(&self.calls, acquire_query(self, request, now)).await {
                Ok(rows) => {
                    let Some(row) = rows.first() else { return Ok(Tried::Refused) };
                    let token: i64 = row.try_get(0).map_err(|e| native(OP, e))?;
                    let token = Token::try_from(token).map_err(|e| {
                        let message = format!("the store granted an invalid token ({e})");
                        BackendError::new(ErrorKind::TokenRegression, Effect::Unknown, SCHEME, OP, message)
                    })?;
                    let mut grant = Grant::of(request, token);
                    // The countdown began with this try, not with those that found the file busy.
                    grant.anchor = now;
                    grant.is_unrivalled =
                        matches!(request.rival, Some(Rival::Permits(_))) && row.try_get(1).unwrap_or(false);
                    return Ok(Tried::Granted(grant));
                }
                Err(e) if is_busy(&e) => {
                    // Looking waits for no writer: whoever is told "held" need not wait for the file.
                    if let Ok(Some(seen)) = self.seen(file, request).boxed().await {
                        return Ok(Tried::Held(seen));
                    }
                    if self.now() >= give_up || !matches!(self.same_file(OP), Ok(Ok(_))) {
                        return Err(native(OP, e));
                    }
                    checkout.refuse_abandoned(OP)?;
                }
                Err(e) if is_without_token(&e) => {
                    // A floor that cannot be read is found by the look, and is its error.
                    self.look(file, OP, &request.name).boxed().await?;
                    return Err(native(OP, e));
                }
                Err(e) => return Err(native(OP, e)),
            }
        }
    }

    /// Another owner's hold, as a look sees it.
    async fn seen(
        self: &Arc<Self>,
        file: &File,
        request: &AcquireRequest,
    ) -> Result<Option<Contention>, BackendError> {
        let look = self.look(file, "acquire", &request.name).await?;
        if look.row.as_ref().is_some_and(|row| row.owner == Some(request.owner)) {
            return Ok(None);
        }
        Ok(look.contention(&self.clock_id, self.now()))
    }

    /// Why an attempt was refused; none when nothing is in the way any more. A row of another clock is
    /// sighted.
    async fn refusal(
        self: &Arc<Self>,
        file: &File,
        request: &AcquireRequest,
        give_up: BootTime,
    ) -> Result<Option<Contention>, BackendError> {
        let look = self.look(file, "acquire", &request.name).await?;
        // Read after the row was: what the row's writer did lies before this.
        let now = self.now();
        self.sight("acquire", file, std::slice::from_ref(&look), now, give_up).await?;
        Ok(look
            .contention(&self.clock_id, now)
            .or_else(|| look.refusal(&request.claim(), &self.clock_id, now)))
    }

    /// Starts this clock's countdown for rows that another clock dated. `now` was read after the rows.
    pub(crate) async fn sight(
        self: &Arc<Self>,
        op: &'static str,
        file: &File,
        looks: &[Look],
        now: BootTime,
        give_up: BootTime,
    ) -> Result<(), BackendError> {
        let mut sightings = Vec::new();
        for row in looks.iter().flat_map(|look| &look.row) {
            if let Some(remaining) = row.sighting(&self.clock_id, now) {
                sightings.push(json!([
                    row.name.as_str(),
                    row.token.as_i64(),
                    row.seq,
                    end_us(now, remaining)
                ]));
            }
        }
        if sightings.is_empty() {
            return Ok(());
        }
        let (sightings, clock_id) = (Value::from(sightings).to_string(), Arc::clone(&self.clock_id));
        let sight = move |_| sqlx::query(SIGHT).bind(sightings.clone()).bind(Arc::clone(&clock_id));
        self.persist(op, &file.writer, give_up, Want::Rows, sight).await.map(drop)
    }

    /// The rows of `look_many.sql` for a JSON array of names.
    pub(crate) async fn look_many(
        self: &Arc<Self>,
        file: &File,
        op: &'static str,
        names: Value,
    ) -> Result<Vec<SqliteRow>, BackendError> {
        let (sql, names, clock_id) = (LOOK_MANY.as_str(), names.to_string(), Arc::clone(&self.clock_id));
        let look = move |_| sqlx::query(sql).bind(names.clone()).bind(Arc::clone(&clock_id));
        self.query(op, &file.reader, look).await
    }

    /// One statement for the batch; what it renewed, by name and owner, and from when on.
    async fn renew_batch(
        self: &Arc<Self>,
        file: &File,
        renewals: &[Renewal],
    ) -> Result<(HashSet<(String, String)>, BootTime), BackendError> {
        const OP: &str = "renew";
        let row = |Renewal { claim, store_ttl, token_floor, .. }: &Renewal| {
            let floor = token_floor.map_or(0, Token::as_i64);
            json!([claim.name.as_str(), claim.owner.to_hex(), micros(*store_ttl), floor])
        };
        let batch = Value::from_iter(renewals.iter().map(row)).to_string();
        let shortest = renewals.iter().map(|renewal| renewal.store_ttl).min();
        let clock_id = Arc::clone(&self.clock_id);
        let Sent { rows, at, .. } = self
            .persist(OP, &file.renewer, self.give_up(shortest), Want::Rows, move |now| {
                sqlx::query(renew_sql())
                    .bind(batch.clone())
                    .bind(now_us(now))
                    .bind(Arc::clone(&clock_id))
                    .bind(end_us(now, Duration::ZERO))
            })
            .await?;
        let pair = |row: &SqliteRow| Ok((row.try_get(0)?, row.try_get(1)?));
        let renewed = rows.iter().map(pair).collect::<Result<_, _>>().map_err(|e| native(OP, e))?;
        Ok((renewed, at))
    }

    /// Renews the readers among the grants that the statement left out, and finds out why the others were, in their order.
    async fn not_renewed(
        self: &Arc<Self>,
        file: &File,
        renewals: &[&Renewal],
    ) -> Vec<Result<RenewAnswer, BackendError>> {
        const OP: &str = "renew";
        let names = Value::from_iter(renewals.iter().map(|renewal| renewal.claim.name.as_str()));
        let rows = match self.look_many(file, OP, names).await {
            Ok(rows) => rows,
            Err(e) => return renewals.iter().map(|_| Err(e.clone())).collect(),
        };
        let now = self.now();
        let looks: Vec<_> = rows.iter().map(|row| Look::without_floor(OP, row)).collect();
        let shared = renewals.iter().zip(&looks).filter(|(_, look)| look.as_ref().is_ok_and(Look::is_shared));
        let shared: Vec<Renewal> = shared.map(|(renewal, _)| Renewal::clone(renewal)).collect();
        let mut shared = self.renew_shared(file, shared).boxed().await.into_iter();
        let mut answer = |renewal: &Renewal, look: Result<Look, BackendError>| {
            let look = look?;
            if let Some(answer) = look.is_shared().then(|| shared.next()).flatten() {
                return answer;
            }
            match look.lost(renewal.claim.owner, &self.clock_id, now) {
                Some(cause) => Ok(RenewAnswer::Lost(cause)),
                None => {
                    let message = "the lease changed while it was being read: retry";
                    // why: the statement renewed nothing of this owner's.
                    Err(BackendError::new(ErrorKind::Unavailable, Effect::None, SCHEME, OP, message))
                }
            }
        };
        renewals
            .iter()
            .zip(looks)
            .map(|(renewal, look)| answer(renewal, look).map_err(|e| e.with_name(&renewal.claim.name)))
            .collect()
    }

    pub(crate) async fn renew_all(
        self: &Arc<Self>,
        file: &File,
        renewals: &[Renewal],
    ) -> Vec<Result<RenewAnswer, BackendError>> {
        let (renewed, from) = match self.renew_batch(file, renewals).await {
            Ok(renewed) => renewed,
            // One exhausted token refuses the whole statement: find out whose it is.
            Err(e) if e.kind() == ErrorKind::TokenRegression && renewals.len() > 1 => {
                let mut answers = Vec::with_capacity(renewals.len());
                for renewal in renewals {
                    answers.extend(Box::pin(self.renew_all(file, std::slice::from_ref(renewal))).await);
                }
                return answers;
            }
            Err(e) => return renewals.iter().map(|r| Err(e.clone().with_name(&r.claim.name))).collect(),
        };
        let is_renewed = |renewal: &Renewal| {
            let claim = &renewal.claim;
            renewed.contains(&(claim.name.as_str().to_owned(), claim.owner.to_hex()))
        };
        let left: Vec<&Renewal> = renewals.iter().filter(|renewal| !is_renewed(renewal)).collect();
        let mut left = match left.as_slice() {
            [] => Vec::new(),
            left => self.not_renewed(file, left).await,
        }
        .into_iter();
        renewals
            .iter()
            .map(|renewal| {
                if is_renewed(renewal) {
                    // The countdown began with the try that was answered.
                    let ttl = renewal.store_ttl;
                    return Ok(RenewAnswer::Renewed { anchor: from, ttl, revoke: None });
                }
                left.next().unwrap_or_else(|| {
                    let message = "the store gave no reason for refusing the renewal: retry";
                    // why: the statement renewed nothing of this owner's.
                    Err(BackendError::new(ErrorKind::Unavailable, Effect::None, SCHEME, "renew", message))
                })
            })
            .collect()
    }

    /// Ends the grant of one owner; whether it was there.
    pub(crate) async fn release(
        self: &Arc<Self>,
        file: &File,
        request: &ReleaseRequest,
    ) -> Result<bool, BackendError> {
        let (claim, keep) = (&request.claim, request.keep_for);
        let (name, clock_id) = (Arc::<str>::from(&claim.name), Arc::clone(&self.clock_id));
        let owner = Arc::<str>::from(claim.owner.to_hex());
        let until = if keep.is_zero() { 0 } else { end_us(request.sent_at, keep) };
        let ended = self
            .persist("release", &file.writer, self.give_up(None), Want::Changes, move |_| {
                with_room(release_sql(), 5)
                    .bind(Arc::clone(&name))
                    .bind(Arc::clone(&owner))
                    .bind(until)
                    .bind(micros(keep))
                    .bind(Arc::clone(&clock_id))
            })
            .await?;
        Ok(ended.changed > 0)
    }
}
