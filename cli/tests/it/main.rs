//! Integration tests of the default tier.

#[path = "../common/mod.rs"]
mod common;

mod admin;
mod children;
mod choosing;
mod codes;
mod conformance;
mod deadline;
mod detached;
mod first_signal;
mod gc;
mod history;
mod holders;
mod input;
mod limits;
mod modes;
mod names;
mod orphans;
mod own_backend;
mod periods;
mod permits;
mod probes;
mod progress;
mod reach;
mod replace;
mod revoke;
mod signals;
mod start;
mod steps;
mod stores;
mod suggestions;
mod systemd;
mod terminal;
mod text;
mod top;
mod version;
mod waiters;
mod wallclock;
mod watch;
mod zones;
