//! Signals to the wrapper: caught before the first word with the store, handed on to the command.

use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use signal_hook::consts::{
    SIGABRT, SIGCHLD, SIGCONT, SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGTSTP, SIGUSR1, SIGUSR2, SIGWINCH, SIGXFSZ,
};

use super::caller::is_ignored;

/// Signals that are handed on to the command, in this order when several were caught at once: CONT is the last, or a
/// TSTP that came with it would stop the command for good.
const FORWARDED: [i32; 10] =
    [SIGHUP, SIGINT, SIGQUIT, SIGABRT, SIGTERM, SIGUSR1, SIGUSR2, SIGWINCH, SIGTSTP, SIGCONT];
/// Signals that end a wait, and ask the command to end. systemd's watchdog sends ABRT to get a core dump.
const ENDING: [i32; 5] = [SIGINT, SIGTERM, SIGHUP, SIGQUIT, SIGABRT];

/// Caught signals.
#[derive(Debug)]
pub(crate) struct Signals {
    caught: Vec<(i32, Arc<AtomicBool>)>,
    /// Does not block, and becomes readable when a child has ended or a signal was caught.
    pub(crate) bell: UnixStream,
}

/// Rings when a signal is caught, or a child has ended.
#[derive(Debug)]
pub(crate) struct Bell(tokio::net::UnixStream);

impl Bell {
    /// Completes when it has rung since the last time. Cancel-safe.
    pub(crate) async fn rung(&self) {
        let mut bytes = [0u8; 256];
        loop {
            if self.0.readable().await.is_err() {
                // The runtime ends; nobody waits for a signal any more.
                return std::future::pending().await;
            }
            // The flags were set before the bell was rung: whoever hears it finds them.
            match self.0.try_read(&mut bytes) {
                Ok(n) if n > 0 => return,
                Ok(_) => return std::future::pending().await,
                Err(_) => {}
            }
        }
    }
}

/// Whether a second one of this signal means SIGKILL.
pub(crate) fn insists(signal: i32) -> bool {
    matches!(signal, SIGINT | SIGTERM)
}

/// Whether a signal asks the command to end. A stopped command cannot take it before it is continued.
pub(crate) fn asks_to_end(signal: i32) -> bool {
    ENDING.contains(&signal)
}

/// Whether a signal that is handed on ends a process that does nothing about it.
pub(crate) fn ends_by_default(signal: i32) -> bool {
    !matches!(signal, SIGWINCH | SIGTSTP | SIGCONT)
}

impl Signals {
    /// Catches signals from now on. Those that were ignored when the program began stay ignored, here and in the
    /// command: nohup(1), `trap '' TERM` and a shell's background jobs mean it so.
    pub(crate) fn catch() -> std::io::Result<Self> {
        // A store's file that meets `ulimit -f` is an error of that write, not the end of the program.
        // Caught, not ignored: the command starts with the default.
        Self::catch_these(&FORWARDED, &[SIGXFSZ])
    }

    /// As [`Signals::catch`], for the signals in `told`. Those in `muted` are caught and do nothing.
    pub(crate) fn catch_these(told: &[i32], muted: &[i32]) -> std::io::Result<Self> {
        let (bell, writer) = UnixStream::pair()?;
        bell.set_nonblocking(true)?;
        let mut caught = Vec::with_capacity(told.len());
        for &signal in told.iter().filter(|signal| !is_ignored(**signal)) {
            let flag = Arc::new(AtomicBool::new(false));
            // In this order: whoever hears the bell finds the flag.
            signal_hook::flag::register(signal, Arc::clone(&flag))?;
            signal_hook::low_level::pipe::register(signal, writer.try_clone()?)?;
            caught.push((signal, flag));
        }
        for &signal in muted.iter().filter(|signal| !is_ignored(**signal)) {
            signal_hook::flag::register(signal, Arc::default())?;
        }
        // Ignored by some parents, which would make the kernel reap our children unseen.
        signal_hook::low_level::pipe::register(SIGCHLD, writer)?;
        Ok(Signals { caught, bell })
    }

    /// What rings when a signal is caught. Made inside the runtime that waits on it.
    pub(crate) fn bell(&self) -> std::io::Result<Bell> {
        Ok(Bell(tokio::net::UnixStream::from_std(self.bell.try_clone()?)?))
    }

    /// Whether a signal is caught: it was not ignored at the start, and is one that is handed on.
    pub(crate) fn catches(&self, signal: i32) -> bool {
        self.caught.iter().any(|(caught, _)| *caught == signal)
    }

    /// The caught signals that ask the command to end: bit N-1 for signal N.
    pub(crate) fn asking(&self) -> u64 {
        let asking = self.caught.iter().filter(|(signal, _)| asks_to_end(*signal));
        asking.fold(0, |all, (signal, _)| all | 1u64 << (*signal - 1))
    }

    /// The signals caught since the last call.
    pub(crate) fn take(&self) -> Vec<i32> {
        let caught = self.caught.iter().filter(|(_, flag)| flag.swap(false, Ordering::AcqRel));
        caught.map(|(signal, _)| *signal).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signals_that_were_caught_together_are_handed_on_in_an_order_that_stops_nobody() {
        let signals = Signals {
            caught: FORWARDED.map(|signal| (signal, Arc::new(AtomicBool::new(true)))).into(),
            bell: UnixStream::pair().expect("a pair").0,
        };
        let taken = signals.take();
        assert_eq!(taken.last(), Some(&SIGCONT), "after {SIGTSTP}: {taken:?}");
        assert!(signals.take().is_empty());
    }
}
