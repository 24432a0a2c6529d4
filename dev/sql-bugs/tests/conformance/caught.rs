//! Runs each bug against the case that catches it.

use std::process::ExitCode;
use std::sync::atomic::AtomicBool;

use leasehold_conformance::{CASES, Case, FailureKind, Outcome, Row, Suite};
use leasehold_sql_bugs::Bug;
use libtest_mimic::{Arguments, Failed, Trial};

use crate::store;

/// Most cases sleep for most of their time.
const BUGS_AT_ONCE: usize = 4;

/// The case that catches a bug, and how it fails. A bug that only delays other clients causes a timing failure.
fn caught_by(bug: Bug) -> (&'static str, FailureKind) {
    use Bug::*;
    use FailureKind::{Safety, Timing};
    match bug {
        AcquireReadsThenWrites => ("atomic/stalled_acquire_displaces_no_rival", Safety),
        ReleaseReadsThenWrites => ("atomic/stalled_release_spares_the_next_holder", Safety),
        RenewalReadsThenWrites => ("atomic/stalled_renewal_spares_the_next_holder", Safety),
        ForcedReleaseReadsThenWrites => ("atomic/stalled_forced_release_spares_the_next_holder", Safety),
        PutReadsThenWrites => ("atomic/stalled_write_changes_no_newer_value", Safety),
        FloorReadBeforeWrite => ("atomic/stalled_acquire_slips_past_no_seal", Safety),
        AffectedRowsIgnored => ("atomic/stalled_acquire_displaces_no_rival", Safety),
        FoundRowTakenForInserted => ("atomic/stalled_acquire_displaces_no_rival", Safety),
        TransactionStaysOpen => ("atomic/stalled_release_spares_the_next_holder", Timing),
        AbandonedAcquireLands => ("cancel/abandoned_acquire_leaves_no_grant", Timing),
        ReleaseIgnoresOwner => ("release/forged_claim_ends_nothing", Safety),
        RenewalIgnoresOwner => ("renew/batch_is_answered_in_order", Safety),
        RenewalIgnoresExpiry => ("renew/expired_grant_is_not_revived", Safety),
        OwnerIsTheClient => ("mutex/refusal_tells_who_and_how_long", Safety),
        RetryKeepsOldExpiry => ("expiry/grant_promises_no_more_than_the_store", Safety),
        BatchInTableOrder => ("renew/full_batch_is_answered", Safety),
        ExpiryByWallClock => ("clock/shifted_system_clock_moves_no_expiry", Safety),
        ExpiryByContextClock => ("clock/skewed_boot_clock_moves_no_expiry", Safety),
        // A case with a single expiry misses it if the grant is made just after a full second.
        ClockInWholeSeconds => ("model/random_calls_agree_with_the_model", Safety),
        ExpiryByContendersTtl => ("mutex/rival_with_a_shorter_ttl_does_not_steal", Safety),
        TtlWrapsAt32Bits => ("expiry/longest_ttl_is_kept_in_full", Safety),
        AnchorAfterResponse => ("link/late_reply_moves_no_anchor", Safety),
        NamesIgnoreCase => ("name/distinct_names_are_independent", Safety),
        NamesIgnoreTrailingSpaces => ("name/distinct_names_are_independent", Safety),
        NamesTruncated => ("name/distinct_names_are_independent", Safety),
        PrefixIsLikePattern => ("name/list_prefix_is_not_a_pattern", Safety),
        ReleaseResetsCounter => ("fence/token_strictly_increases", Safety),
        TokenOverflowsSeal => ("movable/sealed_store_grants_nothing", Safety),
        FloorCanFall => ("admin/raised_floor_binds_later_tokens", Safety),
        FenceRoundsTokens => ("fence/large_tokens_are_compared_exactly", Safety),
        PurgeDropsMark => ("fence/purge_keeps_the_mark", Safety),
        CollectionForgetsTokens => ("admin/collection_keeps_tokens_increasing", Safety),
        CollectionIgnoresRenewals => ("admin/collection_keeps_a_renewed_lease", Safety),
        MovablePanics => ("movable/epoch_covers_every_token_and_floor", Safety),
        EpochIsCached => ("movable/epoch_covers_every_token_and_floor", Safety),
        FencedNamesOmitMarks => ("movable/fenced_names_lists_values_and_marks", Safety),
        FencedNamesStopAtOnePage => ("movable/fenced_names_go_beyond_one_page", Safety),
        LostResponseCalledHarmless => ("link/lost_response_hides_no_effect", Safety),
        RenewalErrorIsLoss => ("link/terminated_connection_is_made_anew", Safety),
        BrokenConnectionReused => ("link/terminated_connection_is_made_anew", Timing),
    }
}

pub(crate) fn main() -> ExitCode {
    let mut arguments = Arguments::from_args();
    arguments.test_threads.get_or_insert(BUGS_AT_ONCE);
    let trials = Bug::ALL.iter().map(|&bug| Trial::test(format!("caught/{bug:?}"), move || is_caught(bug)));
    libtest_mimic::run(&arguments, trials.collect()).exit_code()
}

fn is_caught(bug: Bug) -> Result<(), Failed> {
    let (name, kind) = caught_by(bug);
    let case = CASES.iter().find(|case| case.name == name).ok_or(format!("there is no case {name}"))?;
    let row = run(case, Some(bug))?;
    let Outcome::Failed(why) = &row.outcome else {
        return Err(format!("{name} does not catch it: {:?}", row.outcome).into());
    };
    if row.failure != Some(kind) {
        return Err(format!("expected a {} failure of {name}, but got: {why}", kind.word()).into());
    }
    // Otherwise the failure may be due to the machine, or to another fault of the backend.
    match run(case, None)?.outcome {
        Outcome::Passed => Ok(()),
        outcome => Err(format!("{name} does not pass without the bug either: {outcome:?}").into()),
    }
}

fn run(case: &'static Case, bug: Option<Bug>) -> Result<Row, Failed> {
    let mut result = None;
    let suite = Suite::new(move || store::with(bug.as_slice()))?;
    suite.run(&[case], 1, &AtomicBool::new(false), |row| result = Some(row));
    Ok(result.ok_or(format!("{} did not run", case.name))?)
}
