//! Goal: who listens for requests costs the store one read a period, however many leases it holds, and who does not
//! costs none; and observers that have to agree force nobody out alone.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use leasehold_core::testing::TestStore;
use leasehold_core::{
    AcquireRequest, Attempt, BackendError, Expiry, Facets, Fenced, FencedStore, FencedValue, Inspection,
    Lease, LeaseBackend, LeaseClient, LeaseName, LeaseState, LostCause, MemoryBackend, Profile,
    ReleaseRequest, Released, RenewAnswer, Renewal, RevokeRequest, Rule, Settings, StepError, Supervisor,
    Token, Waiter, Watchdog, async_trait,
};

use crate::support::{PATIENCE, granted, name};

const S: Duration = Duration::from_secs(1);

/// The memory backend; reads of fenced values are counted.
#[derive(Debug)]
struct Counting {
    inner: MemoryBackend,
    reads: Arc<AtomicUsize>,
}

#[async_trait]
impl LeaseBackend for Counting {
    fn profile(&self) -> &Profile {
        self.inner.profile()
    }
    async fn acquire(&self, request: &AcquireRequest) -> Result<Attempt, BackendError> {
        self.inner.acquire(request).await
    }
    async fn renew(&self, renewals: &[Renewal]) -> Vec<Result<RenewAnswer, BackendError>> {
        self.inner.renew(renewals).await
    }
    async fn release(&self, request: &ReleaseRequest) -> Result<Released, BackendError> {
        self.inner.release(request).await
    }
    async fn inspect(&self, name: &LeaseName) -> Result<Inspection, BackendError> {
        self.inner.inspect(name).await
    }
    async fn waiter(&self, request: &AcquireRequest) -> Result<Box<dyn Waiter>, BackendError> {
        self.inner.waiter(request).await
    }
    fn facets(&self) -> Facets<'_> {
        let mut facets = self.inner.facets();
        facets.fenced = Some(self);
        facets
    }
    async fn close(&self) {
        self.inner.close().await;
    }
}

#[async_trait]
impl FencedStore for Counting {
    async fn advance(&self, name: &LeaseName, token: Token) -> Result<Fenced, BackendError> {
        self.inner.advance(name, token).await
    }
    async fn put(
        &self,
        name: &LeaseName,
        key: &str,
        value: &[u8],
        token: Token,
    ) -> Result<Fenced, BackendError> {
        self.inner.put(name, key, value, token).await
    }
    async fn get(&self, name: &LeaseName, key: &str) -> Result<Option<FencedValue>, BackendError> {
        self.reads.fetch_add(1, Ordering::Relaxed);
        self.inner.get(name, key).await
    }
    async fn list(&self, name: &LeaseName, prefix: &str) -> Result<Vec<String>, BackendError> {
        FencedStore::list(&self.inner, name, prefix).await
    }
    async fn purge(&self, name: &LeaseName, token: Token) -> Result<Fenced, BackendError> {
        self.inner.purge(name, token).await
    }
}

