//! Goal: a fleet moves from one store to another and back, whoever dies on the way: no moment of two holders, no token
//! that goes back, and always a way on.
//!
//! Method: memory stores. The coordinator is killed before and after every single call it makes. A fleet that works through
//! whole migrations between real stores is in `leasehold/tests/long/moving.rs`.

#[path = "moving_detached.rs"]
mod detached;
#[path = "mortal.rs"]
mod mortal;
#[path = "paired.rs"]
mod paired;
#[path = "moving_readers.rs"]
mod readers;
#[path = "unsealed.rs"]
mod unsealed;

use std::sync::Arc;
use std::task::{Context, Waker};
use std::time::Duration;

use leasehold_conformance::{Fate, Faulty, Op};
use leasehold_core::backend::Movable;
use leasehold_core::{
    AcquireRequest, Attempt, BackendContext, BackendError, Declared, Durability, ErrorKind, Fenced,
    FencedStore, HolderInfo, LeaseAdmin as _, LeaseBackend, LeaseClient, LeaseName, ManualClock,
    MemoryBackend, OwnerId, Page, ReleaseRequest, Released, RenewAnswer, Renewal, RevokeRequest,
    RevokeStanding, Settings, Token, Wait, Watchdog,
};
use leasehold_migrate::{
    Goal, MigratingBackend, Migration, MigrationError, Moved, Property, Stage, Waiting, decide,
};
use mortal::{Life, Mortal};

const FINISH: Goal = Goal::Finish { over_strangers: false };
/// Seals first, so that there is a stage at which nobody is granted a name, and an abort is still possible.
const FORCE: Goal = Goal::Finish { over_strangers: true };
const TTL: Duration = Duration::from_secs(30);

fn name(text: &str) -> LeaseName {
    text.parse().expect("a legal name")
}

struct Stores {
    source: MemoryBackend,
    target: MemoryBackend,
    context: BackendContext,
}

impl Stores {
    fn new(watchdog: &Watchdog) -> Self {
        let context = watchdog.context();
        let [source, target] = [(); 2].map(|()| MemoryBackend::new(context.clone()));
        Stores { source, target, context }
    }

    /// The way back.
    fn exchanged(&self) -> Self {
        Stores { source: self.target.clone(), target: self.source.clone(), context: self.context.clone() }
    }

    fn migration(&self) -> Migration {
        let [source, target] = [&self.source, &self.target].map(|store| Arc::new(store.clone()) as _);
        Migration::new(source, target, self.context.clone()).expect("both can take part")
    }

    fn client(&self) -> MigratingBackend {
        let [source, target] =
            [&self.source, &self.target].map(|store| Arc::new(store.shared_with(self.context.clone())) as _);
        MigratingBackend::new(source, target, self.context.clone()).expect("both can take part")
    }

    /// What a coordinator does first when the record says `draining`.
    async fn seal(&self) {
        let seal = decide::seal(self.source.epoch().await.expect("answered")).expect("epochs are left");
        self.source.raise_floor(None, seal).await.expect("answered");
    }

    /// Takes a name and gives it back.
    async fn token(&self, store: &dyn LeaseBackend) -> Result<Option<Token>, BackendError> {
        let request = AcquireRequest::new(name("job"), OwnerId::random(), TTL, self.context.now());
        let granted = store.acquire(&request).await?;
        store.release(&ReleaseRequest::new(request.claim(), self.context.now())).await?;
        Ok(match granted {
            Attempt::Granted(grant) => Some(grant.token),
            Attempt::Held(_) => None,
        })
    }

    /// The same by a client that follows the migration, and leaves.
    async fn token_of_the_fleet(&self) -> Option<Token> {
        let client = self.client();
        let token = self.token(&client).await.expect("the stores answer");
        client.close().await;
        token
    }
}

/// Steps until nothing is left to do.
async fn go(migration: &Migration, goal: Goal) -> Result<(), MigrationError> {
    go_until(migration, goal, None).await
}

/// The same, or until the record says this.
async fn go_until(migration: &Migration, goal: Goal, until: Option<Stage>) -> Result<(), MigrationError> {
    for _ in 0..20 {
        match migration.step(goal).await? {
            Moved::Done => return Ok(()),
            Moved::To(stage) if Some(stage) == until => return Ok(()),
            Moved::To(_) => {}
            other => panic!("nobody is there to wait for: {other:?}"),
        }
    }
    panic!("it goes round in circles: {:?}", migration.status().await);
}

/// What a coordinator does before it dies: towards a goal, until the record says something, or to the end.
type Way = (Goal, Option<Stage>);

/// Goes the way of `first`, dies at a point, and another one goes on to `then`. Whether the coordinator died at all.
async fn dies_at(point: usize, first: &[Way], then: Goal) -> bool {
    let watchdog = Watchdog::start().expect("threads");
    let stores = Stores::new(&watchdog);
    let mut last = stores.token(&stores.source).await.expect("answered").expect("free");
    assert_eq!(put(&stores.source, "kept", "1", 3).await, Fenced::Accepted);
    let life = Life::of(point);
    let [source, target] =
        [&stores.source, &stores.target].map(|store| Arc::new(Mortal::new(store, &life)) as _);
    let mortal = Migration::new(source, target, stores.context.clone()).expect("both can take part");
    let whole = async {
        for (goal, until) in first {
            go_until(&mortal, *goal, *until).await.expect("nobody else moves anything");
        }
    };
    let died = tokio::select! {
        biased;
        () = life.died.notified() => true,
        () = whole => false,
    };

    let mut rises = |token: Option<Token>, what: &str| {
        if let Some(token) = token {
            assert!(token > last, "{what} after point {point}: {token} after {last}");
            last = token;
        }
    };
    let beside = stores.token_of_the_fleet().await;
    let has_sealed_first = first.iter().any(|(goal, _)| *goal == FORCE);
    assert!(beside.is_some() || has_sealed_first, "at point {point} of a drain the fleet pauses");
    rises(beside, "a client beside a dead coordinator");
    let successor = stores.migration();
    let gone = match go(&successor, then).await {
        Ok(()) => then != Goal::Abort,
        Err(MigrationError::TooLate) => {
            go(&successor, FINISH).await.expect("it goes on");
            true
        }
        Err(e) => panic!("after point {point}: {e}"),
    };
    let status = successor.status().await.expect("answered");
    assert_eq!((status.stage, status.is_final), (if gone { Stage::Target } else { Stage::Source }, gone));
    let after = stores.token_of_the_fleet().await;
    assert!(after.is_some(), "after point {point} the fleet stands still");
    rises(after, "the fleet");
    let plain = stores.token(&stores.source).await;
    if gone {
        let refused = plain.expect_err("the source is sealed");
        assert_eq!(refused.kind(), ErrorKind::TokenRegression, "{refused}");
    } else {
        rises(plain.expect("the source is open"), "a client of the source alone");
    }
    let value = got(if gone { &stores.target } else { &stores.source }, "kept").await;
    assert_eq!(value.map(|(value, _)| value), Some("1".to_owned()), "after point {point}");
    died
}

async fn dies_everywhere(first: &[Way], then: Goal) {
    let mut point = 0;
    while dies_at(point, first, then).await {
        point += 1;
    }
    println!("{point} points on the way to {first:?}, then {then:?}");
    assert!(point > 50, "the coordinator makes more calls than that");
}

#[tokio::test]
async fn a_migration_is_finished_wherever_its_coordinator_died() {
    for goal in [FINISH, FORCE] {
        dies_everywhere(&[(goal, None)], FINISH).await;
    }
}

#[tokio::test]
async fn a_migration_is_taken_back_wherever_its_coordinator_died() {
    for goal in [FINISH, FORCE] {
        dies_everywhere(&[(goal, None)], Goal::Abort).await;
    }
}

/// Whoever takes a migration back after the seal may die as well.
#[tokio::test]
async fn an_abort_is_finished_or_reversed_wherever_its_coordinator_died() {
    for then in [Goal::Abort, FINISH] {
        dies_everywhere(&[(FORCE, Some(Stage::Sealed)), (Goal::Abort, None)], then).await;
    }
}

