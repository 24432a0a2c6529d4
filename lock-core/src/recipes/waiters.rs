//! Who waits for a name, in the queue of its lock and in that of its semaphore.

use futures_util::future::try_join3;

use crate::{BackendError, Effect, HoldMode, LeaseClient, LeaseName, Mode, Semaphore, WaiterView};

impl LeaseClient {
    /// The clients that wait for `name`, in the order in which they will be served: at most [`WaiterView::LISTED_MAX`] for the
    /// lock, and then as many for its permits. `None` if the store cannot know them.
    ///
    /// Of several tasks of one client, only those in the store's queue are shown. A waiter that polls is in no queue.
    ///
    /// # Errors
    /// The backend's error, or a timeout.
    ///
    /// # Cancel safety
    /// Dropping the future has no side effects.
    pub async fn waiters(&self, name: &LeaseName) -> Result<Option<Vec<WaiterView>>, BackendError> {
        self.refuse_inherited("inspect")?;
        let facets = self.backend().facets();
        // In a migration, waiters queue in the store that clients rely on.
        let Some(queues) = facets.waiters.or_else(|| facets.serving?.facets().waiters) else {
            return Ok(None);
        };
        let name = name.given();
        let for_lock = self.bounded("inspect", Effect::None, queues.waiters(&name));
        let Some(queue) = Semaphore::named(&name).map(|semaphore| semaphore.queue()) else {
            return for_lock.await;
        };
        let for_permits = self.bounded("inspect", Effect::None, queues.waiters(&queue));
        let (for_lock, for_permits, gate) = try_join3(for_lock, for_permits, self.inspect(&queue)).await?;
        // The first waiter for emulated permits holds the queue's lease, and so does a lock that waits for permits to end.
        let context = self.0.watchdog.context();
        let first = gate.holder().map(|it| WaiterView {
            mode: Semaphore::wanted_by(&it.info),
            ..WaiterView::from_info(Mode::Exclusive, &it.info, it.acquired_unix_ms, &context)
        });
        let others = for_permits.into_iter().flatten().map(|it| WaiterView { mode: HoldMode::Permit, ..it });
        let for_permits = first.into_iter().chain(others).take(WaiterView::LISTED_MAX);
        Ok(for_lock.map(|for_lock| for_lock.into_iter().chain(for_permits).collect()))
    }
}
