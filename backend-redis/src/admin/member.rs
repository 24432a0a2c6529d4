//! What a quorum asks of a server that has restarted or lost its data.
//!
//! One key names the server process that the quorum has admitted, by its `run_id`. A snapshot brings that key back with the
//! `run_id` of an earlier process.

use leasehold_core::backend::{Member, Restart};
use leasehold_core::{BackendError, LeaseName, Token, async_trait};
use redis::Value;

use super::Reach;
use crate::backend::RedisBackend;
use crate::conn::server::{Server, fsync_question, syncs_each_write};
use crate::core::Request;
use crate::error::{Does, strange};
use crate::keys::What;
use crate::lease::calls::bad_floor;
use crate::lease::record;
use crate::lease::scripts;

const OP: &str = "restart";
/// Follows the `run_id` of a process that syncs every write.
const DURABLE: &str = " durable";

impl RedisBackend {
    fn admitted_key(&self) -> String {
        format!("{}:process", self.store.keys.namespace_in(0))
    }

    async fn info(&self) -> Result<Server, BackendError> {
        let info = redis::from_redis_value::<String>(self.read(OP, 0, &redis::cmd("INFO")).await?);
        info.map(|info| Server::read(&info)).map_err(|_| strange(OP, Does::Read))
    }

    /// A promoted replica lacks the last writes of its primary, whatever its persistence is.
    async fn is_durable(&self, server: &Server) -> bool {
        server.appends
            && !server.has_second_history
            && self.read(OP, 0, &fsync_question()).await.is_ok_and(|answer| syncs_each_write(&answer))
    }

    async fn write_admitted(&self, run_id: &str, is_durable: bool) -> Result<(), BackendError> {
        let value = [run_id, if is_durable { DURABLE } else { "" }].concat();
        self.store
            .command(OP, Does::Write, redis::cmd("SET").arg(self.admitted_key()).arg(value))
            .await
            .map(drop)
    }
}

#[async_trait]
impl Member for RedisBackend {
    async fn highest_token(&self) -> Result<Option<Token>, BackendError> {
        self.highest("highest_token").await
    }

    /// Raises the namespace's floor first, atomically with the check of the grant. The floors of individual
    /// names follow, and none is raised above it.
    async fn raise_floor_while(
        &self,
        name: &LeaseName,
        token: Token,
        floor: Token,
    ) -> Result<bool, BackendError> {
        const OP: &str = "raise_floor";
        let (keys, floor) = (&self.store.keys, record::digits(floor));
        let namespace = keys.namespace_in(keys.slot_of(name));
        let keys = keys.of(name);
        let mut run = Request::new(&scripts::RAISE_NAMESPACE, 3, 5, 4 * name.as_str().len() + 160);
        run.arg(namespace)
            .arg(keys.key(What::Lease))
            .arg(keys.key(What::Floor))
            .arg(&floor)
            .arg(record::digits(token));
        match self.run(OP, self.slot(name), &run).await? {
            Value::Int(0 | 1) => self.raise_all(OP, &floor, Reach::Namespace).await.map(|()| true),
            Value::Int(2) => Ok(false),
            Value::Int(_) => Err(bad_floor(OP, "namespace")),
            _ => Err(strange(OP, Does::Write)),
        }
    }

    fn generation(&self) -> u64 {
        self.store.conn.generation.count()
    }

    /// None also for a server without `INFO`, whose restarts cannot be detected.
    async fn restart(&self) -> Result<Option<Restart>, BackendError> {
        if self.generation() == 0 {
            return Ok(None);
        }
        // Before `INFO`: a restart between the two must not pair the earlier process with a later key.
        let admitted = self.read(OP, 0, redis::cmd("GET").arg(self.admitted_key())).await?;
        let admitted: Option<String> =
            redis::from_redis_value(admitted).map_err(|_| strange(OP, Does::Read))?;
        let info = self.info().await?;
        let Some(run_id) = Some(info.run_id.as_str()).filter(|id| !id.is_empty()) else { return Ok(None) };
        if admitted.as_ref().is_some_and(|admitted| admitted.trim_end_matches(DURABLE) == run_id) {
            return Ok(None);
        }
        let is_durable = self.is_durable(&info).await;
        if admitted.is_none_or(|admitted| is_durable && admitted.ends_with(DURABLE)) {
            if self.store.context.may_create() {
                self.write_admitted(run_id, is_durable).await?;
            }
            return Ok(None);
        }
        Ok(Some(Restart::new(run_id, info.uptime.filter(|_| !info.has_second_history))))
    }

    async fn admit(&self, restart: &Restart) -> Result<(), BackendError> {
        let info = self.info().await?;
        if info.run_id != restart.process {
            return Ok(());
        }
        self.write_admitted(&restart.process, self.is_durable(&info).await).await
    }
}
