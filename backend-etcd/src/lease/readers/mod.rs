//! Readers. Those that overlap hold one ordinary record, so they have one token and every other client sees a holder. Each also
//! has a key of its own, with its own expiry. [`cover`] keeps the record alive for as long as they are.

mod call;
mod cover;
mod enter;
pub(crate) mod key;
mod leave;
pub(crate) mod renew;
mod show;
