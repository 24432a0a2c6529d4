//! The newest of several answers about where servers are.
//!
//! All nodes are asked at once. One that was cut off tells what was true before: each answer has a number that grows with
//! every change, and the largest one counts.

use std::time::Duration;

use futures_util::{Stream, StreamExt as _};
use leasehold_core::{BackendContext, BackendError, ErrorKind};

use crate::error::refused;

/// Once one has answered, the others have so long: one that hangs is not waited for by every connection.
const OTHERS_AWAITED: Duration = Duration::from_millis(500);

/// One answer.
#[derive(Debug)]
pub(crate) struct Told<T> {
    /// Grows with every change.
    pub(crate) epoch: u64,
    pub(crate) what: T,
}

/// Collects up to `enough` answers. Waits for `limit` until the first one, and for [`OTHERS_AWAITED`] after it.
///
/// # Errors
/// The last error, if nobody answered. If nobody failed either, the list is empty.
pub(crate) async fn gather<T>(
    context: &BackendContext,
    limit: Duration,
    enough: usize,
    mut asked: impl Stream<Item = Result<T, BackendError>> + Unpin,
) -> Result<Vec<T>, BackendError> {
    let (mut answers, mut trouble, mut give_up) = (Vec::new(), None, context.now() + limit);
    while answers.len() < enough {
        match context.timeout_at(give_up, asked.next()).await.flatten() {
            Some(Ok(answer)) => {
                if answers.is_empty() {
                    give_up = context.now() + OTHERS_AWAITED;
                }
                answers.push(answer);
            }
            Some(Err(error)) => trouble = Some(error),
            None => break,
        }
    }
    trouble.filter(|_| answers.is_empty()).map_or(Ok(answers), Err)
}

/// The first of the answers with the largest epoch.
pub(crate) fn newest<T>(op: &'static str, answers: Vec<Told<T>>) -> Result<T, BackendError> {
    let newest = answers.into_iter().rev().max_by_key(|told| told.epoch).map(|told| told.what);
    newest.ok_or_else(|| refused(op, ErrorKind::Unavailable, "no Sentinel or cluster seed node responds"))
}
