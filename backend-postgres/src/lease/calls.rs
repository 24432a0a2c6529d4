//! The statements' arguments and answers.

use std::sync::Arc;
use std::time::Duration;

use leasehold_backend_common::call::Call;
use leasehold_core::backend::Rival;
use leasehold_core::{
    AcquireRequest, Attempt, BackendError, BootTime, Contention, Effect, ErrorKind, Grant, LeaseName,
    Mode as Hold, QueueEntry, ReleaseRequest, Released, Semaphore, Token,
};
use sqlx::postgres::PgRow;

use crate::conn::login::Purpose;
use crate::core::Store;
use crate::error::{Does, ERRORS, bad_floor, strange};
use crate::lease::not_after::NotAfter;
use crate::lease::record::{Look, get, has_outlasted, micros, or_zero};
use crate::lease::released::Hint;
use crate::statements::{Literal, PgQuery, Statement};
use crate::{Mode, Pooler};

/// Longest `keep_for`: what is longer is for ever.
const KEEP_MAX: Duration = Duration::from_secs(100 * 366 * 24 * 3600);
/// How often an attempt is made when the server's clock was not known well enough to date it.
const DATINGS_MAX: u32 = 2;
/// How often an attempt is made that neither got the name nor saw who did: others are quicker each time.
const RACES_MAX: u32 = 16;
/// The same where a lock may be held beside the row, for as long as a transaction of a user's lasts.
const LOCK_RACES_MAX: u32 = 4;
/// The pause before a lock is tried again that has no holder yet.
const LOCKED_PAUSE: Duration = Duration::from_millis(10);

/// How long a name stays taken after its release, in microseconds: zero for not at all.
pub(crate) fn keep_micros(keep_for: Duration) -> i64 {
    micros(keep_for.min(KEEP_MAX))
}

/// An attempt's statement, with what all of them need.
pub(crate) fn acquire_query(statement: &Statement, request: &AcquireRequest, not_after: i64) -> PgQuery {
    statement
        .query()
        .bind(request.name.as_str().to_owned())
        .bind(request.owner.as_bytes().to_vec())
        .bind(micros(request.store_ttl))
        .bind(or_zero(request.token_floor))
        .bind(request.holder_info.to_json())
        .bind(not_after)
}

/// A release's statement.
pub(crate) fn release_query(statement: &Statement, request: &ReleaseRequest, channel: &str) -> PgQuery {
    statement
        .query()
        .bind(request.claim.name.as_str().to_owned())
        .bind(request.claim.owner.as_bytes().to_vec())
        .bind(keep_micros(request.keep_for))
        .bind(channel.to_owned())
}

pub(crate) fn granted_token(op: &'static str, token: i64) -> Result<Token, BackendError> {
    Token::try_from(token).map_err(|_| {
        let message = format!("the store granted an invalid token ({token})");
        ERRORS.unanswered(op, Does::Write, ErrorKind::TokenRegression, message)
    })
}

/// What the statement answered to one attempt.
pub(crate) enum Tried {
    Granted(Grant),
    Held(Contention),
    /// The other mode has the name.
    Elsewhere,
    /// It came after its last moment.
    Late,
    /// The name was free, or became so, and somebody else was quicker.
    Raced,
}

