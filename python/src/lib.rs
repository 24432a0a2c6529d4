//! The native half of the Python package. It starts calls on the watchdog's I/O thread, and Python waits for them.
//!
//! No function sleeps or releases the GIL, so no Python thread is inside this module when the interpreter forks or exits.
//! Rust threads never call Python.

mod call;
mod client;
mod detached;
mod failure;
mod lease;
mod log;
mod options;
mod process;
mod session;
mod signals;

/// `leasehold_lock._native`.
#[pyo3::pymodule(gil_used = true)]
mod _native {
    #[pymodule_export]
    use crate::{
        call::{Bell, Call},
        client::Client,
        detached::Detachable,
        lease::Lease,
        log::take_warnings,
        options::{Job, Options},
        session::Session,
        signals::was_signalled,
    };

    #[pymodule_init]
    fn init(_module: &pyo3::Bound<'_, pyo3::types::PyModule>) -> pyo3::PyResult<()> {
        crate::log::start();
        Ok(())
    }
}