/// A lease that is held all the while is renewed in every phase, keeps its token, and is where the fleet is.
#[tokio::test]
async fn a_held_lease_follows_the_fleet() {
    let clock = ManualClock::new();
    let watchdog = Watchdog::with_clock(Arc::new(clock.clone())).expect("threads");
    let stores = Stores::new(&watchdog);
    let (client, migration) = (stores.client(), stores.migration());
    let request = AcquireRequest::new(name("job"), OwnerId::random(), TTL, stores.context.now());
    let Attempt::Granted(grant) = client.acquire(&request).await.expect("answered") else {
        panic!("it is free")
    };
    for (goal, stage, here, there) in [
        (FINISH, Stage::Both, true, true),
        (Goal::Abort, Stage::Source, true, false),
        (FINISH, Stage::Both, true, true),
        (FORCE, Stage::Sealed, true, true),
        (Goal::Abort, Stage::Opening, true, true),
        (Goal::Abort, Stage::Both, true, true),
        (FINISH, Stage::Draining, true, true),
        (FINISH, Stage::Target, false, true),
        (FINISH, Stage::Target, false, true),
    ] {
        assert_eq!(migration.step(goal).await.expect("answered"), Moved::To(stage));
        // Twice: a lease is carried by a renewal, and needs what it was carried to for the next one.
        for _ in 0..2 {
            clock.advance(Duration::from_secs(2));
            let renewal = Renewal::new(grant.claim(), TTL, stores.context.now());
            let answer = client.renew(&[renewal]).await.pop().expect("one answer");
            assert!(matches!(answer, Ok(RenewAnswer::Renewed { .. })), "in {stage:?}: {answer:?}");
        }
        let seen = client.inspect(&grant.name).await.expect("answered");
        assert_eq!(seen.holder().map(|holder| holder.token), Some(grant.token), "in {stage:?}");
        for (store, is_there) in [(&stores.source, here), (&stores.target, there)] {
            let held = store.inspect(&grant.name).await.expect("answered").holder().is_some();
            assert_eq!(held, is_there, "in {stage:?}");
        }
    }
    let released = client.release(&ReleaseRequest::new(grant.claim(), stores.context.now())).await;
    assert!(matches!(released, Ok(Released::Released)), "{released:?}");
    assert!(stores.token_of_the_fleet().await > Some(grant.token));
}

/// Whoever asks for a name looks now and then where the fleet is, and so do renewals. When he is polled no more in the
/// middle of that, they go on.
#[tokio::test]
async fn an_attempt_that_is_not_polled_blocks_no_renewal() {
    let clock = ManualClock::new();
    let watchdog = Watchdog::with_clock(Arc::new(clock.clone())).expect("threads");
    let stores = Stores::new(&watchdog);
    let life = Life::of(usize::MAX);
    let [source, target] =
        [&stores.source, &stores.target].map(|store| Arc::new(Mortal::new(store, &life)) as _);
    let client = MigratingBackend::new(source, target, stores.context.clone()).expect("both can take part");
    let request = |text| AcquireRequest::new(name(text), OwnerId::random(), TTL, stores.context.now());
    let Ok(Attempt::Granted(held)) = client.acquire(&request("job")).await else { panic!("it is free") };
    // The last look is too old by then.
    clock.advance(Duration::from_secs(2));
    let asking = request("other");
    let mut left_alone = client.acquire(&asking);
    let polled = left_alone.as_mut().poll(&mut Context::from_waker(Waker::noop()));
    assert!(polled.is_pending(), "the danger: it waits for the stores");
    let renewals = [Renewal::new(held.claim(), TTL, stores.context.now())];
    // In milliseconds, however busy the machine is, unless it waits for the other one.
    let renewing = tokio::time::timeout(Duration::from_secs(20), client.renew(&renewals));
    let answer = renewing.await.expect("it waits for nobody").pop();
    assert!(matches!(answer, Some(Ok(RenewAnswer::Renewed { .. }))), "{answer:?}");
}

/// Carrying a lease waits for the store that it is carried to, and its renewal does not: that is due in the store where
/// the lease is, and would be given up.
#[tokio::test]
async fn a_slow_target_costs_no_renewal_in_the_source() {
    let clock = ManualClock::new();
    let watchdog = Watchdog::with_clock(Arc::new(clock.clone())).expect("threads");
    let stores = Stores::new(&watchdog);
    let target = Faulty::new(Arc::new(stores.target.clone()), stores.context.clone());
    let (source, slow) = (Arc::new(stores.source.clone()), Arc::new(target.clone()));
    let client = MigratingBackend::new(source, slow, stores.context.clone()).expect("both can take part");
    let request = AcquireRequest::new(name("job"), OwnerId::random(), TTL, stores.context.now());
    let Ok(Attempt::Granted(held)) = client.acquire(&request).await else { panic!("it is free") };
    assert_eq!(stores.migration().step(FINISH).await.expect("answered"), Moved::To(Stage::Both));
    target.set(Op::Acquire, Fate::DropRequest);
    let renewals = [Renewal::new(held.claim(), TTL, stores.context.now())];
    // So long the source took. The answer is given up after a sixth of the ttl.
    clock.advance(TTL / 8);
    // In milliseconds, unless it waits for the clock, which stands still.
    let renewing = tokio::time::timeout(Duration::from_secs(20), client.renew(&renewals));
    let answer = renewing.await.expect("it waits for nobody").pop();
    assert!(matches!(answer, Some(Ok(RenewAnswer::Renewed { .. }))), "{answer:?}");
    assert_eq!(target.count(Op::Acquire), 1, "the danger: it was being carried");

    target.open();
    let renewals = [Renewal::new(held.claim(), TTL, stores.context.now())];
    let answer = client.renew(&renewals).await.pop();
    assert!(matches!(answer, Some(Ok(RenewAnswer::Renewed { .. }))), "{answer:?}");
    let there = stores.target.inspect(&held.name).await.expect("answered");
    assert!(there.holder().is_some(), "the next renewal carries it: {there:?}");
}

/// Some stores make a session for each ttl. So presences for leases of one ttl have one, too, however late each was
/// asked for.
#[tokio::test]
async fn presences_of_a_fleet_have_one_ttl() {
    let clock = ManualClock::new();
    let watchdog = Watchdog::with_clock(Arc::new(clock.clone())).expect("threads");
    let stores = Stores::new(&watchdog);
    let (mut clients, mut ttls) = (Vec::new(), Vec::new());
    for late in [0, 7] {
        let client = stores.client();
        let request =
            AcquireRequest::new(name(&format!("job{late}")), OwnerId::random(), TTL, stores.context.now());
        clock.advance(Duration::from_millis(late));
        assert!(matches!(client.acquire(&request).await, Ok(Attempt::Granted(_))));
        clients.push(client);
        let status = stores.migration().status().await.expect("answered");
        // That of the presence which was just registered.
        ttls.push(status.clients.iter().filter_map(|client| client.remaining).max());
    }
    assert!(ttls[0].is_some() && ttls[0] == ttls[1], "{ttls:?}");
}

/// While the source is sealed nobody is granted a name. Who waits asks again soon, since a switch takes a moment, and
/// ever more seldom, since the fleet may wait for strangers.
#[tokio::test]
async fn a_sealed_store_is_asked_ever_more_seldom() {
    let ms = Duration::from_millis;
    let clock = ManualClock::new();
    let watchdog = Watchdog::with_clock(Arc::new(clock.clone())).expect("threads");
    let stores = Stores::new(&watchdog);
    let (client, migration) = (stores.client(), stores.migration());
    assert_eq!(migration.step(FINISH).await.expect("answered"), Moved::To(Stage::Both));
    assert!(stores.token(&client).await.expect("answered").is_some(), "it follows");
    assert_eq!(migration.step(FORCE).await.expect("answered"), Moved::To(Stage::Sealed));
    for (later, pause) in [(ms(0), ms(5)), (ms(400), ms(200)), (ms(800), ms(500)), (ms(2_000), ms(5))] {
        clock.advance(later);
        let request = AcquireRequest::new(name("job"), OwnerId::random(), TTL, stores.context.now());
        let Ok(Attempt::Held(seen)) = client.acquire(&request).await else { panic!("it is sealed") };
        assert_eq!(seen.remaining, Some(pause), "{later:?} later");
    }
    assert_eq!(migration.step(FINISH).await.expect("answered"), Moved::To(Stage::Target));
    assert!(stores.token(&client).await.expect("answered").is_some());
}

async fn put(store: &dyn FencedStore, key: &str, value: &str, token: u64) -> Fenced {
    let token = Token::new(token).expect("legal");
    store.put(&name("job"), key, value.as_bytes(), token).await.expect("answered")
}

async fn got(store: &dyn FencedStore, key: &str) -> Option<(String, u64)> {
    let found = store.get(&name("job"), key).await.expect("answered")?;
    Some((String::from_utf8(found.value).expect("text"), found.token.get()))
}

/// Values are where the fleet is, under the tokens that wrote them, and the store that was left refuses late writers.
#[tokio::test]
async fn fenced_values_move_with_their_names() {
    let watchdog = Watchdog::start().expect("threads");
    let stores = Stores::new(&watchdog);
    let (client, migration) = (stores.client(), stores.migration());
    let fleet = client.facets().fenced.expect("the fleet has fenced values");
    assert_eq!(put(&stores.source, "old", "1", 3).await, Fenced::Accepted);
    assert_eq!(migration.step(FINISH).await.expect("answered"), Moved::To(Stage::Both));
    // As an aborted attempt leaves a value that the source has deleted since.
    assert_eq!(put(&stores.target, "left", "over", 2).await, Fenced::Accepted);
    assert_eq!(put(fleet, "new", "2", 7).await, Fenced::Accepted);
    for store in [&stores.source, &stores.target] {
        assert_eq!(got(store, "new").await, Some(("2".to_owned(), 7)));
    }
    assert!(matches!(put(fleet, "new", "late", 6).await, Fenced::Stale(_)));
    assert_eq!(got(fleet, "old").await, Some(("1".to_owned(), 3)), "it is still the source that is read");
    client.close().await;

    go(&migration, FINISH).await.expect("nobody is there to wait for");
    let client = stores.client();
    let fleet = client.facets().fenced.expect("the fleet has fenced values");
    for store in [fleet, &stores.target] {
        assert_eq!(got(store, "old").await.map(|(value, _)| value), Some("1".to_owned()));
        assert_eq!(got(store, "new").await, Some(("2".to_owned(), 7)));
        assert_eq!(got(store, "left").await, None);
        assert!(matches!(put(store, "new", "late", 6).await, Fenced::Stale(_)));
    }
    // A holder from before, who knows the source alone.
    assert!(matches!(put(&stores.source, "new", "late", 1 << 40).await, Fenced::Stale(_)));
    assert_eq!(put(fleet, "new", "3", 1 << 60).await, Fenced::Accepted);
    assert_eq!(got(&stores.source, "new").await, Some(("2".to_owned(), 7)), "it was left");
}

