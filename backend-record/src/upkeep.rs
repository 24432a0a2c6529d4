//! Deletes the records of free names in the background, so that a long-lived client with single-use names fills no store.
//!
//! A pass follows [`GRANTS_MIN`] grants, at most once in [`EVERY`]. It continues the walk over all names, for a length that is
//! proportional to those grants. No call waits for it, and a pass that fails is made up for by the next one.

use std::sync::Arc;
use std::time::Duration;

use leasehold_core::{BackendError, BootTime, LeaseName, Token};
use parking_lot::Mutex;

use crate::admin::Sweep;
use crate::call::Client;
use crate::format::Lease;
use crate::options::Options;
use crate::scan::Scan;

const EVERY: Duration = Duration::from_secs(300);
const GRANTS_MIN: usize = 256;
/// More than one, so that the walk overtakes the new names.
const NAMES_PER_GRANT: usize = 4;

#[derive(Debug, Default)]
pub(crate) struct Upkeep {
    /// The time and token of the first grant since the last pass.
    first: Option<(BootTime, Token)>,
    grants: usize,
    is_running: bool,
    /// The last name that the walk has seen.
    last: Option<LeaseName>,
}

/// Counts a grant, and starts a pass if one is due.
pub(crate) fn after_grant(client: &Arc<Client>, state: &Arc<Mutex<Upkeep>>, token: Token) {
    let Options { can_list, can_delete, collects_in_background, .. } = client.options;
    if !(can_list && can_delete && collects_in_background) {
        return;
    }
    let now = client.context.now();
    let mut upkeep = state.lock();
    let (since, old) = *upkeep.first.get_or_insert((now, token));
    upkeep.grants += 1;
    if upkeep.is_running || upkeep.grants < GRANTS_MIN || now.since(since) < EVERY {
        return;
    }
    let (names, mut last) = (upkeep.grants.saturating_mul(NAMES_PER_GRANT), upkeep.last.take());
    *upkeep = Upkeep { is_running: true, ..Upkeep::default() };
    drop(upkeep);
    let (own, state) = (Arc::clone(client), Arc::clone(state));
    client.context.io().spawn(async move {
        let _ = pass(&own, &mut last, names, old).await;
        let mut upkeep = state.lock();
        (upkeep.is_running, upkeep.last) = (false, last);
    });
}

/// Looks at about `names` names after `last`. Tokens follow the time, so those up to `old` were not granted recently.
async fn pass(
    client: &Client,
    last: &mut Option<LeaseName>,
    mut names: usize,
    old: Token,
) -> Result<(), BackendError> {
    let mut scan = Scan::of::<Lease>("", last.as_ref());
    while names > 0 {
        let mut call = client.call("collect", None).polling();
        let page = call.next_names(&mut scan).await?;
        *last = page.last().cloned();
        if page.is_empty() {
            break;
        }
        call.collect_leases(&page, Sweep::UpTo(old)).await?;
        names = names.saturating_sub(page.len());
    }
    Ok(())
}
