//! Integration tests of the full tier.

mod load;
#[path = "../it/polling.rs"]
mod polling;
mod timeouts;
