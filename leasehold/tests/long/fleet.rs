//! A fleet that works while it is moved from one store to another, and back.
//!
//! Every worker is as a process of its own: a watchdog, a client, connections. They contend for a few names; some die with
//! a lease, some hold one for longer than its ttl. A ledger judges what they believe: two leases that are valid at the same
//! moment, or a token that is not above the one before. The history checker judges in which store they were granted.
//! Fenced values are written under each lease, and read by the next holder.

use std::collections::{BTreeSet, HashMap};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use leasehold::migrate::{
    Goal, MigratingBackend, Migration, MigrationError, Moved, Phase, Property, Stage, Waiting,
};
use leasehold::{
    AcquireError, BackendContext, ErrorKind, Fenced, HolderInfo, Lease, LeaseBackend, LeaseClient, LeaseName,
    Registry, Settings, Token, Wait, Watchdog,
};
use leasehold_conformance::checker::{self, Bounds};
use leasehold_conformance::fixtures::now;
use leasehold_conformance::history::{Action, Event, History, Kind};
use leasehold_conformance::{Fate, Faulty, Op};

/// Shortest ttl; some stores have a longer one.
const TTL_MIN: Duration = Duration::from_millis(800);
const WORKERS: u64 = 3;
/// One worker more, with a name of its own: it holds each lease until the phase has changed.
const KEEPER: u64 = WORKERS + 1;
/// Names for which the others contend.
const CONTENDED: u64 = 2;
/// Each so many leases of a worker it dies with one.
const DIES_EVERY: u64 = 6;
/// Between two leases of a worker: many fleets share the machine.
const PAUSE: Duration = Duration::from_millis(15);
/// Grants that are awaited in each phase.
const ENOUGH: u64 = 8;
/// Whatever is awaited takes a few times the ttl; the rest is for a machine that has a lot to do.
const PATIENCE: Duration = Duration::from_secs(50);

/// The resource that is written under each lease.
const WRITTEN: &str = "written";

#[derive(Default)]
struct Ledger {
    inside: Mutex<HashMap<u64, Arc<Lease>>>,
    last: Mutex<Option<(Token, Instant)>>,
    /// Whose write was accepted last, as far as its writer was told.
    written: Mutex<Option<Token>>,
}

/// What has happened, on all names.
#[derive(Default, Debug)]
pub(crate) struct Counted {
    pub(crate) overlaps: AtomicU64,
    pub(crate) went_back: AtomicU64,
    /// Grants while the record said source, both, target.
    pub(crate) grants: [AtomicU64; 3],
    /// Leases that were held while the phase changed.
    pub(crate) carried: AtomicU64,
    pub(crate) lost: AtomicU64,
    pub(crate) deaths: AtomicU64,
    /// Refusals and errors, while a store was cut off too.
    pub(crate) errors: AtomicU64,
    /// Clients of the source alone that were refused by the seal.
    pub(crate) refused_by_seal: AtomicU64,
    /// Longest time between two grants of one name, in ms.
    pub(crate) longest_gap_ms: AtomicU64,
    /// Fenced values that were written under a lease, and found by the next holder.
    pub(crate) values: AtomicU64,
    /// Such values that were not found, or were older ones.
    pub(crate) values_lost: AtomicU64,
}

struct World {
    /// The first store, and the second.
    urls: [String; 2],
    ttl: Duration,
    names: Vec<(LeaseName, Ledger)>,
    /// Grants, and after how many moves each was made.
    events: Mutex<Vec<Event>>,
    counted: Counted,
    /// As the coordinator left it: 0 source, 1 both, 2 target.
    phase: AtomicU64,
    /// Cuts the source off for the workers that look at it.
    is_cut: AtomicBool,
    /// Asks the keeper to end its lease.
    must_let_go: AtomicBool,
    next: AtomicU64,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(|poisoned| poisoned.into_inner())
}

fn one(counter: &AtomicU64) {
    counter.fetch_add(1, Ordering::Relaxed);
}

