//! Read locks in each stage of a migration.

use leasehold_conformance::fixtures::join_queue;
use leasehold_core::{Error, ForceRelease, Grant, Inspection, Lease, LeaseAdmin, Lock, Mode};
use tokio::task::JoinHandle;

use super::*;

#[path = "moving_modes.rs"]
mod modes;

fn stores_of(watchdog: &Watchdog) -> Stores {
    let context = watchdog.context();
    let [source, target] = [(); 2].map(|()| MemoryBackend::new(context.clone()));
    Stores { source, target, context }
}

async fn taken(store: &dyn LeaseAdmin, prefix: &str) -> Vec<Inspection> {
    store.list(prefix, &Page::first()).await.expect("answered")
}

#[allow(clippy::future_not_send)] // Send whenever `is_reached` is
async fn until(what: &str, is_reached: impl AsyncFn() -> bool) {
    let polling = async {
        while !is_reached().await {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(20), polling).await.expect(what);
}

/// Starts a reader, and returns once it has waited for the writer: it is refused before and after subscribing.
async fn refused_reader(lock: Lock) -> JoinHandle<Result<Lease, Error>> {
    let (refused, mut refusals) = tokio::sync::watch::channel(0);
    let count = move |_: &leasehold_core::Contention| refused.send_modify(|count| *count += 1);
    let reader = tokio::spawn(async move { lock.shared().acquire_observed(count).await });
    refusals.wait_for(|count| *count >= 3).await.expect("it waits for the writer");
    reader
}

/// Starts a writer, and returns once it is the only waiter in `store`.
async fn queued_writer(store: &MemoryBackend, lock: Lock) -> JoinHandle<Result<Lease, Error>> {
    join_queue(store, &name("job"), 1, |observer| async move { lock.acquire_observed(observer).await }).await
}

struct Fleet {
    clock: ManualClock,
    watchdog: Watchdog,
    stores: Stores,
    client: MigratingBackend,
}

impl Fleet {
    fn new() -> Self {
        let clock = ManualClock::new();
        let watchdog = Watchdog::with_clock(Arc::new(clock.clone())).expect("threads");
        let stores = stores_of(&watchdog);
        Fleet { client: stores.client(), clock, watchdog, stores }
    }

    fn request(&self) -> AcquireRequest {
        let mut request = AcquireRequest::new(name("job"), OwnerId::random(), TTL, self.stores.context.now());
        request.mode = Mode::Shared;
        request
    }

    async fn read(&self) -> Option<Grant> {
        match self.client.acquire(&self.request()).await.expect("answered") {
            Attempt::Granted(grant) => Some(grant),
            Attempt::Held(_) => None,
        }
    }

    async fn read_for(&self, store_ttl: Duration) -> Grant {
        let mut request = self.request();
        request.store_ttl = store_ttl;
        let Ok(Attempt::Granted(grant)) = self.client.acquire(&request).await else {
            panic!("no writer has it")
        };
        grant
    }

    /// Returns the countdown.
    async fn renew(&self, held: &Grant) -> Duration {
        let renewal = Renewal::new(held.claim(), TTL, self.stores.context.now());
        match self.client.renew(&[renewal]).await[..] {
            [Ok(RenewAnswer::Renewed { ttl, .. })] => ttl,
            ref answer => panic!("it is held: {answer:?}"),
        }
    }

    /// Starts the migration, and lets clients notice.
    async fn start(&self) {
        assert_eq!(self.stores.migration().step(FINISH).await.expect("answered"), Moved::To(Stage::Both));
        self.clock.advance(Duration::from_secs(2));
    }

    fn operator(&self) -> LeaseClient {
        LeaseClient::new(self.stores.client(), &self.watchdog)
    }

    /// The number of readers of `job` that a client of `store` is shown.
    async fn readers_in(&self, store: impl LeaseBackend) -> usize {
        let seen = LeaseClient::new(store, &self.watchdog).holders(&name("job")).await;
        seen.expect("answered").holders.len()
    }

    async fn release(&self, grant: &Grant) {
        let request = ReleaseRequest::new(grant.claim(), self.stores.context.now());
        let released = self.client.release(&request).await;
        assert!(matches!(released, Ok(Released::Released)), "{released:?}");
    }

    /// One step of the coordinator, and the renewals that carry `held` after it.
    async fn step(&self, goal: Goal, stage: Stage, held: &Grant) {
        assert_eq!(self.stores.migration().step(goal).await.expect("answered"), Moved::To(stage));
        for _ in 0..2 {
            self.clock.advance(Duration::from_secs(2));
            let renewal = Renewal::new(held.claim(), TTL, self.stores.context.now());
            let answer = self.client.renew(&[renewal]).await.pop().expect("one answer");
            assert!(matches!(answer, Ok(RenewAnswer::Renewed { .. })), "in {stage:?}: {answer:?}");
        }
    }

    /// A step that may pause to look at suspects again.
    async fn step_while_time_passes(&self) -> Moved {
        let migration = self.stores.migration();
        let ticking = async {
            loop {
                self.clock.advance(Duration::from_millis(1));
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        tokio::select! { moved = migration.step(FINISH) => moved.expect("answered"), never = ticking => never }
    }

    /// A read lock by a client of one store's plain URL.
    async fn read_in(&self, store: &MemoryBackend) -> leasehold_core::Lease {
        let client = LeaseClient::new(store.clone(), &self.watchdog);
        client.lock("job").ttl(TTL).shared().try_acquire().await.expect("no writer has it")
    }

    /// A writer's token that is far above those of the target.
    async fn write_in_source(&self) -> Token {
        let first = self.stores.token(&self.stores.source).await.expect("answered").expect("free");
        let ahead = Token::new(first.get() + 30_000_000).expect("legal");
        self.stores.source.raise_floor(Some(&name("job")), ahead).await.expect("answered");
        self.stores.token(&self.stores.source).await.expect("answered").expect("free")
    }
}

#[tokio::test]
async fn a_reader_follows_the_fleet_and_admits_only_readers() {
    let fleet = Fleet::new();
    let written = fleet.write_in_source().await;
    let held = fleet.read().await.expect("it is free");
    let mut highest = held.token;
    for (goal, stage, is_in_target) in [
        (FINISH, Stage::Both, true),
        (Goal::Abort, Stage::Source, false),
        (FINISH, Stage::Both, true),
        (FORCE, Stage::Sealed, true),
        (Goal::Abort, Stage::Opening, true),
        (Goal::Abort, Stage::Both, true),
        (FINISH, Stage::Draining, true),
        (FINISH, Stage::Target, true),
        (FINISH, Stage::Target, true),
    ] {
        fleet.step(goal, stage, &held).await;
        let there = fleet.stores.target.inspect(&held.name).await.expect("answered");
        assert_eq!(there.holder().is_some(), is_in_target, "in {stage:?}");
        assert_eq!(fleet.readers_in(fleet.client.clone()).await, 1, "in {stage:?}");
        assert_eq!(fleet.stores.token(&fleet.client).await.expect("answered"), None, "in {stage:?}");
        if stage == Stage::Draining {
            fleet.stores.seal().await;
        }
        if !matches!(stage, Stage::Sealed | Stage::Opening) {
            let second = fleet.read().await.unwrap_or_else(|| panic!("a reader is refused in {stage:?}"));
            assert!(second.token > written, "in {stage:?}");
            highest = highest.max(second.token);
            fleet.release(&second).await;
        }
    }
    assert!(highest.epoch() > held.token.epoch());
    let plain = fleet.read_in(&fleet.stores.target).await;
    assert!(plain.token() > written);
    fleet.release(&held).await;
    assert_eq!(fleet.stores.token_of_the_fleet().await, None);
    plain.release().await.expect("answered");
    assert!(fleet.stores.token_of_the_fleet().await > Some(highest));
}

#[tokio::test]
async fn the_switch_waits_for_an_unmigrated_reader_beside_a_migrating_one() {
    let fleet = Fleet::new();
    let held = fleet.read().await.expect("it is free");
    let stranger = fleet.read_in(&fleet.stores.source).await;
    fleet.step(FINISH, Stage::Both, &held).await;
    let moved = fleet.step_while_time_passes().await;
    assert!(matches!(moved, Moved::Waiting(Waiting::Strangers { count: 1, .. })), "{moved:?}");
    stranger.release().await.expect("answered");
    fleet.step(FINISH, Stage::Draining, &held).await;
}

#[tokio::test]
async fn a_reader_does_not_pass_a_writer_in_the_sealed_source() {
    let fleet = Fleet::new();
    go_until(&fleet.stores.migration(), FINISH, Some(Stage::Draining)).await.expect("answered");
    let writer = AcquireRequest::new(name("job"), OwnerId::random(), TTL, fleet.stores.context.now());
    let Ok(Attempt::Granted(written)) = fleet.stores.source.acquire(&writer).await else {
        panic!("it is free")
    };
    fleet.stores.seal().await;
    assert!(fleet.read().await.is_none());
    let release = ReleaseRequest::new(writer.claim(), fleet.stores.context.now());
    fleet.stores.source.release(&release).await.expect("answered");
    assert!(fleet.read().await.expect("the writer has left").token > written.token);
}

#[tokio::test]
async fn no_reader_joins_readers_in_the_target_that_a_writer_has_passed_in_the_source() {
    let fleet = Fleet::new();
    let lost = fleet.read().await.expect("it is free");
    fleet.step(FINISH, Stage::Both, &lost).await;
    fleet.stores.source.lose_record(&lost.name);
    let written = fleet.write_in_source().await;
    assert!(fleet.read().await.is_none());
    fleet.clock.advance(TTL * 2);
    assert!(fleet.read().await.is_some());
    assert!(fleet.read_in(&fleet.stores.target).await.token() > written);
}

#[tokio::test]
async fn the_last_reader_frees_the_name_in_a_sealed_source() {
    let fleet = Fleet::new();
    let held = fleet.read().await.expect("it is free");
    for stage in [Stage::Both, Stage::Draining] {
        fleet.step(FINISH, stage, &held).await;
    }
    fleet.stores.seal().await;
    fleet.release(&held).await;
    assert!(fleet.stores.token_of_the_fleet().await > Some(held.token));
}

#[tokio::test]
async fn a_forced_release_of_the_readers_frees_the_name_in_both_stores() {
    let fleet = Fleet::new();
    fleet.write_in_source().await;
    let (held, other) = (fleet.read_for(TTL).await, fleet.read_for(TTL).await);
    fleet.step(FINISH, Stage::Both, &held).await;
    fleet.renew(&other).await;
    let force = ForceRelease::new(
        name("job"),
        held.token,
        "operator",
        "stuck",
        std::time::Duration::ZERO,
        fleet.stores.context.now(),
    );
    assert!(matches!(fleet.client.force_release(&force).await, Ok(Released::Released)));
    assert!(fleet.stores.token_of_the_fleet().await > Some(held.token));
}

#[tokio::test]
async fn the_records_of_the_last_releases_groups_are_not_copied() {
    let fleet = Fleet::new();
    let closed = name("leasehold:readers-closed/job");
    let written = fleet.stores.source.put(&closed, "group", b"owner", Token::FIRST).await;
    assert_eq!(written.expect("answered"), Fenced::Accepted);
    go(&fleet.stores.migration(), FINISH).await.expect("answered");
    assert_eq!(fleet.stores.target.get(&closed, "group").await.expect("answered"), None);
}

#[tokio::test]
async fn a_target_without_shared_locks_is_named_by_the_plan_and_refuses_readers() {
    let mut fleet = Fleet::new();
    let unavailable = async |stores: &Stores| -> Vec<_> {
        let plan = stores.migration().plan().await.expect("answered");
        plan.unavailable.iter().map(|one| one.primitive).collect()
    };
    assert_eq!(unavailable(&fleet.stores).await, ["downgrade"]);
    let profile = MemoryBackend::PROFILE.with_joint_renewal(Declared::No).with_shared(Declared::No);
    fleet.stores.target = MemoryBackend::declaring(profile, fleet.stores.context.clone());
    assert_eq!(unavailable(&fleet.stores).await, ["shared-lock", "downgrade", "detached-lease"]);
    let refused = fleet.stores.client().acquire(&fleet.request()).await.expect_err("no shared locks");
    assert_eq!(refused.kind(), ErrorKind::Unsupported);
    assert!(taken(&fleet.stores.source, "").await.is_empty());
}

#[tokio::test]
async fn a_reader_keeps_its_ttl_beside_a_shorter_one_in_the_target() {
    let fleet = Fleet::new();
    let long = fleet.read_for(TTL).await;
    fleet.start().await;
    fleet.read_for(TTL / 10).await;
    assert_eq!(fleet.renew(&long).await, TTL);
    assert_eq!(fleet.readers_in(fleet.stores.target.clone()).await, 2);
}

#[tokio::test]
async fn a_join_of_the_target_outlasts_the_renewal_that_began_it() {
    let mut fleet = Fleet::new();
    let target = Faulty::new(Arc::new(fleet.stores.target.clone()), fleet.stores.context.clone());
    let (source, slow) = (Arc::new(fleet.stores.source.clone()), Arc::new(target.clone()));
    fleet.client = MigratingBackend::new(source, slow, fleet.stores.context.clone()).expect("a client");
    let held = fleet.read_for(TTL).await;
    fleet.start().await;
    target.set(Op::Acquire, Fate::HoldRequest);
    let renewals = [Renewal::new(held.claim(), TTL, fleet.stores.context.now())];
    fleet.clock.advance(TTL / 8);
    assert!(matches!(fleet.client.renew(&renewals).await[..], [Ok(RenewAnswer::Renewed { .. })]));
    until("the join begins", async || target.count(Op::Acquire) == 1).await;
    target.open();
    until("the join continues", async || taken(&fleet.stores.target, "job").await.len() == 1).await;
    fleet.renew(&held).await;
    assert_eq!((target.count(Op::Acquire), target.count(Op::Release)), (2, 0), "the same reader asks again");
    fleet.step(FINISH, Stage::Draining, &held).await;
}

#[tokio::test]
async fn a_revocation_follows_a_reader_by_the_fingerprint_of_its_lease() {
    let fleet = Fleet::new();
    let held = fleet.read_for(TTL).await;
    let operator = fleet.operator();
    let holders = operator.holders(&held.name).await.expect("answered").holders;
    assert_eq!(
        holders.iter().map(|one| &*one.view.fingerprint).collect::<Vec<_>>(),
        [held.owner.fingerprint()]
    );
    let pending = operator.revocation(holders, TTL, "operator", "a test");
    for stage in [Stage::Both, Stage::Draining, Stage::Target] {
        fleet.step(FINISH, stage, &held).await;
        assert_eq!(pending.remaining().await.expect("answered").len(), 1, "in {stage:?}");
    }
    assert!(matches!(pending.force(Duration::ZERO).await, Ok(Released::Released)));
    assert!(pending.remaining().await.expect("answered").is_empty());
}

#[tokio::test]
async fn a_reader_of_the_target_alone_is_shown_beside_one_in_the_source() {
    let fleet = Fleet::new();
    go_until(&fleet.stores.migration(), FINISH, Some(Stage::Draining)).await.expect("answered");
    let stranger = fleet.read_in(&fleet.stores.source).await;
    fleet.stores.seal().await;
    let expected = [stranger.fingerprint(), fleet.read_for(TTL).await.owner.fingerprint()];
    let operator = fleet.operator();
    let shown = async || operator.holders(&name("job")).await.expect("answered").holders;
    let (first, second): (Vec<_>, Vec<_>) =
        shown().await.into_iter().partition(|one| one.view.fingerprint == expected[0]);
    assert!(
        first.len() == 1 && second.len() == 1 && second[0].view.fingerprint == expected[1],
        "{first:?} {second:?}"
    );
    operator.force_out(&second, "operator", "a test", Duration::ZERO).await.expect("answered");
    assert_eq!(shown().await.into_iter().map(|one| one.view.fingerprint).collect::<Vec<_>>(), expected[..1]);
}

#[tokio::test]
async fn a_queued_reader_gets_the_name_after_a_failed_attempt() {
    let watchdog = Watchdog::start().expect("threads");
    let stores = stores_of(&watchdog);
    let source = Faulty::new(Arc::new(stores.source.clone()), watchdog.context());
    let client =
        MigratingBackend::new(Arc::new(source.clone()), Arc::new(stores.target.clone()), watchdog.context());
    let within = Duration::from_secs(20);
    let write = || LeaseClient::new(stores.source.clone(), &watchdog).lock("job").wait(within);
    let is_queued = async || stores.source.inspect(&name("job")).await.expect("answered").waiting == Some(1);
    let writer = write().acquire().await.expect("it is free");
    let read = LeaseClient::new(client.expect("a client"), &watchdog).lock("job").wait(within);
    let reader = refused_reader(read).await;
    until("the reader queues", is_queued).await;
    let sent = source.count(Op::Acquire);
    source.set_times(Op::Acquire, Fate::BreakReply, 1);
    until("it tries again", async || source.count(Op::Acquire) > sent + 1).await;
    writer.release().await.expect("answered");
    assert!(reader.await.expect("no panic").expect("it is free").check().is_ok());
}

#[tokio::test]
async fn a_reader_without_room_for_the_notes_is_refused() {
    let fleet = Fleet::new();
    let mut request = fleet.request();
    request.holder_info = HolderInfo::new("x".repeat(4_050), [("", ""); 0]).expect("legal");
    assert_eq!(fleet.client.acquire(&request).await.expect_err("too large").kind(), ErrorKind::ConfigInvalid);
    assert!(taken(&fleet.stores.source, "").await.is_empty());
    request.mode = Mode::Exclusive;
    assert!(matches!(fleet.client.acquire(&request).await, Ok(Attempt::Granted(_))));
}

#[tokio::test]
async fn garbage_collection_removes_the_readers_records_in_both_stores() {
    let fleet = Fleet::new();
    fleet.start().await;
    let (notes, Stores { source, target, .. }) = (name("leasehold:reader-notes/job"), &fleet.stores);
    for store in [source, target] {
        assert_eq!(store.put(&notes, "k", b"v", Token::FIRST).await.expect("answered"), Fenced::Accepted);
    }
    let are_kept = async || {
        let (here, there) = (source.get(&notes, "k").await, target.get(&notes, "k").await);
        [here, there].map(|value| value.expect("answered").is_some())
    };
    assert_eq!(are_kept().await, [true; 2]);
    fleet.client.collect_garbage().await.expect("answered");
    assert_eq!(are_kept().await, [false; 2]);
}
