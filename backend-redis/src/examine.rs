//! Diagnostics for a server's settings: eviction, persistence, replicas, memory, clock, optional permissions.
//!
//! The checks use a separate connection. They skip what connecting already rejects (a replica, a server that
//! evicts).

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use leasehold_backend_common::WithoutSecret as _;
use leasehold_backend_common::examine::clock_offset;
use leasehold_core::{BackendError, Diagnosis, Examine, Finding, Severity, async_trait};
use redis::{Cmd, Value};

use crate::backend::RedisBackend;
use crate::conn::connector::Purpose;
use crate::conn::server::{Look, info_field, setting};
use crate::conn::wire::{Wire, micros};
use crate::core::Store;
use crate::error::Does;
use crate::lease::scripts;
use crate::rights::failed_calls;

const OP: &str = "examine";

/// All diagnoses that this backend can report.
pub const DIAGNOSES: &[&Diagnosis] = &[
    &EVICTS,
    &FORGETS,
    &LAST_SECOND,
    &HAS_REPLICAS,
    &MEMORY_IS_FULL,
    &CANNOT_SAVE,
    &NO_FENCED_VALUES,
    &MIGRATING,
    &NO_INFO,
    &CROWDED,
    &NO_RECOVERY_DELAY,
];

const EVICTS: Diagnosis = Diagnosis::new(
    "LH201",
    Severity::Warning,
    "When its memory is full, the server evicts held leases and grants them to other clients. \
     allow_eviction=1 accepts that: only a resource that checks fencing tokens rejects the stale holder.",
    "CONFIG SET maxmemory-policy noeviction, and take allow_eviction out of the URL.",
);
const FORGETS: Diagnosis = Diagnosis::new(
    "LH202",
    Severity::Warning,
    "The server keeps nothing on disk. A restart loses all leases, finished periods, freezes and fence marks: \
     periodic jobs run again, frozen names are granted, and fences accept stale tokens.",
    "CONFIG SET appendonly yes and appendfsync always; make both permanent in redis.conf.",
);
const LAST_SECOND: Diagnosis = Diagnosis::new(
    "LH203",
    Severity::Warning,
    "The server responds before it writes to disk. A crash can lose the latest leases, finished periods, freezes \
     and fence marks: periodic jobs run again, frozen names are granted, and fences accept stale tokens.",
    "Set appendonly yes, appendfsync always and no-appendfsync-on-rewrite no.",
);
const HAS_REPLICAS: Diagnosis = Diagnosis::new(
    "LH204",
    Severity::Warning,
    "The server replicates asynchronously. A failover loses the leases, finished periods, freezes and fence marks that the promoted replica lacks: periodic jobs run again, frozen names are granted, and fences accept stale tokens.",
    "Set wait_replicas in the URL to the number of replicas, or keep leases on etcd or ZooKeeper.",
);
const MEMORY_IS_FULL: Diagnosis = Diagnosis::new(
    "LH205",
    Severity::Warning,
    "The server's memory is nearly full. Once it is full, the server refuses every write and nothing is \
     granted.",
    "Raise maxmemory, or find out what fills it.",
);
const CANNOT_SAVE: Diagnosis = Diagnosis::new(
    "LH206",
    Severity::Error,
    "The server's last write to disk failed, and by default it then refuses writes: nothing is granted or \
     renewed.",
    "Check its disk and its log.",
);
const NO_FENCED_VALUES: Diagnosis = Diagnosis::new(
    "LH207",
    Severity::Note,
    "Leases work; this login may not use fenced values, which steps, revocation and migration need.",
    "Grant what the message names, if this login is to use them.",
);
const MIGRATING: Diagnosis = Diagnosis::new(
    "LH208",
    Severity::Warning,
    "A slot of the cluster is being migrated. Its leases are renewed and released, but a name with keys left on the source cannot be acquired, and listing is refused.",
    "Wait for the resharding, or finish an interrupted one with redis-cli --cluster fix. The login needs +asking to follow keys that have moved.",
);
const NO_INFO: Diagnosis = Diagnosis::new(
    "LH209",
    Severity::Warning,
    "The server does not answer INFO, so it has no recovery delay: a restart or a failover can give a name a second holder. Its persistence, replicas, memory and connections were not checked.",
    "Enable INFO. Otherwise let every resource check fencing tokens, and check these settings by hand.",
);
const CROWDED: Diagnosis = Diagnosis::new(
    "LH210",
    Severity::Warning,
    "The server is near its limit of connections. Waiting clients poll instead of subscribing, and at the limit no new client can connect.",
    "Raise maxclients, or close other clients.",
);
const NO_RECOVERY_DELAY: Diagnosis = Diagnosis::new(
    "LH211",
    Severity::Warning,
    "The recovery delay is off. After a restart or a failover, the server grants the names that it has forgotten while their holders still work. Only a resource that checks fencing tokens rejects those holders.",
    "Take recovery_delay out of the URL, unless every write is fenced.",
);

