//! Leases that are session-level advisory locks: each has a connection of its own, and ends with it.
//!
//! 1. **Acquire** takes a session that holds nothing, or opens one, and sends one statement: the lock, and then owner and
//!    token in the name's row, whose number is the lock's. A refused attempt puts the session back.
//! 2. **Renew** is one statement on the lease's own session: it moves the end in the row, and is the sign of life by which the
//!    server goes on keeping the session. Where it ends, so does the lease; it is never locked again behind its holder. The
//!    holder is told soon, not at the next renewal ([`crate::lease::lookout`]).
//! 3. **The server cuts off** a session that was silent for a ttl (`idle_session_timeout`): a frozen holder has no lock then.
//! 4. **Release** ends the grant in the row and gives up the lock in one statement, and puts the session back.
//!
//! The lock and the row both have to be free. After an unclean end (a killed process, a session that an operator ended, a
//! failover, which no session lock survives) the row still tells until when the old holder may believe in its lease, and
//! nobody is granted the name before. While a session lives, its lock holds whatever the server's clock does.
//!
//! What can go wrong, and where it is handled:
//! * A caller goes away in the middle: what it asked for runs to its end in a task of its own on the I/O runtime, and the
//!   release by owner finds the same session, behind it ([`Seat::turn`]).
//! * A statement fails: its session is closed, since a lock that it took is not rolled back. A cancelled renewal took none.
//! * A session is silent: an acquire or a release closes it when its time is over, and goes another way. A renewal goes on
//!   waiting until the lease is over, since the lease ends with the session.
//! * The server does not notice that a session was closed, and keeps its lock: it is told to end it ([`Store::evict`]), as it
//!   is when somebody else ended the grant. The row names the session, so that no other one is hit.
//! * Another client of the same owner moves the grant's end, which it cannot do to the session's idle timeout: it marks the row
//!   ([`Store::disown`]). The grant then outlives its session, and the first acquire after its end has the session ended.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use leasehold_backend_common::call::Call;
use leasehold_core::{
    AcquireRequest, BackendError, BootTime, Claim, Effect, ErrorKind, Grant, LeaseName, LostCause, OwnerId,
    ReleaseRequest, Released, RenewAnswer, Renewal, Token,
};
use sqlx::postgres::PgRow;

use crate::conn::login::Purpose;
use crate::core::Store;
use crate::error::{Does, ERRORS, strange};
use crate::lease::calls::{Tried, acquire_query, release_query};
use crate::lease::record::{Look, get, micros, or_zero};
use crate::lease::released::Hint;
use crate::lease::renew::{Renewed, waiting_query};
use crate::lease::sessions::Seat;
use crate::statements::{Literal, Statements};

/// How long a session may be silent, in whole ms, rounded up: as long as its row says that the name is taken.
fn cut_off_ms(store_ttl: Duration) -> u64 {
    u64::try_from(store_ttl.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX).clamp(1, i32::MAX as u64)
}

impl Store {
    /// One attempt at a lock.
    pub(crate) async fn attempt_lock(
        self: &Arc<Self>,
        call: Call<'_>,
        request: &AcquireRequest,
        not_after: i64,
    ) -> Result<Tried, BackendError> {
        let op = call.op();
        let is_repeated = self.sessions.held(request.owner).is_some();
        let seat = self.sessions.seat(&self.conn, call, request.owner).await?;
        let locking =
            Arc::clone(self).lock(op, Arc::clone(&seat), request.clone(), not_after, call.first_deadline());
        let locked = if is_repeated {
            self.in_background(call, locking).await
        } else {
            self.to_its_end(call, locking).await
        };
        let rows = match locked {
            Ok(Some(rows)) => rows,
            Ok(None) => {
                // It may have ended with a grant that nobody knows of, and the server not have noticed.
                self.evict(self.new_call(op).continued(), &request.name, Some(request.owner)).await;
                self.sessions.forget(request.owner, &seat);
                return Ok(Tried::Raced);
            }
            Err(error) => {
                // Where it is unknown, the next attempt of this owner finds the session that ended, and has it evicted.
                if error.effect() == Effect::None {
                    self.sessions.forget(request.owner, &seat);
                }
                return Err(error);
            }
        };
        let row = rows.first().ok_or_else(|| strange(op, Does::Write))?;
        let tried = self.tried(op, request, not_after, &rows);
        if matches!(tried, Ok(Tried::Granted(_))) {
            return tried;
        }
        let call = call.continued();
        if !get::<bool>(op, row, "present")? {
            let query = || self.statements.lock_name.query().bind(request.name.as_str().to_owned());
            let (statement, name) = (&self.statements.lock_name, [Literal::Name(&request.name)]);
            // The prepared statement also repeats itself where a number was taken.
            if !matches!(self.run_unprepared(call, Does::Write, statement, &name).await, Some(Ok(_))) {
                self.run(call, Does::Write, self.idle_purpose(), query).await?;
            }
            return tried;
        }
        match Look::read(op, row)?.row.and_then(|row| Some((row.owner?, row.live))) {
            Some((owner, true)) if owner == request.owner => self.ask_again(call, request).await,
            Some((_, false)) if matches!(tried, Ok(Tried::Raced)) => {
                // No row has a new owner, so this ends only the session of a marked grant.
                self.evict(self.new_call(op).continued(), &request.name, Some(OwnerId::random())).await;
                tried
            }
            _ => tried,
        }
    }

