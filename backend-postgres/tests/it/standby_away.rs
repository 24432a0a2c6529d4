//! A commit that waits for a synchronous standby outlives its connection, and keeps a connection slot.

use leasehold_core::{FencedStore, LeaseBackend, ReleaseRequest, Watchdog};
use leasehold_postgres::{Mode, Namespace, PostgresBackend, schema_sql};
use leasehold_testkit::postgres::{PostgresOptions, PostgresServer};

use crate::support::*;

async fn without_standby() -> (PostgresServer, PostgresBackend) {
    let options = PostgresOptions::new().set("synchronous_standby_names", "away");
    let server = options.set("synchronous_commit", "local").start().expect("a server");
    server.sql(&schema_sql(&Namespace::default()));
    let mut config = config(server.addr());
    be_patient(&mut config, Mode::Rows);
    let context = Watchdog::global().expect("threads").context();
    (server, PostgresBackend::connect(config, context).await.expect("connected"))
}

async fn until_waiting(server: &PostgresServer, commits: &str) {
    const WAITING: &str = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep'";
    let what = format!("{commits} commits wait");
    until(&what, SOON, async || (server.sql(WAITING) == commits).then_some(())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_next_call_ends_a_commit_that_was_given_up() {
    let (server, backend) = without_standby().await;
    for has_other_connection in [false, true] {
        let caller = backend.clone();
        let writing = tokio::spawn(async move { caller.advance(&name("n"), token(1)).await });
        until_waiting(&server, "1").await;
        if has_other_connection {
            backend.inspect(&name("n")).await.expect("answered");
        }
        writing.abort();
        writing.await.expect_err("given up");
        backend.inspect(&name("n")).await.expect("answered");
        until_waiting(&server, "0").await;
    }
}

/// The cleanup after an acquire that timed out, when its first statement does not see the grant yet.
#[tokio::test(flavor = "multi_thread")]
async fn a_release_that_finds_no_grant_does_not_wait() {
    let (_server, backend) = without_standby().await;
    backend.release(&ReleaseRequest::new(request("n", TTL).claim(), now())).await.expect("answered");
}

#[tokio::test(flavor = "multi_thread")]
async fn closing_ends_a_commit_that_still_waits() {
    let (server, backend) = without_standby().await;
    let caller = backend.clone();
    let acquiring = tokio::spawn(async move { try_attempt(&caller, &request("n", TTL)).await });
    until_waiting(&server, "1").await;
    backend.close().await;
    until_waiting(&server, "0").await;
    acquiring.await.expect("no panic").expect_err("the standby does not have the grant");
}
