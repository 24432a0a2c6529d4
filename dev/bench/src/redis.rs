//! A lease on Redis beside what any lock on Redis needs.
//!
//! The yardstick is `SET NX PX` and a script that deletes the key if it is still the caller's, by the same
//! library, over one connection of the same kind, on the same runtime: no token, no holder, nobody woken.
//! Both go through the same proxy where the link has a delay.

use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use ::redis::aio::MultiplexedConnection;
use ::redis::{AsyncCommands, Client, Script, cmd};
use leasehold_core::{LeaseClient, LeaseName, Watchdog};
use leasehold_redis::{Address, RedisBackend, RedisConfig};
use leasehold_testkit::proxy::{Direction, Proxy};
use leasehold_testkit::redis::RedisServer;

use crate::beside::{self, Bare, Compared, Effort, MANY, Pairs, Store, compare, users_runtime};
use crate::handover;
use crate::memory::{Failure, runtime};
use crate::report::{RATIO, Report, Target};
use crate::stats::percentile;

/// How near to the bare commands a lease must come with one task over a link that takes a millisecond.
const RATIO_DELAYED_MIN: f64 = 0.95;
/// How much longer than a round trip and the way of a published message a hand-over may take.
const HANDOVER_MAX: f64 = 2.5;

const DELETE_OWN: &str =
    "if redis.call('GET', KEYS[1]) == ARGV[1] then return redis.call('DEL', KEYS[1]) else return 0 end";

/// A server of its own, a proxy before it, and a lease client.
struct Redis {
    server: RedisServer,
    link: Option<Proxy>,
    client: LeaseClient,
    backend: RedisBackend,
    watchdog: Watchdog,
}

#[derive(Clone)]
struct BareRedis {
    connection: MultiplexedConnection,
    delete: Script,
}

impl Redis {
    /// With the connections through a proxy where `delay` is not zero.
    async fn behind(delay: Duration) -> Result<Self, Failure> {
        let server = RedisServer::plain()?;
        let link = if delay.is_zero() { None } else { Some(server.proxy()?) };
        if let Some(link) = &link {
            link.latency(Direction::ToClient, delay, Duration::ZERO);
        }
        let addr = link.as_ref().map_or(server.addr(), Proxy::addr);
        let watchdog = Watchdog::start()?;
        let address = Address::Tcp { host: addr.ip().to_string(), port: addr.port() };
        let backend = RedisBackend::connect(RedisConfig::new(address), watchdog.context()).await?;
        let client = LeaseClient::new(backend.clone(), &watchdog);
        Ok(Redis { server, link, client, backend, watchdog })
    }
}

impl Store for Redis {
    const NAME: &'static str = "redis";
    const WRITES: &'static str = "scripts run";
    const WRITES_MAX: [f64; 3] = [1.0, 1.0, 1.0];
    const KEPT_BY: Option<(&'static str, f64)> = Some(("server", 20.0));

    async fn open() -> Result<Self, Failure> {
        Self::behind(Duration::ZERO).await
    }

    fn url(&self) -> String {
        self.server.url()
    }

    fn client(&self) -> &LeaseClient {
        &self.client
    }

    fn watchdog(&self) -> &Watchdog {
        &self.watchdog
    }

    fn requests(&self) -> u64 {
        self.backend.counters().requests
    }

    fn writes(&self) -> Result<u64, Failure> {
        Ok(self.server.calls("evalsha"))
    }
}

impl Compared for Redis {
    const BARE: &'static str = "SET NX PX and compare-delete";
    const RATIOS: [f64; 2] = [0.75, 0.55];

    type Bare = BareRedis;

