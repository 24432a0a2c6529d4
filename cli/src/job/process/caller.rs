//! What the caller left to this process: blocked and ignored signals.
//!
//! A program that is to stop a command has to hear signals, whatever its caller had blocked. The command gets back what
//! a plain `exec` would have given it: what was ignored stays ignored (nobody installs a handler for it, so it passes
//! on by itself), what was blocked is blocked again, but for the signal that is to stop the command. Real-time signals
//! are left alone throughout.

use std::sync::atomic::{AtomicBool, Ordering};

use nix::sys::signal::{SigSet, Signal};

/// Whether SIGPIPE was ignored when the program was executed. Rust's runtime ignores it before `main` begins.
static PIPE_WAS_IGNORED: AtomicBool = AtomicBool::new(false);

/// Runs before the runtime of Rust, so that the caller's own disposition is seen.
#[ctor::ctor(unsafe)]
fn look_at_pipe() {
    PIPE_WAS_IGNORED.store(is_ignored(Signal::SIGPIPE as i32), Ordering::Relaxed);
}

/// The caller's settings, as the command is to have them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Caller {
    /// Blocked signals: bit N-1 for signal N.
    pub(crate) blocked: u32,
    /// SIGPIPE is ignored, as system services have it.
    pub(crate) ignores_pipe: bool,
}

impl Caller {
    /// Unblocks every signal in this thread but the real-time ones, and tells what the caller had set. Called before any
    /// other thread is started: they inherit the mask.
    pub(crate) fn take_over() -> Self {
        let caller = Self::look();
        // An error: it cannot fail with these arguments.
        let _ = Signal::iterator().collect::<SigSet>().thread_unblock();
        caller
    }

    /// The same, and nothing is unblocked.
    pub(crate) fn look() -> Self {
        let blocked = SigSet::thread_get_mask().map_or(0, |set| bits(&set));
        Caller { blocked, ignores_pipe: PIPE_WAS_IGNORED.load(Ordering::Relaxed) }
    }

    /// As one word of a command line.
    pub(crate) fn to_word(self) -> String {
        format!("{:x}:{}", self.blocked, u8::from(self.ignores_pipe))
    }

    /// Out of such a word. Both sides are one binary: what cannot be read is nothing.
    pub(crate) fn from_word(word: &str) -> Self {
        let (blocked, pipe) = word.split_once(':').unwrap_or_default();
        Caller { blocked: u32::from_str_radix(blocked, 16).unwrap_or(0), ignores_pipe: pipe == "1" }
    }

    /// Runs `spawn` with the caller's mask in this thread, without `first`: that one has to reach the command.
    pub(crate) fn with_mask<T>(self, first: i32, spawn: impl FnOnce() -> T) -> T {
        let set: SigSet = Signal::iterator()
            .filter(|s| *s as i32 != first && self.blocked >> (*s as i32 - 1) & 1 == 1)
            .collect();
        let _ = set.thread_block();
        let value = spawn();
        let _ = set.thread_unblock();
        value
    }
}

fn bits(set: &SigSet) -> u32 {
    set.iter().fold(0, |bits, signal| bits | 1 << (signal as i32 - 1))
}

/// Whether a signal is ignored, as `/proc` tells. Without `/proc` nothing is started anyway.
pub(crate) fn is_ignored(signal: i32) -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let mask = mask.and_then(|hex| u64::from_str_radix(hex.trim(), 16).ok()).unwrap_or(0);
    (1..=64).contains(&signal) && mask >> (signal - 1) & 1 == 1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ignored_signals_are_seen() {
        // The standard library ignores SIGPIPE in every program.
        assert!(is_ignored(Signal::SIGPIPE as i32));
        assert!(!is_ignored(Signal::SIGTERM as i32));
        assert!(!is_ignored(0) && !is_ignored(99));
    }

    #[test]
    fn the_mask_is_the_callers_while_the_command_is_spawned_and_empty_otherwise() {
        let blocked: SigSet = [Signal::SIGTERM, Signal::SIGUSR1].into_iter().collect();
        blocked.thread_block().expect("blocked");
        let caller = Caller::take_over();
        assert_eq!(caller.blocked, 1 << 14 | 1 << 9);
        let mask = || SigSet::thread_get_mask().map(|set| bits(&set)).expect("readable");
        assert_eq!(mask(), 0);
        assert_eq!(caller.with_mask(15, mask), 1 << 9, "what stops the command reaches it");
        assert_eq!(caller.with_mask(2, mask), caller.blocked);
        assert_eq!(mask(), 0);
        assert_eq!(Caller::from_word(&caller.to_word()), caller);
        let other = Caller { blocked: u32::MAX, ignores_pipe: !caller.ignores_pipe };
        assert_eq!(Caller::from_word(&other.to_word()), other);
    }
}
