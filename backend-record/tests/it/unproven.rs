//! A former primary answers every unproven read, with outdated records or with writes that were rolled back.

use leasehold_core::{Fenced, Mode, Released, RenewAnswer, Renewal};

use super::*;

impl World {
    /// From now on, unproven reads miss all writes.
    fn depose(&self) {
        let mut contents = self.store.contents.lock();
        contents.former_primary = Some(contents.records.clone());
    }

    /// From now on, only unproven reads show the writes of `change`.
    async fn roll_back(&self, change: impl Future) {
        let kept = self.store.contents.lock().records.clone();
        change.await;
        self.depose();
        self.store.contents.lock().records = kept;
    }

    async fn free(&self, backend: &RecordBackend, grant: &Grant) -> Released {
        backend.release(&ReleaseRequest::new(grant.claim(), self.clock.now())).await.expect("an answer")
    }

    async fn raise_floor(&self, floor: Token) {
        self.client().await.facets().admin.expect("offered").raise_floor(None, floor).await.expect("raised");
    }
}

#[tokio::test]
async fn a_try_is_refused_only_for_a_holder_that_the_primary_has() {
    let world = World::of(Memory::exact());
    let held = world.try_once().await.expect("free");
    world.depose();
    world.free(&world.client().await, &held).await;
    assert!(world.try_once().await.expect("released").token > held.token);

    let world = World::of(Memory::exact());
    world.depose();
    world.try_once().await.expect("free");
    assert!(world.try_once().await.is_none());
}

/// The refusal may be its last, and its caller then reports the name as busy.
#[tokio::test]
async fn a_waiter_is_refused_only_for_a_holder_that_the_primary_has() {
    let world = World::of(Memory::exact());
    let held = world.try_once().await.expect("free");
    let (backend, request) = (world.client().await, world.request());
    let _waiter = backend.waiter(&request).await.expect("queued");
    assert!(world.store.contents.lock().records.contains_key("queue/job"));
    world.depose();
    world.free(&world.client().await, &held).await;
    assert!(granted(backend.acquire(&request).await).is_some());
}

#[tokio::test]
async fn a_renewal_that_the_former_primary_has_missed_prevents_a_takeover() {
    let world = World::of(Memory::exact());
    let held = world.try_once().await.expect("free");
    world.depose();
    world.clock.advance(TTL / 2);
    let answers = world.client().await.renew(&[Renewal::new(held.claim(), TTL, world.clock.now())]).await;
    assert!(matches!(answers[0], Ok(RenewAnswer::Renewed { .. })), "{answers:?}");
    world.clock.advance(TTL * 3 / 4);
    assert!(world.try_once().await.is_none());
}

#[tokio::test]
async fn a_grant_that_the_former_primary_lacks_is_renewed_and_released() {
    for (mode, count) in [(Mode::Exclusive, 1), (Mode::Exclusive, 2), (Mode::Shared, 1)] {
        let world = World::of(Memory::exact());
        let (holder, mut grants) = (world.client().await, Vec::new());
        world.depose();
        for at in 0..count {
            let mut request = world.request();
            (request.name, request.mode) = (at.to_string().parse().expect("a name"), mode);
            grants.push(granted(holder.acquire(&request).await).expect("free"));
        }
        let renewals: Vec<_> =
            grants.iter().map(|it| Renewal::new(it.claim(), TTL, world.clock.now())).collect();
        let answers = holder.renew(&renewals).await;
        assert!(
            answers.iter().all(|it| matches!(it, Ok(RenewAnswer::Renewed { .. }))),
            "{mode:?}: {answers:?}"
        );
        assert!(matches!(world.free(&holder, &grants[0]).await, Released::Released), "{mode:?}");
    }
}

#[tokio::test]
async fn a_release_that_was_rolled_back_is_made_again() {
    for mode in [Mode::Exclusive, Mode::Shared] {
        let world = World::of(Memory::exact());
        let (holder, mut request) = (world.client().await, world.request());
        request.mode = mode;
        let held = granted(holder.acquire(&request).await).expect("free");
        world.roll_back(world.free(&holder, &held)).await;
        let answers = holder.renew(&[Renewal::new(held.claim(), TTL, world.clock.now())]).await;
        assert!(matches!(answers[0], Ok(RenewAnswer::Renewed { .. })), "{mode:?}: {answers:?}");
        assert!(matches!(world.free(&holder, &held).await, Released::Released), "{mode:?}");
    }
}

#[tokio::test]
async fn a_fence_is_decided_by_the_primarys_mark() {
    let [low, high] = [1, 2].map(|native| Token::from_parts(0, native).expect("a token"));
    let advance = async |world: &World, token| {
        world
            .client()
            .await
            .facets()
            .fenced
            .expect("offered")
            .advance(&name(), token)
            .await
            .expect("an answer")
    };
    let world = World::of(Memory::exact());
    world.roll_back(advance(&world, high)).await;
    assert_eq!(advance(&world, low).await, Fenced::Accepted);
    assert_eq!(advance(&world, high).await, Fenced::Accepted);
    assert_ne!(advance(&world, low).await, Fenced::Accepted, "the second fence was written");
}

#[tokio::test]
async fn a_token_exceeds_a_floor_that_the_former_primary_lacks() {
    for (mode, loses_reply) in [(Mode::Exclusive, false), (Mode::Exclusive, true), (Mode::Shared, true)] {
        let world = World::of(Memory::exact());
        let first = world.try_once().await.expect("free");
        let (backend, mut request) = (world.client().await, world.request());
        request.mode = mode;
        world.free(&backend, &first).await;
        world.depose();
        // In the same epoch, so that the token alone does not show that it has missed the floor.
        let floor = Token::from_parts(0, first.token.native() + 1_000_000_000).expect("a token");
        world.raise_floor(floor).await;
        if loses_reply {
            world.store.contents.lock().lose_reply.insert("lease/job".to_owned());
            backend.acquire(&request).await.expect_err("the reply is lost");
        }
        let held = granted(backend.acquire(&request).await).expect("free");
        assert!(held.token > floor, "{mode:?}, {loses_reply}");
    }
}

#[tokio::test]
async fn a_floor_that_was_rolled_back_neither_seals_the_store_nor_raises_its_epoch() {
    for (epoch, native) in [(0, Token::NATIVE_MAX), (1, 0)] {
        let world = World::of(Memory::exact());
        world.roll_back(world.raise_floor(Token::from_parts(epoch, native).expect("a token"))).await;
        assert_eq!(world.try_once().await.expect("free").token.epoch(), 0);
    }
}

#[tokio::test]
async fn a_record_that_the_former_primary_lacks_has_not_vanished() {
    let world = World::of(Memory::exact());
    let rival = world.client().await;
    world.depose();
    let held = world.try_once().await.expect("free");
    assert!(granted(rival.acquire(&world.request()).await).is_none());
    world.free(&world.client().await, &held).await;
    assert!(granted(rival.acquire(&world.request()).await).is_some());
}
