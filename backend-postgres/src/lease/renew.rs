//! Renewals: a call that races the overdue ones, and the statements for leases in rows.

use std::future::pending;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::{BoxFuture, Either, poll_immediate, select};
use leasehold_core::{BackendError, BootTime, ErrorKind, RenewAnswer, Renewal};
use sqlx::postgres::PgRow;

use crate::Mode;
use crate::conn::login::Purpose;
use crate::core::Store;
use crate::error::{Does, ERRORS, is_disk_full, is_exhausted, is_lock_timeout, strange};
use crate::lease::overdue::{Answers, Batch};
use crate::lease::record::{Look, get, micros, or_zero};
use crate::statements::{PgQuery, Statement};

const OP: &str = "renew";
/// How long a call waits for locked rows at most. A waiter locks a row for milliseconds.
const LOCK_WAIT_MAX: Duration = Duration::from_millis(500);
/// The least that one of many locked rows is waited for.
const LOCK_WAIT_MIN: Duration = Duration::from_millis(10);

/// A batch's statement.
pub(crate) fn renew_query(statement: &Statement, renewals: &[&Renewal]) -> PgQuery {
    let names: Vec<String> = renewals.iter().map(|r| r.claim.name.as_str().to_owned()).collect();
    let owners: Vec<Vec<u8>> = renewals.iter().map(|r| r.claim.owner.as_bytes().to_vec()).collect();
    let ttls: Vec<i64> = renewals.iter().map(|r| micros(r.store_ttl)).collect();
    let floors: Vec<i64> = renewals.iter().map(|r| or_zero(r.token_floor)).collect();
    statement.query().bind(names).bind(owners).bind(ttls).bind(floors)
}

/// The statement for the renewals of one row that waits for its lock.
pub(crate) fn waiting_query(statement: &Statement, renewals: &[&Renewal], wait: Duration) -> PgQuery {
    renew_query(statement, renewals).bind(wait.max(LOCK_WAIT_MIN).as_millis().to_string())
}

/// A call that its caller drives. If it is dropped after it was sent, it becomes overdue.
struct Running<'a> {
    store: &'a Store,
    batch: Arc<Batch>,
    future: Option<BoxFuture<'static, Answers>>,
    /// An earlier call answered in its place.
    is_overtaken: bool,
}

impl Drop for Running<'_> {
    fn drop(&mut self) {
        let (store, batch) = (self.store, Arc::clone(&self.batch));
        let Some(future) = self.future.take().filter(|_| batch.is_sent.load(Ordering::Relaxed)) else {
            return;
        };
        // Answers would extend it, but the client assumes that nothing arrives later than one timeout from now.
        let (context, limit, count) = (store.context.clone(), store.config.op_timeout, batch.renewals.len());
        let until = store.now() + limit;
        let future: BoxFuture<'static, Answers> = Box::pin(async move {
            let answers = context.timeout_at(until, future).await;
            answers.unwrap_or_else(|| vec![Err(ERRORS.timed_out(OP, Does::Write, limit)); count])
        });
        let is_pooled = store.config.mode == Mode::Rows;
        if is_pooled && !self.is_overtaken {
            store.renewals.went_silent();
        }
        store.overdue.adopt(&store.context, batch, future, is_pooled);
    }
}

impl Store {
    /// Renews a batch.
    pub(crate) async fn renew_all(self: &Arc<Self>, renewals: &[Renewal]) -> Answers {
        let shortest = renewals.iter().map(|r| r.store_ttl).min().unwrap_or_default();
        self.renewals.reconnect.pauses.hurry(shortest);
        self.holds_for(renewals.iter().map(|r| r.store_ttl).max().unwrap_or_default());
        let answers = self.first_answers(renewals, self.now() + self.config.op_timeout.min(shortest)).await;
        self.overdue.supersede(renewals, &answers);
        answers
    }

