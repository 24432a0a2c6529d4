//! Building blocks for backends: records, waiters, queues, timers and blocking calls.

pub(crate) mod absence;
pub(crate) mod backoff;
pub(crate) mod beside;
pub(crate) mod blocking;
pub(crate) mod call_context;
pub(crate) mod context;
pub(crate) mod drain;
pub mod events;
pub(crate) mod fence;
pub(crate) mod kinds;
pub(crate) mod limit;
pub(crate) mod names;
pub(crate) mod reader_list;
pub(crate) mod reader_records;
pub(crate) mod record;
pub(crate) mod recovery;
pub(crate) mod request_timeout;
pub(crate) mod retry;
pub(crate) mod semaphore;
pub(crate) mod store_timeouts;
pub(crate) mod timers;
pub(crate) mod wait_queue;
pub(crate) mod waiter;
mod waiter_notes;
pub(crate) mod wakeups;
pub(crate) mod watch;