impl Store {
    /// One attempt.
    pub(crate) async fn attempt(self: &Arc<Self>, request: &AcquireRequest) -> Result<Attempt, BackendError> {
        const OP: &str = "acquire";
        let limit = self.config.op_timeout.min(request.store_ttl);
        let (mut call, latest) = (self.lease_call(OP, request.store_ttl), self.now() + request.store_ttl);
        self.overdue.forget(&request.name, request.owner);
        let (mut late, mut raced) = (0, 0);
        loop {
            match self.attempt_once(call, request, latest).await? {
                Tried::Granted(mut grant) => {
                    if let (Some(Rival::Lock(lock)), Hold::Exclusive) = (&request.rival, request.mode) {
                        let query = || self.statements.mark_lock.query().bind(lock.as_str().to_owned());
                        let marked =
                            Box::pin(self.run(call.continued(), Does::Write, Purpose::Calls, query)).await;
                        grant.is_unrivalled = !marked.map_err(BackendError::with_unknown_effect)?.is_empty();
                    }
                    return Ok(self.granted(grant));
                }
                Tried::Held(seen) => {
                    if !seen.is_outdated {
                        self.released.refused(&request.name, self.now());
                    }
                    return Ok(Attempt::Held(seen));
                }
                Tried::Elsewhere => {
                    self.released.refused(&request.name, self.now());
                    let query = || self.statements.look.query().bind(vec![request.name.as_str().to_owned()]);
                    let rows = self.run(call.continued(), Does::Read, Purpose::Calls, query).await?;
                    let look = Look::read(OP, rows.first().ok_or_else(|| strange(OP, Does::Read))?)?;
                    // A transaction of a user's shows no holder.
                    return Ok(Attempt::Held(look.contention().unwrap_or_default()));
                }
                Tried::Late => {
                    late += 1;
                    if late >= DATINGS_MAX {
                        // why: the statement looked at the clock before it wrote anything.
                        let message = format!(
                            "the request took longer than {limit:?} to reach the server, which refused it as late"
                        );
                        return Err(ERRORS.refused(OP, ErrorKind::Timeout, message));
                    }
                }
                Tried::Raced => {
                    raced += 1;
                    let is_lock = self.config.mode == Mode::Advisory;
                    if raced >= if is_lock { LOCK_RACES_MAX } else { RACES_MAX } {
                        return Ok(Attempt::Held(Contention::default()));
                    }
                    // The first time the name has its row now. Then whoever has the lock is about to commit, if he does.
                    if is_lock && raced > 1 {
                        self.context.sleep(LOCKED_PAUSE).await;
                    }
                }
            }
            call = call.continued();
        }
    }

    fn granted(self: &Arc<Self>, grant: Grant) -> Attempt {
        self.entries.take(&grant.owner);
        self.holds_for(grant.ttl);
        self.warm_up();
        Attempt::Granted(grant)
    }

    async fn attempt_once(
        self: &Arc<Self>,
        mut call: Call<'_>,
        request: &AcquireRequest,
        latest: BootTime,
    ) -> Result<Tried, BackendError> {
        let op = call.op();
        let not_after = &NotAfter::new(&self.conn.clock, call.at_most(latest));
        // Boxed, so that they do not enlarge the future of an exclusive attempt.
        match (self.config.mode, request.mode) {
            (Mode::Rows, Hold::Shared) => Box::pin(self.attempt_reader(call, request, not_after)).await,
            (Mode::Rows, Hold::Permits(permits)) => {
                Box::pin(self.attempt_permits(call, request, permits, not_after)).await
            }
            (Mode::Rows, _) => {
                if let Some(hint) = self.released.take(&request.name, self.now()) {
                    let statement = match hint {
                        Hint::OwnRelease => &self.statements.reacquire,
                        Hint::Notified => &self.statements.take_turn,
                    };
                    let query = || acquire_query(statement, request, not_after.stamp());
                    let rows = self.run_for(&request.owner, call, Does::Write, Purpose::Calls, query).await?;
                    if !rows.is_empty() {
                        return self.tried(op, request, not_after.sent(), &rows);
                    }
                    call = call.continued();
                }
                let query = || acquire_query(&self.statements.acquire, request, not_after.stamp());
                let rows = self.run_for(&request.owner, call, Does::Write, Purpose::Calls, query).await?;
                self.tried(op, request, not_after.sent(), &rows)
            }
            (Mode::Advisory, _) => {
                let (not_after, deadline) = (not_after.stamp(), call.at_most(latest).deadline());
                self.attempt_lock(self.call_until(op, deadline), request, not_after).await
            }
        }
    }

    /// The grant of a lock, from the answer to its attempt.
    pub(super) fn granted_row(
        &self,
        op: &'static str,
        request: &AcquireRequest,
        token: i64,
        row: &PgRow,
    ) -> Result<Tried, BackendError> {
        let mut grant = Grant::of(request, granted_token(op, token)?);
        if matches!(request.rival, Some(Rival::Permits(_))) {
            grant.is_unrivalled = get(op, row, "has_no_permits")?;
        }
        Ok(Tried::Granted(grant))
    }

