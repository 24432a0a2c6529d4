//! What calls send and store, and collections that leasehold did not create.

use std::sync::Arc;

use leasehold_core::backend::StoreTimeouts;
use leasehold_core::{ReleaseRequest, RenewAnswer, Renewal, Token};
use leasehold_testkit::SlowDisk;
use leasehold_testkit::mongodb::MongoServer;
use leasehold_testkit::mongodb::bson::spec::BinarySubtype;
use leasehold_testkit::mongodb::bson::{Binary, Document, doc};
use leasehold_testkit::proxy::{Action, Direction, Framing, Proxy, When};

use super::*;

static SERVER: LazyLock<MongoServer> = LazyLock::new(|| MongoServer::start(&[]).expect("a server"));

fn documents(collection: &str) -> Vec<Document> {
    let reply = SERVER.run("app", doc! { "find": collection });
    let batch =
        reply.get_document("cursor").and_then(|cursor| cursor.get_array("firstBatch")).expect("a batch");
    batch.iter().map(|found| found.as_document().expect("a document").clone()).collect()
}

async fn behind_proxy(namespace: &str) -> (Proxy, RecordBackend) {
    let link = Proxy::start(SERVER.addr(), Framing::Reads).expect("a proxy");
    let backend = connect(&config(link.addr(), namespace)).await.expect("connected");
    (link, backend)
}

async fn raise_floor(namespace: &str, floor: Token) {
    let other = connect(&config(SERVER.addr(), namespace)).await.expect("connected");
    other.facets().admin.expect("offered").raise_floor(None, floor).await.expect("raised");
}

#[tokio::test]
async fn an_acquire_and_its_release_take_three_requests() {
    let (link, backend) = behind_proxy("three").await;
    let requests = link.always(When::request().containing("three_records"), Action::Watch);
    // It inserts the record, replaces it, and does so again once `meta` exists.
    for round in 0..3 {
        if round == 2 {
            raise_floor("three", Token::from_parts(0, 1).expect("a token")).await;
        }
        let before = requests.hits();
        let held = grant(&backend, "job").await;
        backend.release(&ReleaseRequest::new(held.claim(), held.anchor)).await.expect("released");
        assert_eq!(requests.hits() - before, 3, "round {round}");
    }
}