    async fn first_answers(self: &Arc<Self>, renewals: &[Renewal], deadline: BootTime) -> Answers {
        let has_sessions = self.config.mode == Mode::Advisory
            && renewals.iter().all(|renewal| self.sessions.held(renewal.claim.owner).is_some());
        let mut earlier = pin!(self.overdue.answers(renewals, self.now()));
        // On a lease's own session, another statement would only queue behind the overdue one.
        let known =
            if has_sessions { Some((&mut earlier).await) } else { poll_immediate(&mut earlier).await };
        let is_pending = match known {
            Some(Some(answers)) => return answers,
            known => known.is_none(),
        };
        let earlier = pin!(async {
            if is_pending && let Some(answers) = earlier.await { answers } else { pending().await }
        });
        let batch = Arc::new(Batch { renewals: renewals.to_vec(), deadline, is_sent: has_sessions.into() });
        let mut running =
            Running { store: self, batch: Arc::clone(&batch), future: None, is_overtaken: false };
        let store = Arc::clone(self);
        let future = running.future.insert(Box::pin(async move {
            match store.config.mode {
                Mode::Rows => store.renew_rows(&batch).await,
                Mode::Advisory => store.renew_locks("renew", &batch.renewals).await,
            }
        }));
        match select(future, earlier).await {
            Either::Left((answers, _)) => {
                running.future = None;
                answers
            }
            Either::Right((answers, _)) => {
                running.is_overtaken = true;
                answers
            }
        }
    }

    /// How long a call waits for locked rows: at most half of the time that the watchdog gives a try.
    pub(crate) fn lock_wait(&self, ttl: Duration) -> Duration {
        LOCK_WAIT_MAX.min(ttl / 12).min(self.config.op_timeout / 2)
    }

    /// Renews the rows that are not locked in one statement, and then waits for each of the others.
    async fn renew_rows(self: &Arc<Self>, batch: &Batch) -> Vec<Result<RenewAnswer, BackendError>> {
        let renewals: Vec<&Renewal> = batch.renewals.iter().collect();
        let pick = |chosen: &[usize]| chosen.iter().map(|&i| renewals[i]).collect::<Vec<_>>();
        // A wrong hint looks like a locked row, with the right kind for the next statement.
        let hint = |it: &Renewal| it.claim.mode == leasehold_core::Mode::Shared && self.has_modes();
        let mut answers: Vec<_> = renewals.iter().map(|it| Renewed::Locked { is_reader: hint(it) }).collect();
        let (readers, others): (Vec<_>, Vec<_>) = (0..renewals.len()).partition(|&i| hint(renewals[i]));
        for (statement, chosen) in
            [(&self.statements.renew, others), (&self.statements.renew_readers, readers)]
        {
            if !chosen.is_empty() {
                let renewed = self.renew_some(statement, &pick(&chosen), batch).await;
                chosen.into_iter().zip(renewed).for_each(|(i, renewed)| answers[i] = renewed);
            }
        }
        let shortest = renewals.iter().map(|r| r.store_ttl).min().unwrap_or_default();
        let end = batch.deadline.min(self.now() + self.lock_wait(shortest));
        let mut locked: Vec<usize> = (0..answers.len()).filter(|&i| answers[i].is_locked()).collect();
        while let Some(&first) = locked.first().filter(|_| self.now() < end) {
            let is_reader = |i: usize| matches!(answers[i], Renewed::Locked { is_reader: true });
            let statements = &self.statements;
            let statement =
                if is_reader(first) { &statements.renew_readers_waiting } else { &statements.renew_waiting };
            // The readers of one name wait for its row together.
            let is_with_first = |i: usize| {
                is_reader(first) && is_reader(i) && renewals[i].claim.name == renewals[first].claim.name
            };
            let chosen: Vec<usize> = locked.extract_if(.., |i| *i == first || is_with_first(*i)).collect();
            // A row that stays locked must leave time for the others.
            let share = end.since(self.now()) / (locked.len() as u32 + 1);
            let query = || waiting_query(statement, &pick(&chosen), share);
            let rows =
                self.run(self.call_until(OP, batch.deadline), Does::Write, Purpose::Renewals, query).await;
            for (at, i) in chosen.into_iter().enumerate() {
                answers[i] = match &rows {
                    Ok(rows) => Renewed::first(OP, renewals[i], rows.get(at..).unwrap_or_default()),
                    Err(e) if is_lock_timeout(e) => continue,
                    Err(e) => Renewed::Answer(Err(e.clone())),
                };
                // The grant ended during the wait, which only a new statement sees.
                if answers[i].is_locked() {
                    locked.push(i);
                }
            }
        }
        let answer = |(renewal, renewed): (&Renewal, Renewed)| {
            renewed.answer(OP).map_err(|e| e.with_name(&renewal.claim.name))
        };
        renewals.into_iter().zip(answers).map(answer).collect()
    }