#[async_trait]
impl Examine for RedisBackend {
    async fn examine(&self) -> Result<Vec<Finding>, BackendError> {
        let mut found: Vec<Finding> = Vec::new();
        for server in self.servers(OP).await? {
            let mut more = self.examine_one(&server).await?;
            // What is wrong with all nodes of a cluster is told once.
            more.retain(|new| found.iter().all(|known| known.diagnosis.id != new.diagnosis.id));
            found.extend(more);
        }
        Ok(found)
    }

    /// In a cluster, those of the fullest primary.
    async fn free_connections(&self) -> Result<Option<u64>, BackendError> {
        let mut free = Vec::new();
        for server in self.servers(OP).await? {
            let wire = server.conn.open_looking(OP, Purpose::Calls, Look::Renewals).await?;
            free.extend(wire.server.free_connections());
        }
        Ok(free.into_iter().min())
    }
}

impl RedisBackend {
    async fn examine_one(&self, store: &Arc<Store>) -> Result<Vec<Finding>, BackendError> {
        // Whatever was changed since the first connection: told below, and not refused here.
        let wire = store.conn.open_looking(OP, Purpose::Calls, Look::Renewals).await?;
        let info = self.told(&wire, redis::cmd("INFO")).await?;
        let info: String = info.and_then(|value| redis::from_redis_value(value).ok()).unwrap_or_default();
        // Many users may not read the configuration.
        let save = self.told(&wire, redis::cmd("CONFIG").arg("GET").arg("save").take()).await?;
        let fsync = self.told(&wire, redis::cmd("CONFIG").arg("GET").arg("appendfsync").take()).await?;
        let (save, fsync) = (save.as_ref().and_then(setting), fsync.as_ref().and_then(setting));
        let (mut found, syncs_always) = (Vec::new(), fsync.as_deref() == Some("always"));
        if wire.server.hides_info {
            found.push(NO_INFO.found("INFO is renamed or disabled"));
            found.extend(evicts(&wire.server.policy));
        } else {
            found = judge(&info, save, fsync, store.config.wait_replicas, wire.watched.replicas);
        }
        if !wire.is_synced && wire.server.appends && syncs_always {
            found.push(LAST_SECOND.found("no-appendfsync-on-rewrite is yes"));
        }
        if !store.config.recovery_delay {
            found.push(NO_RECOVERY_DELAY.found("recovery_delay is 0"));
        }
        if wire.server.is_crowded() {
            found
                .push(CROWDED.found("less than a tenth of maxclients, or less than 8 connections, are free"));
        }
        if store.config.in_cluster() {
            let nodes = self.told(&wire, redis::cmd("CLUSTER").arg("NODES").take()).await?;
            let nodes: String =
                nodes.and_then(|value| redis::from_redis_value(value).ok()).unwrap_or_default();
            let leaving = |field: &str| field.strip_prefix('[')?.split_once("->-")?.0.parse::<u16>().ok();
            found.extend(
                nodes
                    .split_whitespace()
                    .find_map(leaving)
                    .map(|slot| MIGRATING.found(format!("slot {slot}"))),
            );
        }
        // In a cluster only the node that has the key answers.
        let (key, channel) = store.keys.probe(0);
        let probe =
            redis::cmd("EVAL").arg(&scripts::RIGHTS.text).arg(1).arg(key).arg(channel).arg("fenced").take();
        let missing = self.told(&wire, probe).await?.map(failed_calls).unwrap_or_default();
        if !missing.is_empty() {
            found.push(NO_FENCED_VALUES.found(format!("it lacks {}", missing.join(" "))));
        }
        let asked = SystemTime::now();
        let time = self.told(&wire, redis::cmd("TIME")).await?;
        if let Some(us) = time.as_ref().and_then(micros) {
            found.extend(clock_offset(Duration::from_micros(us), asked, SystemTime::now()));
        }
        Ok(found)
    }

