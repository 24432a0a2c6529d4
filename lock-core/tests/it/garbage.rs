//! Garbage collection: the table of kinds, what goes and what stays, and callers that arrive meanwhile.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures_util::TryStreamExt;
use futures_util::future::poll_immediate;
use leasehold_core::backend::RecordKind;
use leasehold_core::testing::TestStore;
use leasehold_core::{
    AcquireRequest, Attempt, Error, ErrorKind, Fenced, LeaseClient, LeaseName, OwnerId, Schedule, Token,
    Watchdog,
};

use crate::period_keys::{Stepped, large, released_runs, values};
use crate::periods::{DAY, NOON_MS, at_noon, runs};
use crate::support::{both_ways, manual, name};

pub(crate) async fn fenced(client: &LeaseClient) -> Result<Vec<String>, Error> {
    let names = client.backend().facets().movable.expect("movable").fenced_names();
    let mut names: Vec<String> = names.map_ok(|name| name.as_str().to_owned()).try_collect().await?;
    names.sort();
    Ok(names)
}

const POSITION: &str = "leasehold:clean-up";

/// Sets the clock to the next noon, and stores the readings with which earlier collections would have confirmed it.
async fn pass_a_day(store: &TestStore) -> Result<(), Error> {
    let (client, unix_ms) = (store.client(), NOON_MS + 86_400_000);
    store.clock().set_unix_micros(unix_ms * 1_000);
    let position = format!(r#"{{"clock_ms":[0,{}]}}"#, unix_ms - 3_600_000);
    let stored = values(&client)
        .put(&name(POSITION), client.profile().name, position.as_bytes(), Token::FIRST)
        .await?;
    assert_eq!(stored, Fenced::Accepted);
    Ok(())
}

fn reserved_literals(dir: &Path, found: &mut Vec<String>) {
    for path in std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()) {
        if path.is_dir() {
            reserved_literals(&path, found);
            continue;
        }
        let text = std::fs::read_to_string(path).unwrap();
        // Constants that end in `_KEY` are keys of holder metadata, and `leasehold::` begins a tracing target.
        let lines = text.lines().filter(|line| !line.contains("_KEY: &str"));
        let rests = lines.filter_map(|line| line.split_once("\"leasehold:")?.1.split('"').next());
        found.extend(rests.filter(|rest| rest.starts_with(char::is_alphabetic)).map(str::to_owned));
    }
}

#[test]
fn every_internal_name_is_in_the_table_and_in_the_manual() {
    let (root, mut literals) = (Path::new(env!("CARGO_MANIFEST_DIR")), Vec::new());
    reserved_literals(&root.join("src"), &mut literals);
    assert!(literals.iter().any(|literal| literal == "revokes"), "{literals:?}");
    for literal in literals {
        let record = name(&format!("{}{literal}", LeaseName::RESERVED));
        assert!(RecordKind::of(&record).is_some(), "{record} has no rule for removal");
    }
    let manual = std::fs::read_to_string(root.join("../docs/faults/clean-up.md")).unwrap();
    for kind in RecordKind::ALL {
        let record = name(&format!("{}{}n", LeaseName::RESERVED, kind.prefix()));
        assert_eq!(RecordKind::of(&record), Some(*kind));
        assert!(manual.contains(&format!("`{}", kind.prefix())), "the manual lacks {kind:?}");
    }
}

#[tokio::test]
async fn single_use_names_of_every_primitive_leave_nothing() -> Result<(), Error> {
    for store in both_ways(manual) {
        store.clock().set_unix_micros(NOON_MS * 1_000);
        let client = store.client();
        let rival = store.rival()?;
        for index in 0..20 {
            let lock = |what| client.lock(format!("{what}-{index}"));
            lock("plain").run(async |_| ()).await?;
            lock("permit").limit(3).run(async |_| ()).await?;
            let first = lock("read").shared().acquire().await?;
            rival.lock(format!("read-{index}")).shared().run(async |_| ()).await?;
            first.complete().await?;
            client.lock_all([format!("a-{index}"), format!("b-{index}")]).run(async |_| ()).await?;
            client.election(format!("leader-{index}")).run(async |_| ()).await?;
            assert!(runs(lock("key").once_for("k").forget_after(DAY)).await?);
            assert!(runs(lock("daily").once_per(DAY)).await?);
            lock("daily").reset_periods(None).await?;
            let lease = lock("fenced").acquire().await?;
            values(&client).put(lease.name(), "k", b"v", lease.token()).await?;
            lease.complete().await?;
            assert!(client.forget_values(&name(&format!("fenced-{index}"))).await?);
        }
        let before = fenced(&client).await?;
        assert!(
            before.len() >= 20 * 5 && before.iter().all(|record| RecordKind::of(&name(record)).is_some())
        );
        pass_a_day(&store).await?;
        let removed = tokio::spawn(async move { rival.collect_garbage().await }).await.unwrap()?;
        assert!(removed >= before.len() as u64, "{removed}");
        assert_eq!((fenced(&client).await?, client.collect_garbage().await?), (vec![POSITION.to_owned()], 0));
    }
    Ok(())
}