#[tokio::test]
async fn an_acquire_sees_a_floor_that_is_raised_between_its_requests() {
    // The first floor creates `meta`, and the later ones replace it. Only the last name has a record.
    for (epoch, name) in [(1, "a"), (2, "b"), (3, "b")] {
        let (link, backend) = behind_proxy("floor").await;
        let write = link.once(When::request().containing("writeConcern"), Action::Hold);
        let floor = Token::from_parts(epoch, 1).expect("a token");
        let raise = async {
            while write.hits() == 0 {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
            raise_floor("floor", floor).await;
            write.release();
        };
        let both = async { tokio::join!(grant(&backend, name), raise).0 };
        let held = tokio::time::timeout(3 * PATIENCE, both).await.expect("the write is held");
        assert!(held.token > floor, "{held:?} after {floor}");
        backend.release(&ReleaseRequest::new(held.claim(), held.anchor)).await.expect("released");
    }
}

#[tokio::test]
async fn a_batch_of_renewals_takes_two_requests() {
    let ((link, backend), mut renewals) = (behind_proxy("batch").await, Vec::new());
    for name in ["c", "$a", "b.b"] {
        let held = grant(&backend, name).await;
        renewals.push(Renewal::new(held.claim(), held.ttl, held.anchor));
    }
    let requests = link.always(When::request().containing("batch_records"), Action::Watch);
    let answers = backend.renew(&renewals).await;
    assert!(answers.iter().all(|answer| matches!(answer, Ok(RenewAnswer::Renewed { .. }))), "{answers:?}");
    assert_eq!(requests.hits(), 2);
}

/// The CLI's default timeout is the reported one.
#[tokio::test]
async fn the_reported_timeout_covers_a_slow_connect() {
    let link = Proxy::start(SERVER.addr(), Framing::Reads).expect("a proxy");
    let (mut config, timeout) = (config(link.addr(), "slow"), Duration::from_secs(4));
    (config.connect_timeout, config.op_timeout) = (timeout, timeout);
    link.latency(Direction::ToClient, timeout * 3 / 4, Duration::ZERO);
    let reported = Arc::new(StoreTimeouts::default());
    let context = WATCHDOG.context().reporting_to(Some(Arc::clone(&reported)));
    let mut connecting = Box::pin(leasehold_mongodb::connect(config, context.clone()));
    assert!(futures_util::future::poll_immediate(&mut connecting).await.is_none());
    context.request_timeout(reported.connect(), connecting).await.expect("in time").expect("connected");
}

#[tokio::test]
async fn a_write_to_a_locked_server_has_an_unknown_effect_and_keeps_its_connection() {
    let server = MongoServer::start(&[]).expect("a server");
    let link = Proxy::start(server.addr(), Framing::Reads).expect("a proxy");
    let mut config = config(link.addr(), "locked");
    config.op_timeout = Duration::from_secs(4);
    let backend = connect(&config).await.expect("connected");
    grant(&backend, "before").await;
    let connections = link.counts().connections;

    server.run("admin", doc! { "fsync": 1, "lock": true });
    let error = backend.acquire(&request("during")).await.expect_err("writes are locked");
    server.run("admin", doc! { "fsyncUnlock": 1 });
    assert_eq!((error.kind(), error.effect()), (ErrorKind::Timeout, Effect::Unknown), "{error}");
    grant(&backend, "after").await;
    assert_eq!(link.counts().connections, connections, "after {error}");
}

#[tokio::test]
async fn a_standalone_server_grants_nothing_before_its_journal_is_flushed() {
    let flush = Duration::from_millis(100);
    let server = MongoServer::start(&[]).expect("a server");
    server.stop();
    SlowDisk::for_servers(flush).expect("a C compiler");
    server.restart().expect("restarted");
    let backend = connect(&config(server.addr(), "journal")).await.expect("connected");
    let names = ["a", "b", "c", "d", "e"];
    for name in names {
        let began = std::time::Instant::now();
        grant(&backend, name).await;
        assert!(began.elapsed() >= flush, "{name} was granted after {:?}", began.elapsed());
    }
    let rival = connect(&config(server.addr(), "journal")).await.expect("connected");
    leasehold_conformance::fixtures::repeat_waits_for_the_flush(&backend, &rival, flush).await;

    server.stop();
    server.restart().expect("restarted");
    let backend = connect(&config(server.addr(), "journal")).await.expect("connected");
    for name in names {
        assert!(matches!(backend.acquire(&request(name)).await, Ok(Attempt::Held(_))), "{name} is free");
    }
}

/// The real race needs a read that yields while another client's first write creates the collection.
#[tokio::test]
async fn a_read_that_meets_the_creation_of_the_collection_is_sent_once_more() {
    let server = MongoServer::start(&["--setParameter=enableTestCommands=1"]).expect("a server");
    // The record layer repeats a read on a new connection, so only the second failure shows the difference.
    for (code, times) in [(175, 2), (743_870, 2), (175, 100)] {
        let failure = doc! { "failCommands": ["aggregate"], "errorCode": code };
        server.run(
            "admin",
            doc! { "configureFailPoint": "failCommand", "mode": { "times": times }, "data": failure },
        );
        let connected = connect(&config(server.addr(), "created")).await;
        assert_eq!(connected.is_ok(), times == 2, "error {code}, {times} times: {connected:?}");
    }
}

#[tokio::test]
async fn the_stored_format_stays_readable() {
    // Its token is ahead of any clock.
    let bytes = br#"{"format":1,"key":"lease/job","write_id":"7d0f3c1b9a8e4f6a5b2c1d0e9f8a7b6c","data":{"token":"4000000000000000",
        "owner":null,"ttl_ns":0,"stamp_us":1799000000000000,"acquired_unix_ms":0,"info":"","revoked":null,"guessed_by":null}}"#.to_vec();
    let stored = doc! { "_id": "lease/job", "v": "7d0f3c1b9a8e4f6a5b2c1d0e9f8a7b6c", "b": Binary { subtype: BinarySubtype::Generic, bytes } };
    SERVER.run("app", doc! { "insert": "format_records", "documents": [&stored] });
    let backend = connect(&config(SERVER.addr(), "format")).await.expect("connected");
    assert_eq!(grant(&backend, "job").await.token.get(), 4_000_000_000_000_001);
    let shape = |found: &Document| {
        found.iter().map(|(name, value)| (name.clone(), value.element_type())).collect::<Vec<_>>()
    };
    assert_eq!(shape(&documents("format_records")[0]), shape(&stored));
}

