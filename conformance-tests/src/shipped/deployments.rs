//! What each built-in deployment must offer beyond [`super::LEAST`].
//!
//! A case whose needs are not met is skipped. Without this table, a built-in store that lost a facet, or a harness
//! that lost a hook, would still pass. It lists capabilities and not cases, so a new case needs no entry.

use leasehold_core::{Declared, LeaseBackend, Order};

use self::Capability::{
    Audit, Convert, Examine, Fifo, Forgetful, Member, Movable, Observe, SharedLocks, Waiters,
};
use crate::presence::Presence;
use crate::{Fault, Harness, Need};

#[derive(Clone, Copy, Debug)]
enum Capability {
    Examine,
    Movable,
    Member,
    Audit,
    Fifo,
    SharedLocks,
    Observe,
    Waiters,
    Convert,
    Forgetful,
}

impl Capability {
    fn is_offered(self, backend: &dyn LeaseBackend) -> bool {
        let (facets, profile) = (backend.facets(), backend.profile());
        match self {
            Examine => facets.examine.is_some(),
            Movable => facets.movable.is_some(),
            Member => facets.member.is_some(),
            Audit => facets.audit.is_some(),
            Observe => facets.observe.is_some(),
            Waiters => facets.waiters.is_some(),
            Convert => facets.convert.is_some(),
            Forgetful => facets.forgetful.is_some(),
            Fifo => profile.order == Order::Fifo,
            SharedLocks => profile.shared == Declared::Yes,
        }
    }
}

/// A harness of this repository, and what it must keep.
#[derive(Debug)]
pub(crate) struct Deployment {
    /// The harness's name, or its beginning if this ends with `-`.
    name: &'static str,
    capabilities: &'static [Capability],
    needs: &'static [Need],
}

const LOSE: Need = Need::Fault(Fault::LoseRecord);
const CORRUPT: Need = Need::Fault(Fault::CorruptRecord);
const NO_REPLY: Need = Need::Fault(Fault::LoseNextReply);
const LINK: Need = Need::Link;
const STALL: Need = Need::STALL;
const LOGIN: Need = Need::NEW_CREDENTIALS;
const BUSY: Need = Need::THROTTLED;
const UNKNOWN: Need = Need::UNKNOWN_ERROR;
const CLOCK: Need = Need::ContextClock;
/// What every deployment meets.
const COMMON: &[Need] =
    &[Need::Admin, Need::Fenced, Need::KeepFor, Need::OwnStore, Need::ISOLATED, LOSE, CORRUPT];
/// [`super::LEAST`] has no row for quorums and migrations, whose profiles depend on their stores.
const COMPOSED: &[Need] = &[CLOCK, STALL, NO_REPLY, Need::ValueTokens, Need::TtlChange];

const fn deployment(
    name: &'static str,
    capabilities: &'static [Capability],
    needs: &'static [Need],
) -> Deployment {
    Deployment { name, capabilities, needs }
}

#[rustfmt::skip]
const DEPLOYMENTS: &[Deployment] = &[
    deployment("memory", &[Movable, Member, Fifo, SharedLocks, Observe, Convert, Waiters], &[CLOCK, STALL, NO_REPLY, Need::READER_LIST, Need::PERMITS]),
    deployment("memory-exclusive", &[Movable, Member, Fifo, SharedLocks, Observe, Convert, Waiters], &[CLOCK, STALL, NO_REPLY]),
    deployment("quorum", &[Examine, Movable], COMPOSED),
    deployment("migrating-", &[Examine, SharedLocks], COMPOSED),
    deployment("sqlite", &[Examine, Movable, Member, Audit, Fifo, SharedLocks, Observe, Convert, Waiters], &[CLOCK, STALL]),
    deployment("redis", &[Examine, Movable, Member, Fifo, SharedLocks, Observe, Convert, Waiters, Forgetful], &[LINK, NO_REPLY, Need::READER_LIST, Need::PERMITS, Need::LOST_WRITES, LOGIN, BUSY, UNKNOWN]),
    deployment("redis-tls", &[Examine, Movable, Member, Fifo, SharedLocks, Observe, Convert, Waiters, Forgetful], &[LINK, Need::READER_LIST, Need::PERMITS]),
    deployment("redis-sentinel", &[Examine, Movable, Member, Fifo, SharedLocks, Observe, Convert, Waiters, Forgetful], &[LINK, Need::READER_LIST, Need::PERMITS, Need::FAILOVER]),
    deployment("redis-cluster", &[Examine, Movable, Fifo, SharedLocks, Observe, Convert, Waiters, Forgetful], &[Need::READER_LIST, Need::FAILOVER]),
    deployment("postgres", &[Examine, Movable, Member, Audit, Fifo, SharedLocks, Observe, Convert, Waiters, Forgetful], &[LINK, NO_REPLY, Need::READER_LIST, Need::PERMITS, Need::LOST_WRITES, LOGIN, BUSY, UNKNOWN]),
    deployment("postgres-standby", &[Examine, Movable, Member, Audit, Fifo, SharedLocks, Observe, Convert, Waiters, Forgetful], &[LINK, NO_REPLY, Need::READER_LIST, Need::PERMITS]),
    deployment("postgres-pooler", &[Examine, Movable, Member, Audit, SharedLocks, Observe, Convert, Waiters, Forgetful], &[LINK, NO_REPLY, Need::READER_LIST, Need::PERMITS]),
    deployment("postgres-advisory", &[Examine, Movable, Audit, Fifo, Observe, Waiters, Forgetful], &[LINK, Need::LOST_WRITES, LOGIN, BUSY, UNKNOWN]),
    deployment("record-exact", &[Examine, Movable, Fifo, SharedLocks, Observe, Convert, Waiters], &[CLOCK, STALL, NO_REPLY, Need::READER_LIST]),
    deployment("record-coarse", &[Examine, Movable, Fifo, SharedLocks, Observe, Convert, Waiters], &[CLOCK, STALL, NO_REPLY, Need::READER_LIST]),
    deployment("mysql", &[Examine, Movable, Fifo, SharedLocks, Observe, Convert, Waiters, Forgetful], &[LINK, Need::READER_LIST, Need::LOST_WRITES, LOGIN, BUSY, UNKNOWN]),
    deployment("mongodb", &[Examine, Movable, Fifo, SharedLocks, Observe, Convert, Waiters], &[LINK, Need::READER_LIST, LOGIN, BUSY, UNKNOWN]),
    deployment("mongodb-set", &[Examine, Movable, Fifo, SharedLocks, Observe, Convert, Waiters], &[LINK, Need::READER_LIST, Need::FAILOVER]),
    deployment("mongodb-", &[Examine, Movable, Fifo, SharedLocks, Observe, Convert, Waiters], &[LINK, Need::READER_LIST]),
    deployment("k8s", &[Examine, Movable, SharedLocks, Observe, Convert], &[LINK, LOGIN, BUSY, UNKNOWN]),
    deployment("k8s-queue", &[Examine, Movable, Fifo, SharedLocks, Observe, Convert, Waiters], &[LINK, Need::READER_LIST]),
    deployment("s3", &[Examine, Movable, SharedLocks, Observe, Convert], &[LINK, LOGIN, BUSY, UNKNOWN]),
    deployment("az", &[Examine, Movable, SharedLocks, Observe, Convert], &[LINK, LOGIN, BUSY, UNKNOWN]),
    deployment("etcd", &[Examine, Movable, Fifo, SharedLocks, Observe, Convert, Waiters], &[LINK, NO_REPLY, LOGIN, UNKNOWN]),
    deployment("etcd-tls", &[Examine, Movable, Fifo, SharedLocks, Observe, Convert, Waiters], &[LINK]),
    deployment("etcd-cluster", &[Examine, Movable, Fifo, SharedLocks, Observe, Convert, Waiters], &[LINK, Need::FAILOVER]),
    deployment("zk", &[Examine, Movable, Fifo, SharedLocks, Observe, Convert, Waiters], &[LINK, NO_REPLY, BUSY, UNKNOWN]),
    deployment("zk-tls", &[Examine, Movable, Fifo, SharedLocks, Observe, Convert, Waiters], &[LINK]),
    deployment("zk-cluster", &[Examine, Movable, Fifo, SharedLocks, Observe, Convert, Waiters], &[LINK, Need::FAILOVER]),
];

