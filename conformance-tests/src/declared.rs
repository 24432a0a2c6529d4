//! What a store declares, in words, and which cases look whether it is true.
//!
//! A case can only see what a store does within a minute on one machine. Whether a token survives a loss of power
//! is said by the store's own tests, or by nobody, and the report does not claim it.

use std::time::Duration;

use leasehold_core::{
    Declared, Durability, Expiry, LeaseBackend, Order, Profile, TokenSource, TtlChange, WaitMode,
};

use crate::presence::Presence;
use crate::{CASES, Case};

/// For what a later version of the core may declare.
const UNKNOWN: &str = "in a way that this suite does not know";

/// One property, and the cases that a store without it fails.
struct Property {
    text: String,
    cases: &'static [&'static str],
}

/// Lists the properties that a store declares, one per line, without verifying them. See
/// [`crate::Suite::declares`].
pub fn words(backend: &dyn LeaseBackend) -> Vec<String> {
    let facets = backend.facets();
    let properties = properties(backend.profile(), facets.admin.is_some(), facets.fenced.is_some());
    properties.into_iter().map(|property| property.text).collect()
}

/// One property a line. `chosen` tells the cases of this run from those that a filter left out.
pub(crate) fn lines(presence: &Presence, chosen: impl Fn(&Case) -> bool) -> Vec<String> {
    let Ok(backend) = &presence.backend else { return Vec::new() };
    let facets = backend.facets();
    let properties = properties(backend.profile(), facets.admin.is_some(), facets.fenced.is_some());
    properties
        .iter()
        .map(|property| format!("{} ({})", property.text, looked_at(property, presence, &chosen)))
        .collect()
}

/// Whether anybody looks, in words.
fn looked_at(property: &Property, presence: &Presence, chosen: &impl Fn(&Case) -> bool) -> String {
    let cases: Vec<&Case> = CASES.iter().filter(|case| property.cases.contains(&case.name)).collect();
    let (run, skipped): (Vec<&Case>, Vec<&Case>) =
        cases.iter().partition(|case| presence.skips(case).is_none());
    let run: Vec<&str> = run.into_iter().filter(|case| chosen(case)).map(|case| case.name).collect();
    match skipped.first().and_then(|case| presence.skips(case)) {
        _ if !run.is_empty() => format!("tested by {}", run.join(", ")),
        _ if cases.is_empty() => "declared, not tested".to_owned(),
        Some(why) if skipped.len() == cases.len() => format!("declared, not tested: {why}"),
        _ => "declared, not tested in this run".to_owned(),
    }
}

fn properties(profile: &Profile, admin: bool, fenced: bool) -> Vec<Property> {
    let offered = |word: &str, is_offered: bool, cases| {
        let answer = if is_offered { "yes" } else { "not supported" };
        Property { text: format!("{word}: {answer}"), cases }
    };
    let mut all = vec![
        expiry(profile),
        Property {
            text: format!(
                "ttl: from {:?} to {}, in steps of {:?}; margin {:?}",
                profile.ttl_min,
                in_days_if_whole(profile.ttl_max),
                profile.ttl_granularity,
                profile.margin
            ),
            cases: &["config/ttl_out_of_range_is_refused", "config/ttl_at_the_bounds_is_granted"],
        },
        ttl_change(profile),
        tokens(profile),
        durability(profile),
        waiting(profile),
    ];
    // The other order is none: there is nothing to keep.
    if profile.order == Order::Fifo {
        let cases = &["wait/waiters_are_served_past_a_cancelled_one", "wait/a_try_does_not_pass_a_waiter"];
        all.push(Property { text: "order: first come, first served".to_owned(), cases });
    }
    let is_shared = profile.shared == Declared::Yes;
    all.extend([
        Property {
            text: format!("batches of at most {} renewals", profile.batch_max),
            cases: &["renew/full_batch_is_answered", "bounds/watchdog_keeps_to_the_batch_size"],
        },
        offered("shared locks", is_shared, &["shared/readers_and_writers_exclude_each_other"]),
        offered("semaphores", fenced, &["semaphore/limit_is_never_exceeded"]),
        offered("minimum hold", profile.keep_for == Declared::Yes, &["config/keep_for_is_kept_or_refused"]),
    ]);
    // The client provides these without the store's help, so their absence is no limit.
    let native: [(_, _, &[_]); 2] = [
        ("native shared mode", profile.shared, &["config/shared_mode_is_kept_or_refused"]),
        ("native queue mode", profile.queue, &["config/queue_is_kept_or_refused"]),
    ];
    for (word, declared, cases) in native {
        all.extend((declared == Declared::Yes).then(|| offered(word, true, cases)));
    }
    if admin {
        let cases = &["admin/forced_release_compares_the_token", "name/names_round_trip_through_a_list"];
        all.push(Property { text: "admin operations".to_owned(), cases });
    }
    if fenced {
        let cases = &["fence/resource_refuses_a_lower_token", "fence/stale_writer_changes_nothing"];
        all.push(Property { text: "fenced values".to_owned(), cases });
    }
    all
}

