//! The kinds of store that this program can connect to.

use std::sync::OnceLock;

use leasehold::Registry;

/// Set by [`crate::main`].
pub(crate) static REGISTRY: OnceLock<Registry> = OnceLock::new();

/// The stores that this program knows.
pub(crate) fn registry() -> &'static Registry {
    REGISTRY.get_or_init(Registry::default)
}
