//! What the shared suite cannot see of readers: their cost and their keys.

use std::time::Duration;

use leasehold_core::{
    Attempt, Claim, ErrorKind, ForceRelease, HolderInfo, LeaseAdmin as _, LeaseBackend, LostCause, Mode,
    ReaderList, Released, RenewAnswer, Token,
};
use leasehold_testkit::redis::Connection;

use crate::queue::is_notified;
use crate::support::*;

const LONG: Duration = Duration::from_secs(600);

#[tokio::test]
async fn a_lone_reader_takes_two_requests_and_leaves_only_the_floor() {
    let fixture = least_privileged().await;
    let backend = &fixture.backend;
    backend.prepare().await.expect("the scripts are loaded");
    let before = backend.counters().requests;
    let reader = granted(backend, &reading("n", TTL)).await;
    // What an earlier release reads.
    let record = fixture.value(&key("n", 'l')).expect("a record");
    assert!(record.starts_with("1H") && !record.contains(&reader.owner.to_hex()), "{record}");
    assert_eq!(HolderInfo::from_json(&record[68..]), ReaderList::group_info());
    assert!(fixture.pttl(&key("n", 'r')) > 0);
    assert!(matches!(release(backend, &reader).await, Released::Released));
    assert_eq!(backend.counters().requests - before, 2);
    assert_eq!(fixture.keys(), [key("n", 'f')]);
}

#[tokio::test]
async fn one_of_a_thousand_readers_writes_little_and_the_longest_sets_the_expiry() {
    let fixture = least_privileged().await;
    let (backend, mut readers) = (&fixture.backend, Vec::new());
    for _ in 0..1_000 {
        readers.push(granted(backend, &reading("n", LONG)).await);
    }
    let seen = backend.inspect(&name("n")).await.expect("inspected");
    assert_eq!(seen.holders.iter().filter(|it| it.is_shared && it.token == readers[0].token).count(), 1_000);

    let size = || fixture.server.info("persistence")["aof_current_size"].parse::<u64>().expect("a number");
    let (before, left) = (size(), || Duration::from_millis(fixture.pttl(&key("n", 'l')).unsigned_abs()));
    let longest = granted(backend, &reading("n", LONG * 2)).await;
    assert!(matches!(renew(backend, &readers[0]).await, RenewAnswer::Renewed { .. }));
    assert!(left() > LONG, "{:?}", left());
    release(backend, &longest).await;
    assert!((LONG / 2..=LONG).contains(&left()), "{:?}", left());
    // The owners alone take 32,000 bytes.
    assert!((1..16_000).contains(&(size() - before)), "{} bytes", size() - before);
}

#[tokio::test]
async fn readers_end_with_their_record_and_nobody_joins_without_their_list() {
    let fixture = Fixture::new().await;
    let backend = &fixture.backend;
    let ended = granted(backend, &reading("n", TTL)).await;
    // A forced release by an earlier release leaves the list.
    fixture.server.must(["DEL", &key("n", 'l')]);
    let next = granted(backend, &reading("n", TTL)).await;
    assert!(matches!(renew(backend, &ended).await, RenewAnswer::Lost(LostCause::Taken { .. })));
    assert!(matches!(release(backend, &ended).await, Released::NotHeld { by: Some(_) }));
    assert_eq!(backend.inspect(&name("n")).await.expect("inspected").holders.len(), 1);

    // A reader that joined would free the name under the others.
    fixture.server.must(["DEL", &key("n", 'r')]);
    assert!(matches!(attempt(backend, &reading("n", TTL)).await, Attempt::Held(_)));
    let force = ForceRelease::new(name("n"), next.token, "an operator", "a test", Duration::ZERO, now());
    assert!(matches!(backend.force_release(&force).await, Ok(Released::Released)));
    grant(backend, "n", TTL).await;
}

