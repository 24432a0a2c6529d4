//! A distant client whose every write is overtaken by near ones, unless they pause.

use std::cell::Cell;

use leasehold_core::Lock;
use tokio::time::{Instant, timeout};

use super::*;

const MS: Duration = Duration::from_millis(1);
const SHORT_TTL: Duration = Duration::from_secs(6);
const DISTANT: Duration = Duration::from_millis(80);

/// A distant client acquires, outlasts its TTL and releases, while three near ones take the lock in a loop. Returns
/// the number of their grants.
#[allow(clippy::future_not_send)] // the tests have one thread
async fn outlasts(far: &mut Far, mode: fn(Lock) -> Lock, wait: Duration) -> usize {
    far.detour = Duration::ZERO;
    let clients = join_all((0..3).map(|_| far.client())).await;
    far.detour = DISTANT;
    let lock = mode(far.client().await.lock("doc")).ttl(SHORT_TTL);
    let (is_over, grants) = (Cell::new(false), Cell::new(0));
    let traffic = join_all(clients.iter().map(async |client| {
        while !is_over.get() {
            let lease = mode(client.lock("doc")).wait(wait).acquire().await.expect("a near grant");
            grants.set(grants.get() + 1);
            sleep(MS * fastrand::u32(5..25)).await;
            lease.complete().await.expect("a near release");
        }
    }));
    tokio::join!(traffic, async {
        sleep(MS * 200).await;
        let lease = timeout(SHORT_TTL, lock.acquire()).await.expect("in time").expect("granted");
        sleep(SHORT_TTL * 3 / 2).await;
        lease.check().expect("renewed");
        lease.complete().await.expect("released");
        is_over.set(true);
    });
    grants.get()
}

#[tokio::test(start_paused = true)]
async fn a_distant_reader_outlasts_near_ones_and_none_of_their_tries_is_refused() {
    for batch in [1, 16] {
        let mut far = Far::new(MS, batch);
        far.options.has_queue = true;
        let grants = outlasts(&mut far, Lock::shared, Duration::ZERO).await;
        assert!(grants > 800, "{grants} near grants in batches of {batch}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_distant_reader_joins_near_ones_without_a_queue() {
    outlasts(&mut Far::new(MS, 1), Lock::shared, TTL).await;
}

#[tokio::test(start_paused = true)]
async fn a_distant_reader_gets_in_although_near_ones_leave_before_it_can_join() {
    let (mut far, is_over) = (Far::new(MS, 1), Cell::new(false));
    let near = far.client().await.lock("doc").shared().ttl(SHORT_TTL * 2);
    far.detour = DISTANT;
    let distant = far.client().await.lock("doc").shared().ttl(SHORT_TTL * 2);
    let traffic = async {
        while !is_over.get() {
            near.acquire().await.expect("a near grant").complete().await.expect("a near release");
            sleep(MS * fastrand::u32(..10)).await;
        }
    };
    tokio::join!(traffic, async {
        for _ in 0..12 {
            sleep(MS * 500).await;
            let tried = timeout(DISTANT * 64, distant.try_acquire()).await;
            tried.expect("in time").expect("granted").complete().await.expect("released");
        }
        is_over.set(true);
    });
}

#[tokio::test(start_paused = true)]
async fn a_distant_waiter_gets_into_a_queue_that_keeps_changing() {
    outlasts(&mut Far::new(MS, 16), |lock| lock, TTL).await;
    outlasts(&mut Far::new(MS, 16), |lock| lock.limit(2), TTL).await;
}

#[tokio::test(start_paused = true)]
async fn sixteen_busy_clients_at_a_distance_release_every_lock() {
    let (far, end) = (Far::new(MS * 30, 16), Instant::now() + TTL * 2);
    join_all((0..16).map(async |_| {
        let client = far.client().await;
        while Instant::now() < end {
            let lock =
                if fastrand::u32(..10) == 0 { client.lock("doc") } else { client.lock("doc").shared() };
            lock.acquire().await.expect("granted").complete().await.expect("released");
        }
    }))
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_pause_with_absurd_times_delays_only_its_lock_and_only_once() {
    let far = Far::new(MS, 16);
    let (client, never) = (far.client().await, u64::MAX);
    // The FNV-1a hash of "a".
    let pause = serde_json::json!({"id": 1, "lock": 0xe40c_292c_u32, "stamp_us": never, "length_us": never});
    let meta =
        format!(r#"{{"format":1,"key":"meta","write_id":"1","data":{{"epoch":0,"pauses":[{pause}]}}}}"#);
    far.server.lock().records.insert("meta".to_owned(), ("1".to_owned(), meta.into_bytes()));
    for (name, expected) in [("b", 0..50), ("a", 1_900..2_050), ("a", 0..50)] {
        let began = Instant::now();
        client.lock(name).try_acquire().await.expect("free").complete().await.expect("released");
        assert!(expected.contains(&began.elapsed().as_millis()), "{name} took {:?}", began.elapsed());
    }
}
