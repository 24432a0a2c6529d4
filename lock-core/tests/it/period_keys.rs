//! The keys of `once_for`: many of them, their expiry, interrupted writes, and clients of 5e4a0d5.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::TryStreamExt;
use futures_util::future::poll_immediate;
use leasehold_core::testing::TestStore;
use leasehold_core::{
    AcquireRequest, Attempt, BackendError, Clock, Error, ErrorKind, Facets, Fenced, FencedStore, FencedValue,
    ForceRelease, Inspection, InvalidLock, LeaseAdmin, LeaseBackend, LeaseClient, LeaseName, ManualClock,
    MemoryBackend, Page, Profile, ReleaseRequest, Released, RenewAnswer, Renewal, Schedule, Token,
    TokenSource, Waiter, Watchdog, async_trait,
};
use serde_json::{Value, json};

use crate::periods::{DAY, NOON_MS, at_noon, runs};
use crate::support::name;

/// A key of the largest size: each character takes two bytes in JSON.
pub(crate) fn large(index: usize) -> String {
    format!("{index:0128b}").replace('0', "\"").replace('1', "\\")
}

pub(crate) fn values(client: &LeaseClient) -> &dyn FencedStore {
    client.backend().facets().fenced.expect("values")
}

async fn get(client: &LeaseClient, kind: &str) -> Result<Value, Error> {
    let found = values(client).get(&name(&format!("leasehold:{kind}/n")), "done").await?;
    Ok(found.map_or(Value::Null, |found| serde_json::from_slice(&found.value).expect("JSON")))
}

async fn put(client: &LeaseClient, kind: &str, text: impl ToString) -> Result<(), Error> {
    let (lease, record) = (client.lock("n").acquire().await?, name(&format!("leasehold:{kind}/n")));
    assert_eq!(
        values(client).put(&record, "done", text.to_string().as_bytes(), lease.token()).await?,
        Fenced::Accepted
    );
    Ok(lease.complete().await?)
}

/// Changes the list of keys as 5e4a0d5 does.
async fn as_released(client: &LeaseClient, change: impl FnOnce(&mut Vec<Value>) + Send) -> Result<(), Error> {
    let mut runs = get(client, "once-for").await?["runs"].as_array().cloned().unwrap_or_default();
    change(&mut runs);
    runs.drain(..runs.len().saturating_sub(200));
    put(client, "once-for", json!({ "format": 1, "requested_unix_ms": NOON_MS, "runs": runs })).await
}

pub(crate) async fn released_runs(client: &LeaseClient, keys: Range<usize>) -> Result<(), Error> {
    let run = |index| json!({ "per": "key", "label": large(index), "requested_unix_ms": NOON_MS });
    as_released(client, |runs| runs.extend(keys.map(run))).await
}

async fn listed(client: &LeaseClient) -> Result<Vec<String>, Error> {
    let finished = client.lock("n").finished_periods().await?;
    let mut keys: Vec<_> =
        finished.into_iter().flat_map(|run| run.period).map(|period| period.label).collect();
    keys.sort();
    Ok(keys)
}

async fn records(client: &LeaseClient) -> Result<usize, Error> {
    let names = client.backend().facets().movable.expect("movable").fenced_names();
    Ok(names.try_collect::<Vec<_>>().await?.len())
}

#[tokio::test]
async fn keys_of_both_releases_outlive_the_list_until_they_are_reset() -> Result<(), Error> {
    let (_store, client) = at_noon()?;
    let run = |index| runs(client.lock("n").once_for(large(index)));
    for first in (0..1_005).step_by(201) {
        released_runs(&client, first..first + 200).await?;
        assert!(!run(first).await? && run(first + 200).await?);
    }
    assert!(listed(&client).await?.into_iter().eq((0..1_005).map(large)));
    for index in (0..1_005).step_by(50) {
        assert!(!run(index).await?, "key {index} ran twice");
    }
    assert_eq!(get(&client, "once-for").await?["runs"][199]["label"], large(1_004));
    assert_eq!(client.lock("n").reset_periods(Some(Schedule::Key(large(7)))).await?.len(), 1);
    assert!(run(7).await? && !run(8).await?);
    assert!(records(&client).await? > 10);
    assert_eq!(client.lock("n").reset_periods(None).await?.len(), 1_005);
    assert_eq!(
        (records(&client).await?, get(&client, "once-keys").await?),
        (3, Value::Null),
        "only marks stay"
    );
    assert!(run(8).await?);
    Ok(())
}

