//! Integration tests of the default tier.

mod processes;
mod proxy;
mod tls;
mod wallclock;
