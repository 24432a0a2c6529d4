//! What a migration needs for readers and permits: queues, floors and forced releases.

use super::*;

const WITHIN: Duration = Duration::from_secs(20);

#[tokio::test]
async fn a_group_of_the_last_release_keeps_readers_and_the_switch_waiting() {
    let fleet = Fleet::new();
    fleet.start().await;
    let mut group = AcquireRequest::new(name("job"), OwnerId::random(), TTL, fleet.stores.context.now());
    let meta = [("leasehold.readers", format!("{}/{}", group.owner.to_hex(), TTL.as_nanos()))];
    group.holder_info = HolderInfo::new("readers", meta).expect("legal");
    assert!(matches!(fleet.stores.source.acquire(&group).await, Ok(Attempt::Granted(_))));
    assert!(fleet.read().await.is_none());
    let moved = fleet.step_while_time_passes().await;
    assert!(matches!(moved, Moved::Waiting(Waiting::Strangers { count: 1, .. })), "{moved:?}");
}

#[tokio::test]
async fn readers_of_one_client_are_carried_and_renewed_in_one_batch() {
    let fleet = Fleet::new();
    let held = [fleet.read_for(TTL).await, fleet.read_for(TTL).await, fleet.read_for(TTL).await];
    for stage in [Stage::Both, Stage::Draining, Stage::Target] {
        assert_eq!(fleet.stores.migration().step(FINISH).await.expect("answered"), Moved::To(stage));
        for _ in 0..2 {
            fleet.clock.advance(Duration::from_secs(2));
            let batch = held.each_ref().map(|one| Renewal::new(one.claim(), TTL, fleet.stores.context.now()));
            let answers = fleet.client.renew(&batch).await;
            let renewed = answers.iter().filter(|answer| matches!(answer, Ok(RenewAnswer::Renewed { .. })));
            assert_eq!(renewed.count(), 3, "in {stage:?}: {answers:?}");
        }
        assert_eq!(fleet.readers_in(fleet.stores.target.clone()).await, 3, "in {stage:?}");
    }
}

#[tokio::test]
async fn forcing_the_last_reader_out_frees_the_name_in_both_stores() {
    let fleet = Fleet::new();
    fleet.start().await;
    let held = [fleet.read_for(TTL).await, fleet.read_for(TTL).await];
    let operator = fleet.operator();
    for (left, forced) in [1, 0].into_iter().zip(&held) {
        let mut holders = operator.holders(&forced.name).await.expect("answered").holders;
        holders.retain(|holder| holder.view.fingerprint == forced.owner.fingerprint());
        operator.force_out(&holders, "operator", "a test", Duration::ZERO).await.expect("answered");
        assert_eq!(fleet.stores.token_of_the_fleet().await.is_some(), left == 0);
        if left > 0 {
            fleet.renew(&held[1]).await;
        }
    }
}

/// Forces `held` out, and returns how long its name is said to be kept.
async fn force(fleet: &Fleet, held: &Grant, keep_for: Duration) -> Duration {
    let operator = fleet.operator();
    let mut holders = operator.holders(&held.name).await.expect("answered").holders;
    holders.retain(|holder| holder.view.fingerprint == held.owner.fingerprint());
    let forced = operator.force_out(&holders, "operator", "a test", keep_for).await.expect("answered");
    assert!(matches!(forced.0, Released::Released), "{forced:?}");
    forced.1
}

#[tokio::test]
async fn a_holder_that_is_forced_out_just_after_the_switch_learns_of_it_at_its_release() {
    let fleet = Fleet::new();
    fleet.start().await;
    let held = fleet.read_for(TTL).await;
    go(&fleet.stores.migration(), FINISH).await.expect("answered");
    force(&fleet, &held, TTL).await;
    let released = fleet.client.release(&ReleaseRequest::new(held.claim(), fleet.stores.context.now())).await;
    assert!(matches!(released, Ok(Released::AlreadyReleased | Released::NotHeld { .. })), "{released:?}");
}

#[tokio::test]
async fn a_reader_that_is_forced_out_beside_another_keeps_writers_out() {
    for stage in [None, Some(Stage::Both), Some(Stage::Draining), Some(Stage::Target)] {
        let fleet = Fleet::new();
        if stage.is_some() {
            go_until(&fleet.stores.migration(), FINISH, stage).await.expect("answered");
            fleet.clock.advance(Duration::from_secs(2));
        }
        let (forced, other) = (fleet.read_for(TTL).await, fleet.read_for(TTL).await);
        assert_eq!(force(&fleet, &forced, TTL / 2).await, TTL / 2, "in {stage:?}");
        fleet.renew(&other).await;
        fleet.release(&other).await;
        assert_eq!(fleet.stores.token_of_the_fleet().await, None, "in {stage:?}");
        fleet.clock.advance(TTL / 2 + Duration::from_secs(1));
        assert!(fleet.stores.token_of_the_fleet().await.is_some(), "in {stage:?}");
    }
}

