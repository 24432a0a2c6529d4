//! Plain values, errors and the clock. This layer imports no other.

pub(crate) mod clock;
pub mod deadline;
pub(crate) mod error;
pub mod fork;
pub(crate) mod hold_mode;
pub(crate) mod holder;
pub mod invariants;
pub(crate) mod name;
pub(crate) mod owner;
pub(crate) mod pending;
pub(crate) mod rng;
pub(crate) mod sync;
pub(crate) mod sys;
pub(crate) mod time;
pub(crate) mod token;
