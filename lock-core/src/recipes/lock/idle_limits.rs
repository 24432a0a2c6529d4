//! Removes the limits of the semaphores that a client has stopped using, so that a semaphore per user fills no store.
//!
//! The removal is that of garbage collection. No call waits for it, and it scans nothing.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::{FutureExt, StreamExt, stream};

use super::Error;
use super::limit::{Collected, LimitRecord};
use crate::engine::client::ClientInner;
use crate::kit::events;
use crate::types::sync::MutexExt;
use crate::{BackendContext, ErrorKind, LeaseClient, LeaseName};

/// A limit goes in the second pass after its last use.
const EVERY: Duration = Duration::from_secs(15 * 60);
/// Few, so that renewals find a connection.
const AT_ONCE: usize = 4;
/// Bounds the memory. Further limits are left to garbage collection.
const NAMES_MAX: usize = 100_000;
/// Whether this process has reported that bound.
static HAS_WARNED: AtomicBool = AtomicBool::new(false);

/// Records a use of the semaphore `name`. The first one starts the passes.
pub(super) fn note_use(client: &LeaseClient, name: &LeaseName) {
    let facets = client.backend().facets();
    if facets.movable.is_none() || !facets.admin.is_some_and(|admin| admin.can_delete()) {
        return;
    }
    let mut semaphores = client.0.semaphores.locked();
    let is_first = semaphores.is_none();
    let must_warn = track(semaphores.get_or_insert_with(HashMap::new), name, &HAS_WARNED);
    drop(semaphores);
    if must_warn {
        events::too_many_semaphores(client.profile().name, NAMES_MAX);
    }
    if is_first {
        let context = client.0.watchdog.context();
        context.io().spawn(passes(Arc::downgrade(&client.0), context.clone()));
    }
}

/// Marks `name` as recently used. Returns whether it is the first for which there is no room.
fn track(names: &mut HashMap<LeaseName, bool>, name: &LeaseName, has_warned: &AtomicBool) -> bool {
    if let Some(is_recent) = names.get_mut(name) {
        *is_recent = true;
    } else if names.len() < NAMES_MAX {
        names.insert(name.clone(), true);
    } else {
        return !has_warned.swap(true, Ordering::Relaxed);
    }
    false
}

/// Ends with the client, or when it has no semaphore left.
async fn passes(client: Weak<ClientInner>, context: BackendContext) {
    loop {
        context.sleep(EVERY).await;
        let Some(idle) = open(&client).and_then(|client| idle_names(&client)) else { return };
        let remove = |name| remove(Weak::clone(&client), name).boxed();
        stream::iter(idle).for_each_concurrent(AT_ONCE, remove).await;
    }
}

fn open(client: &Weak<ClientInner>) -> Option<LeaseClient> {
    client.upgrade().map(LeaseClient).filter(|client| !client.is_closed())
}

/// Starts a pass, and returns the semaphores that were not used since the last one. None if no semaphore is left.
fn idle_names(client: &LeaseClient) -> Option<Vec<LeaseName>> {
    let mut semaphores = client.0.semaphores.locked();
    semaphores.take_if(|names| names.is_empty());
    let names = semaphores.as_mut()?.iter_mut();
    Some(names.filter_map(|(name, is_recent)| (!std::mem::take(is_recent)).then(|| name.clone())).collect())
}

async fn remove(client: Weak<ClientInner>, name: LeaseName) {
    let Some(client) = open(&client) else { return };
    let is_idle = |names: &HashMap<LeaseName, bool>| names.get(&name) == Some(&false);
    if !client.0.semaphores.locked().as_ref().is_some_and(is_idle) {
        return;
    }
    let collected = async { LimitRecord::new(&client, &name)?.collect().await }.await;
    let mut semaphores = client.0.semaphores.locked();
    let Some(names) = semaphores.as_mut() else { return };
    match collected {
        Ok(Collected::InUse) => {}
        // The others would fare no better. A name that is used again starts over.
        Ok(Collected::StoreCannot) => names.retain(|_, is_recent| *is_recent),
        Err(Error::Backend(error)) if error.kind() == ErrorKind::PermissionDenied => {
            names.retain(|_, is_recent| *is_recent);
        }
        Err(Error::Backend(error)) if error.is_retryable() => {}
        Ok(Collected::Removed) | Err(_) => {
            if is_idle(names) {
                names.remove(&name);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_first_name_without_room_is_reported() {
        let (mut names, has_warned) = (HashMap::new(), AtomicBool::new(false));
        let mut warns = |index: usize| {
            let name: LeaseName = format!("user-{index}").parse().expect("a name");
            track(&mut names, &name, &has_warned)
        };
        assert!(!(0..NAMES_MAX).chain([0]).any(&mut warns));
        assert!(warns(NAMES_MAX));
        assert!(!warns(NAMES_MAX + 1));
        assert_eq!(names.len(), NAMES_MAX);
    }
}
