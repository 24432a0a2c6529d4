//! The built-in stores, from Cargo's metadata.

use serde_json::Value;

use crate::cargo::metadata;

/// The package `leasehold-X` that the facade's feature `X` brings.
#[derive(Debug)]
pub(crate) struct Store {
    pub(crate) feature: String,
    pub(crate) package: String,
    /// The third-party crate that talks to it: `client` in `[package.metadata.leasehold]`.
    pub(crate) client: Option<String>,
    /// Whether `leasehold/tests/servers/tls.rs` has a test for it: `tls-test` in that table.
    pub(crate) has_tls_test: bool,
    pub(crate) is_on_records: bool,
    /// Whether its feature `ring` can be left out, as the facade's `X-no-provider` does.
    pub(crate) is_ring_optional: bool,
}

/// All of them, by feature.
///
/// # Errors
/// When cargo fails.
pub(crate) fn all() -> Result<Vec<Store>, String> {
    let metadata = metadata()?;
    let store = |feature: &str| {
        let name = format!("leasehold-{feature}");
        let own = package(&metadata, &name)?;
        let (table, dependencies) = (&own["metadata"]["leasehold"], own["dependencies"].as_array()?);
        Some(Store {
            feature: feature.to_owned(),
            client: table["client"].as_str().map(str::to_owned),
            has_tls_test: table["tls-test"] == true,
            is_on_records: dependencies
                .iter()
                .any(|it| it["name"] == "leasehold-record" && it["kind"].is_null()),
            is_ring_optional: own["features"]["ring"].is_array(),
            package: name,
        })
    };
    Ok(features(&metadata, "leasehold").filter_map(store).collect())
}

/// The CLI's features that are off by default, as a value of `--features`.
///
/// # Errors
/// When cargo fails.
pub(crate) fn optional_cli_features() -> Result<String, String> {
    const CLI: &str = "leasehold-cli";
    let metadata = metadata()?;
    let defaults = package(&metadata, CLI).and_then(|cli| cli["features"]["default"].as_array());
    let is_optional =
        |feature: &&str| *feature != "default" && !defaults.into_iter().flatten().any(|it| it == feature);
    let optional = features(&metadata, CLI).filter(is_optional).map(|feature| format!("{CLI}/{feature}"));
    Ok(optional.collect::<Vec<_>>().join(","))
}

fn package<'a>(metadata: &'a Value, name: &str) -> Option<&'a Value> {
    metadata["packages"].as_array()?.iter().find(|package| package["name"] == name)
}

fn features<'a>(metadata: &'a Value, name: &str) -> impl Iterator<Item = &'a str> + use<'a> {
    let table = package(metadata, name).and_then(|package| package["features"].as_object());
    table.into_iter().flatten().map(|(feature, _)| feature.as_str())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stores_are_told_from_other_features() {
        let stores = all().expect("metadata");
        let find = |feature: &str| stores.iter().find(|store| store.feature == feature);
        let facts = |feature: &str| {
            find(feature)
                .map(|it| (it.client.as_deref(), it.has_tls_test, it.is_on_records, it.is_ring_optional))
        };
        assert_eq!(facts("mysql"), Some((Some("sqlx-mysql"), true, true, false)));
        assert_eq!(facts("redis"), Some((Some("redis"), true, false, true)));
        assert_eq!(["default", "history", "redis-no-provider"].map(facts), [None; 3]);
        let optional = optional_cli_features().expect("metadata");
        assert!(optional.contains("leasehold-cli/etcd,") && !optional.contains("redis"), "{optional}");
    }
}
