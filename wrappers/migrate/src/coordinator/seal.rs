//! Checks that a seal holds, before anything relies on it.

use leasehold_core::backend::guard::Change;
use leasehold_core::backend::{OwnerId, ReleaseRequest};
use leasehold_core::{Effect, ErrorKind};

use super::{Migration, MigrationError};
use crate::decide::Side;

impl Migration {
    /// Tries to acquire a new name in the sealed source. A backend that only stores the floor, or lets its tokens overflow,
    /// reports a successful seal and goes on granting.
    ///
    /// `change` is the step that sealed it, if another coordinator could have reopened it since.
    pub(super) async fn refuse_open_source(&self, change: Option<&Change>) -> Result<(), MigrationError> {
        let source = self.at(Side::Source)?;
        let request = self.trial(source, &OwnerId::random().to_hex());
        let outcome = match source.acquire(&request).await {
            Err(e) if e.kind() == ErrorKind::TokenRegression => return Ok(()),
            Err(e) if e.effect() == Effect::None => return Err(e.into()),
            Err(e) => e.into(),
            Ok(_) => MigrationError::SealIgnored,
        };
        // If this fails, the trial expires by itself.
        let _ = source.release(&ReleaseRequest::new(request.claim(), self.context.now())).await;
        if let Some(change) = change {
            self.place(Side::Source)?.confirm(change).await?;
        }
        Err(outcome)
    }
}