impl World {
    /// One of the two stores, as a process of its own sees it.
    async fn connect(&self, is_second: bool, context: BackendContext) -> Arc<dyn LeaseBackend> {
        let url = &self.urls[usize::from(is_second)];
        let started = Instant::now();
        loop {
            match Registry::default().connect_in(url.parse().expect("a URL"), context.clone()).await {
                Ok(store) => return store,
                // A machine that has a lot to do.
                Err(e) if started.elapsed() < PATIENCE => {
                    drop(e);
                    tokio::time::sleep(PAUSE).await;
                }
                Err(e) => panic!("{url}: {e}"),
            }
        }
    }

    /// Waits until so much more has happened.
    async fn awaited(&self, what: &str, counter: &AtomicU64, more: u64) {
        let (started, before) = (Instant::now(), counter.load(Ordering::Relaxed));
        while counter.load(Ordering::Relaxed) < before + more {
            assert!(started.elapsed() < PATIENCE, "{:?}: no {what}: {:?}", self.urls, self.counted);
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    /// Waits until the fleet has worked in the phase of now.
    async fn works(&self) {
        let phase = self.phase.load(Ordering::Relaxed) as usize;
        self.awaited("grants", &self.counted.grants[phase], ENOUGH).await;
    }

    /// Judges a lease that was granted just now, and keeps it in sight.
    fn enter(&self, at: usize, lease: &Arc<Lease>) -> u64 {
        let ledger = &self.names[at].1;
        let mut inside = lock(&ledger.inside);
        for other in inside.values() {
            if other.check().is_ok() && lease.check().is_ok() {
                one(&self.counted.overlaps);
            }
        }
        let mut last = lock(&ledger.last);
        if let Some((token, granted_at)) = *last {
            if token >= lease.token() && lease.check().is_ok() {
                eprintln!("{} after {token} in phase {}", lease.token(), self.phase.load(Ordering::Relaxed));
                one(&self.counted.went_back);
            }
            let gap = u64::try_from(granted_at.elapsed().as_millis()).unwrap_or(u64::MAX);
            self.counted.longest_gap_ms.fetch_max(gap, Ordering::Relaxed);
        }
        *last = last.max(Some((lease.token(), Instant::now())));
        one(&self.counted.grants[self.phase.load(Ordering::Relaxed) as usize]);
        let id = self.next.fetch_add(1, Ordering::Relaxed);
        inside.insert(id, Arc::clone(lease));
        id
    }

    /// Notes in which store a lease counts. That is `source` as long as it is held there; the fleet came to that one
    /// after so many moves.
    async fn note(&self, at: usize, lease: &Lease, source: &dyn LeaseBackend, moves: u64) {
        let name = &self.names[at].0;
        let Ok(seen) = source.inspect(name).await else { return };
        if lease.check().is_err() {
            // It may be gone from anywhere.
            return;
        }
        let owner = lease.fingerprint();
        let is_there = seen.holder().is_some_and(|holder| holder.fingerprint == owner);
        let (op, at_ns) = (self.next.fetch_add(1, Ordering::Relaxed), now().as_nanos());
        let event = |kind| Event::new(op, kind, Action::Acquire, name.as_str(), &*owner, at_ns);
        let (asked, mut granted) = (event(Kind::Invoke), event(Kind::Ok));
        (granted.token, granted.moves) = (Some(lease.token().get()), Some(moves + u64::from(!is_there)));
        lock(&self.events).extend([asked, granted]);
    }

    /// No store has granted anything after the fleet had left it (H14).
    fn judge(&self) {
        let history = History::of(std::mem::take(&mut *lock(&self.events))).expect("whole grants");
        let mut found = checker::judge(&history, Bounds::default()).violations;
        // What became of the grants was not noted: the ledger judges that.
        found.retain(|violation| violation.property == checker::Property::H14);
        assert_eq!(found, [], "{:?}", self.urls);
        let moves: BTreeSet<u64> = history.operations.iter().filter_map(|grant| grant.ok()?.moves).collect();
        assert_eq!(moves, BTreeSet::from([0, 1, 2]), "{:?}: there, and back", self.urls);
    }

    fn leave(&self, at: usize, id: u64) {
        lock(&self.names[at].1.inside).remove(&id);
    }

    /// Reads what the last holder has written, and writes its own token.
    async fn write(&self, client: &LeaseClient, at: usize, lease: &Lease) {
        let (name, ledger) = &self.names[at];
        let backend = client.backend();
        let Some(fenced) = backend.facets().fenced else { return };
        let written = *lock(&ledger.written);
        let Ok(found) = fenced.get(name, WRITTEN).await else { return };
        let found = found.and_then(|found| String::from_utf8(found.value).ok()?.parse::<Token>().ok());
        // Of a lease that is valid still nobody else has written meanwhile.
        if written.is_some() && lease.check().is_ok() {
            one(if found >= written { &self.counted.values } else { &self.counted.values_lost });
        }
        let put = fenced.put(name, WRITTEN, lease.token().to_string().as_bytes(), lease.token()).await;
        if matches!(put, Ok(Fenced::Accepted)) && lease.check().is_ok() {
            let mut written = lock(&ledger.written);
            *written = (*written).max(Some(lease.token()));
        }
    }
}

/// One process: works until it is told to stop, or dies. `is_back`: it moves from the second store to the first.
async fn work(world: Arc<World>, is_back: bool, stop: Arc<AtomicBool>, seed: u64) {
    let mut rng = fastrand::Rng::with_seed(seed);
    while !stop.load(Ordering::Relaxed) {
        let watchdog = Watchdog::start().expect("threads");
        let context = watchdog.context();
        let source = world.connect(is_back, context.clone()).await;
        let source = Arc::new(Faulty::new(source, context.clone()));
        let target = world.connect(!is_back, context.clone()).await;
        let backend =
            MigratingBackend::new(Arc::clone(&source) as _, target, context).expect("both can take part");
        let client =
            LeaseClient::with_operation_timeout(Arc::new(backend), &watchdog, Duration::from_secs(5));
        let (mut leases, mut is_dead) = (0, false);
        while !stop.load(Ordering::Relaxed) {
            let fate = if world.is_cut.load(Ordering::Relaxed) { Fate::Refuse } else { Fate::Pass };
            for op in [Op::Acquire, Op::Renew, Op::Release] {
                source.set(op, fate);
            }
            let keeps = seed == KEEPER;
            let at = if keeps { CONTENDED } else { rng.u64(..CONTENDED) } as usize;
            let label = format!("{seed} in {}", world.phase.load(Ordering::Relaxed));
            let mut settings =
                Settings::new().ttl(world.ttl).holder(HolderInfo::new(label, [("", ""); 0]).expect("legal"));
            leases += 1;
            let dies = !keeps && leases % DIES_EVERY == 0;
            if dies {
                // Nobody renews for a process that was killed.
                settings = settings.fixed();
            }
            let lease = match client.acquire(&world.names[at].0, &settings, Wait::AtMost(world.ttl * 2)).await
            {
                Ok(lease) => Arc::new(lease),
                Err(_) => {
                    one(&world.counted.errors);
                    tokio::time::sleep(PAUSE).await;
                    continue;
                }
            };
            let phase = world.phase.load(Ordering::Relaxed);
            let id = world.enter(at, &lease);
            world.note(at, &lease, &*source, u64::from(is_back)).await;
            world.write(&client, at, &lease).await;
            if keeps {
                let is_over = || stop.load(Ordering::Relaxed) || phase != world.phase.load(Ordering::Relaxed);
                while lease.check().is_ok() && !is_over() && !world.must_let_go.swap(false, Ordering::Relaxed)
                {
                    tokio::time::sleep(Duration::from_millis(10)).await;
                }
            } else {
                let (is_long, short) = (rng.u8(..24) == 0, Duration::from_millis(rng.u64(..10)));
                tokio::time::sleep(if is_long { world.ttl.mul_f32(1.3) } else { short }).await;
            }
            if lease.check().is_err() {
                one(&world.counted.lost);
            } else if phase != world.phase.load(Ordering::Relaxed) {
                one(&world.counted.carried);
            }
            if dies {
                // It releases nothing, and believes until its deadline.
                one(&world.counted.deaths);
                std::mem::forget(lease);
                is_dead = true;
                break;
            }
            world.leave(at, id);
            if let Some(lease) = Arc::into_inner(lease) {
                // What cannot be released ends by its ttl.
                drop(lease.release().await);
            }
            tokio::time::sleep(PAUSE).await;
        }
        if !is_dead {
            client.shutdown(Duration::from_millis(200)).await;
        }
    }
}

/// A client of the first store that never heard of a migration: works until the store refuses it for good.
async fn work_as_a_stranger(world: Arc<World>) {
    let watchdog = Watchdog::start().expect("threads");
    let store = world.connect(false, watchdog.context()).await;
    let client = LeaseClient::with_backend(store, &watchdog);
    loop {
        match client
            .acquire(&world.names[0].0, &Settings::new().ttl(world.ttl), Wait::AtMost(world.ttl))
            .await
        {
            Ok(lease) => {
                let lease = Arc::new(lease);
                let id = world.enter(0, &lease);
                world.note(0, &lease, &**client.backend(), 0).await;
                tokio::time::sleep(Duration::from_millis(60)).await;
                world.leave(0, id);
                if let Some(lease) = Arc::into_inner(lease) {
                    drop(lease.release().await);
                }
            }
            Err(AcquireError::Backend(e)) if e.kind() == ErrorKind::TokenRegression => {
                one(&world.counted.refused_by_seal);
                return;
            }
            Err(_) => {}
        }
    }
}

struct Coordinator {
    world: Arc<World>,
    watchdog: Watchdog,
    is_back: bool,
}

impl Coordinator {
    async fn migration(&self) -> Migration {
        let context = self.watchdog.context();
        let source = self.world.connect(self.is_back, context.clone()).await;
        let target = self.world.connect(!self.is_back, context.clone()).await;
        let migration = Migration::new(source, target, context).expect("both can take part");
        migration.accepting(Property::ALL)
    }

    /// Goes on until the record says `stage`; now and then the coordinator dies and another one goes on.
    async fn until(&self, goal: Goal, stage: Stage) {
        let give_up = Instant::now() + PATIENCE;
        let mut migration = self.migration().await;
        for tries in 0u64.. {
            if Instant::now() > give_up {
                panic!("{:?}: {stage:?} was not reached: {:?}", self.world.urls, migration.status().await);
            }
            let step = migration.step(goal);
            let moved = if tries % 3 == 0 {
                match tokio::time::timeout(Duration::from_millis(tries), step).await {
                    Ok(moved) => moved,
                    Err(_) => {
                        migration = self.migration().await;
                        continue;
                    }
                }
            } else {
                step.await
            };
            match moved {
                Ok(Moved::To(_) | Moved::Done) => {}
                Ok(Moved::Waiting(Waiting::Clients { .. } | Waiting::Strangers { .. })) => {
                    tokio::time::sleep(Duration::from_millis(50)).await;
                }
                // The last coordinator died in a copy. Only the keeper's lease would not end by itself.
                Ok(Moved::Waiting(Waiting::InterruptedCopy { name })) => {
                    let is_kept = name == self.world.names[CONTENDED as usize].0;
                    self.world.must_let_go.store(is_kept, Ordering::Relaxed);
                    tokio::time::sleep(Duration::from_millis(50)).await;
                }
                Ok(other) => panic!("{other:?}"),
                Err(MigrationError::Store(e)) if e.is_retryable() => {}
                // A dead holder's lock is still there from the attempt that was taken back.
                Err(MigrationError::TargetInUse { .. }) => {
                    tokio::time::sleep(Duration::from_millis(50)).await;
                }
                Err(e) => panic!("{e}"),
            }
            let Ok(status) = migration.status().await else { continue };
            let phase = if self.is_back && status.stage == Stage::Source {
                Phase::Target
            } else {
                status.stage.phase()
            };
            self.world.phase.store(phase as u64, Ordering::Relaxed);
            if status.stage == stage && (stage != Stage::Target || status.is_final) {
                return;
            }
        }
    }
}

/// Moves a working fleet to the second store, with one attempt taken back, and to the first one again.
pub(crate) async fn there_and_back(urls: [String; 2]) {
    let started = Instant::now();
    let what = urls.join(" and ");
    let judge = Watchdog::start().expect("threads");
    let mut world = World {
        urls,
        ttl: TTL_MIN,
        names: (0..=CONTENDED)
            .map(|n| (LeaseName::new(format!("job/{n}")).expect("legal"), Ledger::default()))
            .collect(),
        events: Mutex::default(),
        counted: Counted::default(),
        phase: AtomicU64::new(0),
        is_cut: AtomicBool::new(false),
        must_let_go: AtomicBool::new(false),
        next: AtomicU64::new(0),
    };
    for is_second in [false, true] {
        let store = world.connect(is_second, judge.context()).await;
        world.ttl = world.ttl.max(store.profile().ttl_min);
        store.close().await;
    }
    let world = Arc::new(world);
    let (old, new) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicBool::new(false)));
    let hire = |is_back: bool, stop: &Arc<AtomicBool>| -> Vec<_> {
        (1..=KEEPER)
            .map(|seed| tokio::spawn(work(Arc::clone(&world), is_back, Arc::clone(stop), seed)))
            .collect()
    };
    let coordinator = |is_back| Coordinator {
        world: Arc::clone(&world),
        watchdog: Watchdog::start().expect("threads"),
        is_back,
    };
    let (there, back) = (coordinator(false), coordinator(true));
    let finish = Goal::Finish { over_strangers: true };

