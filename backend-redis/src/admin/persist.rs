//! Makes a raised epoch durable: on the disk of each primary, and on its replicas.
//!
//! Where that is not possible, a key names the epoch. Every handshake reads it, and the core then requires `min_epoch`.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::try_join_all;
use leasehold_backend_common::WithoutSecret as _;
use leasehold_core::{BackendError, BootTime, ErrorKind, Token};
use redis::{Cmd, Value};

use crate::backend::RedisBackend;
use crate::conn::connector::Purpose;
use crate::conn::replicas::Replication;
use crate::conn::server::{Look, info_field, setting};
use crate::conn::wire::Wire;
use crate::core::Store;
use crate::error::{Does, closed, refused};

const OP: &str = "persist_epoch";
/// A snapshot of a large server takes minutes.
const SAVED_WITHIN: Duration = Duration::from_secs(600);
/// Replicas acknowledge once a second.
const REPLICATED_WITHIN: Duration = Duration::from_secs(5);
const POLL_EVERY: Duration = Duration::from_millis(50);
/// The fields of `INFO` that show a save which is under way or due.
const SAVING: [&str; 3] = ["rdb_bgsave_in_progress", "aof_rewrite_in_progress", "aof_rewrite_scheduled"];

impl RedisBackend {
    pub(super) async fn persist(&self) -> Result<(), BackendError> {
        let epoch = self.look(OP, &[]).await?.0.map_or(0, Token::epoch);
        if epoch == 0 {
            return Ok(());
        }
        let all = self.all(OP).await?;
        let is_durable = try_join_all(all.servers.iter().map(Store::persist)).await?.iter().all(|is| *is);
        if !is_durable {
            // On all nodes, because a new client asks only one.
            for server in &all.servers {
                server.write(OP, redis::cmd("SET").arg(server.volatile_key()).arg(epoch)).await?;
            }
        }
        all.stayed(OP).await?;
        // A server that has restarted meanwhile may have saved an earlier epoch.
        if self.look(OP, &[]).await?.0.map_or(0, Token::epoch) < epoch {
            let message = "the server has lost the epoch before it was saved: raise it again";
            return Err(refused(OP, ErrorKind::Unavailable, message));
        }
        self.store.conn.identity.volatile_epoch.store(if is_durable { 0 } else { epoch }, Ordering::Relaxed);
        Ok(())
    }
}

impl Store {
    fn volatile_key(&self) -> String {
        self.keys.volatile_epoch(self.conn.identity.shard().unwrap_or_default().slot)
    }

    /// Whether everything that the server has now is on its disk and on all its replicas.
    async fn persist(self: &Arc<Self>) -> Result<bool, BackendError> {
        // One connection for all of it, so that a restart is an error. Its handshake shows the present settings.
        let wire = self.conn.open_looking(OP, Purpose::Calls, Look::Renewals).await?;
        if wire.server.hides_info {
            return Ok(false);
        }
        // Without a schedule, a snapshot would bring its old data back at every later restart.
        let schedule = self.told_by(&wire, redis::cmd("CONFIG").arg("GET").arg("save")).await?;
        if !wire.server.appends && setting(&schedule).is_none_or(|schedule| schedule.is_empty()) {
            return Ok(false);
        }
        // Before the save, or a restart would restore it.
        self.write(OP, redis::cmd("DEL").arg(self.volatile_key())).await?;
        Ok(self.save(&wire).await? && self.replicate(&wire).await?)
    }

    /// Has the server write the file that it restarts from, and waits for that.
    async fn save(&self, wire: &Wire) -> Result<bool, BackendError> {
        let (command, status) = match wire.server.appends {
            true => ("BGREWRITEAOF", "aof_last_bgrewrite_status"),
            false => ("BGSAVE", "rdb_last_bgsave_status"),
        };
        // A synced file still waits for a rewrite: it does not exist before the end of its first.
        let (limit, mut has_begun) = (self.now() + SAVED_WITHIN, wire.is_synced);
        loop {
            let info = self.told_by(wire, redis::cmd("INFO").arg("persistence")).await?;
            let Ok(info) = redis::from_redis_value::<String>(info) else { return Ok(false) };
            // A save that began earlier may lack the epoch.
            if SAVING.iter().all(|field| info_field(&info, field) != Some("1")) {
                if has_begun {
                    return Ok(info_field(&info, status) == Some("ok"));
                }
                match self.told_by(wire, &redis::cmd(command)).await? {
                    // "already in progress", or "another child process is active"
                    Value::ServerError(e)
                        if e.details()
                            .is_some_and(|said| said.contains("progress") || said.contains("child")) => {}
                    Value::ServerError(_) => return Ok(false),
                    _ => has_begun = true,
                }
            }
            if !self.pause_before(limit).await? {
                return Ok(false);
            }
        }
    }

    /// Waits until each replica that may take over has acknowledged all writes so far. Unlike `WAIT`, `INFO` is in every ACL.
    async fn replicate(&self, wire: &Wire) -> Result<bool, BackendError> {
        let known = self.conn.identity.replicas(&wire.server, &wire.watched);
        let (limit, mut written) = (self.now() + REPLICATED_WITHIN, None);
        loop {
            let info = self.told_by(wire, redis::cmd("INFO").arg("replication")).await?;
            let Some(seen) = Replication::read(info) else { return Ok(false) };
            let offset = *written.get_or_insert(seen.offset);
            if seen.holders(Some(offset)).len() >= known.max(seen.connected()) as usize {
                return Ok(true);
            }
            if !self.pause_before(limit).await? {
                return Ok(false);
            }
        }
    }

    /// The answer, which may be a refusal.
    async fn told_by(&self, wire: &Wire, command: &Cmd) -> Result<Value, BackendError> {
        let answer = wire.call(command, self.new_call(OP)).await;
        answer.map_err(|e| e.into_error(OP, Does::Read)).without_secret(self.config.password.as_ref())
    }

    /// Pauses between two polls. False once `limit` has passed.
    async fn pause_before(&self, limit: BootTime) -> Result<bool, BackendError> {
        let next = self.now() + POLL_EVERY;
        self.context.sleep_until(next).await;
        // Sleeps end at once when the watchdog has stopped.
        if self.now() < next { Err(closed(OP)) } else { Ok(next < limit) }
    }
}
