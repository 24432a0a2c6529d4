//! Moving a fleet from one store to another, under load: no moment of two holders, and no token that goes back.
//!
//! ```text
//! phase      source ───► both ───► target        clients lock …
//!            S           S, T      T             … and two neighbours share a store
//! ```
//!
//! * Clients ([`MigratingBackend`]) read the phase in a record that the source keeps, and are *present* in it by a lease
//!   of its own, which the coordinator sees. No grant outlives the presence that it was made under.
//! * In `both` a client locks the source, then the target. The source's token is the grant's: everybody locks the source
//!   until the switch, and the target is in a later epoch from then on.
//! * The coordinator ([`Migration`]) moves the record to a neighbour of every phase that somebody is present in. Its last
//!   step seals the source: its own acquire refuses everybody, who never heard of a migration too. Then the target is
//!   lifted above every token of the source, and the record says `target`.
//! * Sealing a store and comparing its names takes the longer the more there are. So the fleet need not wait for it: the
//!   record says `draining` first, and a name that is sealed and free in the source is locked in the target alone
//!   ([`Stage::Draining`]). Only a finish over strangers seals first, and pauses the fleet ([`Stage::Sealed`]).
//!
//! # What can go wrong, and where it is handled
//! * The coordinator dies: every step may be repeated, by anybody, and until the last one all can be taken back.
//! * Two coordinators: the record is changed by compare-and-set on its version (`record.rs`).
//! * A client stalls between reading the phase and acting in it: it reads again once it is present (`presence.rs`).
//! * A client cannot read the phase: it ends with its presence.
//! * A store does not answer: in `source` the target is not needed, in `target` the source is not. In `both` nothing new
//!   is granted, what is held ends with its ttl, and an abort needs the source alone.
//! * The source is lost for good while clients lock both: an operator may say so, and the target goes on alone, in an epoch
//!   above all that the source can have had ([`Migration::finish_without_source`]). A source that answers is never left
//!   that way, and one that does not answer is not taken for lost.
//! * Two migrations from one store, or to one: the record has the source's id, in both stores, and whoever finds another
//!   one there begins nothing.
//! * A call of an overtaken coordinator arrives late: it is a raise to a floor that has been passed (`movable.rs`), or a write
//!   of a record whose version has been, or a copy of a fenced value under a mark that later holders have passed (`values.rs`).

mod admin;
mod backend;
mod coordinator;
pub mod decide;
mod fenced;
mod movable;
mod plan;
mod presence;
mod record;
mod renew;
mod values;
mod waiter;

pub use backend::MigratingBackend;
pub(crate) use backend::unmarked_holder;
pub use coordinator::{Migration, MigrationError, MigrationStatus, Moved, PresentClient, Waiting};
pub use decide::{Goal, Phase, Stage};
pub use movable::{Movable, NameStream, is_sealed, is_unfinished_target, moves_seal, paged_names};
pub use plan::{DryRun, Loss, Property};