async fn forget(store: &MemoryBackend, mark: u64) {
    assert!(store.forget_fenced(&name("job"), Token::new(mark).expect("legal")).await.expect("answered"));
}

#[tokio::test]
async fn moving_back_revives_no_removed_value_unless_the_data_was_lost() {
    for is_lost in [false, true] {
        let watchdog = Watchdog::start().expect("threads");
        let mut stores = Stores::new(&watchdog);
        assert_eq!(put(&stores.source, "old", "1", 3).await, Fenced::Accepted);
        go(&stores.migration(), FINISH).await.expect("moved");
        if is_lost {
            stores.target = MemoryBackend::new(watchdog.context());
        } else {
            forget(&stores.target, 3).await;
        }
        go(&stores.exchanged().migration(), FINISH).await.expect("moved back");
        assert_eq!(got(&stores.source, "old").await.is_some(), is_lost);
    }
}

#[tokio::test]
async fn a_second_attempt_keeps_what_was_written_to_the_target_after_an_abort() {
    let watchdog = Watchdog::start().expect("threads");
    let stores = Stores::new(&watchdog);
    go_until(&stores.migration(), FORCE, Some(Stage::Sealed)).await.expect("copied");
    go(&stores.migration(), Goal::Abort).await.expect("aborted");
    assert_eq!(put(&stores.target, "own", "1", 3).await, Fenced::Accepted);
    go(&stores.migration(), FINISH).await.expect("moved");
    assert_eq!(got(&stores.target, "own").await, Some(("1".to_owned(), 3)));
}

#[tokio::test]
async fn a_target_with_fenced_values_of_its_own_is_refused() {
    let watchdog = Watchdog::start().expect("threads");
    let stores = Stores::new(&watchdog);
    assert_eq!(put(&stores.target, "mine", "1", 2).await, Fenced::Accepted);
    let migration = stores.migration();
    for refused in [migration.plan().await.map(drop), go(&migration, FINISH).await] {
        assert!(matches!(refused, Err(MigrationError::TargetHasValues { .. })), "{refused:?}");
    }
    assert_eq!(got(&stores.target, "mine").await, Some(("1".to_owned(), 2)));
    assert_eq!(migration.status().await.expect("answered").stage, Stage::Source);
}

/// A holder crashes after its lease was carried: the target shows who it was, until ttl and lock delay are over.
#[tokio::test]
async fn holder_info_and_a_lock_delay_go_on_in_the_target() {
    const DELAY: Duration = Duration::from_secs(60);
    let clock = ManualClock::new();
    let watchdog = Watchdog::with_clock(Arc::new(clock.clone())).expect("threads");
    let stores = Stores::new(&watchdog);
    let client = stores.client();
    // To a store, a lock delay is a longer ttl.
    let mut request = AcquireRequest::new(name("job"), OwnerId::random(), TTL + DELAY, stores.context.now());
    request.holder_info = HolderInfo::new("web-1", [("job", "nightly")]).expect("legal");
    assert!(matches!(client.acquire(&request).await, Ok(Attempt::Granted(_))));
    go_until(&stores.migration(), FINISH, Some(Stage::Both)).await.expect("started");
    clock.advance(Duration::from_secs(2));
    let renewed = client.renew(&[Renewal::new(request.claim(), TTL + DELAY, stores.context.now())]).await;
    assert!(matches!(renewed[..], [Ok(RenewAnswer::Renewed { .. })]), "{renewed:?}");
    go(&stores.migration(), FINISH).await.expect("finished");
    clock.advance(TTL + DELAY / 2);
    let seen = stores.client().inspect(&name("job")).await.expect("answered");
    assert_eq!(seen.holder().map(|holder| &holder.info), Some(&request.holder_info));
    assert_eq!(stores.token_of_the_fleet().await, None);
    clock.advance(DELAY);
    assert!(stores.token_of_the_fleet().await.is_some());
}

/// A name that stays taken after its release does so in the target too, and holds nothing up.
#[tokio::test]
async fn a_min_hold_goes_on_in_the_target() {
    let clock = ManualClock::new();
    let watchdog = Watchdog::with_clock(Arc::new(clock.clone())).expect("threads");
    let stores = Stores::new(&watchdog);
    let request = AcquireRequest::new(name("job"), OwnerId::random(), TTL, stores.context.now());
    assert!(matches!(stores.source.acquire(&request).await, Ok(Attempt::Granted(_))));
    let mut release = ReleaseRequest::new(request.claim(), stores.context.now());
    release.keep_for = TTL * 2;
    stores.source.release(&release).await.expect("answered");
    // The clock stands still: whoever paused to look at the name again would do so for ever.
    let migration = stores.migration();
    let going = tokio::time::timeout(Duration::from_secs(20), go(&migration, FINISH));
    going.await.expect("it goes on at once").expect("nobody is waited for");
    let kept = stores.target.inspect(&name("job")).await.expect("answered");
    assert!(kept.holders.is_empty() && kept.free_in > Some(TTL), "{kept:?}");
    clock.advance(TTL * 3);
    assert!(stores.token_of_the_fleet().await.is_some());
}

/// A client that knows the source alone is waited for by name.
#[tokio::test]
async fn strangers_are_waited_for_and_named() {
    let watchdog = Watchdog::start().expect("threads");
    let stores = Stores::new(&watchdog);
    let request = AcquireRequest::new(name("job"), OwnerId::random(), TTL, stores.context.now());
    assert!(matches!(stores.source.acquire(&request).await, Ok(Attempt::Granted(_))));
    let migration = stores.migration();
    assert_eq!(migration.step(FINISH).await.expect("answered"), Moved::To(Stage::Both));
    let waiting = Moved::Waiting(Waiting::Strangers { count: 1, names: vec![name("job")] });
    assert_eq!(migration.step(FINISH).await.expect("answered"), waiting);
}

/// A stranger takes a name between the coordinator's look and the seal. That name waits for him, and no other.
#[tokio::test]
async fn a_stranger_who_slips_in_before_the_seal_holds_up_his_own_name_only() {
    let watchdog = Watchdog::start().expect("threads");
    let stores = Stores::new(&watchdog);
    let (client, migration) = (stores.client(), stores.migration());
    go_until(&migration, FINISH, Some(Stage::Draining)).await.expect("nobody is there to wait for");
    let request = |text| AcquireRequest::new(name(text), OwnerId::random(), TTL, stores.context.now());
    let Ok(Attempt::Granted(his)) = stores.source.acquire(&request("job")).await else {
        panic!("not sealed yet")
    };
    assert_eq!(put(&stores.source, "step", "his", his.token.get()).await, Fenced::Accepted);
    let waiting = Moved::Waiting(Waiting::Strangers { count: 1, names: vec![name("job")] });
    assert_eq!(migration.step(FINISH).await.expect("answered"), waiting);
    assert!(matches!(migration.step(Goal::Abort).await, Err(MigrationError::TooLate)));

    let Ok(Attempt::Held(seen)) = client.acquire(&request("job")).await else { panic!("it is his") };
    assert_eq!(seen.holder.map(|holder| holder.token), Some(his.token));
    let Ok(Attempt::Granted(other)) = client.acquire(&request("other")).await else { panic!("it is free") };
    let listed = leasehold_core::LeaseAdmin::list(&client, "", &Page::first()).await.expect("answered");
    let tokens: Vec<_> = listed.iter().filter_map(|seen| Some(seen.holder()?.token)).collect();
    assert_eq!(tokens, [his.token, other.token], "one in each store");

    stores.source.release(&ReleaseRequest::new(his.claim(), stores.context.now())).await.expect("answered");
    let next = stores.token(&client).await.expect("answered").expect("he has left");
    assert!(next > his.token);
    assert_eq!(got(&client, "step").await, Some(("his".to_owned(), his.token.get())), "before it was copied");
    assert_eq!(put(&client, "step", "next", next.get()).await, Fenced::Accepted);
    go(&migration, FINISH).await.expect("finished");
    assert_eq!(got(&stores.target, "step").await, Some(("next".to_owned(), next.get())));
}

