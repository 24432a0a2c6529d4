//! Concurrent releases share transactions and keep their own results.

use futures_util::future::join_all;
use leasehold_core::{LeaseBackend, Released};

use crate::support::*;

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_releases_share_writes_and_a_missing_node_fails_no_other() {
    let fixture = Fixture::new().await;
    let backend = &fixture.backend;
    let names: Vec<String> = (0..96).map(|n| format!("n{n}")).collect();
    for is_one_missing in [false, true] {
        let grants = join_all(names.iter().map(|name| grant(backend, name, TTL))).await;
        if is_one_missing {
            fixture.operator().await.empty("/leasehold/lease/n50").await;
        }
        let before = fixture.writes();
        let answers = join_all(grants.iter().map(|grant| release(backend, grant))).await;
        let writes = fixture.writes() - before;
        assert!(is_one_missing || writes < 48, "{writes} writes for 96 releases");
        for (grant, answer) in grants.iter().zip(answers) {
            let was_missing = is_one_missing && grant.name.as_str() == "n50";
            assert_eq!(matches!(answer, Released::Released), !was_missing, "{}: {answer:?}", grant.name);
            let seen = backend.inspect(&grant.name).await.expect("inspected");
            assert!(seen.holders.is_empty(), "{seen:?}");
        }
    }
}
