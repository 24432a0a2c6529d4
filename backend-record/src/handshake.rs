//! What a store checks once, when a client connects.

use std::time::Duration;

use leasehold_core::backend::Backoff;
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
/// How often steps that timed out are repeated. The pauses add up to about fifteen timeouts.
const REPEATS_MAX: u32 = 4;

enum Step {
    Last,
    NotLast,
    Throttled(Duration),
}

/// Sends each step as a request of its own, so that each has the whole timeout. A throttled one is repeated, and so is
/// one that times out on a server that answers other requests.
pub(crate) async fn run(client: &Client) -> Result<(), BackendError> {
    let (mut call, mut pauses, mut repeats) = (client.call("connect", None), 0, 0);
    for sent in 0..STEPS_MAX {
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
        let answer = step.await;
        match answer {
            Ok(Step::Last) => return Ok(()),
            Ok(Step::NotLast) => {}
            Ok(Step::Throttled(pause)) => {
                pauses += 1;
                client.context.sleep(pause.max(PAUSE_MIN)).await;
            }
            // The steps of a fleet can queue for one object. If each client started over, the queue would only grow.
            Err(error) if error.kind() == ErrorKind::Timeout && sent > 0 && repeats < REPEATS_MAX => {
                call.read_meta().await?;
                let pause = Backoff::new(client.options.op_timeout, Duration::MAX).after(repeats);
                let pause = (pause / 2).saturating_add(pause.mul_f64(fastrand::f64()));
                repeats += 1;
                client.context.restart_timeouts(client.context.now() + pause);
                client.context.sleep(pause).await;
            }
            Err(error) => return Err(error),
        }
    }
    Err(call.error(
        ErrorKind::Unavailable,
        "the checks of the server did not finish, because it is busy: try again",
    ))
}
