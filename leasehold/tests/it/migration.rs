//! What a migration refuses before it writes.

use std::sync::Arc;

use leasehold::migrate::{Goal, Migration, MigrationError};
use leasehold::{Fenced, LeaseBackend, LeaseName, MemoryBackend, Token, Watchdog};

#[tokio::test]
async fn values_that_exceed_the_targets_limit_are_refused() {
    let watchdog = Watchdog::start().expect("threads");
    let source = Arc::new(MemoryBackend::new(watchdog.context()));
    let values = source.facets().fenced.expect("fenced values");
    for (name, keys) in [("a", 1), ("b", 3), ("c", 2)] {
        let name = LeaseName::new(name).expect("legal");
        for key in 0..keys {
            let put = values.put(&name, &key.to_string(), &[0; 299], Token::FIRST).await;
            assert_eq!(put.expect("answered"), Fenced::Accepted);
        }
    }
    let to = |bytes_max| {
        let mut profile = MemoryBackend::PROFILE;
        profile.fenced_bytes_max = Some(bytes_max);
        let target = Arc::new(MemoryBackend::declaring(profile, watchdog.context()));
        Migration::new(Arc::clone(&source) as _, target, watchdog.context()).expect("movable")
    };
    // The quoted name, and for each value its quoted key, 400 bytes of Base64 and 48 more.
    let of_b = 3 + 3 * (3 + 400 + 48);
    assert_eq!(to(of_b).plan().await.expect("it just fits").fenced_names, 3);
    assert!(matches!(to(of_b - 1).plan().await, Err(MigrationError::ValuesTooLarge { count: 1, .. })));
    let small = to(500);
    for error in
        [small.plan().await.err(), small.prepare(false).await.err(), small.step(Goal::Start).await.err()]
    {
        let Some(MigrationError::ValuesTooLarge { count, largest, bytes, bytes_max }) = error else {
            panic!("{error:?}")
        };
        assert_eq!((count, largest.as_str(), bytes, bytes_max), (2, "b", of_b, 500));
    }
}
