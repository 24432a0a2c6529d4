//! What is known of the stores of this build without connecting to one: for pages, and for programs that let a user
//! choose.

use std::time::Duration;

use leasehold_core::{Diagnosis, MemoryBackend, Profile};

/// A description of one kind of store.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct StoreFacts {
    /// Its display name.
    pub title: &'static str,
    /// The schemes of its URLs, the usual one first.
    pub schemes: &'static [&'static str],
    /// Its URL parameters, other than `demand` and `min_epoch`.
    pub params: &'static [&'static str],
    /// The defaults of its parameters `connect_timeout` and `op_timeout`, if it has them.
    pub timeouts: Option<(Duration, Duration)>,
    /// Its guarantees and limits. A server may narrow the TTL range.
    pub profile: Profile,
    /// The `leasehold doctor` diagnoses that are specific to this store.
    pub diagnoses: &'static [&'static Diagnosis],
}

/// The stores that are enabled in this build.
pub fn stores() -> Vec<StoreFacts> {
    vec![
        StoreFacts {
            title: "memory",
            schemes: &["memory"],
            params: &[],
            timeouts: None,
            profile: MemoryBackend::PROFILE,
            diagnoses: &[],
        },
        #[cfg(feature = "sqlite")]
        StoreFacts {
            title: "SQLite",
            schemes: &[leasehold_sqlite::SCHEME],
            params: leasehold_sqlite::SqliteConfig::PARAMS,
            timeouts: None,
            profile: leasehold_sqlite::SqliteBackend::PROFILE,
            diagnoses: leasehold_sqlite::examine::DIAGNOSES,
        },
        #[cfg(feature = "redis")]
        StoreFacts {
            title: "Redis",
            schemes: leasehold_redis::SCHEMES,
            params: leasehold_redis::RedisConfig::PARAMS,
            timeouts: Some((
                leasehold_redis::RedisConfig::CONNECT_TIMEOUT,
                leasehold_redis::RedisConfig::OP_TIMEOUT,
            )),
            profile: leasehold_redis::RedisBackend::PROFILE,
            diagnoses: leasehold_redis::examine::DIAGNOSES,
        },
        #[cfg(feature = "postgres")]
        StoreFacts {
            title: "PostgreSQL",
            schemes: leasehold_postgres::SCHEMES,
            params: leasehold_postgres::PostgresConfig::PARAMS,
            timeouts: Some((
                leasehold_postgres::PostgresConfig::CONNECT_TIMEOUT,
                leasehold_postgres::PostgresConfig::OP_TIMEOUT,
            )),
            profile: leasehold_postgres::PostgresBackend::PROFILE,
            diagnoses: leasehold_postgres::examine::DIAGNOSES,
        },
        #[cfg(feature = "mysql")]
        StoreFacts {
            title: "MySQL",
            schemes: leasehold_mysql::SCHEMES,
            params: leasehold_mysql::MysqlConfig::PARAMS,
            timeouts: Some((
                leasehold_mysql::MysqlConfig::CONNECT_TIMEOUT,
                leasehold_mysql::MysqlConfig::OP_TIMEOUT,
            )),
            profile: leasehold_mysql::MysqlConfig::profile(),
            diagnoses: leasehold_mysql::examine::DIAGNOSES,
        },
        #[cfg(feature = "etcd")]
        StoreFacts {
            title: "etcd",
            schemes: leasehold_etcd::SCHEMES,
            params: leasehold_etcd::EtcdConfig::PARAMS,
            timeouts: Some((
                leasehold_etcd::EtcdConfig::CONNECT_TIMEOUT,
                leasehold_etcd::EtcdConfig::OP_TIMEOUT,
            )),
            profile: leasehold_etcd::EtcdBackend::PROFILE,
            diagnoses: leasehold_etcd::examine::DIAGNOSES,
        },
        #[cfg(feature = "zk")]
        StoreFacts {
            title: "ZooKeeper",
            schemes: leasehold_zk::SCHEMES,
            params: leasehold_zk::ZkConfig::PARAMS,
            timeouts: Some((leasehold_zk::ZkConfig::CONNECT_TIMEOUT, leasehold_zk::ZkConfig::OP_TIMEOUT)),
            profile: leasehold_zk::ZkBackend::PROFILE,
            diagnoses: leasehold_zk::examine::DIAGNOSES,
        },
        #[cfg(feature = "kubernetes")]
        StoreFacts {
            title: "Kubernetes",
            schemes: leasehold_kubernetes::SCHEMES,
            params: leasehold_kubernetes::KubernetesConfig::PARAMS,
            timeouts: Some((
                leasehold_kubernetes::KubernetesConfig::CONNECT_TIMEOUT,
                leasehold_kubernetes::KubernetesConfig::OP_TIMEOUT,
            )),
            profile: leasehold_kubernetes::KubernetesConfig::profile(),
            diagnoses: leasehold_kubernetes::examine::DIAGNOSES,
        },
        #[cfg(feature = "s3")]
        StoreFacts {
            title: "S3",
            schemes: leasehold_s3::SCHEMES,
            params: leasehold_s3::S3Config::PARAMS,
            timeouts: Some((leasehold_s3::S3Config::CONNECT_TIMEOUT, leasehold_s3::S3Config::OP_TIMEOUT)),
            profile: leasehold_s3::S3Config::profile(),
            diagnoses: leasehold_s3::examine::DIAGNOSES,
        },
    ]
}

/// All configuration problems that the stores in this build can detect.
pub fn diagnoses() -> Vec<&'static Diagnosis> {
    let common = [&leasehold_backend_common::examine::CLOCK_OFFSET];
    common
        .into_iter()
        .chain(stores().into_iter().flat_map(|store| store.diagnoses.iter().copied()))
        .chain(leasehold_core::migrate::DIAGNOSES.iter().copied())
        .chain(leasehold_core::quorum::DIAGNOSES.iter().copied())
        .collect()
}
