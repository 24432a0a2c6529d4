//! What the server is: looked at when a connection is made, before anything is asked on it.

use std::collections::HashMap;
use std::time::Duration;

use leasehold_backend_common::ServerClock;
use leasehold_core::backend::Promotion;
use leasehold_core::{BackendError, BootTime, ErrorKind};
use parking_lot::Mutex;
use redis::{Cmd, Value};

use crate::error::refused;

/// Oldest server: `SET … GET` came with it.
const VERSION_MIN: (u32, u32) = (6, 2);

/// What a Sentinel reports of a primary; the default for a server that none watches.
#[derive(Clone, Debug, Default)]
pub(crate) struct Watched {
    pub(super) address: (String, u16),
    /// Grows with every failover.
    pub(super) epoch: u64,
    /// Also those that are away: they may be back, and take over.
    pub(crate) replicas: u32,
}

/// What `INFO` tells.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Server {
    pub(crate) run_id: String,
    version: String,
    mode: String,
    role: String,
    loading: bool,
    pub(crate) policy: String,
    /// Whether `INFO` was renamed or disabled.
    pub(crate) hides_info: bool,
    clients: u64,
    /// Zero where it is not known.
    max_clients: u64,
    /// Whether it writes a log of what it does.
    pub(crate) appends: bool,
    /// Those that are connected.
    pub(crate) replicas: u32,
    /// A lower bound.
    pub(crate) uptime: Option<Duration>,
    /// Whether its data continues another replication history: after a promotion, and from Redis 7 on also after a restart from
    /// the snapshot of a primary with replicas.
    pub(crate) has_second_history: bool,
    pub(super) replication_id: String,
    /// The ID of that other history.
    pub(super) earlier_id: String,
    /// Whether it shows no bytes received as a replica. Redis 6.2 does not count them.
    has_received_nothing: bool,
    /// Whether it has had a replica lately.
    pub(super) has_backlog: bool,
}

/// How strict the look is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Look {
    /// The first of a backend: what will not change by itself is told as wrong.
    First {
        /// Whether a server that may evict leases is accepted.
        allow_eviction: bool,
    },
    /// A later connection for grants: a replica may be a failover under way.
    Later {
        /// As above.
        allow_eviction: bool,
    },
    /// A later connection for renewals: what is held is kept, however the server was changed meanwhile.
    Renewals,
}

impl Server {
    /// Reads the answer to `INFO`.
    pub(crate) fn read(info: &str) -> Self {
        let mut server = Server::default();
        for (field, value) in info_fields(info) {
            match field {
                "redis_version" => server.version = value.to_owned(),
                "redis_mode" | "server_mode" => server.mode = value.to_owned(),
                "run_id" => server.run_id = value.to_owned(),
                "role" => server.role = value.to_owned(),
                "loading" => server.loading = value == "1",
                "maxmemory_policy" => server.policy = value.to_owned(),
                "connected_clients" => server.clients = value.parse().unwrap_or(0),
                "maxclients" => server.max_clients = value.parse().unwrap_or(0),
                "aof_enabled" => server.appends = value == "1",
                "connected_slaves" => server.replicas = value.parse().unwrap_or(0),
                // The server subtracts whole seconds, which can add almost one.
                "uptime_in_seconds" => {
                    server.uptime = value.parse().ok().map(|s: u64| Duration::from_secs(s.saturating_sub(1)));
                }
                "second_repl_offset" => server.has_second_history = value != "-1",
                "master_replid" => server.replication_id = value.to_owned(),
                "master_replid2" => server.earlier_id = value.to_owned(),
                "repl_backlog_active" => server.has_backlog = value == "1",
                "total_net_repl_input_bytes" => server.has_received_nothing = value == "0",
                _ => {}
            }
        }
        server
    }

    /// The server does not tell when it was promoted.
    pub(super) fn promotion(&self) -> Promotion {
        match (self.has_second_history, self.has_received_nothing) {
            (false, _) => Promotion::Never,
            (true, false) => Promotion::Ago(Duration::ZERO),
            // A primary that has restarted, or a replica that never reached its primary or whose statistics were reset.
            (true, true) => Promotion::Unknown,
        }
    }

    /// What `HELLO` and the setting `maxmemory-policy` tell of a server without `INFO`. One that does not tell its role is
    /// taken for a primary: a replica refuses the first write.
    pub(crate) fn without_info(hello: Value, policy: Option<String>) -> Self {
        let hello: HashMap<String, Value> = redis::from_redis_value(hello).unwrap_or_default();
        let text = |name: &str| redis::from_redis_value::<String>(hello.get(name)?.clone()).ok();
        Server {
            version: text("version").unwrap_or_default(),
            mode: text("mode").unwrap_or_default(),
            role: text("role").unwrap_or_else(|| "master".to_owned()),
            policy: policy.unwrap_or_default(),
            hides_info: true,
            ..Server::default()
        }
    }

