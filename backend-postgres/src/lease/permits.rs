//! Several permits of a semaphore in one statement (`sql/acquire_permits.sql`).

use std::sync::Arc;
use std::time::Duration;

use leasehold_backend_common::call::Call;
use leasehold_core::{
    AcquireRequest, BackendError, Claim, Grant, LeaseName, Permits, PollWaiter, QueueEntry, Semaphore,
};

use crate::conn::login::Purpose;
use crate::core::Store;
use crate::error::{Does, strange};
use crate::lease::calls::{Tried, acquire_query, granted_token};
use crate::lease::not_after::NotAfter;
use crate::lease::record::{Look, get};

/// Rows are created for this many times the permits in demand, so that a crowd of callers needs few rounds.
const GROWTH: u32 = 4;
/// An attempt first reads so many permits more than must be free. If that is not enough, it reads all.
const LOOKAHEAD: u32 = 7;

fn texts(names: &[LeaseName]) -> Vec<String> {
    names.iter().map(|name| name.as_str().to_owned()).collect()
}

impl Store {
    /// With the default `not_after` it only decides, and an admitted request is [late](Tried::Late).
    pub(crate) async fn attempt_permits(
        self: &Arc<Self>,
        mut call: Call<'_>,
        request: &AcquireRequest,
        permits: Permits,
        not_after: &NotAfter<'_>,
    ) -> Result<Tried, BackendError> {
        let excess = permits.span.saturating_sub(permits.capacity);
        let few = [permits.count, permits.spared, excess].into_iter().fold(LOOKAHEAD, u32::saturating_add);
        if request.holds_nothing
            && few < permits.span
            && !self.released.is_contended(&request.name, self.now())
        {
            match self.attempt_among(call, request, permits, few, not_after).await? {
                Tried::Held(seen) if !seen.is_outdated => self.released.refused(&request.name, self.now()),
                tried => return Ok(tried),
            }
            call = call.continued();
        }
        self.attempt_among(call, request, permits, permits.span, not_after).await
    }

    /// Reads the first `read` permits, and counts the others as taken.
    async fn attempt_among(
        self: &Arc<Self>,
        call: Call<'_>,
        request: &AcquireRequest,
        permits: Permits,
        read: u32,
        not_after: &NotAfter<'_>,
    ) -> Result<Tried, BackendError> {
        let op = call.op();
        let semaphore = Semaphore::of(&request.name).ok_or_else(|| strange(op, Does::Read))?;
        let names = semaphore.permits(read);
        let query = || {
            let query = acquire_query(&self.statements.acquire_permits, request, not_after.stamp())
                .bind(texts(&names));
            // Far above any limit, and small enough for the statement to add them up.
            let numbers =
                [permits.count, permits.capacity, permits.usable, permits.spared].map(|n| n.min(1 << 24));
            let query = numbers.into_iter().fold(query, |query, number| query.bind(number as i32));
            let limit = request.limit_record.as_deref().map(<[u8]>::to_vec);
            let further = if permits.count > 1 { request.further_info().to_json() } else { String::new() };
            let query = query.bind(semaphore.limit().as_str().to_owned()).bind(limit);
            query
                .bind(self.channel.clone())
                .bind(further)
                .bind(permits.span.min(1 << 24) as i32)
                .bind(semaphore.name().as_str().to_owned())
        };
        let rows = self.run(call, Does::Write, Purpose::Calls, query).await?;
        let row = rows.first().ok_or_else(|| strange(op, Does::Write))?;
        let missed = self.late_or_raced(op, row, not_after.sent())?;
        if let Some(granted) = get::<Option<Vec<String>>>(op, row, "names")? {
            let mut claims = granted.iter().zip(get::<Vec<i64>>(op, row, "tokens")?).map(|(name, token)| {
                let mut grant = Grant::of(request, granted_token(op, token)?);
                grant.name = LeaseName::new(name).map_err(|_| strange(op, Does::Write))?;
                Ok::<_, BackendError>(grant)
            });
            let mut first = claims.next().ok_or_else(|| strange(op, Does::Write))??;
            first.further = claims.map(|grant| grant.map(|grant| grant.claim())).collect::<Result<_, _>>()?;
            first.is_unrivalled = get(op, row, "is_lock_free")?;
            return Ok(Tried::Granted(first));
        }
        let mut seen = Look::read(op, row)?.contention().unwrap_or_default();
        if get(op, row, "is_admitted")? {
            if let (Tried::Raced, Some(needed)) = (&missed, get::<Option<i32>>(op, row, "rows_needed")?) {
                let count = ((needed.unsigned_abs() - 1) * GROWTH + 1).min(read);
                self.create_rows(call.continued(), &names[..count as usize]).await?;
            }
            return Ok(missed);
        }
        let ahead = get::<Option<i64>>(op, row, "ahead_ms")?
            .map(|ms| Duration::from_millis(ms.max(1).unsigned_abs()));
        // The release of an advisory permit notifies no waiter of this mode.
        let poll = get::<bool>(op, row, "is_elsewhere")?.then_some(PollWaiter::PAUSE_MAX);
        seen.remaining = seen.remaining.into_iter().chain(ahead).chain(poll).min();
        seen.largest_ahead = get::<i32>(op, row, "largest_ahead")?.unsigned_abs();
        seen.is_outdated = get(op, row, "is_outdated")?;
        Ok(Tried::Held(seen))
    }

    /// [`WaitQueue::join`](leasehold_core::WaitQueue::join)'s answer for a waiter whose entry is stored. The statement that
    /// stores it cannot tell: its snapshot may precede a release that did not see the entry.
    pub(crate) async fn permits_blocked_for(
        self: &Arc<Self>,
        call: Call<'_>,
        claim: &Claim,
        permits: Permits,
    ) -> Result<Duration, BackendError> {
        let request = AcquireRequest::new(claim.name.clone(), claim.owner, Duration::ZERO, self.now());
        Ok(match self.attempt_permits(call, &request, permits, &NotAfter::default()).await? {
            Tried::Held(seen) => seen.remaining.unwrap_or(QueueEntry::TTL_MAX).max(Duration::from_millis(1)),
            _ => Duration::ZERO,
        })
    }

    pub(crate) async fn create_rows(
        self: &Arc<Self>,
        call: Call<'_>,
        names: &[LeaseName],
    ) -> Result<(), BackendError> {
        let query = || self.statements.create_rows.query().bind(texts(names));
        self.run(call, Does::Write, Purpose::Calls, query).await.map(drop)
    }
}
