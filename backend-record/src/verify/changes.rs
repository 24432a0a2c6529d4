//! The rule of watches.

use std::future::ready;
use std::time::Duration;

use futures_util::StreamExt;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use super::rules::WATCH;
use super::trial::{Scratch, Stop, Trial};
use crate::error::StoreError;

/// A change may be lost or late, so each of these writes waits twice as long as the last.
const WRITES: u32 = 5;
const FIRST_WAIT: Duration = Duration::from_millis(250);

/// A task that returns whether it has seen a change. It ends when this is dropped.
struct Watcher(JoinHandle<Result<bool, StoreError>>);

impl Drop for Watcher {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Returns whether the rule could be tried. A subscription may fail or end: waiters then know that they must poll.
pub(super) async fn check(trial: &mut Trial<'_>, key: &str) -> Result<bool, Stop> {
    let client = trial.client;
    let (context, of_all) = (&client.context, client.options.can_watch);
    if !of_all && client.options.key_watches == 0 {
        return Ok(false);
    }
    let (connect, watched) = (client.watch.connector(), key.to_owned());
    let (subscribed, is_subscribed) = oneshot::channel();
    let mut watcher = Watcher(context.io().spawn(async move {
        let mut connection = connect().await?;
        let mut changes = match of_all {
            true => connection.watch().await?.filter(move |key| ready(*key == watched)).map(drop).boxed(),
            false => connection.watch_key(&watched).await?.map(drop).boxed(),
        };
        let _ = subscribed.send(());
        Ok(changes.next().await.is_some())
    }));
    let limit = client.options.connect_timeout + client.options.op_timeout;
    if context.timeout(limit, is_subscribed).await != Some(Ok(())) {
        return Ok(false);
    }
    for round in 0..WRITES {
        trial.put(key, &Scratch::default()).await?;
        if let Some(ended) = context.timeout(FIRST_WAIT * (1 << round), &mut watcher.0).await {
            return Ok(matches!(ended, Ok(Ok(true))));
        }
    }
    Err(Stop::Broken(WATCH, format!("It reported none of {WRITES} writes of {key:?}")))
}
