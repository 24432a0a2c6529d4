//! Setup mistakes, permissions, TLS, lists, request counts and `doctor`, on MinIO.

#[path = "../../../object/tests/checks/mod.rs"]
mod checks;
#[path = "../support/mod.rs"]
mod support;

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, LazyLock};
use std::time::Instant;

use checks::{assert_listed_in_order, assert_refused, awkward_names, findings, hold, listed, request};
use futures_util::future::join_all;
use leasehold_core::{Attempt, ErrorKind, LeaseBackend, Page, ReleaseRequest, Renewal};
use leasehold_s3::S3Config;
use leasehold_testkit::minio::{KEY_ID, MinioServer};
use leasehold_testkit::tls::Pki;
use parking_lot::Mutex;
use support::{connect, keys};

static SERVER: LazyLock<MinioServer> = LazyLock::new(|| MinioServer::start().expect("a server"));

fn config(prefix: &str) -> S3Config {
    support::config(SERVER.endpoint(), prefix)
}

#[tokio::test]
async fn a_missing_bucket_and_wrong_keys_are_refused() {
    let mut config = config("wrong");
    config.bucket = "absent".to_owned();
    assert_refused(connect(&config).await, ErrorKind::ConfigInvalid, "does not exist");
    assert!(!SERVER.request("GET", "/", &[], "").contains("absent"));
    for id in [KEY_ID, "nobody"] {
        config.credentials = keys(id, "wrong secret", None);
        assert_refused(connect(&config).await, ErrorKind::PermissionDenied, "rejected the keys");
    }
}

#[tokio::test]
async fn the_documented_policy_suffices_and_a_missing_permission_is_named() {
    let page = include_str!("../../../../docs/stores/s3.md");
    let policy = page.split("```json").nth(1).and_then(|rest| rest.split("```").next()).expect("a policy");
    let policy = policy.replace("BUCKET", "leases").replace("PREFIX", "least");
    let with = async |policy: &str| {
        let ([id, secret, token], mut config) = (SERVER.keys_with(policy), config("least"));
        config.credentials = keys(&id, &secret, Some(&token));
        connect(&config).await
    };
    let backend = with(&policy).await.expect("connected");
    hold(&backend, "job").await;
    assert_eq!(listed(&backend, &Page::first()).await, ["job"]);
    assert_eq!(findings(&backend).await, [""; 0]);

    for missing in ["s3:GetObject", "s3:PutObject"] {
        let connected = with(&policy.replace(missing, "s3:GetObjectTagging")).await;
        assert_refused(connected, ErrorKind::PermissionDenied, missing);
    }
    let backend = with(&policy.replace("s3:ListBucket", "s3:GetBucketLocation")).await.expect("connected");
    let listed = backend.facets().admin.expect("offered").list("", &Page::first()).await;
    assert_refused(listed, ErrorKind::PermissionDenied, "s3:ListBucket");
}

#[tokio::test]
async fn objects_of_other_programs_are_refused_and_unchanged() {
    let backend = connect(&config("foreign")).await.expect("connected");
    let paths = ["/leases/foreign/lease/D9NM4.json", "/leases/foreign/leasehold-probe.txt"];
    for path in paths {
        SERVER.request("PUT", path, &[], "mine");
    }
    assert_refused(backend.acquire(&request("job")).await, ErrorKind::Corrupt, "not written by leasehold");
    assert_refused(connect(&config("foreign")).await, ErrorKind::Corrupt, "another prefix");
    assert_eq!(paths.map(|path| SERVER.request("GET", path, &[], "")), ["mine"; 2]);
}

#[tokio::test]
async fn values_that_outgrow_their_record_are_refused() {
    let backend = connect(&config("large")).await.expect("connected");
    let (fenced, name) = (backend.facets().fenced.expect("offered"), request("job").name);
    let value = vec![7; leasehold_core::FENCED_VALUE_BYTES_MAX];
    for key in (0..100).map(|key: u32| key.to_string()) {
        let put = fenced.put(&name, &key, &value, leasehold_core::Token::FIRST).await;
        if put.is_err() {
            assert_refused(put, ErrorKind::ConfigInvalid, "smaller values");
            assert!(fenced.get(&name, &key).await.expect("read").is_none());
            return assert!(fenced.get(&name, "0").await.expect("read").is_some());
        }
    }
    panic!("no value was refused");
}

#[tokio::test]
async fn clients_that_start_together_all_connect_and_one_wins() {
    let (config, began) = (config("together"), Instant::now());
    let backends = join_all((0..32).map(|_| connect(&config))).await;
    println!("32 clients connected in {:?}", began.elapsed());
    let attempts = backends.into_iter().map(async |it| it.expect("connected").acquire(&request("job")).await);
    let attempts = join_all(attempts).await.into_iter().map(|attempt| attempt.expect("answered"));
    assert_eq!(attempts.filter(|attempt| matches!(attempt, Attempt::Granted(_))).count(), 1);
}