    /// Asks for a lock on a session, and puts that back if it is refused.
    async fn lock(
        self: Arc<Self>,
        op: &'static str,
        seat: Arc<Seat>,
        request: AcquireRequest,
        not_after: i64,
        deadline: BootTime,
    ) -> Result<Option<Vec<PgRow>>, BackendError> {
        let call = self.call_until(op, deadline);
        let mut session = seat.turn(&self.context, deadline).await;
        let cut_off_ms = cut_off_ms(request.store_ttl);
        let query = |statement| acquire_query(statement, &request, not_after).bind(cut_off_ms.to_string());
        let Statements { lock_acquire, lock_reacquire, .. } = &*self.statements;
        let is_guessed = session.as_ref().is_some_and(|held| !held.has_lease)
            && self.released.take(&request.name, self.now()) == Some(Hint::OwnRelease);
        let first = if is_guessed { lock_reacquire } else { lock_acquire };
        let mut asked = self.ask(call, &seat, &mut session, query(first)).await;
        if is_guessed && matches!(&asked, Ok(Some(rows)) if rows.is_empty()) {
            asked = self.ask(call, &seat, &mut session, query(lock_acquire)).await;
        }
        let read = |rows: &[PgRow]| {
            let row = rows.first().ok_or_else(|| strange(op, Does::Write))?;
            Ok::<_, BackendError>((
                get::<Option<i64>>(op, row, "granted")?.is_some(),
                get::<bool>(op, row, "locked")?,
            ))
        };
        let answer = match asked.and_then(|rows| rows.map(|rows| Ok((read(&rows)?, rows))).transpose()) {
            Ok(answer) => answer,
            Err(error) => {
                // The lock may be this session's all the same: it is given up with it. A lease that was there stays.
                if !session.as_ref().is_some_and(|held| held.has_lease) {
                    *session = None;
                }
                return Err(error);
            }
        };
        let (Some(((is_granted, has_lock), rows)), Some(held)) = (answer, session.as_mut()) else {
            return Ok(None);
        };
        self.look_after_sessions();
        if is_granted {
            (held.has_lease, held.cut_off_ms) = (true, cut_off_ms);
        } else if !held.has_lease {
            // A wrong guess may have left the lock too.
            let is_free = !(has_lock || is_guessed) || {
                let query = self.statements.lock_give_back.query();
                matches!(self.ask(call, &seat, &mut session, query).await, Ok(Some(_)))
            };
            self.sessions.forget(request.owner, &seat);
            let held = session.take();
            if let Some(held) = held.filter(|_| is_free) {
                held.taken.put_back();
            }
        }
        Ok(Some(rows))
    }

    /// The owner's own grant, whose lock another session has, or this one already.
    async fn ask_again(
        self: &Arc<Self>,
        call: Call<'_>,
        request: &AcquireRequest,
    ) -> Result<Tried, BackendError> {
        let query = || {
            let query = self.statements.lock_again.query().bind(request.name.as_str().to_owned());
            let query = query.bind(request.owner.as_bytes().to_vec()).bind(micros(request.store_ttl));
            query.bind(or_zero(request.token_floor))
        };
        let rows = self.run(call, Does::Write, Purpose::Calls, query).await?;
        let Some(row) = rows.first() else { return Ok(Tried::Raced) };
        let token = Token::try_from(get::<i64>(call.op(), row, "token")?)
            .map_err(|_| strange(call.op(), Does::Write))?;
        self.disown(call, &request.claim()).await;
        Ok(Tried::Granted(Grant::of(request, token)))
    }