    /// Whether less than a tenth of `maxclients` was free, or less than eight connections.
    pub(crate) fn is_crowded(&self) -> bool {
        self.max_clients > 0 && self.max_clients.saturating_sub(self.clients) < (self.max_clients / 10).max(8)
    }

    /// How many more connections it accepted, if it shows its limit.
    pub(crate) fn free_connections(&self) -> Option<u64> {
        (self.max_clients > 0).then(|| self.max_clients.saturating_sub(self.clients))
    }

    /// Refuses a server that cannot keep leases.
    pub(crate) fn judge(&self, op: &'static str, look: Look, in_cluster: bool) -> Result<(), BackendError> {
        let wrong = |message: String| Err(refused(op, ErrorKind::ConfigInvalid, message));
        if self.loading {
            let message = "the server is loading its data; retry when it has finished";
            return Err(refused(op, ErrorKind::Unavailable, message));
        }
        match self.mode.as_str() {
            "cluster" if !in_cluster => {
                return wrong(
                    "this is a node of a Redis cluster and serves only some of the names: write \
                     redis+cluster://HOST,HOST,HOST"
                        .to_owned(),
                );
            }
            "sentinel" => {
                return wrong(
                    "this is a Sentinel, which keeps no data: write redis+sentinel://HOST/NAME, with the name of the primary that it watches"
                        .to_owned(),
                );
            }
            _ => {}
        }
        if self.is_too_old() {
            let (major, minor) = VERSION_MIN;
            let version = &self.version;
            return wrong(format!(
                "the server is Redis {version}, and leasehold needs {major}.{minor} or later: update it"
            ));
        }
        if self.role != "master" {
            let message = "this server is a replica, which may not be written to: connect to the primary";
            return Err(match look {
                Look::First { .. } => refused(op, ErrorKind::ConfigInvalid, message).with_replica(),
                Look::Later { .. } | Look::Renewals => refused(op, ErrorKind::Unavailable, message),
            });
        }
        let (Look::First { allow_eviction } | Look::Later { allow_eviction }) = look else { return Ok(()) };
        if !allow_eviction && self.hides_info && self.policy.is_empty() {
            return wrong(
                "INFO is renamed or disabled on this server or its proxy, and CONFIG GET is not available either, so leasehold cannot check that it never evicts leases. Enable one of them, or make sure that maxmemory-policy is noeviction and give allow_eviction=1"
                    .to_owned(),
            );
        }
        if !allow_eviction && !matches!(self.policy.as_str(), "noeviction" | "") {
            let policy = &self.policy;
            return wrong(format!(
                "the server's maxmemory-policy is {policy}: when its memory is full it evicts held leases. \
                 Set noeviction (CONFIG SET maxmemory-policy noeviction), or set allow_eviction=1 and rely \
                 on fencing alone"
            ));
        }
        Ok(())
    }

    /// Versions that cannot be read are given the benefit of the doubt: the scripts will tell.
    fn is_too_old(&self) -> bool {
        let mut parts = self.version.split('.').map_while(|part| part.parse::<u32>().ok());
        match (parts.next(), parts.next()) {
            (Some(major), Some(minor)) => (major, minor) < VERSION_MIN,
            _ => false,
        }
    }
}

/// The 16 digits of the last moment, by the server's clock, at which a request may be granted.
pub(crate) fn not_after(clock: &ServerClock, give_up: BootTime) -> String {
    format!("{:016}", clock.at(give_up).min(9_999_999_999_999_999))
}

/// The fields of an answer to `INFO`.
pub(crate) fn info_fields(info: &str) -> impl Iterator<Item = (&str, &str)> {
    info.lines().filter_map(|line| line.split_once(':')).map(|(name, value)| (name, value.trim()))
}

pub(crate) fn info_field<'a>(info: &'a str, wanted: &str) -> Option<&'a str> {
    info_fields(info).find(|(name, _)| *name == wanted).map(|(_, value)| value)
}

/// The value in an answer to `CONFIG GET` of one setting.
pub(crate) fn setting(answer: &Value) -> Option<String> {
    match answer {
        Value::Array(pair) => redis::from_redis_value(pair.get(1)?.clone()).ok(),
        Value::Map(pairs) => redis::from_redis_value(pairs.first()?.1.clone()).ok(),
        _ => None,
    }
}

/// Asks for the settings that [`syncs_each_write`] reads.
pub(crate) fn fsync_question() -> Cmd {
    redis::cmd("CONFIG").arg("GET").arg("*appendfsync*").take()
}

