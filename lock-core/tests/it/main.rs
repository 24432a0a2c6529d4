//! Integration tests of the default tier.

#[path = "../moody/mod.rs"]
mod moody;
#[path = "../support/mod.rs"]
mod support;

mod bounds;
mod calendar;
mod callbacks;
mod clean_up;
mod detached;
mod elections;
mod entry_points;
mod events;
mod finishing;
mod forcing;
mod garbage;
mod handshake;
mod holding;
mod liveness;
mod lock_delay;
mod locks;
mod own_locks;
mod paused_clock;
mod period_keys;
mod periods;
mod recorder;
mod recovery;
mod semaphores;
mod steps;
mod supervision;
mod test_store;
mod trust;
mod unpolled;
mod waiting;
mod wrappers;