/// The seal has not reached this name, and the target is in its own epoch already. A token of that epoch in the source
/// could be above the target's next one.
#[tokio::test]
async fn a_source_that_drains_is_not_lifted_into_the_targets_epoch() {
    let watchdog = Watchdog::start().expect("threads");
    let stores = Stores::new(&watchdog);
    go_until(&stores.migration(), FINISH, Some(Stage::Draining)).await.expect("nobody is there to wait for");
    let epoch = stores.target.raise_epoch().await.expect("as a grant of another name does on etcd");
    let mut asking = AcquireRequest::new(name("job"), OwnerId::random(), TTL, stores.context.now());
    asking.token_floor = Token::from_parts(epoch, 0).ok();
    assert!(matches!(stores.client().acquire(&asking).await, Ok(Attempt::Held(seen)) if seen.is_sealed));
    let ours = stores.token_of_the_fleet().await.expect("free");
    let strangers = stores.token(&stores.source).await.expect("not sealed yet").expect("free");
    assert!(ours < strangers && strangers.epoch() < epoch, "{ours}, then {strangers}");
    // A floor has to bind every later grant, so it seals the source first.
    let floor = Token::from_parts(epoch, 7).expect("legal");
    stores.client().raise_floor(None, floor).await.expect("answered");
    stores.token(&stores.source).await.expect_err("sealed");
    assert!(matches!(stores.client().acquire(&asking).await, Ok(Attempt::Granted(_))));
}

/// Finish and abort are both impossible then.
#[tokio::test]
async fn a_drain_into_a_store_that_lost_its_data_is_migrated_back() {
    let watchdog = Watchdog::start().expect("threads");
    let mut stores = Stores::new(&watchdog);
    go_until(&stores.migration(), FINISH, Some(Stage::Draining)).await.expect("nobody is there to wait for");
    stores.seal().await;
    let client = stores.client();
    let last = stores.token(&client).await.expect("answered").expect("free");
    assert_eq!(put(&client, "kept", "1", last.get()).await, Fenced::Accepted);
    let early = stores.exchanged().migration().step(FINISH).await;
    assert!(matches!(early, Err(MigrationError::AnotherMigration)), "it still has its data: {early:?}");

    stores.target = MemoryBackend::new(watchdog.context());
    for goal in [FINISH, Goal::Abort] {
        stores.migration().step(goal).await.expect_err("the danger is there");
    }
    go(&stores.exchanged().migration(), FINISH).await.expect("moved back");
    assert!(stores.token(&stores.source).await.expect("open") > Some(last));
    assert_eq!(got(&stores.source, "kept").await, Some(("1".to_owned(), last.get())));
}

/// The source restarts with the record of an earlier stage, and without its seal.
#[tokio::test]
async fn a_source_that_restarts_from_older_data_while_it_drains_is_reported_and_not_returned_to() {
    let watchdog = Watchdog::start().expect("threads");
    for stage in [Stage::Both, Stage::Draining] {
        let mut stores = Stores::new(&watchdog);
        go_until(&stores.migration(), FINISH, Some(stage)).await.expect("moved");
        let (place, older) = (name("leasehold:migration"), MemoryBackend::new(watchdog.context()));
        let record = stores.source.get(&place, "out").await.expect("answered").expect("it is there");
        older.put(&place, "out", &record.value, record.token).await.expect("answered");
        let floor = Token::from_parts(stores.source.epoch().await.expect("answered"), 1).expect("legal");
        older.raise_floor(None, floor).await.expect("answered");
        go_until(&stores.migration(), FINISH, Some(Stage::Target)).await.expect("moved");
        let last = stores.token_of_the_fleet().await;
        assert!(!stores.migration().status().await.expect("answered").is_seal_lost);

        stores.source = older;
        let migration = stores.migration();
        assert!(migration.status().await.expect("answered").is_seal_lost, "{stage:?}");
        assert!(matches!(migration.step(Goal::Abort).await, Err(MigrationError::TooLate)), "{stage:?}");
        go(&migration, FINISH).await.expect("finished");
        assert!(!migration.status().await.expect("answered").is_seal_lost);
        assert!(stores.token_of_the_fleet().await > last);
    }
}

#[tokio::test]
async fn a_lease_of_the_target_alone_is_renewed_without_a_call_to_the_source() {
    let clock = ManualClock::new();
    let watchdog = Watchdog::with_clock(Arc::new(clock.clone())).expect("threads");
    let stores = Stores::new(&watchdog);
    go_until(&stores.migration(), FINISH, Some(Stage::Draining)).await.expect("nobody is there to wait for");
    stores.seal().await;
    let life = Life::of(usize::MAX);
    let (source, target) = (Arc::new(Mortal::new(&stores.source, &life)), Arc::new(stores.target.clone()));
    let client = MigratingBackend::new(source, target, watchdog.context()).expect("both can take part");
    let request = AcquireRequest::new(name("job"), OwnerId::random(), TTL, stores.context.now());
    assert!(matches!(client.acquire(&request).await, Ok(Attempt::Granted(_))));
    // The last look at the record is too old then.
    clock.advance(Duration::from_secs(2));
    let before = life.calls();
    let renewed = client.renew(&[Renewal::new(request.claim(), TTL, stores.context.now())]).await;
    assert!(matches!(renewed[..], [Ok(RenewAnswer::Renewed { .. })]), "{renewed:?}");
    assert_eq!(life.calls(), before);
}

/// The pause of a name is counted in calls: none of them is the coordinator's, so the number of names does not matter.
#[tokio::test]
async fn a_sealed_name_costs_one_call_more() {
    // A clock that stands still: the record is read only when the client has a reason.
    let watchdog = Watchdog::with_clock(Arc::new(ManualClock::new())).expect("threads");
    let stores = Stores::new(&watchdog);
    let life = Life::of(usize::MAX);
    let [source, target] =
        [&stores.source, &stores.target].map(|store| Arc::new(Mortal::new(store, &life)) as _);
    let client = MigratingBackend::new(source, target, stores.context.clone()).expect("both can take part");
    let calls = async |text| {
        let before = life.calls();
        let request = AcquireRequest::new(name(text), OwnerId::random(), TTL, stores.context.now());
        assert!(matches!(client.acquire(&request).await, Ok(Attempt::Granted(_))), "{text}");
        life.calls() - before
    };
    go_until(&stores.migration(), FINISH, Some(Stage::Both)).await.expect("started");
    calls("present").await;
    let both = calls("both").await;
    go_until(&stores.migration(), FINISH, Some(Stage::Draining)).await.expect("it has followed");
    stores.seal().await;
    // The first one is refused, reads the record, and asks again.
    assert_eq!([both, calls("first").await, calls("second").await], [2, 5, 3]);
}

/// The fleet may have left a store because it hangs: renewals and releases do not wait for that one.
#[tokio::test]
async fn a_held_lease_outlives_the_store_that_the_fleet_has_left() {
    for goal in [Goal::Abort, FINISH] {
        let clock = ManualClock::new();
        let watchdog = Watchdog::with_clock(Arc::new(clock.clone())).expect("threads");
        let stores = Stores::new(&watchdog);
        let sides = [&stores.source, &stores.target]
            .map(|store| Faulty::new(Arc::new(store.clone()), watchdog.context()));
        let [source, target] = sides.clone().map(|store| Arc::new(store) as _);
        let client = MigratingBackend::new(source, target, watchdog.context()).expect("both can take part");
        go_until(&stores.migration(), FINISH, Some(Stage::Both)).await.expect("started");
        let request = AcquireRequest::new(name("job"), OwnerId::random(), TTL, stores.context.now());
        assert!(matches!(client.acquire(&request).await, Ok(Attempt::Granted(_))));
        let left = &sides[usize::from(goal == Goal::Abort)];
        left.set(Op::Renew, Fate::Refuse);
        left.set(Op::Release, Fate::Refuse);
        let renew = async || client.renew(&[Renewal::new(request.claim(), TTL, stores.context.now())]).await;
        assert!(matches!(renew().await[..], [Err(_)]), "the danger: it needs both stores");
        go(&stores.migration(), goal).await.expect("moved");
        clock.advance(Duration::from_secs(2));
        assert!(matches!(renew().await[..], [Ok(RenewAnswer::Renewed { .. })]), "{goal:?}");
        let released = client.release(&ReleaseRequest::new(request.claim(), stores.context.now())).await;
        assert!(matches!(released, Ok(Released::Released)), "{goal:?}: {released:?}");
        assert!(stores.token_of_the_fleet().await.is_some(), "{goal:?}");
    }
}