#[tokio::test]
async fn a_reset_by_5e4a0d5_counts_and_an_eviction_does_not() -> Result<(), Error> {
    let (_store, client) = at_noon()?;
    let run = |key| runs(client.lock("n").once_for(key));
    assert!(run("a").await?);
    as_released(&client, Vec::clear).await?;
    assert!(run("a").await? && run("b").await? && run("c").await?);
    released_runs(&client, 0..198).await?;
    as_released(&client, |runs| runs.retain(|run| run["label"] != "c")).await?;
    assert_eq!([run("a").await?, run("b").await?, run("c").await?], [false, false, true]);
    Ok(())
}

#[tokio::test]
async fn a_key_is_forgotten_at_its_own_age_or_the_operators() -> Result<(), Error> {
    let (store, client) = at_noon()?;
    let job = |key| client.lock("n").once_for(key);
    assert!(runs(job("kept")).await? && runs(job("paged").forget_after(DAY)).await?);
    released_runs(&client, 0..200).await?;
    assert!(runs(job("listed").forget_after(DAY)).await?);
    for (after_ms, is_done) in [(86_399_999, true), (86_400_000, false)] {
        store.clock().set_unix_micros((NOON_MS + after_ms) * 1_000);
        assert_eq!([job("paged").is_done().await?, job("listed").is_done().await?], [is_done; 2]);
        assert_eq!(listed(&client).await?.len(), if is_done { 203 } else { 201 });
    }
    assert!(!runs(job("kept").forget_after(DAY)).await?);
    assert!(runs(job("listed")).await? && runs(job("new")).await?);
    let page = get(&client, "once-keys-0").await?.to_string();
    assert!(page.contains("kept") && !page.contains("paged"), "{page}");
    released_runs(&client, 200..399).await?;
    assert!(runs(job("newest")).await?);
    assert_eq!(client.lock("n").reset_keys_older_than(DAY).await?.len(), 400);
    assert_eq!(listed(&client).await?, ["listed", "new", "newest"]);
    for bad in [job("k").forget_after(Duration::ZERO), client.lock("n").once_per(DAY).forget_after(DAY)] {
        assert!(matches!(runs(bad).await, Err(Error::Invalid(InvalidLock::KeyAge))));
    }
    Ok(())
}

#[tokio::test]
async fn a_host_whose_clock_is_ahead_erases_no_key() -> Result<(), Error> {
    for source in [TokenSource::Value, TokenSource::Native] {
        let (store, plain) = at_noon()?;
        let mut profile = plain.profile().clone();
        profile.token = source;
        let backend = MemoryBackend::declaring(profile, store.watchdog().context());
        let clock = ManualClock::new();
        clock.set_unix_micros((NOON_MS + 365 * 86_400_000) * 1_000);
        let ahead = LeaseClient::new(backend.clone(), &Watchdog::with_clock(Arc::new(clock))?);
        let right = LeaseClient::new(backend, store.watchdog());
        let run =
            |host: &LeaseClient, key: usize| runs(host.lock("n").once_for(key.to_string()).forget_after(DAY));
        // The first ones move to a page.
        for key in 0..205 {
            assert!(run(&right, key).await?);
        }
        ahead.collect_garbage().await?;
        ahead.lock("n").reset_keys_older_than(DAY * 400).await?;
        for key in 205..210 {
            assert!(run(&ahead, key).await?);
        }
        assert_eq!(listed(&ahead).await?.len(), 5, "by its clock, the others have expired");
        assert_eq!(listed(&right).await?.len(), 210, "{source:?}");

        store.clock().set_unix_micros((NOON_MS + 86_400_000) * 1_000);
        for key in 210..411 {
            assert!(run(&right, key).await?);
        }
        let page = get(&right, "once-keys-0").await?;
        assert_eq!(page["keys"].as_array().map(Vec::len), Some(6), "{source:?}: expired keys stay in {page}");
    }
    Ok(())
}

