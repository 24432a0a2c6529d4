//! Detached leases move with their token and their end, and a release leaves nothing behind, whoever stalls meanwhile.

use leasehold_core::{Error, ForceRelease, HolderView};

use super::*;

const DAY: Duration = Duration::from_secs(86_400);

struct Fleet {
    stores: Stores,
    watchdog: Watchdog,
}

impl Fleet {
    fn new() -> Self {
        let watchdog = Watchdog::start().expect("threads");
        Fleet { stores: Stores::new(&watchdog), watchdog }
    }

    fn moving(&self) -> LeaseClient {
        LeaseClient::new(self.stores.client(), &self.watchdog)
    }

    fn plain(&self, store: &MemoryBackend) -> LeaseClient {
        LeaseClient::new(store.shared_with(self.stores.context.clone()), &self.watchdog)
    }

    /// A lease from before the migration.
    async fn freeze(&self) -> Token {
        acquired(self.plain(&self.stores.source)).await
    }

    /// Whether source and target have the name taken.
    async fn taken(&self) -> [bool; 2] {
        [left(&self.stores.source).await.is_some(), left(&self.stores.target).await.is_some()]
    }

    /// The lease passes a check, and keeps a rival out.
    async fn holds(&self, token: Token) -> HolderView {
        assert_eq!(self.stores.token_of_the_fleet().await, None);
        self.moving().check_detached("job", token).await.expect("it is held")
    }
}

async fn acquired(client: LeaseClient) -> Token {
    let token = client.lock("job").wait(Duration::ZERO).acquire_detached(DAY).await.expect("it is free");
    client.shutdown(TTL).await;
    token
}

async fn left(store: &MemoryBackend) -> Option<Duration> {
    store.inspect(&name("job")).await.expect("answered").free_in
}

#[tokio::test]
async fn one_is_acquired_checked_and_released_at_any_stages() {
    const STAGES: [Stage; 4] = [Stage::Source, Stage::Both, Stage::Draining, Stage::Target];
    for (first, last) in (0..4).flat_map(|first| (first..4).map(move |last| (first, last))) {
        let fleet = Fleet::new();
        let (migration, mut held) = (fleet.stores.migration(), None);
        for (at, stage) in STAGES.into_iter().enumerate().take(last + 1) {
            if stage != Stage::Source {
                assert_eq!(migration.step(FINISH).await.expect("answered"), Moved::To(stage));
            }
            if stage == Stage::Draining {
                fleet.stores.seal().await;
            }
            if at == first {
                let token = acquired(fleet.moving()).await;
                held = Some((token, fleet.holds(token).await.fingerprint));
            }
            if let Some((token, fingerprint)) = &held {
                let seen = fleet.holds(*token).await;
                assert_eq!((seen.token, &seen.fingerprint), (*token, fingerprint), "{stage:?}");
            }
        }
        let (token, _) = held.expect("it was acquired");
        fleet.moving().release_detached("job", token).await.expect("it is held");
        assert!(matches!(fleet.moving().check_detached("job", token).await, Err(Error::Lost(_))));
        assert!(fleet.stores.token_of_the_fleet().await > Some(token), "stages {first} to {last}");
        go(&migration, FINISH).await.expect("finished");
        assert_eq!(fleet.taken().await, [false, false]);
    }
}