    /// The answer, or none where the server refuses to tell.
    async fn told(&self, wire: &Wire, command: Cmd) -> Result<Option<Value>, BackendError> {
        let store = &self.store;
        let answer = wire.call(&command, store.new_call(OP)).await;
        let answer = answer
            .map_err(|e| e.into_error(OP, Does::Read))
            .without_secret(store.config.password.as_ref())?;
        Ok(answer.extract_error().ok())
    }
}

fn evicts(policy: &str) -> Option<Finding> {
    (!matches!(policy, "" | "noeviction")).then(|| EVICTS.found(format!("maxmemory-policy is {policy}")))
}

/// What `INFO` and two settings show, where so many replicas are waited for, and so many are known to Sentinels.
fn judge(info: &str, save: Option<String>, fsync: Option<String>, waited: u32, watched: u32) -> Vec<Finding> {
    let text = |name: &str| info_field(info, name).unwrap_or_default();
    let number = |name: &str| text(name).parse::<u64>().unwrap_or(0);
    let mut found = Vec::from_iter(evicts(text("maxmemory_policy")));
    let appends = text("aof_enabled") == "1";
    // An empty `save` is no snapshots at all.
    if !appends && save.as_deref() == Some("") {
        found.push(FORGETS.found("appendonly is no, and save is empty"));
    } else if !appends {
        found.push(LAST_SECOND.found("appendonly is no: a restart restores only the last snapshot"));
    } else if let Some(fsync) = fsync.filter(|fsync| fsync != "always") {
        found.push(LAST_SECOND.found(format!("appendfsync is {fsync}")));
    }
    let replicas = number("connected_slaves").max(watched.into());
    if replicas > u64::from(waited) {
        found.push(
            HAS_REPLICAS.found(format!(
                "wait_replicas is {waited}, and wait_replicas={replicas} covers every replica"
            )),
        );
    }
    let (used, most) = (number("used_memory"), number("maxmemory"));
    if most > 0 && used / 9 >= most / 10 {
        found.push(MEMORY_IS_FULL.found(format!("{used} of {most} bytes are used")));
    }
    for name in ["rdb_last_bgsave_status", "aof_last_write_status"] {
        if text(name) == "err" {
            found.push(CANNOT_SAVE.found(format!("{name} is err")));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ids(info: &str, save: &str, fsync: &str) -> Vec<&'static str> {
        let found = judge(info, Some(save.to_owned()), Some(fsync.to_owned()), 1, 0);
        found.iter().map(|finding| finding.diagnosis.id).collect()
    }

    #[test]
    fn settings_are_judged() {
        let good = "maxmemory_policy:noeviction\r\naof_enabled:1\r\nconnected_slaves:0\r\nmaxmemory:0\r\n";
        assert_eq!(ids(good, "", "always"), [""; 0]);
        assert_eq!(ids(good, "", "everysec"), ["LH203"]);
        assert_eq!(ids(&good.replace("aof_enabled:1", "aof_enabled:0"), "3600 1", "always"), ["LH203"]);
        assert_eq!(ids(&good.replace("aof_enabled:1", "aof_enabled:0"), "", "always"), ["LH202"]);
        assert_eq!(ids(&good.replace("noeviction", "allkeys-lru"), "", "always"), ["LH201"]);
        assert_eq!(ids(&good.replace("slaves:0", "slaves:1"), "", "always"), [""; 0], "it is waited for");
        assert_eq!(ids(&good.replace("slaves:0", "slaves:2"), "", "always"), ["LH204"]);
        let memory =
            |used: u64| format!("{good}used_memory:{used}\r\n").replace("maxmemory:0", "maxmemory:1000");
        assert_eq!(ids(&memory(890), "", "always"), [""; 0]);
        assert_eq!(ids(&memory(950), "", "always"), ["LH205"]);
        assert_eq!(ids(&format!("{good}rdb_last_bgsave_status:err\r\n"), "", "always"), ["LH206"]);
        // Who may not read the configuration is not told of what nobody knows.
        assert_eq!(judge(good, None, None, 0, 0), []);
    }

    #[test]
    fn one_setting_is_read_in_both_protocols() {
        let text = |text: &str| Value::BulkString(text.as_bytes().to_vec());
        assert_eq!(setting(&Value::Array(vec![text("save"), text("")])).as_deref(), Some(""));
        assert_eq!(setting(&Value::Map(vec![(text("save"), text("60 1"))])).as_deref(), Some("60 1"));
        assert_eq!(setting(&Value::Array(vec![])), None);
    }
}
