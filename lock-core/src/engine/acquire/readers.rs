//! How a waiting writer stops more readers from joining.
//!
//! Each name has one more lease, its gate. No reader joins a group while the gate is held with a mark. The gate provides
//! only fairness: mutual exclusion never depends on it.

use std::task::Context;

use super::{Role, Waiting};
use crate::kit::beside::Beside;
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
pub(super) struct Gate(Beside<Option<Lease>>);

impl Gate {
    /// Starts to acquire the gate of `name`, unless that is under way or the gate is held.
    pub(super) fn close(&self, client: &LeaseClient, name: &LeaseName, settings: &Settings) {
        // Readers refuse a name that is too long to have a gate.
        let Some(names) = Names::new(name) else { return };
        let is_held = |gate: &Option<Lease>| gate.as_ref().is_some_and(|gate| gate.check().is_ok());
        self.0.start(is_held, || {
            let (client, gate, settings) = (client.clone(), names.gate(), blocking(client, settings));
            Box::pin(async move {
                let mut waiting = Waiting::new(&client, &settings, Some(Wait::Forever));
                // After an error, the next refusal tries again.
                waiting.lease(&gate, &settings, Role::Internal).await.ok()
            })
        });
    }

    pub(super) fn drive(&self, cx: &mut Context<'_>) {
        let _ = self.0.drive(cx);
    }

    pub(super) async fn open(&self) {
        if let Some(gate) = self.0.stop().flatten() {
            // Boxed, so that it does not enlarge the future of every acquire.
            Box::pin(gate.release_unused()).await;
        }
    }
}
