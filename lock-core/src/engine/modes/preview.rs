//! What the next holder of a semaphore's gate reads while it takes the gate.
//!
//! Waiters pass the gate one at a time, so each round trip under it lowers the rate of the whole semaphore. These reads only
//! choose a permit: the limit is read again after the grant.

use futures_util::future::try_join;

use crate::kit::watch::inspect_many;
use crate::{BootTime, Effect, FencedValue, Inspection, LeaseClient, Semaphore};

pub(super) struct Preview {
    pub(super) asked_at: BootTime,
    pub(super) limit: Option<FencedValue>,
    pub(super) taken: Vec<bool>,
}

impl Preview {
    /// None after a failure, which the attempt's own reads will report.
    pub(super) async fn read(client: &LeaseClient, semaphore: &Semaphore, span: u32) -> Option<Self> {
        let (asked_at, permits) = (client.now(), semaphore.permits(span));
        let store = &**client.backend();
        let taken = async {
            let observe = store.facets().observe;
            match observe {
                Some(observe) => observe.are_taken(&permits).await,
                None => Ok(inspect_many(store, &permits).await?.iter().map(Inspection::is_taken).collect()),
            }
        };
        let reads = try_join(semaphore.stored_limit(store), taken);
        // why: these are reads.
        let (limit, taken) = client.bounded("inspect", Effect::None, reads).await.ok()?;
        Some(Preview { asked_at, limit, taken })
    }
}
