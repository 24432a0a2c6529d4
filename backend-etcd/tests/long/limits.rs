//! The largest requests and replies fit the limits of etcd and of gRPC.

use futures_util::{StreamExt, stream};
use leasehold_core::{
    Effect, ErrorKind, FENCED_KEY_BYTES_MAX, FENCED_VALUE_BYTES_MAX, FencedStore, ForceRelease, Grant,
    HolderInfo, LeaseAdmin, LeaseBackend, LeaseName, Page, RenewAnswer, Renewal,
};
use leasehold_etcd::etcd_client::{Client, Txn, TxnOp};
use leasehold_etcd::{EtcdBackend, EtcdConfig, fence_answer, fence_txn};
use leasehold_testkit::etcd::EtcdOptions;

use crate::support::*;

/// A name of the largest size, which percent-encoding triples.
fn longest_name(n: usize) -> String {
    format!("{n:04}{}", "\u{e9}".repeat((LeaseName::BYTES_MAX - 4) / 2))
}

fn longest_prefix(config: &mut EtcdConfig) {
    config.prefix = "p".repeat(EtcdConfig::PREFIX_BYTES_MAX);
    config.op_timeout = TTL;
}

async fn grant_largest(backend: &EtcdBackend, count: usize) -> Vec<Grant> {
    let info =
        HolderInfo::new("x".repeat(HolderInfo::BYTES_MAX - 32), [("", ""); 0]).expect("within the limit");
    let ask = |n| request(&longest_name(n), TTL * 10);
    let requests = (0..count).map(ask).map(|mut request| {
        request.holder_info = info.clone();
        request
    });
    stream::iter(requests).map(async |request| granted(backend, &request).await).buffered(16).collect().await
}

async fn assert_all_renewed(backend: &EtcdBackend, grants: &[Grant]) {
    let renewals: Vec<_> = grants.iter().map(|grant| Renewal::new(grant.claim(), grant.ttl, now())).collect();
    let renew = async || backend.renew(&renewals).await.into_iter().collect::<Result<Vec<_>, _>>().ok();
    let (answers, _) = until("all are answered", TTL, renew).await;
    assert!(answers.iter().all(|answer| matches!(answer, RenewAnswer::Renewed { .. })), "{answers:?}");
}

#[tokio::test]
async fn the_largest_records_are_renewed_moved_and_listed() {
    let fixture = Fixture::with(EtcdOptions::new(), longest_prefix).await;
    let grants = grant_largest(&fixture.backend, 512).await;
    assert_all_renewed(&fixture.backend, &grants).await;
    let listed = LeaseAdmin::list(&fixture.backend, "", &Page::first()).await.expect("listed");
    assert_eq!(listed.len(), grants.len());
    // A new raft term moves every key.
    fixture.server.restart().expect("a start");
    let before = fixture.server.proposals();
    assert_all_renewed(&fixture.backend, &grants).await;
    let writes = fixture.server.proposals() - before;
    assert!((8..64).contains(&writes), "{writes} writes: the keys did not move in batches");
}

#[tokio::test]
async fn a_server_with_lower_limits_loses_no_lease_and_its_limit_is_named() {
    let options = EtcdOptions::new().arg("--max-txn-ops=16").arg("--max-request-bytes=32768");
    let fixture = Fixture::with(options, longest_prefix).await;
    let (backend, grants) = (&fixture.backend, grant_largest(&fixture.backend, 70).await);
    assert_all_renewed(backend, &grants).await;
    assert_eq!(LeaseAdmin::list(backend, "", &Page::first()).await.expect("listed").len(), grants.len());
    fixture.server.restart().expect("a start");
    assert_all_renewed(backend, &grants).await;

    let (name, token) = (&grants[0].name, grants[0].token);
    let error = backend.put(name, "k", &vec![0; FENCED_VALUE_BYTES_MAX], token).await.expect_err("too large");
    assert_eq!((error.kind(), error.effect()), (ErrorKind::ConfigInvalid, Effect::None), "{error}");
    assert!(error.message().contains("--max-request-bytes"), "{error}");
    // Beyond gRPC's own limit, which is 512 KiB above etcd's.
    let force =
        ForceRelease::new(name.clone(), token, "me", "x".repeat(600_000), std::time::Duration::ZERO, now());
    let error = backend.force_release(&force).await.expect_err("too large");
    assert!(!error.is_retryable() && error.message().contains("--max-request-bytes"), "{error}");
}

#[tokio::test]
async fn fenced_keys_beyond_one_grpc_message_are_listed() {
    const KEYS: usize = 2_100;
    let fixture = Fixture::with(EtcdOptions::new(), longest_prefix).await;
    let name = name(&longest_name(0));
    let start = format!("{}/value/{}/", "p".repeat(EtcdConfig::PREFIX_BYTES_MAX), name.percent_encoded());
    let keys: Vec<_> = (0..KEYS).map(|n| format!("{n:0FENCED_KEY_BYTES_MAX$}")).collect();
    assert!(KEYS * (start.len() + FENCED_KEY_BYTES_MAX) > 4 << 20, "the keys fit one message");
    let mut kv =
        Client::connect([fixture.server.addr().to_string()], None).await.expect("connect").kv_client();
    for some in keys.chunks(100) {
        let puts: Vec<_> = some.iter().map(|key| TxnOp::put(format!("{start}{key}"), "", None)).collect();
        kv.txn(Txn::new().and_then(puts)).await.expect("written");
    }
    assert!(FencedStore::list(&fixture.backend, &name, "").await.expect("listed") == keys);
}

#[tokio::test]
async fn a_fenced_transaction_takes_63_writes() {
    let fixture = Fixture::new().await;
    let mut kv =
        Client::connect([fixture.server.addr().to_string()], None).await.expect("connect").kv_client();
    let writing = |count| {
        fence_txn(
            "leasehold",
            &name("n"),
            token(1),
            (0..count).map(|n| TxnOp::put(format!("k{n}"), "", None)),
        )
    };
    fence_answer(&kv.txn(writing(63)).await.expect("within the limit"), token(1)).expect("accepted");
    let error = kv.txn(writing(64)).await.expect_err("beyond the limit");
    assert!(error.to_string().contains("too many operations"), "{error}");
}

/// Each ttl has an etcd lease of its own, as every 128 names have.
#[tokio::test]
async fn more_etcd_leases_than_the_server_allows_streams_are_renewed() {
    let fixture = Fixture::with(EtcdOptions::new().arg("--max-concurrent-streams=48"), |_| {}).await;
    let backend = &fixture.rival().await;
    for n in 0..64 {
        let held = grant(backend, &format!("n{n}"), TTL + std::time::Duration::from_secs(n)).await;
        assert!(matches!(renew(backend, &held).await, RenewAnswer::Renewed { .. }));
    }
    let (_, leases, streams, _) = backend.sizes();
    println!("{} connections", backend.counters().1);
    assert!(leases == 64 && streams <= 32, "{streams} streams for {leases} etcd leases");
}
