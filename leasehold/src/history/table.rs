//! A history in the store's own table. Events must not wait for a store, so a task writes them from a bounded queue.

use std::sync::{Arc, Mutex, PoisonError, Weak};

use leasehold_core::backend::WriteTicket;
use leasehold_core::{BackendError, LeaseClient, LeaseName};
use tokio::sync::{mpsc, oneshot};

use super::Missed;

/// Records that may wait for a store that is unavailable. Later ones are missed.
const QUEUE_MAX: usize = 1024;
/// Bounds the table in bytes as well as in rows; a record of the longest name takes a quarter of it.
const RECORD_BYTES_MAX: usize = 4096;

enum Job {
    Append(LeaseName, String, Arc<WriteTicket>),
    /// Answered when all jobs before it are done.
    Flush(oneshot::Sender<()>),
}

/// The sending end of the queue. The task ends after the last clone is dropped.
#[derive(Clone, Debug)]
pub(super) struct Table {
    jobs: mpsc::Sender<Job>,
    client: LeaseClient,
    /// The queued records are one pending write of the client, because they share the fate of the first.
    ticket: Arc<Mutex<Weak<WriteTicket>>>,
}

impl Table {
    /// None if the store has no such table.
    pub(super) async fn open(client: &LeaseClient, missed: Missed) -> Result<Option<Self>, BackendError> {
        let Some(log) = client.backend().facets().audit else { return Ok(None) };
        log.create().await?;
        let (jobs, queue) = mpsc::channel(QUEUE_MAX);
        drop(tokio::spawn(write(client.clone(), queue, missed)));
        Ok(Some(Table { jobs, client: client.clone(), ticket: Arc::default() }))
    }

    /// A record counts as missed until the store has acknowledged it.
    pub(super) fn enqueue(&self, name: &LeaseName, record: String, missed: &Missed) {
        missed.add();
        if record.len() <= RECORD_BYTES_MAX
            && let Some(ticket) = self.ticket(name)
        {
            let _ = self.jobs.try_send(Job::Append(name.clone(), record, ticket));
        }
    }

    fn ticket(&self, name: &LeaseName) -> Option<Arc<WriteTicket>> {
        // First, because a forked child gets none and must not take the lock.
        let new = Arc::new(self.client.history_ticket(name)?);
        let mut shared = self.ticket.lock().unwrap_or_else(PoisonError::into_inner);
        shared.upgrade().or_else(|| {
            *shared = Arc::downgrade(&new);
            Some(Arc::clone(&new))
        })
    }

    pub(super) async fn flush(&self) {
        let (done, flushed) = oneshot::channel();
        // Both fail only if the task is gone, and then there is nothing to wait for.
        let _ = self.jobs.send(Job::Flush(done)).await;
        let _ = flushed.await;
    }
}

async fn write(client: LeaseClient, mut jobs: mpsc::Receiver<Job>, missed: Missed) {
    let Some(log) = client.backend().facets().audit else { return };
    while let Some(job) = jobs.recv().await {
        match job {
            Job::Append(name, record, ticket) => {
                let append = || async {
                    match log.append(&name, &record).await {
                        // Nobody is left to wait for a retry.
                        Err(_) if jobs.is_closed() => Ok(false),
                        appended => appended.map(|()| true),
                    }
                };
                if matches!(client.write_history(&ticket, append).await, Ok(true)) {
                    missed.remove();
                }
            }
            Job::Flush(done) => _ = done.send(()),
        }
    }
}
