//! Tells a backend that a request records finished work. `FencedStore` has no parameter for that, and cannot get one.

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::Pin;

thread_local! {
    static IS_RECORDING: Cell<bool> = const { Cell::new(false) };
}

/// Restores the flag, also after a panic.
struct Restore(bool);

impl Drop for Restore {
    fn drop(&mut self) {
        IS_RECORDING.set(self.0);
    }
}

/// Runs `future` with the flag set while it is polled.
pub(crate) fn flagged<F: Future + Unpin + Send>(mut future: F) -> impl Future<Output = F::Output> + Send {
    poll_fn(move |cx| {
        let _restore = Restore(IS_RECORDING.replace(true));
        Pin::new(&mut future).poll(cx)
    })
}

/// Whether the call that is being polled records finished work.
pub fn is_recording() -> bool {
    IS_RECORDING.get()
}
