//! The judge of the incident campaign rejects a log that breaks any one of its rules.

use crate::incident::expected::{DEFAULT_TTL, Expected, LONG, Length, Limit, SHORT};
use crate::incident::judge::Broken::{self, *};
use crate::incident::judge::judge;

const BEFORE: &str = "\
1 holder begin 10 long
1 short begin 10 busy
1 nightly begin 10 report
1 long-permit begin 10 pool/0
1 short-permit begin 10 pool/1
2 waiter waits
2 next waits
2 nightly-rival waits
2 next-permit waits
10 store fails
10 store failed
11 short done
11 short-permit done
11 nightly worked
11 nightly done
";

const AFTER_10_S: &str = "\
20 store returns
20 store returned
21 short exit 3
21 short-permit exit 0
21 nightly exit 0
22 nightly-rival exit 0
22 next begin 11 busy
22 next-permit begin 11 pool/1
40 holder done
40 holder exit 0
40 long-permit done
40 long-permit exit 0
41 waiter begin 11 long
";

const AFTER_40_S: &str = "\
32 holder stopped
32 long-permit stopped
33 holder exit 76
33 long-permit exit 76
50 store returns
50 store returned
51 short exit 3
51 short-permit exit 0
51 nightly exit 0
52 nightly-rival exit 0
52 next begin 11 busy
52 next-permit begin 11 pool/1
53 waiter begin 11 long
";

const END: &str = "\
90 waiter done
90 waiter exit 0
90 next done
90 next exit 0
90 next-permit done
90 next-permit exit 0
";

/// The rules that a clean log breaks after these replacements.
#[track_caller]
fn broken(length: &Length, limits: &[Limit], edits: &[(&str, &str)]) -> Vec<Broken> {
    let mut expected = Expected::new(length, DEFAULT_TTL, limits).expect("the default TTL");
    expected.runs.retain(|run| ["long", "busy", "report", "pool"].contains(&run.name));
    let mut log = [BEFORE, if length.lasts == SHORT.lasts { AFTER_10_S } else { AFTER_40_S }, END].concat();
    for (from, to) in edits {
        assert!(log.contains(from), "no {from:?} in the log");
        log = log.replace(from, to);
    }
    judge(&log, &expected).iter().map(|fault| fault.broken).collect()
}

fn short(edits: &[(&str, &str)]) -> Vec<Broken> {
    broken(&SHORT, &[], edits)
}

fn long(edits: &[(&str, &str)]) -> Vec<Broken> {
    broken(&LONG, &[], edits)
}

#[test]
fn clean_logs_pass() {
    assert_eq!((short(&[]), long(&[])), (vec![], vec![]));
}

#[test]
fn overlaps_and_stale_tokens_are_rejected() {
    let early =
        [("41 waiter begin 11 long\n", ""), ("40 holder done", "39 waiter begin 11 long\n40 holder done")];
    assert_eq!(short(&early), [Overlap]);
    assert_eq!(short(&[("begin 11 pool/1", "begin 11 pool/0")]), [Overlap]);
    assert_eq!(short(&[("next begin 11", "next begin 10")]), [TokenOrder]);
}

#[test]
fn a_holder_stays_or_stops_as_its_ttl_demands() {
    assert_eq!(
        short(&[("holder done", "holder stopped"), ("holder exit 0", "holder exit 76")]),
        [HolderLost]
    );
    assert_eq!(long(&[("32 holder stopped", "40 holder stopped")]), [HolderLate]);
    assert_eq!(long(&[("holder exit 76", "holder exit 0")]), [ExitCode]);
}

#[test]
fn a_waiter_must_stay_and_run() {
    let never_ran = [("41 waiter begin 11 long\n", ""), ("90 waiter done\n", "")];
    assert_eq!(short(&never_ran), [WaiterLeft]);
    assert_eq!(short(&[("rival exit 0", "rival exit 69")]), [WaiterLeft]);
    assert_eq!(short(&[("22 nightly-rival exit 0\n", "")]), [Stuck]);
}

#[test]
fn finished_work_keeps_its_exit_code() {
    assert_eq!(short(&[("short exit 3", "short exit 0")]), [ExitCode]);
    assert_eq!(long(&[("nightly exit 0", "nightly exit 76")]), [ExitCode]);
}

#[test]
fn work_repeats_only_after_an_expiry_and_a_head_start_while_its_record_is_pending() {
    let rival = |at| {
        format!("{at} nightly-rival begin 11 report\n{at} nightly-rival worked\n{at} nightly-rival done\n")
    };
    let pending = |at| rival(at) + "59 nightly exit 70\n";
    assert_eq!(long(&[("51 nightly exit 0\n", &pending(54))]), []);
    assert_eq!(long(&[("51 nightly exit 0\n", &pending(51))]), [NotRecorded, ExitCode]);
    assert_eq!(short(&[("21 nightly exit 0\n", &pending(24))]), [NotRecorded, ExitCode]);
    let given_up = "51 nightly exit 0\n".to_owned() + &rival(54);
    assert_eq!(long(&[("51 nightly exit 0\n", &given_up)]), [NotRecorded]);
}

#[test]
fn an_idle_name_is_excused_only_after_a_stop_on_a_store_that_prolongs_grants() {
    assert_eq!(short(&[("22 next begin", "26 next begin")]), [IdleName]);
    let (after_a_stop, after_an_end) =
        (("53 waiter begin", "80 waiter begin"), ("52 next begin", "80 next begin"));
    assert_eq!(long(&[after_a_stop]), [IdleName]);
    assert_eq!(broken(&LONG, &[Limit::ProlongsGrants], &[after_a_stop]), []);
    assert_eq!(broken(&LONG, &[Limit::ProlongsGrants], &[after_an_end]), [IdleName]);
}

#[test]
fn a_workload_that_missed_the_risk_is_rejected() {
    assert_eq!(short(&[("2 next waits\n", "")]), [NoRisk]);
    assert_eq!(
        short(&[("11 short done\n", ""), ("21 short exit", "21 short done\n21 short exit")]),
        [NoRisk]
    );
    let granted =
        [("22 next begin 11 busy\n", ""), ("20 store returns", "12 next begin 11 busy\n20 store returns")];
    assert_eq!(short(&granted), [NoRisk]);
    assert_eq!(short(&[("10 store fail", "11 store fail")]), [NoRisk]);
}
