//! Shared grants as an operator sees them.

use leasehold_core::{ForceRelease, HolderInfo, LeaseAdmin, LeaseBackend, Released, Settings, Token};

use crate::support::*;

#[tokio::test(flavor = "multi_thread")]
async fn every_reader_is_shown_and_can_be_released_by_force() {
    let fixture = Fixture::new().await;
    let reader = fixture.client().lock("n").shared();
    let (first, second) = (reader.try_acquire().await.unwrap(), reader.try_acquire().await.unwrap());
    let shown = async || -> (Vec<Token>, Option<u64>) {
        let seen = fixture.backend.inspect(&name("n")).await.expect("an answer");
        (seen.holders.iter().map(|holder| holder.token).collect(), seen.waiting)
    };
    assert_eq!(shown().await, (vec![first.token(), second.token()], Some(0)));
    let forced = ForceRelease::new(name("n"), second.token(), "operator", "test", now());
    assert!(matches!(fixture.backend.force_release(&forced).await, Ok(Released::Released)));
    assert_eq!(shown().await, (vec![first.token()], Some(0)));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_writer_with_a_readers_metadata_is_still_exclusive() {
    let fixture = Fixture::new().await;
    let copied = HolderInfo::new("writer", [("leasehold.shared", "1")]).expect("legal");
    let lock = fixture.client().lock("n");
    let _writer = lock.clone().settings(Settings::new().holder(copied)).try_acquire().await.unwrap();
    assert!(lock.shared().try_acquire().await.is_err_and(|error| error.is_held()));
}
