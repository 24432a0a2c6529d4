//! What a store declares, in words, and which cases look whether it is true.
//!
//! A case can only see what a store does within a minute on one machine. Whether a token survives a loss of power
//! is said by the store's own tests, or by nobody, and the report does not claim it.

use leasehold_backend_common::promises::{self, Topic};
use leasehold_core::{Durability, Profile, TokenSource, TtlChange};

use crate::presence::Presence;
use crate::{CASES, Case};

/// One property, and the cases that a store without it fails.
struct Property {
    text: String,
    cases: &'static [&'static str],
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
    let promises = promises::of_profile(profile, admin, fenced).into_iter();
    promises.map(|promise| Property { cases: cases_of(promise.topic, profile), text: promise.text }).collect()
}

fn cases_of(topic: Topic, profile: &Profile) -> &'static [&'static str] {
    match topic {
        Topic::Expiry => &["expiry/grant_runs_out_on_time"],
        Topic::Ttl => &["config/ttl_out_of_range_is_refused", "config/ttl_at_the_bounds_is_granted"],
        Topic::TtlChange => match profile.ttl_change {
            TtlChange::InPlace | TtlChange::Move => &["renew/changed_ttl_reaches_the_store"],
            TtlChange::Refused => &["config/ttl_change_is_refused_where_it_is_fixed"],
            _ => &[],
        },
        Topic::Tokens => match profile.token {
            TokenSource::Value => &["fence/token_strictly_increases", "fence/grant_exceeds_its_floor"],
            TokenSource::Native => &["fence/token_strictly_increases"],
            _ => &[],
        },
        Topic::Durability if profile.durability >= Durability::Replicated => {
            &["failover/acknowledged_grant_survives"]
        }
        Topic::Durability => &[],
        Topic::Waiting => &["wait/release_wakes_a_waiter"],
        Topic::Order => {
            &["wait/waiters_are_served_past_a_cancelled_one", "wait/a_try_does_not_pass_a_waiter"]
        }
        Topic::Batches => &["renew/full_batch_is_answered", "bounds/watchdog_keeps_to_the_batch_size"],
        Topic::SharedLocks => {
            &["shared/readers_and_writers_exclude_each_other", "config/shared_mode_is_kept_or_refused"]
        }
        Topic::Semaphores => &["semaphore/limit_is_never_exceeded"],
        Topic::MinimumHold => &["config/keep_for_is_kept_or_refused"],
        Topic::QueueMode => &["config/queue_is_kept_or_refused"],
        Topic::Admin => &["admin/forced_release_compares_the_token", "name/names_round_trip_through_a_list"],
        Topic::FencedValues => {
            &["fence/resource_refuses_a_lower_token", "fence/stale_writer_changes_nothing"]
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use leasehold_core::{Declared, Expiry, MemoryBackend, Order};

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
