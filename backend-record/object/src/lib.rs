//! What leasehold's backends on object stores share. It serves only those backends, and can change in any release.

pub mod bucket;
pub mod key;
pub mod probe;
mod role;
pub mod settings;
pub mod signer;
pub mod transport;
