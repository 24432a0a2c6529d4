//! A harness whose store sends a third of its replies late.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use leasehold_core::{BackendContext, BackendError, Effect, ErrorKind, LeaseBackend, async_trait};
use leasehold_fault_proxy::{Action, Framing, Proxy, Rule, When};

use super::Condition;
use crate::{Harness, OverTcp};

const LATE_BY: Duration = Duration::from_millis(80);
const ONE_IN: u32 = 3;
/// What a harness without a proxy is asked for.
pub(crate) const JITTER: Condition = Condition::Delay { by: LATE_BY, one_in: ONE_IN };

/// A proxy in front of `server` that adds the jitter, and its rule.
pub(crate) fn proxy(server: SocketAddr) -> std::io::Result<(Arc<Proxy>, Rule)> {
    let proxy = Proxy::start(server, Framing::Reads)?;
    let rule = proxy.always(When::reply().one_in(ONE_IN), Action::Delay(LATE_BY));
    Ok((Arc::new(proxy), rule))
}

/// Always in real time. It has no fault hooks, because they may rely on a proxy of the inner harness.
pub(crate) struct Jittery {
    pub(crate) inner: Box<dyn Harness>,
    /// Without one, the inner harness delays the replies.
    pub(crate) proxy: Option<Arc<Proxy>>,
}

impl Jittery {
    fn tcp(&self) -> (&dyn OverTcp, &Proxy) {
        let tcp = self.inner.over_tcp().ok().zip(self.proxy.as_deref());
        tcp.expect("`over_tcp` has checked both")
    }
}

#[async_trait]
impl Harness for Jittery {
    fn name(&self) -> &'static str {
        self.inner.name()
    }

    async fn connect(&self, context: BackendContext) -> Result<Arc<dyn LeaseBackend>, BackendError> {
        if let Ok(tcp) = self.over_tcp() {
            return tcp.connect_at(context, tcp.server()).await;
        }
        // why: no client exists yet.
        let failed =
            |why| BackendError::new(ErrorKind::ConfigInvalid, Effect::None, self.name(), "connect", why);
        self.inner.control().begin(JITTER).await.map_err(failed)?;
        self.inner.connect(context).await
    }

    fn is_shared(&self) -> bool {
        self.inner.is_shared()
    }

    fn over_tcp(&self) -> Result<&dyn OverTcp, &'static str> {
        self.inner.over_tcp()?;
        self.proxy.as_ref().map(|_| self as &dyn OverTcp).ok_or("the harness adds the jitter itself")
    }

    fn isolated(&self, namespace: &str) -> Result<Box<dyn Harness>, &'static str> {
        Ok(Box::new(Jittery { inner: self.inner.isolated(namespace)?, proxy: self.proxy.clone() }))
    }
}

#[async_trait]
impl OverTcp for Jittery {
    fn server(&self) -> SocketAddr {
        self.tcp().1.addr()
    }

    async fn connect_at(
        &self,
        context: BackendContext,
        addr: SocketAddr,
    ) -> Result<Arc<dyn LeaseBackend>, BackendError> {
        self.tcp().0.connect_at(context, addr).await
    }

    fn leases_outlive_connections(&self) -> bool {
        self.tcp().0.leases_outlive_connections()
    }

    fn calls_are_one_request(&self) -> bool {
        self.tcp().0.calls_are_one_request()
    }

    fn reconnects_with_backoff(&self) -> bool {
        self.tcp().0.reconnects_with_backoff()
    }
}
