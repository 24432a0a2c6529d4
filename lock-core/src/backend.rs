//! For backend authors.
//!
//! * **The contract.** Implement [`LeaseBackend`], and declare the store's guarantees in a [`Profile`]. [`Facets`] lists
//!   the optional traits: [`LeaseAdmin`], [`FencedStore`], [`Observe`], [`Convert`], [`Examine`], [`AuditLog`], [`Sweep`], [`ListWaiters`],
//!   [`Forgetful`], [`Movable`] and [`Member`].
//! * **Building blocks.** [`BackendContext`] has the clock, timeouts and the I/O runtime. [`Record`] implements the
//!   rules for one name, and [`Blocking`] runs calls that block. [`PollWaiter`], [`Wakeups`] and [`WaitQueue`]
//!   implement waiting.
//! * **Readers and permits** are optional. [`Mode::admit`] decides their order, [`ReaderList`] has the rules for readers,
//!   and [`Semaphore`] the names of permits.
//! * **A store that wraps others** keeps its own metadata in [notes](crate::HolderInfo::with_note), lists the writes that outlast
//!   their caller in [`PendingWrites`], and cleans up its parts with [`remove_free_names`] and [`forget_all_ended`].
//!   [`guard`] has the checks that keep a client out of an unfinished migration.

pub use async_trait::async_trait;

pub use crate::contract::admission::Permits;
pub use crate::contract::audit::{AUDIT_RECORDS_MAX, AuditLog};
pub use crate::contract::backend::{
    ConditionalPut, FENCED_KEY_BYTES_MAX, FENCED_VALUE_BYTES_MAX, Facets, Fenced, FencedStore, FencedValue,
    ForceRelease, LeaseAdmin, LeaseBackend, Page, Waiter, refuse_fenced,
};
pub use crate::contract::convert::Convert;
pub use crate::contract::examine::{Diagnosis, Examine, Finding, Severity, Thoroughness, Verification};
pub use crate::contract::incarnation::{
    Forgetful, Incarnation, LatestIncarnation, Promotion, RecoveryDelay, Replication,
};
pub use crate::contract::last_grants::{LastGrant, LastGrants};
pub use crate::contract::member::{Member, Restart};
pub use crate::contract::movable::{Movable, NameStream};
pub use crate::contract::observe::{Observe, Watcher};
pub use crate::contract::profile::{
    Declared, Durability, Expiry, Order, Profile, TokenSource, TtlChange, WaitMode,
};
pub use crate::contract::request::{
    AcquireRequest, Admission, Attempt, Claim, Grant, Mode, ReleaseRequest, RenewAnswer, Renewal, Revoke,
    Rival,
};
pub use crate::contract::sweep::{StoreClock, Sweep, SweepPage, SweepRequest, SweepScope};
pub use crate::contract::waiters::ListWaiters;
pub use crate::kit::absence::Absence;
pub use crate::kit::backoff::Backoff;
pub use crate::kit::blocking::Blocking;
pub use crate::kit::call_context::Priority;
pub use crate::kit::context::BackendContext;
pub use crate::kit::fence::{FencedWrite, high_water_mark};
pub use crate::kit::kinds::{RecordKind, Removal};
pub use crate::kit::reader_list::ReaderList;
pub use crate::kit::reader_records::forget_all_ended;
pub use crate::kit::record::{NoRecord, Record, Write};
pub use crate::kit::recovery::with_recovery_delay;
pub use crate::kit::retry::{Retry, Setback};
pub use crate::kit::semaphore::Semaphore;
pub use crate::kit::store_timeouts::StoreTimeouts;
pub use crate::kit::timers::Sleep;
pub use crate::kit::wait_queue::{QueueEntries, QueueEntry, WaitQueue, queue_ticket};
pub use crate::kit::waiter::PollWaiter;
pub use crate::kit::wakeups::{Wakeup, Wakeups};
pub use crate::stores::guard;
pub use crate::stores::guard::seal::{moves_seal, paged_names};
pub use crate::stores::sweep::remove_free_names;
pub use crate::types::clock::{Alarm, Clock, ManualClock, SystemClock};
pub use crate::types::owner::{OwnerId, unique_u64};
pub use crate::types::pending::{PendingWrites, Ticket as WriteTicket};
pub use crate::types::time::BootTime;