/// The source is shut down right after the finish, before a renewal has moved the lease.
#[tokio::test]
async fn a_release_needs_the_source_only_until_the_switch() {
    let clock = ManualClock::new();
    let watchdog = Watchdog::with_clock(Arc::new(clock.clone())).expect("threads");
    let stores = Stores::new(&watchdog);
    let source = Faulty::new(Arc::new(stores.source.clone()), watchdog.context());
    let target = Arc::new(stores.target.clone());
    let client =
        MigratingBackend::new(Arc::new(source.clone()), target, watchdog.context()).expect("a client");
    go_until(&stores.migration(), FINISH, Some(Stage::Both)).await.expect("started");
    let request = |text| AcquireRequest::new(name(text), OwnerId::random(), TTL, stores.context.now());
    let (early, late) = (request("early"), request("late"));
    for request in [&early, &late] {
        assert!(matches!(client.acquire(request).await, Ok(Attempt::Granted(_))));
    }
    let release = async |of: &AcquireRequest| {
        client.release(&ReleaseRequest::new(of.claim(), stores.context.now())).await
    };
    source.set_times(Op::Release, Fate::Refuse, 1);
    assert!(release(&early).await.is_err(), "the source still blocks the name");
    release(&early).await.expect("the retry succeeds");
    go(&stores.migration(), FINISH).await.expect("moved");
    source.set(Op::Release, Fate::Refuse);
    clock.advance(Duration::from_secs(2));
    let released = release(&late).await;
    assert!(matches!(released, Ok(Released::Released)), "{released:?}");
    assert!(stores.target.inspect(&late.name).await.expect("read").holder().is_none());
}

/// An owner whose attempt locked the target while clients locked both, and who heard nothing of it, asks again after the
/// switch. The token that the target has for him was nobody's, and may be an old one.
#[tokio::test]
async fn an_attempt_that_is_repeated_after_the_switch_has_a_token_of_its_own() {
    let watchdog = Watchdog::start().expect("threads");
    let stores = Stores::new(&watchdog);
    let migration = stores.migration();
    let last = stores.token(&stores.source).await.expect("answered");
    assert_eq!(migration.step(FINISH).await.expect("answered"), Moved::To(Stage::Both));
    let client = stores.client();
    let request = AcquireRequest::new(name("job"), OwnerId::random(), TTL, stores.context.now());
    let Ok(Attempt::Granted(unheard)) = client.acquire(&request).await else { panic!("it is free") };
    client.close().await;
    for stage in [Stage::Draining, Stage::Target] {
        assert_eq!(migration.step(FINISH).await.expect("answered"), Moved::To(stage));
    }
    let Ok(Attempt::Granted(grant)) = stores.client().acquire(&request).await else {
        panic!("it is this owner's")
    };
    assert!(Some(unheard.token) > last && grant.token > unheard.token, "{grant:?} after {unheard:?}");
}

/// A client asks for a name and finds the source sealed, since the fleet has moved in that moment. What it is granted in the
/// target is renewed there, and not asked for in the source.
#[tokio::test]
async fn a_lease_from_the_moment_of_the_switch_is_renewed_where_it_is() {
    let watchdog = Watchdog::start().expect("threads");
    let stores = Stores::new(&watchdog);
    let (client, migration) = (stores.client(), stores.migration());
    assert_eq!(migration.step(FINISH).await.expect("answered"), Moved::To(Stage::Both));
    assert!(stores.token(&client).await.expect("answered").is_some(), "it knows the phase of now");
    go(&migration, FINISH).await.expect("it is in the next phase's neighbour");
    let request = AcquireRequest::new(name("job"), OwnerId::random(), TTL, stores.context.now());
    let Ok(Attempt::Granted(grant)) = client.acquire(&request).await else { panic!("it is free") };
    let renewal = Renewal::new(grant.claim(), TTL, stores.context.now());
    let answer = client.renew(&[renewal]).await.pop().expect("one answer");
    assert!(matches!(answer, Ok(RenewAnswer::Renewed { .. })), "{answer:?}");
}

/// The source burns down while clients lock both stores: an operator says so, and the target goes on alone.
#[tokio::test]
async fn a_lost_source_is_given_up_by_the_operators_word_alone() {
    const LONGEST: Duration = Duration::from_millis(30);
    let watchdog = Watchdog::start().expect("threads");
    let stores = Stores::new(&watchdog);
    let target = || Arc::new(stores.target.clone()) as Arc<dyn LeaseBackend>;
    let alone = Migration::without_source(target(), stores.context.clone()).expect("it can take part");
    let early = alone.finish_without_source(LONGEST, false).await;
    assert!(matches!(early, Err(MigrationError::NotBegun)), "{early:?}");

    let migration = stores.migration();
    assert_eq!(migration.step(FINISH).await.expect("answered"), Moved::To(Stage::Both));
    let mut last = stores.token_of_the_fleet().await;
    // Taken back after the seal, so that the source is in a later epoch than the target has seen.
    assert_eq!(migration.step(FORCE).await.expect("answered"), Moved::To(Stage::Sealed));
    for stage in [Stage::Opening, Stage::Both] {
        assert_eq!(migration.step(Goal::Abort).await.expect("answered"), Moved::To(stage));
    }
    let token = stores.token_of_the_fleet().await;
    assert!(token > last, "{token:?} after {last:?}");
    last = token;
    // A store that is there is left in order.
    let there = migration.finish_without_source(LONGEST, false).await;
    assert!(matches!(there, Err(MigrationError::SourceThere)), "{there:?}");

    let began = stores.context.now();
    alone.finish_without_source(LONGEST, false).await.expect("the target answers");
    assert!(stores.context.now() >= began + LONGEST, "leases of the source alone are waited for");
    alone.finish_without_source(LONGEST, false).await.expect("asking again changes nothing");
    let token = stores.token(&stores.target).await.expect("answered");
    assert!(token > last, "{token:?} after {last:?}");
    // It cannot be taken back: that would need the source.
    assert!(matches!(alone.step(Goal::Abort).await, Err(MigrationError::StoreMissing)));
}

/// The target is gone: the fleet goes back to the source, which is enough for that.
#[tokio::test]
async fn a_migration_is_taken_back_without_its_target() {
    let watchdog = Watchdog::start().expect("threads");
    let stores = Stores::new(&watchdog);
    assert_eq!(stores.migration().step(FINISH).await.expect("answered"), Moved::To(Stage::Both));
    let source = Arc::new(stores.source.clone());
    let alone = Migration::without_target(source, stores.context.clone()).expect("it can take part");
    assert!(matches!(alone.step(FINISH).await, Err(MigrationError::StoreMissing)));
    go(&alone, Goal::Abort).await.expect("the source answers");
    assert_eq!(alone.status().await.expect("answered").stage, Stage::Source);
    assert!(stores.token_of_the_fleet().await.is_some());
}

/// One store is part of one migration.
#[tokio::test]
async fn a_second_migration_is_refused_and_so_are_its_clients() {
    let watchdog = Watchdog::start().expect("threads");
    let stores = Stores::new(&watchdog);
    let elsewhere = Stores { target: MemoryBackend::new(watchdog.context()), ..Stores::new(&watchdog) };
    let elsewhere = Stores { source: stores.source.clone(), ..elsewhere };
    let into = Stores { target: stores.target.clone(), ..Stores::new(&watchdog) };
    assert_eq!(stores.migration().step(FINISH).await.expect("answered"), Moved::To(Stage::Both));
    assert!(matches!(elsewhere.migration().status().await, Err(MigrationError::AnotherMigration)));
    for other in [&elsewhere, &into] {
        assert!(matches!(other.migration().plan().await, Err(MigrationError::AnotherMigration)));
        let refused = other.migration().step(FINISH).await;
        assert!(matches!(refused, Err(MigrationError::AnotherMigration)), "{refused:?}");
    }
    let refused = elsewhere.token(&elsewhere.client()).await.expect_err("it would lock another store");
    assert_eq!(refused.kind(), ErrorKind::ConfigInvalid, "{refused}");
    assert_eq!(
        stores.migration().status().await.expect("answered").stage,
        Stage::Both,
        "nothing was changed"
    );
    assert!(stores.token_of_the_fleet().await.is_some());

    // The fleet that lives in the target is not that of a source from which nobody ever moved.
    go(&stores.migration(), FINISH).await.expect("nobody is there to wait for");
    into.token(&into.client()).await.expect_err("its source may as well have lost its record");
    let refused = into.migration().step(FINISH).await;
    assert!(matches!(refused, Err(MigrationError::AnotherMigration)), "{refused:?}");
}

/// What the target does not promise has to be accepted by name.
#[tokio::test]
async fn a_loss_is_accepted_by_name_or_nothing_begins() {
    let watchdog = Watchdog::start().expect("threads");
    let context = watchdog.context();
    let rich = MemoryBackend::PROFILE.with_durability(Durability::Disk);
    let poor = MemoryBackend::PROFILE.with_keep_for(Declared::No);
    let [source, target] = [rich, poor].map(|profile| MemoryBackend::declaring(profile, context.clone()));
    let stores = Stores { source, target, context };
    let migration = stores.migration();
    let lost: Vec<Property> =
        migration.plan().await.expect("answered").lost.iter().map(|loss| loss.property).collect();
    assert_eq!(lost, [Property::Durability, Property::MinHold]);
    let half = migration.clone().accepting([Property::Durability]).step(FINISH).await;
    let Err(refused @ MigrationError::NotAccepted { .. }) = half else { panic!("{half:?}") };
    assert!(refused.to_string().contains("min-hold") && !refused.to_string().contains("durability"));
    assert_eq!(migration.status().await.expect("answered").stage, Stage::Source);
    assert_eq!(migration.accepting(lost).step(FINISH).await.expect("answered"), Moved::To(Stage::Both));
}