#[tokio::test]
async fn every_name_is_listed_in_order_under_the_longest_prefix() {
    let backend = connect(&config(&"p".repeat(180))).await.expect("connected");
    assert_listed_in_order(&backend, &awkward_names()).await;
}

#[tokio::test]
async fn a_list_continues_beyond_one_request() {
    let backend = connect(&config("many")).await.expect("connected");
    let names: Vec<_> = (0..530).map(|number| format!("{number:03}")).collect();
    for names in names.chunks(8) {
        join_all(names.iter().map(|name| hold(&backend, name))).await;
    }
    assert_eq!(listed(&backend, &Page::first()).await, names);
}

/// An endpoint that leads to the server, and everything that clients have sent to it.
fn recorded() -> (String, Arc<Mutex<Vec<u8>>>) {
    let (listener, sent) =
        (TcpListener::bind("127.0.0.1:0").expect("a port"), Arc::<Mutex<Vec<u8>>>::default());
    let (endpoint, log) =
        (format!("http://{}", listener.local_addr().expect("an address")), Arc::clone(&sent));
    std::thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let ends = Arc::new((client, TcpStream::connect(SERVER.addr()).expect("connected")));
            let (back, log, mut bytes) = (Arc::clone(&ends), Arc::clone(&log), [0; 4096]);
            std::thread::spawn(move || std::io::copy(&mut &back.1, &mut &back.0));
            std::thread::spawn(move || {
                while let Ok(count @ 1..) = (&ends.0).read(&mut bytes) {
                    log.lock().extend(&bytes[..count]);
                    (&ends.1).write_all(&bytes[..count]).expect("forwarded");
                }
            });
        }
    });
    (endpoint, sent)
}

#[tokio::test]
async fn an_uncontended_call_writes_once() {
    connect(&config("counted")).await.expect("the first client");
    let (endpoint, sent) = recorded();
    let writes = |call: &str| {
        let sent = String::from_utf8(std::mem::take(&mut *sent.lock())).expect("text");
        let [reads, writes] = ["GET /leases", "PUT /leases"].map(|line| sent.matches(line).count());
        println!("{call}: {reads} GET, {writes} PUT");
        writes
    };
    let backend = connect(&support::config(endpoint, "counted")).await.expect("connected");
    assert_eq!(writes("connect"), 2);
    let held = hold(&backend, "job").await;
    assert_eq!(writes("acquire"), 1);
    backend
        .renew(&[Renewal::new(held.claim(), held.store_ttl, held.sent_at)])
        .await
        .remove(0)
        .expect("renewed");
    assert_eq!(writes("renewal"), 1);
    backend.release(&ReleaseRequest::new(held.claim(), held.sent_at)).await.expect("released");
    assert_eq!(writes("release"), 1);
}

#[tokio::test]
async fn doctor_reports_versioning_and_a_rule_that_expires_leases() {
    SERVER.request("PUT", "/settings", &[], "");
    let mut config = config("app");
    config.bucket = "settings".to_owned();
    let versioning = "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";
    SERVER.request("PUT", "/settings?versioning=", &[], versioning);
    let backend = connect(&config).await.expect("connected");
    hold(&backend, "job").await;
    assert_eq!(findings(&backend).await, ["LH901"]);

    let rule = "<LifecycleConfiguration><Rule><ID>old</ID><Status>Enabled</Status><Filter><Prefix>app/lease/</Prefix></Filter>\
                <Expiration><Days>30</Days></Expiration></Rule></LifecycleConfiguration>";
    SERVER.request("PUT", "/settings?lifecycle=", &["Content-MD5: 98Jd9AQnd2Ba8OXvvlQW/Q=="], rule);
    assert_eq!(findings(&backend).await, ["LH901", "LH902"]);
}

#[tokio::test]
async fn the_server_is_verified_and_the_wrong_scheme_is_explained() {
    let pki = Pki::new().expect("certificates");
    let server = MinioServer::start_tls(&pki.ca(), &pki.server().cert, &pki.server().key).expect("a server");
    let mut config = support::config(format!("http://{}", server.addr()), "tls");
    assert_refused(connect(&config).await, ErrorKind::ConfigInvalid, "https://");
    config.endpoint = Some(server.endpoint());
    for ca in [None, Some(pki.foreign_ca())] {
        config.tls_ca = ca;
        assert_refused(connect(&config).await, ErrorKind::ConfigInvalid, "tls_ca");
    }
    config.tls_ca = Some(pki.ca());
    hold(&connect(&config).await.expect("trusted"), "job").await;
    config.endpoint = Some(format!("https://{}", SERVER.addr()));
    assert_refused(connect(&config).await, ErrorKind::ConfigInvalid, "does not speak TLS");
}