    /// What an attempt came to.
    pub(crate) fn tried(
        &self,
        op: &'static str,
        request: &AcquireRequest,
        not_after: i64,
        rows: &[PgRow],
    ) -> Result<Tried, BackendError> {
        let row = rows.first().ok_or_else(|| strange(op, Does::Write))?;
        let missed = self.late_or_raced(op, row, not_after)?;
        if let Some(token) = get(op, row, "granted")? {
            return self.granted_row(op, request, token, row);
        }
        let look = Look::read(op, row)?;
        if let Some(seen) = look.contention()
            && look.row.as_ref().is_none_or(|row| row.owner != Some(request.owner))
        {
            return Ok(Tried::Held(seen));
        }
        if look.is_elsewhere {
            return Ok(Tried::Elsewhere);
        }
        if get::<bool>(op, row, "queued")? && look.row.is_some_and(|row| row.owner != Some(request.owner)) {
            let mut seen = Contention::new(None, Some(QueueEntry::TTL_MAX));
            seen.is_reserved_for_waiter = true;
            return Ok(Tried::Held(seen));
        }
        Ok(missed)
    }

    /// Learns the server's time from an answer, and says why the attempt has failed if it was neither granted nor refused.
    pub(super) fn late_or_raced(
        &self,
        op: &'static str,
        row: &PgRow,
        not_after: i64,
    ) -> Result<Tried, BackendError> {
        let server_us = u64::try_from(get::<i64>(op, row, "server_us")?).unwrap_or(0);
        self.conn.clock.learn(server_us, self.now());
        leasehold_core::metrics::store_clock(crate::SCHEME, server_us, &self.context);
        let is_late = i64::try_from(server_us).unwrap_or(i64::MAX) > not_after;
        Ok(if is_late { Tried::Late } else { Tried::Raced })
    }

    /// Ends the grant of one owner.
    pub(crate) async fn release(
        self: &Arc<Self>,
        request: &ReleaseRequest,
    ) -> Result<Released, BackendError> {
        const OP: &str = "release";
        let mut call = self.new_call(OP).releasing();
        self.overdue.forget(&request.claim.name, request.claim.owner);
        let (mut timed_out, mut may_have_ended) = (None, false);
        if self.config.mode == Mode::Advisory {
            // The session gets half of the time, which must cover a round trip.
            let deadline = call.first_deadline().max(self.now() + self.conn.pace.allowance() * 2);
            call = self.call_until(OP, deadline).releasing();
            match self.release_lock(call, request).await {
                Ok(Some(released)) => return Ok(released),
                Ok(None) => {}
                Err(error) => {
                    may_have_ended = error.effect() == Effect::Unknown;
                    timed_out = (error.kind() == ErrorKind::Timeout).then_some(error);
                }
            }
        }
        let released = self.release_row(call, request, timed_out).await;
        released.map_err(|error| if may_have_ended { error.with_unknown_effect() } else { error })
    }

    /// Ends the grant in its row. `timed_out` is the error of an attempt on the lease's own session.
    async fn release_row(
        self: &Arc<Self>,
        call: Call<'_>,
        request: &ReleaseRequest,
        timed_out: Option<BackendError>,
    ) -> Result<Released, BackendError> {
        const OP: &str = "release";
        let purpose = if request.claim.token.is_none() { self.clean_up_purpose() } else { Purpose::Calls };
        if self.release_as(call, purpose, request.claim.mode, request).await? {
            return Ok(Released::Released);
        }
        let query = |text: &Statement| release_query(text, request, &self.channel);
        let rows = self.run(call, Does::Write, purpose, || query(&self.statements.release)).await?;
        if !rows.is_empty() {
            self.after_release(request);
            self.evict(self.new_call(OP).releasing(), &request.claim.name, None).await;
            return Ok(Released::Released);
        }
        let rows = self.run(call, Does::Write, Purpose::Calls, || query(&self.statements.settle)).await?;
        let row = rows.first().ok_or_else(|| strange(OP, Does::Write))?;
        if get::<i64>(OP, row, "ended")? > 0 {
            self.evict(self.new_call(OP).releasing(), &request.claim.name, None).await;
            return Ok(Released::Released);
        }
        // The claim's mode is only a hint, and `settle` may have waited for a reader's grant.
        if self.release_as(call, Purpose::Calls, Hold::Shared, request).await? {
            return Ok(Released::Released);
        }
        // The release on the session may be what ended the grant.
        if let Some(error) = timed_out {
            return Err(error);
        }
        let seen = Look::read(OP, row)?.contention().and_then(|seen| seen.holder);
        Ok(match seen {
            Some(by) => Released::NotHeld { by: Some(by).filter(|by| !has_outlasted(by, &request.claim)) },
            None => Released::AlreadyReleased,
        })
    }