/// More names than are looked up at once, and the last one is what the target cannot keep.
#[tokio::test]
async fn a_dry_run_counts_names_and_waiters_and_finds_an_illegal_name() {
    let watchdog = Watchdog::start().expect("threads");
    let stores = Stores::new(&watchdog);
    let request = |n: usize| {
        AcquireRequest::new(name(&format!("job/{n:03}")), OwnerId::random(), TTL, stores.context.now())
    };
    for n in 0..100 {
        assert!(matches!(stores.source.acquire(&request(n)).await, Ok(Attempt::Granted(_))));
    }
    let mut waiters = Vec::new();
    for n in [0, 0, 99] {
        waiters.push(stores.source.waiter(&request(n)).await.expect("subscribed"));
    }
    assert_eq!(put(&stores.source, "key", "value", 7).await, Fenced::Accepted);
    let found = stores.migration().plan().await.expect("answered");
    assert_eq!((found.names, found.waiting, found.fenced_names), (100, Some(3), 1));

    let mut target = Mortal::new(&stores.target, &Life::of(usize::MAX));
    target.illegal = Some(name("job/099"));
    let migration = Migration::new(Arc::new(stores.source.clone()), Arc::new(target), stores.context.clone());
    let refused = migration.expect("both can take part").plan().await.expect_err("a name cannot move");
    assert!(refused.to_string().contains("job/099"), "{refused}");
    assert_eq!(stores.migration().status().await.expect("answered").stage, Stage::Source);
}

/// A login that may take leases and raise no floor is found out before either store is changed.
#[tokio::test]
async fn a_right_that_is_missing_on_one_side_changes_nothing() {
    let watchdog = Watchdog::start().expect("threads");
    let stores = Stores::new(&watchdog);
    let epoch = async || stores.token(&stores.source).await.expect("answered").map(Token::epoch);
    let before = epoch().await;
    for forbidden in [0, 1] {
        let life = Life::of(usize::MAX);
        let mut sides = [&stores.source, &stores.target].map(|store| Mortal::new(store, &life));
        sides[forbidden].may_raise = false;
        let [source, target] = sides.map(|store| Arc::new(store) as _);
        let migration = Migration::new(source, target, stores.context.clone()).expect("both can take part");
        for refused in [migration.prepare(true).await.map(drop), migration.step(FINISH).await.map(drop)] {
            let Err(MigrationError::Store(e)) = refused else { panic!("{refused:?}") };
            assert_eq!(e.kind(), ErrorKind::PermissionDenied, "{e}");
        }
        assert_eq!(migration.status().await.expect("answered").stage, Stage::Source);
    }
    assert_eq!(epoch().await, before, "the store with the right was changed");
    assert_eq!(stores.migration().step(FINISH).await.expect("answered"), Moved::To(Stage::Both));
}

/// A store that loses its data begins again at its clock.
#[tokio::test]
async fn clocks_that_disagree_are_set_before_anything_moves() {
    let clock = ManualClock::new();
    let (watchdog, slow) = (Watchdog::start(), Watchdog::with_clock(Arc::new(clock.clone())));
    let (watchdog, slow) = (watchdog.expect("threads"), slow.expect("threads"));
    let stores = Stores { target: MemoryBackend::new(slow.context()), ..Stores::new(&watchdog) };
    clock.set_unix_micros(1_000_000_000_000_000);
    let refused = stores.migration().step(FINISH).await;
    assert!(matches!(refused, Err(MigrationError::ClocksApart { .. })), "{refused:?}");
    assert_eq!(stores.migration().status().await.expect("answered").stage, Stage::Source);
}

/// A client of a later version acts in a phase that this one does not know.
#[tokio::test]
async fn whoever_cannot_be_placed_holds_the_next_step_up() {
    let watchdog = Watchdog::start().expect("threads");
    let stores = Stores::new(&watchdog);
    assert_eq!(stores.migration().step(FINISH).await.expect("answered"), Moved::To(Stage::Both));
    let present = name("leasehold:migration:present:somewhere:1");
    let request = AcquireRequest::new(present, OwnerId::random(), TTL, stores.context.now());
    assert!(matches!(stores.source.acquire(&request).await, Ok(Attempt::Granted(_))));
    let waiting = Moved::Waiting(Waiting::Clients { count: 1 });
    assert_eq!(stores.migration().step(FINISH).await.expect("answered"), waiting);
}

/// The record is in the way of somebody's own value, or was written by a newer version: nothing is changed.
#[tokio::test]
async fn a_record_that_cannot_be_read_stops_everybody() {
    let watchdog = Watchdog::start().expect("threads");
    for text in ["", "{\"format\":1,\"stage\":\"bo", "{\"format\":2,\"stage\":\"both\"}", "mine"] {
        let stores = Stores::new(&watchdog);
        let (place, token) = (name("leasehold:migration"), Token::new(1 << 40).expect("legal"));
        stores.source.put(&place, "out", text.as_bytes(), token).await.expect("answered");
        for goal in [FINISH, Goal::Abort] {
            let refused = stores.migration().step(goal).await;
            let Err(MigrationError::Store(e)) = refused else { panic!("{text:?}: {refused:?}") };
            assert_eq!(e.kind(), ErrorKind::Corrupt, "{e}");
        }
        let refused = stores.token(&stores.client()).await.expect_err("nobody knows where the fleet is");
        assert_eq!(refused.kind(), ErrorKind::Corrupt, "{refused}");
        let left = stores.source.get(&place, "out").await.expect("answered").expect("it is there");
        assert_eq!(left.value, text.as_bytes());
    }
}

/// A holder that is told of a loss must not be shown as the holder afterwards.
#[tokio::test]
async fn a_renewal_between_the_halves_of_its_release_reports_no_loss() {
    let watchdog = Watchdog::start().expect("threads");
    let stores = Stores::new(&watchdog);
    assert_eq!(stores.migration().step(FINISH).await.expect("answered"), Moved::To(Stage::Both));
    let source = Faulty::new(Arc::new(stores.source.clone()), stores.context.clone());
    let (slow, target) = (Arc::new(source.clone()), Arc::new(stores.target.clone()));
    let client = MigratingBackend::new(slow, target, stores.context.clone()).expect("both can take part");
    let request = AcquireRequest::new(name("job"), OwnerId::random(), TTL, stores.context.now());
    assert!(matches!(client.acquire(&request).await, Ok(Attempt::Granted(_))));
    let release = ReleaseRequest::new(request.claim(), stores.context.now());
    let renewals = [Renewal::new(request.claim(), TTL, stores.context.now())];
    source.set(Op::Release, Fate::Refuse);
    client.release(&release).await.expect_err("only the target has released it");
    assert!(matches!(client.renew(&renewals).await[..], [Err(_)]));
    source.set(Op::Release, Fate::Pass);
    client.release(&release).await.expect("both answer");
    assert!(matches!(client.renew(&renewals).await[..], [Ok(RenewAnswer::Lost(_))]));
}

#[tokio::test]
async fn an_abort_succeeds_although_the_targets_record_is_damaged() {
    let watchdog = Watchdog::start().expect("threads");
    let stores = Stores::new(&watchdog);
    go_until(&stores.migration(), FINISH, Some(Stage::Both)).await.expect("started");
    let token = Token::new(1 << 50).expect("legal");
    stores.target.put(&name("leasehold:migration"), "in", b"{", token).await.expect("answered");
    go(&stores.migration(), FINISH).await.expect_err("it needs the target");
    go(&stores.migration(), Goal::Abort).await.expect("the source is enough");
    assert!(stores.token_of_the_fleet().await.is_some());
}

/// A coordinator that freezes at `point` of its ways; none if they have fewer points. Awaited, it completes the step
/// that it was in.
async fn freeze_at(
    stores: &Stores,
    point: usize,
    ways: &'static [Way],
) -> Option<impl Future<Output = ()> + use<>> {
    let life = Life::of(point);
    let [source, target] =
        [&stores.source, &stores.target].map(|store| Arc::new(Mortal::new(store, &life)) as _);
    let migration = Migration::new(source, target, stores.context.clone()).expect("both can take part");
    let own = Arc::clone(&life);
    let mut steps = tokio::spawn(async move {
        for (goal, until) in ways {
            let goes_on = |moved| matches!(moved, Moved::To(stage) if Some(stage) != *until);
            while !own.was_thawed() && migration.step(*goal).await.is_ok_and(goes_on) {}
        }
    });
    let is_frozen = tokio::select! {
        () = life.died.notified() => true,
        _ = &mut steps => false,
    };
    is_frozen.then_some(async move {
        life.thaw();
        steps.await.expect("no panic");
    })
}

