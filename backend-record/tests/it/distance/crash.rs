//! A store that shows writes before its flush, so that a crash can undo what a read has returned.

use leasehold_core::{Fenced, ForceRelease, Released};
use serde_json::Value;

use super::*;

impl Far {
    fn stall_the_flush(&self) {
        let mut server = self.server.lock();
        server.flushed = Some(server.records.clone());
    }

    fn request(&self) -> AcquireRequest {
        AcquireRequest::new(name(), OwnerId::random(), TTL, self.time.watchdog().context().now())
    }

    /// The time that each reader would have left after a crash, in rising order.
    fn left_on_the_disk(&self) -> Vec<Duration> {
        let now_us = self.time.watchdog().context().clock().unix_micros();
        let bytes = self.server.lock().flushed.as_ref().expect("stalled")["lease/doc"].1.clone();
        let record: Value = serde_json::from_slice(&bytes).expect("JSON");
        let left = |reader: &Value| {
            let number = |field: &str| reader[field].as_u64().expect("a number");
            Duration::from_micros((number("stamp_us") + number("ttl_ns") / 1_000).saturating_sub(now_us))
        };
        let mut left: Vec<_> =
            record["data"]["readers"].as_array().expect("readers").iter().map(left).collect();
        left.sort();
        left
    }
}

#[tokio::test(start_paused = true)]
async fn no_reader_counts_on_a_carried_renewal_that_a_crash_would_undo() {
    for round in 0..8 {
        let far = Far::queued(256);
        let leases = far.readers(20, TTL).await;
        far.server.lock().round_trip = Duration::from_millis(200);
        sleep(TTL / 4 + Duration::from_millis(400) * round).await;
        far.stall_the_flush();
        sleep(TTL / 6).await;
        let mut believed: Vec<_> = leases.iter().map(Lease::remaining).collect();
        believed.sort();
        let stored = far.left_on_the_disk();
        assert_eq!(stored.len(), believed.len());
        assert!(believed.iter().zip(&stored).all(|(it, most)| it <= most), "{believed:?} exceed {stored:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_repeated_call_succeeds_only_once_the_first_try_is_flushed() {
    let mut far = Far::queued(256);
    far.options.can_list = true;
    let client = far.backend().await;
    let held = granted(client.acquire(&far.request()).await).expect("free");
    let (fenced, admin) = (client.facets().fenced.expect("offered"), client.facets().admin.expect("offered"));
    let (values, other) = (fenced.conditional().expect("offered"), LeaseName::new("other").expect("legal"));
    let successes = async || {
        [
            values.put_if(&other, "key", None, b"value", held.token).await.is_ok(),
            fenced.advance(&name(), held.token).await.is_ok(),
            admin.raise_floor(None, held.token).await.is_ok(),
            client.release(&ReleaseRequest::new(held.claim(), held.anchor)).await.is_ok(),
            admin
                .force_release(&ForceRelease::new(
                    name(),
                    held.token,
                    "ops",
                    "stuck",
                    std::time::Duration::ZERO,
                    held.anchor,
                ))
                .await
                .is_ok(),
        ]
    };
    far.stall_the_flush();
    assert_eq!([successes().await, successes().await], [[false; 5]; 2]);
    far.server.lock().flushed = None;
    assert_eq!(successes().await, [true; 5]);
}

#[tokio::test(start_paused = true)]
async fn an_answer_that_no_earlier_try_can_have_caused_needs_no_flush() {
    let mut far = Far::queued(256);
    far.options.can_list = true;
    let client = far.backend().await;
    let (fenced, admin) = (client.facets().fenced.expect("offered"), client.facets().admin.expect("offered"));
    let former = granted(client.acquire(&far.request()).await).expect("free");
    let release = ReleaseRequest::new(former.claim(), former.anchor);
    client.release(&release).await.expect("released");
    let held = granted(client.acquire(&far.request()).await).expect("free");
    fenced.put(&name(), "key", b"first", held.token).await.expect("an answer");
    let (free, mut request) = (LeaseName::new("free").expect("legal"), far.request());
    request.name = free.clone();
    let later = granted(client.acquire(&request).await).expect("free");
    client.release(&ReleaseRequest::new(later.claim(), later.anchor)).await.expect("released");
    assert_ne!(later.token, former.token);
    let force = async |name: LeaseName| {
        admin
            .force_release(&ForceRelease::new(
                name,
                former.token,
                "ops",
                "stuck",
                std::time::Duration::ZERO,
                former.anchor,
            ))
            .await
    };
    let values = fenced.conditional().expect("offered");

    far.stall_the_flush();
    let answered = [
        matches!(fenced.advance(&name(), former.token).await, Ok(Fenced::Stale(_))),
        matches!(values.put_if(&name(), "key", None, b"second", held.token).await, Ok(None)),
        matches!(client.release(&release).await, Ok(Released::NotHeld { .. })),
        matches!(force(name()).await, Ok(Released::NotHeld { .. })),
        matches!(force(free).await, Ok(Released::AlreadyReleased)),
        matches!(force(LeaseName::new("unused").expect("legal")).await, Ok(Released::AlreadyReleased)),
    ];
    assert_eq!(answered, [true; 6]);
}
