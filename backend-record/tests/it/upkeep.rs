//! Removal of free names: in the background, by `gc`, and on a store that cannot delete.

use std::time::Duration;

use leasehold_core::{AcquireRequest, Clock, Grant, LeaseBackend, OwnerId, ReleaseRequest};
use leasehold_record::RecordBackend;

use crate::support::Memory;
use crate::{TTL, World, granted};

async fn hold(world: &World, client: &RecordBackend, name: &str, ttl: Duration) -> Grant {
    let request = AcquireRequest::new(name.parse().unwrap(), OwnerId::random(), ttl, world.clock.now());
    granted(client.acquire(&request).await).expect("free")
}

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
async fn old_free_names_go_without_an_operator_and_their_tokens_still_rise() {
    let world = World::of(Memory::exact());
    let (earlier, client) = (world.client().await, world.client().await);
    hold(&world, &earlier, "held", TTL * 100).await;
    for index in 0..599 {
        use_once(&world, &earlier, &format!("order-{index:03}")).await;
    }
    let last = use_once(&world, &earlier, "order-599").await;
    world.clock.advance(TTL);
    use_once(&world, &client, "recent").await;
    world.clock.advance(TTL * 10);
    for _ in 1..255 {
        use_once(&world, &client, "recent").await;
    }
    assert_eq!(leases(&world).len(), 602);
    use_once(&world, &client, "recent").await;
    let emptied = async {
        while leases(&world).len() > 2 {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), emptied).await.expect("a pass");
    assert_eq!(leases(&world), ["held", "recent"]);
    world.store.contents.lock().boot_us.iter_mut().for_each(|us| *us -= 3_600_000_000);
    assert!(use_once(&world, &world.client().await, "order-599").await.token > last.token);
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
