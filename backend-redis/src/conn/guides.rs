//! The newest of several answers about where servers are.
//!
//! All nodes are asked at once. One that was cut off tells what was true before: each answer has a number that grows with
//! every change, and the largest one counts.

use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::{Either, select};
use futures_util::stream::FuturesUnordered;
use leasehold_core::{BackendContext, BackendError, ErrorKind};

use crate::error::refused;

/// Once one has answered, the others have so long: one that hangs is not waited for by every connection.
pub(crate) const OTHERS_AWAITED: Duration = Duration::from_millis(500);

/// One answer.
#[derive(Debug)]
pub(crate) struct Told<T> {
    /// Grows with every change.
    pub(crate) epoch: u64,
    pub(crate) what: T,
}

/// What those tell who have heard of the latest change. `enough` answers are waited for, and `limit` for the first.
pub(crate) async fn newest<T>(
    op: &'static str,
    context: &BackendContext,
    limit: Duration,
    enough: usize,
    mut asked: FuturesUnordered<impl Future<Output = Result<Told<T>, BackendError>>>,
) -> Result<T, BackendError> {
    let (mut answers, mut newest, mut trouble) = (0, None::<Told<T>>, None);
    let mut patience = context.sleep_until(context.now() + limit);
    while answers < enough {
        let next = match select(asked.next(), &mut patience).await {
            Either::Left((next, _)) => next,
            Either::Right(_) => break,
        };
        match next {
            Some(Ok(told)) => {
                if answers == 0 {
                    patience = context.sleep_until(context.now() + OTHERS_AWAITED);
                }
                answers += 1;
                if newest.as_ref().is_none_or(|known| told.epoch > known.epoch) {
                    newest = Some(told);
                }
            }
            Some(Err(error)) => trouble = Some(error),
            None => break,
        }
    }
    let silence = || refused(op, ErrorKind::Unavailable, "no Sentinel or cluster seed node responds");
    newest.map(|told| told.what).ok_or_else(|| trouble.unwrap_or_else(silence))
}
