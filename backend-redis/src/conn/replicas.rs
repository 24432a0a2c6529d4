//! How far the replicas have followed, as the primary reports it.

use std::collections::HashMap;

use leasehold_core::BootTime;
use redis::Value;

use crate::conn::server::{Watched, info_field, info_fields};

/// A primary's answer to `INFO replication`.
#[derive(Debug, Default)]
pub(crate) struct Replication {
    /// The end of its replication stream.
    pub(crate) offset: u64,
    replicas: Vec<Replica>,
}

#[derive(Debug)]
struct Replica {
    /// `host:port`, which is also what the Sentinels call it.
    name: String,
    /// What it has acknowledged; none during a full synchronisation.
    offset: Option<u64>,
    /// Seconds since its last acknowledgement. A healthy one sends one every second.
    lag: u64,
}

impl Replica {
    fn read(line: &str) -> Option<Self> {
        let fields: HashMap<&str, &str> = line.split(',').filter_map(|field| field.split_once('=')).collect();
        let number = |name: &str| fields.get(name)?.parse().ok();
        Some(Replica {
            name: format!("{}:{}", fields.get("ip")?, fields.get("port")?),
            offset: number("offset").filter(|_| fields.get("state") == Some(&"online")),
            lag: number("lag").unwrap_or(u64::MAX),
        })
    }

    /// Whether it has the stream up to `offset`; without one, whether it follows at all.
    fn has(&self, offset: Option<u64>) -> bool {
        self.offset.is_some_and(|own| offset.map_or(self.lag <= 1, |offset| own >= offset))
    }
}

impl Replication {
    /// None if the server is not a primary.
    pub(crate) fn read(info: Value) -> Option<Self> {
        let info: String = redis::from_redis_value(info).ok()?;
        info_field(&info, "role").filter(|role| *role == "master")?;
        let replicas = info_fields(&info).filter(|(name, _)| name.starts_with("slave"));
        Some(Replication {
            offset: info_field(&info, "master_repl_offset")?.parse().ok()?,
            replicas: replicas.filter_map(|(_, line)| Replica::read(line)).collect(),
        })
    }

    pub(crate) fn connected(&self) -> u32 {
        u32::try_from(self.replicas.len()).unwrap_or(u32::MAX)
    }

    /// The replicas that have acknowledged `offset`.
    pub(crate) fn holders(&self, offset: Option<u64>) -> Vec<&str> {
        self.replicas.iter().filter(|replica| replica.has(offset)).map(|replica| &*replica.name).collect()
    }
}

/// Since when each replica of one primary has made no progress.
#[derive(Debug, Default)]
pub(crate) struct Progress {
    /// The primary and its epoch, and when it was first observed.
    began: Option<((String, u16), u64, BootTime)>,
    /// The last acknowledged offset of each replica, and when it was first seen.
    replicas: HashMap<String, (Option<u64>, BootTime)>,
}

impl Progress {
    /// Records `seen`, and returns the latest time at which a replica that lacks `offset` may still have followed.
    /// Observations that began before `not_before` are discarded: a replica may have come and gone since.
    pub(crate) fn missing_since(
        &mut self,
        primary: &Watched,
        seen: &Replication,
        offset: Option<u64>,
        (not_before, now): (BootTime, BootTime),
    ) -> BootTime {
        let began = match &self.began {
            Some((address, epoch, at))
                if (address, *epoch) == (&primary.address, primary.epoch) && *at >= not_before =>
            {
                *at
            }
            _ => {
                self.replicas.clear();
                self.began = Some((primary.address.clone(), primary.epoch, now));
                now
            }
        };
        for replica in &seen.replicas {
            self.replicas.entry(replica.name.clone()).or_insert((replica.offset, now));
        }
        let mut latest = began;
        for (name, (last, since)) in &mut self.replicas {
            let replica = seen.replicas.iter().find(|replica| replica.name == *name);
            let acknowledged = replica.and_then(|replica| replica.offset);
            if acknowledged != *last {
                (*last, *since) = (acknowledged, now);
            }
            if !replica.is_some_and(|replica| replica.has(offset)) {
                latest = latest.max(*since);
            }
        }
        latest
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn info(role: &str, replicas: &[(u16, &str, u64)]) -> Option<Replication> {
        let lines = replicas.iter().enumerate().map(|(n, (port, state, offset))| {
            format!("slave{n}:ip=::1,port={port},state={state},offset={offset},lag=0\r\n")
        });
        let text = format!("role:{role}\r\n{}master_repl_offset:50\r\n", lines.collect::<String>());
        Replication::read(Value::BulkString(text.into_bytes()))
    }

    #[test]
    fn only_an_online_replica_that_acknowledged_the_offset_has_a_write() {
        let seen = info("master", &[(1, "online", 50), (2, "online", 49), (3, "wait_bgsave", 50)]);
        let seen = seen.expect("a primary");
        assert_eq!((seen.offset, seen.connected(), seen.holders(Some(50))), (50, 3, vec!["::1:1"]));
        assert!(info("slave", &[]).is_none());
    }

    #[test]
    fn a_replica_is_missing_since_its_last_progress() {
        let second = |n: u64| BootTime::from_nanos(n * 1_000_000_000);
        let (mut progress, primary) = (Progress::default(), Watched::default());
        for (what, now, not_before, replicas, since) in [
            ("first seen", 1, 0, &[(1, "online", 10)][..], 1),
            ("stalled", 2, 0, &[(1, "online", 10)], 1),
            ("lagging", 3, 0, &[(1, "online", 20)], 3),
            ("has the write", 4, 0, &[(1, "online", 50)], 1),
            ("disconnected, perhaps promoted", 9, 0, &[], 9),
            ("still disconnected", 20, 0, &[], 9),
            ("all Sentinels were back meanwhile", 30, 25, &[], 30),
        ] {
            let seen = info("master", replicas).expect("a primary");
            let found = progress.missing_since(&primary, &seen, Some(50), (second(not_before), second(now)));
            assert_eq!(found, second(since), "{what}");
        }
    }
}