/// Whether an append-only file is synced before each response. False if the server has refused to tell.
pub(crate) fn syncs_each_write(answer: &Value) -> bool {
    let settings: HashMap<String, String> = redis::from_redis_value(answer.clone()).unwrap_or_default();
    let is = |name: &str, value: &str| settings.get(name).is_some_and(|set| set == value);
    is("appendfsync", "always") && !is("no-appendfsync-on-rewrite", "yes")
}

/// How often a new connection has reached another process than the connection before, and the last `run_id`.
#[derive(Debug, Default)]
pub(crate) struct Generation(Mutex<(u64, String)>);

impl Generation {
    pub(crate) fn connected_to(&self, run_id: &str) {
        let mut last = self.0.lock();
        if last.1 != run_id {
            *last = (last.0 + 1, run_id.to_owned());
        }
    }

    pub(crate) fn count(&self) -> u64 {
        self.0.lock().0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GOOD: &str = "# Server\r\nredis_version:7.0.15\r\nredis_mode:standalone\r\nrun_id:abc\r\n\r\n# Memory\r\nmaxmemory_policy:noeviction\r\n# Replication\r\nrole:master\r\nloading:0\r\n";
    const FIRST: Look = Look::First { allow_eviction: false };

    fn judged(from: &str, to: &str, look: Look) -> Option<(ErrorKind, String)> {
        let server = Server::read(&GOOD.replace(from, to));
        server.judge("connect", look, false).err().map(|e| (e.kind(), e.message().to_owned()))
    }

    #[test]
    fn servers_that_cannot_keep_leases_are_refused() {
        use ErrorKind::{ConfigInvalid, Unavailable};
        assert_eq!(judged("x", "x", FIRST), None);
        for (from, to, look, kind, word) in [
            ("7.0.15", "6.0.16", FIRST, ConfigInvalid, "6.2"),
            ("7.0.15", "5.0", FIRST, ConfigInvalid, "6.2"),
            ("standalone", "cluster", FIRST, ConfigInvalid, "cluster"),
            ("standalone", "sentinel", FIRST, ConfigInvalid, "Sentinel"),
            ("redis_mode:standalone", "server_mode:cluster", FIRST, ConfigInvalid, "redis+cluster://"),
            ("redis_mode:standalone", "server_mode:sentinel", FIRST, ConfigInvalid, "redis+sentinel://"),
            ("role:master", "role:slave", FIRST, ConfigInvalid, "replica"),
            ("role:master", "role:slave", Look::Renewals, Unavailable, "replica"),
            ("loading:0", "loading:1", FIRST, Unavailable, "loading"),
            ("noeviction", "volatile-ttl", FIRST, ConfigInvalid, "volatile-ttl"),
        ] {
            let (seen, message) = judged(from, to, look).expect(to);
            assert!(seen == kind && message.contains(word), "{to}: {seen:?} {message}");
        }
        assert_eq!(judged("noeviction", "allkeys-lru", Look::First { allow_eviction: true }), None);
        assert_eq!(judged("noeviction", "allkeys-lru", Look::Renewals), None);
        assert_eq!(judged("7.0.15", "6.2.5", FIRST), None);
        assert_eq!(judged("7.0.15", "255.255.255", FIRST), None);
        let node = Server::read(&GOOD.replace("standalone", "cluster"));
        assert!(node.judge("connect", FIRST, true).is_ok());
    }

    #[test]
    fn a_promotion_is_told_from_a_restart() {
        for (what, info, promotion) in [
            ("a first primary", "second_repl_offset:-1\ntotal_net_repl_input_bytes:0", Promotion::Never),
            (
                "restarted from a snapshot",
                "second_repl_offset:51\ntotal_net_repl_input_bytes:0",
                Promotion::Unknown,
            ),
            (
                "promoted",
                "second_repl_offset:51\ntotal_net_repl_input_bytes:309",
                Promotion::Ago(Duration::ZERO),
            ),
            ("promoted, in Redis 6.2", "second_repl_offset:51", Promotion::Ago(Duration::ZERO)),
        ] {
            assert_eq!(Server::read(info).promotion(), promotion, "{what}");
        }
    }

    #[test]
    fn the_last_moment_is_never_later_than_the_truth() {
        let clock = ServerClock::default();
        let at = |ms: u64| BootTime::from_nanos(ms * 1_000_000);
        assert_eq!(not_after(&clock, at(5)), "9999999999999999");
        // Sent at 1,000 s by the server's clock, and 30 ms under way.
        clock.learn(1_000_000_000, at(130));
        assert_eq!(not_after(&clock, at(300)), "0000001000170000");
        assert_eq!(clock.at(at(0)), 999_870_000);
    }
}