fn in_days_if_whole(duration: Duration) -> String {
    match duration.as_secs() / 86_400 {
        days @ 2.. if duration == Duration::from_secs(days * 86_400) => format!("{days} days"),
        _ => format!("{duration:?}"),
    }
}

fn expiry(profile: &Profile) -> Property {
    let how = match profile.expiry {
        Expiry::Ttl => "a time to live in each record",
        Expiry::Session => "with a session of many leases",
        Expiry::Mixed => "by a time to live, with a session, or both",
        Expiry::Connection => "with the connection that took it",
        _ => UNKNOWN,
    };
    Property { text: format!("expiry: {how}"), cases: &["expiry/grant_runs_out_on_time"] }
}

fn ttl_change(profile: &Profile) -> Property {
    let (how, cases): (_, &[_]) = match profile.ttl_change {
        TtlChange::InPlace => ("in place", &["renew/changed_ttl_reaches_the_store"]),
        TtlChange::Move => ("by moving the grant", &["renew/changed_ttl_reaches_the_store"]),
        TtlChange::Refused => ("not supported", &["config/ttl_change_is_refused_where_it_is_fixed"]),
        _ => (UNKNOWN, &[]),
    };
    Property { text: format!("ttl changed while held: {how}"), cases }
}

fn tokens(profile: &Profile) -> Property {
    let (from, cases): (_, &[_]) = match profile.token {
        TokenSource::Value => (
            "generated by the backend, above any requested floor",
            &["fence/token_strictly_increases", "fence/grant_exceeds_its_floor"],
        ),
        TokenSource::Native => ("the store's own numbers", &["fence/token_strictly_increases"]),
        _ => (UNKNOWN, &[]),
    };
    Property { text: format!("tokens: {from}"), cases }
}

fn durability(profile: &Profile) -> Property {
    let what = match profile.durability {
        Durability::Process => "no restart of the store (they then continue from the wall clock)",
        Durability::Disk => "a crash of processes and a loss of power",
        Durability::Replicated => "the loss of a minority of machines",
        _ => "something that this suite does not know",
    };
    let is_replicated = profile.durability >= Durability::Replicated;
    let cases: &[_] = if is_replicated { &["failover/acknowledged_grant_survives"] } else { &[] };
    Property { text: format!("tokens survive: {what}"), cases }
}

fn waiting(profile: &Profile) -> Property {
    let how = match profile.wait {
        WaitMode::Notify => "waiters are notified",
        WaitMode::Poll => "waiters poll",
        _ => UNKNOWN,
    };
    Property { text: format!("waiting: {how}"), cases: &["wait/release_wakes_a_waiter"] }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use leasehold_core::{MemoryBackend, Profile};

    use super::*;
    use crate::Store;

    #[test]
    fn every_case_that_is_named_exists() {
        let mut fifo = Profile::new("test").with_keep_for(Declared::No);
        (fifo.order, fifo.queue, fifo.ttl_change) = (Order::Fifo, Declared::Yes, TtlChange::Refused);
        (fifo.token, fifo.expiry, fifo.durability) =
            (TokenSource::Native, Expiry::Session, Durability::Replicated);
        let all = [Profile::new("test"), fifo].map(|profile| properties(&profile, true, true));
        for name in all.iter().flatten().flat_map(|property| property.cases) {
            assert!(CASES.iter().any(|case| case.name == *name), "{name} is no case");
        }
    }

    #[test]
    fn primitives_are_listed_whether_or_not_they_are_native() {
        let texts = |profile: &Profile, fenced| -> Vec<String> {
            properties(profile, true, fenced).into_iter().map(|property| property.text).collect()
        };
        let mut profile = Profile::new("test");
        for (fenced, answer) in [(true, "yes"), (false, "not supported")] {
            profile.shared = if fenced { Declared::Yes } else { Declared::No };
            let texts = texts(&profile, fenced);
            assert!(texts.contains(&format!("shared locks: {answer}")), "{texts:?}");
            assert!(texts.contains(&format!("semaphores: {answer}")), "{texts:?}");
            assert!(!texts.iter().any(|text| text.starts_with("native")), "{texts:?}");
        }
    }

    #[test]
    fn nothing_is_said_to_be_tested_that_is_not() {
        let store = Store::new("test", |context| async { Ok(MemoryBackend::new(context)) });
        let presence = Presence::of(Arc::new(store), Duration::from_secs(60));
        let whole = lines(&presence, |_| true);
        let of = |lines: &[String], word: &str| {
            lines.iter().find(|line| line.starts_with(word)).cloned().unwrap_or_default()
        };
        assert!(of(&whole, "tokens survive").ends_with("(declared, not tested)"), "{whole:#?}");
        assert!(of(&whole, "expiry").ends_with("(tested by expiry/grant_runs_out_on_time)"), "{whole:#?}");
        assert!(whole.iter().filter(|line| line.contains("not tested")).count() == 1, "{whole:#?}");
        let part = lines(&presence, |case| case.name.starts_with("fence/"));
        assert!(of(&part, "expiry").ends_with("(declared, not tested in this run)"), "{part:#?}");
        assert!(of(&part, "tokens:").contains("(tested by fence/token_strictly_increases"), "{part:#?}");
    }
}
