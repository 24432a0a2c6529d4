//! Calls that wait for a connection share a request.

use tokio::time::Instant;

use super::*;

const TASKS: usize = 64;

async fn combining() -> (Far, RecordBackend) {
    let mut far = Far::new(NEAR, 256);
    (far.options.connections, far.options.calls_per_request) = (2, TASKS);
    let backend = far.backend().await;
    far.server.lock().requests = 0;
    (far, backend)
}

fn request_of(far: &Far, name: usize) -> AcquireRequest {
    let now = far.time.watchdog().context().now();
    AcquireRequest::new(name.to_string().parse().expect("a name"), OwnerId::random(), TTL, now)
}

/// Takes and frees a name, and returns how long that took.
async fn cycle(far: &Far, backend: &RecordBackend, name: usize) -> Result<Duration, BackendError> {
    let began = Instant::now();
    let held = granted(Ok(backend.acquire(&request_of(far, name)).await?)).expect("free");
    backend.release(&ReleaseRequest::new(held.claim(), held.anchor)).await?;
    Ok(began.elapsed())
}

#[tokio::test(start_paused = true)]
async fn many_names_share_requests_and_a_single_call_waits_for_nobody() {
    let (far, backend) = combining().await;
    try_join_all((0..TASKS).map(|name| cycle(&far, &backend, name))).await.expect("served");
    let requests = std::mem::take(&mut far.server.lock().requests);
    assert!(requests <= TASKS / 3, "{requests} requests");

    // This store reads `meta` in a request of its own after a single write.
    assert_eq!(cycle(&far, &backend, 0).await.expect("served"), NEAR * 4);
    assert_eq!(far.server.lock().requests, 4);
}

#[tokio::test(start_paused = true)]
async fn each_name_is_granted_once_although_its_writes_conflict() {
    let (far, backend) = combining().await;
    let rival = far.backend().await;
    let tries = (0..TASKS * 3).map(|at| {
        let (backend, request) = (if at % 3 == 0 { &rival } else { &backend }, request_of(&far, at / 3));
        async move { granted(backend.acquire(&request).await).is_some() }
    });
    let are_granted = join_all(tries).await;
    assert!(
        are_granted.chunks(3).all(|of_name| of_name.iter().filter(|it| **it).count() == 1),
        "{are_granted:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn a_locked_or_forbidden_record_fails_only_its_own_call_and_delays_others_only_once() {
    let (far, backend) = combining().await;
    far.server.lock().locked = &["lease/40"];
    far.server.lock().forbidden = Some("lease/50");
    for is_known in [false, true] {
        for (name, result) in
            join_all((0..TASKS).map(|name| cycle(&far, &backend, name))).await.iter().enumerate()
        {
            match (name, result) {
                (40 | 50, result) => {
                    assert!(result.as_ref().is_err_and(|error| error.effect() == Effect::None))
                }
                (_, Ok(took)) => assert!(!is_known || *took < Duration::from_secs(1), "{name} took {took:?}"),
                (_, Err(error)) => panic!("{name}: {error}"),
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn calls_still_share_requests_after_a_rate_limit() {
    let (far, backend) = combining().await;
    let pause = Duration::from_millis(100);
    far.server.lock().refusal = Some(StoreError::throttled("too many requests", Some(pause)));
    assert!(join_all((0..TASKS).map(|name| cycle(&far, &backend, name))).await.iter().all(Result::is_err));
    sleep(pause * 2).await;
    far.server.lock().refusal = None;
    far.server.lock().requests = 0;
    try_join_all((0..TASKS).map(|name| cycle(&far, &backend, name))).await.expect("served");
    let requests = far.server.lock().requests;
    assert!(requests <= TASKS / 3, "{requests} requests");
}

#[tokio::test(start_paused = true)]
async fn a_call_that_is_dropped_at_any_moment_takes_no_other_with_it() {
    for after in 0..30 {
        let (far, backend) = combining().await;
        let limit = |name| if name % 2 == 0 { Duration::from_millis(after) } else { Duration::from_secs(1) };
        let calls = (0..16).map(|name| tokio::time::timeout(limit(name), cycle(&far, &backend, name)));
        let results = join_all(calls).await;
        assert!(results.iter().skip(1).step_by(2).all(|result| matches!(result, Ok(Ok(_)))), "{results:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn every_write_of_an_unanswered_request_has_an_unknown_effect() {
    let (far, backend) = combining().await;
    far.server.lock().flushed = Some(HashMap::new());
    let results = join_all((0..TASKS).map(|name| cycle(&far, &backend, name))).await;
    let records = far.server.lock().records.clone();
    assert!(records.len() > 2 * 2, "no writes were combined");
    for (name, result) in results.into_iter().enumerate() {
        let error = result.expect_err("no write is answered");
        assert!(
            error.effect() == Effect::Unknown || !records.contains_key(&format!("lease/{name}")),
            "{error}"
        );
    }
}
