//! A source that reports a successful seal, and goes on granting.

use super::*;

fn with_a_source_that_ignores_seals(stores: &Stores) -> Migration {
    let mut source = Mortal::new(&stores.source, &Life::of(usize::MAX));
    source.ignores_seals = true;
    Migration::new(Arc::new(source), Arc::new(stores.target.clone()), stores.context.clone())
        .expect("both can take part")
}

#[tokio::test]
async fn clients_are_not_switched_while_the_source_still_grants() {
    for goal in [FINISH, FORCE] {
        let watchdog = Watchdog::start().expect("threads");
        let stores = Stores::new(&watchdog);
        let migration = with_a_source_that_ignores_seals(&stores);
        let refused = go(&migration, goal).await.expect_err("the seal does not hold");
        assert!(matches!(refused, MigrationError::SealIgnored), "{refused}");
        let status = migration.status().await.expect("answered");
        assert!(status.stage != Stage::Target && !status.is_final, "{status:?}");
        let left =
            leasehold_core::LeaseAdmin::list(&stores.source, "", &Page::first()).await.expect("answered");
        assert!(left.is_empty(), "the trial was not released: {left:?}");

        // Clients still lock the source, so they exclude those that use it alone.
        let request = AcquireRequest::new(name("job"), OwnerId::random(), TTL, stores.context.now());
        let client = stores.client();
        assert!(matches!(client.acquire(&request).await, Ok(Attempt::Granted(_))));
        assert_eq!(stores.token(&stores.source).await.expect("answered"), None);
        client.release(&ReleaseRequest::new(request.claim(), stores.context.now())).await.expect("answered");
        client.close().await;

        go(&stores.migration(), goal).await.expect("a backend that seals can finish");
    }
}
