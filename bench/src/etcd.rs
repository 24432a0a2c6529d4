//! A lease on etcd beside what any lease on etcd needs.
//!
//! The yardstick is a transaction that puts a key where there is none, on an etcd lease that all keys share, and a delete,
//! by the same library over one connection: no token but the revision, no holder, nobody woken.

use std::net::SocketAddr;

use leasehold_core::{LeaseClient, LeaseName, Watchdog};
use leasehold_etcd::etcd_client::{Client, Compare, CompareOp, KvClient, PutOptions, Txn, TxnOp};
use leasehold_etcd::{Endpoint, EtcdBackend, EtcdConfig};
use leasehold_testkit::etcd::{EtcdOptions, EtcdServer};
use leasehold_testkit::proxy::{Framing, Proxy};

use crate::beside::{self, Bare, Effort, MANY, Store, users_runtime};
use crate::memory::Failure;
use crate::packets;
use crate::report::Report;

/// The bare lease outlives every measurement.
const TTL_SECONDS: i64 = 3_600;

struct Etcd<const ON_DISK: bool> {
    server: EtcdServer,
    client: LeaseClient,
    backend: EtcdBackend,
    watchdog: Watchdog,
}

#[derive(Clone)]
struct BareEtcd {
    keys: KvClient,
    lease: i64,
}

/// A backend that reaches its server at this address.
async fn connect(addr: SocketAddr, watchdog: &Watchdog) -> Result<EtcdBackend, Failure> {
    let endpoint = Endpoint { host: addr.ip().to_string(), port: addr.port() };
    Ok(EtcdBackend::connect(EtcdConfig::new([endpoint]), watchdog.context()).await?)
}

impl<const ON_DISK: bool> Store for Etcd<ON_DISK> {
    const NAME: &'static str = "etcd";
    const BARE: &'static str = "transaction and delete";
    const RATIOS: [f64; 2] = [0.95, 0.9];
    // A keep-alive, a look at its keys, and one at the lease's own list.
    const KEPT_BY: Option<(&'static str, f64)> = Some(("shared lease", 3.0));
    const REFUSED_MAX: Option<f64> = Some(6.0);

    type Bare = BareEtcd;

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

    async fn bare(&self, names: &[LeaseName]) -> Result<Vec<BareEtcd>, Failure> {
        let mut client = Client::connect([self.server.addr().to_string()], None).await?;
        let lease = client.lease_grant(TTL_SECONDS, None).await?.id();
        Ok(vec![BareEtcd { keys: client.kv_client(), lease }; names.len()])
    }
}

impl Bare for BareEtcd {
    async fn pair(&self, name: &LeaseName) -> Result<(), Failure> {
        let (mut keys, key) = (self.keys.clone(), format!("raw/{name}"));
        let is_free = Compare::create_revision(key.as_str(), CompareOp::Equal, 0);
        let owner = "0123456789abcdef0123456789abcdef";
        let put = TxnOp::put(key.as_str(), owner, Some(PutOptions::new().with_lease(self.lease)));
        let granted = keys.txn(Txn::new().when([is_free]).and_then([put])).await?.succeeded();
        let deleted = keys.delete(key.as_str(), None).await?.deleted();
        if granted && deleted == 1 { Ok(()) } else { Err(format!("{key} is held by somebody").into()) }
    }
}

/// The least that keeps the promises: a grant compares base, tombstone and queue, and a release its own record.
#[derive(Clone)]
struct Comparing(BareEtcd);

impl Bare for Comparing {
    async fn pair(&self, name: &LeaseName) -> Result<(), Failure> {
        let (mut keys, key) = (self.0.keys.clone(), format!("raw/{name}"));
        let is_missing = |key: &str| Compare::create_revision(key, CompareOp::Equal, 0);
        let compares = [
            is_missing(&key),
            is_missing("raw-tombstone"),
            is_missing(&format!("raw-queue/{name}/")).with_prefix(),
            Compare::value("raw-base", CompareOp::Equal, "0"),
        ];
        let owner = "0123456789abcdef0123456789abcdef";
        let put = TxnOp::put(key.as_str(), owner, Some(PutOptions::new().with_lease(self.0.lease)));
        let granted = keys.txn(Txn::new().when(compares).and_then([put])).await?.succeeded();
        let delete = Txn::new().when([Compare::value(key.as_str(), CompareOp::Equal, owner)]);
        let deleted = keys.txn(delete.and_then([TxnOp::delete(key.as_str(), None)])).await?.succeeded();
        if granted && deleted { Ok(()) } else { Err(format!("{key} is held by somebody").into()) }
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
        let mut bare = store.bare(&beside::names("comparing", 1)?).await?.remove(0);
        bare.keys.put("raw-base", "0", None).await?;
        beside::explain(
            report,
            &store,
            ("two transactions that compare", vec![Comparing(bare); MANY]),
            effort,
        )
        .await?;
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
