//! What a lease on ZooKeeper costs in requests, writes and packets.

use std::net::SocketAddr;

use leasehold_core::{LeaseClient, Watchdog};
use leasehold_testkit::proxy::{Framing, Proxy};
use leasehold_testkit::zk::{ZkOptions, ZkServer};
use leasehold_zk::{Endpoint, ZkBackend, ZkConfig};

use crate::beside::{self, Effort, Store, users_runtime};
use crate::memory::Failure;
use crate::packets;
use crate::report::Report;

struct Zk<const ON_DISK: bool> {
    server: ZkServer,
    client: LeaseClient,
    backend: ZkBackend,
    watchdog: Watchdog,
}

/// A backend that reaches its server at this address.
async fn connect(addr: SocketAddr, watchdog: &Watchdog) -> Result<ZkBackend, Failure> {
    let endpoint = Endpoint { host: addr.ip().to_string(), port: addr.port() };
    Ok(ZkBackend::connect(ZkConfig::new([endpoint]), watchdog.context()).await?)
}

impl<const ON_DISK: bool> Store for Zk<ON_DISK> {
    const NAME: &'static str = "zk";
    // A heartbeat, which looks at the session's nodes too.
    const KEPT_BY: Option<(&'static str, f64)> = Some(("session", 1.0));
    const REFUSED_MAX: Option<f64> = Some(6.0);

    async fn open() -> Result<Self, Failure> {
        // Above the stock limit: fifty processes connect from one address.
        let server = ZkOptions::new().on_disk(ON_DISK).line("maxClientCnxns=0").start()?;
        let watchdog = Watchdog::start()?;
        let backend = connect(server.addr(), &watchdog).await?;
        let client = LeaseClient::new(backend.clone(), &watchdog);
        Ok(Zk { server, client, backend, watchdog })
    }

    fn url(&self) -> String {
        format!("zk://{}/bench?max_client_cnxns=0", self.server.addr())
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
        let answer = self.server.ask("srvr")?;
        let zxid = answer.lines().find_map(|line| line.strip_prefix("Zxid: 0x"));
        Ok(u64::from_str_radix(zxid.ok_or("the server tells no zxid")?.trim(), 16)?)
    }

    /// The paths of 10,000 leases fill two sessions.
    fn keepers(&self) -> usize {
        2
    }
}

/// Measures everything.
///
/// # Errors
/// The server's, or when a name is held by somebody.
pub fn measure(report: &mut Report, effort: Effort) -> Result<(), Failure> {
    beside::measure::<Zk<true>>(report, effort)?;
    users_runtime()?.block_on(async {
        let store = Zk::<true>::open().await?;
        let proxy = Proxy::start(store.server.addr(), Framing::Reads)?;
        let client = LeaseClient::new(connect(proxy.addr(), &store.watchdog).await?, &store.watchdog);
        packets::measure(report, Zk::<true>::NAME, &proxy, &client).await
    })
}

/// The counts alone.
///
/// # Errors
/// As [`measure`].
pub fn count(report: &mut Report) -> Result<(), Failure> {
    beside::count::<Zk<false>>(report)
}
