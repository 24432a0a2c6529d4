//! The list of waiters.

use leasehold_core::backend::ListWaiters as _;
use leasehold_core::{AcquireRequest, HoldMode, HolderInfo, LeaseBackend as _, Mode, WaiterView};
use leasehold_testkit::proxy::Direction;
use leasehold_zk::ZkBackend;

use crate::support::*;

fn labelled(label: &str, mode: Mode) -> AcquireRequest {
    let mut request = request("n", TTL);
    (request.holder_info, request.mode) = (HolderInfo::new(label, [("job", "x")]).expect("legal"), mode);
    request
}

async fn list(backend: &ZkBackend) -> Vec<(String, HoldMode)> {
    let waiters = backend.waiters(&name("n")).await.expect("read").expect("a queue");
    waiters.into_iter().map(|it| (it.label.unwrap_or_default(), it.mode)).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_first_waiters_behind_several_readers_are_listed_whoever_wrote_them() {
    let fixture = Fixture::new().await;
    let (backend, operator) = (&fixture.backend, fixture.operator().await);
    for _ in 0..3 {
        granted(backend, &labelled("holder", Mode::Shared)).await;
    }
    let _waiter = backend.waiter(&labelled("new", Mode::Exclusive)).await.expect("queued");
    let mut expected = vec![("new".to_owned(), HoldMode::Exclusive)];
    // Nodes as the releases write them.
    let record = |info| format!("leasehold-zk lease 1\n0\n1\n30000\n1790000000654\n0\n{info}\n");
    let planted = [
        (record(r#"{"label":"old","meta":{"leasehold.shared":"u"}}"#), "old", HoldMode::Shared),
        (record(""), "", HoldMode::Exclusive),
    ];
    for (nth, (text, label, mode)) in planted.iter().cycle().take(WaiterView::LISTED_MAX + 5).enumerate() {
        operator.put(&format!("{}/{nth:016x}.{nth:016x}-{:010}", dir("n"), nth + 1_000), text).await;
        expected.push(((*label).to_owned(), *mode));
    }
    assert_eq!(list(backend).await, expected[..WaiterView::LISTED_MAX]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_killed_waiter_leaves_nothing() {
    let fixture = Fixture::new().await;
    let rival = fixture.rival().await;
    let _holder = rival.client.lock("n").ttl(TTL).acquire().await.expect("free");
    let mut wanted = labelled("killed", Mode::Shared);
    wanted.store_ttl = TTL / 3;
    let _killed = fixture.backend.waiter(&wanted).await.expect("queued");
    assert_eq!(list(&rival.backend).await, [("killed".to_owned(), HoldMode::Shared)]);
    fixture.proxy.block(Direction::ToServer);
    until("it is not listed", TTL * 2, async || list(&rival.backend).await.is_empty().then_some(())).await;
    assert_eq!(fixture.operator().await.children(&dir("n")).await.len(), 1);
}
