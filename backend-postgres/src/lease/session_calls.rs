//! Statements on the sessions of advisory locks. They run to their end, also when their caller goes away.

use futures_util::future::{BoxFuture, Either, select};
use leasehold_backend_common::WithoutSecret as _;
use leasehold_backend_common::call::Call;
use leasehold_core::{BackendError, Effect};
use sqlx::postgres::PgRow;
use tokio::runtime::Handle;

use crate::core::Store;
use crate::error::{Does, ERRORS, Spoiled, is_read_only};
use crate::lease::sessions::{Held, Seat};
use crate::statements::PgQuery;

/// A call that its caller drives, which saves waking another thread. Dropped early, it runs to its end on the I/O runtime.
struct Detaching<'a, T: Send + 'static> {
    call: Option<BoxFuture<'static, T>>,
    io: &'a Handle,
}

impl<T: Send + 'static> Drop for Detaching<'_, T> {
    fn drop(&mut self) {
        if let Some(call) = self.call.take() {
            drop(self.io.spawn(call));
        }
    }
}

impl Store {
    /// Waits for `work` until the call is over. It runs to its end even after that, or after its caller has gone.
    pub(crate) async fn to_its_end<T: Send + 'static>(
        &self,
        call: Call<'_>,
        work: impl Future<Output = Result<T, BackendError>> + Send + 'static,
    ) -> Result<T, BackendError> {
        let mut detaching = Detaching { call: None, io: self.context.io() };
        let done = call.task(detaching.call.insert(Box::pin(work))).await;
        let done = done.map_err(|expired| expired.error(ERRORS, call.op(), Does::Write))?;
        detaching.call = None;
        done
    }

    /// The same in a task of its own, for a session that has a lease: a caller that is blocked must not keep it from renewals.
    pub(crate) async fn in_background<T: Send + 'static>(
        &self,
        call: Call<'_>,
        work: impl Future<Output = Result<T, BackendError>> + Send + 'static,
    ) -> Result<T, BackendError> {
        let (op, task) = (call.op(), self.context.io().spawn(work));
        let joined = async move { task.await.unwrap_or_else(|_| Err(ERRORS.stopped(op, Does::Write))) };
        self.to_its_end(call, joined).await
    }

    /// Runs a statement on a session, which is closed when it fails or has no answer in time. None when it had ended
    /// before, and nothing was done.
    pub(crate) async fn ask(
        &self,
        call: Call<'_>,
        seat: &Seat,
        session: &mut Option<Held>,
        query: PgQuery,
    ) -> Result<Option<Vec<PgRow>>, BackendError> {
        let Some(held) = session else { return Ok(None) };
        self.sent.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
        let started = self.now();
        let failure = {
            let running = std::pin::pin!(held.taken.session().run(call.op(), Does::Write, query));
            let wanted = std::pin::pin!(seat.wanted.notified());
            let asking = std::pin::pin!(select(running, wanted));
            match call.request(asking, |first| matches!(first, Either::Left((Ok(_), _)))).await {
                Ok(Either::Left((Ok(rows), _))) => return Ok(Some(rows)),
                Ok(Either::Left((Err(failure), _))) => Some(failure),
                _ => None,
            }
        };
        let Some(failure) = failure else {
            *session = None;
            return Err(ERRORS.timed_out(call.op(), Does::Write, self.now().since(started)));
        };
        // The server may accept writes again before the lease expires. A real demotion ends the session anyway.
        let keeps_lease = held.has_lease && is_read_only(&failure.error);
        if failure.spoiled > Spoiled::Cancelled && !keeps_lease {
            *session = None;
        }
        if failure.spoiled == Spoiled::All {
            self.give_up_idle();
            // why: the server ends a session for its idleness when it works on no statement.
            if failure.error.effect() == Effect::None && !keeps_lease {
                return Ok(None);
            }
        }
        Err(failure.error.without_secret(self.config.password.as_ref()))
    }
}
