//! Removal of free names by `gc`, also on a store that cannot delete.

use leasehold_core::{AcquireRequest, Clock, Grant, LeaseBackend, OwnerId, ReleaseRequest};
use leasehold_record::RecordBackend;

use crate::support::Memory;
use crate::{TTL, World, granted};

async fn use_once(world: &World, client: &RecordBackend, name: &str) -> Grant {
    let request = AcquireRequest::new(name.parse().unwrap(), OwnerId::random(), TTL, world.clock.now());
    let grant = granted(client.acquire(&request).await).expect("free");
    client.release(&ReleaseRequest::new(request.claim(), world.clock.now())).await.unwrap();
    grant
}

fn leases(world: &World) -> Vec<String> {
    let contents = world.store.contents.lock();
    contents.records.keys().filter_map(|key| key.strip_prefix("lease/")).map(str::to_owned).collect()
}

#[tokio::test]
async fn free_names_are_counted_and_collected_unless_the_store_cannot_delete() {
    for (can_delete, removed) in [(true, 600), (false, 0)] {
        let mut store = Memory::exact();
        store.options.can_delete = can_delete;
        let world = World::of(store);
        let client = world.client().await;
        for index in 0..600 {
            use_once(&world, &client, &format!("order-{index}")).await;
        }
        let admin = client.facets().admin.expect("offered");
        assert_eq!(admin.count_names(5_000).await.unwrap(), Some(600));
        assert_eq!((admin.can_delete(), admin.collect_garbage().await.unwrap()), (can_delete, removed));
        assert_eq!(leases(&world).len() as u64, 600 - removed);
    }
}
