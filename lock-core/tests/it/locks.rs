//! Locks built on leases: bad input, store calls, lost replies and skewed clocks.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use leasehold_core::testing::{Call, TestStore, Trouble};
use leasehold_core::{
    Clock, EndReason, Error, ForceRelease, InvalidLock, Lease, LeaseClient, LeaseName, LeaseState, Settings,
    Token, Wait,
};

use crate::support::{PATIENCE, both_ways, manual, name, without_permits};

const S: Duration = Duration::from_secs(1);
const HOUR: Duration = Duration::from_secs(3600);

async fn taken(client: &LeaseClient) -> Vec<String> {
    client.taken("").await.expect("a list").iter().map(|seen| seen.name.to_string()).collect()
}

async fn succeed(_: &Lease) -> Result<(), Error> {
    Ok(())
}

#[tokio::test]
async fn bad_input_is_rejected_before_any_acquire() -> Result<(), Error> {
    let store = TestStore::new()?;
    let (client, lock) = (store.client(), store.client().lock("n"));
    store.on(Call::Acquire, 1, Trouble::RequestLost);
    let invalid = |error: Option<Error>| match error {
        Some(Error::Invalid(invalid)) => invalid,
        other => panic!("{other:?}"),
    };
    for limit in [0, 1_001] {
        assert_eq!(invalid(lock.clone().limit(limit).acquire().await.err()), InvalidLock::Limit { limit });
    }
    assert_eq!(invalid(lock.clone().limit(2).shared().acquire().await.err()), InvalidLock::SharedWithLimit);
    assert_eq!(invalid(client.lock_all([""; 0]).acquire().await.err()), InvalidLock::NoNames);
    let twice = client.lock_all(["a", "b", "a"]).acquire().await;
    assert_eq!(invalid(twice.err()), InvalidLock::DuplicateName { name: name("a") });
    assert_eq!(
        invalid(lock.clone().once_per(Duration::ZERO).run(succeed).await.err()),
        InvalidLock::ZeroPeriod
    );
    let shared = lock.clone().shared().once_per(HOUR).run(succeed).await;
    assert_eq!(invalid(shared.err()), InvalidLock::PeriodNotExclusive);
    let long = client.lock("n".repeat(481)).shared().acquire().await;
    assert_eq!(invalid(long.err()), InvalidLock::NameTooLong { bytes: 481, max: 480 });
    assert!(matches!(client.lock("").acquire().await, Err(Error::Name(_))));
    assert!(matches!(lock.clone().label("a\nb").acquire().await, Err(Error::Holder(_))));
    assert!(matches!(lock.clone().limit(2).ttl(Duration::ZERO).acquire().await, Err(Error::Settings(_))));
    let lock = lock.settings(Settings::new().outage_limit(Duration::ZERO));
    assert!(
        matches!(lock.try_acquire().await, Err(Error::Backend(_))),
        "an earlier call met the planned fault"
    );
    Ok(())
}

#[tokio::test]
async fn contention_within_a_client_is_not_blamed_on_reentry() -> Result<(), Error> {
    let store = TestStore::on_tokio_clock();
    let lock = store.client().lock("n");
    let _held = lock.acquire().await?;
    let waited = store.client().acquire(&name("n"), &Settings::new(), Wait::AtMost(S / 100)).await;
    for error in [lock.try_acquire().await.unwrap_err().to_string(), waited.unwrap_err().to_string()] {
        assert!(error.contains("held by this client itself") && !error.contains("reentrant"), "{error}");
    }
    let rival = store.rival()?.lock("n").try_acquire().await.unwrap_err().to_string();
    assert!(rival.contains("held by it-") && rival.contains('@'), "the default label: {rival}");
    Ok(())
}

#[test]
fn output_hides_the_owner_id_that_readers_of_the_last_release_publish() {
    let info = leasehold_core::HolderInfo::new("readers", [("leasehold.readers", "a1b2/30")]).expect("legal");
    assert!(!format!("{info:?}").contains("a1b2"), "{info:?}");
    assert_eq!(info.shown_meta().count(), 0);
}

#[tokio::test]
async fn dropping_the_guard_cancels_its_token() -> Result<(), Error> {
    let lease = TestStore::new()?.client().lock("n").acquire().await?;
    let cancelled = lease.cancelled();
    drop(lease);
    assert!(cancelled.is_cancelled());
    Ok(())
}

