//! What differs between operating systems: reserving a port, and seeing a close behind unread data.

#[cfg(target_os = "linux")]
mod linux;
#[cfg(not(target_os = "linux"))]
mod other;

#[cfg(target_os = "linux")]
pub(crate) use linux::{Reservation, has_hung_up, reserve_port};
#[cfg(not(target_os = "linux"))]
pub(crate) use other::{Reservation, has_hung_up, reserve_port};
