//! Refusals of a quorum that has a node out.

use std::sync::Arc;
use std::time::Duration;

use leasehold_conformance::{Fate, Faulty, Op};
use leasehold_core::{
    AcquireRequest, Attempt, Claim, Clock, LeaseBackend, ManualClock, MemoryBackend, OwnerId, RenewAnswer,
    Renewal, Watchdog,
};
use leasehold_quorum::QuorumBackend;

/// The node that is out and the first to refuse decide a call, but one node alone cannot name the holder or a loss.
#[tokio::test]
async fn a_refusal_waits_for_the_node_that_can_name_its_reason() {
    let clock = ManualClock::new();
    let watchdog = Watchdog::with_clock(Arc::new(clock.clone())).expect("threads");
    let context = watchdog.context();
    let nodes = [(); 3].map(|()| Faulty::new(Arc::new(MemoryBackend::new(context.clone())), context.clone()));
    let stores = nodes.iter().map(|node| Arc::new(node.clone()) as Arc<dyn LeaseBackend>).collect();
    let request = || {
        AcquireRequest::new(
            "job".parse().expect("legal"),
            OwnerId::random(),
            Duration::from_secs(300),
            clock.now(),
        )
    };
    let refused = async {
        let quorum =
            QuorumBackend::connect(stores, QuorumBackend::MAX_TTL, context.clone()).await.expect("founded");
        nodes[0].set(Op::Acquire, Fate::Refuse);
        let first = request();
        assert!(matches!(quorum.acquire(&first).await, Ok(Attempt::Granted(_))));
        nodes[1].set(Op::Acquire, Fate::LateReply(Duration::from_millis(100)));
        let Ok(Attempt::Held(seen)) = quorum.acquire(&request()).await else { panic!("expected a refusal") };
        assert_eq!(seen.holder.map(|holder| holder.fingerprint), Some(first.owner.fingerprint()));
        assert!(seen.remaining.is_some());

        nodes[0].set(Op::Renew, Fate::Refuse);
        nodes[1].set(Op::Renew, Fate::LateReply(Duration::from_millis(100)));
        let stranger = Claim::new(first.name.clone(), OwnerId::random(), None);
        let answers = quorum.renew(&[Renewal::new(stranger, first.store_ttl, clock.now())]).await;
        assert!(matches!(answers[..], [Ok(RenewAnswer::Lost(_))]), "{answers:?}");
    };
    let ticking = async {
        loop {
            tokio::time::sleep(Duration::from_millis(5)).await;
            // Each step then sees all that the one before it has caused.
            clock.settle();
            context.io().spawn(tokio::task::yield_now()).await.expect("it runs");
            clock.advance(Duration::from_millis(5));
        }
    };
    tokio::select! {
        () = refused => {}
        _ = ticking => {}
    }
}
