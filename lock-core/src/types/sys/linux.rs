//! The clocks and the alarm of Linux.

use std::io;

use rustix::event::{EventfdFlags, PollFd, PollFlags, eventfd, poll};
use rustix::fd::OwnedFd;
use rustix::time::{
    ClockId, Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, clock_gettime,
    timerfd_create, timerfd_settime,
};

use crate::{Alarm, BootTime};

pub(crate) fn now() -> BootTime {
    reading(ClockId::Boottime)
}

pub(crate) fn awake() -> BootTime {
    reading(ClockId::Monotonic)
}

fn reading(id: ClockId) -> BootTime {
    let t = clock_gettime(id);
    let secs = u64::try_from(t.tv_sec).unwrap_or(0);
    let nanos = u64::try_from(t.tv_nsec).unwrap_or(0);
    BootTime::from_nanos(secs.saturating_mul(1_000_000_000).saturating_add(nanos))
}

/// A timerfd of CLOCK_BOOTTIME, which wakes right after a resume, and an eventfd to ring.
#[derive(Debug)]
pub(crate) struct SystemAlarm {
    timer: OwnedFd,
    bell: OwnedFd,
}

impl SystemAlarm {
    pub(crate) fn new() -> io::Result<Self> {
        let timer = timerfd_create(TimerfdClockId::Boottime, TimerfdFlags::CLOEXEC | TimerfdFlags::NONBLOCK)?;
        let bell = eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?;
        Ok(SystemAlarm { timer, bell })
    }
}

impl Alarm for SystemAlarm {
    fn wait(&self, until: BootTime) {
        let set = Itimerspec {
            it_interval: Timespec { tv_sec: 0, tv_nsec: 0 },
            // All zero would disarm the timer; a time in the past fires at once.
            it_value: Timespec {
                tv_sec: (until.as_nanos() / 1_000_000_000) as i64,
                tv_nsec: (until.as_nanos() % 1_000_000_000).max(1) as i64,
            },
        };
        if timerfd_settime(&self.timer, TimerfdTimerFlags::ABSTIME, &set).is_err() {
            // Only a bad descriptor or value could fail here. Waking too often is safe.
            std::thread::yield_now();
            return;
        }
        let mut fds = [PollFd::new(&self.timer, PollFlags::IN), PollFd::new(&self.bell, PollFlags::IN)];
        // An interrupted poll returns early, which a wait may do.
        let _ = poll(&mut fds, None);
        let mut count = [0u8; 8];
        let _ = rustix::io::read(&self.bell, &mut count);
    }

    fn ring(&self) {
        // A full counter means that it rings already.
        let _ = rustix::io::write(&self.bell, &1u64.to_ne_bytes());
    }
}