#[tokio::test]
async fn a_run_reports_a_lease_that_the_store_lost() -> Result<(), Error> {
    let store = TestStore::new()?;
    store.on(Call::Release, 1, Trouble::LeaseLost);
    assert!(matches!(store.client().lock("n").run(async |_| ()).await, Err(Error::Lost(_))));
    store.on(Call::Renew, 1, Trouble::LeaseLost);
    let set = store.client().lock_all(["a", "b"]);
    let (ran, ()) = tokio::join!(set.run(async |_| std::future::pending::<()>().await), store.pass(S * 20));
    assert!(matches!(ran, Err(Error::Lost(_))), "{ran:?}");
    Ok(())
}

#[tokio::test]
async fn readers_survive_a_lost_request_or_reply_at_every_call() -> Result<(), Error> {
    for (call, nth) in
        [Call::Acquire, Call::Release].into_iter().flat_map(|call| (1..=4).map(move |n| (call, n)))
    {
        let stores = |trouble| both_ways(manual).map(move |store| (store, trouble));
        for (store, trouble) in [Trouble::RequestLost, Trouble::ReplyLost].into_iter().flat_map(stores) {
            let (reader, writer) = (store.client().lock("n").shared(), store.rival()?.lock("n"));
            store.on(call, nth, trouble);
            let both = async { Ok::<_, Error>([reader.acquire().await?, reader.acquire().await?]) };
            let (readers, ()) = tokio::join!(both, store.pass(S * 40));
            for reader in readers? {
                reader.check()?;
                assert!(writer.try_acquire().await.is_err_and(|e| e.is_held()), "{call:?} {nth} {trouble:?}");
                let _ = reader.release().await;
                store.pass(S * 5).await;
            }
            assert_eq!(taken(&store.client()).await, [""; 0], "{call:?} {nth} {trouble:?}");
        }
    }
    Ok(())
}

#[tokio::test]
async fn a_forced_release_reaches_every_reader_and_spares_the_next_ones() -> Result<(), Error> {
    for store in both_ways(manual) {
        let (client, reader) = (store.client(), store.client().lock("n").shared());
        let old = [reader.acquire().await?, reader.acquire().await?];
        let forced = ForceRelease::new(
            name("n"),
            old[0].token(),
            "operator",
            "test",
            Duration::ZERO,
            store.clock().now(),
        );
        client.backend().facets().admin.expect("admin").force_release(&forced).await?;
        let new = reader.acquire().await?;
        assert!(new.token() > old[0].token());
        store.pass(S * 15).await;
        for reader in old {
            assert!(reader.complete().await.is_err());
        }
        store.pass(S * 60).await;
        new.complete().await?;
        assert_eq!(taken(&client).await, [""; 0]);
    }
    Ok(())
}

#[tokio::test]
async fn a_gate_expires_as_soon_as_a_queue_entry() -> Result<(), Error> {
    let store = TestStore::new()?.without_permits();
    let (client, lock) = (store.client(), store.client().lock("n").ttl(HOUR));
    for (holder, waiter, gate) in [
        (lock.clone().limit(1), lock.clone(), "leasehold:permit-gate/n"),
        (lock.clone().limit(1), lock.clone().limit(1), "leasehold:permit-gate/n"),
    ] {
        let held = holder.acquire().await?;
        let waiting = tokio::spawn(async move { waiter.run(async |_| ()).await });
        store.pass(S).await;
        let left = client.inspect(&name(gate)).await?.free_in;
        assert!(left.is_some_and(|left| left <= S * 6), "{gate}: {left:?}");
        held.complete().await?;
        store.pass(S * 10).await;
        waiting.await.expect("no panic")?;
    }
    Ok(())
}

#[tokio::test]
async fn a_shutdown_waits_for_a_dropped_reader() -> Result<(), Error> {
    for store in both_ways(manual) {
        let client = store.rival()?;
        drop(client.lock("n").shared().acquire().await?);
        assert_eq!(client.shutdown(S).await, 0);
        assert_eq!(taken(&store.client()).await, [""; 0]);
    }
    Ok(())
}

