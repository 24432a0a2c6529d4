//! A caller that meets its own lock: after cancelled work, after a dropped guard, and in a nested call.

use std::future::pending;
use std::panic::{AssertUnwindSafe, resume_unwind};
use std::time::Duration;

use futures_util::FutureExt;
use leasehold_core::testing::TestStore;
use leasehold_core::{Error, Lock, Settings, Wait};
use tokio::time::{sleep, timeout};

use crate::support::{both_ways, name};

const S: Duration = Duration::from_secs(1);
const DELAY: Duration = Duration::from_secs(60);

async fn cancel(future: impl Future + Send) {
    assert!(timeout(S, future).await.is_err(), "it has ended by itself");
}

async fn is_nested<T>(acquire: impl Future<Output = Result<T, Error>> + Send) -> bool {
    let ended = timeout(S, acquire).await;
    matches!(ended, Ok(Err(error)) if error.is_held() && error.to_string().contains("not reentrant"))
}

#[tokio::test(start_paused = true)]
async fn a_downgrade_after_cancelled_work_admits_readers_only_after_the_delay() -> Result<(), Error> {
    let store = TestStore::on_tokio_clock();
    let (client, reader) = (store.client(), store.rival()?.lock("n").shared());
    let mut lease = client.lock("n").settings(Settings::new().lock_delay(DELAY)).acquire().await?;
    cancel(lease.run(pending::<()>())).await;
    assert!(timeout(DELAY - S, lease.downgrade()).await.is_err());
    assert!(reader.try_acquire().await.is_err_and(|error| error.is_held()));
    lease.downgrade().await?;
    assert_eq!(reader.try_acquire().await?.token(), lease.token());
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn cancelled_work_keeps_every_kind_of_lock_for_the_delay() -> Result<(), Error> {
    for store in both_ways(TestStore::on_tokio_clock) {
        let (client, rival, settings) = (store.client(), store.rival()?, Settings::new().lock_delay(DELAY));
        let lock = |name| client.lock(name).settings(settings.clone());
        cancel(lock("lock").run(async |_| pending::<()>().await)).await;
        cancel(lock("reader").shared().run(async |_| pending::<()>().await)).await;
        cancel(lock("permits").limit(2).permits(2).run(async |_| pending::<()>().await)).await;
        cancel(lock("job").once_for("key").run(async |_| pending::<Result<(), Error>>().await)).await;
        cancel(client.lock_all(["a", "b"]).settings(settings.clone()).run(async |_| pending::<()>().await))
            .await;
        cancel(client.election("leader").settings(settings.clone()).run(async |_| pending::<()>().await))
            .await;
        let lease = lock("guard").acquire().await?;
        cancel(lease.run(pending::<()>())).await;
        lease.complete().await?;
        let lease = lock("panic").acquire().await?;
        let panics = lease.run(async { resume_unwind(Box::new("the work failed")) });
        assert!(AssertUnwindSafe(panics).catch_unwind().await.is_err());
        lease.complete().await?;

        let names = ["lock", "reader", "job", "a", "b", "leader", "guard", "panic"];
        let locks = [&names.map(|name| rival.lock(name))[..], &[rival.lock("permits").limit(2)]].concat();
        for is_kept in [true, false] {
            sleep(DELAY - S * 10).await;
            for lock in &locks {
                assert_eq!(lock.try_acquire().await.is_err_and(|error| error.is_held()), is_kept, "{lock:?}");
            }
        }
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_job_that_cancels_a_part_of_its_work_still_counts() -> Result<(), Error> {
    let job = TestStore::on_tokio_clock().client().lock("n").once_for("key");
    job.run(async |lease| {
        cancel(lease.run(pending::<()>())).await;
        Ok::<_, Error>(())
    })
    .await?;
    assert!(job.is_done().await?);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_try_follows_the_release_of_a_dropped_guard() -> Result<(), Error> {
    for store in both_ways(TestStore::on_tokio_clock) {
        let client = store.client();
        let (lock, permits) = (client.lock("n"), client.lock("n").limit(3).permits(2));
        for lock in [&lock, &lock, &lock.clone().shared(), &lock, &permits, &permits] {
            drop(lock.try_acquire().await?);
        }
        for _ in 0..2 {
            drop(client.lock_all(["m", "n"]).try_acquire().await?);
            drop(client.acquire(&name("n"), &Settings::new(), Wait::AtMost(Duration::ZERO)).await?);
        }
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_wait_for_the_enclosing_lock_fails_at_once() -> Result<(), Error> {
    for store in both_ways(TestStore::on_tokio_clock) {
        let (outer, _earlier_name) = (store.client().lock("n"), store.rival()?.lock("a").acquire().await?);
        for client in [store.client(), store.rival()?] {
            let inner = client.lock("n");
            let exclusive_waits = async || {
                assert!(is_nested(inner.acquire()).await);
                assert!(is_nested(client.lock_all(["a", "n"]).acquire()).await);
                assert!(is_nested(client.election("n").campaign()).await);
                assert!(is_nested(inner.clone().once_for("key").acquire()).await);
                let low = async { Ok(client.acquire(&name("n"), &Settings::new(), Wait::Forever).await?) };
                assert!(is_nested(low).await);
            };
            outer.run(async |_| exclusive_waits().await).await?;
            outer.clone().shared().run(async |_| exclusive_waits().await).await?;
            store.client().lock_all(["m", "n"]).run(async |_| exclusive_waits().await).await?;
            assert!(outer.run(async |_| is_nested(inner.clone().shared().acquire()).await).await?);
            let two_of_three = |lock: &Lock| lock.clone().limit(3).permits(2);
            assert!(
                two_of_three(&outer).run(async |_| is_nested(two_of_three(&inner).acquire()).await).await?
            );
        }
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_nested_reader_fails_only_behind_a_writer() -> Result<(), Error> {
    for store in both_ways(TestStore::on_tokio_clock) {
        let (reader, writer) = (store.client().lock("n").shared(), store.rival()?.lock("n"));
        let reading = reader.run(async |_| {
            reader.run(async |_| ()).await.expect("readers share the name");
            let writing = tokio::spawn(async move { writer.run(async |_| ()).await });
            sleep(S).await;
            (is_nested(reader.acquire()).await, writing)
        });
        let (has_failed, writing) = reading.await?;
        assert!(has_failed);
        writing.await.expect("no panic")?;
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_wait_that_can_end_is_not_taken_for_a_nested_one() -> Result<(), Error> {
    let [lock, elsewhere] = [(); 2].map(|()| TestStore::on_tokio_clock().client().lock("n"));
    let permit = lock.clone().limit(2);
    // Another store, whose first grant has the same token; a permit that another caller frees.
    for (outer, inner) in [(&lock, &elsewhere), (&permit, &permit)] {
        let nested = outer.run(async |lease| lease.run(inner.run(async |_| ())).await);
        tokio::try_join!(biased; inner.run(async |_| sleep(S).await), nested)?.1??;
    }
    tokio::try_join!(lock.run(async |_| sleep(S).await), lock.run(async |_| sleep(S).await))?;
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_lock_and_a_permit_of_one_name_cannot_be_nested() -> Result<(), Error> {
    for store in both_ways(TestStore::on_tokio_clock) {
        let lock = store.client().lock("n");
        let (permit, reader) = (lock.clone().limit(2), lock.clone().shared());
        for (outer, inner) in [(&lock, &permit), (&reader, &permit), (&permit, &lock), (&permit, &reader)] {
            assert!(outer.run(async |_| is_nested(inner.acquire()).await).await?, "{inner:?} in {outer:?}");
        }
        // The lock waits for the enclosing permit, and a second one would come after it.
        let rival = store.rival()?.lock("n");
        let working = permit.run(async |_| {
            let waiting = tokio::spawn(async move { rival.run(async |_| ()).await });
            sleep(S).await;
            (is_nested(permit.acquire()).await, waiting)
        });
        let (has_failed, waiting) = working.await?;
        assert!(has_failed);
        waiting.await.expect("no panic")?;
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_nested_permit_fails_behind_a_waiter_that_needs_the_enclosing_one() -> Result<(), Error> {
    for store in both_ways(TestStore::on_tokio_clock) {
        let (one, both) = (store.client().lock("n").limit(2), store.rival()?.lock("n").limit(2).permits(2));
        let working = one.run(async |_| {
            let waiting = tokio::spawn(async move { both.run(async |_| ()).await });
            sleep(S).await;
            (is_nested(one.acquire()).await, waiting)
        });
        let (has_failed, waiting) = working.await?;
        assert!(has_failed);
        waiting.await.expect("no panic")?;
    }
    Ok(())
}

/// Only a store that grants permits shows what its later waiters need.
#[tokio::test(start_paused = true)]
async fn a_nested_permit_fails_also_if_that_waiter_is_not_the_first() -> Result<(), Error> {
    let store = TestStore::on_tokio_clock();
    let of = |count| Ok::<_, Error>(store.rival()?.lock("n").limit(3).permits(count));
    let (one, other) = (store.client().lock("n").limit(3), of(1)?.acquire().await?);
    let (first, second) = (of(2)?, of(3)?);
    let working = one.run(async |_| {
        let first = tokio::spawn(async move { first.run(async |_| ()).await });
        sleep(S).await;
        assert!(!is_nested(one.acquire()).await, "the first waiter can do without the enclosing permit");
        let second = tokio::spawn(async move { second.run(async |_| ()).await });
        sleep(S).await;
        (is_nested(one.acquire()).await, first, second)
    });
    let (has_failed, first, second) = working.await?;
    assert!(has_failed && !first.is_finished());
    other.complete().await?;
    first.await.expect("no panic")?;
    second.await.expect("no panic")
}

#[tokio::test(start_paused = true)]
async fn the_wait_for_a_later_name_is_no_lack_of_progress() -> Result<(), Error> {
    let client = TestStore::on_tokio_clock().client();
    let (later, all) = (client.lock("b"), client.lock_all(["a", "b"]).progress_every(S * 10));
    let working = all.run(async |leases| {
        for _ in 0..2 {
            sleep(S * 8).await;
            leases.report_progress();
        }
    });
    tokio::try_join!(biased; later.run(async |_| sleep(S * 8).await), working)?;
    Ok(())
}
