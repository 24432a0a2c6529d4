//! A complete leasehold backend for any store that can replace a record if its version is unchanged.
//!
//! Implement [`RecordStore`] for one connection, and pass a function that opens one to [`RecordBackend::connect`]. The
//! backend adds leases, tokens, timeouts, reconnection, FIFO waiting, fenced values, administration and migration.
//! `docs/extending/writing-a-backend.md` has an example, `docs/faults/record-stores.md` the assumptions, and `DESIGN.md` the protocol.
//!
//! | Key | Record |
//! |---|---|
//! | `lease/NAME` | the last token, and the owner, TTL and store time of the last write; the readers |
//! | `queue/NAME` | the waiters, in order |
//! | `values/NAME` | the fenced values and their high-water mark |
//! | `meta` | the token floor of all names, the highest epoch, and requests for a pause |

mod acquire;
mod admin;
mod backend;
mod call;
mod combine;
mod error;
mod exchange;
mod expiry;
mod fenced;
mod finish;
mod format;
mod handshake;
mod known_pauses;
mod last_grants;
mod lease;
mod line;
mod mailbox;
mod mark;
pub mod note;
mod observe;
mod options;
mod pause;
mod pool;
mod queue;
mod readers;
mod renew;
mod scan;
mod stalls;
mod store;
mod sweep;
mod verify;
mod wait;
mod waiters;
mod watch;

pub use backend::RecordBackend;
pub use error::StoreError;
pub use leasehold_core::async_trait;
pub use options::{Guarantees, Options};
pub use store::{
    Body, Change, Changes, Foreign, Holder, KEY_BYTES_MAX, KeyChanges, Listing, Reading, RecordStore,
    Replacement, Swap, Written,
};
