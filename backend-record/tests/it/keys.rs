//! The keys of `once_for`, which a record store writes by swaps.

use leasehold_core::{Error, FencedStore, LeaseClient};
use serde_json::{Value, json};

use super::*;

const LIST: &str = "leasehold:once-for/n";

fn key(index: usize) -> String {
    format!("inv-{index:07}")
}

async fn runs(client: &LeaseClient, index: usize) -> Result<bool, Error> {
    Ok(client.lock("n").once_for(key(index)).run(async |_| Ok::<_, Error>(())).await?.is_some())
}

fn values(client: &LeaseClient) -> &dyn FencedStore {
    client.backend().facets().fenced.expect("values")
}

/// Replaces the list, as runs of 5e4a0d5 do.
async fn put_list(client: &LeaseClient, keys: std::ops::Range<usize>) -> Result<(), Error> {
    let now_ms = 1_800_000_000_000_u64;
    let runs =
        Vec::from_iter(keys.map(|it| json!({ "per": "key", "label": key(it), "requested_unix_ms": now_ms })));
    let list = json!({ "format": 1, "requested_unix_ms": now_ms, "runs": runs }).to_string();
    let lease = client.lock("n").acquire().await?;
    values(client).put(&LIST.parse()?, "done", list.as_bytes(), lease.token()).await?;
    Ok(lease.complete().await?)
}

#[tokio::test]
async fn a_key_among_300_logs_under_80_kb_and_released_clients_share_the_list() -> Result<(), Error> {
    let world = World::of(Memory::exact());
    let client = LeaseClient::new(world.client().await, &world.watchdog);
    put_list(&client, 0..200).await?;
    for index in 200..320 {
        if index == 300 {
            world.store.contents.lock().logged_bytes = 0;
        }
        assert!(runs(&client, index).await?);
    }
    let each = world.store.contents.lock().logged_bytes / 20;
    // A server adds about 2 KB of its own.
    assert!(each <= 76_000, "{each} bytes for a key");

    let list = values(&client).get(&LIST.parse()?, "done").await?.expect("a list").value;
    let list: Value = serde_json::from_slice(&list).expect("JSON");
    let labels = list["runs"].as_array().expect("runs").iter().map(|run| run["label"].clone());
    assert!(labels.eq((120..320).map(key)));
    assert_eq!(client.lock("n").finished_periods().await?.len(), 320);
    put_list(&client, 320..520).await?;
    assert!(!runs(&client, 119).await? && runs(&client, 520).await?);
    assert_eq!(client.lock("n").finished_periods().await?.len(), 521);
    Ok(())
}

#[tokio::test]
async fn a_former_holders_key_that_arrives_at_any_request_is_kept() -> Result<(), Error> {
    let mut outcomes = Vec::new();
    for nth in 1..=6 {
        let world = World::of(Memory::exact());
        let client = LeaseClient::new(world.client().await, &world.watchdog);
        let record = format!("values/{LIST}");
        let stored = || world.store.contents.lock().records[&record].clone();
        assert!(runs(&client, 0).await?);
        let before = stored();
        put_list(&client, 0..2).await?;
        let late = stored();
        world.store.contents.lock().records.insert(record.clone(), before.clone());

        let lease = client.lock("n").acquire().await?;
        let (mut requests, (arrived, arrivals)) = (0, std::sync::mpsc::channel());
        world.store.contents.lock().during_request = Some(Box::new(move |contents| {
            requests += 1;
            if requests == nth && contents.records[&record] == before {
                contents.records.insert(record.clone(), late.clone());
                arrived.send(()).expect("the test waits");
            }
        }));
        client.lock("n").once_for(key(2)).mark_done(&lease).await?;
        outcomes.push((arrivals.try_recv().is_ok(), client.lock("n").finished_periods().await?.len()));
    }
    assert_eq!(outcomes, [(true, 3); 6]);
    Ok(())
}
