//! Revoking and forcing out readers, downgraded writers and holders of several permits.

use std::time::Duration;

use leasehold_core::testing::TestStore;
use leasehold_core::{Error, HolderInfo, Released, RevokeRequest, RevokeStanding, Settings};

use crate::support::{both_ways, manual, name};

const S: Duration = Duration::from_secs(1);

#[tokio::test]
async fn revoking_a_writer_spares_the_readers_after_its_downgrade() -> Result<(), Error> {
    for store in both_ways(manual) {
        let client = store.client();
        let mut lease = client.lock("n").acquire().await?;
        let mut pending = client.revocation(client.holders(&name("n")).await?.holders, S, "alice", "test");
        pending.notify().await.expect("written");
        lease.downgrade().await?;
        let reader = client.lock("n").shared().acquire().await?;
        let mut revokes = reader.revokes();
        store.pass(S * 20).await;
        let heard = tokio::time::timeout(S / 10, revokes.next()).await;
        assert!(heard.is_err(), "{heard:?}");
        let forced = pending.force(Duration::ZERO).await?;
        assert!(matches!(forced, Released::NotHeld { .. }), "{forced:?}");
        assert_eq!(pending.look().await?, RevokeStanding::Overdue);
        assert_eq!(client.holders(&name("n")).await?.holders.len(), 2);
    }
    Ok(())
}

#[tokio::test]
async fn a_readers_lease_means_that_reader_alone() -> Result<(), Error> {
    for store in both_ways(manual) {
        let client = store.client();
        let lock = client.lock("n").shared();
        let _readers = (lock.acquire().await?, lock.acquire().await?);
        let seen = client.holders(&name("n")).await?;
        let (one, other) = (&seen.holders[0], &seen.holders[1]);
        assert!(one.lease != other.lease && seen.lease(&one.lease).is_some(), "{seen:?}");
        assert_eq!(client.list_holders("n").await?[0].holders[0].lease, one.lease);
        assert_eq!(client.inspect(&one.lease).await?.holders.len(), 1);
        let request = RevokeRequest::new(one.lease.clone(), one.view.token, S, "alice", "test");
        client.request_revoke(&request).await.expect("written").force(Duration::ZERO).await.map(drop)?;
        assert!(client.inspect(&one.lease).await?.holders.is_empty());
        let left = client.holders(&name("n")).await?.holders;
        assert_eq!(left.iter().map(|holder| &holder.lease).collect::<Vec<_>>(), [&other.lease]);
    }
    Ok(())
}

#[tokio::test]
async fn an_untold_revocation_forces_out_the_native_reader_with_that_lease() -> Result<(), Error> {
    let store = TestStore::new()?;
    let client = store.client();
    let lock = client.lock("n").shared();
    let _readers = (lock.acquire().await?, lock.acquire().await?);
    let seen = client.holders(&name("n")).await?;
    let (one, other) = (&seen.holders[0], &seen.holders[1]);
    let request = RevokeRequest::new(one.lease.clone(), one.view.token, S, "alice", "test");
    let pending = client.untold_revoke(request);
    assert_eq!(pending.look().await?, RevokeStanding::Waiting);
    let forced = pending.force(Duration::ZERO).await?;
    assert!(matches!(forced, Released::Released), "{forced:?}");
    assert_eq!(pending.look().await?, RevokeStanding::Ended);
    let left = client.holders(&name("n")).await?.holders;
    assert_eq!(left.iter().map(|holder| &holder.lease).collect::<Vec<_>>(), [&other.lease]);
    Ok(())
}

#[tokio::test]
async fn a_forced_release_keeps_the_name_for_the_rest_of_the_ttl_also_when_it_is_repeated()
-> Result<(), Error> {
    for store in both_ways(manual) {
        let client = store.client();
        let (writer, permit) = (client.lock("w"), client.lock("p").limit(1));
        let kinds = [
            ("w", writer.clone(), writer),
            ("r", client.lock("r").shared(), client.lock("r")),
            ("p", permit.clone(), permit),
        ];
        for (given, lock, rival) in kinds {
            let _old = lock.ttl(S * 60).acquire().await?;
            let holders = client.holders(&name(given)).await?.holders;
            let (released, kept) = client.force_release(&holders, "alice", "test").await?;
            assert!(
                matches!(released, Released::Released) && (S * 60..S * 61).contains(&kept),
                "{given}: {kept:?}"
            );
            client.force_release(&holders, "alice", "test").await?;
            store.pass(S * 59).await;
            assert!(rival.try_acquire().await.unwrap_err().is_held(), "{given}");
            store.pass(S * 2).await;
            rival.try_acquire().await?.release().await?;
        }
    }
    Ok(())
}

#[tokio::test]
async fn a_forced_reader_keeps_the_name_for_its_own_ttl_and_shortens_no_other() -> Result<(), Error> {
    let store = TestStore::new()?;
    let client = store.client();
    for (given, order) in [("short first", [30, 600]), ("long first", [600, 30])] {
        let read = async |ttl: u32| client.lock(given).shared().ttl(S * ttl).acquire().await;
        let readers = [read(order[0]).await?, read(order[1]).await?];
        let mut kept = Vec::new();
        for reader in &readers {
            let mut holders = client.holders(&name(given)).await?.holders;
            holders.retain(|holder| holder.view.fingerprint == reader.fingerprint());
            kept.push(client.force_release(&holders, "alice", "test").await?.1.as_secs());
        }
        assert_eq!(kept, [u64::from(order[0]), 600], "{given}");
    }
    Ok(())
}

#[tokio::test]
async fn a_forced_release_frees_a_detached_lease_at_once() -> Result<(), Error> {
    let store = TestStore::new()?;
    let client = store.client();
    client.lock("n").acquire_detached(S * 3600).await?;
    let holders = client.holders(&name("n")).await?.holders;
    assert_eq!(client.force_release(&holders, "alice", "test").await?.1, Duration::ZERO);
    client.lock("n").try_acquire().await?.release().await?;
    Ok(())
}

#[tokio::test]
async fn a_release_reports_a_loss_whether_or_not_the_holder_has_noticed_it() -> Result<(), Error> {
    for store in both_ways(manual) {
        let client = store.client();
        let (writer, reader, permit) =
            (client.lock("w"), client.lock("r").shared(), client.lock("p").limit(1));
        for (given, lock) in [("w", writer), ("r", reader), ("p", permit)] {
            lock.acquire().await?.release().await?;
            for has_noticed in [false, true] {
                let lease = lock.acquire().await?;
                let holders = client.holders(&name(given)).await?.holders;
                client.force_out(&holders, "alice", "test", Duration::ZERO).await?;
                if has_noticed {
                    store.pass(lease.ttl()).await;
                }
                assert_eq!(lease.check().is_err(), has_noticed, "{given}");
                let released = lease.release().await;
                assert!(matches!(released, Err(Error::Lost(_))), "{given}, {has_noticed}: {released:?}");
            }
        }
    }
    Ok(())
}

#[tokio::test]
async fn permits_with_the_largest_label_are_one_holder() -> Result<(), Error> {
    for store in both_ways(manual) {
        let client = store.client();
        let info = HolderInfo::new("x".repeat(HolderInfo::BYTES_MAX - 25), [("", ""); 0]).expect("it fits");
        let _lease =
            client.lock("n").settings(Settings::new().holder(info)).limit(2).permits(2).acquire().await?;
        let holders = client.holders(&name("n")).await?.holders;
        assert_eq!(holders.iter().map(|holder| holder.permits()).collect::<Vec<_>>(), [2]);
    }
    Ok(())
}
