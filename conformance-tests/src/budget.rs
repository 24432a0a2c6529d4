//! The connection budget: a case starts only when the connections that it may open fit beside those of the running ones.
//!
//! A default ZooKeeper takes 60 connections from one address, and a default PostgreSQL 100 in all. A run stays within 56,
//! or within 80 where every lease has a connection of its own. `cli/tests/long/stock_servers.rs` measures that.

use std::cmp::Reverse;
use std::sync::{Condvar, Mutex, PoisonError};

use crate::cases::store_rules;
use crate::presence::Presence;
use crate::{Case, endurance};

/// Connections where leases share them, and where every lease has its own.
type Connections = [usize; 2];

/// For all running cases. The rest of the budget is for the run's own client, and for connections that are closing.
const ROOM: Connections = [48, 72];
/// Of a case with two clients and a few leases.
const USUAL: Connections = [6, 8];
/// The cases that need more, by their measured peaks on the shipped backends.
const HEAVY: &[(&str, Connections)] = &[
    ("name/distinct_names_are_independent", [6, 64]),
    ("name/names_round_trip_through_a_list", [6, 56]),
    // On a slow server its concurrent sequences fill the pools of three clients, beside their leases.
    ("model/random_calls_agree_with_the_model", [24, 72]),
    ("mutex/racing_tasks_are_inside_one_by_one", [20, 40]),
    ("fault/calls_left_alone_delay_no_renewal", [6, 32]),
    ("cancel/shutdown_waits_for_clean_ups", [10, 26]),
    ("bounds/watchdog_keeps_to_the_batch_size", [6, 24]),
    ("history/contention_under_faults_breaks_no_property", [16, 24]),
    ("name/list_keeps_to_prefix_and_page", [6, 14]),
    ("link/terminated_connection_is_made_anew", [12, 12]),
    ("wait/waiters_of_two_processes_are_all_granted", [10, 12]),
    ("renew/full_batch_is_answered", [10, 8]),
    // Not measured: a connection for each waiter, beside those of the clients.
    ("model/readers_agree_with_the_model", [16, 16]),
    ("model/permits_agree_with_the_model", [16, 16]),
    ("shared/waiters_are_served_in_arrival_order", [14, 14]),
    ("shared/leaving_writer_wakes_the_readers_behind_it", [12, 12]),
    ("semaphore/mixed_contention_keeps_the_limit", [16, 16]),
    // Three stalled clients and their rival.
    ("atomic/stalled_acquire_displaces_no_rival", [12, 16]),
    ("atomic/stalled_acquire_gets_no_older_token", [12, 16]),
    ("atomic/stalled_renewal_spares_the_next_holder", [12, 16]),
    ("atomic/stalled_release_spares_the_next_holder", [12, 16]),
    ("atomic/stalled_forced_release_spares_the_next_holder", [12, 16]),
    ("atomic/stalled_inspection_spares_the_next_holder", [12, 16]),
    ("atomic/stalled_write_changes_no_newer_value", [12, 16]),
    ("atomic/stalled_advance_or_purge_undoes_no_newer_write", [12, 16]),
    ("link/lost_request_is_not_called_done", [12, 16]),
    ("link/lost_response_hides_no_effect", [12, 16]),
    ("movable/clients_move_out_of_the_store", [12, 16]),
    ("movable/clients_move_into_the_store", [12, 16]),
];

/// These cases need their waiters in the queue. Where every lease has a connection, a waiter stays outside it once 40 of a
/// default PostgreSQL's are open, so the cases reserve far more than they use.
const QUEUEING: &[&str] = &[
    "wait/waiters_are_served_past_a_cancelled_one",
    "wait/waiters_are_listed_in_order",
    "wait/a_dead_waiter_is_passed_over",
];
const OF_QUEUEING: Connections = [USUAL[0], 56];

/// The heavy cases are also the longest, so the last one must start well before the end of the run.
const LIGHT_PER_HEAVY: usize = 7;
/// It relies on tokens that follow the clock, so it starts before other cases raise the store's floor.
const LOST_RECORD: &str = "fault/lost_record_is_told_and_tokens_rise";

fn is_heavy(case: &Case) -> bool {
    HEAVY.iter().any(|(name, _)| *name == case.name)
}

/// While one case waits for room no other is admitted, so that light ones do not starve a heavy one.
#[derive(Debug)]
pub(crate) struct Budget {
    /// The index into [`Connections`]; none for a store in virtual time, which has no server.
    column: Option<usize>,
    /// Held by the case that is next.
    next: Mutex<()>,
    used: Mutex<usize>,
    freed: Condvar,
}

/// The connections of a running case.
pub(crate) struct Admitted<'a>(&'a Budget, usize);

impl Budget {
    pub(crate) fn of(presence: &Presence) -> Self {
        let harness = &presence.harness;
        let per_lease = harness.over_tcp().is_ok_and(|tcp| !tcp.leases_outlive_connections())
            || presence.backend.as_ref().is_ok_and(|backend| backend.profile().name == "postgres-advisory");
        Budget::new((!harness.on_context_clock()).then_some(usize::from(per_lease)))
    }