#[tokio::test]
async fn another_programs_document_is_refused_and_unchanged() {
    let foreign = doc! { "_id": "lease/job", "owner": "me" };
    SERVER.run("app", doc! { "insert": "foreign_records", "documents": [&foreign] });
    let backend = connect(&config(SERVER.addr(), "foreign")).await.expect("connected");
    assert_refused(backend.acquire(&request("job")).await, ErrorKind::Corrupt, "not written by leasehold");
    assert_eq!(documents("foreign_records"), [foreign]);
}

#[tokio::test]
async fn doctor_finds_a_capped_collection() {
    SERVER.run("app", doc! { "create": "capped_records", "capped": true, "size": 4096 });
    let backend = connect(&config(SERVER.addr(), "capped")).await.expect("connected");
    assert_eq!(findings(&backend).await, ["LH756: capped_records is capped"]);
}

#[tokio::test]
async fn a_database_in_the_wrong_case_is_no_outage() {
    SERVER.run("cased", doc! { "create": "other" });
    let mut config = config(SERVER.addr(), "cased");
    config.database = Some("Cased".to_owned());
    let acquired = async { connect(&config).await?.acquire(&request("job")).await };
    assert_refused(acquired.await, ErrorKind::ConfigInvalid, "upper and lower case");
}

#[tokio::test]
async fn doctor_finds_a_collation_and_a_ttl_index() {
    SERVER.run("app", doc! { "create": "merged_records", "collation": { "locale": "en", "strength": 2 } });
    let backend = connect(&config(SERVER.addr(), "merged")).await.expect("connected");
    assert_eq!(findings(&backend).await, ["LH751: its locale is en"]);
    grant(&backend, "job").await;
    assert_refused(backend.acquire(&request("JOB")).await, ErrorKind::Corrupt, "collation");

    let backend = connect(&config(SERVER.addr(), "expiring")).await.expect("connected");
    assert_eq!(findings(&backend).await, [""; 0]);
    let index = doc! { "key": { "at": 1 }, "name": "old", "expireAfterSeconds": 60 };
    SERVER.run("app", doc! { "createIndexes": "expiring_records", "indexes": [index] });
    assert_eq!(findings(&backend).await, ["LH752: the index old has expireAfterSeconds"]);
}

#[tokio::test]
async fn a_unique_index_of_another_program_is_no_conflict() {
    let index = doc! { "key": { "name": 1 }, "name": "names", "unique": true };
    SERVER.run("app", doc! { "createIndexes": "unique_records", "indexes": [index] });
    let backend = connect(&config(SERVER.addr(), "unique")).await.expect("connected");
    grant(&backend, "first").await;
    let error = backend.acquire(&request("second")).await.expect_err("both lack the field");
    assert!(error.kind() == ErrorKind::Corrupt && error.message().contains("unique index"), "{error}");
}
