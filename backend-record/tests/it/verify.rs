//! The check of a store against its own rules, and scans, on stores with one planted mistake.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::stream;
use leasehold_conformance::{CASES, Factory, Limits, Store, run_case};
use leasehold_core::{
    AcquireRequest, BackendContext, BackendError, ErrorKind, LeaseBackend, ManualClock, OwnerId, Page,
    ReleaseRequest, Thoroughness, Verification, Watchdog,
};
use leasehold_migrate::Migration;
use leasehold_record::{
    Body, Changes, Listing, Options, Reading, RecordBackend, RecordStore, Replacement, StoreError, Written,
    async_trait,
};
use parking_lot::Mutex;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};

const RECORD_BYTES: usize = 4096;

#[derive(Clone, Copy, Debug, Default, PartialEq)]
enum Quirk {
    #[default]
    None,
    // These are allowed.
    ShortPages,
    UnorderedPages,
    NoDelete,
    DeniesDelete,
    DeniesScratchKeys,
    ReformatsJson,
    // These are mistakes.
    RejectsReplace,
    UnconditionalCreate,
    UnconditionalWrite,
    UnconditionalBatch,
    RevivesDeleted,
    UnconditionalDelete,
    CountsVersions,
    CachesReads,
    FoldsCase,
    TrimsKeys,
    CutsKeys,
    CutsRecords,
    RefusesLargeRecords,
    ListsBackwards,
    ListsAfter,
    CoarseClock,
    ClockInMillis,
    WatchesWrongKey,
    FailedReadIsAbsent,
}

type Record = (String, Vec<u8>);

#[derive(Default)]
struct Contents {
    records: BTreeMap<String, Record>,
    watchers: Vec<UnboundedSender<String>>,
    lists: usize,
}

#[derive(Clone, Default)]
struct Server {
    quirk: Quirk,
    contents: Arc<Mutex<Contents>>,
}

struct Connection {
    server: Server,
    context: BackendContext,
    cache: BTreeMap<String, Record>,
    /// To an echo server. A read fails if its byte does not come back.
    link: Option<TcpStream>,
}

impl Server {
    fn new(quirk: Quirk) -> Self {
        Server { quirk, ..Server::default() }
    }

    async fn connect(
        &self,
        context: BackendContext,
        at: Option<SocketAddr>,
    ) -> Result<RecordBackend, BackendError> {
        let mut options = Options::new("planted");
        (options.can_list, options.can_watch, options.keys_per_write) = (true, true, 2);
        (options.record_bytes_max, options.op_timeout) = (RECORD_BYTES, Duration::from_secs(3600));
        let (server, own) = (self.clone(), context.clone());
        let open = move || {
            let link = at.map(TcpStream::connect).transpose()?;
            Ok(Connection { server: server.clone(), context: own.clone(), cache: BTreeMap::new(), link })
        };
        RecordBackend::connect(options, context, move || std::future::ready(open())).await
    }

    fn keys(&self) -> Vec<String> {
        self.contents.lock().records.keys().cloned().collect()
    }

    fn stored(&self, key: &str) -> Result<String, StoreError> {
        Ok(match self.quirk {
            Quirk::DeniesScratchKeys if key.contains("verify") => return Err(denied()),
            Quirk::FoldsCase => key.to_lowercase(),
            Quirk::TrimsKeys => key.trim_end().to_owned(),
            Quirk::CutsKeys => key.chars().take(255).collect(),
            _ => key.to_owned(),
        })
    }
}

fn denied() -> StoreError {
    StoreError::refused(ErrorKind::PermissionDenied, "denied")
}

#[async_trait]
impl RecordStore for Connection {
    async fn read(&mut self, key: &str) -> Result<Reading, StoreError> {
        let (quirk, key) = (self.server.quirk, self.server.stored(key)?);
        let now_us = match (quirk, self.context.clock().unix_micros()) {
            (Quirk::CoarseClock, now_us) => now_us - now_us % 60_000_000,
            (Quirk::ClockInMillis, now_us) => now_us / 1000,
            (_, now_us) => now_us,
        };
        match self.link.as_mut().map(|link| link.write_all(b"?").and_then(|()| link.read_exact(&mut [0]))) {
            Some(Err(_)) if quirk == Quirk::FailedReadIsAbsent => return Ok(Reading::new(None, now_us)),
            echoed => echoed.transpose()?,
        };
        let mut found = self.server.contents.lock().records.get(&key).cloned();
        if quirk == Quirk::CachesReads {
            found = found.map(|found| self.cache.entry(key).or_insert(found).clone());
        }
        Ok(Reading::new(found, now_us))
    }

