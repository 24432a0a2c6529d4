//! What every client must know of migrations, whether or not it takes part in one.
//!
//! [`safeguard`] keeps a client out of the target of an unfinished migration, and its tokens at or above `min_epoch`. It reads
//! the [`MigrationRecord`], which the crate `leasehold-migrate` advances.

mod floor;
mod min_epoch;
mod record;
pub(crate) mod seal;
mod stage;
mod target;

pub use floor::acquire_above;
pub use min_epoch::with_min_epoch;
pub use record::{Change, MigrationRecord, Part, Place, RESERVED, reserved};
pub use seal::{is_sealed, is_unfinished_target};
pub use stage::{Phase, Side, Stage};
pub use target::{guard_target, marker_name, safeguard, safeguard_after, unsupported};

pub use crate::contract::movable::{ORIGINAL_KEY, PREPARED_KEY, READER_KEY, TOKEN_KEY, unmarked_holder};
