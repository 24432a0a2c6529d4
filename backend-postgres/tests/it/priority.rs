//! The order in which calls get a connection.

use std::pin::pin;

use futures_util::future::{join_all, poll_immediate};
use leasehold_core::LeaseClient;
use leasehold_postgres::Mode;
use leasehold_testkit::postgres::PostgresOptions;

use crate::support::*;

#[tokio::test]
async fn releases_and_records_go_ahead_of_older_acquires() {
    let fixture = Fixture::with(PostgresOptions::new(), |config| {
        be_patient(config, Mode::Rows);
        config.connections = Some(1);
    })
    .await;
    let (backend, mut user) = (&fixture.backend, fixture.user().await);
    let client = LeaseClient::new(backend.clone(), &fixture.watchdog);
    let (job, held) =
        (client.lock("job").acquire().await.expect("free"), grant(backend, "released", TTL).await);
    let steps = job.steps("run").await.expect("opened");
    release(backend, &grant(backend, "locked", TTL).await).await;

    run(&mut user, "BEGIN; SELECT FROM leasehold.leases WHERE name = 'locked' FOR UPDATE").await;
    let queued = async {
        until_blocked(&fixture.server, std::time::Duration::ZERO).await;
        let mut acquires = pin!(join_all(["a", "b"].map(|text| grant(backend, text, TTL))));
        let (mut releasing, mut recording) =
            (pin!(release(backend, &held)), pin!(steps.done("recorded", &1)));
        assert!(poll_immediate(&mut acquires).await.is_none());
        assert!(poll_immediate(&mut releasing).await.is_none());
        assert!(poll_immediate(&mut recording).await.is_none());
        run(&mut user, "COMMIT").await;
        tokio::join!(acquires, releasing, recording).2.expect("recorded");
    };
    tokio::join!(biased; grant(backend, "locked", TTL), queued);
    let written = "SELECT string_agg(name, ' ' ORDER BY age(xmin) DESC) FROM (
        SELECT name, xmin FROM leasehold.leases WHERE name IN ('a', 'b', 'released')
        UNION ALL SELECT 'recorded', xmin FROM leasehold.fence_values WHERE key LIKE '%recorded') AS rows";
    assert_eq!(fixture.server.sql(written), "released recorded a b");
}