    async fn write(&mut self, key: &str, expected: Option<&str>, body: &Body) -> Result<Written, StoreError> {
        let (quirk, key) = (self.server.quirk, self.server.stored(key)?);
        let mut contents = self.server.contents.lock();
        let current = contents.records.get(&key).map(|(version, _)| version.as_str());
        let is_allowed = match (quirk, expected, current) {
            (Quirk::RejectsReplace, Some(_), _) => false,
            (Quirk::UnconditionalCreate, None, _)
            | (Quirk::UnconditionalWrite, Some(_), _)
            | (Quirk::RevivesDeleted, _, None) => true,
            _ => expected == current,
        };
        if !is_allowed {
            return Ok(Written::Conflict);
        }
        let version = match quirk {
            Quirk::CountsVersions => (current.map_or(Ok(0), str::parse::<u64>)? + 1).to_string(),
            _ => body.id.clone(),
        };
        let mut bytes = body.bytes.clone();
        match quirk {
            Quirk::CutsRecords => bytes.truncate(RECORD_BYTES - 1),
            Quirk::RefusesLargeRecords if bytes.len() == RECORD_BYTES => {
                Err(std::io::Error::other("too large"))?
            }
            Quirk::ReformatsJson => bytes.insert(1, b' '),
            _ => {}
        }
        contents.records.insert(key.clone(), (version.clone(), bytes));
        let changed = if quirk == Quirk::WatchesWrongKey { format!("bucket.{key}") } else { key };
        contents.watchers.retain(|watcher| watcher.send(changed.clone()).is_ok());
        // A connection's own writes are in its cache.
        self.cache.clear();
        Ok(Written::Done(version))
    }

    async fn replace_many(&mut self, records: &[Replacement]) -> Result<usize, StoreError> {
        let mut replaced = 0;
        for Replacement { key, expected, body, .. } in records {
            let expected = match self.server.quirk {
                Quirk::UnconditionalBatch => self.read(key).await?.found.map(|(version, _)| version),
                _ => Some(expected.clone()),
            };
            replaced += usize::from(self.write(key, expected.as_deref(), body).await? != Written::Conflict);
        }
        Ok(replaced)
    }

    async fn list_page(
        &mut self,
        from: &str,
        limit: usize,
        cursor: Option<&str>,
    ) -> Result<Listing, StoreError> {
        let (quirk, all) = (self.server.quirk, self.server.keys());
        self.server.contents.lock().lists += 1;
        if quirk == Quirk::UnorderedPages {
            let start = cursor.map_or(Ok(0), str::parse::<usize>)?;
            let cursor = (start + 500 < all.len()).then(|| (start + 500).to_string());
            return Ok(Listing::Unordered {
                keys: all.into_iter().rev().skip(start).take(500).collect(),
                cursor,
            });
        }
        let is_listed = |key: &String| key.as_str() > from || (key == from && quirk != Quirk::ListsAfter);
        let limit = if quirk == Quirk::ShortPages { 2 } else { limit };
        let mut keys: Vec<_> = all.into_iter().filter(is_listed).take(limit).collect();
        if quirk == Quirk::ListsBackwards {
            keys.reverse();
        }
        Ok(Listing::Ordered(keys))
    }

    async fn delete(&mut self, key: &str, expected: &str) -> Result<bool, StoreError> {
        let (key, mut contents) = (self.server.stored(key)?, self.server.contents.lock());
        let is_allowed = match self.server.quirk {
            Quirk::NoDelete => false,
            Quirk::DeniesDelete => return Err(denied()),
            Quirk::UnconditionalDelete => true,
            _ => contents.records.get(&key).is_some_and(|(version, _)| version == expected),
        };
        Ok(is_allowed && contents.records.remove(&key).is_some())
    }

    async fn watch(&mut self) -> Result<Changes, StoreError> {
        let (sender, mut receiver) = unbounded_channel();
        self.server.contents.lock().watchers.push(sender);
        Ok(Box::pin(stream::poll_fn(move |cx| receiver.poll_recv(cx))))
    }
}