async fn until(what: &str, mut met: impl FnMut() -> bool) {
    let began = Instant::now();
    while !met() {
        assert!(began.elapsed() < PATIENCE, "{what}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

#[tokio::test]
async fn one_read_a_period_serves_all_leases_that_listen() {
    const LEASES: usize = 50;
    const INTERVAL: Duration = Duration::from_millis(500);
    let watchdog = Watchdog::start().expect("threads");
    let (store, reads) = (MemoryBackend::new(watchdog.context()), Arc::<AtomicUsize>::default());
    let counting = Counting { inner: store.clone(), reads: Arc::clone(&reads) };
    let client = LeaseClient::new(counting, &watchdog);
    let mut leases: Vec<Lease> = Vec::new();
    for i in 0..LEASES {
        let answer = client.try_acquire(&name(&format!("n{i}")), &Settings::new().ttl(INTERVAL * 3)).await;
        leases.push(granted(answer.expect("answer")));
    }
    let count = || reads.load(Ordering::Relaxed);
    until("they are renewed", || watchdog.stats().renewals_sent >= 2 * LEASES as u64).await;
    assert_eq!(count(), 0, "nobody listens");

    let began = Instant::now();
    let listen = |lease: &Lease| {
        let mut revokes = lease.revokes();
        tokio::spawn(async move { revokes.next().await })
    };
    let listening: Vec<_> = leases.iter().map(listen).collect();
    until("they listen", || count() >= 4).await;
    // An interval apart; those that begin between two readings wait half of one at least.
    let most = 2 + began.elapsed().as_millis() / (INTERVAL / 2).as_millis();
    assert!(count() as u128 <= most, "{} reads, and {most} at most", count());

    let asker = LeaseClient::new(store.shared_with(watchdog.context()), &watchdog);
    let asked = &leases[7];
    let request = RevokeRequest::new(asked.name().clone(), asked.token(), S * 60, "alice", "an update");
    let pending = asker.request_revoke(&request).await.expect("asked");
    until("it hears", || listening[7].is_finished()).await;
    assert_eq!(listening.iter().filter(|listening| listening.is_finished()).count(), 1, "and nobody else");
    let heard = listening.into_iter().nth(7).expect("there").await.expect("no panic");
    assert_eq!((&*heard.by, &*heard.reason), ("alice", "an update"));
    assert!(heard.until <= pending.until() && heard.until > pending.until() - S * 50, "{heard:?}");
}

/// How often somebody is forced out while the observers look for five minutes.
async fn forced_out(store: &TestStore, observers: &mut [Supervisor]) -> usize {
    let mut forced = 0;
    for _ in 0..60 {
        store.pass(Supervisor::EVERY).await;
        for observer in observers.iter_mut() {
            let notices = observer.look().await.expect("answer");
            forced += notices.iter().filter(|notice| notice.what.word() == "forced").count();
        }
    }
    forced
}

#[tokio::test]
async fn observers_that_have_to_agree_force_nobody_out_alone() {
    let store = TestStore::new().expect("threads");
    let held = store.client().try_acquire(&name("jobs/import"), &Settings::new()).await;
    let lease = granted(held.expect("answer"));
    let rule = Rule::new("jobs/").held_at_most(S * 60).ask(S * 10).force(Duration::ZERO).observers(2);
    let observer = |by: &str| {
        let client = store.rival().expect("threads");
        Supervisor::new(&client, by, [rule.clone()]).expect("a sound rule")
    };
    let mut observers = [observer("first"), observer("second")];
    assert_eq!(forced_out(&store, &mut observers[..1]).await, 0);
    lease.check().expect("one vote is not enough");
    assert_eq!(forced_out(&store, &mut observers).await, 1);
    let state = lease.state();
    let is_told = matches!(
        &state,
        LeaseState::Lost(LostCause::Revoked { by, reason }) if !by.is_empty() && reason.starts_with("held for")
    );
    assert!(is_told, "{state:?}");
}

#[tokio::test]
async fn the_age_of_a_lease_survives_a_restart_of_the_supervisor() {
    for expiry in [Expiry::Ttl, Expiry::Session] {
        let clock = leasehold_core::ManualClock::new();
        let watchdog = Watchdog::with_clock(Arc::new(clock.clone())).expect("threads");
        let mut profile = MemoryBackend::PROFILE;
        profile.expiry = expiry;
        let client = LeaseClient::new(MemoryBackend::declaring(profile, watchdog.context()), &watchdog);
        let held = client.try_acquire(&name("job"), &Settings::new().ttl(S * 3_600)).await;
        let _lease = granted(held.expect("answer"));
        for wanted in [None, None, Some("held for 80s")] {
            let rule = Rule::new("job").held_at_most(S * 60);
            let notices = Supervisor::new(&client, "new", [rule]).expect("a sound rule").look().await;
            let detail = notices.expect("answer").first().map(|notice| notice.what.detail());
            assert_eq!(detail.as_deref(), wanted, "{expiry:?}");
            clock.advance(S * 40);
        }
    }
}

#[tokio::test]
async fn a_failed_step_can_be_retried_and_a_finished_one_keeps_its_key() {
    let store = TestStore::new().expect("threads");
    let lease = granted(store.client().try_acquire(&name("job"), &Settings::new()).await.expect("answer"));
    let mut steps = lease.steps("today").await.expect("a log");
    let failed = steps.step("mail", |_| async { Err::<u8, _>(StepError::BadKey(String::new())) }).await;
    assert!(matches!(failed, Err(StepError::BadKey(_))));
    assert_eq!(steps.step("mail", |_| async { Ok::<u8, StepError>(1) }).await.expect("retried"), 1);
    let again = steps.step("mail", |_| async { Ok::<u8, StepError>(2) }).await;
    assert!(matches!(again, Err(StepError::KeyTaken(_))), "{again:?}");
}

/// The second job reuses the first one's keys, and each of its steps is progress all the same.
#[tokio::test]
async fn finishing_a_job_keeps_the_users_values() {
    let store = TestStore::new().expect("threads");
    let (client, name) = (store.client(), name("job"));
    let lease = granted(client.try_acquire(&name, &Settings::new()).await.expect("answer"));
    let values = client.backend().facets().fenced.expect("declared");
    assert_eq!(values.put(&name, "cursor", b"7", lease.token()).await.expect("answer"), Fenced::Accepted);
    let rule = Rule::new("job").progress_within(Supervisor::EVERY * 2);
    let mut supervisor =
        Supervisor::new(&store.rival().expect("threads"), "watch", [rule]).expect("a sound rule");
    for job in ["monday", "tuesday"] {
        let mut steps = lease.steps(job).await.expect("a new log");
        for key in ["a", "b", "c", "d"] {
            let result = steps.step(key, |_| async { Ok::<_, StepError>(job.to_owned()) }).await;
            assert_eq!(result.expect("recorded"), job);
            store.pass(Supervisor::EVERY).await;
            assert!(supervisor.look().await.expect("answer").is_empty(), "{job} {key}");
        }
        steps.finish().await.expect("finished");
        assert_eq!(values.get(&name, "cursor").await.expect("answer").expect("kept").value, b"7");
    }
}
