//! Sessions that end, links that swallow, servers that stop: who holds what, and who is told.

use std::task::{Context, Waker};
use std::time::Duration;

use leasehold_core::{
    Attempt, Effect, ErrorKind, LeaseBackend, LeaseState, LostCause, ReleaseRequest, RenewAnswer, Settings,
    TryAcquire, Wait,
};
use leasehold_testkit::proxy::{Action, Direction, Ending, When};
use leasehold_testkit::zk::ZkOptions;
use zookeeper_client::Client;

use crate::support::hostile::{Form, Hostile};
use crate::support::*;

/// How the record of a kept name begins.
const KEPT: &str = "leasehold-zk kept";

/// Ends all sessions of a backend from outside, as an operator or another server may.
async fn expire_sessions(fixture: &Fixture) {
    for session in fixture.backend.sessions() {
        let connector = Client::connector().with_session(session);
        let taken = connector.connect(&fixture.server.addr().to_string()).await.expect("the session lives");
        // The last client of a session closes it.
        drop(taken);
    }
}

async fn lease(client: &leasehold_core::LeaseClient, text: &str, ttl: Duration) -> leasehold_core::Lease {
    match client.try_acquire(&name(text), &Settings::new().ttl(ttl)).await.expect("acquire") {
        TryAcquire::Granted(lease) => lease,
        TryAcquire::Held(seen) => panic!("{text} is held: {seen:?}"),
    }
}

/// B20: a holder whose link swallows everything is told before anybody else is granted its name, though the client of
/// ZooKeeper tells of the end only after the servers have let go.
#[tokio::test]
async fn a_cut_off_holder_is_told_before_the_next_grant() {
    assert!(!scenes::two_hold_when_one_is_cut_off().await, "two hold");
}

/// A session that is ended from outside takes all its leases with it, and the next one adopts nothing (CURATOR-604).
#[tokio::test]
async fn a_session_that_ends_takes_its_leases_with_it() {
    let fixture = Fixture::new().await;
    let rival = fixture.rival().await;
    let (one, two) = (request("one", TTL), request("two", TTL));
    let (first, second) = (granted(&fixture.backend, &one).await, granted(&fixture.backend, &two).await);
    expire_sessions(&fixture).await;
    let (answer, _) =
        until("an answer", Duration::from_secs(10), async || try_renew(&fixture.backend, &first).await.ok())
            .await;
    let RenewAnswer::Lost(LostCause::SessionEnded) = answer else { panic!("{answer:?}") };
    // Somebody else was faster for the second name: the holder learns by whom.
    let other = grant(&rival.backend, "two", TTL).await;
    let answer = renew(&fixture.backend, &second).await;
    let RenewAnswer::Lost(LostCause::Taken { by }) = answer else { panic!("{answer:?}") };
    assert_eq!(by.token, other.token);
    // The same owner asks again, on a new session: another grant, with a larger token.
    let again = granted(&fixture.backend, &one).await;
    assert!(again.token > first.token, "token {} after {}", again.token, first.token);
}

/// B36: a waiter whose own session ended is told by an error, stands in line again, and is never granted the name by the
/// place that it lost.
#[tokio::test]
async fn a_waiter_whose_session_ended_is_told() {
    let fixture = Fixture::new().await;
    let (rival, operator) = (fixture.rival().await, fixture.operator().await);
    let held = grant(&rival.backend, "n", TTL).await;
    let waits = request("n", TTL);
    let mut place = fixture.backend.waiter(&waits).await.expect("a place");
    let Attempt::Held(seen) = attempt(&fixture.backend, &waits).await else {
        panic!("granted beside a holder")
    };
    assert_eq!(seen.ahead, Some(1));
    expire_sessions(&fixture).await;
    let one = async || (operator.children(&dir("n")).await.len() == 1).then_some(());
    until("the place is gone", Duration::from_secs(10), one).await;
    release(&rival.backend, &held).await;
    let error = try_attempt(&fixture.backend, &waits).await.expect_err("its place was lost");
    assert_eq!((error.kind(), error.effect()), (ErrorKind::Unavailable, Effect::None), "{error}");
    assert!(error.message().contains("session ended"), "{error}");
    place.wait(&seen).await;
    granted(&fixture.backend, &waits).await;
}

