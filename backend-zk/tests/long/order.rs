//! The line of waiters: first come, first served, across processes; each end wakes one.

use std::time::Duration;

use leasehold_core::{Attempt, LeaseBackend};

use crate::support::*;

/// Waiters of several processes are granted in the order in which they came, and what a release costs does not grow with
/// how many wait.
#[tokio::test]
async fn waiters_are_granted_in_the_order_in_which_they_came() {
    let fixture = Fixture::new().await;
    let mut rivals = Vec::new();
    for _ in 0..8 {
        rivals.push(fixture.rival().await);
    }
    let calls = || rivals.iter().map(|rival| rival.backend.counters().0).collect::<Vec<u64>>();
    // All of them sleep: between two looks nobody asked anything.
    let mut before = Vec::new();
    let asleep = async || {
        tokio::time::sleep(Duration::from_millis(200)).await;
        let last = std::mem::replace(&mut before, calls());
        (last == before).then_some(())
    };
    let clients = rivals.iter().map(|rival| rival.client.clone()).collect();
    line_is_served_in_order(&fixture.backend, clients, async || {
        until("nobody asks any more", Duration::from_secs(10), asleep).await;
    })
    .await;
    // Woken once: a look, an attempt (a look, a heartbeat, a look at the tokens), and a release.
    let asked: Vec<u64> = calls().iter().zip(before).map(|(after, before)| after - before).collect();
    assert!(asked.iter().all(|&asked| asked <= 6), "a hand-over wakes more than one: {asked:?}");
}

/// A waiter in the middle that goes away leaves the others in their order, and wakes nobody for nothing.
#[tokio::test]
async fn a_waiter_that_goes_away_leaves_the_order() {
    let fixture = Fixture::new().await;
    // Their processes live on, whatever becomes of a wait.
    let rivals = [fixture.rival().await, fixture.rival().await, fixture.rival().await];
    line_closes_a_gap(&fixture.backend, rivals.each_ref().map(|rival| &rival.client), async || {}).await;
}

/// A process that dies in line does not stop those behind it.
#[tokio::test]
async fn a_dead_waiter_is_passed_over() {
    let fixture = Fixture::new().await;
    let (healthy, rival) = (fixture.rival().await, fixture.rival().await);
    // Its place stays until its session ends, as that of a process that was killed.
    let dead = (&fixture.backend as &dyn LeaseBackend, SHORT);
    let silence = || fixture.proxy.black_hole();
    let took = line_passes_over_the_dead(&healthy.backend, dead, &rival.client, silence).await;
    println!("granted after {took:?}");
    assert!(took > SHORT / 4, "the danger: its place was in the way: {took:?}");
}

/// A waiter watches its own node: it wakes when that is deleted, while the holder's node stays.
#[tokio::test]
async fn a_waiter_wakes_when_its_own_place_is_deleted() {
    let fixture = Fixture::new().await;
    let (rival, operator) = (fixture.rival().await, fixture.operator().await);
    grant(&rival.backend, "n", TTL).await;
    let holder = operator.children(&dir("n")).await;
    let wanted = request("n", TTL);
    let mut waiter = fixture.backend.waiter(&wanted).await.expect("a place");
    let Attempt::Held(seen) = attempt(&fixture.backend, &wanted).await else { panic!("two holders") };
    assert!(seen.remaining > Some(TTL / 2), "the danger: it would not poll in time: {seen:?}");
    let own = operator.children(&dir("n")).await.into_iter().find(|node| !holder.contains(node));
    let own = format!("{}/{}", dir("n"), own.expect("its node"));
    let is_watched = async || fixture.server.ask("wchp").expect("an answer").contains(&own).then_some(());
    let mut waiting = waiter.wait(&seen);
    tokio::select! {
        _ = until("the server has the watch", TTL / 4, is_watched) => {}
        () = &mut waiting => panic!("woken for nothing"),
    }
    operator.0.delete(&own, None).await.expect("deleted");
    tokio::time::timeout(TTL / 4, waiting).await.expect("woken by the delete");
    assert!(matches!(attempt(&fixture.backend, &wanted).await, Attempt::Held(_)));
}
