//! All of `top`'s requests: the listings, and beside them a bounded number of reads for waiters and progress.

use std::convert::Infallible;
use std::time::Duration;

use leasehold::backend::Expiry;
use leasehold::{BackendContext, BackendError, BootTime, LeaseClient, LeaseName};
use tokio::sync::watch;

use super::known::Known;
use super::rows::{RowId, Sights, State, Table};

/// The most names whose waiters are read after one listing, besides the selected one. Each takes up to three requests.
const QUEUES_PER_LISTING: usize = 8;
/// Between two reads for the selected row.
const SELECTED_EVERY: Duration = Duration::from_secs(5);
/// A row that the selection only passes is not read.
const SELECTION_SETTLES: Duration = Duration::from_millis(100);

pub(super) struct Lister<'a> {
    client: &'a LeaseClient,
    prefix: &'a str,
    sights: Sights,
}

impl<'a> Lister<'a> {
    pub(super) fn new(client: &'a LeaseClient, prefix: &'a str) -> Self {
        Lister { client, prefix, sights: Sights::default() }
    }

    pub(super) async fn list(&mut self, context: &BackendContext) -> Result<Table, BackendError> {
        let began = context.now();
        let taken = self.client.list_holders(self.prefix).await?;
        // A session's leases always show their whole TTL.
        let shows_renewals = !matches!(self.client.profile().expiry, Expiry::Session | Expiry::Mixed);
        Ok(self.sights.table(taken, shows_renewals, [began, context.now()]))
    }

    pub(super) async fn repeat(
        mut self,
        context: &BackendContext,
        every: Duration,
        known: &watch::Sender<Known>,
    ) -> Infallible {
        loop {
            context.sleep(every).await;
            let listed = self.list(context).await;
            known.send_modify(|known| match listed {
                Ok(table) => known.set_table(table),
                Err(e) => known.outage = Some(e.to_string()),
            });
        }
    }
}

/// Reads what a listing does not show. The selected row goes ahead of each other read.
pub(super) async fn details(
    client: &LeaseClient,
    context: &BackendContext,
    known: &watch::Sender<Known>,
    mut selected: watch::Receiver<Option<RowId>>,
) -> Infallible {
    let (reader, mut changes) = (Reader { client, context, known }, known.subscribe());
    let (mut listed_at, mut names) = (None, Vec::new().into_iter());
    let mut selected_read_for = None;
    loop {
        let now = changes.borrow_and_update().clone();
        if listed_at.replace(now.table.at) != Some(now.table.at) {
            names = now.outdated(QUEUES_PER_LISTING, context.now()).into_iter();
        }
        let id = selected.borrow_and_update().clone();
        let occasion = Some((id.clone(), now.table.at));
        if now.outage.is_none() {
            if let Some(id) = id.filter(|_| selected_read_for != occasion) {
                selected_read_for = occasion;
                reader.selected(&now, &id).await;
                continue;
            }
            if let Some(name) = names.find(|name| now.is_outdated(name, context.now())) {
                reader.waiters(&now, &name).await;
                continue;
            }
        }
        drop(now);
        // Both senders outlive this future.
        tokio::select! {
            _ = changes.changed() => {}
            _ = selected.changed() => context.sleep(SELECTION_SETTLES).await,
        }
    }
}

struct Reader<'a> {
    client: &'a LeaseClient,
    context: &'a BackendContext,
    known: &'a watch::Sender<Known>,
}

impl Reader<'_> {
    async fn selected(&self, now: &Known, id: &RowId) {
        let Some(row) = now.table.rows.iter().find(|row| row.id == *id) else { return };
        let is_old =
            |at: Option<BootTime>| at.is_none_or(|at| self.context.now().since(at) >= SELECTED_EVERY);
        if now.is_outdated(&row.name, self.context.now()) || is_old(now.queues.get(&row.name).map(|it| it.at))
        {
            self.waiters(now, &row.name).await;
        }
        if let Some(holder) = row.holder.as_ref().filter(|_| row.state != State::Detached)
            && is_old(now.progress.get(id).map(|it| it.at))
        {
            let read = self.client.published_progress(holder).await.map_err(|e| e.to_string());
            self.known.send_modify(|known| known.set_progress(id, read, self.context.now()));
        }
    }

    async fn waiters(&self, now: &Known, name: &LeaseName) {
        let Some(contended) = now.table.contended.get(name) else { return };
        let read = self.client.waiters(name).await.map_err(|e| e.to_string());
        self.known.send_modify(|known| known.set_queue(name, contended.mark, read, self.context.now()));
    }
}
