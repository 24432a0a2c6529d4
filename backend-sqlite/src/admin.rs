//! Operations for people: list, forced release, floors, epoch.

mod member;
mod movable;
mod sweep;

use std::sync::Arc;

use leasehold_backend_common::validate;
use leasehold_core::{
    BackendError, Effect, ErrorKind, ForceRelease, Inspection, LeaseAdmin, LeaseName, Page, Released, Token,
    async_trait,
};
use sqlx::Row as _;

use crate::SCHEME;
use crate::backend::SqliteBackend;
use crate::conn::connect::Patience;
use crate::conn::line::Driver;
use crate::error::native;
use crate::lease::calls::{end_us, micros, now_us, raise_floor_sql};
use crate::lease::record::{Look, Queue, bad_floor};
use crate::schema;

const LIST: &str = include_str!("sql/list.sql");
const FORCE_RELEASE: &str = include_str!("sql/force_release.sql");
const RAISE_EPOCH: &str = include_str!("sql/raise_epoch.sql");
const COUNT_NAMES: &str = "SELECT count(*) FROM (SELECT 1 FROM leasehold_leases LIMIT ?1)";

/// A floor that can be read.
const FLOOR: &str =
    "SELECT value FROM leasehold_meta WHERE key = 'floor' AND typeof(value) = 'integer' AND value >= 0";

#[async_trait]
impl LeaseAdmin for SqliteBackend {
    /// A row that leasehold did not write is listed too, as a name without a holder that stays unavailable
    /// for [`Duration::MAX`](std::time::Duration::MAX): it is never granted, and
    /// [`inspect`](leasehold_core::LeaseBackend::inspect) reports what is wrong with it. A row whose name is
    /// not a valid lease name is skipped, and is an error only if there is nothing else to list.
    async fn list(&self, prefix: &str, page: &Page) -> Result<Vec<Inspection>, BackendError> {
        const OP: &str = "list";
        let store = &self.store;
        let file = store.file(OP).await?;
        let limit = page.limit.min(Page::LIMIT_MAX);
        let mut after = page.after.as_ref().map_or("", LeaseName::as_str).to_owned();
        let (mut found, mut unnamed) = (Vec::new(), None);
        // A page is only short when it is the last one: what is left out is made up for.
        loop {
            let (prefix, from, clock_id) = (prefix.to_owned(), after.clone(), Arc::clone(&store.clock_id));
            let wanted = limit.saturating_sub(found.len());
            let rows = store
                .query(OP, &file.reader, move |now| {
                    sqlx::query(LIST)
                        .bind(prefix.clone())
                        .bind(from.clone())
                        .bind(wanted as i64)
                        .bind(Arc::clone(&clock_id))
                        .bind(now_us(now))
                })
                .await?;
            let now = store.now();
            for row in &rows {
                match Look::listed(OP, row, Queue::read(row, store.unix_ms()), &store.clock_id, now) {
                    // The statement does not know when a detached lease of another clock ends.
                    Ok(inspection) if inspection.free_in.is_none() => {}
                    Ok(inspection) => found.push(inspection),
                    Err(e) => unnamed = Some(e),
                }
            }
            // A name that is no text has no successor.
            let last = rows.last().and_then(|row| row.try_get::<String, _>("name").ok());
            match last {
                Some(last) if rows.len() >= wanted && found.len() < limit => after = last,
                _ => break,
            }
        }
        unnamed.filter(|_| found.is_empty()).map_or(Ok(found), Err)
    }

