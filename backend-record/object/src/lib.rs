//! What leasehold's backends on object stores share. It serves only those backends, and can change in any release.

#[doc(hidden)]
pub mod bucket;
#[doc(hidden)]
pub mod key;
#[doc(hidden)]
pub mod probe;
mod role;
#[doc(hidden)]
pub mod settings;
#[doc(hidden)]
pub mod signer;
#[doc(hidden)]
pub mod transport;
