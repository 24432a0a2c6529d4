//! The list of a name's waiters, and the keys that name them, with the documented ACL.

use std::time::Duration;

use leasehold_core::{
    AcquireRequest, HoldMode, HolderInfo, LeaseBackend, Mode, Waiter, WaiterView, queue_ticket,
};

use crate::queue::{idle, now_ms};
use crate::support::*;

const SOON: Duration = Duration::from_secs(30);
const LONG: Duration = Duration::from_secs(600);

fn labelled(label: &str, mode: Mode) -> AcquireRequest {
    let mut wanted = request("n", TTL);
    (wanted.mode, wanted.holder_info) = (mode, HolderInfo::new(label, [("host", "h")]).expect("legal"));
    wanted
}

async fn join(fixture: &Fixture, wanted: &AcquireRequest) -> Box<dyn Waiter> {
    fixture.backend.waiter(wanted).await.expect("queued")
}

async fn listed(fixture: &Fixture) -> Vec<WaiterView> {
    let facet = fixture.backend.facets().waiters.expect("it lists waiters");
    facet.waiters(&name("n")).await.expect("answered").expect("a queue")
}

async fn until_listed(fixture: &Fixture, labels: &[impl AsRef<str> + Sync]) {
    until("the waiters are named", SOON, async || {
        let waiters = listed(fixture).await;
        waiters
            .iter()
            .map(|it| it.label.as_deref())
            .eq(labels.iter().map(|it| Some(it.as_ref())))
            .then_some(())
    })
    .await;
}

fn notes(fixture: &Fixture) -> usize {
    fixture.keys().iter().filter(|it| it.starts_with(&key("n", 'i'))).count()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_note_goes_with_a_grant_a_cancellation_and_a_kill() {
    let fixture = least_privileged().await;
    let held = grant(&fixture.backend, "n", LONG).await;
    let (labels, before) = (["granted", "cancelled", "killed"], fixture.keys());
    let (wanted, mut waiters) = (labels.map(|label| labelled(label, Mode::Exclusive)), Vec::new());
    for wanted in &wanted {
        waiters.push(join(&fixture, wanted).await);
    }
    idle(&mut waiters, until_listed(&fixture, &labels)).await;
    release(&fixture.backend, &held).await;
    waiters[1].leave().await;
    granted(&fixture.backend, &wanted[0]).await;
    let note = |at: usize| fixture.value(&(key("n", 'i') + &queue_ticket(&wanted[at].owner)));
    assert_eq!([note(0), note(1)], [None, None]);
    // A waiter that is not polled refreshes nothing.
    until("nothing is left of the killed waiter", SOON, async || (fixture.keys() == before).then_some(()))
        .await;
    assert_eq!(listed(&fixture).await, []);
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_first_waiters_have_notes() {
    const MOST: usize = WaiterView::LISTED_MAX;
    let fixture = least_privileged().await;
    grant(&fixture.backend, "n", LONG).await;
    let (labels, mut waiters) = ((0..MOST + 10).map(|n| n.to_string()).collect::<Vec<_>>(), Vec::new());
    for label in &labels {
        waiters.push(join(&fixture, &labelled(label, Mode::Exclusive)).await);
    }
    for first in 0..2 {
        idle(&mut waiters[first..], until_listed(&fixture, &labels[first..first + MOST])).await;
        assert_eq!(notes(&fixture), MOST);
        waiters[first].leave().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn waiters_without_a_note_are_unnamed_and_notes_leave_the_queue_unchanged() {
    let fixture = least_privileged().await;
    let (server, old) = (&fixture.server, ["0123abcd", "g123abcd", "GH23abcd"]);
    grant(&fixture.backend, "n", LONG).await;
    let beat = || old.map(|ticket| server.must(["SET", &(key("n", 'w') + ticket), "old", "PX", "6000"]));
    beat();
    let expiry = now_ms(server) + 5_900;
    server.must(["SET", &key("n", 'q'), &old.map(|ticket| format!(";{ticket}{expiry}")).concat()]);
    let wanted = labelled("new", Mode::Exclusive);
    let mut waiters =
        [join(&fixture, &wanted).await, join(&fixture, &labelled("reader", Mode::Shared)).await];
    let expected = [
        (None, HoldMode::Exclusive),
        (None, HoldMode::Shared),
        (None, HoldMode::Permit),
        (Some("new"), HoldMode::Exclusive),
        (Some("reader"), HoldMode::Shared),
    ];
    let ticket = queue_ticket(&wanted.owner);
    let heartbeat = || fixture.value(&(key("n", 'w') + &ticket)).expect("a heartbeat");
    let inbox = heartbeat();
    let is_listed = async || {
        beat();
        listed(&fixture).await.iter().map(|it| (it.label.as_deref(), it.mode)).eq(expected).then_some(())
    };
    idle(&mut waiters, until("all are listed", SOON, is_listed)).await;
    assert_eq!(fixture.value(&key("n", 'q')).expect("a queue").len(), 22 * expected.len());
    assert_eq!(heartbeat(), inbox, "earlier releases make a channel of it");

    // A note as this release writes it.
    server.must(["SET", &(key("n", 'i') + old[0]), "1790000000654\t42\tweb-1\tnightly"]);
    let first = listed(&fixture).await.remove(0);
    assert_eq!(
        (first.label.as_deref(), first.host.as_deref(), first.pid),
        (Some("nightly"), Some("web-1"), Some(42))
    );
}
