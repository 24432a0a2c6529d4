//! Prepared migrations, the source's epoch, and late copies of fenced values.

use leasehold_core::LeaseAdmin;
use leasehold_migrate::Connector;

use super::*;

async fn paired_client(stores: &Stores, id: &str, life: &Arc<Life>) -> MigratingBackend {
    let [source, target] = [&stores.source, &stores.target].map(|store| -> Connector {
        let store: Arc<dyn LeaseBackend> = Arc::new(Mortal::new(store, life));
        Box::new(move || Box::pin(std::future::ready(Ok(Arc::clone(&store)))))
    });
    let connecting = MigratingBackend::connect(source, target, Some(id.to_owned()), stores.context.clone());
    connecting.await.expect("the stores have the id")
}

/// The limits are the calls of 0993979, for a client's first acquire and for a later one.
#[tokio::test]
async fn an_id_costs_an_acquire_no_call() {
    // The target in the source's epoch, and in a later one.
    for is_ahead in [false, true] {
        // A clock that stands still: the record is read only when the client has a reason.
        let watchdog = Watchdog::with_clock(Arc::new(ManualClock::new())).expect("threads");
        let stores = Stores::new(&watchdog);
        if is_ahead {
            stores.target.raise_epoch().await.expect("raised");
        }
        let id = stores.migration().prepare(true).await.expect("paired");
        let migration = stores.migration().with_id(&id);
        for (stage, limits) in [
            (Stage::Source, [6, 1]),
            (Stage::Both, [6, 2]),
            (Stage::Draining, [5, 3]),
            (Stage::Target, [3, 1]),
        ] {
            if stage != Stage::Source {
                assert_eq!(migration.step(FINISH).await.expect("answered"), Moved::To(stage));
            }
            if stage == Stage::Draining {
                stores.seal().await;
            }
            let life = Life::of(usize::MAX);
            let client = paired_client(&stores, &id, &life).await;
            for limit in limits {
                let before = life.calls();
                let request = AcquireRequest::new(name("job"), OwnerId::random(), TTL, stores.context.now());
                assert!(matches!(client.acquire(&request).await, Ok(Attempt::Granted(_))));
                let calls = life.calls() - before;
                assert!((1..=limit).contains(&calls), "{calls} calls at {stage:?}, ahead: {is_ahead}");
                client
                    .release(&ReleaseRequest::new(request.claim(), stores.context.now()))
                    .await
                    .expect("answered");
            }
            // Lets the registration go. The stores are shared with the test, and stay open.
            let leftovers = LeaseAdmin::list(&stores.source, "", &Page::first()).await.expect("answered");
            leftovers.iter().for_each(|left| stores.source.lose_record(&left.name));
        }
    }
}

/// The start is the first time that a client needs a connection to the target.
#[tokio::test]
async fn a_slow_login_to_the_target_costs_no_renewal() {
    let clock = ManualClock::new();
    let watchdog = Watchdog::with_clock(Arc::new(clock.clone())).expect("threads");
    let stores = Stores::new(&watchdog);
    let id = stores.migration().prepare(true).await.expect("paired");
    let logins = Arc::new(tokio::sync::Semaphore::new(2));
    let [source, target] = [&stores.source, &stores.target].map(|store| -> Connector {
        let (store, logins): (Arc<dyn LeaseBackend>, _) = (Arc::new(store.clone()), Arc::clone(&logins));
        Box::new(move || {
            let (store, logins) = (Arc::clone(&store), Arc::clone(&logins));
            Box::pin(async move {
                logins.acquire().await.expect("open").forget();
                Ok(store)
            })
        })
    });
    let client = MigratingBackend::connect(source, target, Some(id), stores.context.clone()).await;
    let client = client.expect("the stores have the id");
    let request = AcquireRequest::new(name("job"), OwnerId::random(), TTL, stores.context.now());
    assert!(matches!(client.acquire(&request).await, Ok(Attempt::Granted(_))));
    go_until(&stores.migration(), FINISH, Some(Stage::Both)).await.expect("started");
    let renewal = || [Renewal::new(request.claim(), TTL, stores.context.now())];

    clock.advance(TTL / 3);
    let first = renewal();
    let (answer, ()) =
        tokio::join!(tokio::time::timeout(TTL, client.renew(&first)), async { clock.advance(TTL / 8) });
    let answer = answer.expect("the renewal does not wait for the login");
    assert!(matches!(answer[..], [Ok(RenewAnswer::Renewed { .. })]), "{answer:?}");

    logins.add_permits(1);
    client.renew(&renewal()).await;
    assert!(stores.target.inspect(&request.name).await.expect("answered").holder().is_some());
}