/// Runs a check in virtual time.
async fn verify(server: &Server, thoroughness: Thoroughness) -> Verification {
    let clock = ManualClock::new();
    let watchdog = Watchdog::with_clock(Arc::new(clock.clone())).expect("a watchdog");
    let backend = server.connect(watchdog.context(), None).await.expect("connected");
    let mut verifying = backend.facets().examine.expect("offered").verify_rules(thoroughness);
    loop {
        match tokio::time::timeout(Duration::from_millis(2), &mut verifying).await {
            Ok(verified) => return verified.expect("answered"),
            Err(_) => clock.advance(Duration::from_millis(25)),
        }
    }
}

#[tokio::test]
async fn each_mistake_breaks_its_rule_and_no_other() {
    for (quirk, is_quick, sentence) in [
        (Quirk::RejectsReplace, true, "A write with the record's current version is applied."),
        (Quirk::UnconditionalCreate, true, "A create conflicts if the key exists."),
        (Quirk::UnconditionalWrite, true, "A write conflicts if"),
        (Quirk::UnconditionalBatch, true, "A write conflicts if"),
        (Quirk::RevivesDeleted, true, "A write conflicts if"),
        (Quirk::UnconditionalDelete, true, "A delete removes nothing if"),
        (Quirk::CountsVersions, true, "A version never repeats"),
        (Quirk::CachesReads, true, "A read includes every completed write"),
        (Quirk::FoldsCase, false, "Keys are compared byte for byte"),
        (Quirk::TrimsKeys, false, "Keys are compared byte for byte"),
        (Quirk::CutsKeys, false, "Keys are compared byte for byte"),
        (Quirk::CutsRecords, false, "A record of Options::record_bytes_max"),
        (Quirk::RefusesLargeRecords, false, "A record of Options::record_bytes_max"),
        (Quirk::ListsBackwards, false, "A list returns"),
        (Quirk::ListsAfter, false, "A list returns"),
        (Quirk::CoarseClock, false, "A read returns the store's time"),
        (Quirk::ClockInMillis, false, "A read returns the store's time"),
        (Quirk::WatchesWrongKey, false, "A watch reports"),
    ] {
        let broken = verify(&Server::new(quirk), Thoroughness::Full).await.broken;
        assert!(matches!(&broken[..], [only] if only.starts_with(sentence)), "{quirk:?}: {broken:?}");
        let quickly = verify(&Server::new(quirk), Thoroughness::Quick).await.broken;
        assert_eq!(quickly, if is_quick { broken } else { Vec::new() }, "{quirk:?}");
    }
}

#[tokio::test]
async fn a_correct_store_passes_and_does_not_grow() {
    for (quirk, rules, left) in [
        (Quirk::None, 11, 0),
        (Quirk::ShortPages, 11, 0),
        (Quirk::UnorderedPages, 11, 0),
        (Quirk::ReformatsJson, 11, 0),
        (Quirk::NoDelete, 9, 13),
        (Quirk::DeniesDelete, 9, 13),
        (Quirk::DeniesScratchKeys, 0, 0),
    ] {
        let server = Server::new(quirk);
        for _ in 0..2 {
            let verified = verify(&server, Thoroughness::Full).await;
            assert!(verified.broken.is_empty(), "{quirk:?}: {verified:?}");
            assert_eq!(
                (verified.followed.len(), server.keys().len()),
                (rules, left),
                "{quirk:?}: {verified:?}"
            );
            assert!(
                server.contents.lock().records.values().all(|(_, bytes)| bytes.len() < 1000),
                "{quirk:?}"
            );
        }
    }
}

#[tokio::test]
async fn concurrent_checks_do_not_disturb_each_other() {
    let server = Server::new(Quirk::NoDelete);
    for verified in join_all((0..4).map(|_| verify(&server, Thoroughness::Full))).await {
        assert_eq!((verified.followed.len(), verified.broken), (9, Vec::new()));
    }
    assert!(server.keys().iter().any(|key| key.ends_with("verify/1")), "they did not overlap");
}

#[tokio::test]
async fn examining_and_a_client_that_only_reads_create_nothing() {
    let (server, watchdog) = (Server::new(Quirk::NoDelete), Watchdog::start().expect("a watchdog"));
    let writer = server.connect(watchdog.context(), None).await.expect("connected");
    writer.facets().examine.expect("offered").examine().await.expect("examined");
    let reader = server.connect(watchdog.context().for_reading(), None).await.expect("connected");
    let verified = reader.facets().examine.expect("offered").verify_rules(Thoroughness::Full).await;
    assert_eq!((verified.expect("answered"), server.keys()), (Verification::default(), Vec::new()));
}