#[tokio::test]
async fn one_keeps_its_end_and_its_reason() {
    let clock = ManualClock::new();
    let watchdog = Watchdog::with_clock(Arc::new(clock.clone())).expect("threads");
    let fleet = Fleet { stores: Stores::new(&watchdog), watchdog };
    let info = HolderInfo::new("alice", [(HolderInfo::REASON_KEY, "a freeze")]).expect("legal");
    let lock = fleet.plain(&fleet.stores.source).lock("job").settings(Settings::new().holder(info));
    let token = lock.acquire_detached(DAY).await.expect("it is free");
    clock.advance(DAY / 4);
    go(&fleet.stores.migration(), FINISH).await.expect("finished");
    let info = fleet.holds(token).await.info;
    assert_eq!((info.label(), info.reason()), ("alice", Some("a freeze")));
    // The second is what `inspect` adds to the time of the grant.
    for left in [left(&fleet.stores.target).await, info.detached_for()] {
        assert!(left.is_some_and(|left| left >= DAY / 4 * 3 && left.as_secs() == 64_800), "{left:?}");
    }
    clock.advance(DAY / 4 * 3 + Duration::from_secs(1));
    assert!(fleet.stores.token_of_the_fleet().await > Some(token));
}

#[tokio::test]
async fn one_moves_on_and_back_and_is_released_through_either_url() {
    for is_plain in [false, true] {
        let mut fleet = Fleet::new();
        let token = fleet.freeze().await;
        go(&fleet.stores.migration(), FINISH).await.expect("finished");
        fleet.stores = fleet.stores.exchanged();
        assert_eq!(fleet.holds(token).await.token, token);
        go(&fleet.stores.migration(), FINISH).await.expect("finished");
        assert_eq!(fleet.holds(token).await.token, token);
        let client = if is_plain { fleet.plain(&fleet.stores.target) } else { fleet.moving() };
        client.release_detached("job", token).await.expect("it is held");
        assert_eq!(fleet.taken().await, [false, false]);
    }
    let mut fleet = Fleet::new();
    let token = fleet.freeze().await;
    go(&fleet.stores.migration(), FINISH).await.expect("finished");
    fleet.stores = fleet.stores.exchanged();
    fleet.moving().release_detached("job", token).await.expect("it is held");
    assert_eq!(fleet.taken().await, [false, false], "released before the way back");
}

/// What happens while a coordinator is frozen.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Meanwhile {
    Release,
    Finish,
    FinishAndRelease,
    ForcedRelease,
}

#[tokio::test]
async fn a_coordinator_that_stalls_neither_loses_one_nor_revives_one() {
    use Meanwhile::{Finish, FinishAndRelease, ForcedRelease, Release};
    for meanwhile in [Release, Finish, FinishAndRelease, ForcedRelease] {
        let mut copied = 0;
        for point in 0.. {
            let fleet = Fleet::new();
            let (token, migration) = (fleet.freeze().await, fleet.stores.migration());
            go_until(&migration, FINISH, Some(Stage::Draining)).await.expect("it drains");
            let Some(frozen) = freeze_at(&fleet.stores, point, &[(FINISH, None)]).await else { break };
            copied += usize::from(fleet.taken().await == [true, true]);
            if matches!(meanwhile, Finish | FinishAndRelease) {
                go(&migration, FINISH).await.expect("finished");
            }
            if matches!(meanwhile, Release | FinishAndRelease) {
                fleet.moving().release_detached("job", token).await.expect("it is held");
            }
            if meanwhile == ForcedRelease {
                let request =
                    ForceRelease::new(name("job"), token, "ops", "", DAY, fleet.stores.context.now());
                fleet.stores.client().force_release(&request).await.expect("answered");
            }
            frozen.await;
            go(&migration, FINISH).await.expect("finished");
            let is_taken = matches!(meanwhile, Finish | ForcedRelease);
            assert_eq!(fleet.taken().await[1], is_taken, "{meanwhile:?} at point {point}");
            let checked = fleet.moving().check_detached("job", token).await;
            assert_eq!(checked.is_ok(), meanwhile == Finish, "{meanwhile:?} at point {point}");
        }
        assert!(copied > 5, "{copied}");
    }
}

