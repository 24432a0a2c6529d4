//! The stores of this build: one factory each.

use std::collections::BTreeMap;
use std::sync::Arc;

use leasehold_core::fork::Static;
use leasehold_core::{
    BackendContext, BackendError, Effect, ErrorKind, LeaseBackend, MemoryBackend, fork_count,
};

use crate::error::ConnectError;
use crate::registry::RegistryBuilder;
use crate::{StoreUrl, UrlError, did_you_mean};

/// The Cargo feature that brings `scheme`, whether or not it is enabled.
pub(crate) fn feature_of(scheme: &str) -> Option<&'static str> {
    Some(match scheme {
        "sqlite" => "sqlite",
        "postgres" | "postgresql" => "postgres",
        "mysql" | "mariadb" => "mysql",
        "redis" | "rediss" | "redis+unix" | "valkey" | "valkeys" => "redis",
        "redis+sentinel" | "rediss+sentinel" | "redis+cluster" | "rediss+cluster" => "redis",
        "etcd" | "etcds" => "etcd",
        "zk" | "zookeeper" | "zks" => "zk",
        "k8s" => "kubernetes",
        "s3" => "s3",
        _ => return None,
    })
}

/// The port of a URL of `scheme` that names none, where its store is reached over TCP.
pub(crate) fn port_of(scheme: &str) -> Option<u16> {
    match scheme {
        #[cfg(any(feature = "postgres", feature = "postgres-no-provider"))]
        "postgres" | "postgresql" => Some(crate::postgres::PostgresConfig::PORT),
        #[cfg(feature = "mysql")]
        "mysql" | "mariadb" => Some(leasehold_mysql::MysqlConfig::PORT),
        #[cfg(any(feature = "redis", feature = "redis-no-provider"))]
        "redis" | "rediss" | "valkey" | "valkeys" => Some(crate::redis::RedisConfig::PORT),
        #[cfg(any(feature = "etcd", feature = "etcd-no-provider"))]
        "etcd" | "etcds" => Some(crate::etcd::EtcdConfig::PORT),
        #[cfg(any(feature = "zk", feature = "zk-no-provider"))]
        "zk" | "zookeeper" | "zks" => Some(crate::zk::ZkConfig::PORT),
        _ => None,
    }
}

pub(crate) fn register(builder: &mut RegistryBuilder) {
    add(builder, &["memory"], |url, context| async move { memory(&url, context) });
    #[cfg(feature = "sqlite")]
    add(builder, &["sqlite"], |url, context| async move { sqlite(&url, context).await });
    #[cfg(any(feature = "postgres", feature = "postgres-no-provider"))]
    add(builder, crate::postgres::SCHEMES, |url, context| async move { postgres(&url, context).await });
    #[cfg(feature = "mysql")]
    add(builder, leasehold_mysql::SCHEMES, |url, context| async move { mysql(&url, context).await });
    #[cfg(any(feature = "redis", feature = "redis-no-provider"))]
    add(builder, crate::redis::SCHEMES, |url, context| async move { redis(&url, context).await });
    #[cfg(any(feature = "etcd", feature = "etcd-no-provider"))]
    add(builder, crate::etcd::SCHEMES, |url, context| async move { etcd(&url, context).await });
    #[cfg(any(feature = "zk", feature = "zk-no-provider"))]
    add(builder, crate::zk::SCHEMES, |url, context| async move { zk(&url, context).await });
    #[cfg(any(feature = "kubernetes", feature = "kubernetes-no-provider"))]
    add(builder, crate::kubernetes::SCHEMES, |url, context| async move { kubernetes(&url, context).await });
    #[cfg(any(feature = "s3", feature = "s3-no-provider"))]
    add(builder, crate::s3::SCHEMES, |url, context| async move { s3(&url, context).await });
}

/// Registers one factory under each of a store's schemes.
fn add<F, Fut>(builder: &mut RegistryBuilder, schemes: &[&str], factory: F)
where
    F: Fn(StoreUrl, BackendContext) -> Fut + Copy + Send + Sync + 'static,
    Fut: Future<Output = Result<Arc<dyn LeaseBackend>, ConnectError>> + Send + 'static,
{
    for scheme in schemes {
        builder.add(scheme, factory);
    }
}