/// A caller that holds its attempt back without polling it keeps session and heartbeat from nobody: its runtime may be
/// blocked, and others are to be renewed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_attempt_that_is_not_polled_blocks_nobody() {
    const SOON: Duration = Duration::from_secs(10);
    let fixture = Fixture::new().await;
    // No answer is there before its attempt was left alone, however busy the machine is.
    fixture.proxy.latency(Direction::ToClient, Duration::from_millis(100), Duration::ZERO);
    let mut nobody = Context::from_waker(Waker::noop());
    // The first one of this ttl makes the session.
    let first = request("first", TTL);
    let mut making = fixture.backend.acquire(&first);
    assert!(making.as_mut().poll(&mut nobody).is_pending(), "a session takes its time");
    let wanted = request("n", TTL);
    let held = granted(&fixture.backend, &wanted);
    let held = tokio::time::timeout(SOON, held).await.expect("nobody makes the session");
    // The holder that asks again sends a heartbeat.
    let mut again = fixture.backend.acquire(&wanted);
    assert!(again.as_mut().poll(&mut nobody).is_pending(), "a heartbeat takes its time");
    let renewed = tokio::time::timeout(SOON, renew(&fixture.backend, &held)).await;
    anchor(&renewed.expect("nobody sends a heartbeat"));
    drop((making, again));
}

/// A frame that nobody asked for, or that is never over, comes instead of a heartbeat's answer. The client of ZooKeeper
/// does not get its session back: what it keeps moves to another one in time, and calls are answered again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_frame_that_is_no_answer_costs_no_lease() {
    /// Renewed after a third of it; a session is looked at and replaced within three times `op_timeout`.
    const LONG: Duration = Duration::from_secs(12);
    let server = ZkOptions::new().start().expect(NEEDS);
    let rival = Rival::at(server.addr()).await;
    for (form, text) in [(Form::Noise, "noise"), (Form::Endless, "endless")] {
        let hostile = Hostile::start(server.addr());
        let mut config = config(hostile.addr);
        config.op_timeout = Duration::from_millis(700);
        let holder = Rival::with(config).await;
        let held = lease(&holder.client, text, LONG).await;
        hostile.answer(form, 0);
        until("a heartbeat meets it", LONG, async || (hostile.given() > 0).then_some(())).await;
        let valid = held.valid_until();
        hostile.behave();
        let renewed = async || (held.valid_until() > valid).then_some(());
        let (_, after) = until("a renewal", LONG, renewed).await;
        println!("{form:?}: renewed after {after:?}");
        held.check().expect("held all the time");
        let seen = refusal(&rival.backend, text, LONG).await;
        assert_eq!(seen.holder.map(|holder| holder.token), Some(held.token()), "{form:?}");
        // The session that keeps no name meets it, too.
        hostile.answer(form, 0);
        let looked = holder.backend.inspect(&name(text)).await;
        assert!(looked.expect_err("no answer").is_retryable(), "{form:?}");
        hostile.behave();
        let looks = async || holder.backend.inspect(&name(text)).await.ok();
        until("a look is answered", Duration::from_secs(15), looks).await;
    }
}

/// A server that stands still for less than a ttl costs nothing; for longer, and the lease is lost in time.
#[tokio::test]
async fn a_frozen_server_costs_a_lease_only_after_its_ttl() {
    const LONG: Duration = Duration::from_secs(4);
    let fixture =
        Fixture::with(Default::default(), |config| config.op_timeout = Duration::from_millis(800)).await;
    let held = lease(&fixture.client(), "n", LONG).await;
    fixture.server.freeze();
    tokio::time::sleep(LONG / 4).await;
    fixture.server.thaw();
    let valid = held.valid_until();
    until("a renewal", LONG * 3, async || (held.valid_until() > valid).then_some(())).await;
    held.check().expect("held all the time");
    let frozen = now();
    fixture.server.freeze();
    until("the loss", LONG + Duration::from_secs(5), async || held.state().is_over().then_some(())).await;
    assert!(now().since(frozen) <= LONG + Duration::from_secs(3), "told after {:?}", now().since(frozen));
    assert!(matches!(held.state(), LeaseState::Lost(_)), "{:?}", held.state());
    fixture.server.thaw();
    // And the name is free again within a ttl.
    let rival = fixture.rival().await;
    let settings = Settings::new().ttl(LONG);
    let wait = Wait::AtMost(LONG * 2 + Duration::from_secs(5));
    drop(rival.client.acquire(&name("n"), &settings, wait).await.expect("free"));
}

