//! The list of a name's waiters, and the row that names them.

use std::collections::HashMap;
use std::time::Duration;

use leasehold_core::{
    AcquireRequest, Contention, HoldMode, HolderInfo, LeaseBackend, Mode as Hold, Permits, Waiter,
    WaiterView, queue_ticket,
};
use leasehold_postgres::{Mode, PostgresBackend};
use leasehold_testkit::proxy::{Action, When};
use tokio::task::{AbortHandle, JoinSet};

use crate::queue::table;
use crate::support::*;

const LIMIT: Duration = Duration::from_secs(60);
const LONG: Duration = Duration::from_secs(600);
const NOTES: &str = "leasehold:waiters/n";

fn labelled(text: &str, label: &str, mode: Hold) -> AcquireRequest {
    let mut wanted = request(text, TTL);
    (wanted.mode, wanted.holder_info) = (mode, HolderInfo::new(label, [("host", "h")]).expect("legal"));
    wanted
}

async fn idle(waiter: &mut Box<dyn Waiter>) {
    loop {
        waiter.wait(&Contention::new(None, Some(LONG))).await;
        // Waits end at once after the watchdog has stopped, and the task must remain abortable.
        tokio::task::yield_now().await;
    }
}

async fn spawn(tasks: &mut JoinSet<()>, backend: &PostgresBackend, wanted: &AcquireRequest) -> AbortHandle {
    let mut waiter = backend.waiter(wanted).await.expect("queued");
    tasks.spawn(async move { idle(&mut waiter).await })
}

async fn listed(backend: &PostgresBackend, text: &str) -> Vec<WaiterView> {
    let facet = backend.facets().waiters.expect("it lists waiters");
    facet.waiters(&name(text)).await.expect("answered").expect("a queue")
}

async fn until_listed(backend: &PostgresBackend, labels: &[&str]) {
    until(&format!("the list is {labels:?}"), LIMIT, async || {
        let waiters = listed(backend, "n").await;
        waiters.iter().map(|it| it.label.as_deref()).eq(labels.iter().copied().map(Some)).then_some(())
    })
    .await;
}