/// `memory://name`: the same store for every watchdog of this process that names it.
fn memory(url: &StoreUrl, context: BackendContext) -> Result<Arc<dyn LeaseBackend>, ConnectError> {
    /// Each with the fork count of its process.
    static STORES: Static<BTreeMap<String, (u64, MemoryBackend)>> = Static::new(BTreeMap::new());
    refuse_unknown(url, &[])?;
    if url.user_info()?.is_some() {
        return Err(UrlError::Shape("a memory store has no user and password: write memory://name").into());
    }
    let [name] = match url.hosts()?.as_slice() {
        [] => [String::new()],
        [(host, None)] => [host.clone()],
        _ => return Err(UrlError::Shape("a memory store is named by one word: memory://name").into()),
    };
    if !matches!(url.path(), "" | "/") {
        return Err(UrlError::Shape("a memory store has no path: write memory://name").into());
    }
    let (forks, mut stores) = (fork_count(), STORES.locked());
    let (made_at, backend) =
        stores.entry(name).or_insert_with(|| (forks, MemoryBackend::new(context.clone())));
    if *made_at != forks {
        let message = "the parent process had this memory store at the fork, and a copy would not exclude it. Use a store that processes share, such as sqlite://, or another name";
        // why: the store was not touched.
        return Err(
            BackendError::new(ErrorKind::ConfigInvalid, Effect::None, "memory", "connect", message).into()
        );
    }
    Ok(Arc::new(backend.shared_with(context)))
}

/// `sqlite:///abs/path.db`, `sqlite://rel.db`, `sqlite:rel.db`.
#[cfg(feature = "sqlite")]
async fn sqlite(url: &StoreUrl, context: BackendContext) -> Result<Arc<dyn LeaseBackend>, ConnectError> {
    use leasehold_sqlite::{SqliteBackend, SqliteConfig};
    refuse_unknown(url, SqliteConfig::PARAMS)?;
    let config = SqliteConfig::from_params(url.file_path()?, url.params().to_vec())?;
    Ok(Arc::new(SqliteBackend::connect(config, context).await?))
}

/// `postgres://role:password@h1:5432,h2/database`, or `postgresql:`; a host that begins with a slash, which is written
/// `%2F`, is the directory of a server's socket. The host may also be a parameter, or missing, as in libpq.
#[cfg(any(feature = "postgres", feature = "postgres-no-provider"))]
async fn postgres(url: &StoreUrl, context: BackendContext) -> Result<Arc<dyn LeaseBackend>, ConnectError> {
    use crate::postgres::{Host, PostgresBackend, PostgresConfig};
    use crate::url::decode;
    refuse_unknown(url, &[PostgresConfig::PARAMS, PostgresConfig::OTHER_PARAMS].concat())?;
    let mut hosts = Vec::new();
    for (host, port) in url.hosts()? {
        hosts.push(Host::named(&decode(&host, "host")?, port.unwrap_or(PostgresConfig::PORT)));
    }
    let path = url.path();
    let database = decode(path.strip_prefix('/').unwrap_or(path), "path")?;
    let config = PostgresConfig::from_params(hosts, Some(database), url.user_info()?, url.params().to_vec())?;
    Ok(Arc::new(PostgresBackend::connect(config, context).await?))
}

/// `mysql://user:password@host:3306/database`, or `mariadb:`.
#[cfg(feature = "mysql")]
async fn mysql(url: &StoreUrl, context: BackendContext) -> Result<Arc<dyn LeaseBackend>, ConnectError> {
    use leasehold_mysql::MysqlConfig;

    refuse_unknown_but(url, MysqlConfig::PARAMS, MysqlConfig::is_foreign_param)?;
    let database = crate::url::decode(url.path().trim_start_matches('/'), "path")?;
    let config = MysqlConfig::from_params(&url.hosts()?, &database, url.user_info()?, url.params().to_vec())?;
    Ok(Arc::new(leasehold_mysql::connect(config, context).await?))
}

/// `redis://user:password@host:6379/0`, `rediss://host`, `redis+unix:///run/redis.sock?db=0`, and the same for
/// Valkey; `redis+sentinel://h1:26379,h2/primary/0` and `redis+cluster://h1:6379,h2`, or `rediss+…:` with TLS.
#[cfg(any(feature = "redis", feature = "redis-no-provider"))]
async fn redis(url: &StoreUrl, context: BackendContext) -> Result<Arc<dyn LeaseBackend>, ConnectError> {
    use crate::redis::{Address, RedisBackend, RedisConfig};
    refuse_unknown_but(url, RedisConfig::PARAMS, RedisConfig::is_alias)?;
    let path = url.path().trim_start_matches('/').trim_end_matches('/');
    let hosts = url.hosts()?;
    let (address, db) = match url.scheme() {
        "redis+unix" if !hosts.is_empty() => {
            return Err(UrlError::Shape("a socket has no host: write redis+unix:///run/redis.sock").into());
        }
        "redis+unix" => (Address::Unix(url.socket_path()?), ""),
        scheme @ ("redis+sentinel" | "rediss+sentinel") => {
            let (primary, db) = path.split_once('/').unwrap_or((path, ""));
            let port_of = |port: Option<u16>| port.unwrap_or(RedisConfig::SENTINEL_PORT);
            let sentinels = hosts.into_iter().map(|(host, port)| (host, port_of(port))).collect();
            let primary = crate::url::decode(primary, "path")?;
            (Address::Sentinel { sentinels, primary, encrypted: scheme == "rediss+sentinel" }, db)
        }
        scheme @ ("redis+cluster" | "rediss+cluster") => {
            let nodes = hosts.into_iter().map(|(host, port)| (host, port.unwrap_or(RedisConfig::PORT)));
            (Address::Cluster { nodes: nodes.collect(), encrypted: scheme == "rediss+cluster" }, path)
        }
        scheme => {
            let [(host, port)] = hosts.as_slice() else {
                return Err(UrlError::Shape("a Redis store is one server: write redis://host:6379/0").into());
            };
            let (host, port) = (host.clone(), port.unwrap_or(RedisConfig::PORT));
            match scheme {
                "rediss" | "valkeys" => (Address::Tls { host, port }, path),
                _ => (Address::Tcp { host, port }, path),
            }
        }
    };
    let db = match (db, db.parse::<u32>()) {
        ("", _) => None,
        (_, Ok(number)) => Some(("db".to_owned(), number.to_string())),
        _ => {
            return Err(UrlError::Shape(
                "the path of a Redis store ends with the number of a database: write redis://host:6379/0",
            )
            .into());
        }
    };
    let params = db.iter().chain(url.params()).cloned();
    let config = RedisConfig::from_params(address, url.user_info()?, params)?;
    Ok(Arc::new(RedisBackend::connect(config, context).await?))
}

