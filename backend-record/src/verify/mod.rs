//! Tries the rules of a `RecordStore` directly, because the layer's retries and polls hide a store's mistakes.
//!
//! A check first claims one of a few sets of scratch keys, so that concurrent checks do not disturb each other, and a store
//! that cannot delete does not grow.

mod changes;
mod clock;
mod contents;
mod rules;
mod swap;
mod trial;

use std::time::Duration;

use leasehold_core::{BackendError, ErrorKind, LeaseName, Thoroughness, Verification};

use crate::call::Client;
use crate::format::Data;
use rules::{APPLIED, CLOCK, FRESH, KEYS, LARGEST, LIST, WATCH};
use trial::{Scratch, Stop, TRIES, Trial};

/// How many checks can run at once.
const SETS: usize = 8;
/// Far longer than a check. The claim of one that was killed ends then.
const CLAIM_LASTS: Duration = Duration::from_secs(600);

pub(crate) async fn run(client: &Client, thoroughness: Thoroughness) -> Result<Verification, BackendError> {
    let (mut trial, mut result) = (Trial::new(client), Verification::default());
    if !client.context.may_create() {
        return Ok(result);
    }
    let name = match claim(&mut trial).await {
        Ok(Some(name)) => name,
        Ok(None) if thoroughness == Thoroughness::Quick => return Ok(result),
        Ok(None) => {
            let message =
                format!("{SETS} other checks are using the scratch records: try again in ten minutes");
            return Err(trial.call().error(ErrorKind::Unavailable, message));
        }
        // A role may be limited to the names that it uses.
        Err(Stop::Failed(error)) if error.kind() == ErrorKind::PermissionDenied => return Ok(result),
        Err(stop) => return note(&mut result, APPLIED, Err(stop)).map(|_| result),
    };
    let checked = check(&mut trial, &name, thoroughness, &mut result).await;
    // In reverse the claim comes last. What stays after an error is reused by a later check.
    for key in std::mem::take(&mut trial.written).iter().rev() {
        if trial.clear(key).await.is_err() {
            let _ = trial.clear(&key_of(&name)).await;
            break;
        }
    }
    match checked {
        Err(error) if result.broken.is_empty() => Err(error),
        _ => Ok(result),
    }
}

fn key_of(name: &str) -> String {
    format!("{}{name}", Scratch::PREFIX)
}

/// Returns the name that the claimed keys begin with, unless all sets are in use.
async fn claim(trial: &mut Trial<'_>) -> Result<Option<String>, Stop> {
    let mut is_any_claimed = false;
    for set in 0..SETS {
        let name = format!("{}verify/{set}", LeaseName::RESERVED);
        let key = key_of(&name);
        for _ in 0..TRIES {
            let seen = trial.read(&key).await?;
            let claimed_us = seen.record.and_then(|(_, data)| data.claimed_us);
            if claimed_us.is_some_and(|at| Duration::from_micros(at.abs_diff(seen.now_us)) < CLAIM_LASTS) {
                is_any_claimed = true;
                break;
            }
            let claim = Scratch { claimed_us: Some(seen.now_us), filler: String::new() };
            if trial.write(&key, seen.version.as_deref(), &claim).await?.is_some() {
                return Ok(Some(name));
            }
        }
    }
    trial::require(is_any_claimed, APPLIED, "It was reported as a conflict").map(|()| None)
}

async fn check(
    trial: &mut Trial<'_>,
    name: &str,
    thoroughness: Thoroughness,
    result: &mut Verification,
) -> Result<(), BackendError> {
    let (key, similar) = (key_of(&format!("{name}/record")), format!("{name}/key"));
    trial.open_second().await;
    let (swapped, had_second) = (swap::check(trial, &key).await, trial.close_second().await);
    match swapped {
        Ok(followed) => {
            result.followed.extend(followed.into_iter().filter(|rule| had_second || *rule != FRESH))
        }
        Err(stop) => return note(result, APPLIED, Err(stop)).map(drop),
    }
    if thoroughness == Thoroughness::Quick {
        return Ok(());
    }
    if note(result, KEYS, contents::keys(trial, &similar).await)? {
        note(result, LIST, contents::list(trial, &similar).await)?;
    }
    note(result, CLOCK, clock::check(trial, &key).await)?;
    note(result, WATCH, changes::check(trial, &key).await)?;
    note(result, LARGEST, contents::largest(trial, &key).await).map(drop)
}

/// Notes the outcome of the check of `rule`, and returns whether it was followed.
fn note(
    result: &mut Verification,
    rule: &'static str,
    outcome: Result<bool, Stop>,
) -> Result<bool, BackendError> {
    match outcome {
        Ok(is_tried) => {
            result.followed.extend(is_tried.then_some(rule));
            Ok(is_tried)
        }
        Err(Stop::Broken(rule, observed)) => {
            result.broken.push(format!("{rule} {observed}."));
            Ok(false)
        }
        Err(Stop::Failed(error)) => Err(error),
    }
}
