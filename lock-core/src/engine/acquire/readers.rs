//! How a waiting writer stops more readers from joining.
//!
//! Each name has one more lease, its gate. No reader joins a group while the gate is held with a mark. The gate provides
//! only fairness: mutual exclusion never depends on it.

use std::future::poll_fn;
use std::pin::Pin;

use futures_util::future::{BoxFuture, MaybeDone, maybe_done};

use super::{Role, Waiting};
use crate::kit::names::Names;
use crate::kit::readers::marked_as_blocking;
use crate::{Lease, LeaseClient, LeaseName, QueueEntry, Settings, Wait};

/// The settings of an internal lease, to which the user's limits and delays do not apply. A killed waiter keeps its gate
/// until that expires, so the TTL is as short as a queue entry's.
pub(crate) fn internal(client: &LeaseClient, settings: &Settings) -> Settings {
    Settings {
        ttl: settings.ttl.min(QueueEntry::TTL_MAX.max(client.profile().ttl_min)),
        outage_limit: settings.outage_limit,
        outlasts_denials: settings.outlasts_denials,
        holder: settings.holder.clone(),
        ..Settings::new()
    }
}

/// The settings of a gate that stops readers from joining.
pub(crate) fn blocking(client: &LeaseClient, settings: &Settings) -> Settings {
    internal(client, settings).holder(marked_as_blocking(settings.holder.label(), false))
}

/// A writer's acquire of the gate, which runs beside its wait for the name.
#[derive(Default)]
pub(super) struct Gate(Option<MaybeDone<BoxFuture<'static, Option<Lease>>>>);

impl Gate {
    /// Starts to acquire the gate of `name`, unless that is under way or the gate is held.
    pub(super) fn close(&mut self, client: &LeaseClient, name: &LeaseName, settings: &Settings) {
        match &self.0 {
            Some(MaybeDone::Future(_)) => return,
            Some(MaybeDone::Done(Some(gate))) if gate.check().is_ok() => return,
            _ => {}
        }
        // Readers refuse a name that is too long to have a gate.
        let Some(gate) = Names::new(name).map(|names| names.gate()) else { return };
        let (client, settings) = (client.clone(), blocking(client, settings));
        self.0 = Some(maybe_done(Box::pin(async move {
            let mut waiting = Waiting::new(&client, &settings, Some(Wait::Forever));
            // After an error, the next refusal tries again.
            waiting.lease(&gate, &settings, Role::Internal).await.ok()
        })));
    }

    /// Awaits `future`, and drives the gate's acquire meanwhile. An `async fn` would hold two copies of `future`.
    pub(super) fn beside<F: Future + Send>(
        &mut self,
        mut future: Pin<&mut F>,
    ) -> impl Future<Output = F::Output> {
        poll_fn(move |cx| {
            let polled = future.as_mut().poll(cx);
            if let (Some(gate), true) = (&mut self.0, polled.is_pending()) {
                let _ = Pin::new(gate).poll(cx);
            }
            polled
        })
    }

    pub(super) async fn open(self) {
        if let Some(MaybeDone::Done(Some(gate))) = self.0 {
            // Boxed, so that it does not enlarge the future of every acquire.
            Box::pin(gate.release_unused()).await;
        }
    }
}
