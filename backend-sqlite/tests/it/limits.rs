//! The largest calls fit SQLite's limits: a batch is one bound value, whatever its size.

use leasehold_core::{
    FENCED_KEY_BYTES_MAX, FENCED_VALUE_BYTES_MAX, Fenced, FencedStore, HolderInfo, LeaseAdmin, LeaseBackend,
    LeaseName, Page, RenewAnswer, Renewal,
};

use crate::support::*;

/// JSON doubles every quote, and `%` and `_` are patterns to `LIKE`.
fn longest_name(n: usize) -> String {
    format!("%_{n:04}{}", "\"".repeat(LeaseName::BYTES_MAX - 6))
}

#[tokio::test]
async fn the_largest_batch_of_the_largest_records_is_renewed_and_listed() {
    let fixture = Fixture::new().await;
    let backend = &fixture.backend;
    let info =
        HolderInfo::new("x".repeat(HolderInfo::BYTES_MAX - 32), [("", ""); 0]).expect("within the limit");
    let mut grants = Vec::new();
    for n in 0..backend.profile().batch_max {
        let mut request = request(&longest_name(n), TTL * 10);
        request.holder_info = info.clone();
        grants.push(granted(backend, &request).await);
    }
    let listed = LeaseAdmin::list(backend, "%_", &Page::first()).await.expect("listed");
    assert_eq!(listed.len(), grants.len());

    let renewals: Vec<_> = grants.iter().map(|grant| Renewal::new(grant.claim(), grant.ttl, now())).collect();
    let answers = backend.renew(&renewals).await;
    assert!(answers.iter().all(|answer| matches!(answer, Ok(RenewAnswer::Renewed { .. }))), "{answers:?}");
    // A second statement finds out why each was not renewed.
    sqlx::query("DELETE FROM leasehold_leases").execute(&mut fixture.raw().await).await.expect("deleted");
    let answers = backend.renew(&renewals).await;
    assert!(answers.iter().all(|answer| matches!(answer, Ok(RenewAnswer::Lost(_)))), "{answers:?}");
}

#[tokio::test]
async fn the_largest_fenced_value_is_stored_under_the_longest_key() {
    let fixture = Fixture::new().await;
    let (backend, name) = (&fixture.backend, name(&longest_name(0)));
    let (key, value) = ("%".repeat(FENCED_KEY_BYTES_MAX), vec![0xff; FENCED_VALUE_BYTES_MAX]);
    assert_eq!(backend.put(&name, &key, &value, token(1)).await.expect("written"), Fenced::Accepted);
    assert!(backend.get(&name, &key).await.expect("read").expect("there").value == value);
    assert_eq!(FencedStore::list(backend, &name, &key).await.expect("listed"), [key]);
}
