//! The list of built-in stores.

use leasehold_backend_common::descriptor::Descriptor;

/// A built-in store. The descriptor is missing without the feature, so the other fields say what needs that feature.
pub(crate) struct BuiltIn {
    pub(crate) feature: &'static str,
    pub(crate) schemes: &'static [&'static str],
    /// Keys that identify its `key=value;…` connection strings.
    pub(crate) keys: &'static [&'static str],
    pub(crate) descriptor: Option<&'static Descriptor>,
}

/// The store's module in this crate, its features, its schemes, and optionally its keys.
macro_rules! store {
    ($module:ident, [$feature:literal $(, $without_ring:literal)?], $schemes:expr $(, [$($key:literal),+])?) => {
        BuiltIn {
            feature: $feature,
            schemes: &$schemes,
            keys: &[$($($key),+)?],
            #[cfg(any(feature = $feature $(, feature = $without_ring)?))]
            descriptor: Some(&crate::$module::DESCRIPTOR),
            #[cfg(not(any(feature = $feature $(, feature = $without_ring)?)))]
            descriptor: None,
        }
    };
}

/// In the order of the manual's tables.
#[rustfmt::skip]
pub(crate) static BUILT_IN: &[BuiltIn] = &[
    store!(sqlite, ["sqlite"], ["sqlite"]),
    store!(redis, ["redis", "redis-no-provider"], [
        "redis", "rediss", "redis+unix", "redis+sentinel", "rediss+sentinel", "redis+cluster", "rediss+cluster", "valkey", "valkeys",
    ]),
    store!(postgres, ["postgres", "postgres-no-provider"], ["postgres", "postgresql"]),
    store!(mysql, ["mysql"], ["mysql", "mariadb"]),
    store!(mongodb, ["mongodb"], ["mongodb", "mongodb+srv"]),
    store!(etcd, ["etcd", "etcd-no-provider"], ["etcd", "etcds"]),
    store!(zk, ["zk", "zk-no-provider"], ["zk", "zookeeper", "zks"]),
    store!(kubernetes, ["kubernetes", "kubernetes-no-provider"], ["k8s"]),
    store!(s3, ["s3", "s3-no-provider"], ["s3"]),
    store!(azure, ["azure"], ["az"], ["AccountName", "AccountKey", "BlobEndpoint", "UseDevelopmentStorage"]),
];

/// The descriptors of this build.
pub(crate) fn descriptors() -> impl Iterator<Item = &'static Descriptor> {
    [&crate::memory::DESCRIPTOR].into_iter().chain(BUILT_IN.iter().filter_map(|store| store.descriptor))
}

/// The Cargo feature that brings `scheme`, whether or not it is enabled.
pub(crate) fn feature_of(scheme: &str) -> Option<&'static str> {
    BUILT_IN.iter().find(|store| store.schemes.contains(&scheme)).map(|store| store.feature)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_list_has_the_schemes_of_each_descriptor() {
        for store in BUILT_IN {
            assert_eq!(store.descriptor.map_or(store.schemes, |it| it.schemes), store.schemes);
        }
    }

    #[test]
    fn each_store_explains_its_parameters_and_no_others() {
        for store in descriptors() {
            for name in store.params {
                assert!(store.parameter(name).is_some(), "{} does not explain {name}", store.title);
            }
            for parameter in store.explained {
                assert!(store.params.contains(&parameter.name), "{} has no {}", store.title, parameter.name);
            }
        }
    }
}