#[tokio::test]
async fn a_reader_of_the_target_alone_is_forced_out_while_the_source_keeps_the_name() {
    let fleet = Fleet::new();
    go_until(&fleet.stores.migration(), FINISH, Some(Stage::Draining)).await.expect("answered");
    let stranger = fleet.read_in(&fleet.stores.source).await;
    fleet.stores.seal().await;
    let held = fleet.read_for(TTL).await;
    let request = ForceRelease::new(
        name("job"),
        stranger.token(),
        "operator",
        "a test",
        TTL,
        fleet.stores.context.now(),
    );
    assert!(matches!(fleet.stores.source.force_release(&request).await, Ok(Released::Released)));
    force(&fleet, &held, Duration::ZERO).await;
    assert_eq!(fleet.readers_in(fleet.stores.target.clone()).await, 0);
    assert_eq!(fleet.stores.token_of_the_fleet().await, None);
}

#[tokio::test]
async fn a_reader_with_the_new_min_epoch_joins_a_reader_that_was_carried() {
    let fleet = Fleet::new();
    let held = fleet.read_for(TTL).await;
    for stage in [Stage::Both, Stage::Draining, Stage::Target] {
        fleet.step(FINISH, stage, &held).await;
    }
    let epoch = fleet.stores.target.epoch().await.expect("answered");
    let target =
        leasehold_core::backend::guard::with_min_epoch(epoch, Arc::new(fleet.stores.target.clone())).await;
    let client = LeaseClient::new(
        Faulty::new(target.expect("answered"), fleet.stores.context.clone()),
        &fleet.watchdog,
    );
    let joined = client.lock("job").ttl(TTL).shared().try_acquire().await.expect("no writer has it");
    assert!(joined.token() > held.token && joined.token().epoch() < epoch);
}

#[tokio::test]
async fn a_writer_in_the_targets_queue_makes_way_for_a_reader_that_holds_the_source() {
    let fleet = Fleet::new();
    let Stores { source, target, .. } = &fleet.stores;
    // The reader's client keeps this phase for a second.
    let earlier = fleet.read_for(TTL).await;
    fleet.release(&earlier).await;
    assert_eq!(fleet.stores.migration().step(FINISH).await.expect("answered"), Moved::To(Stage::Both));
    target
        .raise_floor(None, Token::new(earlier.token.get() + 30_000_000).expect("legal"))
        .await
        .expect("answered");
    let _other = fleet.read_in(target).await;
    let writer = fleet.operator().lock("job").wait(TTL);
    let _writer = tokio::spawn(async move { writer.acquire().await });
    let has_waiter = async |store: &MemoryBackend| {
        fleet.clock.advance(Duration::from_millis(1));
        store.inspect(&earlier.name).await.expect("answered").waiting == Some(1)
    };
    until("the writer queues in the target", async || has_waiter(target).await).await;
    let held = fleet.read_for(TTL).await;
    assert_eq!(fleet.readers_in(target.clone()).await, 1);
    fleet.clock.advance(Duration::from_secs(2));
    until("the writer moves to the source", async || has_waiter(source).await).await;
    fleet.renew(&held).await;
    assert_eq!(fleet.readers_in(target.clone()).await, 2);
}

#[tokio::test]
async fn readers_behind_a_waiting_writer_follow_it_together() {
    let watchdog = Watchdog::start().expect("threads");
    let stores = stores_of(&watchdog);
    go(&stores.migration(), Goal::Start).await.expect("answered");
    let lock = || LeaseClient::new(stores.client(), &watchdog).lock("job").wait(WITHIN);
    let (first, writer, later) = (lock().shared().acquire().await.expect("it is free"), lock(), lock());
    let writer = queued_writer(&stores.source, writer).await;
    let readers = futures_util::future::join_all([(); 2].map(|()| refused_reader(later.clone()))).await;
    first.release().await.expect("answered");
    let writer = writer.await.expect("no panic").expect("it is first");
    let written = writer.token();
    writer.release().await.expect("answered");
    let mut held = Vec::new();
    for reader in readers {
        held.push(reader.await.expect("no panic").expect("only readers hold it"));
    }
    assert!(held.iter().all(|reader| reader.check().is_ok() && reader.token() > written), "{held:?}");
}

#[tokio::test]
async fn a_limit_holds_between_the_migration_url_and_both_plain_ones() {
    let fleet = Fleet::new();
    let moving = LeaseClient::new(fleet.client.clone(), &fleet.watchdog);
    assert!(!moving.backend().facets().grants_permits);
    let [source, target] = [&fleet.stores.source, &fleet.stores.target]
        .map(|store| LeaseClient::new(store.clone(), &fleet.watchdog));
    let take = async |client: &LeaseClient, permits| {
        client.lock("job").ttl(TTL).limit(3).permits(permits).try_acquire().await
    };
    let is_full = async |client: &LeaseClient| take(client, 1).await.is_err_and(|error| error.is_held());
    let held = take(&moving, 2).await.expect("it is unused");
    let plain = take(&source, 1).await.expect("one is left");
    assert!(is_full(&moving).await && is_full(&source).await);
    plain.release().await.expect("answered");
    for stage in [Stage::Both, Stage::Draining, Stage::Target] {
        assert_eq!(fleet.stores.migration().step(FINISH).await.expect("answered"), Moved::To(stage));
        fleet.clock.advance(Duration::from_secs(2));
        held.renew().await.expect("it is held");
    }
    let _last = take(&target, 1).await.expect("one is left");
    assert!(is_full(&moving).await && is_full(&target).await);
    held.complete().await.expect("it was held throughout");
    assert!(take(&target, 2).await.is_ok());
}
