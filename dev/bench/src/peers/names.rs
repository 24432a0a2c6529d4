//! How `list` and `gc` grow with single-use names, and what they leave: `leasehold-bench names`.

use std::time::{Duration, Instant};

use futures_util::{StreamExt, TryStreamExt, stream};
use leasehold_core::{LeaseClient, Watchdog};
use leasehold_testkit::Scratch;
use leasehold_testkit::etcd::EtcdServer;
use leasehold_testkit::mysql::MysqlServer;
use leasehold_testkit::postgres::PostgresOptions;
use leasehold_testkit::redis::RedisServer;
use leasehold_testkit::zk::ZkOptions;
use sqlx::ConnectOptions;
use sqlx::sqlite::SqliteConnectOptions;

use super::server::Server;
use crate::beside::users_runtime;
use crate::memory::Failure;
use crate::report::{RATIO, Report, Target};

/// The stores that it measures.
pub const STORES: [&str; 6] = ["redis", "postgres", super::MYSQL, "etcd", "zk", "sqlite"];

const WARM_UP: usize = 100;
const FEW: usize = 10_000;
const MANY: usize = 100_000;
const GROWTH_MAX: f64 = 12.0;
/// Below this, the time with [`FEW`] names is mostly noise.
const MILLIS_MIN: f64 = 100.0;
const BYTES_MAX: f64 = 1e6;
/// Redis shrinks its tables on a timer, and the buffers of a connection after two idle seconds.
const REDIS_SHRINKS: Duration = Duration::from_secs(3);

/// Reports the times with both numbers of names, their ratios and what is left.
///
/// # Errors
/// When the server does not start, or a call fails.
pub fn measure(report: &mut Report, store: &str) -> Result<(), Failure> {
    let (few, many) = (on_new_server(report, store, FEW)?, on_new_server(report, store, MANY)?);
    for (call, few, many) in [("list", few[0], many[0]), ("gc", few[1], many[1])] {
        let target = if many < MILLIS_MIN { Target::None } else { Target::AtMost(GROWTH_MAX) };
        report.check(format!("{store}: {call} of {MANY} names / of {FEW}"), many / few, RATIO, target);
    }
    Ok(())
}

/// The milliseconds of `list` and of `gc`.
fn on_new_server(report: &mut Report, store: &str, count: usize) -> Result<[f64; 2], Failure> {
    let (server, runtime, watchdog) = (start(store)?, users_runtime()?, Watchdog::start()?);
    let _entered = runtime.enter();
    let backend = runtime.block_on(leasehold::connect(&server.url(), &watchdog))?;
    let client = LeaseClient::with_backend(backend, &watchdog);
    let memory = |pause: Duration| match &server {
        Server::Redis(redis) if count == MANY => {
            std::thread::sleep(pause);
            let bytes = redis.info("memory").remove("used_memory").and_then(|it| it.parse::<f64>().ok());
            bytes.map(Some).ok_or("Redis does not report its memory")
        }
        _ => Ok(None),
    };
    let round = |count: usize| -> Result<_, Failure> {
        let use_name = async |nth: usize| -> Result<(), Failure> {
            let lease = client.lock(format!("{count}-{nth:06}")).acquire().await?;
            Ok(lease.release().await?)
        };
        runtime.block_on(stream::iter(0..count).map(use_name).buffer_unordered(64).try_collect::<()>())?;
        if let Server::Postgres { server, .. } = &server {
            // `gc` spares a row for five minutes, in which autovacuum would run.
            server.sql("UPDATE leasehold.leases SET token_at = token_at - interval '1 hour'");
            server.sql("VACUUM ANALYZE leasehold.leases");
        }
        let (peak, started) = (memory(Duration::ZERO)?, Instant::now());
        runtime.block_on(client.list_holders(""))?;
        let list = started.elapsed();
        let removed = runtime.block_on(client.collect_garbage())?;
        let millis = [list, started.elapsed() - list].map(|time| 1e3 * time.as_secs_f64());
        let left = left(&server, &client, &runtime)?;
        Ok((millis, removed, left, peak, memory(REDIS_SHRINKS)?))
    };
    // A first use creates tables and scripts, and on Redis a latency histogram for each command.
    let (.., before) = round(WARM_UP)?;
    let (millis, removed, (left, unit), peak, after) = round(count)?;
    runtime.block_on(client.shutdown(Duration::from_secs(5)));

    let at = format!("{store}, {count} names");
    report.note(format!("{at}: list"), millis[0], "ms");
    report.note(format!("{at}: gc"), millis[1], "ms");
    report.note(format!("{at}: removed by gc"), removed as f64, "records");
    report.note(format!("{at}: left"), left as f64, unit);
    if let (Some(before), Some(peak), Some(after)) = (before, peak, after) {
        for (when, bytes) in [("before", before), ("at the peak", peak), ("after gc", after)] {
            report.note(format!("{at}: used_memory {when}"), bytes, "bytes");
        }
        let what = format!("{at}: used_memory after - before");
        report.check(what, after - before, "bytes", Target::AtMost(BYTES_MAX));
    }
    Ok(millis)
}

/// With its files in memory, so that filling waits for no disk.
fn start(store: &str) -> Result<Server, Failure> {
    Ok(match store {
        "redis" => Server::Redis(RedisServer::plain()?),
        "postgres" => Server::Postgres { server: PostgresOptions::new().start()?, _log: Scratch::new() },
        "mysql" => Server::Mysql(MysqlServer::start(&["--innodb-buffer-pool-size=128M".to_owned()])?),
        "etcd" => Server::Etcd(EtcdServer::plain()?),
        "zk" => Server::Zk(ZkOptions::stock().start()?),
        _ => Server::Sqlite(Scratch::in_memory()),
    })
}

/// What the store still has, and its unit.
fn left(
    server: &Server,
    client: &LeaseClient,
    runtime: &tokio::runtime::Runtime,
) -> Result<(u64, &'static str), Failure> {
    const UNCOUNTED: &str = "the store does not count its records";
    Ok(match server {
        Server::Redis(redis) => (redis.must(["DBSIZE"]).integer().ok_or(UNCOUNTED)?.unsigned_abs(), "keys"),
        Server::Postgres { server, .. } => {
            (server.sql("SELECT count(*) FROM leasehold.leases").trim().parse()?, "rows")
        }
        Server::Etcd(etcd) => {
            (etcd.must(["get", "--prefix", "--keys-only", ""]).split_whitespace().count() as u64, "keys")
        }
        Server::Zk(zk) => (zk.number("zk_znode_count"), "nodes"),
        Server::Sqlite(dir) => {
            let options = SqliteConnectOptions::new().filename(dir.join("leases.db"));
            let mut raw = runtime.block_on(options.connect())?;
            let query = sqlx::query_scalar("SELECT count(*) FROM leasehold_leases");
            let rows: i64 = runtime.block_on(query.fetch_one(&mut raw))?;
            (rows.unsigned_abs(), "rows")
        }
        Server::Mysql(_) | Server::Mongodb(_) | Server::Memory => {
            let admin = client.backend().facets().admin.ok_or(UNCOUNTED)?;
            (runtime.block_on(admin.count_names(u64::MAX))?.ok_or(UNCOUNTED)?, "rows")
        }
    })
}
