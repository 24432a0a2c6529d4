//! What a lease on etcd costs in requests, writes and packets.

use std::net::SocketAddr;

use leasehold_core::{LeaseClient, Watchdog};
use leasehold_etcd::{Endpoint, EtcdBackend, EtcdConfig};
use leasehold_testkit::etcd::{EtcdOptions, EtcdServer};
use leasehold_testkit::proxy::{Framing, Proxy};

use crate::beside::{self, Effort, Store, users_runtime};
use crate::memory::Failure;
use crate::packets;
use crate::report::Report;

struct Etcd<const ON_DISK: bool> {
    server: EtcdServer,
    client: LeaseClient,
    backend: EtcdBackend,
    watchdog: Watchdog,
}

/// A backend that reaches its server at this address.
async fn connect(addr: SocketAddr, watchdog: &Watchdog) -> Result<EtcdBackend, Failure> {
    let endpoint = Endpoint { host: addr.ip().to_string(), port: addr.port() };
    Ok(EtcdBackend::connect(EtcdConfig::new([endpoint]), watchdog.context()).await?)
}

impl<const ON_DISK: bool> Store for Etcd<ON_DISK> {
    const NAME: &'static str = "etcd";
    // A keep-alive, a look at its keys, and one at the lease's own list.
    const KEPT_BY: Option<(&'static str, f64)> = Some(("shared lease", 3.0));
    const REFUSED_MAX: Option<f64> = Some(6.0);

    async fn open() -> Result<Self, Failure> {
        let server = EtcdOptions::new().on_disk(ON_DISK).start()?;
        let watchdog = Watchdog::start()?;
        let backend = connect(server.addr(), &watchdog).await?;
        let client = LeaseClient::new(backend.clone(), &watchdog);
        Ok(Etcd { server, client, backend, watchdog })
    }

    fn url(&self) -> String {
        format!("etcd://{}/bench", self.server.addr())
    }

    fn client(&self) -> &LeaseClient {
        &self.client
    }

    fn watchdog(&self) -> &Watchdog {
        &self.watchdog
    }

    fn requests(&self) -> u64 {
        self.backend.counters().0
    }

    fn writes(&self) -> Result<u64, Failure> {
        Ok(self.server.proposals())
    }

    fn keepers(&self) -> usize {
        self.backend.sizes().1
    }
}

/// Measures everything.
///
/// # Errors
/// The server's, or when a name is held by somebody.
pub fn measure(report: &mut Report, effort: Effort) -> Result<(), Failure> {
    beside::measure::<Etcd<true>>(report, effort)?;
    users_runtime()?.block_on(async {
        let store = Etcd::<true>::open().await?;
        let proxy = Proxy::start(store.server.addr(), Framing::Reads)?;
        let client = LeaseClient::new(connect(proxy.addr(), &store.watchdog).await?, &store.watchdog);
        packets::measure(report, Etcd::<true>::NAME, &proxy, &client).await
    })
}

/// The counts alone.
///
/// # Errors
/// As [`measure`].
pub fn count(report: &mut Report) -> Result<(), Failure> {
    beside::count::<Etcd<false>>(report)
}
