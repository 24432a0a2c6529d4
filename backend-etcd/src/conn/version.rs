//! The oldest supported server.

use leasehold_core::{BackendError, ErrorKind};

use crate::error::ERRORS;

/// The oldest version that the suite runs on.
const OLDEST: (u32, u32) = (3, 4);

/// Refuses a member whose status reports an older version. One that cannot be parsed is accepted.
pub(crate) fn check(op: &'static str, version: &str) -> Result<(), BackendError> {
    let mut numbers = version.split('.').map_while(|number| number.parse::<u32>().ok());
    let Some((major, minor)) = numbers.next().zip(numbers.next()).filter(|found| *found < OLDEST) else {
        return Ok(());
    };
    let message = format!(
        "the server is etcd {major}.{minor}, and leasehold needs {}.{} or later: update it",
        OLDEST.0, OLDEST.1
    );
    Err(ERRORS.refused(op, ErrorKind::ConfigInvalid, message))
}