/// B108: a server that is killed and started again keeps its sessions: leases and waiters go on.
#[tokio::test]
async fn leases_and_waiters_outlive_a_restart() {
    const LONG: Duration = Duration::from_secs(15);
    let fixture = Fixture::new().await;
    let rival = fixture.rival().await;
    let held = lease(&rival.client, "n", LONG).await;
    let client = fixture.client();
    let acquire = |observer| async move {
        client.acquire_observed(&name("n"), &Settings::new().ttl(LONG), Wait::Forever, observer).await
    };
    let waiting = join_queue(&rival.backend, &name("n"), 1, acquire).await;
    fixture.server.restart().expect("it starts again");
    let valid = held.valid_until();
    until("a renewal", LONG, async || (held.valid_until() > valid).then_some(())).await;
    held.check().expect("held all the time");
    assert!(!waiting.is_finished(), "granted beside a holder");
    let token = held.token();
    held.release().await.expect("released");
    let next = waiting.await.expect("no panic").expect("granted");
    assert!(next.token() > token);
}

/// B54: the servers have made the node, and their answer is lost. The session lives on, so that the node would block
/// everybody: the same owner is granted the name with it, and nobody else's turn is behind it once it was released.
#[tokio::test]
async fn a_create_whose_answer_was_lost_leaves_no_node() {
    let fixture =
        Fixture::with(Default::default(), |config| config.op_timeout = Duration::from_millis(1_500)).await;
    let (rival, operator) = (fixture.rival().await, fixture.operator().await);
    // A directory that is there: the first request is the create itself.
    let first = grant(&fixture.backend, "n", TTL).await;
    release(&fixture.backend, &first).await;
    let lost = When::reply_to_request().containing(dir("n"));
    let rule = fixture.proxy.once(lost, Action::Lose(Ending::Reset));
    let wanted = request("n", TTL);
    let error = try_attempt(&fixture.backend, &wanted).await.expect_err("its answer is lost");
    assert_eq!(error.effect(), Effect::Unknown, "{error}");
    assert!(rule.hits() > 0, "nothing was lost");
    assert_eq!(operator.children(&dir("n")).await.len(), 1, "the create was carried out");
    let again = async || try_attempt(&fixture.backend, &wanted).await.ok();
    let (attempt, _) = until("an answer", Duration::from_secs(20), again).await;
    assert!(matches!(attempt, Attempt::Granted(_)), "{attempt:?}");
    assert_eq!(operator.children(&dir("n")).await.len(), 1, "one node an owner");
    fixture.backend.release(&ReleaseRequest::new(wanted.claim(), now())).await.expect("released");
    assert_eq!(operator.children(&dir("n")).await, Vec::<String>::new());
    let next = grant(&rival.backend, "n", TTL).await;
    release(&rival.backend, &next).await;
}

