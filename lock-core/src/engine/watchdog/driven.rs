//! A watchdog without threads, for simulations.
//!
//! The same state, decisions and orders as [`Watchdog`]'s two threads, but whoever simulates says when each of them
//! runs, and when it does not: a process that is paused, or a thread that is scheduled late, is one whose turn
//! does not come.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc as StdArc;
use std::task::{Context, Poll};

use super::{Running, Watchdog, WatchdogShared, io};
use crate::{Alarm, BootTime, Clock};

/// The two threads of a simulated process's watchdog.
pub struct Driven {
    shared: StdArc<WatchdogShared>,
    serve: Pin<Box<dyn Future<Output = ()>>>,
}

impl Watchdog {
    /// A watchdog that runs only when it is driven. Its backend calls are tasks of `runtime`, in which
    /// [`Driven::poll_io`] has to be called.
    pub fn driven(clock: StdArc<dyn Clock>, runtime: tokio::runtime::Handle) -> (Self, Driven) {
        let (shared, inbox) = WatchdogShared::new(clock, StdArc::new(NoAlarm));
        let serve = Box::pin(io::serve(StdArc::downgrade(&shared), inbox));
        let running = Running { shared: StdArc::clone(&shared), io: runtime };
        (Watchdog(StdArc::new(running)), Driven { shared, serve })
    }
}

impl Driven {
    /// When the clock thread is to run next.
    pub fn next_wake(&self) -> BootTime {
        self.shared.lock().next_wake
    }

    /// One turn of the clock thread.
    pub fn turn(&self) {
        let _ = self.shared.turn();
    }

    /// Runs the I/O thread until it is idle.
    pub fn poll_io(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.serve.as_mut().poll(cx)
    }
}

impl fmt::Debug for Driven {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Driven").field("next_wake", &self.next_wake()).finish_non_exhaustive()
    }
}

/// Nobody sleeps: who drives looks at [`Driven::next_wake`].
#[derive(Debug)]
struct NoAlarm;

impl Alarm for NoAlarm {
    fn wait(&self, _until: BootTime) {}
    fn ring(&self) {}
}
