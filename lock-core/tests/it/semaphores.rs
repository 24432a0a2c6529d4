//! Waiters under a changing limit, and waiters that lose their gate.

use std::pin::pin;
use std::time::Duration;

use leasehold_core::testing::TestStore;
use leasehold_core::{Error, Fenced, HoldMode, Lease, Lock, Token};
use tokio::task::JoinHandle;

use crate::support::{both_ways, manual, name};

const S: Duration = Duration::from_secs(1);

async fn queued(store: &TestStore, lock: Lock) -> JoinHandle<Result<Lease, Error>> {
    let waiter = tokio::spawn(async move { lock.wait(S * 600).acquire().await });
    store.pass(S).await;
    assert!(!waiter.is_finished(), "{:?}", waiter.await);
    waiter
}

#[tokio::test(start_paused = true)]
async fn waiters_keep_their_order_through_a_pause() -> Result<(), Error> {
    for store in both_ways(TestStore::on_tokio_clock) {
        let client = store.client();
        client.set_limit(&name("n"), 0).await?;
        let mut waiters = Vec::new();
        for _ in 0..20 {
            waiters.push(queued(&store, store.rival()?.lock("n").limit(3).permits(2)).await);
        }
        assert_eq!(client.inspect_permits(&name("n")).await?[0].waiting, Some(20));
        client.reset_limit(&name("n")).await?;
        for waiter in waiters {
            waiter.await.unwrap()?.complete().await?;
        }
        assert_eq!(client.limit_of(&name("n")).await?, Some((3, false)));
    }
    Ok(())
}

