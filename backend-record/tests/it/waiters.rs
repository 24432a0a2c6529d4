//! The list of waiters, and their notes in the queue's record.

use leasehold_core::{HoldMode, HolderInfo, Mode, Waiter, WaiterView};
use serde_json::{Value, json};

use super::*;

const QUEUE: &str = "queue/job";

/// Joins the queue as a client that has waited for long enough to store its note.
async fn join(
    world: &World,
    client: &RecordBackend,
    label: &str,
    mode: Mode,
) -> (AcquireRequest, Box<dyn Waiter>) {
    let mut request = world.request();
    request.holder_info = HolderInfo::new(label, [("host", "web-1")]).expect("legal");
    (request.mode, request.sent_at) = (mode, request.sent_at - Duration::from_secs(2));
    let waiter = client.waiter(&request).await.expect("queued");
    (request, waiter)
}

async fn list(client: &RecordBackend, name: &LeaseName) -> Vec<(String, HoldMode)> {
    let waiters = client.facets().waiters.expect("offered").waiters(name).await.expect("read");
    waiters.expect("a queue").into_iter().map(|it| (it.label.unwrap_or_default(), it.mode)).collect()
}

fn stored(world: &World) -> String {
    String::from_utf8(world.store.contents.lock().records[QUEUE].1.clone()).expect("text")
}

async fn held(store: Memory) -> (World, RecordBackend, Grant) {
    let world = World::of(store);
    world.clock.advance(TTL);
    let client = world.client().await;
    let grant = granted(client.acquire(&world.request()).await).expect("free");
    (world, client, grant)
}

#[tokio::test]
async fn a_stored_queue_gives_places_modes_and_notes_and_hides_a_pause() {
    let (world, client, grant) = held(Memory::exact()).await;
    let (writer, _waiter) = join(&world, &client, "a/shared", Mode::Exclusive).await;
    let _reader = join(&world, &client, "b", Mode::Shared).await;

    // Earlier releases keep these two fields, and tell a reader by the end of the first.
    let record: Value = serde_json::from_str(&stored(&world)).expect("JSON");
    let read = record["data"]["entries"].as_array().expect("entries");
    let tickets: Vec<&str> = read.iter().map(|entry| entry["ticket"].as_str().expect("text")).collect();
    assert_eq!(tickets.iter().map(|it| it.ends_with("/shared")).collect::<Vec<_>>(), [false, true]);
    let rewritten = ["pause", tickets[0], "c3c3c3c3/shared", tickets[1], "d4d4d4d4"]
        .map(|ticket| json!({ "ticket": ticket, "expires_us": read[0]["expires_us"] }));
    put(&mut world.store.contents.lock(), QUEUE, &json!({ "entries": rewritten }).to_string());

    let (exclusive, shared) = (HoldMode::Exclusive, HoldMode::Shared);
    let expected = [("a/shared", exclusive), ("", shared), ("b", shared), ("", exclusive)]
        .map(|(label, mode)| (label.to_owned(), mode));
    assert_eq!(list(&client, &name()).await, expected);
    client.release(&ReleaseRequest::new(grant.claim(), world.clock.now())).await.expect("released");
    assert!(granted(client.acquire(&writer).await).is_some(), "it is still the first");
    assert_eq!(list(&client, &name()).await, expected[1..]);
}

#[tokio::test]
async fn a_note_is_stored_although_its_entry_needs_no_refresh() {
    let (world, client, _) = held(Memory::coarse()).await;
    let mut request = world.request();
    request.holder_info = HolderInfo::new("a", [("host", "web-1")]).expect("legal");
    let _unnamed = client.waiter(&request).await.expect("queued");
    assert_eq!(list(&client, &name()).await, [(String::new(), HoldMode::Exclusive)]);

    request.sent_at = request.sent_at - Duration::from_secs(2);
    let _named = client.waiter(&request).await.expect("queued");
    assert_eq!(list(&client, &name()).await, [("a".to_owned(), HoldMode::Exclusive)]);

    let before = stored(&world);
    let _unchanged = client.waiter(&request).await.expect("queued");
    assert_eq!(stored(&world), before, "only the first join with the note writes");
}

#[tokio::test]
async fn only_listed_waiters_store_a_note() {
    let (world, client, _) = held(Memory::exact()).await;
    let (labels, mut waiters) = ((0..WaiterView::LISTED_MAX + 5).map(|nth| format!("w{nth}")), Vec::new());
    for label in labels.clone() {
        waiters.push(join(&world, &client, &label, Mode::Exclusive).await);
    }
    let expected = labels.take(WaiterView::LISTED_MAX).map(|label| (label, HoldMode::Exclusive));
    assert_eq!(list(&client, &name()).await, expected.collect::<Vec<_>>());
    assert_eq!(stored(&world).matches("web-1").count(), WaiterView::LISTED_MAX);
    assert_eq!(client.inspect(&name()).await.expect("read").waiting, Some(waiters.len() as u64));
}

#[tokio::test]
async fn notes_take_no_place_away_in_a_small_record() {
    let mut store = Memory::exact();
    store.options.record_bytes_max = 6_000;
    let (world, client, _) = held(store).await;
    let (label, mut waiters) = ("\"".repeat(128), Vec::new());
    for _ in 0..world.store.options.queue_max {
        waiters.push(join(&world, &client, &label, Mode::Shared).await);
    }
    assert_eq!(client.inspect(&name()).await.expect("read").waiting, Some(waiters.len() as u64));
    assert_eq!(list(&client, &name()).await[0].0, label);
}

#[tokio::test]
async fn a_killed_waiter_leaves_nothing() {
    let (world, client, _) = held(Memory::exact()).await;
    // It is never polled again.
    let _killed = join(&world, &world.client().await, "killed", Mode::Exclusive).await;
    assert_eq!(list(&client, &name()).await, [("killed".to_owned(), HoldMode::Exclusive)]);
    world.clock.advance(Duration::from_secs(7));
    assert_eq!(list(&client, &name()).await, []);
    client.facets().admin.expect("offered").collect_garbage().await.expect("collected");
    assert!(!world.store.contents.lock().records.contains_key(QUEUE));
}

#[tokio::test]
async fn a_mailbox_has_no_waiters_and_a_store_without_a_queue_no_list() {
    let (world, client, _) = held(Memory::exact()).await;
    let mailbox: LeaseName = "leasehold:renewals-0/job".parse().expect("a name");
    let posted = json!({ "ticket": "c3c3c3c3/1/2/3", "expires_us": world.clock.unix_micros() + 1_000_000 });
    let key = format!("queue/{}", mailbox.as_str());
    put(&mut world.store.contents.lock(), &key, &json!({ "entries": [posted] }).to_string());
    assert_eq!(list(&client, &mailbox).await, []);

    let mut store = Memory::exact();
    store.options.has_queue = false;
    assert!(World::of(store).client().await.facets().waiters.is_none());
}