/// I5: what an acquire without an answer made stays for its owner, who may ask again, and for no longer than a ttl. The
/// danger is the search for nodes that nobody knows, which begins as soon as the connection is back.
#[tokio::test]
async fn what_an_acquire_without_an_answer_made_waits_for_its_owner() {
    const LONG: Duration = Duration::from_secs(5);
    let fixture = Fixture::new().await;
    let rival = fixture.rival().await;
    let unanswered = async |text: &'static str| {
        let first = grant(&fixture.backend, text, LONG).await;
        release(&fixture.backend, &first).await;
        let lost = When::reply_to_request().containing(dir(text));
        fixture.proxy.once(lost, Action::Lose(Ending::Reset));
        let wanted = request(text, LONG);
        let error = try_attempt(&fixture.backend, &wanted).await.expect_err("its answer is lost");
        assert_eq!(error.effect(), Effect::Unknown, "{error}");
        wanted
    };
    let wanted = unanswered("asked again").await;
    let made = rival.backend.inspect(&wanted.name).await.expect("inspect");
    let made = made.holder().map(|holder| holder.token).expect("the create was carried out");
    let asked = now();
    while now().since(asked) < LONG / 2 {
        refusal(&rival.backend, "asked again", TTL).await;
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    assert_eq!(granted(&fixture.backend, &wanted).await.token, made);

    let forgotten = unanswered("forgotten").await;
    let free = async || {
        let seen = rival.backend.inspect(&forgotten.name).await.ok()?;
        seen.holders.is_empty().then_some(())
    };
    until("nobody asked again", LONG + Duration::from_secs(5), free).await;
}

/// A refused try leaves nothing, also when it learns of its refusal by asking again: its node would be the first one some
/// day, and keep the name for nobody.
#[tokio::test]
async fn a_refused_try_whose_answer_was_lost_leaves_no_node() {
    let fixture = Fixture::new().await;
    let (rival, operator) = (fixture.rival().await, fixture.operator().await);
    grant(&rival.backend, "n", TTL).await;
    let lost = When::reply_to_request().containing(dir("n"));
    fixture.proxy.once(lost, Action::Lose(Ending::Reset));
    let wanted = request("n", TTL);
    let error = try_attempt(&fixture.backend, &wanted).await.expect_err("its answer is lost");
    assert_eq!(error.effect(), Effect::Unknown, "{error}");
    assert_eq!(operator.children(&dir("n")).await.len(), 2, "the create was carried out");
    let again = async || try_attempt(&fixture.backend, &wanted).await.ok();
    let (attempt, _) = until("an answer", Duration::from_secs(20), again).await;
    assert!(matches!(attempt, Attempt::Held(_)), "{attempt:?}");
    assert_eq!(operator.children(&dir("n")).await.len(), 1, "its node stands in the line");
}

/// Never free, and kept at last.
async fn kept_in_the_end(rival: &Rival) {
    let kept = async || {
        let seen = rival.backend.inspect(&name("n")).await.expect("a look");
        assert!(seen.free_in.is_some(), "the name is free");
        seen.holders.is_empty().then_some(())
    };
    until("the name is kept", Duration::from_secs(15), kept).await;
    refusal(&rival.backend, "n", TTL).await;
}

/// `keep_for` of a release whose outcome is unknown is carried out: its request was lost.
#[tokio::test]
async fn a_kept_name_is_not_freed_when_the_request_is_lost() {
    let fixture = Fixture::new().await;
    let rival = fixture.rival().await;
    let held = grant(&fixture.backend, "n", TTL).await;
    let lost = fixture.proxy.once(When::request().containing(KEPT), Action::Lose(Ending::Reset));
    let mut keeping = ReleaseRequest::new(held.claim(), now());
    keeping.keep_for = Duration::from_secs(20);
    let error = fixture.backend.release(&keeping).await.expect_err("its request is lost");
    assert_eq!((error.effect(), lost.hits()), (Effect::Unknown, 1), "{error}");
    kept_in_the_end(&rival).await;
}

/// And so it is when the release is dropped before its request arrives.
#[tokio::test]
async fn a_kept_name_is_not_freed_when_the_release_is_dropped() {
    let fixture = Fixture::new().await;
    let rival = fixture.rival().await;
    let held = grant(&fixture.backend, "n", TTL).await;
    let lost = fixture.proxy.once(When::request().containing(KEPT), Action::Lose(Ending::Hang));
    let mut keeping = ReleaseRequest::new(held.claim(), now());
    keeping.keep_for = Duration::from_secs(20);
    tokio::select! {
        answer = fixture.backend.release(&keeping) => panic!("{answer:?}"),
        () = lost.hit() => {}
    }
    kept_in_the_end(&rival).await;
}