#[tokio::test]
async fn the_copy_of_a_coordinator_that_died_is_removed() {
    for goal in [Goal::Abort, FORCE] {
        let mut copied = 0;
        for point in 0.. {
            let fleet = Fleet::new();
            let (token, migration) = (fleet.freeze().await, fleet.stores.migration());
            go_until(&migration, FORCE, Some(Stage::Sealed)).await.expect("sealed");
            let dead = freeze_at(&fleet.stores, point, &[(FORCE, None)]).await.expect("it switches first");
            if migration.status().await.expect("answered").stage == Stage::Target {
                break;
            }
            copied += usize::from(fleet.taken().await[1]);
            fleet.plain(&fleet.stores.source).release_detached("job", token).await.expect("it is held");
            go(&migration, goal).await.expect("it goes on");
            assert_eq!(fleet.taken().await, [false, false], "{goal:?} at point {point}");
            drop(dead);
        }
        assert!(copied > 0);
    }
}

#[tokio::test]
async fn a_check_or_release_that_stalls_through_a_whole_migration_finds_the_copy() {
    for point in 0.. {
        let fleet = Fleet::new();
        let (token, life) = (fleet.freeze().await, Life::of(point));
        let [source, target] = [&fleet.stores.source, &fleet.stores.target]
            .map(|store| Arc::new(Mortal::new(store, &life)) as _);
        let backend = MigratingBackend::new(source, target, fleet.stores.context.clone()).expect("movable");
        let client = LeaseClient::new(backend, &fleet.watchdog);
        let mut releasing = Box::pin(client.release_detached("job", token));
        tokio::select! {
            () = life.died.notified() => {}
            released = &mut releasing => {
                assert!(released.is_ok() && point > 10, "{released:?} with {point} points");
                break;
            }
        }
        go(&fleet.stores.migration(), FINISH).await.expect("finished");
        life.thaw();
        releasing.await.unwrap_or_else(|error| panic!("at point {point}: {error}"));
        assert_eq!(fleet.taken().await, [false, false], "point {point}");
    }
}

/// Its caller never learned of the grant.
#[tokio::test]
async fn an_attempt_that_was_copied_is_undone_and_not_repeated() {
    for is_repeated in [false, true] {
        let clock = ManualClock::new();
        let watchdog = Watchdog::with_clock(Arc::new(clock.clone())).expect("threads");
        let fleet = Fleet { stores: Stores::new(&watchdog), watchdog };
        let (client, migration) = (fleet.stores.client(), fleet.stores.migration());
        go_until(&migration, FINISH, Some(Stage::Both)).await.expect("started");
        let mut request =
            AcquireRequest::new(name("job"), OwnerId::random(), DAY, fleet.stores.context.now());
        request.holder_info = HolderInfo::new("", [(HolderInfo::DETACHED_KEY, "86400000")]).expect("legal");
        request.is_joint = true;
        let Ok(Attempt::Granted(_)) = client.acquire(&request).await else { panic!("it is free") };
        go(&migration, FINISH).await.expect("finished");
        clock.advance(TTL);
        if is_repeated {
            request.sent_at = fleet.stores.context.now();
            let refused = client.acquire(&request).await.expect_err("it could outlast its copy");
            assert_eq!(refused.kind(), ErrorKind::Unsupported);
        }
        let released =
            client.release(&ReleaseRequest::new(request.claim(), fleet.stores.context.now())).await;
        assert!(matches!(released, Ok(Released::Released)), "{released:?}");
        assert_eq!(fleet.taken().await, [false, false]);
    }
}

