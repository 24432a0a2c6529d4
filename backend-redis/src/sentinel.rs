//! Sentinels: who the primary is.
//!
//! 1. They are asked whenever a connection is opened. Whom they tell is looked at like any server: one that is a replica by
//!    now is refused, and they are asked again after the link's pause.
//! 2. An old primary may go on answering: Sentinels demote it ten seconds after a failover, or when they reach it again. So
//!    each of them is polled over a connection that stays, and connections from before the latest failover are closed.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use futures_util::future::{Either, select};
use futures_util::stream::FuturesUnordered;
use leasehold_backend_common::ConfigError;
use leasehold_backend_common::net::Transport;
use leasehold_core::{BackendContext, BackendError};
use tokio::task::JoinSet;

use crate::core::Store;
use crate::error::{Does, strange};
use crate::guides::{Told, newest};
use crate::wire::Wire;
use crate::{Address, RedisConfig};

/// Between two polls of one Sentinel.
const POLL_EVERY: Duration = Duration::from_secs(1);

/// What Sentinels know of a primary; zeros of a server that none watches.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Watched {
    /// Grows with every failover.
    pub(crate) epoch: u64,
    /// Also those that are away: they may be back, and take over.
    pub(crate) replicas: u32,
}

/// The Sentinels of one primary.
#[derive(Debug)]
pub(crate) struct Sentinels {
    ways: Vec<Transport>,
    primary: String,
    /// Whom they told last. Its TLS configuration is reused.
    last: Mutex<Option<((String, u16), Transport)>>,
    /// One task for each Sentinel. They end with this.
    polls: Mutex<JoinSet<()>>,
}

impl Sentinels {
    /// Those of the configuration, if it names any. Reads certificates and keys.
    pub(crate) fn of(config: &RedisConfig) -> Result<Option<Self>, ConfigError> {
        let Address::Sentinel { sentinels, primary, .. } = &config.address else { return Ok(None) };
        let ways = sentinels.iter().map(|(host, port)| config.transport_to(host, *port));
        let ways = ways.collect::<Result<Vec<_>, _>>()?;
        Ok(Some(Sentinels {
            ways,
            primary: primary.clone(),
            last: Mutex::default(),
            polls: Mutex::default(),
        }))
    }

    /// The way to the primary.
    pub(crate) async fn way(
        &self,
        op: &'static str,
        config: &RedisConfig,
        context: &BackendContext,
    ) -> Result<(Transport, Watched), BackendError> {
        let asked: FuturesUnordered<_> =
            self.ways.iter().map(|way| ask_once(op, way, config, &self.primary)).collect();
        // A failover was agreed on by a majority.
        let majority = self.ways.len() / 2 + 1;
        let (address, watched) = newest(op, context, config.connect_timeout, majority, asked).await?;
        let mut last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((_, way)) = last.as_ref().filter(|(known, _)| *known == address) {
            return Ok((way.clone(), watched));
        }
        let way = config.transport_to(&address.0, address.1)?;
        *last = Some((address, way.clone()));
        Ok((way, watched))
    }

    fn polls(&self) -> MutexGuard<'_, JoinSet<()>> {
        self.polls.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// From now on `store` leaves a primary that was replaced.
    pub(crate) fn follow_failovers(&self, store: &Arc<Store>) {
        for way in &self.ways {
            let (config, context) = (store.config.clone(), store.context.clone());
            let polling = poll(Arc::downgrade(store), way.clone(), self.primary.clone(), config, context);
            self.polls().spawn_on(polling, store.context.io());
        }
    }

    /// Ends the polls.
    pub(crate) fn close(&self) {
        self.polls().abort_all();
    }
}

/// Polls one Sentinel. Its errors are for the next connect to report.
async fn poll(
    store: Weak<Store>,
    way: Transport,
    primary: String,
    config: RedisConfig,
    context: BackendContext,
) {
    const OP: &str = "follow";
    let mut kept: Option<Wire> = None;
    loop {
        let due = context.now() + POLL_EVERY;
        context.sleep_until(due).await;
        // Sleeps end at once when the watchdog has stopped.
        if context.now() < due {
            return;
        }
        let asked = Box::pin(async {
            let wire = match kept.take() {
                Some(wire) => wire,
                None => Wire::connect(OP, &way).await?,
            };
            ask(OP, &wire, &way, &config, &primary).await.map(|told| (wire, told.epoch))
        });
        let limit = context.sleep_until(context.now() + config.connect_timeout);
        let Either::Left((Ok((wire, epoch)), _)) = select(asked, limit).await else { continue };
        kept = Some(wire);
        let Some(store) = store.upgrade() else { return };
        store.leave_primaries_before(epoch);
    }
}

/// Host and port of the primary, and what else is known of it.
type Primary = ((String, u16), Watched);

async fn ask_once(
    op: &'static str,
    way: &Transport,
    config: &RedisConfig,
    primary: &str,
) -> Result<Told<Primary>, BackendError> {
    ask(op, &Wire::connect(op, way).await?, way, config, primary).await
}

/// What one Sentinel tells.
async fn ask(
    op: &'static str,
    wire: &Wire,
    way: &Transport,
    config: &RedisConfig,
    primary: &str,
) -> Result<Told<Primary>, BackendError> {
    let question = |what: &str| redis::cmd("SENTINEL").arg(what).arg(primary).take();
    // In this order: a failover in between must not give its number to the old address.
    let questions = [question("MASTER"), question("GET-MASTER-ADDR-BY-NAME")];
    let strange = || strange(op, Does::Read);
    let [state, address] =
        <[_; 2]>::try_from(wire.ask(op, way, config, &questions).await?).map_err(|_| strange())?;
    let state: HashMap<String, String> = redis::from_redis_value(state).map_err(|_| strange())?;
    let epoch = state.get("config-epoch").and_then(|epoch| epoch.parse().ok()).unwrap_or(0);
    let address = redis::from_redis_value(address).map_err(|_| strange())?;
    let replicas = state.get("num-slaves").and_then(|count| count.parse().ok()).unwrap_or(0);
    Ok(Told { epoch, what: (address, Watched { epoch, replicas }) })
}
