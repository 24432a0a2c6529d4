//! A client that has watched a grant trusts its own observations more than the store.

use leasehold_core::Renewal;

use super::*;

const POLL: Duration = Duration::from_secs(1);
const INSTANT: Duration = Duration::from_nanos(1);

impl World {
    async fn is_refused(&self, client: &RecordBackend) -> bool {
        granted(client.acquire(&self.request()).await).is_none()
    }

    async fn renew(&self, client: &RecordBackend, grant: &Grant) {
        let renewal = Renewal::new(grant.claim(), TTL, self.clock.now());
        client.renew(&[renewal]).await.remove(0).expect("renewed");
    }

    fn shift_store_clock(&self, by_us: i64) {
        self.store.contents.lock().boot_us.iter_mut().for_each(|us| *us = us.saturating_add_signed(by_us));
    }
}

#[tokio::test]
async fn a_write_through_a_server_with_a_slow_clock_is_no_older_than_the_last_read() {
    const BEHIND_US: i64 = 40_000_000;
    for (store, was_free) in [(Memory::exact(), false), (Memory::coarse(), false), (Memory::coarse(), true)] {
        let world = World::of(store);
        let (leader, standby) = (world.client().await, world.client().await);
        let grant = match was_free {
            true => None,
            false => granted(leader.acquire(&world.request()).await),
        };
        world.clock.advance(POLL);
        assert_eq!(standby.inspect(&name()).await.expect("readable").free_in.is_none(), was_free);

        world.shift_store_clock(-BEHIND_US);
        match &grant {
            Some(grant) => world.renew(&leader, grant).await,
            None => assert!(!world.is_refused(&leader).await),
        }
        world.shift_store_clock(BEHIND_US);
        for pause in [POLL, TTL - POLL - INSTANT] {
            world.clock.advance(pause);
            assert!(world.is_refused(&standby).await, "taken early");
        }
        world.clock.advance(INSTANT);
        assert!(!world.is_refused(&standby).await, "kept too long");
    }
}

#[tokio::test]
async fn a_grant_whose_record_has_vanished_is_waited_out() {
    for store in [Memory::exact(), Memory::coarse()] {
        let world = World::of(store);
        let (leader, standby) = (world.client().await, world.client().await);
        let grant = granted(leader.acquire(&world.request()).await).expect("free");
        assert!(world.is_refused(&standby).await);
        // The standby misses this renewal.
        world.clock.advance(POLL);
        world.renew(&leader, &grant).await;
        world.store.contents.lock().records.remove("lease/job");
        for pause in [TTL - INSTANT, INSTANT] {
            assert!(world.is_refused(&standby).await, "taken early");
            world.clock.advance(pause);
        }
        assert!(granted(standby.acquire(&world.request()).await).expect("over").token > grant.token);
    }
}

#[tokio::test]
async fn a_grant_that_was_released_and_collected_is_not_waited_out() {
    for store in [Memory::exact(), Memory::coarse()] {
        let world = World::of(store);
        let (leader, standby) = (world.client().await, world.client().await);
        let grant = granted(leader.acquire(&world.request()).await).expect("free");
        assert!(world.is_refused(&standby).await);
        leader.release(&ReleaseRequest::new(grant.claim(), world.clock.now())).await.expect("released");
        assert_eq!(leader.facets().admin.expect("offered").collect_garbage().await.expect("collected"), 1);
        assert!(!world.is_refused(&standby).await);
    }
}

#[tokio::test]
async fn a_waiter_remembers_its_grant_however_many_other_names_its_client_sees() {
    const OTHERS: usize = 16_400;
    let mut store = Memory::exact();
    (store.options.has_queue, store.options.keys_per_read) = (false, 1_024);
    let world = World::of(store);
    let standby = world.client().await;
    world.try_once().await.expect("free");
    assert!(world.is_refused(&standby).await);
    let _waiter = standby.waiter(&world.request()).await.expect("a waiter");

    let times = format!(r#""ttl_ns":{},"stamp_us":{}"#, TTL.as_nanos(), world.clock.unix_micros());
    let held = format!(r#"{{"token":"1",{times},"acquired_unix_ms":0,"info":""}}"#);
    let others: Vec<LeaseName> = (0..OTHERS).map(|at| at.to_string().parse().expect("a name")).collect();
    for other in &others {
        put(&mut world.store.contents.lock(), &format!("lease/{}", other.as_str()), &held);
    }
    let seen = standby.facets().observe.expect("offered").inspect_many(&others).await.expect("readable");
    assert!(seen.iter().all(|seen| seen.free_in.is_some()));

    world.store.contents.lock().records.remove("lease/job");
    assert!(world.is_refused(&standby).await, "taken early");
    world.clock.advance(TTL);
    assert!(!world.is_refused(&standby).await, "kept too long");
}