/// A release can arrive late, so its owner must never hold anything afterwards.
#[tokio::test]
async fn a_retry_after_a_lost_reply_has_another_owner() {
    let fleet = Fleet::new();
    let [source, target] = [&fleet.stores.source, &fleet.stores.target]
        .map(|store| Arc::new(store.shared_with(fleet.stores.context.clone())));
    let calls = Faulty::new(source, fleet.stores.context.clone());
    // The first acquire is that of the client's presence.
    calls.set_times(Op::Acquire, Fate::Pass, 1);
    calls.then(Op::Acquire, Fate::BreakReply);
    calls.set(Op::Release, Fate::HoldRequest);
    let backend = MigratingBackend::new(Arc::new(calls.clone()), target, fleet.stores.context.clone());
    let client = LeaseClient::new(backend.expect("movable"), &fleet.watchdog);
    let acquiring = tokio::spawn(async move { client.lock("job").acquire_detached(DAY).await });
    while calls.count(Op::Release) == 0 {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    let lost = fleet.stores.source.inspect(&name("job")).await.expect("answered").holders.remove(0);
    calls.set(Op::Acquire, Fate::Pass);
    calls.open();
    let token = acquiring.await.expect("no panic").expect("the retry is granted");
    assert_ne!(fleet.holds(token).await.fingerprint, lost.fingerprint);
}

#[tokio::test]
async fn only_a_pipeline_of_the_plain_url_is_waited_for() {
    for (is_plain, goal, is_awaited) in [(true, FINISH, true), (false, FINISH, false), (true, FORCE, false)] {
        let fleet = Fleet::new();
        let client = if is_plain { fleet.plain(&fleet.stores.source) } else { fleet.moving() };
        let token = client.lock("job").acquire_detached(DAY / 24).await.expect("it is free");
        client.shutdown(TTL).await;
        let migration = fleet.stores.migration();
        go_until(&migration, goal, Some(Stage::Both)).await.expect("started");
        if is_awaited {
            let waiting = Waiting::Strangers { count: 1, names: vec![name("job")] };
            assert_eq!(migration.step(goal).await.expect("answered"), Moved::Waiting(waiting));
        } else {
            go(&migration, goal).await.expect("finished");
        }
        assert_eq!(fleet.taken().await, [is_awaited, !is_awaited]);
        assert_eq!(fleet.holds(token).await.info.meta().filter(|(key, _)| key.contains(':')).count(), 0);
    }
}

#[tokio::test]
async fn one_that_the_target_cannot_keep_is_named_by_the_plan_and_waited_for() {
    let base = MemoryBackend::PROFILE;
    let brief = base.clone().with_ttl_range(base.ttl_min, DAY / 2, base.ttl_granularity);
    for (profile, moves) in [(base.with_joint_renewal(Declared::No), false), (brief, true)] {
        let mut fleet = Fleet::new();
        fleet.stores.target = MemoryBackend::declaring(profile, fleet.stores.context.clone());
        let (token, migration) = (fleet.freeze().await, fleet.stores.migration().accepting(Property::ALL));
        let plan = migration.plan().await.expect("answered");
        assert_eq!((plan.moves_detached, plan.detached, plan.detached_staying), (moves, 1, 1));
        assert_eq!(plan.unavailable.iter().any(|one| one.primitive == "detached-lease"), !moves);
        assert_eq!(fleet.moving().refuse_detached().is_ok(), moves);
        go_until(&migration, FINISH, Some(Stage::Both)).await.expect("started");
        let waiting = Waiting::Strangers { count: 1, names: vec![name("job")] };
        assert_eq!(migration.step(FINISH).await.expect("answered"), Moved::Waiting(waiting));
        fleet.moving().release_detached("job", token).await.expect("it is held");
        go(&migration, FINISH).await.expect("finished");
    }
}

#[tokio::test]
async fn more_than_a_page_of_them_move() {
    let fleet = Fleet::new();
    let (source, moving, mut tokens) = (fleet.plain(&fleet.stores.source), fleet.moving(), Vec::new());
    for n in 0..Page::LIMIT_MAX * 3 / 2 {
        tokens.push(source.lock(format!("job/{n}")).acquire_detached(DAY).await.expect("it is free"));
    }
    go(&fleet.stores.migration(), FINISH).await.expect("finished");
    let status = fleet.stores.migration().status().await.expect("answered");
    assert_eq!((status.source_names, status.target_names), (0, Some(tokens.len())));
    for (n, token) in tokens.into_iter().enumerate() {
        moving.check_detached(&format!("job/{n}"), token).await.expect("it has moved");
    }
}
