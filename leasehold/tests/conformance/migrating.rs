//! The suite on a fleet in each phase of a migration between real stores. Each store is the source once and the target
//! once.

use std::sync::{Arc, LazyLock, OnceLock};

use leasehold::migrate::{Goal, MigratingBackend, Migration, Moved, Phase, Property};
use leasehold::{BackendContext, BackendError};
use leasehold_conformance::Store;
use leasehold_testkit::{Deployments, Tier};
use tokio::sync::OnceCell;

use crate::support::{self, servers as all};

const PAIRS: [[&str; 2]; 5] =
    [["redis", "etcd"], ["etcd", "postgres"], ["postgres", "sqlite"], ["sqlite", "zk"], ["zk", "redis"]];
const PHASES: [(Phase, &str); 3] =
    [(Phase::Source, "source"), (Phase::Both, "both"), (Phase::Target, "target")];

type Servers = Arc<LazyLock<all::Servers>>;

/// A client of the fleet. The first one moves the fleet to `phase`.
async fn connect(
    [from, to]: [String; 2],
    phase: Phase,
    moved: Arc<OnceCell<()>>,
    context: BackendContext,
) -> Result<MigratingBackend, BackendError> {
    let source = support::connect_in(from, context.clone()).await?;
    let target = support::connect_in(to, context.clone()).await?;
    let migration = Migration::new(Arc::clone(&source), Arc::clone(&target), context.clone())?;
    let migration = migration.accepting(Property::ALL);
    let moving = || async move {
        let mut is_there = phase == Phase::Source;
        while !is_there {
            let moved = migration.step(Goal::Finish { over_strangers: false }).await.expect("both answer");
            assert!(!matches!(moved, Moved::Waiting(_)), "there is nobody to wait for: {moved:?}");
            is_there = phase == Phase::Both || moved == Moved::Done;
        }
    };
    moved.get_or_init(moving).await;
    MigratingBackend::new(source, target, context)
}

/// A migration of its own for each case.
fn fleet(name: &'static str, servers: Servers, pair: [&'static str; 2], phase: Phase) -> Store {
    let (urls, moved) = (OnceLock::new(), Arc::default());
    let others = Arc::clone(&servers);
    let store = Store::new(name, move |context| {
        let urls = urls.get_or_init(|| servers.urls(&format!("case{}", fastrand::u64(..))));
        let url = |scheme| urls.iter().find(|url| url.starts_with(scheme)).expect("a known store").clone();
        connect(pair.map(url), phase, Arc::clone(&moved), context)
    });
    let store = store.isolating(move |_| fleet(name, Arc::clone(&others), pair, phase));
    if pair.contains(&"sqlite") { store } else { store.across_hosts() }
}

/// Adds `redis-etcd-both` and so on.
pub(crate) fn add(mut deployments: Deployments) -> Deployments {
    let servers: Servers = Arc::new(LazyLock::new(all::Servers::start));
    for pair in PAIRS {
        for (phase, word) in PHASES {
            let name: &str = format!("{}-{word}", pair.join("-")).leak();
            let servers = Arc::clone(&servers);
            let harness = move || Box::new(fleet(name, Arc::clone(&servers), pair, phase)) as _;
            deployments = deployments.with(name, Tier::AllSetups, || leasehold_conformance::main(harness));
        }
    }
    deployments
}