/// Waits until the last entry of `n` has been extended twice.
async fn until_refreshed(fixture: &Fixture) {
    let expiry = || fixture.field("n", "left(queue[cardinality(queue)], 13)");
    for _ in 0..2 {
        let before = expiry();
        until("the entry is extended", LIMIT, async || (expiry() > before).then_some(())).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_note_of_a_killed_waiter_goes_with_the_next_note_or_the_collection() {
    let check = async |mode| {
        let Fixture { backend, server, .. } = &Fixture::patient(mode).await;
        let notes = || server.sql(&format!("SELECT info FROM {} WHERE name = '{NOTES}'", table(mode)));
        grant(backend, "n", LONG).await;
        // A waiter that is neither polled nor dropped sends nothing.
        let mut killed = Vec::new();
        for label in ["first", "second"] {
            let mut waiter = backend.waiter(&labelled("n", label, Hold::Exclusive)).await.expect("queued");
            let labels = [label];
            tokio::select!(() = idle(&mut waiter) => {}, () = until_listed(backend, &labels) => {});
            assert!(notes().ends_with(label) && notes().lines().count() == 1, "{mode:?}: {}", notes());
            killed.push(waiter);
            until_listed(backend, &[]).await;
        }
        backend.collect(Duration::ZERO).await.expect("collected");
        assert_eq!(server.sql(&format!("SELECT name FROM {}", table(mode))), "n", "{mode:?}");
    };
    tokio::join!(check(Mode::Rows), check(Mode::Advisory));
}

/// The queue is long enough for heartbeats.
#[tokio::test(flavor = "multi_thread")]
async fn only_the_first_waiters_have_notes() {
    const MOST: usize = WaiterView::LISTED_MAX;
    let fixture = Fixture::patient(Mode::Rows).await;
    let (backend, mut tasks, mut waiters) = (&fixture.backend, JoinSet::new(), HashMap::new());
    grant(backend, "n", LONG).await;
    for n in 0..MOST + 10 {
        let wanted = labelled("n", &n.to_string(), Hold::Exclusive);
        waiters
            .insert(queue_ticket(&wanted.owner), (n.to_string(), spawn(&mut tasks, backend, &wanted).await));
    }
    let tickets = || fixture.field("n", "right(unnest(queue), 8)");
    for count in [MOST + 10, MOST + 9] {
        until("the first waiters and no others have notes", LIMIT, async || {
            let (seen, tickets) = (listed(backend, "n").await, tickets());
            let first = tickets.lines().take(MOST).map(|ticket| Some(&waiters[ticket].0));
            let counts = [&tickets, &fixture.field(NOTES, "info")].map(|text| text.lines().count());
            (counts == [count, MOST] && seen.iter().map(|it| it.label.as_ref()).eq(first)).then_some(())
        })
        .await;
        waiters[&tickets()[..8]].1.abort();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_waiter_sends_its_note_once_and_keeps_its_place_if_that_fails() {
    let fixture = Fixture::patient(Mode::Rows).await;
    fixture.server.sql("ALTER TABLE leasehold.leases ADD CHECK (info NOT LIKE '%refused')");
    let (backend, mut tasks) = (&fixture.backend, JoinSet::new());
    grant(backend, "n", LONG).await;
    let labels = ["refused", "accepted"];
    let sent = labels.map(|label| fixture.proxy.always(When::request().containing(label), Action::Watch));
    let began = now();
    for label in labels {
        spawn(&mut tasks, backend, &labelled("n", label, Hold::Exclusive)).await;
    }
    until("both send a note", LIMIT, async || sent.iter().all(|it| it.hits() > 0).then_some(())).await;
    until_refreshed(&fixture).await;
    let seen = listed(backend, "n").await;
    assert_eq!(seen.iter().map(|it| it.label.as_deref()).collect::<Vec<_>>(), [None, Some("accepted")]);
    let most = 1 + now().since(began).as_secs() / 30;
    assert!(sent.iter().all(|it| it.hits() <= most), "{:?}", sent.map(|it| it.hits()));
}

#[tokio::test(flavor = "multi_thread")]
async fn stored_entries_and_notes_are_read_and_an_entry_without_a_note_is_unnamed() {
    let fixture = Fixture::patient(Mode::Rows).await;
    let (backend, mut tasks, gate) = (&fixture.backend, JoinSet::new(), "leasehold:permit-gate/s");
    grant(backend, "n", LONG).await;
    grant(backend, "s#permit-0", LONG).await;
    for (text, mode, shown, mark) in [
        ("n", Hold::Shared, HoldMode::Shared, "r"),
        (gate, Hold::Permits(Permits::new(2, 2)), HoldMode::Permit, "p2"),
    ] {
        let wanted = labelled(text, "new", mode);
        spawn(&mut tasks, backend, &wanted).await;
        // Another client keeps an entry at the head, and so rewrites the queue.
        let refresh_old = || {
            fixture.server.sql(&format!(
                "UPDATE leasehold.leases SET queue = ((extract(epoch FROM now()) + 9) * 1000)::bigint || '{mark}0123abcd'
                     || ARRAY(SELECT e FROM unnest(queue) AS e WHERE right(e, 8) <> '0123abcd') WHERE name = '{text}'"
            ))
        };
        until("both are listed", LIMIT, async || {
            refresh_old();
            let seen = listed(backend, text).await;
            seen.iter()
                .map(|it| (it.label.as_deref(), it.mode))
                .eq([(None, shown), (Some("new"), shown)])
                .then_some(())
        })
        .await;
        assert_eq!(
            fixture.field(text, "substr(queue[2], 14)"),
            format!("{mark}{}", queue_ticket(&wanted.owner))
        );

        // A note as this release writes it.
        fixture.server.sql(&format!(
            r"UPDATE leasehold.leases SET info = info || E'\n0123abcd1790000000654\t42\tweb-1\tnightly'
               WHERE name = 'leasehold:waiters/{text}'"
        ));
        refresh_old();
        let old = listed(backend, text).await.remove(0);
        assert_eq!(
            (old.label.as_deref(), old.host.as_deref(), old.pid),
            (Some("nightly"), Some("web-1"), Some(42))
        );
    }
}
