//! Readers. They hold their name's row together, and its `info` lists them ([`crate::lease::record`]).

use std::sync::Arc;
use std::time::Duration;

use leasehold_backend_common::call::Call;
use leasehold_core::{AcquireRequest, BackendError, OwnerId};

use crate::conn::login::Purpose;
use crate::core::Store;
use crate::error::{Does, strange};
use crate::lease::calls::{Tried, acquire_query};
use crate::lease::not_after::NotAfter;
use crate::lease::record::{Look, get};

impl Store {
    pub(super) async fn attempt_reader(
        self: &Arc<Self>,
        call: Call<'_>,
        request: &AcquireRequest,
        not_after: &NotAfter<'_>,
    ) -> Result<Tried, BackendError> {
        let op = call.op();
        let query = || {
            let query = acquire_query(&self.statements.acquire_reader, request, not_after.stamp());
            query.bind(OwnerId::random().as_bytes().to_vec()).bind(self.channel.clone())
        };
        let rows = self.run(call, Does::Write, Purpose::Calls, query).await?;
        let row = rows.first().ok_or_else(|| strange(op, Does::Write))?;
        let missed = self.late_or_raced(op, row, not_after.sent())?;
        if let Some(token) = get(op, row, "granted")? {
            return self.granted_row(op, request, token, row);
        }
        let look = Look::read(op, row)?;
        if !get::<bool>(op, row, "refused")? {
            return Ok(if look.is_elsewhere { Tried::Elsewhere } else { missed });
        }
        let mut seen = look.contention().unwrap_or_default();
        if let Some(left_ms) = get::<Option<i64>>(op, row, "writer_ms")? {
            seen.is_behind_writer = true;
            if seen.remaining.is_none() || seen.holder.as_ref().is_some_and(|holder| holder.is_shared) {
                seen.remaining = Some(Duration::from_millis(left_ms.max(1).unsigned_abs()));
            }
        }
        Ok(Tried::Held(seen))
    }
}
