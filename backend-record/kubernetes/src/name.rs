//! The names of objects.

use sha2::{Digest, Sha256};

pub(crate) const META: &str = "leasehold-meta";

/// The name of the Lease object that has the record `key`: `lease/NAME`, `queue/NAME`, `values/NAME` or `meta`.
///
/// A lease's name is kept if Kubernetes accepts it, so that client-go meets the same object. All other objects begin with
/// `leasehold-`.
pub fn object_name(key: &str) -> String {
    let is_plain =
        |name: &str| name.len() <= 253 && name.split('.').all(is_label) && !name.starts_with("leasehold-");
    match key.split_once('/') {
        None => META.to_owned(),
        Some(("lease", name)) if is_plain(name) => name.to_owned(),
        // Each record contains its key, which exposes a collision.
        Some((kind, name)) => format!("leasehold-{kind}-{}", hex::encode(&Sha256::digest(name)[..16])),
    }
}

/// The part of a key that lists select by.
pub(crate) fn kind_of(key: &str) -> &str {
    key.split_once('/').map_or(key, |(kind, _)| kind)
}

/// Whether `text` is a DNS label, of any length.
pub(crate) fn is_label(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    !text.is_empty() && text.trim_matches('-') == text && text.bytes().all(is_allowed)
}
