//! leasehold and client-go on one Lease. kube-scheduler is the client-go candidate.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use leasehold_core::{LeaseBackend, LeaseClient, Renewal};
use leasehold_testkit::Proc;
use serde_json::{Value, json};

use crate::support::{SERVER, file, lease_path, request};
use crate::{TTL, WATCHDOG, WITHIN, acquire, admin, until};

/// Of the scheduler's Lease.
const DURATION: Duration = Duration::from_secs(6);

struct Scheduler {
    proc: Proc,
    log: PathBuf,
}

impl Scheduler {
    async fn campaigning(namespace: &str) -> Self {
        let log = file("");
        let scheduler =
            Scheduler { proc: SERVER.scheduler(namespace, "office", &log).expect("started"), log };
        until("the scheduler campaigns", async || scheduler.said("attempting to acquire").then_some(()))
            .await;
        scheduler
    }

    fn said(&self, words: &str) -> bool {
        std::fs::read_to_string(&self.log).expect("a log").to_lowercase().contains(words)
    }

    fn has_led(&self) -> bool {
        self.said("successfully acquired lease")
    }
}

async fn holder(namespace: &str) -> Value {
    request("GET", &lease_path(namespace, "office"), Value::Null).await.1["spec"]["holderIdentity"].clone()
}

#[tokio::test]
async fn each_excludes_the_other_and_takes_over_after_a_release_or_a_crash() {
    let client = LeaseClient::new(admin("both").await, &WATCHDOG);
    let ours = client.lock("office").ttl(DURATION).try_acquire().await.expect("free");
    let scheduler = Scheduler::campaigning("both").await;
    tokio::time::sleep(DURATION * 2).await;
    ours.check().expect("still held");
    assert!(!scheduler.has_led());

    let first = ours.token();
    ours.release().await.expect("released");
    until("the scheduler leads", async || scheduler.has_led().then_some(())).await;
    let shown = client.election("office").leader().await.expect("readable").expect("a leader");
    assert_eq!(holder("both").await, shown.info.label());
    let waiting = tokio::spawn(async move { client.lock("office").acquire().await.expect("granted") });
    let began = Instant::now();
    while began.elapsed() < DURATION * 5 / 2 {
        assert!(acquire(&admin("both").await, "office", TTL).await.expect("an answer").is_none());
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
    assert!(!waiting.is_finished());

    assert!(scheduler.proc.kill());
    let ours = tokio::time::timeout(WITHIN, waiting).await.expect("taken over").expect("no panic");
    assert!(ours.token() > first);
}

#[tokio::test]
async fn each_takes_over_from_a_dead_holder_of_the_other_kind() {
    let store = admin("dead").await;
    let long = acquire(&store, "office", TTL).await.expect("an answer").expect("free");
    let scheduler = Scheduler::campaigning("dead").await;
    let last = Renewal::new(long.claim(), DURATION, WATCHDOG.context().now());
    store.renew(std::slice::from_ref(&last)).await.remove(0).expect("renewed");
    until("the scheduler leads", async || scheduler.has_led().then_some(())).await;
    assert!(WATCHDOG.context().now() >= last.sent_at + DURATION, "taken before the expiry");

    assert!(scheduler.proc.kill());
    // Each try is a new process, which has seen nothing before.
    let try_once = async || acquire(&admin("dead").await, "office", TTL).await.expect("an answer");
    assert!(until("a single try succeeds", try_once).await.token > long.token);
}

#[tokio::test]
async fn a_holder_repairs_a_stale_release_and_notices_a_takeover_by_its_watch() {
    let (client, path) = (LeaseClient::new(admin("stale").await, &WATCHDOG), lease_path("stale", "office"));
    let ours = client.lock("office").ttl(TTL).try_acquire().await.expect("free");
    let identity = holder("stale").await;
    request("PATCH", &path, json!({"spec": {"holderIdentity": "", "leaseDurationSeconds": 1}})).await;
    until("the holder is back", async || (holder("stale").await == identity).then_some(())).await;
    // Joins the repair if that is still in flight.
    ours.renew().await.expect("still held");
    request("PATCH", &path, json!({"spec": {"holderIdentity": "go-1", "leaseTransitions": 1}})).await;
    tokio::time::timeout(WITHIN, ours.lost()).await.expect("told of the loss");
    assert_eq!(holder("stale").await, "go-1");
}
