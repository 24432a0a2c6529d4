//! The downgrade of a writer to a reader.

use std::sync::Arc;

use leasehold_core::{
    AcquireRequest, BackendError, Claim, Convert, Effect, ErrorKind, Grant, LeaseBackend as _, Mode, Token,
    async_trait,
};
use sqlx::Row as _;

use crate::SCHEME;
use crate::backend::SqliteBackend;
use crate::core::Want;
use crate::error::native;
use crate::lease::calls::{end_us, micros, now_us};

const OP: &str = "convert";
const CONVERT: &str = include_str!("../sql/convert.sql");

#[async_trait]
impl Convert for SqliteBackend {
    async fn convert(&self, from: &Claim, to: &AcquireRequest) -> Result<Option<Grant>, BackendError> {
        self.profile().refuse(to)?;
        let store = &self.store;
        // The grant has gone with its file.
        let Ok(file) = store.same_file(OP)? else { return Ok(None) };
        if to.mode == Mode::Shared {
            return store.convert_to_shared(&file, from, to).await;
        }
        let (old, new, clock_id) = (from.owner, to.clone(), Arc::clone(&store.clock_id));
        let query = move |now| {
            sqlx::query(CONVERT)
                .bind(new.name.to_string())
                .bind(old.to_hex())
                .bind(new.owner.to_hex())
                .bind(new.holder_info.to_json())
                .bind(Arc::clone(&clock_id))
                .bind(now_us(now))
                .bind(micros(new.store_ttl))
                .bind(end_us(now, new.store_ttl))
        };
        // On the connection of releases, so that they are ordered after an abandoned conversion.
        let sent =
            store.persist(OP, &file.writer, store.give_up(Some(to.store_ttl)), Want::Rows, query).await;
        let sent = sent.map_err(|e| e.with_name(&to.name))?;
        let Some(row) = sent.rows.first() else { return Ok(None) };
        let token: i64 = row.try_get(0).map_err(|e| native(OP, e))?;
        let token = Token::try_from(token)
            .map_err(|e| BackendError::new(ErrorKind::Corrupt, Effect::Unknown, SCHEME, OP, e.to_string()))?;
        let mut grant = Grant::of(to, token);
        grant.anchor = sent.at;
        store.wake_first(&file, &to.name).await;
        Ok(Some(grant))
    }
}
