//! `redis://user:password@host:6379/0`, `rediss://host`, `redis+unix:///run/redis.sock?db=0`, and the same for
//! Valkey; `redis+sentinel://h1:26379,h2/primary/0` and `redis+cluster://h1:6379,h2`, or `rediss+…:` with TLS.

use std::sync::Arc;

use leasehold_backend_common::descriptor::{
    Descriptor, FactoryError, Parameter, Place, UrlParts, UrlProblem, decode,
};
use leasehold_core::{BackendContext, LeaseBackend};

use crate::{Address, RedisBackend, RedisConfig};

/// Describes this store to a registry.
pub static DESCRIPTOR: Descriptor = {
    let mut store = Descriptor::new(
        "Redis",
        crate::SCHEMES,
        |_| RedisBackend::PROFILE,
        |url, context| Box::pin(open(url, context)),
    );
    store.port = Some(RedisConfig::PORT);
    store.place = |scheme, _| match scheme.split_once('+') {
        Some((_, "unix")) => Place::Socket,
        Some(_) => Place::Name,
        None => Place::Servers,
    };
    store.shape_advice = "list all hosts first, then the path once: write redis+sentinel://h1,h2/primary/0, redis+cluster://h1,h2 or redis+quorum://h1,h2,h3/0";
    store.params = RedisConfig::PARAMS;
    store.explained = EXPLAINED;
    store.accepts_other = RedisConfig::is_alias;
    store.timeouts = Some((RedisConfig::CONNECT_TIMEOUT, RedisConfig::OP_TIMEOUT));
    store.diagnoses = crate::examine::DIAGNOSES;
    store
};

#[rustfmt::skip]
const EXPLAINED: &[Parameter] = &[
    Parameter::public("protocol", "`resp2`, `resp3`", "automatic", "protocol version; by default, renewals and waiters share one RESP3 connection"),
    Parameter::public("allow_eviction", Parameter::FLAG, "`0`", "accepts a server that may evict leases when its memory is full"),
    Parameter::public("wait_replicas", "a number", "`0`", "how many replicas must confirm a grant or renewal before it is acknowledged"),
    Parameter::public("recovery_delay", Parameter::FLAG, "`1`", "grants nothing for one TTL after a restart or a failover that may have lost grants"),
    Parameter::public("db", "a number", "`0`", "the database, where the path does not name it"),
    Parameter::secret("sentinel_user", "a name", "their default user", "the user of the Sentinels"),
    Parameter::secret("sentinel_password", "a password", "the server's login", "the password of the Sentinels"),
    Parameter::secret("sentinel_password_file", "a file", "", "file whose first line is the password of the Sentinels").path(),
];

async fn open(url: UrlParts, context: BackendContext) -> Result<Arc<dyn LeaseBackend>, FactoryError> {
    let (address, db) = address(&url)?;
    let db = match (db, db.parse::<u32>()) {
        // A parameter may replace the database 0, which many URLs name out of habit.
        ("", _) | (_, Ok(0)) => None,
        (_, Ok(number)) => Some(("db".to_owned(), number.to_string())),
        _ => {
            let advice =
                "the path of a Redis store ends with the number of a database: write redis://host:6379/0";
            return Err(UrlProblem::Shape(advice).into());
        }
    };
    let config = RedisConfig::from_params(address, url.login, db.into_iter().chain(url.params))?;
    Ok(Arc::new(RedisBackend::connect(config, context).await?))
}

/// The address, and the rest of the path.
fn address(url: &UrlParts) -> Result<(Address, &str), UrlProblem> {
    let path = url.path.trim_matches('/');
    let hosts = |default: u16| -> Vec<(String, u16)> {
        url.hosts.iter().map(|(host, port)| (host.clone(), port.unwrap_or(default))).collect()
    };
    let encrypted = url.scheme.starts_with("rediss") || url.scheme == "valkeys";
    Ok(match url.scheme.split_once('+') {
        Some((_, "unix")) if !url.hosts.is_empty() => {
            return Err(UrlProblem::Shape("a socket has no host: write redis+unix:///run/redis.sock"));
        }
        Some((_, "unix")) => (Address::Unix(url.file.clone()), ""),
        Some((_, "sentinel")) => {
            let (primary, db) = path.split_once('/').unwrap_or((path, ""));
            let (sentinels, primary) = (hosts(RedisConfig::SENTINEL_PORT), decode(primary, "path")?);
            (Address::Sentinel { sentinels, primary, encrypted }, db)
        }
        Some(_) => (Address::Cluster { nodes: hosts(RedisConfig::PORT), encrypted }, path),
        None => {
            let Ok([(host, port)]) = <[_; 1]>::try_from(hosts(RedisConfig::PORT)) else {
                return Err(UrlProblem::Shape("a Redis store is one server: write redis://host:6379/0"));
            };
            (if encrypted { Address::Tls { host, port } } else { Address::Tcp { host, port } }, path)
        }
    })
}