#[tokio::test]
async fn a_prepare_is_repeated_wherever_its_coordinator_died() {
    let watchdog = Watchdog::start().expect("threads");
    for point in 0.. {
        let stores = Stores::new(&watchdog);
        stores.token(&stores.source).await.expect("answered");
        let life = Life::of(point);
        let [source, target] =
            [&stores.source, &stores.target].map(|store| Arc::new(Mortal::new(store, &life)) as _);
        let mortal = Migration::new(source, target, stores.context.clone()).expect("both can take part");
        let first = tokio::select! {
            biased;
            () = life.died.notified() => None,
            id = mortal.prepare(true) => Some(id.expect("paired")),
        };
        let id = stores.migration().prepare(false).await.expect("paired");
        go(&stores.migration().with_id(&id), FINISH).await.expect("finished");
        let left = LeaseAdmin::list(&stores.target, "leasehold:migration:target", &Page::first()).await;
        assert!(left.expect("answered").is_empty(), "the marker is gone, point {point}");
        if let Some(first) = first {
            assert!(first == id && point > 50, "{first}, {id}, {point} points");
            break;
        }
    }
}

#[tokio::test]
async fn the_sources_epoch_stays_wherever_a_finish_is_aborted() {
    let watchdog = Watchdog::start().expect("threads");
    let mut aborted = 0;
    for point in 0.. {
        let stores = Stores::new(&watchdog);
        stores.target.raise_epoch().await.expect("raised");
        let Some(frozen) = freeze_at(&stores, point, &[(FINISH, Some(Stage::Draining))]).await else { break };
        stores.token_of_the_fleet().await.expect("free");
        if go(&stores.migration(), Goal::Abort).await.is_ok() {
            frozen.await;
            assert_eq!(stores.source.epoch().await.expect("answered"), 0, "point {point}");
            aborted += 1;
        }
    }
    assert!(aborted > 50, "{aborted}");
}

/// A holder keeps its token through the switch, so that token cannot tell its write from the coordinator's older one.
#[tokio::test]
async fn a_late_copy_overwrites_no_newer_value_of_the_same_holder() {
    let mut waited = 0;
    for point in 0.. {
        let clock = ManualClock::new();
        let watchdog = Watchdog::with_clock(Arc::new(clock.clone())).expect("threads");
        let stores = Stores::new(&watchdog);
        let (client, migration) = (stores.client(), stores.migration());
        let request = AcquireRequest::new(name("job"), OwnerId::random(), TTL, stores.context.now());
        let Ok(Attempt::Granted(grant)) = client.acquire(&request).await else { panic!("it is free") };
        assert_eq!(put(&client, "step", "old", grant.token.get()).await, Fenced::Accepted);
        go_until(&migration, FINISH, Some(Stage::Both)).await.expect("started");
        clock.advance(Duration::from_secs(2));
        client.renew(&[Renewal::new(grant.claim(), TTL, stores.context.now())]).await;

        let Some(frozen) = freeze_at(&stores, point, &[(FINISH, None)]).await else { break };
        let moved = loop {
            match migration.step(FINISH).await.expect("answered") {
                Moved::To(_) => {}
                moved => break moved,
            }
        };
        assert_eq!(put(&client, "step", "new", grant.token.get()).await, Fenced::Accepted, "point {point}");
        if moved != Moved::Done {
            assert_eq!(moved, Moved::Waiting(Waiting::InterruptedCopy { name: name("job") }));
            client
                .release(&ReleaseRequest::new(grant.claim(), stores.context.now()))
                .await
                .expect("answered");
            go(&migration, FINISH).await.expect("finished");
            waited += 1;
        }
        frozen.await;
        assert_eq!(
            got(&stores.target, "step").await.map(|(value, _)| value).as_deref(),
            Some("new"),
            "point {point}"
        );
    }
    assert!(
        (1..10).contains(&waited),
        "only a coordinator that stalls within a batch is waited for: {waited}"
    );
}

#[tokio::test]
async fn a_source_that_restarts_from_older_data_after_the_finish_overwrites_no_value() {
    let watchdog = Watchdog::start().expect("threads");
    let mut stores = Stores::new(&watchdog);
    go_until(&stores.migration(), FINISH, Some(Stage::Both)).await.expect("started");
    let (place, older) = (name("leasehold:migration"), MemoryBackend::new(watchdog.context()));
    let record = stores.source.get(&place, "out").await.expect("answered").expect("it is there");
    older.put(&place, "out", &record.value, record.token).await.expect("answered");
    assert_eq!(put(&older, "step", "old", 3).await, Fenced::Accepted);
    go(&stores.migration(), FINISH).await.expect("finished");
    assert_eq!(put(&stores.target, "step", "new", 4).await, Fenced::Accepted);
    stores.source = older;
    go(&stores.migration(), FINISH).await.expect("sealed again");
    stores.token(&stores.source).await.expect_err("sealed");
    assert_eq!(got(&stores.target, "step").await, Some(("new".to_owned(), 4)));
}
