//! What a queue costs the server, and how it works without heartbeats.

use std::time::Duration;

use futures_util::future::{join_all, select};
use leasehold_core::{
    AcquireRequest, Attempt, Contention, ForceRelease, LeaseAdmin as _, LeaseBackend, Waiter, queue_ticket,
};
use leasehold_redis::RedisBackend;
use leasehold_testkit::proxy::Direction;
use leasehold_testkit::redis::{Connection, RedisServer};
use tokio::time::timeout;

use crate::support::*;

const SOON: Duration = Duration::from_secs(20);
/// Outlasts every test, so that only the queue ends a wait.
const LONG: Duration = Duration::from_secs(600);
const ENTRY_BYTES: usize = 22;

async fn join(backend: &RedisBackend, ttl: Duration) -> (AcquireRequest, Box<dyn Waiter>) {
    let wanted = request("n", ttl);
    let waiter = backend.waiter(&wanted).await.expect("queued");
    (wanted, waiter)
}

async fn wait(waiter: &mut Box<dyn Waiter>) {
    waiter.wait(&Contention::new(None, Some(LONG))).await;
}

pub(crate) async fn is_notified(waiter: &mut Box<dyn Waiter>) -> bool {
    timeout(SOON, wait(waiter)).await.expect("its turn");
    waiter.lag().is_some()
}

/// Lets the waiters refresh their entries until `done` ends.
pub(crate) async fn idle(waiters: &mut [Box<dyn Waiter>], done: impl Future) {
    let refreshing = waiters.iter_mut().map(async |waiter| {
        loop {
            wait(waiter).await;
        }
    });
    select(Box::pin(join_all(refreshing)), Box::pin(done)).await;
}

fn queue(fixture: &Fixture) -> String {
    fixture.value(&key("n", 'q')).unwrap_or_default()
}

fn listeners(server: &RedisServer, channel: &str) -> i64 {
    server.must(["PUBSUB", "NUMSUB", channel]).items()[1].integer().expect("a number")
}

pub(crate) fn now_ms(server: &RedisServer) -> u64 {
    let time = server.must(["TIME"]);
    let part = |at: usize| time.items()[at].text().expect("a text").parse::<u64>().expect("a number");
    part(0) * 1_000 + part(1) / 1_000
}

