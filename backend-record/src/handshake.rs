//! What a store checks once, when a client connects.

use std::time::Duration;

use leasehold_core::{BackendError, ErrorKind};

use crate::call::Client;
use crate::pool::Does;

/// Far more than any store needs.
const STEPS_MAX: usize = 64;
/// Enough for a few writes that are each throttled twice.
const PAUSES_MAX: usize = 8;
/// Some servers take one write a second for each key.
const PAUSE_MIN: Duration = Duration::from_secs(1);
/// A server that asks for more is overloaded, and the caller decides whether to wait.
const PAUSE_MAX: Duration = Duration::from_secs(2);

enum Step {
    Last,
    NotLast,
    Throttled(Duration),
}

/// Sends each step as a request of its own, so that each has the whole timeout. A throttled one is repeated.
pub(crate) async fn run(client: &Client) -> Result<(), BackendError> {
    let (mut call, mut pauses) = (client.call("connect", None), 0);
    for _ in 0..STEPS_MAX {
        let may_pause = pauses < PAUSES_MAX;
        // A step touches no record, and may be sent twice.
        let step = call.send(Does::Read, move |store| {
            Box::pin(async move {
                match store.handshake().await {
                    Ok(is_done) => Ok(if is_done { Step::Last } else { Step::NotLast }),
                    Err(error)
                        if may_pause && error.is_throttled() && error.retry_after() <= Some(PAUSE_MAX) =>
                    {
                        Ok(Step::Throttled(error.retry_after().unwrap_or_default()))
                    }
                    Err(error) => Err(error),
                }
            })
        });
        match step.await? {
            Step::Last => return Ok(()),
            Step::NotLast => {}
            Step::Throttled(pause) => {
                pauses += 1;
                client.context.sleep(pause.max(PAUSE_MIN)).await;
            }
        }
    }
    Err(call.error(
        ErrorKind::Unavailable,
        "the checks of the server did not finish, because it is busy: try again",
    ))
}
