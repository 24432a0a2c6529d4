//! What follows from reading the two parts of a migration's record.

use leasehold_core::backend::guard::{MigrationRecord, Part, Place};
use leasehold_core::{BackendError, ErrorKind};

use super::decide::Found;

/// The outcome of [`Place::read`]. That a store does not answer is a finding too, with its error.
pub(super) fn finding(
    read: Result<Option<MigrationRecord>, BackendError>,
) -> Result<(Found<MigrationRecord>, Option<BackendError>), BackendError> {
    match read {
        Ok(None) => Ok((Found::Missing, None)),
        Ok(Some(record)) => Ok((Found::Is(record), None)),
        Err(e) if e.is_retryable() => Ok((Found::Nothing, Some(e))),
        Err(e) => Err(e),
    }
}

/// Whether a migration is under way between these stores in the other direction. `target` is asked only when `source` is the
/// target of one, so that a fleet which has not begun to move does not depend on it.
///
/// # Errors
/// `source` does not respond. Or it is the target of a running migration, and `target` does not tell whether it is the source of that.
pub(super) async fn is_exchanged(source: Place<'_>, target: Place<'_>) -> Result<bool, BackendError> {
    let here = match (Place { part: Part::In, ..source }).read().await {
        // A damaged record of an earlier migration must not stop this one.
        Err(error) if error.kind() == ErrorKind::Corrupt => None,
        read => read?,
    };
    let Some(here) = here.filter(MigrationRecord::is_unfinished) else { return Ok(false) };
    let there = Place { part: Part::Out, ..target }.read().await?;
    Ok(there.is_some_and(|there| there.is_unfinished() && there.is_pair_of(&here)))
}

#[cfg(test)]
mod tests {
    use leasehold_core::{MemoryBackend, Watchdog};

    use super::*;

    #[tokio::test]
    async fn a_source_that_does_not_answer_is_not_taken_for_the_right_one() {
        let watchdog = Watchdog::start().expect("threads");
        let backend = MemoryBackend::new(watchdog.context());
        let place = Place { store: &backend, backend: "memory", part: Part::Out };
        assert!(!is_exchanged(place, place).await.expect("no record"));
        leasehold_core::backend::LeaseBackend::close(&backend).await;
        assert!(is_exchanged(place, place).await.is_err());
    }
}
