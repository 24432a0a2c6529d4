//! A lease on ZooKeeper beside what any lease on ZooKeeper needs.
//!
//! The yardstick is an ephemeral node that is made and deleted, by the same library in one session: no place in a line, no
//! token but the zxid, nobody woken. A session that keeps leases has to live on while its program computes, so that ours
//! are driven by a thread of their own, and the bare one by the same. What that costs is shown beside it, by a session that
//! the caller's runtime drives.

use std::net::SocketAddr;
use std::time::Duration;

use leasehold_core::{LeaseClient, LeaseName, Watchdog};
use leasehold_testkit::proxy::{Framing, Proxy};
use leasehold_testkit::zk::{ZkOptions, ZkServer};
use leasehold_zk::{Endpoint, ZkBackend, ZkConfig};
use zookeeper_client::{Acls, Client, CreateMode};

use crate::beside::{self, Bare, Effort, MANY, Pairs, Store, compare, users_runtime};
use crate::memory::Failure;
use crate::packets;
use crate::report::{Report, Target};

struct Zk<const ON_DISK: bool> {
    server: ZkServer,
    client: LeaseClient,
    backend: ZkBackend,
    watchdog: Watchdog,
}

#[derive(Clone)]
struct BareZk(Client);

/// A backend that reaches its server at this address.
async fn connect(addr: SocketAddr, watchdog: &Watchdog) -> Result<ZkBackend, Failure> {
    let endpoint = Endpoint { host: addr.ip().to_string(), port: addr.port() };
    Ok(ZkBackend::connect(ZkConfig::new([endpoint]), watchdog.context()).await?)
}

impl<const ON_DISK: bool> Store for Zk<ON_DISK> {
    const NAME: &'static str = "zk";
    const BARE: &'static str = "create and delete";
    const RATIOS: [f64; 2] = [0.85, 0.8];
    // A heartbeat, which looks at the session's nodes too.
    const KEPT_BY: Option<(&'static str, f64)> = Some(("session", 1.0));
    const REFUSED_MAX: Option<f64> = Some(6.0);

    type Bare = BareZk;

    async fn open() -> Result<Self, Failure> {
        // Above the stock limit: fifty processes connect from one address.
        let server = ZkOptions::new().on_disk(ON_DISK).line("maxClientCnxns=0").start()?;
        let watchdog = Watchdog::start()?;
        let backend = connect(server.addr(), &watchdog).await?;
        let client = LeaseClient::new(backend.clone(), &watchdog);
        Ok(Zk { server, client, backend, watchdog })
    }

    fn url(&self) -> String {
        format!("zk://{}/bench", self.server.addr())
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

    async fn bare(&self, names: &[LeaseName]) -> Result<Vec<BareZk>, Failure> {
        let connecting = BareZk::connect(self.server.addr());
        let client = self.watchdog.context().io().spawn(connecting).await??;
        Ok(vec![client; names.len()])
    }
}

impl BareZk {
    /// A session that is driven by the runtime that polls this.
    async fn connect(addr: SocketAddr) -> Result<Self, Failure> {
        let connector = Client::connector().with_session_timeout(Duration::from_secs(30));
        let client = connector.connect(&addr.to_string()).await?;
        client.mkdir("/raw", &CreateMode::Persistent.with_acls(Acls::anyone_all())).await?;
        Ok(BareZk(client))
    }
}

impl Bare for BareZk {
    async fn pair(&self, name: &LeaseName) -> Result<(), Failure> {
        let path = format!("/raw/{}", name.as_str().replace('/', "-"));
        let ephemeral = CreateMode::Ephemeral.with_acls(Acls::anyone_all());
        // Fails where the node is there.
        self.0.create(&path, b"0123456789abcdef0123456789abcdef", &ephemeral).await?;
        self.0.delete(&path, None).await?;
        Ok(())
    }
}

/// The least that a lock with a queue sends: a sequential node, the list behind it, and a delete.
#[derive(Clone)]
struct Recipe(Client);

impl Bare for Recipe {
    async fn pair(&self, name: &LeaseName) -> Result<(), Failure> {
        let dir = format!("/raw/queue-{}", name.as_str().replace('/', "-"));
        let (path, mode) =
            (format!("{dir}/n"), CreateMode::EphemeralSequential.with_acls(Acls::anyone_all()));
        let created = self.0.create(&path, b"0123456789abcdef0123456789abcdef", &mode);
        if let Err(zookeeper_client::Error::NoNode) = self.0.list_children(&dir).await {
            // The first pair, which only warms up.
            return Ok(self.0.mkdir(&dir, &CreateMode::Persistent.with_acls(Acls::anyone_all())).await?);
        }
        Ok(self.0.delete(&format!("{path}{}", created.await?.1), None).await?)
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
        packets::measure(report, Zk::<true>::NAME, &proxy, &client).await?;
        let recipe = Recipe(store.bare(&beside::names("recipe", 1)?).await?.remove(0).0);
        beside::explain(report, &store, ("create, list and delete", vec![recipe; MANY]), effort).await?;
        let at = "zk, 1 task, bare session on the caller's runtime".to_owned();
        let clients = vec![BareZk::connect(store.server.addr()).await?];
        let pairs = Pairs { at, clients, ..Pairs::on(&store, 1, Target::None).await? };
        compare(report, &pairs, effort).await
    })
}

/// The counts alone.
///
/// # Errors
/// As [`measure`].
pub fn count(report: &mut Report) -> Result<(), Failure> {
    beside::count::<Zk<false>>(report)
}