    async fn renew_some(
        self: &Arc<Self>,
        statement: &Statement,
        renewals: &[&Renewal],
        batch: &Batch,
    ) -> Vec<Renewed> {
        let query = || {
            batch.is_sent.store(true, Ordering::Relaxed);
            renew_query(statement, renewals)
        };
        let rows = self.run(self.call_until(OP, batch.deadline), Does::Write, Purpose::Renewals, query).await;
        match rows {
            Ok(rows) if rows.len() == renewals.len() => {
                renewals.iter().zip(&rows).map(|(renewal, row)| Renewed::read(OP, renewal, row)).collect()
            }
            Ok(_) => renewals.iter().map(|_| Renewed::Answer(Err(strange(OP, Does::Write)))).collect(),
            // One exhausted token fails the whole statement, and so does one row without room.
            Err(e)
                if (is_exhausted(&e) || is_disk_full(&e))
                    && renewals.len() > 1
                    && self.now() < batch.deadline =>
            {
                Box::pin(self.renew_halves(statement, renewals, batch)).await
            }
            // One statement carried them all: nobody knows of any.
            Err(e) => renewals.iter().map(|_| Renewed::Answer(Err(e.clone()))).collect(),
        }
    }

    /// Renews a batch that failed as a whole in two halves, each of which may be split again.
    ///
    /// A page has room for new versions of some of its rows, and the server reclaims the old versions after each commit.
    /// So smaller batches fit into a table that cannot grow. Neighbours in a batch tend to share a page, which is why each
    /// half takes every second renewal.
    async fn renew_halves(
        self: &Arc<Self>,
        statement: &Statement,
        renewals: &[&Renewal],
        batch: &Batch,
    ) -> Vec<Renewed> {
        let half = |first| renewals.iter().copied().skip(first).step_by(2).collect::<Vec<_>>();
        let even = self.renew_some(statement, &half(0), batch).await;
        let mut odd = self.renew_some(statement, &half(1), batch).await.into_iter();
        even.into_iter().flat_map(|answer| std::iter::once(answer).chain(odd.next())).collect()
    }
}

/// What became of one renewal.
pub(crate) enum Renewed {
    Answer(Result<RenewAnswer, BackendError>),
    /// Skipped: somebody has locked the row.
    Locked {
        is_reader: bool,
    },
}

impl Renewed {
    fn is_locked(&self) -> bool {
        matches!(self, Renewed::Locked { .. })
    }

    /// Reads the response to a statement with one renewal.
    pub(crate) fn first(op: &'static str, renewal: &Renewal, rows: &[PgRow]) -> Self {
        match rows.first() {
            Some(row) => Renewed::read(op, renewal, row),
            None => Renewed::Answer(Err(strange(op, Does::Write))),
        }
    }

    pub(crate) fn answer(self, op: &'static str) -> Result<RenewAnswer, BackendError> {
        match self {
            Renewed::Answer(answer) => answer,
            Renewed::Locked { .. } => {
                let message = "the name's row is locked by another transaction: the renewal is retried. Look \
                     for a long transaction on the tables of leasehold";
                Err(ERRORS.unanswered(op, Does::Write, ErrorKind::Unavailable, message))
            }
        }
    }

    fn read(op: &'static str, renewal: &Renewal, row: &PgRow) -> Self {
        match get::<bool>(op, row, "renewed") {
            Ok(true) => return Renewed::Answer(Ok(RenewAnswer::renewed(renewal))),
            Ok(false) => {}
            Err(e) => return Renewed::Answer(Err(e)),
        }
        match Look::read(op, row) {
            Ok(look) => match look.lost(&renewal.claim) {
                Some(cause) => Renewed::Answer(Ok(RenewAnswer::Lost(cause))),
                None => Renewed::Locked {
                    is_reader: look.row.is_some_and(|row| row.has_reader(renewal.claim.owner)),
                },
            },
            Err(e) => Renewed::Answer(Err(e)),
        }
    }
}