    fn new(column: Option<usize>) -> Self {
        Budget { column, next: Mutex::new(()), used: Mutex::new(0), freed: Condvar::new() }
    }

    fn needs(&self, case: &Case) -> usize {
        let heavy = HEAVY.iter().find(|(name, _)| *name == case.name);
        let usual = if QUEUEING.contains(&case.name) { OF_QUEUEING } else { USUAL };
        let usual = if endurance::runs_alone(case) { ROOM } else { usual };
        self.column.map_or(0, |column| heavy.map_or(usual, |(_, needs)| *needs)[column])
    }

    /// Heavy cases first: later they would wait for the slowest of the running ones, and hold up all behind them.
    /// Those that run alone come last, so that they split no others.
    pub(crate) fn ordered(&self, cases: impl IntoIterator<Item = &'static Case>) -> Vec<&'static Case> {
        let mut cases: Vec<_> = cases.into_iter().collect();
        cases.sort_by_key(|case| (endurance::runs_alone(case), Reverse(self.needs(case))));
        cases.sort_by_key(|case| (case.name != store_rules::NAME, case.name != LOST_RECORD));
        cases
    }

    /// The order for a run that admits every case at once. Started together, the heavy cases would saturate a small machine
    /// and starve each other, so light ones stand between them.
    pub(crate) fn interleaved(&self, cases: impl IntoIterator<Item = &'static Case>) -> Vec<&'static Case> {
        let (heavy, light): (Vec<&Case>, _) =
            self.ordered(cases).into_iter().partition(|case| is_heavy(case));
        let (mut light, mut cases) = (light.into_iter(), Vec::new());
        for case in heavy {
            cases.extend(light.by_ref().take(LIGHT_PER_HEAVY).chain([case]));
        }
        cases.extend(light);
        cases
    }

    /// Waits until the case fits.
    pub(crate) fn admit(&self, case: &Case) -> Admitted<'_> {
        let (needs, room) = (self.needs(case), ROOM[self.column.unwrap_or(0)]);
        let _next = self.next.lock().unwrap_or_else(PoisonError::into_inner);
        let used = self.used.lock().unwrap_or_else(PoisonError::into_inner);
        *self.freed.wait_while(used, |used| *used + needs > room).unwrap_or_else(PoisonError::into_inner) +=
            needs;
        Admitted(self, needs)
    }
}

impl Drop for Admitted<'_> {
    fn drop(&mut self) {
        *self.0.used.lock().unwrap_or_else(PoisonError::into_inner) -= self.1;
        self.0.freed.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::time::Duration;

    use super::*;
    use crate::CASES;

    #[test]
    fn the_rules_of_the_store_are_checked_first() {
        assert_eq!(Budget::new(Some(0)).ordered(CASES)[0].name, store_rules::NAME);
    }

    #[test]
    fn a_record_is_lost_before_any_floor_is_raised() {
        let budget = Budget::new(Some(0));
        assert_eq!([budget.ordered(CASES)[1].name, budget.interleaved(CASES)[1].name], [LOST_RECORD; 2]);
    }

    #[test]
    fn without_admission_the_heavy_cases_start_apart() {
        let cases = Budget::new(Some(0)).interleaved(CASES);
        assert_eq!((cases.len(), cases[0].name), (CASES.len(), store_rules::NAME));
        assert!(cases.windows(12).all(|next| next.iter().filter(|case| is_heavy(case)).count() <= 2));
    }

    #[test]
    fn every_listed_case_exists() {
        for name in HEAVY.iter().map(|(name, _)| name).chain(QUEUEING) {
            assert!(CASES.iter().any(|case| case.name == *name), "{name}");
        }
    }

    #[test]
    fn light_endurance_cases_come_first_and_each_other_takes_all_room() {
        let budget = Budget::new(Some(0));
        let needs: Vec<_> = budget.ordered(endurance::CASES).iter().map(|case| budget.needs(case)).collect();
        let (light, alone) = needs.split_at(endurance::TOGETHER);
        assert!(light.iter().sum::<usize>() <= ROOM[0] && alone.iter().all(|it| *it == ROOM[0]), "{needs:?}");
    }

    #[test]
    fn every_case_is_admitted_and_the_running_ones_fit() {
        for (column, room) in ROOM.into_iter().enumerate() {
            let (budget, running) = (Budget::new(Some(column)), AtomicUsize::new(0));
            std::thread::scope(|scope| {
                for case in CASES {
                    scope.spawn(|| {
                        let (_admitted, needs) = (budget.admit(case), budget.needs(case));
                        assert!(running.fetch_add(needs, Ordering::SeqCst) + needs <= room);
                        std::thread::sleep(Duration::from_millis(2));
                        running.fetch_sub(needs, Ordering::SeqCst);
                    });
                }
            });
        }
    }
}
