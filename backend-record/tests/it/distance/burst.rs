//! Many readers or callers for permits in one client.

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use leasehold_core::{Error, Lock};
use tokio::time::{Instant, timeout};

use super::*;

const SECOND: Duration = Duration::from_secs(1);

/// The requests for each of `tasks` that arrive while `blocker` holds the name.
async fn requests_per_task(
    batch: usize,
    tasks: usize,
    task: fn(Lock) -> Lock,
    blocker: fn(Lock) -> Lock,
) -> f64 {
    let far = Far::new(NEAR, batch);
    let first = blocker(far.client().await.lock("doc")).acquire().await.expect("free");
    let lock = task(far.client().await.lock("doc"));
    let burst: FuturesUnordered<_> = (0..tasks).map(|_| lock.run(async |_| sleep(NEAR).await)).collect();
    let unblock = async {
        sleep(SECOND).await;
        first.complete().await.expect("released");
    };
    let served = timeout(SECOND * tasks as u32, burst.for_each(async |ran| ran.expect("served")));
    tokio::join!(served, unblock).0.expect("all are served");
    far.server.lock().requests as f64 / tasks as f64
}

#[tokio::test(start_paused = true)]
async fn requests_grow_linearly_with_readers() {
    for (batch, tasks) in [(1, 30), (128, 40)] {
        let each = async |tasks| requests_per_task(batch, tasks, Lock::shared, |writer| writer).await;
        let (few, many) = (each(tasks).await, each(tasks * 10).await);
        assert!(many <= few * 1.5, "{batch}: {few} and {many}");
    }
}

#[tokio::test(start_paused = true)]
async fn requests_grow_linearly_with_callers_for_permits() {
    let each =
        async |tasks| requests_per_task(128, tasks, |it| it.limit(4), |it| it.limit(4).permits(4)).await;
    let (few, many) = (each(30).await, each(300).await);
    assert!(many <= few * 1.5, "{few} and {many}");
}

#[tokio::test(start_paused = true)]
async fn readers_beyond_the_stores_queue_time_out_as_held() {
    let far = Far::new(NEAR, 128);
    let _writer = far.client().await.lock("doc").acquire().await.expect("free");
    let (lock, began) = (far.client().await.lock("doc").shared().wait(SECOND * 10), Instant::now());
    for result in join_all((0..200).map(|_| lock.acquire())).await {
        assert!(result.as_ref().is_err_and(Error::is_held), "{result:?}");
    }
    assert!(began.elapsed() < SECOND * 12, "{:?}", began.elapsed());
}

#[tokio::test(start_paused = true)]
async fn the_outage_limit_ends_all_readers_of_a_burst() {
    let far = Far::new(NEAR, 128);
    let lock = far.client().await.lock("doc").settings(Settings::new().outage_limit(SECOND * 3)).shared();
    far.server.lock().round_trip = SECOND * 600;
    let burst = join_all((0..100).map(|_| lock.acquire()));
    for result in timeout(SECOND * 10, burst).await.expect("in time") {
        assert!(matches!(result, Err(Error::Backend(_))), "{result:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_reader_passes_one_that_is_no_longer_polled() {
    let far = Far::new(NEAR, 128);
    let lock = far.client().await.lock("doc").shared();
    let mut forgotten = Box::pin(lock.acquire());
    assert!(poll_immediate(&mut forgotten).await.is_none());
    drop(timeout(SECOND * 5, lock.try_acquire()).await.expect("in time").expect("granted"));
}

#[tokio::test(start_paused = true)]
async fn distant_readers_that_have_not_asked_yet_time_out_as_held() {
    let far = Far::new(NEAR * 16, 128);
    let _writer = far.client().await.lock("doc").acquire().await.expect("free");
    let lock = far.client().await.lock("doc").shared().wait(SECOND / 2);
    for result in join_all((0..100).map(|_| lock.acquire())).await {
        assert!(result.as_ref().is_err_and(Error::is_held), "{result:?}");
    }
}
