//! Counts SIGINT and SIGTERM. Python does not tell a library that a handler has run, or that the program has caught Ctrl-C.
//!
//! The counter stands in front of the interpreter's C handler, with the same flags and mask. A wrapper in Python would change
//! what `signal.getsignal` returns, which asyncio compares, and could only be installed by the main thread.

#![allow(unsafe_code)]

use std::sync::atomic::{AtomicUsize, Ordering};

use nix::libc::{self, c_int};
use pyo3::prelude::*;

static COUNT: AtomicUsize = AtomicUsize::new(0);
/// Each signal, and the address of the first handler that it was seen to have. A later one may call ours, so we never call it.
static HANDLERS: [(c_int, AtomicUsize); 2] =
    [(libc::SIGINT, AtomicUsize::new(0)), (libc::SIGTERM, AtomicUsize::new(0))];

type Handler = extern "C" fn(c_int);

extern "C" fn count_and_forward(signal: c_int) {
    COUNT.fetch_add(1, Ordering::Relaxed);
    if let Some((_, handler)) = HANDLERS.iter().find(|(known, _)| *known == signal) {
        // SAFETY: it is zero, or the address of a handler without `SA_SIGINFO`, which has this signature.
        let handler =
            unsafe { std::mem::transmute::<usize, Option<Handler>>(handler.load(Ordering::Acquire)) };
        if let Some(handler) = handler {
            handler(signal);
        }
    }
}

/// The signals that arrive after its creation.
#[derive(Clone, Copy)]
pub(crate) struct Signals(usize);

impl Signals {
    pub(crate) fn from_now() -> Self {
        Signals(COUNT.load(Ordering::Relaxed))
    }

    /// Call it with the GIL, which keeps `signal.signal` out. That function removes the counter, so each acquire installs it again.
    pub(crate) fn watch() {
        for (signal, first) in &HANDLERS {
            // SAFETY: zero is a valid `sigaction`, and a null action only reads. After a failure it reads as the default.
            let mut action = unsafe {
                let mut action: libc::sigaction = std::mem::zeroed();
                libc::sigaction(*signal, std::ptr::null(), &raw mut action);
                action
            };
            let found = action.sa_sigaction;
            let is_plain =
                ![libc::SIG_DFL, libc::SIG_IGN].contains(&found) && action.sa_flags & libc::SA_SIGINFO == 0;
            let own = count_and_forward as Handler as usize;
            if is_plain && found != own && [0, found].contains(&first.load(Ordering::Acquire)) {
                first.store(found, Ordering::Release);
                action.sa_sigaction = own;
                // SAFETY: the new handler uses only atomics before it calls the former one. Python never unloads a module.
                unsafe { libc::sigaction(*signal, &raw const action, std::ptr::null_mut()) };
            }
        }
    }

    pub(crate) fn has_any(self) -> bool {
        self.0 != COUNT.load(Ordering::Relaxed)
    }
}

/// Whether SIGINT or SIGTERM has arrived since the first acquire.
#[pyfunction]
pub(crate) fn was_signalled() -> bool {
    Signals(0).has_any()
}
