//! The files that keep the history of stores without a table for it, one for each store.

use std::path::PathBuf;

use leasehold::{LeaseClient, MigrationUrl, StoreUrl};
use sha2::{Digest, Sha256};

use crate::context::config::Surroundings;
use crate::context::registry::registry;
use crate::output::exit::Failure;

/// Parameters whose names contain one of these say how a store is reached or used, and not which one it is. Any other parameter
/// may select a store, also in a third party's URL.
const ACCESS_PARAMS: &str = "allow_ appName application_name auth checksum connection credentials demand max_ min_epoch pass \
    poll pooler protocol queue quorum_id recovery_delay skew sse ssl synchronous tick timeout tls user wait_replicas";

/// The file that records are written to. Those of a migration go to its target's file, so they outlast it.
pub(super) fn own_file(url: &StoreUrl) -> Result<PathBuf, Failure> {
    let url = MigrationUrl::of(url).map_or_else(|_| url.clone(), |migration| migration.to);
    let hash = hex::encode(&Sha256::digest(identity(&url))[..8]);
    Ok(Surroundings::of_process().history_dir()?.join(format!("history-{}-{hash}.jsonl", kind(&url))))
}

/// The files that exist for a store, and for the source of a migration.
pub(super) fn own_files(url: &StoreUrl) -> Vec<PathBuf> {
    let source = MigrationUrl::of(url).ok().map(|migration| migration.from);
    source.iter().chain([url]).filter_map(|url| own_file(url).ok()).filter(|file| file.exists()).collect()
}

/// The file in which clients up to 0.1.6 record all stores of this kind, if it exists.
pub(super) fn file_of_kind(client: &LeaseClient) -> Option<PathBuf> {
    let kind = client.backend().facets().serving.map_or(client.profile(), |store| store.profile()).name;
    let file = Surroundings::of_process().history_dir().ok()?.join(format!("history-{kind}.jsonl"));
    file.exists().then_some(file)
}

fn kind(url: &StoreUrl) -> &str {
    url.descriptor().and_then(|store| store.schemes.first().copied()).unwrap_or(url.scheme())
}

/// What tells a store from others: its URL without credentials, tuning and defaults.
fn identity(url: &StoreUrl) -> String {
    let store = url.descriptor();
    let hosts = url.hosts().unwrap_or_default().into_iter();
    let mut parts: Vec<String> = hosts
        .map(|(host, port)| format!("{}:{}", host.to_lowercase(), port.or_else(|| store?.port).unwrap_or(0)))
        .collect();
    let mut path = url.path().trim_matches('/');
    for (name, value) in url.params() {
        let default = store.and_then(|store| store.parameter(name)).map(|it| it.default.trim_matches('`'));
        let is_access =
            ACCESS_PARAMS.split(' ').any(|part| name.to_lowercase().contains(&part.to_lowercase()));
        match name.as_str() {
            "node" => parts.extend(registry().parse(value).map(|node| identity(&node))),
            "db" if path.is_empty() => path = value,
            "schema" if matches!(value.as_str(), "create" | "refuse") => {}
            _ if is_access || default == Some(value) => {}
            _ => parts.push(format!("{name}={value}")),
        }
    }
    parts.sort_unstable();
    // Redis's default database.
    let path = if kind(url) == "redis" && path == "0" { "" } else { path };
    format!("{} /{path} {parts:?}", kind(url))
}

#[cfg(all(test, feature = "redis"))]
mod tests {
    use super::*;

    #[test]
    fn a_store_is_its_place_and_not_the_way_to_it() {
        let of = |text: &str| identity(&text.parse().expect(text));
        for same in ["rediss://u:pw@H:6379/0", "redis://h?db=0&op_timeout=1s&min_epoch=2&password_file=f"] {
            assert_eq!(of(same), of("redis://h"), "{same}");
        }
        assert_eq!(of("redis://h?db=1"), of("redis://h/1"));
        for other in ["redis://g", "redis://h:6380", "redis://h/1", "redis://h?namespace=n"] {
            assert_ne!(of(other), of("redis://h"), "{other}");
        }
        assert_ne!(of("quorum:?node=redis://a&node=redis://b"), of("quorum:?node=redis://a&node=redis://c"));
    }
}