    async fn bare(&self, names: &[LeaseName]) -> Result<Vec<BareRedis>, Failure> {
        let addr = self.link.as_ref().map_or(self.server.addr(), Proxy::addr);
        let connection = Client::open(format!("redis://{addr}"))?.get_multiplexed_async_connection().await?;
        Ok(vec![BareRedis { connection, delete: Script::new(DELETE_OWN) }; names.len()])
    }
}

impl Bare for BareRedis {
    async fn pair(&self, name: &LeaseName) -> Result<(), Failure> {
        let (key, owner) = (format!("raw:{name}"), "0123456789abcdef0123456789abcdef");
        let mut raw = self.connection.clone();
        let granted: Option<String> =
            cmd("SET").arg(&key).arg(owner).arg("NX").arg("PX").arg(30_000).query_async(&mut raw).await?;
        let deleted: i64 = self.delete.key(&key).arg(owner).invoke_async(&mut raw).await?;
        if granted.is_some() && deleted == 1 {
            Ok(())
        } else {
            Err(format!("{key} is held by somebody").into())
        }
    }
}

/// Measures everything.
///
/// # Errors
/// The server's, or when a name is held by somebody.
pub fn measure(report: &mut Report, effort: Effort) -> Result<(), Failure> {
    beside::measure_ratios::<Redis>(report, effort)?;
    beside::measure::<Redis>(report, effort)?;
    measure_delayed(report, effort)?;
    for tasks in [1, MANY] {
        let absolute = server_benchmark(&RedisServer::plain()?, tasks)?;
        report.note(format!("redis, {tasks} at once: redis-benchmark, SET"), absolute, "commands/s");
    }
    measure_floor(report, effort.handovers)
}

/// The counts alone.
///
/// # Errors
/// As [`measure`].
pub fn count(report: &mut Report) -> Result<(), Failure> {
    beside::count::<Redis>(report)
}

/// The same over a slow link.
fn measure_delayed(report: &mut Report, effort: Effort) -> Result<(), Failure> {
    for delay_ms in [1, 20] {
        users_runtime()?.block_on(async {
            let store = Redis::behind(Duration::from_millis(delay_ms)).await?;
            for (tasks, least) in [(1, Target::AtLeast(RATIO_DELAYED_MIN)), (MANY, Target::None)] {
                let pairs = Pairs::on(&store, tasks, least).await?;
                let at = format!("{}, {delay_ms} ms on the link", pairs.at);
                compare(report, &Pairs { at, ..pairs }, effort).await?;
            }
            Ok::<_, Failure>(())
        })?;
    }
    Ok(())
}

/// What the server's own tool reaches with so many clients, each waiting for its answer.
fn server_benchmark(server: &RedisServer, clients: usize) -> Result<f64, Failure> {
    let output = Command::new("redis-benchmark")
        .args(["-h", "127.0.0.1", "-p", &server.port().to_string(), "-q", "--csv", "-n", "20000"])
        .args(["-c", &clients.to_string(), "-P", "1", "SET", "bench:__rand_int__", "x"])
        .stdin(Stdio::null())
        .output()
        .map_err(|e| format!("redis-benchmark (of redis-tools): {e}"))?;
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    let rate =
        text.lines().last().and_then(|line| line.split("\",\"").nth(1)).map(|rate| rate.trim_matches('"'));
    rate.and_then(|rate| rate.parse().ok()).ok_or_else(|| format!("redis-benchmark said {text:?}").into())
}

/// Hand-overs between two processes beside the least that any must take.
fn measure_floor(report: &mut Report, rounds: usize) -> Result<(), Failure> {
    let server = RedisServer::plain()?;
    let (round_trip, publish) = runtime()?.block_on(floor(&server.url(), rounds))?;
    report.note("redis: round trip: p50", round_trip, "µs");
    report.note("redis: a published message: p50", publish, "µs");
    let latencies = handover::between_processes(&server.url(), rounds)?;
    let ratio = percentile(&latencies, 50) / (round_trip + publish);
    let most = Target::AtMost(HANDOVER_MAX);
    report.check("redis, hand-over between two processes: p50 over both", ratio, RATIO, most);
    Ok(())
}

/// Medians of a round trip, and of the time from publishing a message to its arrival, in µs. As in a hand-over,
/// everybody has been idle before: what is asleep takes its time to wake.
async fn floor(url: &str, rounds: usize) -> Result<(f64, f64), Failure> {
    let client = Client::open(url)?;
    let mut raw = client.get_multiplexed_async_connection().await?;
    let mut subscription = client.get_async_pubsub().await?;
    subscription.subscribe("bench").await?;
    let mut messages = subscription.into_on_message();
    let (mut trips, mut ways) = (Vec::new(), Vec::new());
    for _ in 0..rounds.max(100) {
        handover::pause(handover::HOLD).await;
        let began = Instant::now();
        let _: () = cmd("PING").query_async(&mut raw).await?;
        trips.push(began.elapsed().as_nanos() as f64 / 1_000.0);
        handover::pause(handover::HOLD).await;
        let began = Instant::now();
        let publish = raw.publish::<_, _, i64>("bench", "");
        let (receivers, message) = tokio::join!(publish, futures_util::StreamExt::next(&mut messages));
        if receivers? != 1 || message.is_none() {
            return Err("a published message did not arrive".into());
        }
        ways.push(began.elapsed().as_nanos() as f64 / 1_000.0);
    }
    Ok((percentile(&trips, 50), percentile(&ways, 50)))
}
