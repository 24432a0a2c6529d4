//! Which process the server is, and in which term as the primary. Every handshake asks for that in its one round trip.

use std::net::IpAddr;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use leasehold_core::BootTime;
use leasehold_core::backend::{Incarnation, LatestIncarnation, Replication};
use parking_lot::Mutex;
use redis::{Cmd, Value};

use crate::conn::server::{Server, Watched, fsync_question, syncs_each_write};
use crate::keys::Keys;
use crate::{Address, RedisConfig};

/// A connection can outlive a demotion and a promotion of its server, which an idle client does not notice.
const TRUSTED_FOR: Duration = Duration::from_secs(10);

/// What a cluster says of a primary; the default for any other server.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Shard {
    /// Its last slot, which has the keys about the server. A resharding moves the lowest slots first.
    pub(crate) slot: u16,
    /// Also those that are away.
    pub(crate) replicas: u32,
}

/// What a client knows of one server.
#[derive(Debug)]
pub(crate) struct Identity {
    config: Arc<RedisConfig>,
    latest: LatestIncarnation,
    /// None for a cluster node without slots.
    shard: Mutex<Option<Shard>>,
    /// When the server was last seen in another role, on the boot clock in µs.
    doubted_at: AtomicU64,
    /// Remembered, because each refusal is an entry in the ACL log.
    hides_settings: AtomicBool,
    /// The epoch that the server could not make durable, or 0.
    pub(crate) volatile_epoch: AtomicU64,
}

/// The commands that go with `INFO` and `TIME`.
pub(crate) struct Questions {
    pub(crate) commands: Vec<Cmd>,
    shard: Option<Shard>,
}

/// The answers to `TIME` and to the [`Questions`].
pub(crate) struct Answers {
    pub(crate) clock_us: Option<u64>,
    pub(crate) values: Vec<Value>,
    pub(crate) read: Range<BootTime>,
}

impl Identity {
    pub(crate) fn new(config: Arc<RedisConfig>) -> Self {
        Identity {
            latest: LatestIncarnation::default(),
            shard: Mutex::new((!config.in_cluster()).then(Shard::default)),
            doubted_at: AtomicU64::new(0),
            hides_settings: AtomicBool::new(false),
            volatile_epoch: AtomicU64::new(0),
            config,
        }
    }

    pub(crate) fn latest(&self) -> Option<Arc<Incarnation>> {
        self.latest.get()
    }

    pub(crate) fn shard(&self) -> Option<Shard> {
        *self.shard.lock()
    }

    pub(crate) fn set_shard(&self, shard: Option<Shard>, now: BootTime) {
        if std::mem::replace(&mut *self.shard.lock(), shard) != shard {
            self.doubt(now);
        }
    }

    /// The server may be in another term when it next grants.
    pub(crate) fn doubt(&self, now: BootTime) {
        self.doubted_at.fetch_max(now.as_micros(), Ordering::Relaxed);
    }

    /// Whether the next attempt has to ask again.
    pub(crate) fn is_outdated(&self, now: BootTime) -> bool {
        self.latest.get().is_some_and(|seen| {
            seen.read.start.as_micros() < self.doubted_at.load(Ordering::Relaxed)
                || now.since(seen.read.end) > TRUSTED_FOR
        })
    }

    /// How many replicas may take over.
    pub(crate) fn replicas(&self, server: &Server, watched: &Watched) -> u32 {
        server.replicas.max(watched.replicas).max(self.shard().map_or(0, |shard| shard.replicas))
    }

    pub(crate) fn questions(&self) -> Questions {
        let (shard, mut commands) = (self.shard(), Vec::new());
        if let Some(Shard { slot, .. }) = shard {
            let keys = Keys::new(&self.config.namespace).with_slots(self.config.in_cluster());
            let get = |key: String| redis::cmd("GET").arg(key).take();
            commands.extend([get(keys.server_note(slot)), get(keys.volatile_epoch(slot))]);
            if !self.hides_settings.load(Ordering::Relaxed) {
                commands.push(fsync_question());
            }
        }
        Questions { commands, shard }
    }