#[tokio::test]
async fn clock_skew_at_a_boundary_repeats_no_period() -> Result<(), Error> {
    const NOON: u64 = 1_790_000_000 / 3600 * 3600;
    let store = TestStore::new()?;
    let run_at = async |unix_s: u64| {
        store.clock().set_unix_micros(unix_s * 1_000_000);
        store.client().lock("n").once_per(HOUR).run(succeed).await.map(|ran| ran.is_some())
    };
    assert!(run_at(NOON).await?, "the fastest host");
    assert!(!run_at(NOON - 5).await?, "a slow host before its own boundary");
    assert!(!run_at(NOON).await?, "the slow host at its boundary");
    assert!(!run_at(NOON + 3599).await?);
    assert!(run_at(NOON + 3600).await?);
    assert!(matches!(run_at(NOON - 5).await, Err(Error::ClockSkew { .. })));
    Ok(())
}

#[tokio::test]
async fn a_periodic_job_can_be_reused_in_each_period() -> Result<(), Error> {
    let store = TestStore::new()?;
    let hourly = store.client().lock("n").once_per(HOUR);
    for _ in 0..3 {
        assert_eq!([hourly.run(succeed).await?, hourly.run(succeed).await?], [Some(()), None]);
        store.pass(HOUR).await;
    }
    Ok(())
}

