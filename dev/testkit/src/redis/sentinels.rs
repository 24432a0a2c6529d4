//! A primary that is watched, and followed by replicas one of which takes over.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use super::server::START_WITHIN;
use super::{RedisOptions, RedisServer, Reply, StartError};
use crate::eventually;

/// As many as it takes to have a majority when one is gone.
const SENTINELS: usize = 3;
/// How often, in ms, Sentinels look at servers, tell each other, and ask for a sign of life.
/// * After four `publish-period`s they undo what made a replica a primary, unless they were told. Whoever made it one
///   looks after a second, and tells them then.
/// * A new primary is first asked after one `ping-period`. With the usual second, those who wait no longer than that
///   take it for dead, and replace it again.
const HURRY: [&str; 6] = ["info-period", "200", "publish-period", "500", "ping-period", "500"];
/// Sentinels take two seconds, and many more where the processors are busy or a first vote fails.
const TAKEN_OVER_WITHIN: Duration = Duration::from_secs(60);

/// A primary with its replicas, and three Sentinels that watch them. Dropped, all of them are killed.
#[derive(Debug)]
pub struct RedisSentinels {
    servers: Vec<RedisServer>,
    sentinels: Vec<RedisServer>,
}

impl RedisSentinels {
    /// What the Sentinels call the primary.
    pub const NAME: &str = "main";

    /// One primary and so many replicas, as `options` say. A primary that is silent for `down_after` is replaced; below
    /// 300 ms Sentinels find no replica that is good enough.
    ///
    /// # Errors
    /// See [`StartError`].
    ///
    /// # Panics
    /// When they have not found each other after 20 s.
    pub fn start(options: &RedisOptions, replicas: usize, down_after: Duration) -> Result<Self, StartError> {
        Self::start_with(options, &RedisOptions::new().program(&options.program), replicas, down_after)
    }

    /// As [`RedisSentinels::start`], with options for the Sentinels. They log in to the servers with their own
    /// [password](RedisOptions::password).
    ///
    /// # Errors
    /// See [`StartError`].
    ///
    /// # Panics
    /// As [`RedisSentinels::start`].
    pub fn start_with(
        options: &RedisOptions,
        sentinel: &RedisOptions,
        replicas: usize,
        down_after: Duration,
    ) -> Result<Self, StartError> {
        let primary = options.clone().start()?;
        let followers = (0..replicas).map(|_| options.clone().replica_of(primary.addr()).start());
        let mut servers = followers.collect::<Result<Vec<_>, _>>()?;
        // A Sentinel that is started earlier misses them for 10 s.
        eventually(START_WITHIN, "the primary knows its replicas", || {
            let known = primary.info("replication");
            (known.values().filter(|line| line.contains("state=online")).count() == replicas).then_some(())
        });
        servers.insert(0, primary);
        let sentinel = || sentinel.clone().sentinel_of(servers[0].addr(), down_after).start();
        let sentinels = (0..SENTINELS).map(|_| sentinel()).collect::<Result<Vec<_>, _>>()?;
        for sentinel in &sentinels {
            if options.info != "INFO" {
                sentinel.must(["SENTINEL", "SET", Self::NAME, "rename-command", "INFO", options.info]);
            }
            // They look every 10 s, and tell each other every 2 s. A version that cannot hurry refuses.
            let _ = sentinel.command(["SENTINEL", "DEBUG"].into_iter().chain(HURRY));
        }
        let all = Self { servers, sentinels };
        eventually(START_WITHIN, "Sentinels find each other and the replicas", || {
            let knows = |sentinel: &RedisServer| {
                let state = sentinel.must(["SENTINEL", "MASTER", Self::NAME]);
                let has = |name: &str, count: usize| field(&state, name) == Some(count.to_string());
                has("num-slaves", replicas) && has("num-other-sentinels", SENTINELS - 1)
            };
            all.sentinels.iter().all(knows).then_some(())
        });
        Ok(all)
    }

    /// The first primary and its replicas.
    pub fn servers(&self) -> &[RedisServer] {
        &self.servers
    }

    /// The Sentinels.
    pub fn sentinels(&self) -> &[RedisServer] {
        &self.sentinels
    }

    /// Where the Sentinels listen.
    pub fn addrs(&self) -> Vec<SocketAddr> {
        self.sentinels.iter().map(RedisServer::addr).collect()
    }

    /// `redis+sentinel://` and the primary's name, without a login.
    pub fn url(&self) -> String {
        let addrs: Vec<String> = self.addrs().iter().map(SocketAddr::to_string).collect();
        format!("redis+sentinel://{}/{}", addrs.join(","), Self::NAME)
    }

    /// The primary, once it is there and all Sentinels tell it.
    ///
    /// # Panics
    /// When there is none after 60 s.
    #[track_caller]
    pub fn primary(&self) -> &RedisServer {
        let told = |sentinel: &RedisServer| {
            let address = sentinel.must(["SENTINEL", "GET-MASTER-ADDR-BY-NAME", Self::NAME]);
            address.items().get(1)?.text()?.parse::<u16>().ok()
        };
        eventually(TAKEN_OVER_WITHIN, "all Sentinels tell one primary", || {
            let ports: BTreeSet<u16> = self.sentinels.iter().filter_map(told).collect();
            let port = ports.first().filter(|_| ports.len() == 1)?;
            let server = self.servers.iter().find(|server| server.port() == *port && server.runs())?;
            let role = server.command(["ROLE"]).ok()?;
            (role.items().first()?.text()? == "master").then_some(server)
        })
    }

    /// Has a replica take over in order, and waits until it has.
    ///
    /// # Panics
    /// When none does.
    #[track_caller]
    pub fn fail_over(&self) {
        let (old, sentinel) = (self.primary().port(), &self.sentinels[0]);
        eventually(TAKEN_OVER_WITHIN, "another one is the primary", || {
            let state = sentinel.must(["SENTINEL", "MASTER", Self::NAME]);
            let is_under_way = field(&state, "flags")?.contains("failover_in_progress");
            if !is_under_way && field(&state, "port")? == old.to_string() {
                // Refused while no replica is good enough. It may also be given up later, and is asked for again then.
                let _ = sentinel.command(["SENTINEL", "FAILOVER", Self::NAME]);
            }
            (self.primary().port() != old).then_some(())
        });
    }
}

/// One of the pairs that a Sentinel tells.
fn field(state: &Reply, name: &str) -> Option<String> {
    let [_, value] =
        state.items().as_chunks().0.iter().find(|[key, _]| key.text().as_deref() == Some(name))?;
    value.text()
}
