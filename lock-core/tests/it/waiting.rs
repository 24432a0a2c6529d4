//! The attempts that a wait costs.

use std::time::Duration;

use leasehold_core::testing::TestStore;
use leasehold_core::{Settings, Wait};

use crate::support::{granted, name};

#[tokio::test]
async fn a_client_that_has_just_waited_queues_before_its_first_attempt() {
    let store = TestStore::new().expect("threads");
    let (client, rival) = (store.client(), store.rival().expect("threads"));
    let (name, settings) = (name("n"), Settings::new());
    let refusals_in = async |hold_ms| {
        let held = granted(rival.try_acquire(&name, &settings).await.expect("answer"));
        let mut count = 0;
        let waiting = client.acquire_observed(&name, &settings, Wait::Forever, |_| count += 1);
        let releasing = async {
            store.pass(Duration::from_millis(hold_ms)).await;
            held.release().await.expect("released");
        };
        let (lease, ()) = tokio::join!(waiting, releasing);
        lease.expect("granted").release().await.expect("released");
        count
    };
    let refusals = async || refusals_in(10).await;
    assert_eq!([refusals().await, refusals().await, refusals().await], [2, 0, 0]);
    assert_eq!(refusals_in(700).await, 1, "a longer wait reports the holder");

    let lease = client.acquire(&name, &settings, Wait::Forever).await.expect("free");
    assert_eq!(client.inspect(&name).await.expect("answer").waiting, Some(0), "a wrong guess left an entry");
    lease.release().await.expect("released");
    assert_eq!(refusals().await, 2, "the wrong guess was repeated");

    store.pass(Duration::from_secs(2)).await;
    assert_eq!(refusals().await, 2, "the last wait is too old");
}