/// The gate's queue does not show how many permits an entry needs.
#[tokio::test(start_paused = true)]
async fn a_new_limit_lets_no_queued_waiter_pass_a_larger_one() -> Result<(), Error> {
    let store = TestStore::on_tokio_clock().without_permits();
    let client = store.client();
    client.set_limit(&name("n"), 0).await?;
    let lock = client.lock("n").limit(4);
    let mut first = pin!(lock.acquire());
    tokio::select! {
        granted = &mut first => panic!("{granted:?}"),
        () = store.pass(S) => {}
    }
    let large = queued(&store, store.rival()?.lock("n").limit(4).permits(4)).await;
    let small = queued(&store, store.rival()?.lock("n").limit(4)).await;
    // The first waiter is not polled, so the others see the new limit before it.
    client.set_limit(&name("n"), 4).await?;
    store.pass(S * 3).await;
    assert!(!small.is_finished());
    first.await?.complete().await?;
    for waiter in [large, small] {
        waiter.await.unwrap()?.complete().await?;
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_waiter_that_fits_again_queues_behind_the_others() -> Result<(), Error> {
    let store = TestStore::on_tokio_clock().without_permits();
    let client = store.client();
    client.set_limit(&name("n"), 1).await?;
    let held = store.rival()?.lock("n").limit(4).acquire().await?;
    let lock = client.lock("n").limit(4);
    let mut first = pin!(lock.acquire());
    tokio::select! {
        granted = &mut first => panic!("{granted:?}"),
        () = store.pass(S) => {}
    }
    let oversized = queued(&store, store.rival()?.lock("n").limit(4).permits(2)).await;
    // The first waiter is not polled, so the other sees the new limit before it.
    client.set_limit(&name("n"), 4).await?;
    store.pass(S * 3).await;
    assert!(!oversized.is_finished());
    for lease in [held, first.await?, oversized.await.unwrap()?] {
        lease.complete().await?;
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_nested_run_outlasts_a_lowered_limit() -> Result<(), Error> {
    for store in both_ways(TestStore::on_tokio_clock) {
        let client = store.client();
        let lock = client.lock("n").limit(2).wait(S * 60);
        let resetting = async {
            tokio::time::sleep(S * 5).await;
            client.reset_limit(&name("n")).await
        };
        let running = lock.run(async |_| {
            client.set_limit(&name("n"), 1).await?;
            lock.run(async |_| ()).await
        });
        let (ran, reset) = tokio::join!(running, resetting);
        reset.and(ran?)?;
    }
    Ok(())
}

/// The expiry of the holder that a waiter has seen decides when it reads the permits again.
#[tokio::test(start_paused = true)]
async fn a_paused_waiter_forgets_a_holder_that_has_left() -> Result<(), Error> {
    for store in both_ways(TestStore::on_tokio_clock) {
        let client = store.client();
        let held = client.lock("n").limit(1).acquire().await?;
        client.set_limit(&name("n"), 0).await?;
        let waiter = queued(&store, store.rival()?.lock("n").limit(1)).await;
        held.complete().await?;
        let refused = waiter.await.unwrap();
        assert!(matches!(&refused, Err(Error::Held { seen, .. }) if seen.remaining.is_none()), "{refused:?}");
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn callers_can_move_to_a_new_limit_while_one_is_set() -> Result<(), Error> {
    for store in both_ways(TestStore::on_tokio_clock) {
        let client = store.client();
        let of = |limit| client.lock("n").limit(limit);
        let held = of(2).permits(2).acquire().await?;
        client.set_limit(&name("n"), 1).await?;
        let earlier = queued(&store, store.rival()?.lock("n").limit(2)).await;
        client.reset_limit(&name("n")).await?;
        store.pass(S * 3).await;
        let later = of(4).try_acquire().await?;
        let earlier = earlier.await.unwrap()?;
        assert!(of(4).try_acquire().await.unwrap_err().is_held());
        // Without a set limit, a reset changes nothing.
        client.reset_limit(&name("n")).await?;
        assert!(matches!(of(2).try_acquire().await, Err(Error::LimitMismatch { in_use: 4, .. })));
        for lease in [held, earlier, later] {
            lease.complete().await?;
        }
    }
    Ok(())
}

#[tokio::test]
async fn every_stored_form_of_a_limit_is_read_and_used() -> Result<(), Error> {
    for (stored, expected) in [
        (r#"{"limit":4,"is_changing":false}"#, (4, false)),
        (r#"{"limit":2,"is_changing":false,"is_set":true,"lowered_from":4}"#, (2, true)),
        (
            r#"{"limit":2,"is_changing":false,"is_set":true,"is_paused":false,"was_overwritten":true}"#,
            (2, true),
        ),
        (r#"{"limit":1,"is_changing":false,"is_set":true,"is_paused":true,"of_callers":4}"#, (0, true)),
    ] {
        for store in both_ways(manual) {
            let client = store.client();
            let values = client.backend().facets().fenced.unwrap();
            let put =
                values.put(&name("leasehold:limit/n"), "limit", stored.as_bytes(), Token::FIRST).await?;
            assert_eq!(put, Fenced::Accepted);
            assert_eq!(client.limit_of(&name("n")).await?, Some(expected), "{stored}");
            match client.lock("n").limit(4).try_acquire().await {
                Ok(_) => assert!(expected.0 > 0, "{stored}"),
                Err(error) => assert!(expected.0 == 0 && error.is_held(), "{stored}: {error}"),
            }
        }
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_first_waiter_takes_its_lost_gate_again() -> Result<(), Error> {
    let store = TestStore::on_tokio_clock().without_permits();
    let (client, rival) = (store.client(), store.rival()?);
    for (holder, waiter, gate) in [
        (client.lock("n").limit(2), rival.lock("n").limit(2).permits(2), "leasehold:permit-gate/n"),
        (client.lock("n").limit(2), rival.lock("n").shared(), "leasehold:permit-gate/n"),
    ] {
        let held = holder.ttl(S * 600).acquire().await?;
        let waiter = queued(&store, waiter).await;
        let token = async || client.inspect(&name(gate)).await.unwrap().holder().map(|it| it.token);
        let before = token().await;
        store.pause(S * 20).await;
        store.pass(S * 3).await;
        assert!(before.is_some() && token().await > before, "{gate}");
        held.complete().await?;
        waiter.await.unwrap()?.complete().await?;
    }
    Ok(())
}

#[tokio::test]
async fn a_lock_that_is_named_like_a_slot_has_its_own_holders() -> Result<(), Error> {
    let stores = |text| both_ways(manual).map(move |store| (store, text));
    for (store, text) in ["feed#reader-1", "feed#permit-1"].into_iter().flat_map(stores) {
        let client = store.client();
        let is_held_as = async |mode| {
            let listed = client.list_holders("feed").await.unwrap();
            assert_eq!(listed.len(), 1, "{listed:?}");
            for seen in [&listed[0], &client.holders(&name(text)).await.unwrap()] {
                let holders: Vec<_> = seen.holders.iter().map(|it| (it.name.as_str(), it.mode)).collect();
                assert_eq!((seen.name.as_str(), holders), (text, vec![(text, mode)]));
            }
        };
        let mut lease = client.lock(text).acquire().await?;
        is_held_as(HoldMode::Exclusive).await;
        lease.downgrade().await?;
        is_held_as(HoldMode::Shared).await;
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_lock_that_has_yet_to_find_a_permit_makes_no_try_for_another_permit_busy() {
    use leasehold_core::{AcquireRequest, OwnerId, ReleaseRequest};

    let store = leasehold_core::testing::TestStore::on_tokio_clock();
    let (client, context) = (store.client(), store.watchdog().context());
    let pool = client.lock("pool").limit(3);
    let _first = pool.try_acquire().await.expect("granted");
    let name = crate::support::name("pool");
    let lock = AcquireRequest::new(name, OwnerId::random(), Duration::from_secs(30), context.now());
    client.backend().acquire(&lock).await.expect("granted");
    let yields = async {
        tokio::time::sleep(Duration::from_millis(300)).await;
        client.backend().release(&ReleaseRequest::new(lock.claim(), context.now())).await.expect("released");
    };
    let (second, ()) = tokio::join!(pool.try_acquire(), yields);
    second.expect("a permit is free").release().await.expect("released");
}