    /// Marks a grant whose end was set outside its own session.
    async fn disown(self: &Arc<Self>, call: Call<'_>, claim: &Claim) {
        let (name, owner) = (claim.name.as_str(), claim.owner.as_bytes());
        let query = || self.statements.lock_disown.query().bind(name.to_owned()).bind(owner.to_vec());
        // Without the mark, the name stays taken until the session's idle timeout.
        let _ = self.run(call, Does::Write, Purpose::Renewals, query).await;
    }

    /// Renews leases, each on its own session.
    pub(crate) async fn renew_locks(
        self: &Arc<Self>,
        op: &'static str,
        renewals: &[Renewal],
    ) -> Vec<Result<RenewAnswer, BackendError>> {
        if let Err(error) = self.conn.refuse_closed(op) {
            return renewals.iter().map(|r| Err(error.clone().with_name(&r.claim.name))).collect();
        }
        let answers = renewals.iter().map(|renewal| async move {
            let answer = self.renew_lock(op, renewal).await;
            answer.map_err(|e| e.with_name(&renewal.claim.name))
        });
        join_all(answers).await
    }

    async fn renew_lock(
        self: &Arc<Self>,
        op: &'static str,
        renewal: &Renewal,
    ) -> Result<RenewAnswer, BackendError> {
        let call = self.lease_call(op, renewal.store_ttl);
        let Some(seat) = self.sessions.held(renewal.claim.owner) else {
            return self.renew_elsewhere(call, renewal, None).await;
        };
        let renewing =
            Arc::clone(self).renew_on(op, Arc::clone(&seat), renewal.clone(), call.first_deadline());
        match self.in_background(call, renewing).await? {
            Some(answer) => Ok(answer),
            // It has ended, and its owner may have been granted the name again through another client.
            None => self.renew_elsewhere(call, renewal, Some(seat.pid)).await,
        }
    }

    /// Renews a lease on its own session; none when that has ended, and the lock with it.
    async fn renew_on(
        self: Arc<Self>,
        op: &'static str,
        seat: Arc<Seat>,
        renewal: Renewal,
        deadline: BootTime,
    ) -> Result<Option<RenewAnswer>, BackendError> {
        let Some(mut session) = self.context.timeout_at(deadline, seat.session.lock()).await else {
            let message = "the previous renewal is still in progress";
            return Err(ERRORS.unanswered(op, Does::Write, ErrorKind::Timeout, message));
        };
        let Some(held) = session.as_ref() else { return Ok(None) };
        // A session that is silent for so long is cut off by the server, if that still lives.
        let call = self.call_until(op, deadline.max(self.now() + Duration::from_millis(held.cut_off_ms)));
        let cut_off_ms = cut_off_ms(renewal.store_ttl);
        if cut_off_ms != held.cut_off_ms {
            let query = self.statements.lock_time.query().bind(cut_off_ms.to_string());
            let told = self.ask(call, &seat, &mut session, query).await;
            if let (Ok(Some(_)), Some(held)) = (told, session.as_mut()) {
                held.cut_off_ms = cut_off_ms;
            }
        }
        let query =
            waiting_query(&self.statements.renew_waiting, &[&renewal], self.lock_wait(renewal.store_ttl));
        match self.ask(call, &seat, &mut session, query).await {
            Ok(Some(rows)) => {
                let answer = Renewed::first(op, &renewal, &rows).answer(op)?;
                if matches!(answer, RenewAnswer::Lost(_)) {
                    // What is lost is not held any more: the lock goes with its session.
                    *session = None;
                }
                Ok(Some(answer))
            }
            // Unknown what became of the statement; the lock is gone with the session, which is known.
            Err(error) if session.is_some() => Err(error),
            Ok(None) | Err(_) => Ok(None),
        }
    }

