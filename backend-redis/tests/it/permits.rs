//! What the shared suite cannot see of permits: their cost, whom they wake, and clients that take them one by one.

use std::time::Duration;

use leasehold_core::{
    AcquireRequest, Attempt, ErrorKind, HolderInfo, LeaseAdmin as _, LeaseBackend, LeaseClient, Mode,
    Permits, Semaphore, Token,
};
use leasehold_testkit::proxy::{Action, When};
use leasehold_testkit::redis::Connection;

use crate::queue::{is_notified, now_ms};
use crate::support::*;

const LONG: Duration = Duration::from_secs(600);

fn semaphore() -> Semaphore {
    Semaphore::named(&name("n")).expect("short enough")
}

fn wanting(count: u32, limit: u32) -> AcquireRequest {
    let mut wanted = request("n", LONG);
    (wanted.name, wanted.mode) = (semaphore().queue(), Mode::Permits(Permits::new(count, limit)));
    wanted
}

#[tokio::test]
async fn a_permit_takes_two_requests_and_a_refusal_writes_nothing() {
    let fixture = least_privileged().await;
    let backend = &fixture.backend;
    backend.prepare().await.expect("the scripts are loaded");
    let mut outdated = wanting(1, 4);
    outdated.limit_record = Some(b"another".as_slice().into());
    assert!(matches!(attempt(backend, &outdated).await, Attempt::Held(seen) if seen.is_outdated));
    assert!(matches!(attempt(backend, &wanting(1, 0)).await, Attempt::Held(seen) if !seen.is_outdated));
    assert_eq!(fixture.keys(), [""; 0]);
    let before = backend.counters().requests;
    let permit = granted(backend, &wanting(1, 4)).await;
    release(backend, &permit).await;
    assert_eq!((permit.name, backend.counters().requests - before), (semaphore().permit(0), 2));
    assert_eq!(fixture.keys(), [key("n%23permit-0", 'f')]);
}

#[tokio::test]
async fn a_permit_without_a_token_takes_back_the_others() {
    let fixture = Fixture::new().await;
    let (backend, last) = (&fixture.backend, Token::from_parts(0, Token::NATIVE_MAX).expect("legal"));
    backend.raise_floor(Some(&semaphore().permit(2)), last).await.expect("raised");
    let error = try_attempt(backend, &wanting(3, 3)).await.expect_err("exhausted");
    assert_eq!(error.kind(), ErrorKind::TokenRegression, "{error}");
    assert!(fixture.keys().iter().all(|key| key.ends_with(":f")), "{:?}", fixture.keys());
}

#[tokio::test(flavor = "multi_thread")]
async fn each_release_wakes_one_more_waiter_before_any_has_come() {
    let fixture = least_privileged().await;
    let (backend, mut held, mut waiters) = (&fixture.backend, Vec::new(), Vec::new());
    for _ in 0..3 {
        held.push(granted(backend, &wanting(1, 3)).await);
    }
    for wanted in [wanting(2, 3), wanting(1, 3), wanting(1, 3)] {
        waiters.push((backend.waiter(&wanted).await.expect("queued"), wanted));
    }
    for permit in &held {
        release(backend, permit).await;
    }
    for (waiter, _) in &mut waiters[..2] {
        assert!(is_notified(waiter).await);
    }
    let Attempt::Held(seen) = attempt(backend, &waiters[2].1).await else { panic!("it passed the others") };
    assert_eq!(seen.largest_ahead, 2);
    assert_eq!(granted(backend, &waiters[1].1).await.name, semaphore().permit(2));
    assert_eq!(granted(backend, &waiters[0].1).await.further.len(), 1);
    assert!(fixture.keys().iter().all(|key| !key.contains("}:a")), "{:?}", fixture.keys());
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_that_take_permits_one_by_one_keep_their_places() {
    let fixture = Fixture::new().await;
    let (backend, server) = (&fixture.backend, &fixture.server);
    let mut first = request("n", LONG);
    first.name = semaphore().queue();
    first.holder_info = HolderInfo::new("old", [("leasehold.permits", "2")]).expect("legal");
    let gate = granted(backend, &first).await;
    let wanted = wanting(1, 2);
    assert!(matches!(attempt(backend, &wanted).await, Attempt::Held(seen) if seen.largest_ahead == 2));
    let mut waiter = backend.waiter(&wanted).await.expect("queued");

    let of_queue = |what| key(&semaphore().queue().percent_encoded(), what);
    let mut old = Connection::tcp(server.addr()).expect("connected");
    let queue = fixture.value(&of_queue('q')).expect("a queue");
    server.must(["SET", &of_queue('q'), &format!("{queue};0123abcd{}", now_ms(server) + 5_900)]);
    grant(backend, semaphore().permit(0).as_str(), LONG).await;
    release(backend, &gate).await;
    assert!(is_notified(&mut waiter).await);
    old.command(["SUBSCRIBE", &of_queue('c')]).expect("subscribed");
    granted(backend, &wanted).await;
    // No permit is free, but the queue's lease is.
    assert_eq!(old.receive().expect("a message").items()[2].text().as_deref(), Some("0123abcd"));
}

#[tokio::test]
async fn a_permit_of_an_idle_semaphore_costs_few_commands() {
    const ROUNDS: u64 = 20;
    let fixture = least_privileged().await;
    let lock = LeaseClient::new(fixture.backend.clone(), &fixture.watchdog).lock("n").limit(1_000);
    lock.run(async |_| ()).await.expect("the limit is stored");
    fixture.server.must(["CONFIG", "RESETSTAT"]);
    for _ in 0..ROUNDS {
        lock.run(async |_| ()).await.expect("free");
    }
    let stats = fixture.server.must(["INFO", "commandstats"]).text().expect("a text");
    let calls = stats.lines().filter_map(|line| line.split(['=', ',']).nth(1)?.parse::<u64>().ok());
    let each = calls.sum::<u64>() / ROUNDS;
    println!("{each} commands per permit");
    assert!((2..=30).contains(&each), "{stats}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_whose_reply_was_lost_finds_its_permit_behind_free_ones() {
    let fixture = Fixture::new().await;
    let [lock, rivals] = [fixture.backend.clone(), fixture.rival().await]
        .map(|backend| LeaseClient::new(backend, &fixture.watchdog).lock("n").limit(100));
    lock.run(async |_| ()).await.expect("the limit is stored");
    let low = rivals.permits(20).acquire().await.expect("free");
    let reply = fixture.proxy.once(When::reply_to_request().containing("permit-"), Action::Hold);
    let losing = async {
        until("the permit is granted", TTL, async || (reply.hits() == 1).then_some(())).await;
        low.complete().await.expect("released");
        fixture.proxy.cut();
    };
    let (permit, ()) = tokio::join!(lock.acquire(), losing);
    assert_eq!(*permit.expect("granted again").name(), semaphore().permit(20));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_login_that_may_not_read_a_semaphore_takes_no_lock_beside_its_permits() {
    use leasehold_core::{Error, ErrorKind, LeaseClient};

    let fixture = least_privileged().await;
    let client = LeaseClient::new(fixture.backend.clone(), &fixture.watchdog);
    let _permit = client.lock("pool").limit(1).try_acquire().await.expect("granted");
    fixture.server.must(["ACL", "SETUSER", "app", "-hget"]);
    let refused = client.lock("pool").try_acquire().await;
    assert!(
        matches!(&refused, Err(Error::Backend(e)) if e.kind() == ErrorKind::PermissionDenied),
        "{refused:?}"
    );
    client.lock("other").try_acquire().await.expect("granted").release().await.expect("released");
}