/// Runs the suite's case on a store behind an echo server.
fn run_the_case(quirk: Quirk) -> Result<(), String> {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let addr = listener.local_addr().expect("an address");
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            std::thread::spawn(move || std::io::copy(&mut &stream, &mut &stream));
        }
    });
    let factory: Factory = Arc::new(move || {
        let server = Server::new(quirk);
        let connect = move |context, at| {
            let server = server.clone();
            async move { Ok(Arc::new(server.connect(context, Some(at)).await?) as Arc<dyn LeaseBackend>) }
        };
        let direct = connect.clone();
        Box::new(Store::of_any("planted", move |context| direct(context, addr)).over_tcp(addr, connect))
    });
    let case = CASES.iter().find(|case| case.name == "examine/store_follows_its_own_rules").expect("a case");
    run_case(case, &factory, Limits::default())
}

#[test]
fn the_suite_prints_the_sentence_and_finds_a_failed_read_that_looks_absent() {
    assert_eq!(run_the_case(Quirk::None), Ok(()));
    for (quirk, sentence) in [
        (Quirk::CountsVersions, "A version never repeats, even after a deletion."),
        (Quirk::FailedReadIsAbsent, "A read that fails is an error, never an absent record."),
    ] {
        let failure = run_the_case(quirk).expect_err(sentence);
        assert!(failure.starts_with("safety") && failure.contains(sentence), "{failure}");
    }
}

async fn hold(backend: &RecordBackend, context: &BackendContext, name: &str) -> AcquireRequest {
    let (name, ttl) = (name.parse().expect("a name"), Duration::from_secs(600));
    let request = AcquireRequest::new(name, OwnerId::random(), ttl, context.now());
    backend.acquire(&request).await.expect("answered");
    request
}

#[tokio::test]
async fn a_scan_continues_after_a_short_page_and_refuses_disorder() {
    let watchdog = Watchdog::start().expect("a watchdog");
    for (quirk, expected) in
        [(Quirk::ShortPages, Ok(5)), (Quirk::ListsBackwards, Err(ErrorKind::Unsupported))]
    {
        let backend = Server::new(quirk).connect(watchdog.context(), None).await.expect("connected");
        for name in ["a", "b", "c", "d", "e"] {
            hold(&backend, &watchdog.context(), name).await;
        }
        let listed = backend.facets().admin.expect("offered").list("", &Page::first()).await;
        assert_eq!(listed.map(|listed| listed.len()).map_err(|error| error.kind()), expected);
    }
}

#[tokio::test]
async fn a_scan_fetches_unordered_pages_once() {
    let (server, watchdog) = (Server::new(Quirk::UnorderedPages), Watchdog::start().expect("a watchdog"));
    let (backend, context) =
        (server.connect(watchdog.context(), None).await.expect("connected"), watchdog.context());
    // Names that are no longer held make one call scan several times 512 keys.
    for number in 0..1100 {
        let held = hold(&backend, &context, &format!("{number:04}")).await;
        if number % 500 > 0 {
            backend.release(&ReleaseRequest::new(held.claim(), context.now())).await.expect("released");
        }
    }
    server.contents.lock().lists = 0;
    let listed = backend.facets().admin.expect("offered").list("", &Page::first()).await.expect("listed");
    assert_eq!(listed.iter().map(|seen| seen.name.as_str()).collect::<Vec<_>>(), ["0000", "0500", "1000"]);
    assert_eq!(server.contents.lock().lists, 3);
}

#[tokio::test]
async fn a_released_or_collected_name_is_a_sign_of_use_and_a_check_is_none() {
    let (server, watchdog) = (Server::default(), Watchdog::start().expect("a watchdog"));
    let context = watchdog.context();
    let source = server.connect(context.clone(), None).await.expect("connected");
    let target = Server::default().connect(context.clone(), None).await.expect("connected");
    let migration =
        Migration::new(Arc::new(source.clone()), Arc::new(target), context.clone()).expect("movable");
    let is_used = async || migration.plan().await.expect("planned").is_source_used;
    verify(&server, Thoroughness::Quick).await;
    assert!(!is_used().await);
    let held = hold(&source, &context, "job").await;
    source.release(&ReleaseRequest::new(held.claim(), context.now())).await.expect("released");
    assert!(is_used().await);
    source.facets().admin.expect("offered").collect_garbage().await.expect("collected");
    assert_eq!(server.keys(), ["meta"]);
    assert!(is_used().await);
}
