//! Grants that several clients renew: the groups of readers.

use leasehold_core::{Claim, RenewAnswer, Renewal};

use super::*;

impl World {
    /// A store in which the name has a record, so that a joint acquire's first write is its grant.
    async fn used() -> Self {
        let world = World::of(Memory::exact());
        world.try_once().await.expect("free");
        world.clock.advance(TTL * 2);
        world
    }

    fn joint(&self) -> AcquireRequest {
        let mut request = self.request();
        request.is_joint = true;
        request
    }

    /// Whether a process that has just started can renew the group.
    async fn join(&self, claim: Claim) -> bool {
        let mut renewal = Renewal::new(claim, TTL, self.clock.now());
        renewal.is_joint = true;
        let answer = self.client().await.renew(&[renewal]).await.remove(0);
        matches!(answer.expect("an answer"), RenewAnswer::Renewed { .. })
    }
}

fn seal(contents: &mut Contents) {
    put(contents, "meta", &format!(r#"{{"floor":"{}","epoch":0}}"#, Token::NATIVE_MAX));
}

#[tokio::test]
async fn no_reader_joins_a_grant_that_got_past_a_seal() {
    let world = World::used().await;
    let (founder, request) = (world.client().await, world.joint());
    world.store.contents.lock().before_lease_write = Some(seal);
    world.store.contents.lock().lose_reply.insert("lease/job".to_owned());
    founder.acquire(&request).await.expect_err("no reply");
    assert!(!world.join(request.claim()).await);
}

#[tokio::test]
async fn a_seal_lets_readers_join_a_group_that_was_renewed_before_it() {
    let world = World::used().await;
    let group = granted(world.client().await.acquire(&world.joint()).await).expect("free");
    assert!(world.join(group.claim()).await);
    seal(&mut world.store.contents.lock());
    assert!(world.join(group.claim()).await);
}

#[tokio::test]
async fn a_groups_token_stays_when_other_names_are_collected_meanwhile() {
    const COLLECTED: u64 = Token::NATIVE_MAX - 100;
    let world = World::used().await;
    world.store.contents.lock().before_lease_write = Some(|contents| {
        put(contents, "meta", &format!(r#"{{"floor":"{COLLECTED}","collected":"{COLLECTED}","epoch":0}}"#));
    });
    let group = granted(world.client().await.acquire(&world.joint()).await).expect("free");
    assert!(group.token.get() < COLLECTED);
}

#[tokio::test]
async fn a_stalled_renewal_does_not_shorten_another_readers() {
    let world = World::used().await;
    let client = world.client().await;
    let group = granted(client.acquire(&world.joint()).await).expect("free");
    // Another reader renews between this read's time and its record.
    let (clock, owner) = (world.clock.clone(), group.owner.to_hex());
    let mut token = Some(group.token);
    world.store.contents.lock().during_request = Some(Box::new(move |contents| {
        let Some(token) = token.take() else { return };
        clock.advance(TTL / 2);
        let times = format!(r#""ttl_ns":{},"stamp_us":{}"#, TTL.as_nanos(), clock.unix_micros());
        let lease =
            format!(r#"{{"token":"{token}","owner":"{owner}",{times},"acquired_unix_ms":5,"info":""}}"#);
        put(contents, "lease/job", &lease);
    }));
    let answer = client.renew(&[Renewal::new(group.claim(), TTL, world.clock.now())]).await.remove(0);
    assert!(matches!(answer, Ok(RenewAnswer::Renewed { .. })), "{answer:?}");
    world.clock.advance(TTL - Duration::from_millis(1));
    assert!(world.try_once().await.is_none());
}

#[tokio::test]
async fn readers_are_forgotten_only_once_no_delayed_renewal_can_revive_their_group() {
    let world = World::used().await;
    let (client, readers) = (world.client().await, "leasehold:readers/job".parse().expect("a name"));
    let token = granted(client.acquire(&world.joint()).await).expect("free").token;
    client.facets().fenced.expect("offered").put(&readers, "1", b"", token).await.expect("registered");
    let forget = async || {
        client.facets().admin.expect("offered").forget_fenced(&readers, token).await.expect("an answer")
    };
    let version = || world.store.contents.lock().records["lease/job"].0.clone();
    assert!(!forget().await);
    let expected_by_the_renewal = version();
    world.clock.advance(TTL);
    assert!(forget().await);
    assert_ne!(version(), expected_by_the_renewal);
}