#[tokio::test]
async fn the_largest_keys_fit_with_their_expiry() -> Result<(), Error> {
    let (_store, client) = at_noon()?;
    released_runs(&client, 0..200).await?;
    let span = json!({ "start": NOON_MS, "end": NOON_MS + 1 });
    as_released(&client, |runs| runs[155..].iter_mut().for_each(|run| run["unix_ms"] = span.clone())).await?;
    for index in 200..205 {
        assert!(runs(client.lock("n").once_for(large(index)).forget_after(DAY)).await?);
    }
    assert_eq!(get(&client, "once-for").await?["runs"][199], Value::Null, "the list had room");
    assert_eq!(listed(&client).await?.len(), 205);
    Ok(())
}

/// Also pins the stored format, including its hash.
#[tokio::test]
async fn a_run_among_100_000_stored_keys_costs_a_fixed_number_of_calls() -> Result<(), Error> {
    let (store, client) = at_noon()?;
    let mut pages = vec![Vec::new(); 256];
    for key in (0..100_000).map(|index| format!("order-{index}")) {
        let hash =
            key.bytes().fold(7_u64, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3));
        let hash = (hash ^ (hash >> 32)).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32;
        pages[hash as usize % 256].push(format!(r#"{{"k":"{key}","t":{NOON_MS}}}"#));
    }
    for (index, keys) in pages.iter().enumerate() {
        assert!((300..480).contains(&keys.len()), "the hash is uneven: {}", keys.len());
        let page = format!(r#"{{"format":1,"pages":256,"keys":[{}]}}"#, keys.join(","));
        put(&client, &format!("once-keys-{index}"), page).await?;
    }
    put(&client, "once-keys", r#"{"format":1,"pages":256,"seed":7,"latest":[]}"#).await?;
    released_runs(&client, 0..200).await?;
    let (stepped, counted) = Stepped::client(&store)?;
    for (key, is_new, calls) in [("order-0", false, 3), ("order-99999", false, 3), ("order-100000", true, 15)]
    {
        assert_eq!(runs(counted.lock("n").once_for(key)).await?, is_new);
        assert_eq!(stepped.calls.swap(0, Ordering::Relaxed), calls, "{key}");
    }
    assert_eq!(client.lock("n").reset_periods(None).await?.len(), 100_201);
    assert_eq!(records(&client).await?, 3);
    Ok(())
}

#[tokio::test]
async fn a_newer_index_or_page_is_refused() -> Result<(), Error> {
    let (_store, client) = at_noon()?;
    for (index, page) in [(2, 1), (1, 2)] {
        put(&client, "once-keys", json!({ "format": index, "pages": 1, "seed": 7, "latest": [] })).await?;
        put(&client, "once-keys-0", json!({ "format": page, "pages": 1, "keys": [] })).await?;
        let refused = runs(client.lock("n").once_for("k")).await;
        assert!(matches!(&refused, Err(Error::Backend(e)) if e.kind() == ErrorKind::Corrupt), "{refused:?}");
    }
    Ok(())
}

#[tokio::test]
async fn a_holder_that_stalls_at_any_call_of_a_split_loses_no_key() -> Result<(), Error> {
    for calls in 1.. {
        let (store, client) = at_noon()?;
        let job = |index| client.lock("n").once_for(large(index));
        released_runs(&client, 0..89).await?;
        assert!(runs(job(89)).await?);
        released_runs(&client, 90..290).await?;
        let (former, (_, stepped)) = (client.lock("n").acquire().await?, Stepped::client(&store)?);
        let stalled = stepped.lock("n").once_for("stalled");
        let mut writing = Box::pin(stalled.mark_done(&former));
        for _ in 0..calls {
            if let Some(written) = poll_immediate(&mut writing).await {
                assert_eq!(get(&client, "once-keys").await?["pages"], 2, "no page was split");
                return written;
            }
        }
        let has_first = async |count| {
            Ok::<_, Error>(listed(&client).await?.into_iter().take(count).eq((0..count).map(large)))
        };
        assert!(has_first(290).await?, "after {calls} calls");
        let request =
            ForceRelease::new(name("n"), former.token(), "test", "test", Duration::ZERO, store.clock().now());
        client.backend().facets().admin.expect("admin").force_release(&request).await?;
        assert!(runs(store.rival()?.lock("n").once_for(large(290))).await?);
        assert!(writing.await.is_err());
        assert!(has_first(291).await?, "after {calls} calls and a takeover");
    }
    unreachable!("a write ends")
}

#[tokio::test]
async fn an_index_that_missed_splits_still_leads_to_every_key() -> Result<(), Error> {
    let (_store, client) = at_noon()?;
    for first in (0..804).step_by(201) {
        released_runs(&client, first..first + 200).await?;
        assert!(runs(client.lock("n").once_for(large(first + 200))).await?);
        let mut index = get(&client, "once-keys").await?;
        index["pages"] = json!(1);
        put(&client, "once-keys", index).await?;
    }
    assert!(listed(&client).await?.into_iter().eq((0..804).map(large)));
    for index in 0..10 {
        assert!(client.lock("n").once_for(large(index)).is_done().await?, "{index}");
    }
    Ok(())
}

#[tokio::test]
async fn an_index_that_is_read_before_the_list_hides_no_key() -> Result<(), Error> {
    let (store, client) = at_noon()?;
    released_runs(&client, 0..200).await?;
    let (stepped, reader) = Stepped::client(&store)?;
    stepped.overlaps.store(true, Ordering::Relaxed);
    let job = reader.lock("n").once_for(large(0));
    let (gate, mut is_done) = (stepped.gate.lock().await, Box::pin(job.is_done()));
    for _ in 0..4 {
        assert!(poll_immediate(&mut is_done).await.is_none());
    }
    assert_eq!(stepped.calls.load(Ordering::Relaxed), 2, "the index is read while the list is under way");
    // It moves the key to a page that the reader's index does not know.
    assert!(runs(client.lock("n").once_for("new")).await?);
    drop(gate);
    assert!(is_done.await?);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_key_is_recorded_after_a_timeout_that_exceeds_the_ttl() -> Result<(), Error> {
    let store = TestStore::on_tokio_clock();
    let stepped = Arc::new(Stepped::with_admin(&store));
    let client = LeaseClient::with_backend(Arc::clone(&stepped) as _, store.watchdog());
    let lock = client.lock("job").ttl(LeaseClient::OPERATION_TIMEOUT / 2);
    let (lease, job) = (lock.acquire().await?, lock.once_for("key"));
    stepped.hangs.store(true, Ordering::Relaxed);
    job.mark_done(&lease).await?;
    assert!(job.status().await?.is_done && !stepped.hangs.load(Ordering::Relaxed));
    Ok(())
}

/// Counts the calls for fenced values, and yields before each.
#[derive(Debug)]
pub(crate) struct Stepped {
    inner: LeaseClient,
    calls: AtomicUsize,
    has_admin: bool,
    /// The next call gets no answer.
    hangs: AtomicBool,
    overlaps: AtomicBool,
    /// The first call waits for it.
    gate: tokio::sync::Mutex<()>,
}

impl Stepped {
    pub(crate) fn with_admin(store: &TestStore) -> Self {
        Stepped {
            inner: store.client(),
            calls: AtomicUsize::new(0),
            has_admin: true,
            hangs: false.into(),
            overlaps: false.into(),
            gate: ().into(),
        }
    }

    fn admin(&self) -> &dyn LeaseAdmin {
        self.inner.backend().facets().admin.expect("admin")
    }

    fn client(store: &TestStore) -> Result<(Arc<Self>, LeaseClient), Error> {
        let stepped = Arc::new(Stepped { has_admin: false, ..Self::with_admin(store) });
        let watchdog = Watchdog::with_clock(Arc::new(store.clock().clone()))?;
        Ok((Arc::clone(&stepped), LeaseClient::with_backend(stepped, &watchdog)))
    }

    async fn step(&self) -> &dyn FencedStore {
        if self.calls.fetch_add(1, Ordering::Relaxed) == 0 {
            drop(self.gate.lock().await);
        }
        if self.hangs.swap(false, Ordering::Relaxed) {
            std::future::pending::<()>().await;
        }
        tokio::task::yield_now().await;
        values(&self.inner)
    }
}

#[async_trait]
impl LeaseBackend for Stepped {
    fn profile(&self) -> &Profile {
        self.inner.profile()
    }
    async fn acquire(&self, request: &AcquireRequest) -> Result<Attempt, BackendError> {
        self.inner.backend().acquire(request).await
    }
    async fn renew(&self, renewals: &[Renewal]) -> Vec<Result<RenewAnswer, BackendError>> {
        self.inner.backend().renew(renewals).await
    }
    async fn release(&self, request: &ReleaseRequest) -> Result<Released, BackendError> {
        self.inner.backend().release(request).await
    }
    async fn inspect(&self, name: &LeaseName) -> Result<Inspection, BackendError> {
        self.inner.backend().inspect(name).await
    }
    async fn waiter(&self, request: &AcquireRequest) -> Result<Box<dyn Waiter>, BackendError> {
        self.inner.backend().waiter(request).await
    }
    fn facets(&self) -> Facets<'_> {
        let mut facets = Facets::default();
        facets.fenced = Some(self);
        facets.checks_rivals = true;
        if self.has_admin {
            facets.admin = Some(self);
            facets.movable = self.inner.backend().facets().movable;
        }
        facets
    }
    async fn close(&self) {}
}

#[async_trait]
impl LeaseAdmin for Stepped {
    async fn list(&self, prefix: &str, page: &Page) -> Result<Vec<Inspection>, BackendError> {
        self.admin().list(prefix, page).await
    }
    async fn force_release(&self, request: &ForceRelease) -> Result<Released, BackendError> {
        self.admin().force_release(request).await
    }
    async fn raise_floor(&self, name: Option<&LeaseName>, token: Token) -> Result<(), BackendError> {
        self.admin().raise_floor(name, token).await
    }
    async fn raise_epoch(&self) -> Result<u64, BackendError> {
        self.admin().raise_epoch().await
    }
    async fn forget_fenced(&self, name: &LeaseName, mark: Token) -> Result<bool, BackendError> {
        self.step().await;
        self.admin().forget_fenced(name, mark).await
    }
    async fn prepare(&self) -> Result<(), BackendError> {
        self.admin().prepare().await
    }
    async fn probe(&self) -> Result<(), BackendError> {
        self.admin().probe().await
    }
}

#[async_trait]
impl FencedStore for Stepped {
    async fn advance(&self, name: &LeaseName, token: Token) -> Result<Fenced, BackendError> {
        self.step().await.advance(name, token).await
    }
    async fn put(
        &self,
        name: &LeaseName,
        key: &str,
        value: &[u8],
        token: Token,
    ) -> Result<Fenced, BackendError> {
        self.step().await.put(name, key, value, token).await
    }
    async fn get(&self, name: &LeaseName, key: &str) -> Result<Option<FencedValue>, BackendError> {
        self.step().await.get(name, key).await
    }
    async fn list(&self, name: &LeaseName, prefix: &str) -> Result<Vec<String>, BackendError> {
        self.step().await.list(name, prefix).await
    }
    async fn purge(&self, name: &LeaseName, token: Token) -> Result<Fenced, BackendError> {
        self.step().await.purge(name, token).await
    }
    fn overlaps_reads(&self) -> bool {
        self.overlaps.load(Ordering::Relaxed)
    }
}
