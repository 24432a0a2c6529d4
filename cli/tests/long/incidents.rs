//! The incident campaign on each network store: `cargo xtask test incidents`, or one row with `-- silent::redis`.

#![cfg(all(
    feature = "azure",
    feature = "etcd",
    feature = "kubernetes",
    feature = "mongodb",
    feature = "mysql",
    feature = "postgres",
    feature = "redis",
    feature = "s3",
    feature = "zk"
))]

use crate::incident::expected::{LONG, Limit, SHORT};
use crate::incident::server::{Kind, limits, survives};

/// A module for each kind, so that the tests that run together are on different stores.
macro_rules! rows {
    ($module:ident, $kind:ident: $($store:ident),*) => {
        mod $module {
            use super::*;

            $(
                #[test]
                #[ignore = "a campaign of minutes: `cargo xtask test incidents`"]
                fn $store() {
                    survives::<stores::$store>(Kind::$kind, &[SHORT, LONG]);
                }
            )*

            #[test]
            fn a_store_is_left_out_only_for_a_stated_reason() {
                for (store, is_impossible) in stores::impossible(Kind::$kind) {
                    assert_ne!([$(stringify!($store)),*].contains(&store), is_impossible, "{store}");
                }
            }
        }
    };
}

macro_rules! stores {
    ($($store:ident = $server:ty),* $(,)?) => {
        #[allow(non_camel_case_types, reason = "they name tests too")]
        mod stores {
            use super::{Kind, Limit, limits};

            $(pub(super) type $store = $server;)*

            pub(super) fn impossible(kind: Kind) -> Vec<(&'static str, bool)> {
                vec![$((stringify!($store), limits::<$store>(kind).any(|stated| stated.limit == Limit::Impossible))),*]
            }
        }
    };
}

stores! {
    azure = crate::incident::stores::azure::Azure,
    etcd = crate::incident::stores::etcd::Etcd,
    kubernetes = crate::incident::stores::kubernetes::Kubernetes,
    mariadb = crate::incident::stores::mysql::MariaDb,
    mongodb = crate::incident::stores::mongodb::Mongodb,
    postgres_advisory = crate::incident::stores::postgres::Postgres<true>,
    postgres_rows = crate::incident::stores::postgres::Postgres<false>,
    redis = crate::incident::stores::redis::Redis,
    s3 = crate::incident::stores::s3::S3,
    zk = crate::incident::stores::zk::Zk,
}

rows!(refuses, Refuses: azure, etcd, kubernetes, mariadb, mongodb, postgres_advisory, postgres_rows, redis, s3, zk);
rows!(silent, Silent: azure, etcd, kubernetes, mariadb, mongodb, postgres_advisory, postgres_rows, redis, s3, zk);
rows!(read_only, ReadOnly: mariadb, mongodb, postgres_advisory, postgres_rows, redis);
rows!(denies, Denies: azure, etcd, kubernetes, mariadb, mongodb, postgres_advisory, postgres_rows, redis, s3, zk);
