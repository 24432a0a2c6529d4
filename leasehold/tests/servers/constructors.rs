//! Every way to connect a client applies the migration guard and `min_epoch`, and a client from a URL keeps its timeout.

#![cfg(all(feature = "postgres", feature = "redis"))]

use std::sync::Arc;

use leasehold::migrate::Migration;
use leasehold::postgres::PostgresConfig;
use leasehold::postgres::sqlx::PgPool;
use leasehold::redis::{RedisConfig, redis};
use leasehold::{Error, LeaseClient, MemoryBackend, StoreUrl, Token, Watchdog, blocking};
use leasehold_testkit::postgres::PostgresOptions;
use leasehold_testkit::redis::RedisOptions;

/// `from_config` connects to the store at `url`, with a `min_epoch` if it is given one.
async fn clients_are_safeguarded(
    url: String,
    from_config: impl AsyncFn(Option<u64>) -> Result<LeaseClient, Error>,
) {
    let epoch_of =
        async |client: LeaseClient| client.lock("n").try_run(async |lease| lease.token().epoch()).await;
    for min_epoch in [None, Some(7)] {
        let client = from_config(min_epoch).await.expect("connected");
        assert_eq!(epoch_of(client).await.expect("granted"), min_epoch.unwrap_or(0));
    }
    let error = from_config(Some(Token::EPOCH_MAX + 1)).await.expect_err("no such epoch");
    assert!(error.to_string().contains("min_epoch is a number"), "{error}");

    let watchdog = Watchdog::start().expect("threads");
    let source = Arc::new(MemoryBackend::new(watchdog.context()));
    let target = leasehold::connect(&url, &watchdog).await.expect("connected");
    Migration::new(source, target, watchdog.context())
        .expect("movable")
        .prepare(true)
        .await
        .expect("prepared");

    let is_refused = |error: Error| assert!(error.to_string().contains("unfinished migration"), "{error}");
    for (how, client) in [
        ("configuration", from_config(None).await.expect("connected")),
        ("configuration with min_epoch", from_config(Some(7)).await.expect("connected")),
        ("URL with min_epoch", leasehold::client(&format!("{url}?min_epoch=7")).await.expect("connected")),
        ("StoreUrl", url.parse::<StoreUrl>().expect("a URL").client().await.expect("connected")),
    ] {
        is_refused(epoch_of(client).await.expect_err(how));
    }
    let thread =
        std::thread::spawn(move || blocking::client(&url).expect("connected").lock("n").try_acquire().err());
    is_refused(thread.join().expect("no panic").expect("the blocking client is refused"));
}

#[tokio::test]
async fn postgres_clients_are_safeguarded() {
    let server = PostgresOptions::new().start().expect("apt-get install postgresql");
    let url = format!("postgres://postgres@{}/postgres", server.addr());
    let pool = PgPool::connect_lazy(&url).expect("a URL");
    clients_are_safeguarded(url, async |min_epoch| match min_epoch {
        None => PostgresConfig::from_pool(&pool)?.client().await,
        Some(epoch) => PostgresConfig::from_pool(&pool)?.client_with_min_epoch(epoch).await,
    })
    .await;
}

#[tokio::test]
async fn redis_clients_are_safeguarded() {
    let server = RedisOptions::new().start().expect("apt-get install redis-server");
    let own = redis::Client::open(server.url()).expect("a URL");
    clients_are_safeguarded(server.url(), async |min_epoch| match min_epoch {
        None => RedisConfig::from_client(&own)?.client().await,
        Some(epoch) => RedisConfig::from_client(&own)?.client_with_min_epoch(epoch).await,
    })
    .await;
}

#[tokio::test]
async fn a_client_waits_for_as_long_as_its_url_allows() {
    let server = RedisOptions::new().start().expect("a server");
    let plain = format!("redis://{}", server.addr());
    let url = format!("{plain}?op_timeout=20s");
    let by_text = leasehold::client(&url).await.expect("connected");
    let parsed = url.parse::<StoreUrl>().expect("a URL").client().await.expect("connected");
    let default = leasehold::client(&plain).await.expect("connected");
    assert_eq!(default.operation_timeout(), LeaseClient::OPERATION_TIMEOUT);

    // Longer than the default operation timeout.
    server.must(["CLIENT", "PAUSE", "6500"]);
    let (by_text, parsed) = tokio::join!(by_text.inspect_str("n"), parsed.inspect_str("n"));
    by_text.expect("answered");
    parsed.expect("answered");
}