/// Whoever stands in line without knowing it, and asks for a place again, does not wait behind itself.
#[tokio::test]
async fn a_place_whose_answer_was_lost_is_no_second_one() {
    let fixture = Fixture::new().await;
    let (rival, operator) = (fixture.rival().await, fixture.operator().await);
    let held = grant(&rival.backend, "n", TTL).await;
    let lost = When::reply_to_request().containing(dir("n"));
    let rule = fixture.proxy.once(lost, Action::Lose(Ending::Reset));
    let waits = request("n", TTL);
    let error = fixture.backend.waiter(&waits).await.expect_err("its answer is lost");
    assert_eq!((error.effect(), rule.hits()), (Effect::Unknown, 1), "{error}");
    let again = async || fixture.backend.waiter(&waits).await.ok();
    let (_place, _) = until("a place", Duration::from_secs(20), again).await;
    assert_eq!(operator.children(&dir("n")).await.len(), 2, "it stands in line twice");
    release(&rival.backend, &held).await;
    granted(&fixture.backend, &waits).await;
}

/// B32: the node before a waiter's is deleted between the waiter's look and its wait.
#[tokio::test]
async fn a_release_between_the_look_and_the_wait_is_not_missed() {
    let fixture = Fixture::new().await;
    let (rival, operator) = (fixture.rival().await, fixture.operator().await);
    grant(&rival.backend, "n", TTL).await;
    let before = operator.children(&dir("n")).await.pop().expect("the holder's node");
    let waits = request("n", TTL);
    let mut place = fixture.backend.waiter(&waits).await.expect("a place");
    let Attempt::Held(seen) = attempt(&fixture.backend, &waits).await else {
        panic!("granted beside a holder")
    };
    // By another client's hand: the waiter hears of it from the servers alone.
    operator.0.delete(&format!("{}/{before}", dir("n")), None).await.expect("deleted");
    let waited = now();
    place.wait(&seen).await;
    // A look of its own comes after seconds.
    assert!(now().since(waited) < Duration::from_secs(3), "told after {:?}", now().since(waited));
    granted(&fixture.backend, &waits).await;
}

/// I7: an acquire that arrives after its owner was released leaves no node that stays.
#[tokio::test]
async fn a_late_acquire_is_taken_back() {
    let fixture =
        Fixture::with(Default::default(), |config| config.op_timeout = Duration::from_millis(1_500)).await;
    let (rival, operator) = (fixture.rival().await, fixture.operator().await);
    let first = grant(&fixture.backend, "n", TTL).await;
    release(&fixture.backend, &first).await;
    // The directory is in no other request of an acquire that did not meet anybody.
    let late = fixture.proxy.once(When::request().containing(dir("n")), Action::Hold);
    let wanted = request("n", TTL);
    let error = try_attempt(&fixture.backend, &wanted).await.expect_err("it is held back");
    assert_eq!(error.effect(), Effect::Unknown, "{error}");
    let (released, _) = until("a release", Duration::from_secs(20), async || {
        fixture.backend.release(&ReleaseRequest::new(wanted.claim(), now())).await.ok()
    })
    .await;
    assert!(matches!(released, leasehold_core::Released::AlreadyReleased), "{released:?}");
    late.release();
    // It may be refused by the servers, which have seen a newer connection of the session; or be carried out.
    let mut seen = false;
    let settled = async || {
        seen |= !operator.children(&dir("n")).await.is_empty();
        let free = try_attempt(&rival.backend, &request("n", TTL)).await.ok()?;
        let Attempt::Granted(grant) = free else { return None };
        release(&rival.backend, &grant).await;
        Some(())
    };
    until("the name is free", Duration::from_secs(15), settled).await;
    println!("the late node was seen: {seen}");
}

/// I11: a name whose time is over and that nobody can delete is free within two ttls, though others keep their session
/// alive, and none of these is lost.
#[tokio::test]
async fn a_name_that_cannot_be_deleted_ends_and_its_siblings_go_on() {
    let blocked = scenes::blocked_delete().await;
    // Two ttls; the rest is for a busy machine.
    let free = blocked.free_after.expect("it is free some day");
    assert!(free <= SHORT * 2 + Duration::from_secs(2), "free after {free:?}");
    assert_eq!(blocked.lost, Vec::<String>::new(), "of {} siblings", scenes::SIBLINGS);
}
