//! The pages of the clean-up. The server removes the directories of free names by itself.

use futures_util::TryStreamExt;
use leasehold_core::backend::{StoreClock, Sweep, SweepPage};
use leasehold_core::migrate::Movable;
use leasehold_core::{BackendError, LeaseName, async_trait};
use zookeeper_client::CreateMode;

use crate::backend::ZkBackend;
use crate::error::{Does, OrError};

#[async_trait]
impl Sweep for ZkBackend {
    /// All in one page: the protocol has no pages of children.
    async fn reserved_names(&self, _: &str) -> Result<SweepPage<Vec<LeaseName>>, BackendError> {
        Ok(SweepPage { found: self.fenced_names().try_collect().await?, next: None })
    }

    async fn clock(&self) -> StoreClock {
        self.servers_clock_us().await.map_or(StoreClock::Unknown, StoreClock::At)
    }
}

impl ZkBackend {
    /// The creation time of a new node.
    async fn servers_clock_us(&self) -> Result<u64, BackendError> {
        const OP: &str = "collect";
        let (store, link) = (&self.store, &self.store.link);
        let call = link.begin(OP);
        let session = store.pool.control(link, call).await?;
        let client = session.client().or_error(OP)?;
        let probe = format!("{}/clock.{:016x}-", store.keys.leases(), session.id);
        let probing = async {
            let ephemeral = CreateMode::EphemeralSequential.with_acls(link.acls());
            let (stat, sequence) = client.create(&probe, b"", &ephemeral).await?;
            client.delete(&format!("{probe}{sequence}"), None).await?;
            Ok(u64::try_from(stat.ctime).unwrap_or(0).saturating_mul(1_000))
        };
        link.send(call, Does::Write, probing).await.or_error(OP)
    }
}