    /// A lease on a session of another client of the same owner's: it is renewed while it has the lock or the mark. `ended` is
    /// the server's process for a session that counts no more, whether the server has noticed or not.
    async fn renew_elsewhere(
        self: &Arc<Self>,
        call: Call<'_>,
        renewal: &Renewal,
        ended: Option<i32>,
    ) -> Result<RenewAnswer, BackendError> {
        let op = call.op();
        let query =
            || self.statements.lock_stands.query().bind(renewal.claim.name.as_str().to_owned()).bind(ended);
        let rows = match self.run(call, Does::Read, Purpose::Renewals, query).await {
            Ok(rows) => rows,
            // Most likely it was this client's: whoever waits for a server that is away hears of it too late.
            Err(_) if ended.is_some() => return self.ended(op, renewal).await,
            Err(error) => return Err(error),
        };
        if !get::<bool>(op, rows.first().ok_or_else(|| strange(op, Does::Read))?, "stands")? {
            return self.ended(op, renewal).await;
        }
        let query =
            || waiting_query(&self.statements.renew_waiting, &[renewal], self.lock_wait(renewal.store_ttl));
        let rows = self.run(call, Does::Write, Purpose::Renewals, query).await?;
        let answer = Renewed::first(op, renewal, &rows).answer(op)?;
        // A renewal that failed moved no end. If the server's clock stepped, only the lock still protects the holder.
        if matches!(answer, RenewAnswer::Renewed { .. }) {
            self.disown(call, &renewal.claim).await;
        }
        Ok(answer)
    }

    /// The session of a lease has ended, and its lock with it: by whose doing, where the row tells.
    async fn ended(
        self: &Arc<Self>,
        op: &'static str,
        renewal: &Renewal,
    ) -> Result<RenewAnswer, BackendError> {
        let looked = self.look(op, &[&renewal.claim.name]).await;
        let cause = looked.ok().and_then(|mut looks| looks.pop()?.ok()?.lost(&renewal.claim));
        Ok(RenewAnswer::Lost(match cause {
            Some(
                cause @ (LostCause::Revoked { .. } | LostCause::Taken { .. } | LostCause::StoreForgot { .. }),
            ) => cause,
            // It had run out before, or there never was one.
            Some(cause @ LostCause::ExpiredInStore) if self.sessions.held(renewal.claim.owner).is_none() => {
                cause
            }
            _ => LostCause::SessionEnded,
        }))
    }

    /// Ends a grant on its own session; none when there is no such session. Then, and after an error, the row alone is to
    /// be released.
    pub(crate) async fn release_lock(
        self: &Arc<Self>,
        call: Call<'_>,
        request: &ReleaseRequest,
    ) -> Result<Option<Released>, BackendError> {
        let Some(seat) = self.sessions.held(request.claim.owner) else { return Ok(None) };
        // What is left is for the other way.
        let half = self.now() + call.first_deadline().since(self.now()) / 2;
        let releasing = Arc::clone(self).release_on(call.op(), Arc::clone(&seat), request.clone(), half);
        let released = self.to_its_end(self.call_until(call.op(), half), releasing).await;
        self.sessions.forget(request.claim.owner, &seat);
        Ok(released?.inspect(|_| self.after_release(request)))
    }

    async fn release_on(
        self: Arc<Self>,
        op: &'static str,
        seat: Arc<Seat>,
        request: ReleaseRequest,
        deadline: BootTime,
    ) -> Result<Option<Released>, BackendError> {
        let call = self.call_until(op, deadline);
        let mut session = seat.turn(&self.context, deadline).await;
        let query = release_query(&self.statements.lock_release, &request, &self.channel);
        let rows = self.ask(call, &seat, &mut session, query).await;
        // Its lock is given up with it, but where all went well.
        let held = session.take();
        if rows?.is_none_or(|rows| rows.is_empty()) {
            // Whoever ended the grant may be about to end this session too.
            return Ok(None);
        }
        if let Some(held) = held {
            held.taken.put_back();
        }
        Ok(Some(Released::Released))
    }

    /// [`Store::end_session`], if this client's grants have sessions.
    pub(crate) async fn evict(self: &Arc<Self>, call: Call<'_>, name: &LeaseName, owner: Option<OwnerId>) {
        if self.config.mode == crate::Mode::Advisory {
            self.end_session(call, name, owner).await;
        }
    }

    /// Ends the session that was granted a name, if it still has the lock and the row says that it is `owner`'s, or nobody's.
    /// Returns when it has ended.
    pub(crate) async fn end_session(
        self: &Arc<Self>,
        call: Call<'_>,
        name: &LeaseName,
        owner: Option<OwnerId>,
    ) {
        let owner = owner.map(|owner| owner.as_bytes().to_vec());
        let query = || self.statements.lock_evict.query().bind(name.as_str().to_owned()).bind(owner.clone());
        // Where this fails, the session is closed by its holder's next renewal, or cut off by the server.
        let _ = self.run(call, Does::Write, Purpose::Calls, query).await;
    }
}
