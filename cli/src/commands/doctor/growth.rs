//! The note about records that have accumulated.

use std::time::Duration;

use leasehold::LeaseClient;
use leasehold::backend::Finding;

use crate::output::known;

/// Fewer records of one sort are not worth a note.
const NOTED_FROM: u64 = 1_000;
/// Counting stops at this number or time.
const COUNT_MAX: u64 = 5_000;
const COUNT_FOR: Duration = Duration::from_secs(2);

/// A failure only lowers the counts: other checks report it.
pub(super) async fn accumulated(client: &LeaseClient) -> Option<Finding> {
    let [names, own, users] = client.count_records(COUNT_MAX, COUNT_FOR).await;
    let sorts = [
        (names, "lease records"),
        (own, "records of shared locks, semaphores and periodic jobs"),
        (users, "names with fenced values or a high-water mark"),
    ];
    let many = sorts.iter().filter(|(count, _)| *count >= NOTED_FROM);
    let many: Vec<_> = many.map(|(count, what)| format!("at least {count} {what}")).collect();
    (!many.is_empty()).then(|| known::GROWN.found(format!("the store has {}", many.join("; "))))
}