impl Deployment {
    /// Whether the harness belongs to this repository.
    ///
    /// A third party's harness may have the name of one that does. It is told apart by its package, or by
    /// having neither fault hooks nor a server of its own.
    pub(crate) fn is_ours(harness: &dyn Harness) -> bool {
        let workspace = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).parent();
        let package = std::env::var_os("CARGO_MANIFEST_DIR").map(std::path::PathBuf::from);
        let folder = package.as_deref().and_then(std::path::Path::parent);
        workspace.zip(folder).is_some_and(|(root, folder)| folder == root || folder == root.join("dev"))
            && (harness.is_required() || harness.fault().is_some())
    }

    /// The entry for a harness of this repository.
    pub(crate) fn of(harness: &dyn Harness) -> Option<&'static Deployment> {
        let name = harness.name();
        let matches =
            |it: &&Deployment| it.name == name || (it.name.ends_with('-') && name.starts_with(it.name));
        DEPLOYMENTS.iter().find(matches).filter(|_| Self::is_ours(harness))
    }

    /// Fails with everything that the deployment no longer offers.
    pub(crate) fn check(&self, presence: &Presence) -> Result<(), String> {
        let backend = presence.backend.as_deref().map_err(|error| format!("cannot connect: {error}"))?;
        let absent = self.capabilities.iter().filter(|capability| !capability.is_offered(backend));
        let unmet =
            COMMON.iter().chain(self.needs).filter_map(|need| need.met(&*presence.harness, backend).err());
        let lost: Vec<String> =
            absent.map(|capability| format!("{capability:?} is absent")).chain(unmet).collect();
        if lost.is_empty() {
            return Ok(());
        }
        Err(format!(
            "the built-in deployment {:?} has lost a capability: {}. If this harness is your own, give it another name",
            presence.harness.name(),
            lost.join("; ")
        ))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use leasehold_core::{BackendContext, BackendError, MemoryBackend, async_trait};

    use super::*;
    use crate::Store;

    /// A memory backend without hooks, under the name of the SQLite harness.
    struct Diminished;

    #[async_trait]
    impl Harness for Diminished {
        fn name(&self) -> &'static str {
            "sqlite"
        }

        async fn connect(&self, context: BackendContext) -> Result<Arc<dyn LeaseBackend>, BackendError> {
            Ok(Arc::new(MemoryBackend::new(context)))
        }

        fn is_required(&self) -> bool {
            true
        }
    }

    #[test]
    fn a_built_in_deployment_fails_without_a_facet_or_a_hook() {
        let deployment = Deployment::of(&Diminished).expect("it is built in");
        let presence = Presence::of(Arc::new(Diminished), Duration::from_secs(60));
        let why = deployment.check(&presence).expect_err("it has lost something");
        assert!(why.contains("Examine is absent") && why.contains("no hook for LoseRecord"), "{why}");
        assert!(!why.contains("Movable"), "{why}");
    }

    #[test]
    fn a_third_party_may_use_the_name_of_a_built_in_deployment() {
        let store = Store::new("memory", |context| async { Ok(MemoryBackend::new(context)) });
        assert!(Deployment::of(&store).is_none());
    }
}