#[tokio::test(flavor = "multi_thread")]
async fn a_release_reaches_the_next_client_and_not_all() {
    let fixture = Fixture::new().await;
    let (mut holder, mut held) = (fixture.backend.clone(), grant(&fixture.backend, "n", LONG).await);
    let mut clients = Vec::new();
    for _ in 0..8 {
        let client = fixture.rival().await;
        clients.push((join(&client, TTL).await, client));
    }
    assert_eq!(listeners(&fixture.server, &key("n", 'c')), 0, "nobody hears every release");
    let inboxes = fixture.server.must(["PUBSUB", "CHANNELS", "lh:default:{\\?*"]);
    assert_eq!(inboxes.items().len(), 8);
    fixture.server.reset_stats();
    for ((wanted, mut waiter), client) in clients {
        release(&holder, &held).await;
        assert!(is_notified(&mut waiter).await);
        let Attempt::Granted(next) = attempt(&client, &wanted).await else { panic!("not its turn") };
        (holder, held) = (client, next);
    }
    assert_eq!(fixture.server.calls("publish"), 2 * 8, "one inbox, and the channel of the name");
    assert!(fixture.keys().iter().all(|key| !key.contains("}:w")), "{:?}", fixture.keys());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_forced_release_reaches_the_inbox_of_the_first_waiter() {
    let fixture = Fixture::new().await;
    let (held, rival) = (grant(&fixture.backend, "n", LONG).await, fixture.rival().await);
    let (_, mut first) = join(&fixture.backend, TTL).await;
    let (_, mut second) = join(&rival, TTL).await;
    first.leave().await;
    let force = ForceRelease::new(name("n"), held.token, "an operator", "a test", Duration::ZERO, now());
    fixture.backend.force_release(&force).await.expect("forced");
    assert!(is_notified(&mut second).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_waiter_behind_an_entry_without_a_heartbeat_hears_its_release() {
    let fixture = Fixture::new().await;
    let server = &fixture.server;
    grant(&fixture.backend, "n", LONG).await;
    server.must(["SET", &key("n", 'q'), &format!(";0123abcd{}", now_ms(server) + 5_900)]);
    let (wanted, mut waiter) = join(&fixture.backend, TTL).await;
    // What a release does where heartbeats are refused.
    server.must(["SET", &key("n", 'q'), &queue(&fixture).split_off(ENTRY_BYTES)]);
    server.must(["DEL", &key("n", 'l')]);
    assert_eq!(server.must(["PUBLISH", &key("n", 'c'), &queue_ticket(&wanted.owner)]).integer(), Some(1));
    assert!(is_notified(&mut waiter).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_distant_waiter_hears_such_a_release_before_its_first_refresh() {
    let fixture = Fixture::new().await;
    let (server, channel) = (&fixture.server, key("n", 'c'));
    grant(&fixture.backend, "n", LONG).await;
    server.must(["SET", &key("n", 'q'), &format!(";0123abcd{}", now_ms(server) + 5_900)]);
    fixture.proxy.latency(Direction::ToClient, Duration::from_millis(300), Duration::ZERO);
    // A waiter that is not polled refreshes nothing.
    let (wanted, mut waiter) = join(&fixture.backend, TTL).await;
    until("it subscribes", SOON, async || (listeners(server, &channel) == 1).then_some(())).await;
    // The name stays held, so only the message can end the wait.
    server.must(["PUBLISH", &channel, &queue_ticket(&wanted.owner)]);
    assert!(is_notified(&mut waiter).await);
    drop(waiter);
    until("it unsubscribes", SOON, async || (listeners(server, &channel) == 0).then_some(())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_waiter_without_an_inbox_is_told_on_the_channel_of_the_name() {
    let fixture = Fixture::new().await;
    let (server, held) = (&fixture.server, grant(&fixture.backend, "n", LONG).await);
    let mut old = Connection::tcp(server.addr()).expect("connected");
    old.command(["SUBSCRIBE", &key("n", 'c')]).expect("subscribed");
    server.must(["SET", &key("n", 'q'), &format!(";0123abcd{}", now_ms(server) + 5_900)]);
    let _behind = join(&fixture.backend, TTL).await;
    release(&fixture.backend, &held).await;
    assert_eq!(old.receive().expect("a message").items()[2].text().as_deref(), Some("0123abcd"));
}

#[tokio::test(flavor = "multi_thread")]
async fn idle_waiters_write_in_proportion_to_their_number() {
    const ROUNDS: u64 = 3;
    let written_by = async |count: u64| {
        let fixture = least_privileged().await;
        grant(&fixture.backend, "n", LONG).await;
        let mut waiters = Vec::new();
        for _ in 0..count {
            waiters.push(join(&fixture.backend, TTL).await.1);
        }
        let server = &fixture.server;
        let size = || server.info("persistence")["aof_current_size"].parse::<u64>().expect("a number");
        let requests = || fixture.backend.counters().requests;
        let (bytes, refreshes) = (size(), requests());
        let is_done = async || (requests() - refreshes >= ROUNDS * count).then_some(());
        idle(&mut waiters, until("all have refreshed", SOON, is_done)).await;
        let per_round = (size() - bytes) * count / (requests() - refreshes);
        // Where heartbeats are refused, a script reads the text alone.
        let (text, now) = (queue(&fixture), now_ms(server));
        let live = text.split(';').skip(1).filter(|entry| entry[8..].parse::<u64>().expect("a time") > now);
        assert_eq!(live.count() as u64, count, "{text} at {now}");
        per_round
    };
    let (few, many) = tokio::join!(written_by(10), written_by(100));
    println!("bytes for a round of refreshes: {few} by 10 waiters, {many} by 100");
    assert!(few > 0 && many <= 12 * few, "{few} bytes by 10 waiters, {many} by 100");
}

#[tokio::test(flavor = "multi_thread")]
async fn dead_entries_go_wherever_they_stand() {
    let fixture = least_privileged().await;
    grant(&fixture.backend, "n", LONG).await;
    let (mut live, mut tickets, mut dead) = (Vec::new(), Vec::new(), Vec::new());
    for _ in 0..3 {
        let (wanted, waiter) = join(&fixture.backend, TTL).await;
        tickets.push(queue_ticket(&wanted.owner));
        live.push(waiter);
        // A waiter that is never polled refreshes nothing.
        dead.push(join(&fixture.backend, Duration::from_secs(1)).await);
    }
    let is_swept = async || (queue(&fixture).len() == 3 * ENTRY_BYTES).then_some(());
    idle(&mut live, until("the dead entries are gone", SOON, is_swept)).await;
    let text = queue(&fixture);
    assert_eq!(text.split(';').skip(1).map(|entry| &entry[..8]).collect::<Vec<_>>(), tickets);
}