#[test]
fn tokens_names_and_settings_are_serialized() {
    use serde_json::{from_str, to_string};
    assert_eq!(to_string(&Token::LAST).unwrap(), r#""9223372036854775807""#);
    assert_eq!(from_str::<Token>(r#""7""#).unwrap(), from_str::<Token>("7").unwrap());
    assert!(from_str::<Token>("0").is_err() && from_str::<Token>("-1").is_err());
    assert_eq!(from_str::<LeaseName>(&to_string(&name("a/b")).unwrap()).unwrap(), name("a/b"));
    assert!(from_str::<LeaseName>(r#""""#).is_err());
    let settings = to_string(&Settings::new().ttl(S * 10).max_hold(HOUR)).unwrap();
    for text in [&settings, r#"{"ttl_ms": 10000, "max_hold_ms": 3600000}"#] {
        assert_eq!(to_string(&from_str::<Settings>(text).unwrap()).unwrap(), settings);
    }
    assert!(from_str::<Settings>(r#"{"ttl": 10}"#).unwrap_err().to_string().contains("ttl_ms"));
    assert!(from_str::<Settings>(r#"{"ttl_ms": 0}"#).is_err());
}

mod counted {
    use leasehold_core::{
        AcquireRequest, Attempt, BackendError, Facets, Fenced, FencedStore, FencedValue, Inspection,
        LeaseBackend, MemoryBackend, Profile, ReleaseRequest, Released, RenewAnswer, Renewal, Waiter,
        Watchdog, async_trait,
    };

    use super::*;

    /// Counts every call, including those for fenced values. The flag says whether it checks rivals.
    #[derive(Debug)]
    struct Counted(MemoryBackend, AtomicUsize, bool);

    impl Counted {
        fn call(&self) -> &MemoryBackend {
            self.1.fetch_add(1, Ordering::Relaxed);
            &self.0
        }
    }

    #[async_trait]
    impl LeaseBackend for Counted {
        fn profile(&self) -> &Profile {
            self.0.profile()
        }
        async fn acquire(&self, request: &AcquireRequest) -> Result<Attempt, BackendError> {
            self.call().acquire(request).await
        }
        async fn renew(&self, renewals: &[Renewal]) -> Vec<Result<RenewAnswer, BackendError>> {
            self.call().renew(renewals).await
        }
        async fn release(&self, request: &ReleaseRequest) -> Result<Released, BackendError> {
            self.call().release(request).await
        }
        async fn inspect(&self, name: &LeaseName) -> Result<Inspection, BackendError> {
            self.call().inspect(name).await
        }
        async fn waiter(&self, request: &AcquireRequest) -> Result<Box<dyn Waiter>, BackendError> {
            self.call().waiter(request).await
        }
        fn facets(&self) -> Facets<'_> {
            let mut facets = Facets::default();
            facets.fenced = Some(self);
            facets.grants_permits = self.0.facets().grants_permits;
            facets.checks_rivals = self.2;
            facets
        }
        async fn close(&self) {}
    }

    #[async_trait]
    impl FencedStore for Counted {
        async fn advance(&self, name: &LeaseName, token: Token) -> Result<Fenced, BackendError> {
            self.call().advance(name, token).await
        }
        async fn put(
            &self,
            name: &LeaseName,
            key: &str,
            value: &[u8],
            token: Token,
        ) -> Result<Fenced, BackendError> {
            self.call().put(name, key, value, token).await
        }
        async fn get(&self, name: &LeaseName, key: &str) -> Result<Option<FencedValue>, BackendError> {
            self.call().get(name, key).await
        }
        async fn list(&self, name: &LeaseName, prefix: &str) -> Result<Vec<String>, BackendError> {
            self.call().list(name, prefix).await
        }
        async fn purge(&self, name: &LeaseName, token: Token) -> Result<Fenced, BackendError> {
            self.call().purge(name, token).await
        }
    }

    #[tokio::test]
    async fn uncontended_locks_cost_a_fixed_number_of_store_calls() -> Result<(), Error> {
        let watchdog = Watchdog::start()?;
        let native = || MemoryBackend::new(watchdog.context());
        for (memory, checks_rivals, [plain, permit, reader]) in [
            (native(), true, [2, 2, 2]),
            (native(), false, [3, 3, 3]),
            (without_permits(&watchdog), true, [2, 5, 2]),
            (without_permits(&watchdog), false, [3, 6, 3]),
        ] {
            let store = Arc::new(Counted(memory, AtomicUsize::new(0), checks_rivals));
            let client = LeaseClient::with_backend(Arc::<Counted>::clone(&store), &watchdog);
            let costs = [
                (client.lock("plain"), plain),
                (client.lock("few").limit(2), permit),
                (client.lock("many").limit(1_000), permit),
                (client.lock("read").shared(), reader),
            ];
            for (lock, calls) in costs {
                // A semaphore's first use records its limit.
                lock.run(async |_| ()).await?;
                store.1.store(0, Ordering::Relaxed);
                lock.run(async |_| ()).await?;
                assert_eq!(store.1.load(Ordering::Relaxed), calls, "{lock:?}");
            }
        }
        Ok(())
    }
}

#[tokio::test]
async fn a_leaders_work_keeps_state_that_cannot_be_cloned() -> Result<(), Error> {
    struct Terms(Vec<Token>);
    let store = TestStore::new()?;
    let (client, clock) = (store.client(), store.clock().clone());
    let (election, mut terms) = (client.election("n").max_hold(S), Terms(Vec::new()));
    let lead = async move |lease: &Lease| {
        terms.0.push(lease.token());
        if terms.0.len() < 2 {
            clock.advance(S * 2);
            std::future::pending::<()>().await;
        }
        terms.0.clone()
    };
    let terms = tokio::spawn(async move { election.run_mut(lead).await }).await.unwrap()?;
    assert!(terms.len() == 2 && terms[0] < terms[1], "{terms:?}");
    Ok(())
}

#[tokio::test]
async fn a_set_has_read_locks_and_write_locks() -> Result<(), Error> {
    for store in both_ways(manual) {
        let client = store.client();
        let leases = client.lock_all(["to"]).shared(["from"]).acquire().await?;
        assert_eq!(leases.iter().map(Lease::is_shared).collect::<Vec<_>>(), [true, false]);
        client.lock("from").shared().try_run(async |_| ()).await?;
        assert!(client.lock("from").try_acquire().await.unwrap_err().is_held());
        assert!(client.lock("to").shared().try_acquire().await.unwrap_err().is_held());
        leases.complete().await?;
        assert_eq!(taken(&client).await, [""; 0]);
        let twice = client.lock_all(["n"]).shared(["n"]).acquire().await;
        assert!(matches!(twice, Err(Error::Invalid(InvalidLock::DuplicateName { .. }))), "{twice:?}");
    }
    Ok(())
}

#[tokio::test]
async fn a_refused_downgrade_leaves_the_lease_unchanged() -> Result<(), Error> {
    let client = TestStore::new()?.client();
    let with_min_hold = client.lock("kept").settings(Settings::new().min_hold(S));
    for lock in [client.lock("read").shared(), client.lock("pool").limit(2), with_min_hold] {
        let mut lease = lock.acquire().await?;
        let refused = lease.downgrade().await;
        assert!(
            matches!(refused, Err(Error::Invalid(InvalidLock::NotExclusive) | Error::Backend(_))),
            "{refused:?}"
        );
        lease.complete().await?;
    }
    Ok(())
}

#[tokio::test]
async fn a_downgrade_keeps_the_hold_limit_and_cancels_the_writers_tasks() -> Result<(), Error> {
    for store in both_ways(manual) {
        let client = store.client();
        let mut lease = client.lock("n").max_hold(HOUR).acquire().await?;
        let (writing, (end, _)) = (lease.cancelled(), lease.limit().unwrap());
        lease.downgrade().await?;
        assert!(writing.is_cancelled() && !lease.cancelled().is_cancelled());
        assert!(lease.limit().is_some_and(|(kept, _)| kept.since(end) < S && end.since(kept) < S));
        lease.complete().await?;
        assert_eq!(taken(&client).await, [""; 0]);
    }
    Ok(())
}

#[tokio::test]
async fn settings_keep_the_earlier_options_of_the_builder() -> Result<(), Error> {
    let store = manual();
    let client = store.client();
    let lock = |name: &str| client.lock(name).settings(Settings::new().stop_margin(S));
    let later = Settings::new().outage_limit(HOUR);

    let lease = lock("a").ttl(S * 10).max_hold(HOUR).settings(later.clone()).acquire().await?;
    let limit = lease.limit().map(|(_, reason)| reason);
    assert_eq!((lease.ttl(), limit), (S * 10, Some(EndReason::MaxHold)));
    assert_eq!(lease.stop_margin(), Duration::ZERO, "earlier settings are replaced");

    lock("c").min_hold(S * 20).settings(later.clone()).acquire().await?.complete().await?;
    assert!(client.inspect(&name("c")).await?.free_in.is_some(), "min_hold keeps the name");
    let _delayed = lock("d").lock_delay(S * 20).settings(later.clone()).acquire().await?;
    let free_in = client.inspect(&name("d")).await?.free_in;
    assert!(free_in > Some(Settings::TTL + S * 10), "{free_in:?}");

    let overridden = lock("e").ttl(S * 10).settings(Settings::new().ttl(S * 20));
    assert_eq!(overridden.run(async |lease| lease.ttl()).await?, S * 20);
    assert_eq!(overridden.settings(later.clone()).run(async |lease| lease.ttl()).await?, Settings::TTL);

    let idle = lock("b").progress_every(S * 5).settings(later).acquire().await?;
    store.pass(S * 6).await;
    assert_eq!(idle.state(), LeaseState::Ended(EndReason::NoProgress));
    Ok(())
}

#[tokio::test]
async fn bad_numbers_of_permits_are_rejected() -> Result<(), Error> {
    let client = TestStore::new()?.client();
    for lock in [
        client.lock("n").permits(1),
        client.lock("n").limit(2).permits(0),
        client.lock("n").limit(2).permits(3),
    ] {
        assert!(matches!(lock.acquire().await, Err(Error::Invalid(_))));
    }
    assert!(matches!(
        client.set_limit(&name("n"), 1_001).await,
        Err(Error::Invalid(InvalidLock::Limit { .. }))
    ));
    assert_eq!(client.limit_of(&name("n")).await?, None);
    client.set_limit(&name("n"), 1).await?;
    assert!(client.lock("n").limit(5).permits(2).try_acquire().await.unwrap_err().is_held());
    Ok(())
}

#[tokio::test]
async fn a_higher_limit_reaches_every_waiter_within_two_seconds() -> Result<(), Error> {
    for store in both_ways(manual) {
        let _held = store.client().lock("n").limit(1).acquire().await?;
        let mut waiters = Vec::new();
        for _ in 0..3 {
            let lock = store.rival()?.lock("n").limit(1);
            waiters.push(tokio::spawn(async move { lock.acquire().await }));
        }
        store.pass(S * 3).await;
        store.client().set_limit(&name("n"), 4).await?;
        store.pass(S * 2).await;
        let granted = tokio::time::timeout(PATIENCE, futures_util::future::try_join_all(waiters)).await;
        assert!(granted.expect("no more time passes").expect("joined").iter().all(Result::is_ok));
    }
    Ok(())
}

#[tokio::test]
async fn a_limit_does_not_change_under_a_waiter() -> Result<(), Error> {
    for store in both_ways(manual) {
        let (one, five) = (store.rival()?.lock("n").limit(1), store.client().lock("n").limit(5));
        let held = store.client().lock("n").limit(1).acquire().await?;
        let mut waiting = std::pin::pin!(one.acquire());
        tokio::select! {
            granted = &mut waiting => panic!("{granted:?}"),
            () = store.pass(S) => {}
        }
        // The waiter is not polled, so every permit stays free.
        held.complete().await?;
        let refused = tokio::time::timeout(PATIENCE, five.try_acquire()).await.expect("no time has to pass");
        assert!(matches!(refused, Err(Error::LimitMismatch { requested: 5, in_use: 1, .. })), "{refused:?}");
        waiting.await?.complete().await?;
        five.try_run(async |_| ()).await?;
    }
    Ok(())
}
