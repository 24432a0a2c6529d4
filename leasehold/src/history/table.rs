//! A history in the store's own table. Events must not wait for a store, so a task writes them from a bounded queue.

use std::sync::Arc;
use std::time::Duration;

use leasehold_core::{AuditLog, BackendError, LeaseBackend, LeaseName};
use tokio::sync::{mpsc, oneshot};

use super::Missed;

/// Records that may wait for a store that is unavailable. Later ones are missed.
const QUEUE_MAX: usize = 1024;
/// Bounds the table in bytes as well as in rows; a record of the longest name takes a quarter of it.
const RECORD_BYTES_MAX: usize = 4096;
/// Between two attempts to write one record.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

enum Job {
    Append(LeaseName, String),
    /// Answered when all jobs before it are done.
    Flush(oneshot::Sender<()>),
}

/// The sending end of the queue. The task ends after the last clone is dropped.
#[derive(Clone, Debug)]
pub(super) struct Table(mpsc::Sender<Job>);

impl Table {
    /// None if the store has no such table.
    pub(super) async fn open(
        store: Arc<dyn LeaseBackend>,
        missed: Missed,
    ) -> Result<Option<Self>, BackendError> {
        let Some(log) = store.facets().audit else { return Ok(None) };
        log.create().await?;
        let (sender, jobs) = mpsc::channel(QUEUE_MAX);
        drop(tokio::spawn(async move {
            if let Some(log) = store.facets().audit {
                write(log, jobs, &missed).await;
            }
        }));
        Ok(Some(Table(sender)))
    }

    /// A record counts as missed until the store has acknowledged it.
    pub(super) fn enqueue(&self, name: &LeaseName, record: String, missed: &Missed) {
        missed.add();
        if record.len() <= RECORD_BYTES_MAX {
            let _ = self.0.try_send(Job::Append(name.clone(), record));
        }
    }

    pub(super) async fn flush(&self) {
        let (done, flushed) = oneshot::channel();
        // Both fail only if the task is gone, and then there is nothing to wait for.
        let _ = self.0.send(Job::Flush(done)).await;
        let _ = flushed.await;
    }
}

async fn write(log: &dyn AuditLog, mut jobs: mpsc::Receiver<Job>, missed: &Missed) {
    while let Some(job) = jobs.recv().await {
        match job {
            Job::Append(name, record) => loop {
                match log.append(&name, &record).await {
                    Ok(()) => break missed.remove(),
                    Err(e) if e.is_retryable() && !jobs.is_closed() => tokio::time::sleep(RETRY_PAUSE).await,
                    Err(_) => break,
                }
            },
            Job::Flush(done) => _ = done.send(()),
        }
    }
}