    async fn force_release(&self, request: &ForceRelease) -> Result<Released, BackendError> {
        const OP: &str = "force_release";
        validate::force_release(SCHEME, request)?;
        let store = &self.store;
        let file = store.file(OP).await?;
        let look = store.look(&file, OP, &request.name).await?;
        let Some(seen) = look.contention(&store.clock_id, store.now()) else {
            return Ok(Released::AlreadyReleased);
        };
        // The statement below would shorten a name that is kept for another reader.
        if look.is_shared() || (request.fingerprint.is_some() && seen.holder.is_none()) {
            return store.force_release_shared(&file, request).await;
        }
        let keep = request.keep_for;
        let (wanted, clock_id) = (request.clone(), Arc::clone(&store.clock_id));
        let rows = store
            .query(OP, &file.writer, move |now| {
                sqlx::query(FORCE_RELEASE)
                    .bind(wanted.name.as_str().to_owned())
                    .bind(wanted.token.as_i64())
                    .bind(if keep.is_zero() { 0 } else { end_us(now, keep) })
                    .bind(micros(keep))
                    .bind(Arc::clone(&clock_id))
                    .bind(wanted.needs_note.then(|| wanted.by.clone()))
                    .bind(wanted.reason.clone())
                    .bind(now_us(now))
            })
            .await
            .map_err(|e| e.with_name(&request.name))?;
        if rows.is_empty() {
            // With another token; or nobody holds it, and it is kept after another one.
            return Ok(Released::NotHeld { by: seen.holder });
        }
        file.wakeups.wake(&request.name);
        Ok(Released::Released)
    }

    async fn raise_floor(&self, name: Option<&LeaseName>, token: Token) -> Result<(), BackendError> {
        // One floor serves all names: raising it for all is raising it for one.
        let _ = name;
        const OP: &str = "raise_floor";
        let store = &self.store;
        let file = store.file(OP).await?;
        let raise = move |_| sqlx::query(raise_floor_sql()).bind(token.as_i64());
        let raised = store.query(OP, &file.writer, raise).await?;
        if raised.is_empty() { Err(bad_floor(OP)) } else { Ok(()) }
    }

    async fn raise_epoch(&self) -> Result<u64, BackendError> {
        const OP: &str = "raise_epoch";
        let store = &self.store;
        let file = store.file(OP).await?;
        let rows = store.query(OP, &file.writer, |_| sqlx::query(RAISE_EPOCH)).await?;
        let Some(row) = rows.first() else {
            // Either there is no floor to raise, or it is in the last epoch.
            let look = |_| sqlx::query(FLOOR);
            if store.query(OP, &file.reader, look).await?.is_empty() {
                return Err(bad_floor(OP));
            }
            let message = format!("no larger epoch exists: {} is the last one", Token::EPOCH_MAX);
            // why: the statement found no row to change.
            return Err(BackendError::new(ErrorKind::TokenRegression, Effect::None, SCHEME, OP, message));
        };
        let epoch: i64 = row.try_get(0).map_err(|e| native(OP, e))?;
        Ok(epoch as u64)
    }

    async fn collect_garbage(&self) -> Result<u64, BackendError> {
        crate::lease::upkeep::collect_all(&self.store).await
    }

    async fn count_names(&self, enough: u64) -> Result<Option<u64>, BackendError> {
        const OP: &str = "count";
        let (store, limit) = (&self.store, i64::try_from(enough).unwrap_or(i64::MAX));
        let file = store.file(OP).await?;
        let rows = store.query(OP, &file.reader, move |_| sqlx::query(COUNT_NAMES).bind(limit)).await?;
        let count = rows.first().map(|row| row.try_get::<i64, _>(0).map_err(|e| native(OP, e)));
        Ok(count.transpose()?.map(i64::unsigned_abs))
    }

    async fn forget_fenced(&self, name: &LeaseName, mark: Token) -> Result<bool, BackendError> {
        self.forget(name, mark).await
    }

    async fn prepare(&self) -> Result<(), BackendError> {
        const OP: &str = "prepare";
        let store = &self.store;
        let file = store.file(OP).await?;
        let mode = store.config.schema;
        let patience = Patience { context: store.context.clone(), until: store.give_up(None) };
        file.writer
            .run(OP, Driver::Io, async move |mut checkout| {
                checkout.begin(OP).await?;
                let connection = checkout.connection().map_err(|e| native(OP, e))?;
                schema::ensure(OP, connection, mode, &patience).await
            })
            .await
    }

    async fn probe(&self) -> Result<(), BackendError> {
        let file = self.store.file("probe").await?;
        let schema = |_| sqlx::query("SELECT value FROM leasehold_meta WHERE key = 'schema'");
        self.store.query("probe", &file.reader, schema).await.map(drop)
    }
}