    /// Takes in the answers of a primary. Returns whether it syncs each write.
    pub(crate) fn learn(&self, asked: &Questions, told: Answers, server: &Server, watched: &Watched) -> bool {
        let (Some(shard), [note, epoch, settings @ ..]) = (asked.shard, &told.values[..]) else {
            return false;
        };
        if let Ok(epoch) = redis::from_redis_value::<Option<u64>>(epoch.clone()) {
            self.volatile_epoch.store(epoch.unwrap_or(0), Ordering::Relaxed);
        }
        if matches!(settings, [Value::ServerError(e)] if matches!(e.code(), "NOPERM" | "ERR")) {
            self.hides_settings.store(true, Ordering::Relaxed);
        }
        let syncs = server.appends && settings.first().is_some_and(syncs_each_write);
        let is_wanted = self.config.recovery_delay && !server.run_id.is_empty();
        let Some(clock_us) = told.clock_us.filter(|_| is_wanted) else { return syncs };

        let mut seen = Incarnation::new(&server.run_id, clock_us / 1_000, told.read);
        // The ID of any other primary changes when its first replica attaches.
        if server.has_second_history {
            seen.lineage.clone_from(&server.replication_id);
        }
        seen.promotion = server.promotion();
        (seen.stream, seen.follows) = (server.replication_id.clone(), server.earlier_id.clone());
        seen.uptime = server.uptime.unwrap_or_default();
        // A replica that is restarted as a primary looks like this server after a restart.
        seen.survives_restart = syncs && !server.has_backlog && self.replicas(server, watched) == 0;
        if self.config.wait_replicas >= self.replicas(server, watched).max(1) {
            seen.replication = Replication::AwaitedByClient;
        }
        seen.is_local = match &self.config.address {
            Address::Unix(_) => true,
            Address::Tcp { host, .. } | Address::Tls { host, .. } => is_loopback(host),
            Address::Sentinel { .. } | Address::Cluster { .. } => is_loopback(&watched.address.0),
        };
        seen.shard = shard.slot.into();
        seen.note = match note {
            Value::Nil => Some(None),
            Value::BulkString(note) => Some(Some(note.clone())),
            _ => None,
        };
        seen.opt_out = Some("recovery_delay=0");
        self.latest.set(seen);
        syncs
    }
}

fn is_loopback(host: &str) -> bool {
    let address = host.trim_matches(['[', ']']).parse::<IpAddr>();
    host.eq_ignore_ascii_case("localhost")
        || address.is_ok_and(|address| address.to_canonical().is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> BootTime {
        BootTime::from_nanos(seconds * 1_000_000_000)
    }

    /// Of a server that was asked at second 100.
    fn seen(host: &str, wait_replicas: u32, known_to_sentinels: u32) -> Identity {
        let mut config = RedisConfig::new(Address::Tcp { host: host.to_owned(), port: 1 });
        config.wait_replicas = wait_replicas;
        let identity = Identity::new(Arc::new(config));
        let told = Answers { clock_us: Some(1), values: vec![Value::Nil; 3], read: at(100)..at(100) };
        let watched = Watched { replicas: known_to_sentinels, ..Watched::default() };
        identity.learn(&identity.questions(), told, &Server::read("run_id:a\nconnected_slaves:1"), &watched);
        identity
    }

    #[test]
    fn only_a_loopback_address_is_local() {
        for (host, is_local) in
            [("localhost", true), ("127.0.0.2", true), ("[::1]", true), ("192.0.2.1", false), ("db", false)]
        {
            assert_eq!(seen(host, 0, 0).latest().expect("seen").is_local, is_local, "{host}");
        }
    }

    #[test]
    fn a_replica_that_is_away_has_to_be_waited_for() {
        for (waited, known, is_awaited) in [(0, 0, false), (1, 0, true), (1, 2, false), (2, 2, true)] {
            let replication = seen("db", waited, known).latest().expect("seen").replication;
            assert_eq!(replication == Replication::AwaitedByClient, is_awaited, "{waited} of {known}");
        }
    }

    #[test]
    fn an_old_look_and_a_changed_role_call_for_another_look() {
        let identity = seen("db", 0, 0);
        assert!(!identity.is_outdated(at(105)) && identity.is_outdated(at(111)));
        identity.set_shard(Some(Shard::default()), at(101));
        assert!(!identity.is_outdated(at(105)));
        identity.set_shard(None, at(101));
        assert!(identity.is_outdated(at(105)));
    }
}
