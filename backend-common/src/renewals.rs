//! The answers to a batch of renewals.

use std::collections::BTreeMap;

use leasehold_core::{BackendError, ErrorKind, RenewAnswer, Renewal};

use crate::{Does, Errors};

/// The answer to one renewal.
pub type Answer = Result<RenewAnswer, BackendError>;

/// Sorts answers that are tagged with the index of their renewal, and adds the lease's name to each error. A renewal without
/// an answer has an unknown outcome.
pub fn in_order(
    store: &'static str,
    renewals: &[Renewal],
    mut answers: BTreeMap<usize, Answer>,
) -> Vec<Answer> {
    let missing = || Err(Errors::new(store).unanswered("renew", Does::Write, ErrorKind::Other, "no answer"));
    let answer = |(at, renewal): (usize, &Renewal)| {
        answers.remove(&at).unwrap_or_else(missing).map_err(|e| e.with_name(&renewal.claim.name))
    };
    renewals.iter().enumerate().map(answer).collect()
}