    /// Whether it has released the grant as a reader's or as a permit.
    async fn release_as(
        self: &Arc<Self>,
        call: Call<'_>,
        purpose: Purpose,
        mode: Hold,
        request: &ReleaseRequest,
    ) -> Result<bool, BackendError> {
        let name = &request.claim.name;
        let queue = match mode {
            _ if !self.has_modes() => return Ok(false),
            Hold::Shared => None,
            Hold::Permits(_) => Some(Semaphore::of(name).map_or_else(|| name.clone(), |it| it.queue())),
            _ => return Ok(false),
        };
        let (statements, release) = (&self.statements, |text| release_query(text, request, &self.channel));
        let query = || match &queue {
            None => release(&statements.release_reader),
            Some(queue) if queue == name => statements.await_permits.query().bind(name.as_str().to_owned()),
            Some(queue) => release(&statements.release_permit).bind(queue.as_str().to_owned()),
        };
        let rows = Box::pin(self.run(call, Does::Write, purpose, query)).await?;
        Ok(!rows.is_empty() && queue.as_ref() != Some(name))
    }

    /// Remembers a name that is free now.
    pub(crate) fn after_release(&self, request: &ReleaseRequest) {
        if request.keep_for.is_zero() {
            self.released.add(&request.claim.name, Hint::OwnRelease);
        }
    }

    /// Names as they are.
    pub(crate) async fn look(
        self: &Arc<Self>,
        op: &'static str,
        names: &[&LeaseName],
    ) -> Result<Vec<Result<Look, BackendError>>, BackendError> {
        let (statement, call) = (&self.statements.look, self.new_call(op));
        let unprepared = match names {
            [name] => self.run_unprepared(call, Does::Read, statement, &[Literal::Names(name)]).await,
            _ => None,
        };
        let names: Vec<String> = names.iter().map(|name| name.as_str().to_owned()).collect();
        let query = || statement.query().bind(names.clone());
        let rows = match unprepared {
            Some(rows) => rows?,
            None => self.run(call, Does::Read, Purpose::Calls, query).await?,
        };
        let counted = |look: Look| Look { waiting: self.known_waiters(look.waiting), ..look };
        Ok(rows.iter().map(|row| Look::read(op, row).map(counted)).collect())
    }

    /// Behind a pooler a wait begins outside the queue, so an empty one does not show that nobody waits.
    pub(crate) fn known_waiters(&self, entries: Option<u64>) -> Option<u64> {
        entries.filter(|entries| *entries > 0 || self.config.pooler == Pooler::None)
    }

    /// As [`Store::look`], but one corrupt row fails the call.
    pub(crate) async fn look_all(
        self: &Arc<Self>,
        op: &'static str,
        names: &[LeaseName],
    ) -> Result<Vec<Look>, BackendError> {
        let names: Vec<&LeaseName> = names.iter().collect();
        self.look(op, &names).await?.into_iter().collect()
    }
}

/// A floor that was to be raised, and is not there.
pub(crate) fn raised(op: &'static str, rows: &[PgRow]) -> Result<(), BackendError> {
    if rows.is_empty() { Err(bad_floor(op)) } else { Ok(()) }
}
