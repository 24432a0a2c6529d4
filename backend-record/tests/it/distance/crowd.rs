//! Many readers of one name, each with a client of its own.

use super::*;

const MS: Duration = Duration::from_millis(1);

impl Far {
    pub(super) fn queued(batch: usize) -> Self {
        let mut far = Far::new(NEAR, batch);
        // Early visibility costs a carried renewal one more round trip.
        (far.options.has_queue, far.options.has_early_visibility) = (true, true);
        far
    }

    pub(super) async fn readers(&self, count: usize, ttl: Duration) -> Vec<Lease> {
        let mut leases = Vec::new();
        for _ in 0..count {
            let lock = self.client().await.lock("doc").shared().ttl(ttl);
            leases.push(lock.try_acquire().await.expect("shared"));
        }
        leases
    }
}

#[tokio::test(start_paused = true)]
async fn readers_that_start_together_all_run_despite_an_outage_limit() {
    let (far, mut locks) = (Far::queued(256), Vec::new());
    // As the CLI has it.
    let settings = Settings::new().outage_limit(LeaseClient::OPERATION_TIMEOUT);
    for _ in 0..100 {
        locks.push(far.client().await.lock("doc").settings(settings.clone()).shared());
    }
    far.server.lock().round_trip = MS * 100;
    let ran = join_all(locks.iter().map(|lock| lock.run(async |_| sleep(MS * 1_000).await))).await;
    let failed: Vec<_> = ran.into_iter().filter_map(Result::err).collect();
    assert!(failed.is_empty(), "{} failed: {:?}", failed.len(), failed[0]);
}

/// The least time that any of the leases has left during two TTLs.
async fn least_left(leases: &[Lease], ttl: Duration) -> Duration {
    let mut least = ttl;
    for _ in 0..200 {
        sleep(ttl / 100).await;
        least = leases.iter().map(Lease::remaining).fold(least, Duration::min);
    }
    least
}

async fn renew_with_time_to_spare(batch: usize, count: usize, round_trip: Duration, ttl: Duration) {
    let far = Far::queued(batch);
    let leases = far.readers(count, ttl).await;
    far.server.lock().round_trip = round_trip;
    let least = least_left(&leases, ttl).await;
    println!("{count} readers, {round_trip:?} away: {least:?} were left");
    // With less, a holder is warned.
    assert!(least >= ttl / 4);
}

#[tokio::test(start_paused = true)]
async fn distant_readers_renew_in_time_with_batch_reads() {
    renew_with_time_to_spare(256, 40, MS * 70, TTL / 3).await;
    renew_with_time_to_spare(256, 100, MS * 500, TTL).await;
}

#[tokio::test(start_paused = true)]
async fn distant_readers_renew_in_time_with_single_reads() {
    renew_with_time_to_spare(1, 40, MS * 70, TTL / 3).await;
    renew_with_time_to_spare(1, 40, MS * 250, TTL).await;
}

#[tokio::test(start_paused = true)]
async fn a_distant_reader_renews_among_near_ones() {
    let mut far = Far::queued(256);
    far.detour = MS * 500;
    let mut leases = far.readers(1, TTL).await;
    far.detour = Duration::ZERO;
    for _ in 0..80 {
        leases.extend(far.readers(1, TTL).await);
        sleep(TTL / 3 / 80).await;
    }
    let least = least_left(&leases, TTL).await;
    assert!(least >= TTL / 4, "{least:?}");
}

#[tokio::test(start_paused = true)]
async fn distant_readers_arrive_and_leave_while_others_renew() {
    let far = Far::queued(256);
    far.server.lock().round_trip = MS * 500;
    let read = async |_| far.client().await.lock("doc").shared().run(async |_| sleep(TTL * 3).await).await;
    let ran = tokio::time::timeout(TTL * 10, try_join_all((0..40).map(read))).await;
    ran.expect("all are served").expect("none is lost");
}

#[tokio::test(start_paused = true)]
async fn readers_that_may_not_read_the_mailboxes_renew_by_themselves() {
    let far = Far::queued(256);
    far.server.lock().forbidden = Some("queue/leasehold:renewals-0/doc");
    let leases = far.readers(20, TTL).await;
    far.server.lock().round_trip = MS * 70;
    let least = least_left(&leases, TTL).await;
    assert!(least >= TTL / 4, "{least:?}");
}

#[tokio::test(start_paused = true)]
async fn a_few_readers_with_little_time_keep_their_leases() {
    for (count, ttl) in [(2, MS * 6_000), (3, MS * 9_000)] {
        let far = Far::queued(256);
        let leases = far.readers(count, ttl).await;
        far.server.lock().round_trip = MS * 500;
        sleep(ttl * 5).await;
        assert!(leases.iter().all(|lease| lease.check().is_ok()), "{count} readers");
    }
}