/// `etcd://user:password@h1:2379,h2:2379/prefix`, or `etcds:` with TLS.
#[cfg(any(feature = "etcd", feature = "etcd-no-provider"))]
async fn etcd(url: &StoreUrl, context: BackendContext) -> Result<Arc<dyn LeaseBackend>, ConnectError> {
    use crate::etcd::{EtcdBackend, EtcdConfig};
    refuse_unknown_but(url, EtcdConfig::PARAMS, EtcdConfig::knows_param)?;
    let (hosts, login) = (url.hosts()?, url.user_info()?);
    let config = EtcdConfig::from_params(url.scheme(), hosts, url.path(), login, url.params().to_vec())?;
    Ok(Arc::new(EtcdBackend::connect(config, context).await?))
}

/// `zk://user:password@h1:2181,h2:2181/root` or `zookeeper:`, and `zks:` with TLS.
#[cfg(any(feature = "zk", feature = "zk-no-provider"))]
async fn zk(url: &StoreUrl, context: BackendContext) -> Result<Arc<dyn LeaseBackend>, ConnectError> {
    use crate::zk::{ZkBackend, ZkConfig};
    refuse_unknown_but(url, ZkConfig::PARAMS, ZkConfig::is_foreign_param)?;
    let (hosts, login) = (url.hosts()?, url.user_info()?);
    let config = ZkConfig::from_params(url.scheme(), hosts, url.path(), login, url.params().to_vec())?;
    Ok(Arc::new(ZkBackend::connect(config, context).await?))
}

/// `k8s://NAMESPACE`.
#[cfg(any(feature = "kubernetes", feature = "kubernetes-no-provider"))]
async fn kubernetes(url: &StoreUrl, context: BackendContext) -> Result<Arc<dyn LeaseBackend>, ConnectError> {
    use crate::kubernetes::KubernetesConfig;
    refuse_unknown(url, KubernetesConfig::PARAMS)?;
    let config =
        KubernetesConfig::from_params(&url.hosts()?, url.path(), url.user_info()?, url.params().to_vec())?;
    Ok(Arc::new(crate::kubernetes::connect(config, context).await?))
}

/// `s3://KEY_ID:SECRET@BUCKET/PREFIX`.
#[cfg(any(feature = "s3", feature = "s3-no-provider"))]
async fn s3(url: &StoreUrl, context: BackendContext) -> Result<Arc<dyn LeaseBackend>, ConnectError> {
    use crate::s3::S3Config;
    refuse_unknown(url, S3Config::PARAMS)?;
    let prefix = crate::url::decode(url.path(), "path")?;
    let config = S3Config::from_params(&url.hosts()?, &prefix, url.user_info()?, url.params().to_vec())?;
    Ok(Arc::new(crate::s3::connect(config, context).await?))
}

/// Refuses what is in the URL and not in `known`.
pub(crate) fn refuse_unknown(url: &StoreUrl, known: &[&str]) -> Result<(), ConnectError> {
    refuse_unknown_but(url, known, |_| false)
}

/// As [`refuse_unknown`], and also accepts the parameters of other clients, which the error does not list.
fn refuse_unknown_but(
    url: &StoreUrl,
    known: &[&str],
    is_foreign: fn(&str) -> bool,
) -> Result<(), ConnectError> {
    let is_known = |name: &str| known.contains(&name) || is_foreign(name);
    match url.params().iter().enumerate().find(|(_, (name, _))| !is_known(name)) {
        None => Ok(()),
        Some((index, (name, _))) => Err(ConnectError::UnknownParameter {
            scheme: url.scheme().to_owned(),
            parameter: url.shown_name(index).unwrap_or("-").to_owned(),
            suggestion: did_you_mean(name, known.iter().copied()).map(str::to_owned),
            known: known.iter().map(|&word| word.to_owned()).collect(),
        }),
    }
}
