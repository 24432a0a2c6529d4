//! One way to hold a client's requests, whether they pass through the proxy or through a [`Gate`].

use std::time::Duration;

use leasehold_fault_proxy::{Action, Proxy, Rule, When};

use crate::{Bench, Failed, Gate, Node};

/// How long to wait for the reply to a request whose sender has given up. None comes if the server has closed
/// the connection.
const REPLY_WITHIN: Duration = Duration::from_millis(500);

/// Stands between one client and the store.
pub(crate) enum Valve {
    Proxy(Proxy),
    Gate(Gate),
}

/// A valve that lets some requests pass and holds the rest, until it is opened or dropped.
pub(crate) enum Armed<'a> {
    Proxy { proxy: &'a Proxy, passing: Rule, holding: Rule },
    Gate(&'a Gate),
}

impl Valve {
    /// Connects a new client through a valve. The harness's gate is preferred: it sees steps, not packets.
    pub(crate) async fn connect(bench: &Bench) -> Result<(Node, Valve), Failed> {
        if let Ok(gated) = bench.store().gated() {
            let gate = Gate::new();
            let node =
                bench.node_over(async |context| Ok(gated.connect_gated(context, gate.clone()).await?));
            return Ok((node.await?, Valve::Gate(gate)));
        }
        Valve::through_proxy(bench).await
    }

    /// Connects a new client through the proxy, whether or not the harness has a gate.
    pub(crate) async fn through_proxy(bench: &Bench) -> Result<(Node, Valve), Failed> {
        let over_tcp = bench.store().over_tcp().map_err(Failed::new)?;
        let proxy = bench.proxy(over_tcp)?;
        let node = bench.node_over(async |context| Ok(over_tcp.connect_at(context, proxy.addr()).await?));
        Ok((node.await?, Valve::Proxy(proxy)))
    }

    /// Lets `requests` more pass, and holds all later ones on every connection.
    pub(crate) fn close_after(&self, requests: u64) -> Armed<'_> {
        match self {
            Valve::Proxy(proxy) => {
                // The first rule takes a message, so the second sees only those that the first has left.
                let passing = proxy.times(requests, When::request(), Action::Delay(Duration::ZERO));
                Armed::Proxy { proxy, passing, holding: proxy.always(When::request(), Action::Hold) }
            }
            Valve::Gate(gate) => {
                gate.close_after(requests);
                Armed::Gate(gate)
            }
        }
    }
}

impl Armed<'_> {
    /// The number of requests so far, passed or held.
    pub(crate) fn requests(&self) -> u64 {
        match self {
            Armed::Proxy { passing, holding, .. } => passing.hits() + holding.hits(),
            Armed::Gate(gate) => gate.arrived(),
        }
    }

    pub(crate) fn is_holding(&self) -> bool {
        match self {
            Armed::Proxy { holding, .. } => holding.hits() > 0,
            Armed::Gate(gate) => gate.is_holding(),
        }
    }

    /// Waits until a request is held.
    pub(crate) async fn holding(&self) {
        match self {
            Armed::Proxy { holding, .. } => holding.hit().await,
            Armed::Gate(gate) => gate.holding().await,
        }
    }

    /// Delivers the held requests. The future completes when the store has had them, as far as that shows.
    pub(crate) fn open(self, bench: &Bench) -> impl Future<Output = ()> {
        let reply = match &self {
            Armed::Proxy { proxy, .. } => Some(proxy.once(When::reply(), Action::Watch)),
            Armed::Gate(_) => None,
        };
        drop(self);
        async move {
            match reply {
                Some(reply) => drop(tokio::time::timeout(REPLY_WITHIN, reply.hit()).await),
                None => bench.settle().await,
            }
        }
    }
}

impl Drop for Armed<'_> {
    fn drop(&mut self) {
        match self {
            Armed::Proxy { passing, holding, .. } => {
                holding.cancel();
                passing.cancel();
                holding.release();
            }
            Armed::Gate(gate) => gate.open(),
        }
    }
}