/// The frozen coordinator seals, aborts and finishes. Others abort, finish, or finish and move back before it continues.
#[tokio::test]
async fn late_calls_of_a_frozen_coordinator_undo_nothing() {
    const WAYS: &[Way] = &[(FORCE, Some(Stage::Sealed)), (Goal::Abort, None), (FINISH, None)];
    let watchdog = Watchdog::start().expect("threads");
    let mut late = 0;
    for (goal, moves_back) in [(Goal::Abort, false), (FINISH, false), (FINISH, true)] {
        for point in 0.. {
            let stores = Stores::new(&watchdog);
            let back = stores.exchanged();
            let Some(frozen) = freeze_at(&stores, point, WAYS).await else { break };
            if let Err(error) = go(&stores.migration(), goal).await {
                assert!(matches!(error, MigrationError::TooLate), "{error}");
                continue;
            }
            if moves_back {
                go(&back.migration(), FINISH).await.expect("moved back");
            }
            let now = if moves_back { &back } else { &stores };
            let records = async || {
                let status = now.migration().status().await.expect("answered");
                (status.stage, status.is_final)
            };
            let (before, token) = (records().await, now.token_of_the_fleet().await.expect("free"));
            frozen.await;
            // One that froze before it began takes a step of its own, which is not late.
            if goal == Goal::Abort && records().await.0 == Stage::Both {
                continue;
            }
            let at = format!("{goal:?}, back: {moves_back}, point {point}");
            assert_eq!(records().await, before, "{at}");
            assert!(now.token_of_the_fleet().await > Some(token), "{at}");
            if !moves_back || stores.migration().status().await.expect("answered").stage == Stage::Source {
                assert_eq!(now.token(&now.source).await.is_ok(), goal == Goal::Abort, "{at}");
                late += 1;
            }
        }
    }
    println!("{late} coordinators continued late");
    assert!(late > 500);
}

/// Another coordinator finishes, and the fleet changes one value and adds one, before the frozen one continues.
#[tokio::test]
async fn a_late_copy_overwrites_no_value_of_the_fleet() {
    let watchdog = Watchdog::start().expect("threads");
    let mut late = 0;
    for point in 0.. {
        let stores = Stores::new(&watchdog);
        assert_eq!(put(&stores.source, "changed", "old", 3).await, Fenced::Accepted);
        go_until(&stores.migration(), FINISH, Some(Stage::Both)).await.expect("started");
        let Some(frozen) = freeze_at(&stores, point, &[(FINISH, None)]).await else { break };
        go(&stores.migration(), FINISH).await.expect("finished");
        let token = stores.token_of_the_fleet().await.expect("free").get();
        for key in ["changed", "added"] {
            assert_eq!(put(&stores.target, key, "new", token).await, Fenced::Accepted);
        }
        frozen.await;
        for key in ["changed", "added"] {
            assert_eq!(
                got(&stores.target, key).await,
                Some(("new".to_owned(), token)),
                "{key}, point {point}"
            );
        }
        late += 1;
    }
    println!("{late} coordinators continued late");
    assert!(late > 50);
}

#[tokio::test]
async fn a_seal_that_was_broken_by_hand_is_set_again_before_the_switch() {
    let watchdog = Watchdog::start().expect("threads");
    for (goal, stage) in [(FORCE, Stage::Sealed), (FINISH, Stage::Draining)] {
        let stores = Stores::new(&watchdog);
        go_until(&stores.migration(), goal, Some(stage)).await.expect("sealed");
        if stage == Stage::Draining {
            stores.seal().await;
        }
        let refused = stores.exchanged().migration().step(FINISH).await;
        assert!(matches!(refused, Err(MigrationError::AnotherMigration)), "{refused:?}");
        let raised = leasehold_core::LeaseAdmin::raise_epoch(&stores.client()).await;
        assert_eq!(raised.is_ok(), stage == Stage::Draining, "the target is enough there: {raised:?}");
        stores.token(&stores.source).await.expect_err("it was not reopened");
        leasehold_core::LeaseAdmin::raise_epoch(&stores.source).await.expect("raised");
        let before = stores.token(&stores.source).await.expect("it grants again");
        go(&stores.migration(), FINISH).await.expect("finished");
        assert!(stores.token_of_the_fleet().await > before);
        stores.token(&stores.source).await.expect_err("sealed");
    }
}

/// Two coordinators freeze on their way to the seal, at every pair of points. The first one continues first.
#[tokio::test]
async fn an_overtaken_coordinator_never_lifts_the_source_into_the_targets_epoch() {
    let watchdog = Watchdog::start().expect("threads");
    let mut granted = 0;
    'all: for first in 0.. {
        for second in 0.. {
            let stores = Stores::new(&watchdog);
            go_until(&stores.migration(), FINISH, Some(Stage::Both)).await.expect("started");
            let Some(overtaken) = freeze_at(&stores, first, &[(FORCE, Some(Stage::Sealed))]).await else {
                break 'all;
            };
            let Some(later) = freeze_at(&stores, second, &[(FORCE, Some(Stage::Sealed))]).await else {
                break;
            };
            overtaken.await;
            let before = stores.token(&stores.source).await.ok().flatten();
            later.await;
            go(&stores.migration(), FINISH).await.expect("finished");
            let after = stores.token_of_the_fleet().await.expect("free");
            assert!(
                before.map(Token::epoch) < Some(after.epoch()),
                "points {first}, {second}: {before:?}, {after}"
            );
            granted += usize::from(before.is_some());
        }
    }
    assert!(granted > 100, "the source granted only {granted} times");
}

/// Two operators start at once, or one whose command was frozen.
#[tokio::test]
async fn a_second_start_takes_no_step_that_cannot_be_taken_back() {
    let watchdog = Watchdog::start().expect("threads");
    let stores = Stores::new(&watchdog);
    for moved in [Moved::To(Stage::Both), Moved::Done] {
        assert_eq!(stores.migration().step(Goal::Start).await.expect("answered"), moved);
    }
    go(&stores.migration(), Goal::Abort).await.expect("it is not too late");
}

/// The names in the target are the fleet's own then, and no stranger's.
#[tokio::test]
async fn a_start_right_after_an_abort_waits_for_the_fleet() {
    // A clock that stands still: the client does not follow.
    let watchdog = Watchdog::with_clock(Arc::new(ManualClock::new())).expect("threads");
    let stores = Stores::new(&watchdog);
    let (migration, client) = (stores.migration(), stores.client());
    go_until(&migration, FINISH, Some(Stage::Both)).await.expect("started");
    let request = AcquireRequest::new(name("job"), OwnerId::random(), TTL, stores.context.now());
    assert!(matches!(client.acquire(&request).await, Ok(Attempt::Granted(_))));
    go(&migration, Goal::Abort).await.expect("aborted");
    let moved = migration.step(FINISH).await;
    assert!(matches!(moved, Ok(Moved::Waiting(Waiting::Clients { count: 1 }))), "{moved:?}");
}

/// The abort either reaches the first target, or leaves its record as it was.
#[tokio::test]
async fn a_former_target_does_not_pass_for_the_present_one() {
    let watchdog = Watchdog::start().expect("threads");
    for is_told in [true, false] {
        let former = Stores::new(&watchdog);
        let present = Stores { source: former.source.clone(), ..Stores::new(&watchdog) };
        go_until(&former.migration(), FINISH, Some(Stage::Both)).await.expect("started");
        let alone = Migration::without_target(Arc::new(former.source.clone()), watchdog.context());
        let aborting = if is_told { former.migration() } else { alone.expect("it can take part") };
        go(&aborting, Goal::Abort).await.expect("aborted");
        for until in [Some(Stage::Both), None] {
            go_until(&present.migration(), FINISH, until).await.expect("moved");
            let refused = former.token(&former.client()).await.expect_err("it would lock another store");
            assert_eq!(refused.kind(), ErrorKind::ConfigInvalid, "{refused}");
            assert!(matches!(former.migration().step(FINISH).await, Err(MigrationError::AnotherMigration)));
        }
    }
}

/// The abort never reached it, and the fleet has gone elsewhere since.
#[tokio::test]
async fn an_abort_releases_a_former_target_and_leaves_the_present_migration() {
    let watchdog = Watchdog::start().expect("threads");
    let former = Stores::new(&watchdog);
    let present = Stores { source: former.source.clone(), ..Stores::new(&watchdog) };
    let next = Stores { target: former.target.clone(), ..Stores::new(&watchdog) };
    go_until(&former.migration(), FINISH, Some(Stage::Both)).await.expect("started");
    go(&present.migration(), Goal::Abort).await.expect("as if the target had lost its data");
    go_until(&present.migration(), FINISH, Some(Stage::Both)).await.expect("started");
    assert!(matches!(next.migration().status().await, Err(MigrationError::AnotherMigration)));
    assert!(matches!(former.migration().step(Goal::Abort).await, Err(MigrationError::FormerTarget)));
    assert_eq!(present.migration().status().await.expect("answered").stage, Stage::Both);
    go(&next.migration(), FINISH).await.expect("the former target is free");
}

