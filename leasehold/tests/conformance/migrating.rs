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

/// Where one of the stores numbers its grants itself.
const NATIVE_TOKENS: &str = "
fence/token_is_not_below_the_wall_clock
fence/grant_exceeds_its_floor
fence/repeated_acquire_honours_a_floor
fence/renewal_honours_a_floor
admin/raised_floor_binds_later_tokens
admin/floor_of_all_binds_every_name
";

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
    Store::new(name, move |context| {
        let urls = urls.get_or_init(|| servers.urls(&format!("case{}", fastrand::u64(..))));
        let url = |scheme| urls.iter().find(|url| url.starts_with(scheme)).expect("a known store").clone();
        connect(pair.map(url), phase, Arc::clone(&moved), context)
    })
}

/// Adds `redis-etcd-both` and so on.
pub(crate) fn add(mut deployments: Deployments) -> Deployments {
    let servers: Servers = Arc::new(LazyLock::new(all::Servers::start));
    for pair in PAIRS {
        let mut ignored = include_str!("../ignored_migrating.txt").to_owned();
        ignored.extend((pair.contains(&"etcd") || pair.contains(&"zk")).then_some(NATIVE_TOKENS));
        // A session fixes the ttl of what it keeps.
        ignored.extend(pair.contains(&"zk").then_some("renew/changed_ttl_reaches_the_store\n"));
        let ignored: &str = ignored.leak();
        for (phase, word) in PHASES {
            let name: &str = format!("{}-{word}", pair.join("-")).leak();
            let servers = Arc::clone(&servers);
            let harness =
                move || Box::new(fleet(name, Arc::clone(&servers), pair, phase).ignoring(ignored)) as _;
            deployments = deployments.with(name, Tier::AllSetups, || leasehold_conformance::main(harness));
        }
    }
    deployments
}
