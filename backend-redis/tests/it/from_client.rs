//! A client from an application's `redis::Client`.

use leasehold_core::Error;
use leasehold_redis::{Protocol, RedisConfig};

use crate::support::*;

#[tokio::test]
async fn a_redis_client_gives_its_server_database_and_login() -> Result<(), Error> {
    let from = |url: &str| RedisConfig::from_client(&redis::Client::open(url).expect("a URL"));
    let config = from("redis://app:p%40ss@localhost/3?protocol=resp3")?;
    assert_eq!((config.user.as_deref(), config.db, config.protocol), (Some("app"), 3, Protocol::Resp3));
    assert_eq!(config.password.expect("a password").expose(), "p@ss");

    let fixture = Fixture::new().await;
    let in_db = |db: u32| from(&format!("redis://{}/{db}", fixture.proxy.addr()));
    let held = in_db(1)?.client().await?.lock("n").acquire().await?;
    assert!(in_db(1)?.client().await?.lock("n").try_acquire().await.is_err_and(|error| error.is_held()));
    in_db(2)?.client().await?.lock("n").try_run(async |_| ()).await?;
    Ok(held.complete().await?)
}