#[tokio::test]
async fn records_in_use_and_those_of_users_stay() -> Result<(), Error> {
    let (store, client) = at_noon()?;
    let permit = client.lock("held").limit(2).acquire().await?;
    client.set_limit(&name("set"), 4).await?;
    assert!(runs(client.lock("daily").once_per(DAY)).await?);
    assert!(runs(client.lock("keys").once_for("kept")).await?);
    for job in ["keys", "running"] {
        assert!(runs(client.lock(job).once_for("expired").forget_after(DAY)).await?);
    }
    let running = client.lock("running").acquire().await?;
    for record in ["mine", "leasehold:of-a-later-release/n", "leasehold:limit/newer"] {
        values(&client).put(&name(record), "limit", b"?", running.token()).await?;
    }
    let before = fenced(&client).await?;
    store.clock().set_unix_micros((NOON_MS + 2 * 86_400_000) * 1_000);
    client.collect_garbage().await?;
    assert_eq!(fenced(&client).await?, before);
    for used in ["running", "held"] {
        assert!(client.forget_values(&name(used)).await.is_err_and(|error| error.is_held()), "{used}");
    }
    let own = client.forget_values(&name("leasehold:limit/set")).await;
    assert!(matches!(&own, Err(Error::Backend(e)) if e.kind() == ErrorKind::ConfigInvalid), "{own:?}");
    assert_eq!(client.limit_of(&name("set")).await?, Some((4, true)));
    permit.complete().await?;
    Ok(running.complete().await?)
}

#[tokio::test]
async fn pages_go_only_when_their_last_key_has() -> Result<(), Error> {
    let (store, client) = at_noon()?;
    released_runs(&client, 0..1).await?;
    for index in 1..=300 {
        assert!(runs(client.lock("n").once_for(large(index)).forget_after(DAY)).await?);
    }
    pass_a_day(&store).await?;
    let before = fenced(&client).await?;
    assert!(before.len() > 4, "{before:?}");
    client.collect_garbage().await?;
    assert_eq!(fenced(&client).await?, before);
    assert_eq!(client.lock("n").reset_periods(Some(Schedule::Key(large(0)))).await?.len(), 1);
    client.collect_garbage().await?;
    assert_eq!(fenced(&client).await?, [POSITION]);
    Ok(())
}

/// A client that stops before each call for fenced values, and before each removal.
fn stepped(store: &TestStore) -> Result<LeaseClient, Error> {
    let watchdog = Watchdog::with_clock(Arc::new(store.clock().clone()))?;
    Ok(LeaseClient::new(Stepped::with_admin(store), &watchdog))
}

#[tokio::test]
async fn a_permit_that_is_taken_at_any_step_of_a_collection_is_counted() -> Result<(), Error> {
    let (mut granted, mut held_up) = (0, 0);
    for steps in 0.. {
        let (store, client) = at_noon()?;
        client.lock("n").limit(2).run(async |_| ()).await?;
        let collector = stepped(&store)?;
        let mut collecting = Box::pin(collector.collect_garbage());
        for _ in 0..steps {
            if let Some(removed) = poll_immediate(&mut collecting).await {
                assert!(removed? > 0 && granted > 2 && held_up > 0, "{granted}, {held_up}");
                return Ok(());
            }
            // The runtime wakes the step that has yielded.
            tokio::task::yield_now().await;
        }
        let lock = client.lock("n").limit(2);
        let mut taking = Box::pin(lock.try_acquire());
        let early = poll_immediate(&mut taking).await.transpose()?;
        collecting.await?;
        *(if early.is_some() { &mut granted } else { &mut held_up }) += 1;
        let permit = match early {
            Some(permit) => permit,
            None => tokio::join!(taking, store.pass(Duration::from_secs(1))).0?,
        };
        let other = client.lock("n").limit(1).try_acquire().await;
        assert!(matches!(other, Err(Error::LimitMismatch { in_use: 2, .. })), "after {steps}: {other:?}");
        permit.complete().await?;
    }
    unreachable!("a collection ends")
}

