//! What the report says about a harness that lacks a hook, or whose hook does not work.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use leasehold_conformance::{Coverage, FailureKind, Outcome, ReplicaSet, Row, Store, Suite, Trouble};
use leasehold_core::{BackendContext, BackendError, LeaseBackend, MemoryBackend, async_trait};

use crate::defects::client::{Defect, Stranger};
use crate::defects::server;
use crate::defects::store::{self, Replicated, Troubled};

const FAILOVER: &str = "failover/";

fn run(store: impl Fn() -> Store + Send + Sync + 'static, filter: &str) -> (Suite, Vec<Row>) {
    let (suite, mut rows) = (Suite::new(move || Box::new(store())).expect("it connects"), Vec::new());
    suite.run(&Suite::chosen(filter), 8, &AtomicBool::new(false), |row| rows.push(row));
    (suite, rows)
}

fn failover_coverage((suite, rows): &(Suite, Vec<Row>)) -> (Coverage, String) {
    let capability = suite.capabilities(rows).into_iter().find(|it| it.name == "failover").expect("listed");
    (capability.coverage, capability.detail)
}

/// The stranger's store without any hook.
fn bare(server: std::net::SocketAddr) -> Store {
    Store::new("bare", move |context| Stranger::connect(server, None, context))
}

#[test]
fn a_declaration_is_tested_with_the_hook_and_unverified_without_it() {
    assert_eq!(failover_coverage(&run(|| store::of(None), FAILOVER)).0, Coverage::Tested);
    let lying = run(|| store::of(Some(Defect::GrantsBeforeReplicating)), FAILOVER);
    assert_eq!(
        (failover_coverage(&lying).0, lying.1[0].failure),
        (Coverage::Failed, Some(FailureKind::Safety))
    );

    let server = server::start().expect("a server");
    let hookless = run(move || bare(server), FAILOVER);
    let (coverage, detail) = failover_coverage(&hookless);
    assert!(coverage == Coverage::DeclaredOnly && detail.contains("unverified"), "{detail}");
    assert!(matches!(hookless.1[0].outcome, Outcome::Ignored(_)));
    let declared = hookless.0.declares(&Suite::chosen(""));
    assert!(
        declared.iter().any(|it| it.starts_with("tokens survive") && it.contains("unverified")),
        "{declared:?}"
    );

    let modest = || Store::new("modest", |context| async { Ok(MemoryBackend::new(context)) });
    assert_eq!(failover_coverage(&run(modest, FAILOVER)).0, Coverage::Absent);
}

/// Its hooks do nothing, and return this.
struct Idle(Replicated, Result<(), &'static str>);

#[async_trait]
impl ReplicaSet for Idle {
    async fn connect(&self, context: BackendContext) -> Result<Arc<dyn LeaseBackend>, BackendError> {
        self.0.connect(context).await
    }

    async fn hold_replication(&self) -> Result<(), String> {
        Ok(self.1?)
    }

    async fn replace_primary(&self) -> Result<(), String> {
        Ok(())
    }
}

#[test]
fn a_hook_that_fails_or_holds_nothing_back_is_a_harness_error() {
    let server = server::start().expect("a server");
    for (result, words) in
        [(Ok(()), "does not hold replication back"), (Err("no fail point"), "no fail point")]
    {
        let start = move || async move { Ok(Idle(Replicated::start(None)?, result)) };
        let (_, rows) = run(move || bare(server).with_replica_set(start), FAILOVER);
        assert_eq!(rows[0].failure, Some(FailureKind::Harness), "{rows:?}");
        assert!(matches!(&rows[0].outcome, Outcome::Failed(why) if why.contains(words)), "{rows:?}");
    }
}

#[test]
fn a_trouble_is_skipped_without_its_hook_and_a_harness_error_if_the_hook_causes_none() {
    let server = server::start().expect("a server");
    // A new password refuses no request on an open connection.
    let idle = || async { Troubled::start(Trouble::NewCredentials, None) };
    let (_, rows) = run(move || bare(server).with_troubled_server(Trouble::Throttling, idle), "trouble/");
    assert_eq!(rows.len(), 3);
    for row in rows {
        match &row.outcome {
            Outcome::Ignored(why) => {
                assert!(why.contains("troubled_server") && !row.case.name.contains("throttled"))
            }
            _ => assert!(
                row.case.name.contains("throttled") && row.failure == Some(FailureKind::Harness),
                "{row:?}"
            ),
        }
    }
}

#[test]
fn a_harness_that_declares_no_backoff_is_not_held_to_backoff() {
    const CASE: &str = "link/reconnects_back_off";
    let server = server::start().expect("a server");
    let eager = |context: BackendContext, addr| async move {
        let client = Stranger::connect(addr, Some(Defect::RetriesWithoutBackoff), context).await?;
        Ok(Arc::new(client) as Arc<dyn LeaseBackend>)
    };
    let (_, rows) = run(move || bare(server).over_tcp(server, eager), CASE);
    assert!(matches!(&rows[0].outcome, Outcome::Ignored(why) if why.contains("backoff")), "{rows:?}");
}

#[test]
fn the_profile_name_of_a_built_in_store_does_not_opt_in_to_backoff() {
    let server = server::start().expect("a server");
    let connect = |context: BackendContext, _| async move {
        Ok(Arc::new(MemoryBackend::new(context)) as Arc<dyn LeaseBackend>)
    };
    let namesake = move || Store::of_any("memory", move |it| connect(it, server)).over_tcp(server, connect);
    let (_, rows) = run(namesake, "link/reconnects_back_off");
    assert!(matches!(&rows[0].outcome, Outcome::Ignored(why) if why.contains("backoff")), "{rows:?}");
}

#[test]
fn a_driver_that_bypasses_the_proxy_is_a_harness_error() {
    let server = server::start().expect("a server");
    // Like a driver that asks its seed for the servers' addresses, and then uses those.
    let discovering = move |context: BackendContext, seed| async move {
        Stranger::connect(seed, None, context.clone()).await?;
        Ok(Arc::new(Stranger::connect(server, None, context).await?) as Arc<dyn LeaseBackend>)
    };
    for area in ["link/", "atomic/"] {
        let (_, rows) = run(move || bare(server).over_tcp(server, discovering), area);
        let failed: Vec<&Row> = rows.iter().filter(|row| row.failure.is_some()).collect();
        assert!(failed.len() >= 4, "{rows:#?}");
        for row in failed {
            assert_eq!(row.failure, Some(FailureKind::Harness), "{row:?}");
            assert!(matches!(&row.outcome, Outcome::Failed(why) if why.contains("bypasses")), "{row:?}");
        }
    }
}

#[test]
fn a_case_that_runs_out_of_time_brings_advice_for_slow_servers() {
    let limited = || store::of(None).with_case_limit(Duration::from_millis(100));
    let (suite, rows) = run(limited, "expiry/grant_runs_out_on_time");
    assert_eq!(rows[0].failure, Some(FailureKind::Timing), "{rows:?}");
    assert!(suite.summary(&rows).contains("--test-threads"));
    assert!(!suite.summary(&[]).contains("--test-threads"));
}