#[tokio::test]
async fn a_wrong_hint_finds_the_grant_and_the_entry() {
    let fixture = Fixture::new().await;
    let backend = &fixture.backend;
    let (mut reader, mut writer) =
        (granted(backend, &reading("r", TTL)).await, grant(backend, "w", TTL).await);
    (reader.mode, writer.mode) = (Mode::Exclusive, Mode::Shared);
    let waiting = reading("w", TTL);
    let _waiter = backend.waiter(&waiting).await.expect("queued");
    let unhinted = leasehold_core::ReleaseRequest::new(Claim::new(name("w"), waiting.owner, None), now());
    backend.release(&unhinted).await.expect("answered");
    for held in [reader, writer] {
        assert!(matches!(renew(backend, &held).await, RenewAnswer::Renewed { .. }));
        assert!(matches!(release(backend, &held).await, Released::Released));
    }
    // The age of this key is the time since the queue was swept.
    fixture.server.must(["DEL", &key("w", 's')]);
    assert_eq!(fixture.keys(), [key("r", 'f'), key("w", 'f')]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_run_of_readers_is_woken_once_also_after_an_expiry() {
    for has_expired in [false, true] {
        let fixture = Fixture::new().await;
        let (backend, server) = (&fixture.backend, &fixture.server);
        let (writer, mut waiters) = (grant(backend, "n", LONG).await, Vec::new());
        for wanted in
            [reading("n", TTL), reading("n", TTL), reading("n", TTL), request("n", TTL), reading("n", TTL)]
        {
            waiters.push((backend.waiter(&wanted).await.expect("queued"), wanted));
        }
        server.reset_stats();
        if has_expired {
            server.must(["DEL", &key("n", 'l')]);
        } else {
            release(backend, &writer).await;
            assert!(is_notified(&mut waiters[0].0).await);
        }
        granted(backend, &waiters[0].1).await;
        for (waiter, wanted) in &mut waiters[1..3] {
            assert!(is_notified(waiter).await, "expired: {has_expired}");
            granted(backend, wanted).await;
        }
        assert_eq!(
            server.calls("publish"),
            if has_expired { 2 } else { 4 },
            "the readers that wait, and after a release the name's channel"
        );
        let Attempt::Held(seen) = attempt(backend, &waiters[4].1).await else { panic!("it passed a writer") };
        assert!(seen.is_behind_writer && seen.holder.is_some_and(|holder| holder.is_shared));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_last_reader_tells_a_writer_without_a_heartbeat() {
    let fixture = Fixture::new().await;
    let (backend, server) = (&fixture.backend, &fixture.server);
    let mut old = Connection::tcp(server.addr()).expect("connected");
    old.command(["SUBSCRIBE", &key("n", 'c')]).expect("subscribed");
    let wanted = reading("n", TTL);
    let _waiter = backend.waiter(&wanted).await.expect("queued");
    let queue = fixture.value(&key("n", 'q')).expect("a queue");
    server.must(["SET", &key("n", 'q'), &format!("{queue};0123abcd{}", &queue[9..])]);
    let reader = granted(backend, &wanted).await;
    release(backend, &reader).await;
    assert_eq!(old.receive().expect("a message").items()[2].text().as_deref(), Some("0123abcd"));
}

#[tokio::test]
async fn no_reader_joins_at_a_full_memory_or_under_a_seal_but_those_that_hold_stay() {
    let fixture = Fixture::new().await;
    let (backend, server) = (&fixture.backend, &fixture.server);
    backend.prepare().await.expect("the scripts are loaded");
    let mut readers = Vec::new();
    for _ in 0..3 {
        readers.push(granted(backend, &reading("n", TTL)).await);
    }
    let mut refused_as = async |kind: ErrorKind| {
        let error = try_attempt(backend, &reading("n", TTL)).await.expect_err("refused");
        assert_eq!(error.kind(), kind, "{error}");
        let reader = readers.pop().expect("a reader");
        assert!(matches!(renew(backend, &reader).await, RenewAnswer::Renewed { .. }));
        assert!(matches!(release(backend, &reader).await, Released::Released));
    };
    server.must(["CONFIG", "SET", "maxmemory", "1"]);
    refused_as(ErrorKind::Unavailable).await;
    server.must(["CONFIG", "SET", "maxmemory", "0"]);
    backend.raise_floor(None, Token::from_parts(0, Token::NATIVE_MAX).expect("legal")).await.expect("sealed");
    refused_as(ErrorKind::TokenRegression).await;
}

#[tokio::test]
async fn a_login_without_hashes_blocks_nobody_and_keeps_its_exclusive_leases() {
    let fixture = least_privileged().await;
    let (backend, server) = (&fixture.backend, &fixture.server);
    let lost = grant(backend, "n", TTL).await;
    server.must(["DEL", &key("n", 'l')]);
    granted(backend, &reading("n", TTL)).await;
    server.must(["ACL", "SETUSER", "app", "-hget", "-hset"]);
    let error = try_attempt(backend, &reading("m", TTL)).await.expect_err("a right is missing");
    assert!(error.kind() == ErrorKind::PermissionDenied && error.message().contains("hset"), "{error}");
    grant(backend, "m", TTL).await;
    assert!(refusal(backend, "n", TTL).await.holder.is_some_and(|holder| holder.is_shared));
    assert!(matches!(renew(backend, &lost).await, RenewAnswer::Lost(_)));
}
