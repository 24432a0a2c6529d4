//! The table of the endurance group.

use super::cells::{SELECTED, SELECTION};
use crate::case::cases;
use crate::cases::endurance::{
    capacity, crowd, detached, distance, growth, outage, overload, restart, traffic,
};
use crate::{Case, Need};

/// So many cases at the top of the table mostly sleep, and run together. Each of the others has the server to itself.
/// Those that sleep are spread among those that need a [turn](super::turn), so that other runs get theirs meanwhile.
pub(crate) const TOGETHER: usize = 4;

/// The cases of the endurance group, with cells of the [matrix](super::MATRIX) that cover every pair of its values. None of
/// them is in [`crate::CASES`].
pub const CASES: &[Case] = &{
    let mut cases = [ROWS[0]; ROWS.len() + SELECTED];
    let (rows, cells) = cases.split_at_mut(ROWS.len());
    rows.copy_from_slice(ROWS);
    cells.copy_from_slice(&SELECTION);
    cases
};

#[rustfmt::skip]
const ROWS: &[Case] = cases! {
    "endurance/slow_store_keeps_its_holder" needs [] proven_by []
        => distance::slow_store_keeps_its_holder;
    "endurance/many_readers_are_kept" needs [Need::READERS] proven_by []
        => capacity::many_readers_are_kept;
    "endurance/many_permits_are_kept" needs [Need::Fenced] proven_by []
        => capacity::many_permits_are_kept;
    "endurance/tokens_rise_after_a_clean_up" needs [Need::Admin] proven_by []
        => growth::tokens_rise_after_a_clean_up;

    "endurance/many_leases_are_kept" needs [] proven_by []
        => capacity::many_leases_are_kept;
    "endurance/overload_costs_only_the_excess" needs [] proven_by []
        => capacity::overload_costs_only_the_excess;
    "endurance/excess_acquires_end_in_time" needs [] proven_by []
        => overload::excess_acquires_end_in_time;
    "endurance/reading_clients_leave_room" needs [Need::READERS] proven_by []
        => crowd::reading_clients_leave_room;
    "endurance/distant_readers_outlast_traffic" needs [Need::READERS] proven_by []
        => traffic::distant_readers_outlast_traffic;
    "endurance/distant_permits_outlast_traffic" needs [Need::Fenced] proven_by []
        => traffic::distant_permits_outlast_traffic;
    "endurance/renewals_outlast_a_slowdown" needs [Need::READERS] proven_by []
        => distance::renewals_outlast_a_slowdown;
    "endurance/single_use_names_leave_nothing" needs [Need::Admin, Need::SIZE] proven_by []
        => growth::single_use_names_leave_nothing;
    "endurance/denials_end_nobody" needs [Need::DENIAL] proven_by []
        => outage::denials_end_nobody;
    "endurance/throttling_ends_nobody" needs [Need::THROTTLING] proven_by []
        => outage::throttling_ends_nobody;
    "endurance/blocked_writes_end_nobody" needs [Need::BLOCKED_WRITES] proven_by []
        => outage::blocked_writes_end_nobody;
    "endurance/restart_ends_nobody" needs [Need::RESTART] proven_by []
        => outage::restart_ends_nobody;
    "endurance/restart_loses_no_recent_grant" needs [Need::DURABLE, Need::RESTART] proven_by []
        => restart::restart_loses_no_recent_grant;
    "endurance/detached_lease_ends_as_shown_after_a_restart" needs [Need::Admin, Need::RESTART] proven_by []
        => detached::lease_ends_as_shown_after_a_restart;
    "endurance/full_store_releases_a_detached_lease" needs [Need::Admin, Need::FULL] proven_by []
        => detached::full_store_releases_a_lease;
    "endurance/waiting_clients_leave_room" needs [] proven_by []
        => crowd::waiting_clients_leave_room;
    "endurance/jitter_causes_no_safety_failure" needs [Need::JITTER] proven_by []
        => distance::jitter_causes_no_safety_failure;
};
