//! Sentinels: who the primary is.
//!
//! They are asked whenever a connection is opened. A failover ends the connections to the old primary, so that it is
//! followed by whoever uses one. Whom they tell is looked at like any server: one that is a replica by now is refused,
//! and they are asked again after the link's pause.

use std::collections::HashMap;
use std::sync::{Mutex, PoisonError};

use futures_util::stream::FuturesUnordered;
use leasehold_backend_common::ConfigError;
use leasehold_backend_common::net::Transport;
use leasehold_core::{BackendContext, BackendError};

use crate::error::{Does, strange};
use crate::guides::{Told, newest};
use crate::wire::Wire;
use crate::{Address, RedisConfig};

/// The Sentinels of one primary.
#[derive(Debug)]
pub(crate) struct Sentinels {
    ways: Vec<Transport>,
    primary: String,
    /// Whom they told last. Its TLS configuration is reused.
    last: Mutex<Option<((String, u16), Transport)>>,
}

impl Sentinels {
    /// Those of the configuration, if it names any. Reads certificates and keys.
    pub(crate) fn of(config: &RedisConfig) -> Result<Option<Self>, ConfigError> {
        let Address::Sentinel { sentinels, primary, .. } = &config.address else { return Ok(None) };
        let ways = sentinels.iter().map(|(host, port)| config.transport_to(host, *port));
        let ways = ways.collect::<Result<Vec<_>, _>>()?;
        Ok(Some(Sentinels { ways, primary: primary.clone(), last: Mutex::default() }))
    }

    /// The way to the primary.
    pub(crate) async fn way(
        &self,
        op: &'static str,
        config: &RedisConfig,
        context: &BackendContext,
    ) -> Result<Transport, BackendError> {
        let asked: FuturesUnordered<_> =
            self.ways.iter().map(|way| ask(op, way, config, &self.primary)).collect();
        // A failover was agreed on by a majority.
        let majority = self.ways.len() / 2 + 1;
        let address = newest(op, context, config.connect_timeout, majority, asked).await?;
        let mut last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((_, way)) = last.as_ref().filter(|(known, _)| *known == address) {
            return Ok(way.clone());
        }
        let way = config.transport_to(&address.0, address.1)?;
        *last = Some((address, way.clone()));
        Ok(way)
    }
}

/// What one Sentinel tells.
async fn ask(
    op: &'static str,
    way: &Transport,
    config: &RedisConfig,
    primary: &str,
) -> Result<Told<(String, u16)>, BackendError> {
    let question = |what: &str| redis::cmd("SENTINEL").arg(what).arg(primary).take();
    // In this order: a failover in between must not give its number to the old address.
    let questions = [question("MASTER"), question("GET-MASTER-ADDR-BY-NAME")];
    let strange = || strange(op, Does::Read);
    let [state, address] =
        <[_; 2]>::try_from(Wire::ask(op, way, config, &questions).await?).map_err(|_| strange())?;
    let state: HashMap<String, String> = redis::from_redis_value(state).map_err(|_| strange())?;
    let epoch = state.get("config-epoch").and_then(|epoch| epoch.parse().ok()).unwrap_or(0);
    let address = redis::from_redis_value(address).map_err(|_| strange())?;
    Ok(Told { epoch, what: address })
}