    let workers = hire(false, &old);
    let stranger = tokio::spawn(work_as_a_stranger(Arc::clone(&world)));
    world.works().await;
    there.until(finish, Stage::Both).await;
    world.works().await;
    there.until(Goal::Abort, Stage::Source).await;
    world.works().await;
    there.until(finish, Stage::Both).await;
    world.is_cut.store(true, Ordering::Relaxed);
    world.awaited("errors", &world.counted.errors, 3).await;
    world.is_cut.store(false, Ordering::Relaxed);
    world.works().await;
    there.until(finish, Stage::Target).await;
    world.works().await;
    stranger.await.expect("it was refused");

    let successors = hire(true, &new);
    old.store(true, Ordering::Relaxed);
    for worker in workers {
        worker.await.expect("it stopped");
    }
    back.until(finish, Stage::Both).await;
    world.works().await;
    // No stranger is left, so this one drains.
    back.until(Goal::Finish { over_strangers: false }, Stage::Target).await;
    world.works().await;
    new.store(true, Ordering::Relaxed);
    for worker in successors {
        worker.await.expect("it stopped");
    }

    world.judge();
    let counted = &world.counted;
    println!("{what}: {:?}, {counted:?}", started.elapsed());
    let of = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
    assert_eq!((of(&counted.overlaps), of(&counted.went_back)), (0, 0), "{what}: {counted:?}");
    assert_eq!(of(&counted.values_lost), 0, "{what}: fenced values were lost: {counted:?}");
    // A run in which nothing was in danger shows nothing. That each phase had its grants was awaited.
    for danger in [&counted.carried, &counted.deaths, &counted.values] {
        assert!(of(danger) > 0, "{what}: {counted:?}");
    }
    assert_eq!(of(&counted.refused_by_seal), 1, "{what}: {counted:?}");
    // A dead holder's ttl, that of a stranger whom the seal waits for, and the cut.
    let bound = world.ttl * 3 + PATIENCE / 2;
    assert!(u128::from(of(&counted.longest_gap_ms)) < bound.as_millis(), "{what} stood still: {counted:?}");
}
