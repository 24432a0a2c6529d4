//! Jobs that run once per period or per key across a fleet, and the records of their finished runs.

mod admin;
#[cfg(feature = "calendar")]
mod calendar;
pub(super) mod clock;
mod collect;
mod former_holder;
mod keys;
mod once;
mod pages;
mod period;
mod record;
mod value;
#[cfg(feature = "calendar")]
mod zone;

pub use former_holder::FormerHolder;
pub use once::OncePer;
pub use period::{CalendarUnit, Period, PeriodOffset, PeriodStatus, PeriodWarning, Schedule};
pub use record::FinishedPeriod;
#[cfg(feature = "calendar")]
pub use zone::Zone;
