//! What a writer knows about readers: how to recognise them, and how to stop more of them from joining.
//!
//! Each name has one more lease, its gate. No reader joins a group while the gate is held with a mark. The gate provides
//! only fairness: mutual exclusion never depends on it.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::time::Duration;

use futures_util::future::{BoxFuture, MaybeDone, maybe_done};

use super::{Role, Waiting};
use crate::{
    HolderInfo, HolderView, Lease, LeaseClient, LeaseName, OwnerId, QueueEntry, Settings, Token, Wait,
};

/// The kind of internal name that a gate has.
pub(crate) const GATE: &str = "gate";
const BLOCKS_READERS: &str = "leasehold.blocks-readers";

/// Overlapping readers, which hold a name as one grant.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Group {
    pub(crate) owner: OwnerId,
    pub(crate) token: Token,
    pub(crate) ttl: Duration,
}

impl Group {
    /// None for an exclusive holder.
    pub(crate) fn of(holder: Option<&HolderView>) -> Option<Self> {
        let holder = holder?;
        let (owner, ttl) =
            holder.info.meta().find(|(key, _)| *key == HolderInfo::READERS_KEY)?.1.split_once('/')?;
        let (owner, ttl) = (OwnerId::from_hex(owner)?, Duration::from_nanos(ttl.parse().ok()?));
        // Metadata that was copied from another grant describes no group.
        (owner.fingerprint() == holder.fingerprint).then_some(Group { owner, token: holder.token, ttl })
    }

    pub(crate) fn info(owner: OwnerId, ttl: Duration) -> HolderInfo {
        HolderInfo::new(
            "readers",
            [(HolderInfo::READERS_KEY, format!("{}/{}", owner.to_hex(), ttl.as_nanos()))],
        )
        .unwrap_or_default()
    }
}

/// The settings of an internal lease, to which the user's limits and delays do not apply. A killed waiter keeps its gate
/// until that expires, so the TTL is as short as a queue entry's.
pub(crate) fn internal(client: &LeaseClient, settings: &Settings) -> Settings {
    Settings {
        ttl: settings.ttl.min(QueueEntry::TTL_MAX.max(client.profile().ttl_min)),
        outage_limit: settings.outage_limit,
        holder: settings.holder.clone(),
        ..Settings::new()
    }
}

/// The settings of a gate that stops readers from joining.
pub(crate) fn blocking(client: &LeaseClient, settings: &Settings) -> Settings {
    let marked = |label| HolderInfo::new(label, [(BLOCKS_READERS, "1")]);
    internal(client, settings)
        .holder(marked(settings.holder.label()).or_else(|_| marked("")).unwrap_or_default())
}

pub(crate) fn is_blocking(gate: &HolderInfo) -> bool {
    gate.meta().any(|(key, _)| key == BLOCKS_READERS)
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
        let Ok(gate) = LeaseName::new(format!("{}{GATE}/{name}", LeaseName::RESERVED)) else { return };
        let (client, settings) = (client.clone(), blocking(client, settings));
        self.0 = Some(maybe_done(Box::pin(async move {
            let mut waiting = Waiting::new(&client, &settings, Some(Wait::Forever));
            // After an error, the next refusal tries again.
            waiting.lease(&gate, &settings, Role::Internal).await.ok()
        })));
    }

    /// Awaits `future`, and drives the gate's acquire meanwhile.
    pub(super) async fn beside<T>(&mut self, future: impl Future<Output = T> + Send) -> T {
        let mut future = pin!(future);
        poll_fn(|cx| {
            let polled = future.as_mut().poll(cx);
            if let (Some(gate), true) = (&mut self.0, polled.is_pending()) {
                let _ = Pin::new(gate).poll(cx);
            }
            polled
        })
        .await
    }

    pub(super) async fn open(self) {
        if let Some(MaybeDone::Done(Some(gate))) = self.0 {
            // Boxed, so that it does not enlarge the future of every acquire.
            Box::pin(gate.release_unused()).await;
        }
    }
}
