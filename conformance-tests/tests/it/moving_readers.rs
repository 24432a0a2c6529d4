//! Read locks in each stage of a migration between two stores whose readers form groups.

use leasehold_core::{ForceRelease, Grant, Inspection, LeaseAdmin, Mode};

use super::*;

async fn taken(store: &dyn LeaseAdmin, prefix: &str) -> Vec<Inspection> {
    store.list(prefix, &Page::first()).await.expect("answered")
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
        let stores = Stores::new(&watchdog);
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
        let listed = taken(&fleet.client, "job#").await;
        assert_eq!(listed.len(), 1, "one slot in {stage:?}: {listed:?}");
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
async fn the_switch_waits_for_an_unmigrated_reader_in_a_migrating_readers_group() {
    let fleet = Fleet::new();
    let held = fleet.read().await.expect("it is free");
    let stranger = fleet.read_in(&fleet.stores.source).await;
    fleet.step(FINISH, Stage::Both, &held).await;
    let migration = fleet.stores.migration();
    let ticking = async {
        loop {
            fleet.clock.advance(Duration::from_millis(1));
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    let moved = tokio::select! { moved = migration.step(FINISH) => moved.expect("answered"), never = ticking => never };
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
async fn a_waiting_writer_does_not_keep_a_reader_from_being_carried() {
    let fleet = Fleet::new();
    let (held, other) = (fleet.read().await.expect("it is free"), fleet.read().await.expect("shared"));
    fleet.step(FINISH, Stage::Both, &held).await;
    let mut gate =
        AcquireRequest::new(name("leasehold:gate/job"), OwnerId::random(), TTL, fleet.stores.context.now());
    gate.holder_info = HolderInfo::new("writer", [("leasehold.blocks-readers", "1")]).expect("legal");
    assert!(matches!(fleet.client.acquire(&gate).await, Ok(Attempt::Granted(_))));
    assert!(fleet.read().await.is_none(), "a new reader has overtaken the writer");
    let renewal = Renewal::new(other.claim(), TTL, fleet.stores.context.now());
    assert!(matches!(fleet.client.renew(&[renewal]).await[..], [Ok(RenewAnswer::Renewed { .. })]));
    let slots = taken(&fleet.stores.target, "job#").await;
    assert_eq!(slots.len(), 2, "{slots:?}");
}

#[tokio::test]
async fn no_reader_joins_a_group_in_the_target_that_a_writer_has_passed_in_the_source() {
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

/// With two writers, the readers are overtaken, and join the store's queue.
#[tokio::test]
async fn readers_that_wait_behind_writers_hold_the_name_together() {
    for writers in [1, 2] {
        let watchdog = Watchdog::start().expect("threads");
        let stores = Stores::new(&watchdog);
        go(&stores.migration(), Goal::Start).await.expect("answered");
        let lock = || LeaseClient::new(stores.client(), &watchdog).lock("job").wait(Duration::from_secs(20));
        let mut writer = lock().acquire().await.expect("it is free");
        let readers = [(); 3].map(|()| {
            let lock = lock().shared();
            tokio::spawn(async move { lock.acquire().await })
        });
        let queued = async |count| {
            while stores.source.inspect(&name("job")).await.expect("answered").waiting != Some(count) {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        let within = Duration::from_secs(20);
        if writers == 2 {
            let next = lock();
            let next = tokio::spawn(async move { next.acquire().await });
            tokio::time::timeout(within, queued(1)).await.expect("only the writer queues");
            // Time for the readers to see the first writer.
            tokio::time::sleep(Duration::from_millis(500)).await;
            writer.release().await.expect("answered");
            writer = next.await.expect("no panic").expect("it is first");
            tokio::time::timeout(within, queued(3)).await.expect("the readers queue");
        }
        let written = writer.token();
        writer.release().await.expect("answered");
        let mut held = Vec::new();
        for reader in readers {
            held.push(reader.await.expect("no panic").expect("only readers hold it"));
        }
        assert!(held.iter().all(|reader| reader.check().is_ok() && reader.token() > written), "{held:?}");
    }
}

#[tokio::test]
async fn a_forced_release_of_the_readers_frees_the_name_in_both_stores() {
    let fleet = Fleet::new();
    fleet.write_in_source().await;
    let held = fleet.read().await.expect("it is free");
    fleet.step(FINISH, Stage::Both, &held).await;
    let force = ForceRelease::new(name("job"), held.token, "operator", "stuck", fleet.stores.context.now());
    assert!(matches!(fleet.client.force_release(&force).await, Ok(Released::Released)));
    assert!(fleet.stores.token_of_the_fleet().await > Some(held.token));
}

#[tokio::test]
async fn the_readers_bookkeeping_is_not_copied() {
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
    let profile = MemoryBackend::PROFILE.with_joint_renewal(Declared::No);
    fleet.stores.target = MemoryBackend::declaring(profile, fleet.stores.context.clone());
    assert_eq!(unavailable(&fleet.stores).await, ["shared-lock", "downgrade"]);
    let refused = fleet.stores.client().acquire(&fleet.request()).await.expect_err("no shared locks");
    assert_eq!(refused.kind(), ErrorKind::Unsupported);
    assert!(taken(&fleet.stores.source, "").await.is_empty());
}
