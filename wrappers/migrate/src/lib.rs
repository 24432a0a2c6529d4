//! Migrates running clients from one store to another, while keeping mutual exclusion and increasing tokens.
//!
//! ```text
//! phase      source ───► both ───► target        clients lock …
//!            S           S, T      T             … and adjacent phases share a store
//! ```
//!
//! * [`Migration::prepare`] writes one id into both stores. Clients and coordinators compare it with their own.
//! * Clients ([`MigratingBackend`]) read the phase from a record in the source, and register in it with a lease of their
//!   own. No grant outlives the registration that it was made under.
//! * In `both` a client locks the source, then the target. The grant has the source's token: all clients lock the source
//!   until the switch, and the target is in a later epoch from then on.
//! * The coordinator ([`Migration`]) moves the record only to a phase adjacent to those of all registered clients. Its last
//!   step seals the source, which then refuses every client, including unmigrated ones. The target is raised above every
//!   token of the source, and the record says `target`.
//! * Sealing takes time per name, so the record says `draining` first, and a name that is sealed and free in the source is
//!   locked in the target alone ([`Stage::Draining`]). Only a finish over unmigrated clients seals first, which pauses all
//!   grants ([`Stage::Sealed`]).
//! * A reader takes a read lock wherever a writer takes the lock (`shared.rs`).
//! * A detached lease stays in the source alone, and the coordinator copies it at the switch (`detached.rs`).
//!
//! # Failure modes
//! * The coordinator dies: every step is idempotent, and all but the last can be aborted.
//! * Two coordinators: the record is changed by compare-and-set on its version ([`Place`](leasehold_core::backend::guard::Place)).
//! * A client stalls between reading the phase and acting in it: it reads again once it is registered (`presence.rs`).
//! * A client cannot read the phase: its leases end with its registration.
//! * A client has a wrong URL: its stores lack the id (`reader.rs`). One that uses the target too early is refused ([`guard_target`]).
//! * A store is down: `source` does not need the target, and `target` does not need the source. In `both` nothing new is
//!   granted, held leases expire, and an abort needs only the source.
//! * The source is permanently lost while clients lock both: an operator declares that, and the target continues in an epoch
//!   above any that the source can have had ([`Migration::finish_without_source`]).
//! * A call from a superseded coordinator arrives late: it raises a floor that is already exceeded
//!   ([`Movable`]), writes an outdated version of the record, or copies a fenced value under a token that is
//!   fenced out (`coordinator/values.rs`).

mod admin;
mod backend;
mod coordinator;
pub mod decide;
mod detached;
mod facets;
mod fenced;
mod presence;
mod reader;
mod record;
mod renew;
mod shared;
mod sharing;
mod store;
mod waiter;

pub use backend::{MigratingBackend, granted_token};
pub use coordinator::{
    DryRun, Loss, Migration, MigrationError, MigrationStatus, Moved, PresentClient, Property, Unavailable,
    Waiting,
};
pub use decide::{Goal, Phase, Stage};
pub use facets::DIAGNOSES;
#[doc(no_inline)]
pub use leasehold_core::backend::guard::{guard_target, is_sealed, is_unfinished_target, safeguard};
#[doc(no_inline)]
pub use leasehold_core::backend::{Movable, NameStream, moves_seal, paged_names};
pub use store::Connector;
