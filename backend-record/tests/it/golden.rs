//! Record format 1. `golden.jsonl` has the records of [`write_every_kind`] as released in 5e4a0d5, and never changes.

use leasehold_core::{Claim, Fenced, ForceRelease, HolderInfo, LostCause, RenewAnswer, Renewal, Waiter};
use serde_json::Value;

use super::*;

const GOLDEN: &str = include_str!("golden.jsonl");
const VALUE: &[u8] = b"\x00\xfb\xff\xfe";
const KEPT_FOR: Duration = Duration::from_secs(7);
const HOLDER: u8 = 0xa1;
const WAITER: u8 = 0xb2;

fn info() -> HolderInfo {
    HolderInfo::new("wéb \"1\"", [("job", "東京")]).expect("legal")
}

/// The token of every grant but the collected one.
fn token() -> Token {
    Token::from_parts(1, 1_790_000_001_654_321).expect("a token")
}

fn request(world: &World, name: &str, owner: u8) -> AcquireRequest {
    let (name, owner) = (name.parse().expect("a name"), OwnerId::from_bytes([owner; 16]));
    let mut request = AcquireRequest::new(name, owner, TTL, world.clock.now());
    request.holder_info = info();
    request
}

/// Returns the waiter, whose entry ends with it.
async fn write_every_kind(world: &World, client: &RecordBackend) -> Box<dyn Waiter> {
    let (admin, fenced) = (client.facets().admin.expect("offered"), client.facets().fenced.expect("offered"));
    let take = async |name| granted(client.acquire(&request(world, name, HOLDER)).await).expect("free");
    let release = async |grant: Grant, keep_for| {
        let mut release = ReleaseRequest::new(grant.claim(), world.clock.now());
        release.keep_for = keep_for;
        client.release(&release).await.expect("released");
    };
    admin.raise_epoch().await.expect("raised");
    release(take("collected").await, Duration::ZERO).await;
    admin.collect_garbage().await.expect("collected");
    world.clock.advance(Duration::from_secs(1));

    release(take("free").await, Duration::ZERO).await;
    release(take("kept").await, KEPT_FOR).await;
    let forced = ForceRelease::new(
        take("forced").await.name,
        token(),
        "ops",
        "rack 7",
        std::time::Duration::ZERO,
        world.clock.now(),
    );
    admin.force_release(&forced).await.expect("forced");
    let mut joint = request(world, "joint", HOLDER);
    joint.is_joint = true;
    granted(client.acquire(&joint).await).expect("free");
    let put = fenced.put(&take("job").await.name, "a/ключ", VALUE, token()).await;
    assert_eq!(put.expect("stored"), Fenced::Accepted);
    client.waiter(&request(world, "job", WAITER)).await.expect("queued")
}

fn golden() -> impl Iterator<Item = (String, Value, &'static str)> {
    GOLDEN.lines().map(|line| {
        let record: Value = serde_json::from_str(line).expect("JSON");
        (record["key"].as_str().expect("a key").to_owned(), record, line)
    })
}

#[tokio::test]
async fn every_released_field_is_still_written() {
    let world = World::of(Memory::exact());
    let client = world.client().await;
    let _waiter = write_every_kind(&world, &client).await;
    let records = world.store.contents.lock().records.clone();
    assert_eq!(records.len(), golden().count());
    for (key, released, _) in golden() {
        let written: Value = serde_json::from_slice(&records[&key].1).expect("JSON");
        assert!(
            written["format"] == 1 && written["key"] == key && written["write_id"].is_string(),
            "{written}"
        );
        for (field, value) in released["data"].as_object().expect("an object") {
            // The release marked a joint grant for the readers that would join it. Only a first reader is pending now.
            let value = if key == "lease/joint" && field == "is_pending" { &Value::Null } else { value };
            assert_eq!(&written["data"][field], value, "{field} of {key}");
        }
    }
}

#[tokio::test]
async fn released_records_keep_their_meaning() {
    let world = World::of(Memory::exact());
    world.clock.advance(Duration::from_secs(1));
    world.store.contents.lock().records =
        golden().map(|(key, _, line)| (key, ("1".to_owned(), line.into()))).collect();
    let client = world.client().await;
    let claim = |name| -> Claim { Grant::of(&request(&world, name, HOLDER), token()).claim() };
    let renew =
        async |name| client.renew(&[Renewal::new(claim(name), TTL, world.clock.now())]).await.remove(0);
    let take = async |name, owner| granted(client.acquire(&request(&world, name, owner)).await);

    let held = client.inspect(&name()).await.expect("read");
    let holder = held.holder().expect("held");
    assert_eq!(
        (holder.token, &holder.info, holder.acquired_unix_ms),
        (token(), &info(), Some(1_790_000_001_654))
    );
    assert_eq!((held.free_in, held.waiting), (Some(TTL), Some(1)));
    let kept = client.inspect(&claim("kept").name).await.expect("read");
    assert_eq!((kept.holders.len(), kept.free_in), (0, Some(KEPT_FOR)));
    for name in ["job", "joint"] {
        assert!(take(name, WAITER).await.is_none(), "{name}");
        assert!(matches!(renew(name).await, Ok(RenewAnswer::Renewed { .. })), "{name}");
    }
    let Ok(RenewAnswer::Lost(LostCause::Revoked { by, reason, .. })) = renew("forced").await else {
        panic!("the forced release is forgotten")
    };
    assert_eq!([by, reason], ["ops", "rack 7"]);
    assert!(take("free", WAITER).await.expect("free").token > token());
    assert_eq!(take("collected", WAITER).await.expect("free").token.epoch(), 1);

    client.release(&ReleaseRequest::new(claim("job"), world.clock.now())).await.expect("released");
    assert!(take("job", 0xc3).await.is_none() && take("job", WAITER).await.is_some(), "the queue decides");

    let fenced = client.facets().fenced.expect("offered");
    let stored = fenced.get(&name(), "a/ключ").await.expect("read").expect("stored");
    assert_eq!((&*stored.value, stored.token), (VALUE, token()));
    let stale = fenced.advance(&name(), Token::FIRST).await.expect("read");
    assert!(matches!(stale, Fenced::Stale(stale) if stale.highest == token()));
}
