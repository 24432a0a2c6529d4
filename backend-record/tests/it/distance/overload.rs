//! More calls than the connections can carry.

use leasehold_core::Error;
use tokio::time::Instant;

use super::*;

const SLOW: Duration = Duration::from_millis(400);
const SECOND: Duration = Duration::from_secs(1);
const SECONDS: u32 = 45;
/// Locks a second: four connections answer ten requests, and a lock takes four.
const CAPACITY: f64 = 2.5;
const RATE: u32 = 8;

/// Slows the store down, and starts [`RATE`] acquires a second. Returns the number of grants, and the longest call.
#[allow(clippy::future_not_send)] // Send whenever `acquire` is
async fn flood(far: &Far, acquire: impl AsyncFn(u32) -> Result<Lease, Error>) -> (usize, Duration) {
    far.server.lock().round_trip = SLOW;
    let calls = join_all((0..RATE * SECONDS).map(async |at| {
        sleep(SECOND * at / RATE).await;
        let began = Instant::now();
        (acquire(at).await.map(drop), began.elapsed())
    }));
    let calls = calls.await;
    let errors: Vec<_> = calls.iter().filter_map(|call| call.0.as_ref().err()).collect();
    assert!(!errors.is_empty(), "no call was refused");
    for error in &errors {
        let Error::Backend(error) = error else { panic!("{error}") };
        assert!(error.effect() == Effect::None && error.message().contains("overloaded"), "{error}");
    }
    (calls.len() - errors.len(), calls.iter().map(|call| call.1).max().expect("calls"))
}

fn assert_capacity_is_used(granted: usize) {
    assert!(granted as f64 >= CAPACITY * f64::from(SECONDS) * 0.8, "{granted} were granted");
}

#[tokio::test(start_paused = true)]
async fn the_excess_fails_in_time_and_the_rest_uses_the_connections() {
    let far = Far::new(NEAR, 128);
    let client = far.client().await;
    let (granted, longest) =
        flood(&far, async |at| client.lock(at.to_string()).wait(SECOND).acquire().await).await;
    assert!(longest <= SECOND * 8, "{longest:?}");
    assert_capacity_is_used(granted);
}

#[tokio::test(start_paused = true)]
async fn a_given_timeout_bounds_each_call_and_leaves_it_time_to_succeed() {
    let far = Far::new(NEAR, 128);
    let client =
        LeaseClient::with_operation_timeout(Arc::new(far.backend().await), far.time.watchdog(), SECOND * 5);
    let (granted, longest) = flood(&far, async |at| client.lock(at.to_string()).try_acquire().await).await;
    assert!(longest <= SECOND * 5, "{longest:?}");
    assert_capacity_is_used(granted);
}

#[tokio::test(start_paused = true)]
async fn a_given_timeout_is_not_extended_by_answers() {
    let far = Far::new(SECOND * 3 / 2, 128);
    let client =
        LeaseClient::with_operation_timeout(Arc::new(far.backend().await), far.time.watchdog(), SECOND * 2);
    let began = Instant::now();
    client.lock("job").try_acquire().await.expect_err("three requests do not fit");
    assert_eq!(began.elapsed().as_secs(), 2);
}

#[tokio::test(start_paused = true)]
async fn readers_of_one_name_fail_in_time() {
    let far = Far::new(NEAR, 128);
    let lock = far.client().await.lock("doc").shared();
    let held = Mutex::new(Vec::new());
    far.server.lock().round_trip = SLOW / 4;
    let began = Instant::now();
    join_all((0..100).map(async |_| match lock.try_acquire().await {
        Ok(lease) => held.lock().push(lease),
        Err(error) => assert!(error.to_string().contains("overloaded"), "{error}"),
    }))
    .await;
    assert!(began.elapsed() <= SECOND * 6 && held.lock().len() >= 10, "{:?}", began.elapsed());
}

#[tokio::test(start_paused = true)]
async fn a_release_overtakes_the_acquires() {
    let far = Far::new(NEAR, 128);
    let client = far.client().await;
    let lease = client.lock("held").try_acquire().await.expect("free");
    let release = async {
        sleep(SECOND * 20).await;
        tokio::time::timeout(SLOW * 5, lease.complete()).await.expect("in time").expect("released");
    };
    tokio::join!(flood(&far, async |at| client.lock(at.to_string()).try_acquire().await), release);
}

#[tokio::test(start_paused = true)]
async fn a_renewal_gets_the_only_connection_of_a_full_server() {
    let mut far = Far::new(NEAR, 128);
    (far.options.has_connection_limit, far.options.connections) = (true, 10);
    far.server.lock().connections_max = Some(1);
    let client = far.client().await;
    let lease = client.lock("held").try_acquire().await.expect("free");
    far.server.lock().round_trip = SLOW;
    join_all((0..RATE * SECONDS).map(async |at| {
        sleep(SECOND * at / RATE).await;
        assert!(lease.renewal_error().is_none(), "{:?}", lease.renewal_error());
        drop(client.lock(at.to_string()).try_acquire().await);
    }))
    .await;
    lease.check().expect("renewed");
}

#[tokio::test(start_paused = true)]
async fn a_task_behind_one_that_has_no_answer_does_not_report_the_name_as_held() {
    let far = Far::new(NEAR, 128);
    let lock = far.client().await.lock("job").wait(SECOND / 4);
    far.server.lock().round_trip = SECOND * 60;
    for result in join_all([lock.acquire(), lock.acquire()]).await {
        assert!(matches!(result, Err(Error::Backend(_))), "{result:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_record_of_finished_work_goes_ahead_of_acquires() {
    let far = Far::new(NEAR, 128);
    let client = far.client().await;
    let job = client.lock("invoice").once_for("7");
    let lease = job.acquire().await.expect("granted").expect("not done");
    let recording = async {
        sleep(SECOND * 10).await;
        let began = Instant::now();
        job.mark_done(&lease).await.expect("recorded");
        began.elapsed()
    };
    let flooding = flood(&far, async |at| client.lock(at.to_string()).wait(SECOND).acquire().await);
    let (took, _) = tokio::join!(recording, flooding);
    assert!(took < SECOND * 15, "{took:?}");
}

#[tokio::test(start_paused = true)]
async fn a_short_wait_behind_a_failing_task_does_not_report_the_name_as_held() {
    let far = Far::new(NEAR, 128);
    let lock = far.client().await.lock("job");
    far.server.lock().refusal = Some(StoreError::refused(ErrorKind::Unavailable, "down"));
    let (first, second) = (lock.clone().wait(SECOND), lock.wait(SECOND / 4));
    for result in join_all([first.acquire(), second.acquire()]).await {
        assert!(matches!(result, Err(Error::Backend(_))), "{result:?}");
    }
}
