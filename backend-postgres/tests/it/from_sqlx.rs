//! A client from an application's sqlx pool or connect options.

use leasehold_core::Error;
use leasehold_postgres::{Host, Mode, PostgresConfig, SslMode};
use sqlx::postgres::{PgConnectOptions, PgPoolOptions, PgSslMode};

use crate::support::*;

#[test]
fn connect_options_keep_their_login_and_tls_settings() {
    let options = PgConnectOptions::new_without_pgpass()
        .host("::1")
        .port(5433)
        .username("a/b@c")
        .password("p+ &%41/ä")
        .database("app")
        .ssl_mode(PgSslMode::VerifyCa)
        .ssl_root_cert("/etc/my ca.pem");
    let config = PostgresConfig::from_options(&options).expect("a configuration");
    assert_eq!(config.hosts, [Host::Tcp { host: "::1".to_owned(), port: 5433 }]);
    assert_eq!((&*config.user, &*config.database), ("a/b@c", "app"));
    assert_eq!(config.password.expect("a password").expose(), "p+ &%41/ä");
    assert_eq!((config.ssl_mode, config.tls.ca), (Some(SslMode::VerifyCa), Some("/etc/my ca.pem".into())));
    let routed = options.clone().host("db.example").hostaddr([127, 0, 0, 2]);
    let routed = PostgresConfig::from_options(&routed).expect("a configuration");
    assert_eq!(routed.hosts, [Host::named("127.0.0.2", 5433)]);
    assert_eq!(routed.tls.server_name.as_deref(), Some("db.example"));
    let inline =
        PostgresConfig::from_options(&options.ssl_client_key_from_pem("secret")).expect_err("inline");
    assert!(inline.to_string().contains("as a file") && !inline.to_string().contains("secret"), "{inline}");
}

#[tokio::test]
async fn an_exhausted_pool_does_not_delay_a_lease() -> Result<(), Error> {
    let fixture = Fixture::patient(Mode::Rows).await;
    let url = format!("postgres://postgres@{}/postgres?sslmode=disable", fixture.server.addr());
    let pool = PgPoolOptions::new().max_connections(1).connect(&url).await.expect("a pool");
    let _only = pool.acquire().await.expect("a connection");
    let client = PostgresConfig::from_pool(&pool)?.client().await?;
    Ok(client.lock("n").run(async |lease| lease.renew().await).await??)
}
