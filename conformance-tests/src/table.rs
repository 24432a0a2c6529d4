//! The table of cases. Every backend runs all of them: a case is skipped only if one of its needs is not met.

use crate::Need::{
    Admin, ContextClock, Fault as Hook, Fenced, KeepFor, Link, OwnStore, TtlChange, ValueTokens,
};
use crate::case::cases;
use crate::cases::{
    admin, atomic, atomic_fence, atomic_floor, bounds, broken, cancel, clock, collection, config, convert,
    detached, expiry, facet, failover, fault, fence, history, in_flight, large, link, lock, migrate,
    mixed_permits, model, movable, mutex, name, observe, order, passing, permits, prefix, reader_list,
    readers, recovery, release, renew, revoke, rivals, semaphore, shared, skew, store_rules, trouble, wait,
    waiters,
};
use crate::{Case, Fault, Need};

/// All cases, with their requirements and the mutants that they detect.
#[rustfmt::skip]
pub const CASES: &[Case] = cases! {
    "mutex/second_holder_is_refused" needs [] proven_by [GrantsTwice]
        => mutex::second_holder_is_refused;
    "mutex/client_is_refused_beside_a_lease" needs [] proven_by [GrantsTwice]
        => mutex::client_is_refused_beside_a_lease;
    "mutex/refusal_tells_who_and_how_long" needs [] proven_by [RefusalTellsNothing, InspectLeaksOwner, InspectOverstatesRemaining]
        => mutex::refusal_tells_who_and_how_long;
    "mutex/racing_tasks_are_inside_one_by_one" needs [] proven_by [GrantsOnRace, GrantsTwice, ReleasedTokenForgotten, StuckToken]
        => mutex::racing_tasks_are_inside_one_by_one;
    "mutex/rival_with_a_shorter_ttl_does_not_steal" needs [] proven_by [ShorterTtlSteals]
        => mutex::rival_with_a_shorter_ttl_does_not_steal;
    "mutex/same_owner_gets_the_same_token" needs [] proven_by [ReacquireNewToken]
        => mutex::same_owner_gets_the_same_token;
    "mutex/refused_try_leaves_nothing" needs [] proven_by [RefusedTryLeavesTrace]
        => mutex::refused_try_leaves_nothing;

    "fence/token_strictly_increases" needs [] proven_by [StuckToken, ReleasedTokenForgotten]
        => fence::token_strictly_increases;
    "fence/token_survives_a_reconnect" needs [] proven_by [StuckToken, ReleasedTokenForgotten]
        => fence::token_survives_a_reconnect;
    "fence/token_is_not_below_the_wall_clock" needs [ValueTokens] proven_by [TokenWithoutClock]
        => fence::token_is_not_below_the_wall_clock;
    "fence/grant_exceeds_its_floor" needs [ValueTokens] proven_by [TokenFloorIgnored]
        => fence::grant_exceeds_its_floor;
    "fence/repeated_acquire_honours_a_floor" needs [ValueTokens] proven_by [RepeatedFloorIgnored]
        => fence::repeated_acquire_honours_a_floor;
    "fence/renewal_honours_a_floor" needs [ValueTokens] proven_by [RenewFloorIgnored]
        => fence::renewal_honours_a_floor;
    "fence/renewal_keeps_the_token" needs [] proven_by [RenewChangesToken]
        => fence::renewal_keeps_the_token;
    "fence/regressed_token_is_not_accepted" needs [] proven_by [RegressionUnnoticed]
        => fence::regressed_token_is_not_accepted;
    "fence/resource_refuses_a_lower_token" needs [Fenced] proven_by [FenceAcceptsLower, FenceRefusesEqual]
        => fence::resource_refuses_a_lower_token;
    "fence/stale_writer_changes_nothing" needs [Fenced] proven_by [FenceAcceptsLower, MarkApartFromWrite]
        => fence::stale_writer_changes_nothing;
    "fence/write_from_before_a_standstill_is_refused" needs [Fenced] proven_by [FenceAcceptsLower]
        => fence::write_from_before_a_standstill_is_refused;
    "fence/purge_keeps_the_mark" needs [Fenced] proven_by [PurgeForgetsMark]
        => fence::purge_keeps_the_mark;
    "fence/large_tokens_are_compared_exactly" needs [Fenced, OwnStore] proven_by [FenceRoundsTokens]
        => large::large_tokens_are_compared_exactly;
    "fence/next_holder_continues_a_job" needs [Fenced] proven_by [StepWithoutToken, StepForgotten, FenceAcceptsLower]
        => fence::next_holder_continues_a_job;

    "expiry/grant_runs_out_on_time" needs [] proven_by [ExpiryNeverFires, ExpiryTooEarly, ExpiryInWholeSeconds]
        => expiry::grant_runs_out_on_time;
    "expiry/longest_ttl_is_kept_in_full" needs [] proven_by [TtlWrapsAt32Bits]
        => large::longest_ttl_is_kept_in_full;
    "expiry/expired_grant_is_not_shown" needs [] proven_by [ExpiryNeverFires]
        => expiry::expired_grant_is_not_shown;
    "expiry/own_expired_grant_is_a_new_one" needs [] proven_by [OwnExpiredKeepsToken]
        => expiry::own_expired_grant_is_a_new_one;
    "expiry/grant_promises_no_more_than_the_store" needs [] proven_by [GrantAnchorLate, ExpiryInWholeSeconds]
        => expiry::grant_promises_no_more_than_the_store;
    "expiry/second_grant_promises_no_more_than_the_store" needs [] proven_by [GrantAnchorLate]
        => expiry::second_grant_promises_no_more_than_the_store;
    "expiry/neighbour_keeps_no_grant_alive" needs [] proven_by [ExpiryNeverFires]
        => expiry::neighbour_keeps_no_grant_alive;
    "expiry/asking_again_starts_the_countdown_anew" needs [] proven_by [ReacquireKeepsExpiry]
        => expiry::asking_again_starts_the_countdown_anew;
    "expiry/renewal_starts_the_countdown_anew" needs [] proven_by [RenewExtendsNothing]
        => expiry::renewal_starts_the_countdown_anew;
    "expiry/deadline_is_counted_from_the_request" needs [] proven_by [DeadlineFromReply]
        => expiry::deadline_is_counted_from_the_request;
    "expiry/grant_that_comes_too_late_is_given_back" needs [] proven_by [DeadlineFromReply]
        => expiry::grant_that_comes_too_late_is_given_back;
    "expiry/fixed_lease_ends_after_one_ttl" needs [] proven_by [FixedIsRenewed]
        => expiry::fixed_lease_ends_after_one_ttl;
    "expiry/max_hold_ends_the_lease" needs [] proven_by [MaxHoldIgnored]
        => expiry::max_hold_ends_the_lease;
    "expiry/business_deadline_ends_the_lease" needs [] proven_by [BusinessDeadlineIgnored]
        => expiry::business_deadline_ends_the_lease;
    "expiry/lease_without_progress_ends" needs [] proven_by [ProgressIgnored, OverrunUntold]
        => expiry::lease_without_progress_ends;
    "expiry/limit_is_announced_and_its_end_is_told" needs [] proven_by [LimitUnannounced, OverrunUntold]
        => expiry::limit_is_announced_and_its_end_is_told;
    "expiry/permit_lasts_as_long_as_asked" needs [] proven_by [PermitOutlivesItsTime]
        => expiry::permit_lasts_as_long_as_asked;
    "expiry/step_that_does_not_fit_is_refused" needs [] proven_by [EnsureIgnoresNeed]
        => expiry::step_that_does_not_fit_is_refused;

    "renew/expired_grant_is_not_revived" needs [] proven_by [RenewRevivesExpired, RenewRecreates]
        => renew::expired_grant_is_not_revived;
    "renew/former_holder_disturbs_nobody" needs [] proven_by [RenewIgnoresOwner]
        => renew::former_holder_disturbs_nobody;
    "renew/batch_is_answered_in_order" needs [] proven_by [RenewReversesBatch, RenewIgnoresOwner]
        => renew::batch_is_answered_in_order;
    "renew/each_of_a_batch_gets_what_it_asks_for" needs [] proven_by [RenewUsesFirstTtl, RenewUsesFirstFloor, RenewFloorIgnored, RenewAnchorLate]
        => renew::each_of_a_batch_gets_what_it_asks_for;
    "renew/full_batch_is_answered" needs [] proven_by [RenewReversesBatch, RenewIgnoresOwner]
        => renew::full_batch_is_answered;
    "renew/answer_has_its_anchor_and_ttl" needs [] proven_by [RenewExtendsNothing, RenewAnchorLate, ExpiryInWholeSeconds]
        => renew::answer_has_its_anchor_and_ttl;
    "renew/watchdog_keeps_a_lease_for_many_ttls" needs [] proven_by [WatchdogNeverRenews, RenewExtendsNothing]
        => renew::watchdog_keeps_a_lease_for_many_ttls;
    "renew/one_failed_renewal_loses_nothing" needs [] proven_by [FailedRenewalLoses]
        => renew::one_failed_renewal_loses_nothing;
    "renew/slow_store_loses_no_lease" needs [] proven_by [MeasuredIsIgnored]
        => renew::slow_store_loses_no_lease;
    "renew/failing_renewals_put_a_lease_at_risk" needs [] proven_by [RiskNeverShown, FailedRenewalLoses]
        => renew::failing_renewals_put_a_lease_at_risk;
    "renew/nothing_is_renewed_after_its_release" needs [] proven_by [RenewsAfterRelease]
        => renew::nothing_is_renewed_after_its_release;
    "renew/stall_is_followed_by_no_burst" needs [] proven_by [RenewalBurst]
        => renew::stall_is_followed_by_no_burst;
    "renew/fixed_lease_is_renewed_by_hand" needs [] proven_by [RenewExtendsNothing]
        => renew::fixed_lease_is_renewed_by_hand;
    "renew/changed_ttl_reaches_the_store" needs [TtlChange] proven_by [SetTtlIgnored]
        => renew::changed_ttl_reaches_the_store;

    "release/second_release_says_so" needs [] proven_by [ReleaseAlwaysReleased]
        => release::second_release_says_so;
    "release/claim_without_a_grant_is_no_error" needs [] proven_by [ReleaseAlwaysReleased]
        => release::claim_without_a_grant_is_no_error;
    "release/forged_claim_ends_nothing" needs [] proven_by [ReleaseIgnoresOwner, SqliteReleaseIgnoresOwner]
        => release::forged_claim_ends_nothing;
    "release/refused_waiter_has_nothing_to_release" needs [] proven_by [ReleaseIgnoresOwner]
        => release::refused_waiter_has_nothing_to_release;
    "release/late_release_leaves_the_next_holder" needs [] proven_by [ReleaseIgnoresOwner, SqliteReleaseIgnoresOwner]
        => release::late_release_leaves_the_next_holder;
    "release/kept_name_stays_taken" needs [KeepFor] proven_by [ReleaseIgnoresKeepFor]
        => release::kept_name_stays_taken;
    "release/second_release_leaves_a_kept_name" needs [KeepFor] proven_by [KeptNameIsFreedAgain, ReleaseIgnoresKeepFor]
        => release::second_release_leaves_a_kept_name;
    "release/min_hold_outlives_the_release" needs [KeepFor] proven_by [MinHoldIgnored, ReleaseIgnoresKeepFor]
        => release::min_hold_outlives_the_release;
    "release/lock_delay_is_kept_or_refused" needs [] proven_by [LockDelayForgotten]
        => release::lock_delay_is_kept_or_refused;
    "release/failed_release_goes_on" needs [] proven_by [ReleaseNotRetried, DroppedReleaseForgotten]
        => release::failed_release_goes_on;
    "release/repeated_release_leaves_the_next_holder" needs [] proven_by [ReleaseIgnoresOwner, SqliteReleaseIgnoresOwner]
        => release::repeated_release_leaves_the_next_holder;
    "release/released_lease_is_never_lost" needs [] proven_by [ReleaseTellsLoss]
        => release::released_lease_is_never_lost;
    "release/lost_lease_is_released_without_a_hang" needs [] proven_by [LossSignalNeverFires]
        => release::lost_lease_is_released_without_a_hang;

    "wait/wake_between_attempt_and_wait_is_kept" needs [] proven_by [WakeNotLatched]
        => wait::wake_between_attempt_and_wait_is_kept;
    "wait/release_wakes_a_waiter" needs [] proven_by [WakeLost]
        => wait::release_wakes_a_waiter;
    "wait/expiry_wakes_a_waiter" needs [] proven_by [WaiterSleepsThroughExpiry, ExpiryTooEarly, WokenDoesNotLook]
        => wait::expiry_wakes_a_waiter;
    "wait/lost_notifications_only_delay" needs [] proven_by [WokenDoesNotLook]
        => wait::lost_notifications_only_delay;
    "wait/dropped_waiter_leaves_nothing" needs [] proven_by [WaiterLeaks]
        => wait::dropped_waiter_leaves_nothing;
    "wait/wait_ends_with_the_holder_seen" needs [] proven_by [WaitNeverTimesOut, RefusalTellsNothing]
        => wait::wait_ends_with_the_holder_seen;
    "wait/resigned_holder_lets_a_waiter_go_first" needs [] proven_by [ReturnsAtOnce]
        => wait::resigned_holder_lets_a_waiter_go_first;
    "wait/wait_may_exceed_the_ttl" needs [] proven_by [WakeLost]
        => wait::wait_may_exceed_the_ttl;
    "wait/local_waiters_are_served_in_order" needs [] proven_by [LineIsSkipped]
        => wait::local_waiters_are_served_in_order;
    "wait/waiters_are_served_past_a_cancelled_one" needs [] proven_by [WaiterLeaks]
        => order::waiters_are_served_past_a_cancelled_one;
    "wait/a_try_does_not_pass_a_waiter" needs [] proven_by [ReturnsAtOnce]
        => order::a_try_does_not_pass_a_waiter;
    "wait/waiters_are_listed_in_order" needs [Need::WAITERS] proven_by [QueueForgetsModes]
        => waiters::waiters_are_listed_in_order;
    "wait/a_dead_waiter_is_passed_over" needs [] proven_by [QueueEntryNeverExpires]
        => order::a_dead_waiter_is_passed_over;
    "wait/tasks_wait_locally_for_their_clients_lease" needs [] proven_by [LocalPlaceEndsAtGrant]
        => order::tasks_wait_locally_for_their_clients_lease;
    "wait/waiters_of_two_processes_are_all_granted" needs [] proven_by [WakeLost]
        => wait::waiters_of_two_processes_are_all_granted;

    "cancel/dropped_at_every_poll_leaves_nothing" needs [] proven_by [AbandonedNotCleaned]
        => cancel::dropped_at_every_poll_leaves_nothing;
    "cancel/dropped_wait_leaves_nothing" needs [] proven_by [WaiterLeaks]
        => cancel::dropped_wait_leaves_nothing;
    "cancel/lost_reply_is_cleaned_up" needs [] proven_by [AbandonedNotCleaned]
        => cancel::lost_reply_is_cleaned_up;
    "cancel/unknown_outcome_is_cleaned_up" needs [] proven_by [UnknownTakenForFailure]
        => cancel::unknown_outcome_is_cleaned_up;
    "cancel/exit_waits_for_the_undo_of_an_unknown_outcome" needs [] proven_by [UnknownTakenForFailure]
        => cancel::exit_waits_for_the_undo_of_an_unknown_outcome;
    "cancel/late_grant_is_taken_back" needs [] proven_by [LateGrantNotReleased, AbandonedNotCleaned]
        => cancel::late_grant_is_taken_back;
    "cancel/abandoned_acquire_leaves_no_grant" needs [Need::STALL] proven_by [ReleaseOvertakesAcquire]
        => in_flight::abandoned_acquire_leaves_no_grant;
    "cancel/dropped_guard_frees_the_name" needs [] proven_by [DropReleasesNothing]
        => cancel::dropped_guard_frees_the_name;
    "cancel/dropped_release_goes_on" needs [] proven_by [DroppedReleaseForgotten]
        => cancel::dropped_release_goes_on;
    "cancel/run_stops_the_work_at_a_loss" needs [] proven_by [RunIgnoresLoss, LossSignalNeverFires]
        => cancel::run_stops_the_work_at_a_loss;
    "cancel/run_stops_the_work_before_the_end" needs [] proven_by [StopMarginIgnored]
        => cancel::run_stops_the_work_before_the_end;
    "cancel/name_stays_taken_until_blocking_work_ends" needs [] proven_by [BlockingWorkFreesTheName]
        => cancel::name_stays_taken_until_blocking_work_ends;
    "cancel/shutdown_waits_for_clean_ups" needs [] proven_by [ShutdownDoesNotWait]
        => cancel::shutdown_waits_for_clean_ups;
    "cancel/flush_waits_for_a_slow_first_response" needs [] proven_by [AbandonedNotCleaned]
        => cancel::flush_waits_for_a_slow_first_response;
    "cancel/client_that_was_shut_down_acquires_nothing" needs [] proven_by [ShutdownForgotten]
        => cancel::client_that_was_shut_down_acquires_nothing;

    "fault/cut_off_holder_is_told_on_time" needs [] proven_by [LossSignalNeverFires]
        => fault::cut_off_holder_is_told_on_time;
    "fault/five_short_cuts_lose_nothing" needs [] proven_by [FailedRenewalLoses]
        => fault::five_short_cuts_lose_nothing;
    "fault/work_has_ended_when_a_rival_begins" needs [] proven_by [RunIgnoresLoss]
        => fault::work_has_ended_when_a_rival_begins;
    "fault/standstill_is_told_with_its_length" needs [] proven_by [PauseUnnoticed]
        => fault::standstill_is_told_with_its_length;
    "fault/loss_is_told_once" needs [] proven_by [LossSignalNeverFires]
        => fault::loss_is_told_once;
    "fault/first_look_after_a_pause_fails" needs [] proven_by [CheckIgnoresDeadline]
        => fault::first_look_after_a_pause_fails;
    "fault/late_reply_resurrects_nothing" needs [] proven_by [LateReplyResurrects]
        => fault::late_reply_resurrects_nothing;
    "fault/lost_record_is_told_and_tokens_rise" needs [Hook(Fault::LoseRecord)] proven_by [RenewRecreates, TokenWithoutClock]
        => fault::lost_record_is_told_and_tokens_rise;
    "fault/corrupt_record_is_a_typed_error" needs [Hook(Fault::CorruptRecord)] proven_by [CorruptIsGranted, CorruptIsFree]
        => fault::corrupt_record_is_a_typed_error;
    "fault/renewals_without_a_reply_are_unknown" needs [Hook(Fault::LoseNextReply)] proven_by [FailedBatchIsShort, FailedRenewalIsLost, LostReplyCalledNoEffect, FailedRenewalLoses]
        => fault::renewals_without_a_reply_are_unknown;
    "fault/calls_without_a_reply_are_unknown" needs [Hook(Fault::LoseNextReply)] proven_by [LostReplyCalledNoEffect]
        => fault::calls_without_a_reply_are_unknown;
    "fault/blocked_runtime_loses_no_lease" needs [] proven_by [WatchdogNeverRenews, RenewsOnTheUsersRuntime]
        => fault::blocked_runtime_loses_no_lease;
    "fault/ended_runtime_loses_no_lease" needs [] proven_by [RenewsOnTheUsersRuntime]
        => fault::ended_runtime_loses_no_lease;
    "fault/calls_left_alone_delay_no_renewal" needs [] proven_by [RenewsBehindCalls]
        => fault::calls_left_alone_delay_no_renewal;
    "fault/silent_store_ends_every_acquire" needs [] proven_by [OperationsUnbounded]
        => fault::silent_store_ends_every_acquire;
    "fault/outage_does_not_end_a_wait" needs [] proven_by [OutageEndsTheWait]
        => fault::outage_does_not_end_a_wait;
    "fault/try_repeats_a_failed_request" needs [] proven_by [OutageEndsTheWait]
        => passing::try_repeats_a_failed_request;
    "fault/loss_has_the_cause_that_the_store_gave" needs [Admin] proven_by [RenewIgnoresOwner]
        => fault::loss_has_the_cause_that_the_store_gave;

    "link/terminated_connection_is_made_anew" needs [Link] proven_by [StrangerNeverReconnects]
        => link::terminated_connection_is_made_anew;
    "link/call_ends_although_the_store_hangs" needs [Link] proven_by [StrangerWaitsForEver]
        => link::call_ends_although_the_store_hangs;
    "link/lost_request_is_not_called_done" needs [Link] proven_by [StrangerSwallowsErrors]
        => broken::lost_request_is_not_called_done;
    "link/lost_response_hides_no_effect" needs [Link] proven_by [StrangerCallsErrorsHarmless]
        => broken::lost_response_hides_no_effect;
    "link/short_cuts_lose_nothing" needs [Link] proven_by [StrangerNeverReconnects]
        => link::short_cuts_lose_nothing;
    "link/long_cut_ends_the_work_before_a_rival_begins" needs [Link] proven_by [StrangerAwaitsNoAnswer]
        => link::long_cut_ends_the_work_before_a_rival_begins;
    "link/waiter_leaves_through_an_outage" needs [Link] proven_by []
        => passing::waiter_leaves_through_an_outage;
    "link/full_server_loses_no_lease" needs [Link] proven_by [StrangerConnectsForEachCall]
        => link::full_server_loses_no_lease;
    "link/reconnects_back_off" needs [Link, Need::BACKOFF] proven_by [StrangerRetriesWithoutBackoff]
        => link::reconnects_back_off;
    "link/late_reply_moves_no_anchor" needs [Link] proven_by [StrangerAnchorsAtReply]
        => link::late_reply_moves_no_anchor;

    "trouble/new_credentials_are_used" needs [Need::NEW_CREDENTIALS] proven_by [StrangerKeepsItsPassword]
        => trouble::new_credentials_are_used;
    "trouble/throttled_client_backs_off" needs [Need::THROTTLED] proven_by [StrangerHangsUpWhenThrottled, StrangerInsistsWhenThrottled]
        => trouble::throttled_client_backs_off;
    "trouble/unknown_error_is_retried" needs [Need::UNKNOWN_ERROR] proven_by [StrangerGivesUpAtUnknownErrors]
        => trouble::unknown_error_is_retried;

    "failover/acknowledged_grant_survives" needs [Need::FAILOVER] proven_by [StrangerGrantsBeforeReplicating, StrangerRenewsBeforeReplicating]
        => failover::acknowledged_grant_survives;

    "recovery/forgotten_holder_has_no_rival" needs [Need::LOST_WRITES] proven_by [StrangerHidesRestarts]
        => recovery::forgotten_holder_has_no_rival;

    "atomic/stalled_acquire_displaces_no_rival" needs [Need::STALL] proven_by [AcquireInTwoSteps, StalledLockBlocksTheName]
        => atomic::stalled_acquire_displaces_no_rival;
    "atomic/stalled_acquire_gets_no_older_token" needs [Need::STALL] proven_by [TokenChosenBeforeTheGrant]
        => atomic::stalled_acquire_gets_no_older_token;
    "atomic/stalled_renewal_spares_the_next_holder" needs [Need::STALL] proven_by [RenewInTwoSteps]
        => atomic::stalled_renewal_spares_the_next_holder;
    "atomic/stalled_release_spares_the_next_holder" needs [Need::STALL] proven_by [ReleaseInTwoSteps, StrangerReadsThenDeletes]
        => atomic::stalled_release_spares_the_next_holder;
    "atomic/stalled_forced_release_spares_the_next_holder" needs [Admin, Need::STALL] proven_by [ForceReleaseInTwoSteps]
        => atomic::stalled_forced_release_spares_the_next_holder;
    "atomic/stalled_inspection_spares_the_next_holder" needs [Need::STALL] proven_by [InspectDeletesExpired]
        => atomic::stalled_inspection_spares_the_next_holder;
    "atomic/stalled_collection_spares_the_next_holder" needs [Admin, Need::STALL, Need::ISOLATED] proven_by [CollectionInTwoSteps]
        => atomic::stalled_collection_spares_the_next_holder;
    "atomic/stalled_write_changes_no_newer_value" needs [Fenced, Need::STALL] proven_by [PutInTwoSteps]
        => atomic_fence::stalled_write_changes_no_newer_value;
    "atomic/stalled_advance_or_purge_undoes_no_newer_write" needs [Fenced, Need::STALL] proven_by [AdvanceInTwoSteps, PurgeInTwoSteps]
        => atomic_fence::stalled_advance_or_purge_undoes_no_newer_write;
    "atomic/stalled_raise_lowers_no_floor" needs [Admin, Need::STALL, Need::ISOLATED] proven_by [RaiseInTwoSteps]
        => atomic_floor::stalled_raise_lowers_no_floor;
    "atomic/stalled_acquire_slips_past_no_seal" needs [Need::MOVABLE, Admin, Need::STALL, Need::ISOLATED] proven_by [AcquireInTwoSteps]
        => atomic_floor::stalled_acquire_slips_past_no_seal;

    "clock/step_back_repeats_no_token" needs [ContextClock] proven_by [ReleasedTokenForgotten, StuckToken]
        => clock::step_back_repeats_no_token;
    "clock/step_back_after_an_expiry_repeats_no_token" needs [ContextClock] proven_by [ExpiredTokenForgotten, StuckToken]
        => clock::step_back_after_an_expiry_repeats_no_token;
    "clock/step_back_after_a_forced_release_repeats_no_token" needs [ContextClock, Admin] proven_by [ForcedTokenForgotten]
        => clock::step_back_after_a_forced_release_repeats_no_token;
    "clock/step_back_after_a_collection_repeats_no_token" needs [ContextClock] proven_by [SweptTokenForgotten]
        => clock::step_back_after_a_collection_repeats_no_token;
    "clock/step_moves_no_expiry" needs [ContextClock] proven_by [ExpiryTooEarly, ExpiryNeverFires]
        => clock::step_moves_no_expiry;
    "clock/sleep_past_the_deadline_loses_the_lease" needs [ContextClock] proven_by [PauseUnnoticed]
        => clock::sleep_past_the_deadline_loses_the_lease;
    "clock/skewed_wall_clock_moves_no_expiry" needs [] proven_by [ExpiryByWallClock]
        => skew::skewed_wall_clock_moves_no_expiry;
    "clock/skewed_boot_clock_moves_no_expiry" needs [Need::HOSTS] proven_by [StrangerSendsItsBootTime]
        => skew::skewed_boot_clock_moves_no_expiry;
    "clock/shifted_system_clock_moves_no_expiry" needs [Need::SYSTEM_CLOCK] proven_by [ExpiryBySystemClock]
        => skew::shifted_system_clock_moves_no_expiry;

    "name/distinct_names_are_independent" needs [] proven_by [NamesCollapse, NamesCutBehind, NamesCutInFront]
        => name::distinct_names_are_independent;
    "name/names_round_trip_through_a_list" needs [Admin] proven_by [ListHidesNames]
        => name::names_round_trip_through_a_list;
    "name/list_keeps_to_prefix_and_page" needs [Admin] proven_by [ListIgnoresPrefix]
        => name::list_keeps_to_prefix_and_page;
    "name/list_prefix_is_not_a_pattern" needs [Admin] proven_by [ListPrefixIsPattern]
        => prefix::list_prefix_is_not_a_pattern;
    "name/illegal_names_are_refused" needs [] proven_by [IllegalNamesTaken]
        => name::illegal_names_are_refused;

    "config/profile_is_constant_and_sane" needs [] proven_by [ProfileOfSecondDiffers, MarginEatsTtl]
        => config::profile_is_constant_and_sane;
    "config/shipped_store_declares_its_least" needs [] proven_by [ProfileDeclaresLess]
        => config::shipped_store_declares_its_least;
    "config/shared_mode_is_kept_or_refused" needs [] proven_by [UndeclaredIsGranted]
        => config::shared_mode_is_kept_or_refused;
    "config/permit_mode_is_refused" needs [] proven_by [UndeclaredIsGranted]
        => config::permit_mode_is_refused;
    "config/queue_is_kept_or_refused" needs [] proven_by [UndeclaredIsGranted]
        => config::queue_is_kept_or_refused;
    "config/keep_for_is_kept_or_refused" needs [] proven_by [KeepForNotRefused]
        => config::keep_for_is_kept_or_refused;
    "config/min_hold_is_refused_where_no_name_is_kept" needs [] proven_by [MinHoldNotRefused]
        => config::min_hold_is_refused_where_no_name_is_kept;
    "config/lock_delay_is_refused_where_sessions_carry_grants" needs [] proven_by [LockDelayNotRefused]
        => config::lock_delay_is_refused_where_sessions_carry_grants;
    "config/ttl_change_is_refused_where_it_is_fixed" needs [] proven_by [FixedTtlIsChanged]
        => config::ttl_change_is_refused_where_it_is_fixed;
    "config/ttl_out_of_range_is_refused" needs [] proven_by [UndeclaredIsGranted]
        => config::ttl_out_of_range_is_refused;
    "config/ttl_at_the_bounds_is_granted" needs [] proven_by [InspectOverstatesRemaining]
        => config::ttl_at_the_bounds_is_granted;
    "config/contradicting_settings_are_refused" needs [] proven_by [ContradictionsTaken]
        => config::contradicting_settings_are_refused;
    "config/closed_backend_says_so" needs [] proven_by [CloseForgotten]
        => config::closed_backend_says_so;

    "bounds/lease_costs_few_store_calls" needs [] proven_by [RenewalBurst]
        => bounds::lease_costs_few_store_calls;
    "bounds/watchdog_keeps_to_the_batch_size" needs [] proven_by [BatchMaxIgnored]
        => bounds::watchdog_keeps_to_the_batch_size;
    "bounds/holder_info_round_trips" needs [] proven_by [HolderInfoDropped]
        => bounds::holder_info_round_trips;
    "bounds/look_shows_holder_and_time" needs [] proven_by [InspectOverstatesRemaining, InspectLeaksOwner]
        => bounds::look_shows_holder_and_time;
    "bounds/owner_id_is_never_shown" needs [] proven_by [OwnerIdPrinted, InspectLeaksOwner]
        => bounds::owner_id_is_never_shown;
    "bounds/fenced_values_have_bounds" needs [Fenced] proven_by [FencedBoundsIgnored]
        => bounds::fenced_values_have_bounds;

    "admin/forced_release_compares_the_token" needs [Admin] proven_by [ForceReleaseBlind]
        => admin::forced_release_compares_the_token;
    "admin/forced_release_raises_the_floor" needs [Admin] proven_by [ForcedTokenForgotten, ForceReleaseBlind]
        => admin::forced_release_raises_the_floor;
    "admin/holder_learns_who_revoked_and_why" needs [Admin] proven_by [ForceReleaseSilent]
        => admin::holder_learns_who_revoked_and_why;
    "admin/forced_release_may_keep_the_name" needs [Admin, KeepFor] proven_by [ReleaseIgnoresKeepFor]
        => admin::forced_release_may_keep_the_name;
    "admin/forced_release_outlasts_the_old_lease" needs [Admin, KeepFor] proven_by [ReleaseIgnoresKeepFor]
        => revoke::forced_release_outlasts_the_old_lease;
    "admin/forced_out_holder_frees_no_kept_name" needs [Admin, KeepFor] proven_by [KeptNameIsFreedAgain, ReleaseIgnoresOwner, RenewIgnoresOwner]
        => admin::forced_out_holder_frees_no_kept_name;
    "admin/forced_out_lease_frees_no_kept_name" needs [Admin, KeepFor] proven_by [KeptNameIsFreedAgain, ReleaseIgnoresOwner]
        => admin::forced_out_lease_frees_no_kept_name;
    "admin/raised_floor_binds_later_tokens" needs [Admin, ValueTokens] proven_by [RaisedFloorIgnored]
        => admin::raised_floor_binds_later_tokens;
    "admin/floor_of_all_binds_every_name" needs [Admin, ValueTokens, OwnStore] proven_by [RaisedFloorIgnored]
        => admin::floor_of_all_binds_every_name;
    "admin/raised_epoch_lifts_every_token" needs [Admin, OwnStore] proven_by [RaisedEpochIgnored]
        => admin::raised_epoch_lifts_every_token;
    "admin/holder_hears_who_asks_for_its_lease" needs [Admin, Fenced, OwnStore] proven_by [RevokeUnheard]
        => revoke::holder_hears_who_asks_for_its_lease;
    "admin/misjudged_holder_harms_nothing" needs [Admin, Fenced, OwnStore] proven_by [FenceAcceptsLower, ForceReleaseSilent]
        => revoke::misjudged_holder_harms_nothing;
    "admin/name_resolves_to_each_holder" needs [Admin, Fenced] proven_by [ReadersShownAsOne]
        => revoke::name_resolves_to_each_holder;
    "admin/revoking_a_reader_spares_the_others" needs [Admin, Fenced, OwnStore, Need::READERS] proven_by [RevokeReachesEveryReader, ForceIgnoresFingerprint]
        => revoke::revoking_a_reader_spares_the_others;
    "admin/forcing_a_dead_reader_admits_a_writer" needs [Admin, Fenced, OwnStore, Need::READERS] proven_by [WriterIgnoresReaders]
        => revoke::forcing_a_dead_reader_admits_a_writer;
    "admin/prepare_and_probe_change_nothing" needs [Admin] proven_by [PrepareEmpties]
        => admin::prepare_and_probe_change_nothing;
    "admin/collection_keeps_a_renewed_lease" needs [Admin, OwnStore] proven_by [CollectionIgnoresRenewals]
        => collection::collection_keeps_a_renewed_lease;
    "admin/collection_keeps_tokens_increasing" needs [Admin, OwnStore, ValueTokens] proven_by [CollectionForgetsTokens]
        => collection::collection_keeps_tokens_increasing;
    "admin/fenced_values_are_forgotten_only_at_their_mark" needs [Admin, Fenced] proven_by [ForgetIgnoresMark]
        => collection::fenced_values_are_forgotten_only_at_their_mark;

    "movable/sealed_store_grants_nothing" needs [Need::MOVABLE, Admin, Fenced, Need::ISOLATED] proven_by [TokenOverflowsItsEpoch, RaisedFloorIgnored]
        => movable::sealed_store_grants_nothing;
    "movable/later_epoch_reopens_a_sealed_store" needs [Need::MOVABLE, Admin, Need::ISOLATED] proven_by [SealIsPermanent, FloorIsOverwritten]
        => movable::later_epoch_reopens_a_sealed_store;
    "movable/floor_at_the_limit_overflows_no_token" needs [ValueTokens, Need::ISOLATED] proven_by [TokenOverflowsItsEpoch]
        => movable::floor_at_the_limit_overflows_no_token;
    "movable/epoch_covers_every_token_and_floor" needs [Need::MOVABLE, Admin, OwnStore] proven_by [EpochIsCached]
        => movable::epoch_covers_every_token_and_floor;
    "movable/fenced_names_lists_values_and_marks" needs [Need::MOVABLE, Fenced, OwnStore] proven_by [FencedNamesOmitMarks]
        => movable::fenced_names_lists_values_and_marks;
    "movable/fenced_names_go_beyond_one_page" needs [Need::MOVABLE, Fenced, Need::ISOLATED] proven_by [FencedNamesStopAtOnePage]
        => large::fenced_names_go_beyond_one_page;
    "movable/clients_move_out_of_the_store" needs [Need::MOVABLE, Admin, Fenced, Need::ISOLATED] proven_by [TokenOverflowsItsEpoch, ReaderCarriedAsWriter]
        => migrate::clients_move_out_of_the_store;
    "movable/clients_move_into_the_store" needs [Need::MOVABLE, Admin, Fenced, Need::ISOLATED] proven_by [FenceAcceptsLower]
        => migrate::clients_move_into_the_store;

    "member/highest_token_covers_every_grant" needs [Need::MEMBER, OwnStore] proven_by [HighestTokenOfHoldersOnly]
        => facet::highest_token_covers_every_grant;
    "member/floor_rises_only_while_the_grant_is_held" needs [Need::MEMBER, Need::ISOLATED] proven_by [MemberRaisesBlindly]
        => facet::floor_rises_only_while_the_grant_is_held;
    "audit/records_return_in_order_by_prefix" needs [Need::AUDIT, Need::ISOLATED] proven_by [AuditIgnoresPrefix]
        => facet::records_return_in_order_by_prefix;
    "examine/examination_ends_no_grant" needs [Need::EXAMINE] proven_by [ExaminationEmpties]
        => facet::examination_ends_no_grant;
    "examine/store_follows_its_own_rules" needs [Need::EXAMINE] proven_by [BreaksVerifiedRule]
        => store_rules::store_follows_its_own_rules;
    "observe/many_names_are_shown_in_order" needs [Need::OBSERVE] proven_by [ManyAreSorted]
        => observe::many_names_are_shown_in_order;
    "observe/release_signals_a_watcher" needs [Need::OBSERVE] proven_by [WatcherSeesFirstNameOnly]
        => observe::release_signals_a_watcher;
    "observe/waiters_and_observers_are_notified" needs [Fenced, Need::OBSERVE, ContextClock] proven_by [WatchOnlyPolls]
        => observe::waiters_and_observers_are_notified;
    "convert/grant_passes_to_the_new_owner" needs [Need::CONVERT] proven_by [ConversionKeepsTheOwner]
        => convert::grant_passes_to_the_new_owner;
    "convert/ended_grant_is_not_converted" needs [Need::CONVERT] proven_by [ConversionIsBlind]
        => convert::ended_grant_is_not_converted;

    "lock/run_releases_whatever_the_work_returns" needs [] proven_by [RunKeepsTheLock]
        => lock::run_releases_whatever_the_work_returns;
    "lock/detached_lease_outlives_its_client_or_is_refused" needs [] proven_by [DetachedLeaseIsReleased]
        => detached::lease_outlives_its_client_or_is_refused;
    "lock/detached_lease_ends_when_it_says" needs [] proven_by [ExpiryNeverFires, ExpiryTooEarly]
        => detached::lease_ends_when_it_says;
    "lock/deposed_leader_stops_early_and_campaigns_again" needs [] proven_by [LeaderDoesNotReturn, LeaderHasNoMargin]
        => lock::deposed_leader_stops_early_and_campaigns_again;
    "lock/several_names_are_all_or_nothing" needs [] proven_by [PartialSetKept, NamesUnsorted]
        => lock::several_names_are_all_or_nothing;
    "lock/max_hold_of_a_set_starts_at_its_last_grant" needs [] proven_by [HoldStartsAtFirstName]
        => lock::max_hold_of_a_set_starts_at_its_last_grant;
    "lock/period_is_completed_once" needs [Fenced] proven_by [FailedRunCounts, PeriodNotRechecked]
        => lock::period_is_completed_once;
    "lock/finished_work_is_recorded_after_an_outage" needs [Fenced] proven_by [RecordNotRetried]
        => lock::finished_work_is_recorded_after_an_outage;
    "lock/keys_are_remembered_until_reset" needs [Fenced] proven_by [OlderKeysAreDropped]
        => lock::keys_are_remembered_until_reset;
    "lock/skewed_clock_repeats_no_period" needs [Fenced] proven_by [SlowClockRepeatsPeriod]
        => lock::skewed_clock_repeats_no_period;
    "semaphore/limit_is_never_exceeded" needs [Fenced] proven_by [PermitBeyondLimit]
        => semaphore::limit_is_never_exceeded;
    "semaphore/limit_changes_only_while_idle" needs [Fenced] proven_by [LimitChangesWhileInUse, LimitNotConfirmed]
        => semaphore::limit_changes_only_while_idle;
    "semaphore/first_limit_fences_only_former_guards" needs [Fenced] proven_by [FirstValueHasLowestToken]
        => semaphore::first_limit_fences_only_former_guards;
    "semaphore/later_caller_does_not_pass_a_waiter" needs [Fenced] proven_by [PermitPassesWaiters]
        => semaphore::later_caller_does_not_pass_a_waiter;
    "semaphore/several_permits_are_all_or_nothing" needs [Fenced] proven_by [BundleIsPartial, PermitsArePartial]
        => semaphore::several_permits_are_all_or_nothing;
    "semaphore/set_limit_stops_no_holder" needs [Fenced] proven_by [LoweredLimitForgetsHolders]
        => semaphore::set_limit_stops_no_holder;
    "semaphore/waiter_outlasts_limit_changes" needs [Fenced] proven_by [PauseAdmitsOne, OversizedWaiterBlocks]
        => semaphore::waiter_outlasts_limit_changes;
    "semaphore/paused_waiter_rejoins" needs [Fenced] proven_by [PausedWaiterNeverRejoins]
        => semaphore::paused_waiter_rejoins;
    "semaphore/retried_request_gets_the_same_permits" needs [Need::PERMITS] proven_by [RetryIsAnotherHolder, PermitsArePartial]
        => permits::retried_request_gets_the_same_permits;
    "semaphore/high_permits_are_counted" needs [Need::PERMITS] proven_by [RetryIsAnotherHolder]
        => permits::high_permits_are_counted;
    "semaphore/outdated_request_is_granted_nothing" needs [Fenced, Need::PERMITS] proven_by [LimitIsNotCompared]
        => permits::outdated_request_is_granted_nothing;
    "semaphore/probe_reports_waiters_and_writes_nothing" needs [Need::PERMITS, Need::FIFO] proven_by [QueueForgetsModes]
        => permits::probe_reports_waiters_and_writes_nothing;
    "semaphore/sealed_store_grants_no_permit" needs [Need::PERMITS, Need::MOVABLE, Admin, Need::ISOLATED] proven_by [RaisedFloorIgnored]
        => permits::sealed_store_grants_no_permit;
    "semaphore/release_wakes_every_waiter_that_fits" needs [Fenced, Need::PERMITS, Need::FIFO] proven_by [WakeLost]
        => permits::release_wakes_every_waiter_that_fits;
    "semaphore/lone_permit_costs_two_calls" needs [Fenced, Need::PERMITS] proven_by [ModesAreEmulated]
        => permits::lone_permit_costs_two_calls;
    "semaphore/emulating_callers_share_limit_and_queue" needs [Fenced, Need::PERMITS, Need::FIFO] proven_by [PermitsIgnoreTheGate, PermitsIgnoreHolders]
        => mixed_permits::emulating_callers_share_limit_and_queue;
    "semaphore/mixed_contention_keeps_the_limit" needs [Fenced, Need::PERMITS] proven_by [PermitsIgnoreHolders]
        => mixed_permits::mixed_contention_keeps_the_limit;
    "semaphore/lock_and_permits_exclude_each_other" needs [Fenced] proven_by [RivalIsNeverSeen]
        => rivals::lock_and_permits_exclude_each_other;
    "semaphore/readers_and_permits_exclude_each_other" needs [Fenced] proven_by [RivalIsNeverSeen]
        => rivals::readers_and_permits_exclude_each_other;
    "semaphore/lock_and_permits_take_turns" needs [Fenced] proven_by [RivalIsNeverSeen]
        => rivals::lock_and_permits_take_turns;
    "semaphore/waiting_lock_claims_a_changed_limit" needs [Fenced] proven_by [PermitPassesWaiters]
        => rivals::waiting_lock_claims_a_changed_limit;
    "semaphore/lock_and_permits_contend" needs [Fenced] proven_by [RivalIsNeverSeen]
        => rivals::lock_and_permits_contend;
    "shared/readers_and_writers_exclude_each_other" needs [Fenced] proven_by [WriterIgnoresReaders]
        => shared::readers_and_writers_exclude_each_other;
    "shared/delayed_release_ends_no_new_reader" needs [Fenced] proven_by [WriterIgnoresReaders]
        => shared::delayed_release_ends_no_new_reader;
    "shared/waiting_writer_stops_new_readers" needs [Fenced] proven_by [ReaderPassesQueuedWriter]
        => shared::waiting_writer_stops_new_readers;
    "shared/queued_writer_is_not_overtaken" needs [Fenced, Need::FIFO] proven_by [ReaderPassesQueuedWriter]
        => shared::queued_writer_is_not_overtaken;
    "shared/downgrade_admits_readers_and_no_writer" needs [Fenced, Need::CONVERT] proven_by [ConversionKeepsTheOwner]
        => shared::downgrade_admits_readers_and_no_writer;
    "shared/collection_keeps_the_notes_of_readers" needs [Fenced, Admin, Need::MOVABLE, Need::ISOLATED] proven_by [LiveReadersAreForgotten]
        => shared::collection_keeps_the_notes_of_readers;
    "shared/no_writer_runs_beside_a_forced_reader" needs [Fenced, Admin, KeepFor] proven_by [ForcedReaderKeepsNothing]
        => shared::no_writer_runs_beside_a_forced_reader;
    "shared/waiters_are_served_in_arrival_order" needs [Need::NATIVE_READERS, Need::FIFO] proven_by [ReaderPassesQueuedWriter, QueueForgetsModes]
        => readers::waiters_are_served_in_arrival_order;
    "shared/leaving_writer_wakes_the_readers_behind_it" needs [Need::READER_LIST, Need::FIFO] proven_by [QueueForgetsModes, ReaderPassesQueuedWriter]
        => readers::leaving_writer_wakes_the_readers_behind_it;
    "shared/reader_keeps_its_ttl" needs [Need::NATIVE_READERS] proven_by [ReaderGetsAnothersTtl]
        => readers::reader_keeps_its_ttl;
    "shared/dead_reader_blocks_for_its_own_ttl" needs [Need::NATIVE_READERS] proven_by [LeavingReaderLeavesItsExpiry]
        => readers::dead_reader_blocks_for_its_own_ttl;
    "shared/lone_reader_costs_two_calls" needs [Need::READER_LIST] proven_by [ReaderLooksFirst]
        => readers::lone_reader_costs_two_calls;
    "shared/retried_reader_is_one_reader" needs [Need::READER_LIST] proven_by [RetryIsAnotherHolder]
        => reader_list::retried_reader_is_one_reader;
    "shared/mode_of_a_claim_is_only_a_hint" needs [Need::READER_LIST] proven_by [HintIsTrusted]
        => reader_list::mode_of_a_claim_is_only_a_hint;
    "shared/batch_renews_each_reader" needs [Need::READER_LIST, TtlChange] proven_by [RenewUsesFirstTtl]
        => reader_list::batch_renews_each_reader;
    "shared/reader_joins_only_above_its_floor" needs [Need::READER_LIST] proven_by [TokenFloorIgnored]
        => reader_list::reader_joins_only_above_its_floor;
    "shared/sealed_store_admits_no_reader" needs [Need::READER_LIST, Need::MOVABLE, Admin, Need::ISOLATED] proven_by [RaisedFloorIgnored]
        => reader_list::sealed_store_admits_no_reader;
    "shared/forced_release_ends_the_named_reader" needs [Need::READER_LIST, Admin, KeepFor] proven_by [ForceIgnoresFingerprint, ForceReleaseSilent]
        => reader_list::forced_release_ends_the_named_reader;
    "shared/forced_reader_keeps_writers_out" needs [Need::KEPT_READERS, Admin, KeepFor] proven_by [ForcedReaderKeepsNothing]
        => reader_list::forced_reader_keeps_writers_out;

    "model/random_calls_agree_with_the_model" needs [] proven_by [GrantsTwice, StuckToken, ReacquireNewToken, RenewRevivesExpired, RenewIgnoresOwner, ReleaseIgnoresOwner, KeptNameIsFreedAgain, RepeatedFloorIgnored, ForceReleaseBlind, FenceAcceptsLower, PurgeForgetsMark, ExpiredTokenForgotten, RenewReversesBatch, RenewUsesFirstTtl, RenewUsesFirstFloor, RenewAnchorLate, GrantAnchorLate, ExpiryInWholeSeconds, InspectOverstatesRemaining, HolderInfoDropped, ReleasedTokenForgotten]
        => model::random_calls_agree_with_the_model;
    "model/readers_agree_with_the_model" needs [Need::NATIVE_READERS] proven_by [ReaderPassesQueuedWriter, QueueForgetsModes, WriterIgnoresReaders, ForceIgnoresFingerprint, RetryIsAnotherHolder]
        => model::readers_agree_with_the_model;
    "model/permits_agree_with_the_model" needs [Need::PERMITS] proven_by [PermitsIgnoreHolders, RetryIsAnotherHolder]
        => model::permits_agree_with_the_model;

    "history/contention_under_faults_breaks_no_property" needs [] proven_by [GrantsTwice, StuckToken, DeadlineFromReply, AbandonedNotCleaned, ReleaseIgnoresOwner, FenceAcceptsLower]
        => history::contention_under_faults_breaks_no_property;
};

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    const AREAS: &[&str] = &[
        "mutex",
        "fence",
        "expiry",
        "renew",
        "release",
        "wait",
        "cancel",
        "fault",
        "link",
        "failover",
        "recovery",
        "trouble",
        "clock",
        "name",
        "config",
        "bounds",
        "admin",
        "model",
        "history",
        "lock",
        "semaphore",
        "shared",
        "atomic",
        "movable",
        "member",
        "audit",
        "examine",
        "observe",
        "convert",
    ];

    #[test]
    fn names_are_sentences_of_known_areas_and_unique() {
        let mut seen = BTreeSet::new();
        for case in CASES {
            let (area, sentence) = case.name.split_once('/').expect("area/sentence");
            assert!(AREAS.contains(&area), "{}", case.name);
            let legal = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_';
            assert!(sentence.chars().all(legal) && sentence.contains('_'), "{}", case.name);
            assert!(seen.insert(case.name), "{} stands twice in the table", case.name);
            let defects: BTreeSet<_> = case.proven_by.iter().collect();
            assert_eq!(defects.len(), case.proven_by.len(), "{} names a defect twice", case.name);
        }
    }

    #[test]
    fn cases_that_the_core_cites_exist() {
        let sources = concat!(env!("CARGO_MANIFEST_DIR"), "/../lock-core/src");
        let mut cited = 0;
        let mut open = vec![std::path::PathBuf::from(sources)];
        while let Some(path) = open.pop() {
            if let Ok(entries) = path.read_dir() {
                open.extend(entries.map(|entry| entry.expect("readable").path()));
                continue;
            }
            let text = std::fs::read_to_string(&path).expect("source text");
            for quoted in text.split('`').skip(1).step_by(2) {
                let Some((area, sentence)) = quoted.split_once('/') else { continue };
                let is_case = AREAS.contains(&area)
                    && sentence.contains('_')
                    && sentence.chars().all(|c| c.is_ascii_lowercase() || c == '_');
                if is_case {
                    cited += 1;
                    let known = CASES.iter().any(|case| case.name == quoted);
                    assert!(known, "{} cites {quoted}, which is no case", path.display());
                }
            }
        }
        assert!(cited >= 5, "only {cited} citations were found");
    }
}
