//! A detached lease on its way to the caller.

use std::sync::Mutex;

use pyo3::prelude::*;

use crate::failure::{Failure, Fallible};
use crate::process::{Own, locked};

/// Dropping it releases the grant, so a cancelled call leaves none.
#[pyclass(frozen, module = "leasehold_lock._native")]
pub(crate) struct Detachable(Own<Mutex<Option<leasehold::Detachable>>>);

impl Detachable {
    pub(crate) fn new(grant: leasehold::Detachable) -> Self {
        Detachable(Own::new(Mutex::new(Some(grant))))
    }
}

#[pymethods]
impl Detachable {
    /// Leaves the grant in the store, and returns its token.
    fn detach(&self) -> Fallible<u64> {
        let grant = locked(self.0.get()?).take();
        Ok(grant.ok_or_else(|| Failure::Other("the lease is already detached".into()))?.detach().get())
    }
}