#[tokio::test(start_paused = true)]
async fn a_caller_outlasts_the_guard_of_a_killed_collection() -> Result<(), Error> {
    let store = TestStore::on_tokio_clock();
    let (client, now) = (store.client(), store.watchdog().context().now());
    let guard =
        AcquireRequest::new(name("leasehold:limit/n"), OwnerId::random(), Duration::from_secs(6), now);
    assert!(matches!(client.backend().acquire(&guard).await?, Attempt::Granted(_)));
    Ok(client.lock("n").limit(2).try_acquire().await?.complete().await?)
}

#[tokio::test]
async fn a_key_that_finishes_at_any_step_of_a_collection_stays_done() -> Result<(), Error> {
    for steps in 0.. {
        let (store, client) = at_noon()?;
        assert!(runs(client.lock("n").once_for("old").forget_after(DAY)).await?);
        pass_a_day(&store).await?;
        let collector = stepped(&store)?;
        let mut collecting = Box::pin(collector.collect_garbage());
        for _ in 0..steps {
            if let Some(removed) = poll_immediate(&mut collecting).await {
                assert!(removed? >= 2 && steps > 4, "{steps}");
                return Ok(());
            }
            // The runtime wakes the step that has yielded.
            tokio::task::yield_now().await;
        }
        assert!(runs(client.lock("n").once_for("new")).await?);
        collecting.await?;
        assert!(client.lock("n").once_for("new").is_done().await?, "after {steps} steps");
    }
    unreachable!("a collection ends")
}

#[tokio::test]
async fn a_late_write_of_an_earlier_guard_harms_no_holder() -> Result<(), Error> {
    for arrives_first in [true, false] {
        let (_store, client) = at_noon()?;
        let record = name("leasehold:limit/n");
        client.lock("n").limit(1).run(async |_| ()).await?;
        let old = values(&client).get(&record, "limit").await?.expect("stored");
        client.collect_garbage().await?;
        assert_eq!(client.limit_of(&name("n")).await?, None);
        let arrive = async |token: Token| values(&client).put(&record, "limit", &old.value, token).await;
        if arrives_first {
            assert_eq!(arrive(old.token).await?, Fenced::Accepted);
        }
        let permits = client.lock("n").limit(3).permits(3).try_acquire().await?;
        assert!(matches!(arrive(old.token).await?, Fenced::Stale(_)));
        assert_eq!(client.limit_of(&name("n")).await?, Some((3, false)));
        permits.complete().await?;
    }
    Ok(())
}

/// Drops `set_limit` at each of its requests, and delivers its last write after a reset and a collection.
#[tokio::test]
async fn a_delayed_pause_cannot_undo_a_reset_after_a_collection() -> Result<(), Error> {
    let (semaphore, record) = (name("n"), name("leasehold:limit/n"));
    let mut delayed = 0;
    for polls in 1.. {
        let (store, client) = at_noon()?;
        let watchdog = Watchdog::with_clock(Arc::new(store.clock().clone()))?;
        let operator = LeaseClient::with_backend(Arc::new(Stepped::with_admin(&store)), &watchdog);
        client.lock("n").limit(2).run(async |_| ()).await?;
        let mut pausing = Box::pin(operator.set_limit(&semaphore, 0));
        let mut is_done = false;
        for _ in 0..polls {
            is_done = is_done || poll_immediate(&mut pausing).await.transpose()?.is_some();
        }
        drop(pausing);
        let is_paused = client.limit_of(&semaphore).await? == Some((0, true));
        let under_way = values(&client).get(&record, "set").await?.filter(|_| !is_paused);
        store.pass(Duration::from_secs(60)).await;
        client.reset_limit(&semaphore).await?;
        client.collect_garbage().await?;
        if let Some(write) = under_way {
            delayed += 1;
            values(&client).put(&record, "limit", &write.value, write.token).await?;
            assert_eq!(client.limit_of(&semaphore).await?, Some((2, false)), "after {polls} polls");
        }
        if is_done {
            assert_eq!(client.limit_of(&semaphore).await?, None, "a confirmed change leaves nothing");
            break;
        }
    }
    assert!(delayed > 0);
    Ok(())
}
