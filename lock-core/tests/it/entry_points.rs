//! The rules of waiting hold for every public way to acquire.

use std::time::Duration;

use leasehold_core::testing::{Call, TestStore, Trouble};
use leasehold_core::{Error, Lease, LeaseClient, LeaseName, NameError, Settings, Token, Wait};
use tokio::time::Instant;

const EXCLUSIVE: [&str; 7] =
    ["acquire", "acquire_observed", "lock", "observed", "lock_all", "election", "once"];
const WAIT: Duration = Duration::from_secs(10);

fn name(text: &str) -> LeaseName {
    text.parse().expect("legal")
}

fn all() -> impl Iterator<Item = &'static str> {
    EXCLUSIVE.into_iter().chain(["shared", "permit"])
}

fn stores(entry: &str) -> impl Iterator<Item = (&str, TestStore)> {
    crate::support::both_ways(TestStore::on_tokio_clock).map(move |store| (entry, store))
}

/// Takes the name `n` and releases it.
async fn take(entry: &str, client: &LeaseClient, settings: Settings) -> Result<(), Error> {
    let (lock, wait) = (client.lock("n").settings(settings.clone()).wait(WAIT), Wait::AtMost(WAIT));
    let lease = match entry {
        "acquire" => client.acquire(&name("n"), &settings, wait).await?,
        "acquire_observed" => client.acquire_observed(&name("n"), &settings, wait, |_| {}).await?,
        "lock" => lock.acquire().await?,
        "observed" => lock.acquire_observed(|_| {}).await?,
        "lock_all" => return client.lock_all(["n"]).settings(settings).wait(WAIT).run(async |_| ()).await,
        "election" => client.election("n").settings(settings).wait(WAIT).campaign().await?,
        "once" => lock.once_for("key").acquire().await?.expect("not done"),
        "shared" => lock.shared().acquire().await?,
        _ => lock.limit(1).acquire().await?,
    };
    Ok(lease.complete().await?)
}

async fn hold(entry: &str, client: &LeaseClient) -> Result<Lease, Error> {
    if entry == "permit" { client.lock("n").limit(1) } else { client.lock("n") }.acquire().await
}

#[tokio::test(start_paused = true)]
async fn a_release_ends_the_wait_at_once() -> Result<(), Error> {
    for (entry, store) in all().flat_map(stores) {
        let (held, client, started) = (hold(entry, &store.client()).await?, store.rival()?, Instant::now());
        let releasing = async {
            tokio::time::sleep(WAIT / 2).await;
            held.complete().await.unwrap();
        };
        tokio::join!(take(entry, &client, Settings::new()), releasing).0?;
        assert!((WAIT / 2..WAIT / 2 + WAIT / 100).contains(&started.elapsed()), "{entry}");
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn the_deadline_ends_the_wait_and_leaves_no_queue_entry() -> Result<(), Error> {
    for (entry, store) in all().flat_map(stores) {
        let (held, client, started) = (hold(entry, &store.client()).await?, store.rival()?, Instant::now());
        let error = take(entry, &client, Settings::new()).await.expect_err(entry);
        assert!(matches!(&error, Error::Held { name: held, .. } if *held == name("n")), "{entry}: {error}");
        assert!((WAIT..WAIT + WAIT / 100).contains(&started.elapsed()), "{entry}");
        assert_eq!(client.inspect(held.name()).await?.waiting, Some(0), "{entry}");
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn an_outage_is_waited_out_until_its_limit_or_the_deadline() -> Result<(), Error> {
    for (failures, limit, end) in
        [(4, None, None), (500, Some(WAIT / 5), Some(WAIT / 5)), (500, None, Some(WAIT))]
    {
        for (entry, store) in all().flat_map(stores) {
            let started = Instant::now();
            (1..=failures).for_each(|nth| _ = store.on(Call::Acquire, nth, Trouble::RequestLost));
            let settings = limit.into_iter().fold(Settings::new(), Settings::outage_limit);
            let (taken, took) = (take(entry, &store.client(), settings).await, started.elapsed());
            match end {
                None => taken?,
                Some(end) => {
                    assert!(matches!(taken, Err(Error::Backend(_))), "{entry}: {taken:?}");
                    assert!((end..end + WAIT / 10).contains(&took), "{entry}: {took:?}");
                }
            }
        }
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_waiting_writer_stops_new_readers() -> Result<(), Error> {
    for (entry, store) in EXCLUSIVE.into_iter().flat_map(stores) {
        let (client, reader) = (store.rival()?, store.client().lock("n").shared());
        let first = reader.acquire().await?;
        let reading = async {
            tokio::time::sleep(Duration::from_millis(50)).await;
            assert!(reader.try_acquire().await.is_err_and(|e| e.is_held()), "a reader overtook {entry}");
            first.complete().await.unwrap();
        };
        tokio::join!(take(entry, &client, Settings::new()), reading).0?;
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_leader_with_a_short_max_hold_gets_to_work() -> Result<(), Error> {
    let election = TestStore::on_tokio_clock().client().election("n").max_hold(Duration::from_secs(1));
    let term = election.campaign().await?;
    assert!(term.run(tokio::time::sleep(Duration::from_millis(800))).await.is_ok());
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_mistaken_name_is_refused_but_its_values_can_be_removed() -> Result<(), Error> {
    let (store, settings) = (TestStore::on_tokio_clock(), Settings::new());
    let client = store.client();
    for (text, why) in [("n ", NameError::SurroundingWhiteSpace), ("redis://:hunter2@h", NameError::Password)]
    {
        let (lock, name) = (client.lock(text), name(text));
        for error in [
            client.try_acquire(&name, &settings).await.err().map(Error::from),
            client.acquire(&name, &settings, Wait::Forever).await.err().map(Error::from),
            client.acquire_observed(&name, &settings, Wait::Forever, |_| {}).await.err().map(Error::from),
            lock.acquire().await.err(),
            lock.acquire_detached(WAIT).await.err(),
            lock.clone().shared().acquire().await.err(),
            lock.clone().limit(2).acquire().await.err(),
            lock.clone().once_for("key").acquire().await.err(),
            client.lock_all(["a", text]).acquire().await.err(),
            client.election(text).campaign().await.err(),
        ] {
            assert!(matches!(error, Some(Error::Name(found)) if found == why), "{text}: {error:?}");
            assert!(!format!("{error:?}").contains("hunter2"));
        }
        let values = client.backend().facets().fenced.expect("fenced values");
        values.put(&name, "key", b"value", Token::FIRST).await?;
        assert!(client.forget_values(&name).await?);
        assert!(lock.reset_keys_older_than(Duration::ZERO).await?.is_empty());
    }
    Ok(())
}