/// Such a client would lock the target alone, beside a holder that knows the source alone.
#[tokio::test]
async fn exchanged_stores_are_refused_while_a_migration_runs() {
    let watchdog = Watchdog::start().expect("threads");
    let stores = Stores::new(&watchdog);
    let wrong = stores.exchanged();
    for stage in [Stage::Both, Stage::Draining] {
        go_until(&stores.migration(), FINISH, Some(stage)).await.expect("moved");
        let refused = wrong.token(&wrong.client()).await.expect_err("it would lock the target alone");
        assert!(
            refused.kind() == ErrorKind::ConfigInvalid && refused.message().contains("Exchange"),
            "{refused}"
        );
        assert!(matches!(wrong.migration().status().await, Err(MigrationError::Exchanged)));
        assert!(matches!(wrong.migration().step(Goal::Abort).await, Err(MigrationError::Exchanged)));

        let mut silent = Mortal::new(&stores.source, &Life::of(usize::MAX));
        silent.is_unreadable = true;
        let blind =
            MigratingBackend::new(Arc::new(stores.target.clone()), Arc::new(silent), watchdog.context());
        let refused = wrong.token(&blind.expect("both can take part")).await.expect_err("it cannot tell");
        assert_eq!(refused.kind(), ErrorKind::Unavailable, "{refused}");
    }
    go(&stores.migration(), FINISH).await.expect("moved");
    assert!(wrong.token_of_the_fleet().await.is_some(), "now it is the URL of the way back");
}

/// The target has a number of its own for a carried lease, which its holder does not know.
#[tokio::test]
async fn a_carried_lease_is_revoked_through_the_plain_target() {
    let watchdog = Watchdog::start().expect("threads");
    let stores = Stores::new(&watchdog);
    go_until(&stores.migration(), FINISH, Some(Stage::Both)).await.expect("started");
    let (fleet, plain) =
        (LeaseClient::new(stores.client(), &watchdog), LeaseClient::new(stores.target.clone(), &watchdog));
    let (job, settings) = (name("job"), Settings::new().ttl(Duration::from_secs(6)));
    // So that the two numbers differ, however fast the machine is.
    let ahead = stores.token(&stores.target).await.expect("answered").expect("free").get() + 60_000_000;
    stores.target.raise_floor(Some(&job), Token::new(ahead).expect("legal")).await.expect("answered");
    let lease = fleet.acquire(&job, &settings, Wait::Forever).await.expect("free");
    let mut revokes = lease.revokes();
    go(&stores.migration(), FINISH).await.expect("moved");

    let shown = plain.inspect(&job).await.expect("answered").holder().expect("carried").token;
    assert!(shown > lease.token(), "the danger is there");
    for token in [shown, lease.token()] {
        let request = RevokeRequest::new(job.clone(), token, TTL, "alice", "an update");
        let pending = plain.request_revoke(&request).await.expect("asked");
        // It looks once in a renewal interval of 2 s.
        let asked = tokio::time::timeout(TTL, revokes.next()).await.expect("the holder hears it");
        revokes.refuse(&asked, "not now").await.expect("its token is not stale");
        assert!(matches!(pending.look().await, Ok(RevokeStanding::Refused { .. })));
    }
}

#[tokio::test]
async fn an_aborted_way_back_seals_the_old_store_again() {
    let watchdog = Watchdog::start().expect("threads");
    let stores = Stores::new(&watchdog);
    let back = stores.exchanged().migration();
    go(&stores.migration(), FINISH).await.expect("moved");
    go_until(&back, FINISH, Some(Stage::Both)).await.expect("started");
    go(&back, Goal::Abort).await.expect("aborted");
    stores.token(&stores.source).await.expect_err("sealed");
    let last = stores.token_of_the_fleet().await.expect("free");
    go(&back, FINISH).await.expect("moved back");
    assert!(stores.token(&stores.source).await.expect("open") > Some(last));
}

#[tokio::test]
async fn a_store_that_comes_back_empty_stops_clients_and_leaves_a_way_out() {
    let watchdog = Watchdog::start().expect("threads");
    for is_source in [true, false] {
        let mut stores = Stores::new(&watchdog);
        go_until(&stores.migration(), FINISH, Some(Stage::Both)).await.expect("started");
        let last = stores.token_of_the_fleet().await.expect("free");
        let emptied = if is_source { &mut stores.source } else { &mut stores.target };
        *emptied = MemoryBackend::new(watchdog.context());
        assert!(matches!(stores.migration().step(FINISH).await, Err(MigrationError::AnotherMigration)));
        stores.token(&stores.client()).await.expect_err("nobody knows where the fleet is");
        if is_source {
            stores.migration().finish_without_source(Duration::ZERO, false).await.expect("given up");
            stores.token(&stores.source).await.expect_err("sealed");
        } else {
            go(&stores.migration(), Goal::Abort).await.expect("aborted");
        }
        assert!(stores.token_of_the_fleet().await > Some(last));
    }
}

/// A client of its plain URL renews through the seal, and the target would grant the same name.
#[tokio::test]
async fn an_emptied_source_is_not_given_up_while_a_name_is_held_there() {
    let watchdog = Watchdog::start().expect("threads");
    let mut stores = Stores::new(&watchdog);
    go_until(&stores.migration(), FINISH, Some(Stage::Both)).await.expect("started");
    stores.source = MemoryBackend::new(watchdog.context());
    let held = AcquireRequest::new(name("held"), OwnerId::random(), TTL, stores.context.now());
    assert!(matches!(stores.source.acquire(&held).await, Ok(Attempt::Granted(_))));
    for over_strangers in [false, true] {
        let refused = stores.migration().finish_without_source(Duration::ZERO, over_strangers).await;
        assert!(
            matches!(refused, Err(MigrationError::SourceInUse { count: 1, is_sealed, .. }) if is_sealed == over_strangers),
            "{refused:?}"
        );
        assert_eq!(stores.token(&stores.source).await.is_err(), over_strangers, "sealed on request only");
        stores.token(&stores.client()).await.expect_err("the fleet was not switched");
    }
    stores.source.release(&ReleaseRequest::new(held.claim(), stores.context.now())).await.expect("answered");
    stores.migration().finish_without_source(Duration::ZERO, false).await.expect("given up");
    assert!(stores.token_of_the_fleet().await.is_some());
}

#[tokio::test]
async fn another_applications_store_is_not_taken_for_an_emptied_source() {
    let watchdog = Watchdog::start().expect("threads");
    let mut stores = Stores::new(&watchdog);
    go_until(&stores.migration(), FINISH, Some(Stage::Both)).await.expect("started");
    stores.source = MemoryBackend::new(watchdog.context());
    stores.token(&stores.source).await.expect("in use");
    let refused = stores.migration().finish_without_source(Duration::ZERO, false).await;
    assert!(matches!(refused, Err(MigrationError::SourceNotEmpty)), "{refused:?}");
    stores.token(&stores.source).await.expect("not sealed");
}

#[tokio::test]
async fn the_target_is_not_taken_for_an_emptied_source() {
    let watchdog = Watchdog::start().expect("threads");
    let stores = Stores::new(&watchdog);
    go_until(&stores.migration(), FINISH, Some(Stage::Both)).await.expect("started");
    let twice =
        Stores { source: stores.target.clone(), target: stores.target.clone(), ..Stores::new(&watchdog) };
    let refused = twice.migration().finish_without_source(Duration::ZERO, true).await;
    assert!(matches!(refused, Err(MigrationError::AnotherMigration)), "{refused:?}");
    go(&stores.migration(), Goal::Abort).await.expect("nothing was changed");
}

/// As "busy", a scheduled job would be skipped for ever.
#[tokio::test]
async fn a_client_two_migrations_behind_gets_an_error() {
    let watchdog = Watchdog::start().expect("threads");
    let first = Stores::new(&watchdog);
    let second = Stores { source: first.target.clone(), ..Stores::new(&watchdog) };
    for stores in [&first, &second] {
        go(&stores.migration(), FINISH).await.expect("moved");
    }
    let refused = first.token(&first.client()).await.expect_err("both of its stores are sealed");
    assert!(refused.message().contains("has left the target"), "{refused}");
}

#[tokio::test]
async fn a_release_that_a_renewal_overtakes_after_the_switch_reports_no_loss() {
    let clock = ManualClock::new();
    let watchdog = Watchdog::with_clock(Arc::new(clock.clone())).expect("threads");
    let stores = Stores::new(&watchdog);
    go_until(&stores.migration(), FINISH, Some(Stage::Both)).await.expect("started");
    let target = Faulty::new(Arc::new(stores.target.clone()), watchdog.context());
    let client =
        MigratingBackend::new(Arc::new(stores.source.clone()), Arc::new(target.clone()), watchdog.context());
    let client = client.expect("both can take part");
    let request = AcquireRequest::new(name("job"), OwnerId::random(), TTL, stores.context.now());
    assert!(matches!(client.acquire(&request).await, Ok(Attempt::Granted(_))));
    go(&stores.migration(), FINISH).await.expect("moved");
    // The renewal reads the record again.
    clock.advance(Duration::from_secs(2));
    target.set(Op::Release, Fate::HoldRequest);
    let release = ReleaseRequest::new(request.claim(), stores.context.now());
    let mut releasing = client.release(&release);
    assert!(releasing.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
    let renewed = client.renew(&[Renewal::new(request.claim(), TTL, stores.context.now())]).await;
    assert!(matches!(renewed[..], [Ok(RenewAnswer::Renewed { .. })]), "{renewed:?}");
    target.open();
    assert!(matches!(releasing.await, Ok(Released::Released)));
}
