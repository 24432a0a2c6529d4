//! No spelling loses what selects the store, the mode or the verification of the server.

#![cfg(all(feature = "mysql", feature = "postgres", feature = "redis", feature = "sqlite", feature = "zk"))]

use std::error::Error;

use leasehold::{StoreUrl, Watchdog, mysql, postgres, redis, sqlite, zk};

/// Each string has the settings of its URL. `{on}` and `{off}` stand for every spelling of a boolean.
#[rustfmt::skip]
const SAME: &[(&str, &str)] = &[
    ("postgresql+advisory://u@h/d?mode=advisory&serverVersion=16&charset=utf8", "postgres://u@h/d?mode=advisory"),
    ("postgres+advisory://u@h/d?mode=rows", "postgres://u@h/d?mode=rows"),
    ("postgresql+plugin://u@h/d", "postgres://u@h/d"),
    ("postgres+unix://u@%2Frun%2Fpostgresql/d", "postgres://u@%2Frun%2Fpostgresql/d"),
    ("mysql+socket://u@localhost/d?socket=/run/m.sock", "mysql://u@localhost/d?socket=/run/m.sock"),
    ("sqlite+libsql:////a.db", "sqlite:///a.db"),
    ("postgresql+psycopg_async://u@h/d?ssl={on}&sslsni={on}", "postgres://u@h/d?sslmode=verify-full"),
    ("postgres://u@h/d?ssl={off}", "postgres://u@h/d?sslmode=disable"),
    ("postgres://u@h/d?sslmode=require&uselibpqcompat={off}", "postgres://u@h/d?sslmode=verify-full"),
    ("postgres://u@h/d?sslmode=require&uselibpqcompat={on}", "postgres://u@h/d?sslmode=require"),
    ("postgres://u@h/d?sslmode=no-verify&uselibpqcompat={off}", "postgres://u@h/d?sslmode=require"),
    ("Host=h;Database=d;Username=u;SSL={on};SslMode=Require", "postgres://u@h/d?sslmode=require"),
    ("jdbc:mariadb://h/d?user=u&useSSL={on}", "mysql://u@h/d?sslmode=verify-full"),
    ("jdbc:mariadb://h/d?user=u&useSSL={on}&trustServerCertificate={off}", "mysql://u@h/d?sslmode=verify-full"),
    ("jdbc:mariadb://h/d?user=u&useSSL={on}&trustServerCertificate={on}", "mysql://u@h/d?sslmode=require"),
    ("jdbc:mysql://h/d?user=u&useSSL={on}&requireSSL={on}", "mysql://u@h/d?sslmode=require"),
    ("jdbc:mysql://h/d?user=u&useSSL={on}&permitMysqlScheme=true", "mysql://u@h/d?sslmode=verify-full"),
    ("JDBC:MariaDB://h/d?useSsl={on}&user=u", "mysql://u@h/d?sslmode=verify-full"),
    ("mysql://u@h/d?useSSL={on}", "mysql://u@h/d?sslmode=require"),
    ("jdbc:mysql://h/d?user=u&verifyServerCertificate={off}&useSSL={on}", "mysql://u@h/d?sslmode=require"),
    ("jdbc:mysql://h/d?user=u&useSSL={on}&sslMode=REQUIRED", "mysql://u@h/d?sslmode=require"),
    ("trilogy://u@h/d?ssl={on}&serverVersion=8.0.32", "mysql://u@h/d?sslmode=verify-full"),
    ("mysql://u@h/d?ssl={off}&allowCleartextPasswords={off}", "mysql://u@h/d?sslmode=disable"),
    ("mysql://u@h/d?sslcert=Cargo.toml", "mysql://u@h/d?tls_ca=Cargo.toml"),
    ("mysql2://u@h/d?sslcert=Cargo.toml&sslkey=Cargo.toml", "mysql://u@h/d?tls_cert=Cargo.toml&tls_key=Cargo.toml"),
    ("mysql+pymysql://u@h/d?ssl_verify_cert={on}&ssl_verify_identity={off}", "mysql://u@h/d?sslmode=verify-full"),
    ("mysql+pymysql://u@h/d?ssl_disabled={on}", "mysql://u@h/d?sslmode=disable"),
    ("mysql+pymysql://u@h/d?ssl_disabled={off}", "mysql://u@h/d"),
    ("u@tcp(h)/d?allowNativePasswords={on}&timeout=1m30s&tls={on}", "mysql://u@h/d?connect_timeout=60s&sslmode=verify-full"),
    (r#"mysql://u@h/d?ssl={"minVersion":"TLSv1.2","rejectUnauthorized":true}"#, "mysql://u@h/d?sslmode=verify-full"),
    ("mysql://u@h/d?ssl={rejectUnauthorized:false}", "mysql://u@h/d?sslmode=require"),
    ("mysql://u@h/d?ssl={}", "mysql://u@h/d?sslmode=verify-full"),
    ("redis://h?dbindex=2&redis_cluster={off}", "redis://h?db=2"),
    ("redis://h?ssl={on}&skip_verify={off}", "rediss://h"),
    ("rediss://h?rejectUnauthorized={off}", "rediss://h?tls_insecure=1"),
    ("zk://h?ssl={on}&verify_certs={on}", "zks://h"),
    ("zks://h?verify_certs={off}", "zks://h?tls_insecure=1"),
    ("sqlite+aiosqlite:////a.db?allow_network_fs={on}", "sqlite:///a.db?allow_network_fs=1"),
    #[cfg(feature = "etcd")]
    ("etcd://h?ssl={on}&insecure-skip-tls-verify={off}", "etcds://h"),
    #[cfg(feature = "kubernetes")]
    ("k8s://jobs?queue={on}", "k8s://jobs?queue=1"),
    #[cfg(feature = "s3")]
    ("S3_URL='S3://bucket/app/?region=x'", "s3://bucket/app?region=x"),
];

/// Each string is refused with this advice.
#[rustfmt::skip]
const REFUSED: &[(&str, &str)] = &[
    ("postgresql+advisory://u@h/d", "mode=advisory"),
    ("postgres+psycopg+advisory://u@h/d", "cannot be ignored"),
    ("pgsql+advisory:host=h;dbname=d", "mode=advisory"),
    ("postgres+ssl://u@h/d", "cannot be ignored"),
    ("postgres+asyncpg+tls://u@h/d", "cannot be ignored"),
    ("postgres://u@h/d?sslmode=require&ssl=verify-full", "both on and off"),
    ("postgres://u@h/d?sslmode=verify-ca&ssl-mode=disable", "sslmode two different values"),
    ("Host=h;Username=u;SSL={on};SslMode=Disable", "verify-full"),
    ("mysql+srv://u@h/d", "cannot be ignored"),
    ("mysql://u@h/d?ssl_disabled={on}&ssl_verify_cert={on}", "both on and off"),
    (r#"mysql://u@h/d?ssl={"ca":"x"}"#, "tls_ca"),
    ("mysql://u@h/d?ssl-cert=Cargo.toml", "tls_key"),
    ("mysql://u@h/d?database=e", "/DATABASE"),
    ("mysql://u@h/d?read_default_file=f", "into the URL"),
    ("u@tcp(h)/d?allowNativePasswords={off}", "verify-full"),
    ("redis://h?db=1&dbindex=2", "two databases"),
    ("redis://h?redis_cluster={on}", "redis+cluster://"),
    ("redis://h?redis_sentinel=main", "redis+sentinel://"),
    ("rediss://h?tls_insecure={off}&skip_verify={on}", "both on and off"),
    ("h:1,ssl=true,proxy=Twemproxy", "the same server"),
    ("zks://h?tls_insecure={off}&verify_certs={off}", "both on and off"),
    ("sqlite+pysqlcipher:////a.db", "cannot be ignored"),
    #[cfg(feature = "etcd")]
    ("etcds://h?ssl={off}", "both on and off"),
];

fn spellings(text: &str) -> [String; 5] {
    [("1", "0"), ("true", "false"), ("True", "FALSE"), ("yes", "no"), ("YES", "No")]
        .map(|(on, off)| text.replace("{on}", on).replace("{off}", off))
}

/// The backend's whole configuration. Nothing is contacted.
fn settings(text: &str) -> Result<String, Box<dyn Error>> {
    let url: StoreUrl = text.parse()?;
    let (hosts, login, params) = (url.hosts()?, url.user_info()?, url.params().to_vec());
    let (host, path) = (hosts.first().cloned().unwrap_or_default().0, url.path().trim_start_matches('/'));
    let config: Box<dyn std::fmt::Debug> = match url.scheme() {
        "sqlite" => Box::new(sqlite::SqliteConfig::from_params(url.file_path()?, params)?),
        "postgres" => {
            let hosts = vec![postgres::Host::named(&host, 1)];
            Box::new(postgres::PostgresConfig::from_params(hosts, Some(path.to_owned()), login, params)?)
        }
        "mysql" => Box::new(mysql::MysqlConfig::from_params(&hosts, path, login, params)?),
        "redis" => {
            Box::new(redis::RedisConfig::from_params(redis::Address::Tcp { host, port: 1 }, login, params)?)
        }
        "rediss" => {
            Box::new(redis::RedisConfig::from_params(redis::Address::Tls { host, port: 1 }, login, params)?)
        }
        "zk" | "zks" => Box::new(zk::ZkConfig::from_params(url.scheme(), hosts, path, login, params)?),
        #[cfg(feature = "etcd")]
        "etcd" | "etcds" => {
            Box::new(leasehold::etcd::EtcdConfig::from_params(url.scheme(), hosts, path, login, params)?)
        }
        #[cfg(feature = "kubernetes")]
        "k8s" => Box::new(leasehold::kubernetes::KubernetesConfig::from_params(&hosts, path, login, params)?),
        #[cfg(feature = "s3")]
        "s3" => {
            Box::new(leasehold::s3::S3Config::from_params_and_env(&hosts, path, login, params, |_| None)?)
        }
        scheme => return Err(format!("unknown scheme {scheme}").into()),
    };
    Ok(format!("{config:?}"))
}

#[test]
fn every_spelling_has_the_settings_of_its_url() {
    for (pasted, url) in SAME {
        for pasted in spellings(pasted) {
            assert_eq!(settings(&pasted).expect(&pasted), settings(url).expect(url), "{pasted}");
        }
    }
}

#[test]
fn what_cannot_be_kept_is_refused_with_its_replacement() {
    for (pasted, advice) in REFUSED {
        for pasted in spellings(pasted) {
            let error = settings(&pasted).expect_err(&pasted);
            assert!(error.to_string().contains(advice), "{pasted}: {error}");
        }
    }
}

#[tokio::test]
async fn no_store_drops_a_route_suffix_or_an_unknown_parameter() {
    let watchdog = Watchdog::start().expect("threads");
    for scheme in leasehold::stores().iter().flat_map(|store| store.schemes) {
        let suffixed = format!("{scheme}+ssh");
        let parsed = format!("{suffixed}:////a").parse::<StoreUrl>();
        assert!(parsed.ok().is_none_or(|url| url.scheme() == suffixed), "{suffixed}");
        let error = leasehold::connect(&format!("{scheme}://:0?shard=2"), &watchdog).await.expect_err(scheme);
        assert!(error.to_string().contains("replace it with the equivalent"), "{error}");
    }
}
