//! Helpers for the background tasks of backends.

use leasehold_core::{BackendContext, BootTime};
use tokio::task::AbortHandle;

/// Aborts a task when dropped.
#[derive(Debug)]
pub struct AbortOnDrop(pub AbortHandle);

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Sleeps until `at`. False if the watchdog stopped first: its sleeps end at once then, so a retry loop must end too.
pub async fn slept_until(context: &BackendContext, at: BootTime) -> bool {
    context.sleep_until(at).await;
    context.now() >= at
}
