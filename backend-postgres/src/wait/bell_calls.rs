//! Statements on the connection that holds an owner's [bell](crate::wait::ringing).

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use leasehold_backend_common::WithoutSecret as _;
use leasehold_backend_common::call::Call;
use leasehold_backend_common::listen::OP;
use leasehold_core::{BackendError, ErrorKind, OwnerId, ReleaseRequest, Released};
use sqlx::postgres::PgRow;

use crate::conn::login::Purpose;
use crate::core::Store;
use crate::error::{Does, ERRORS, Spoiled};
use crate::lease::calls::release_query;
use crate::lease::record::get;
use crate::statements::{Literal, PgQuery};
use crate::wait::bells::{BELLS_MAX, Bell, SLICE};

impl Store {
    /// Sets an idle connection aside for a bell, which the first join locks. A bell is never worth a login, or a connection
    /// that a listening client would [close](Store::shed).
    pub(super) async fn new_bell(&self, owner: OwnerId) -> Option<Bell> {
        let (room, pool) = (self.bells.admit()?, self.pool());
        let is_spare = pool.has_idle() && self.config.calls_max() > BELLS_MAX && !self.hub.is_crowded();
        if !is_spare || !self.may_hold() || self.config.op_timeout < SLICE * 2 {
            return None;
        }
        let taken = pool.take_free(self.new_call(OP), &self.conn).await.ok()??;
        Some(Bell { owner, taken: Some(taken), pool, context: self.context.clone(), _room: room })
    }

    /// Another runtime's connection may have nobody who drives it.
    fn is_driven(&self, bell: &Bell) -> bool {
        Arc::ptr_eq(&bell.pool, &self.pool())
    }

    pub(super) fn bell_of(&self, owner: &OwnerId) -> Option<Bell> {
        self.bells.take(owner).filter(|bell| self.is_driven(bell))
    }

    /// As [`Store::run`], on the connection of the owner's bell if it has one.
    pub(crate) async fn run_for(
        self: &Arc<Self>,
        owner: &OwnerId,
        call: Call<'_>,
        does: Does,
        purpose: Purpose,
        query: impl Fn() -> PgQuery + Send + Sync,
    ) -> Result<Vec<PgRow>, BackendError> {
        let Some(mut bell) = self.bell_of(owner) else {
            return self.run(call, does, purpose, query).await;
        };
        let rows = Box::pin(self.run_on(&mut bell, call, does, query())).await?;
        self.bells.keep(bell);
        Ok(rows)
    }

    pub(super) async fn run_on(
        &self,
        bell: &mut Bell,
        call: Call<'_>,
        does: Does,
        query: PgQuery,
    ) -> Result<Vec<PgRow>, BackendError> {
        let op = call.op();
        self.conn.refuse_closed(op)?;
        let mut taken = bell.taken.take().ok_or_else(|| ERRORS.closed(op))?;
        self.sent.fetch_add(1, Ordering::Relaxed);
        let answer = call.request(pin!(taken.session().run(op, does, query)), Result::is_ok).await;
        let spoiled = match &answer {
            Ok(Ok(_)) => Spoiled::No,
            Ok(Err(failure)) => failure.spoiled,
            Err(_) => Spoiled::All,
        };
        bell.taken = (spoiled == Spoiled::No).then_some(taken);
        if spoiled == Spoiled::All {
            self.give_up_idle();
        }
        let answer = answer.map_err(|expired| expired.error(ERRORS, op, does))?;
        answer.map_err(|failure| failure.error.without_secret(self.config.password.as_ref()))
    }

    /// Blocks on the bell `key` for one slice. Returns the caller's own bell, and whether the other has rung.
    pub(super) async fn await_bell(self: Arc<Self>, mut bell: Bell, key: i32) -> Option<(Bell, bool)> {
        let text = self.statements.await_bell.with(&[key, SLICE.as_millis() as i32].map(Literal::Number));
        let (mut taken, began) = (bell.taken.take()?, self.now());
        self.sent.fetch_add(1, Ordering::Relaxed);
        let blocking = taken.session().run_text(OP, Does::Read, text);
        if let Err(failure) = self.context.timeout(SLICE + self.config.op_timeout, blocking).await? {
            self.bell_failed(&failure.error);
            return None;
        }
        bell.taken = Some(taken);
        Some((bell, self.now() < began + SLICE))
    }

    pub(super) fn bell_failed(&self, error: &BackendError) {
        if error.kind() == ErrorKind::PermissionDenied {
            self.bells.disable();
        }
    }

    /// As [`Store::release`]. The owner's bell rings with the commit, or else after it.
    pub(crate) async fn release_and_ring(
        self: &Arc<Self>,
        request: &ReleaseRequest,
    ) -> Result<Released, BackendError> {
        const OP: &str = "release";
        let mut bell = self.bells.take(&request.claim.owner);
        if let Some(bell) = bell.as_mut().filter(|bell| self.is_driven(bell)) {
            self.overdue.forget(&request.claim.name, request.claim.owner);
            let query = release_query(&self.statements.release_bell, request, &self.channel);
            if let Some(row) = Box::pin(self.run_on(bell, self.new_call(OP), Does::Write, query)).await?.pop()
            {
                if let Some(taken) = bell.taken.take_if(|_| get(OP, &row, "has_rung").unwrap_or(false)) {
                    taken.put_back();
                }
                return Ok(Released::Released);
            }
        }
        self.release(request).await
    }
}
