//! A queue with waiters of both versions: all are named, and keep their places.

use std::time::Duration;

use leasehold::{HoldMode, WaiterView};
use leasehold_testkit::eventually;

use super::{Client, LABEL, SOON};

const NAME: &str = "mixed-queue";
/// By then every waiter has rewritten its entry since it was named.
const REWRITTEN: Duration = Duration::from_secs(5);

pub(super) fn check(old: &Client<'_>, new: &Client<'_>) {
    let holder = old.start(&[], NAME);
    holder.token();
    let line = [(old, "old"), (new, LABEL), (old, "old"), (new, "last")];
    let mut waiters = Vec::new();
    for (client, label) in line {
        waiters.push(client.start(&["--owner", label], NAME));
        new.wait_for_waiters(NAME, waiters.len());
    }

    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let client = runtime.block_on(leasehold::client(&new.url)).expect("connected");
    let is_settled = |all: &Vec<WaiterView>| all.last().is_some_and(|last| last.waited >= Some(REWRITTEN));
    let listed = eventually(SOON * 2, "the last waiter is named", || {
        let listed = runtime.block_on(client.waiters(&NAME.parse().expect("a name"))).expect("answered");
        Some(listed.expect("a store with a queue lists its waiters")).filter(is_settled)
    });
    runtime.block_on(client.shutdown(SOON));
    assert_eq!(listed.len(), line.len(), "{listed:?}");
    for (seen, (_, label)) in listed.iter().zip(line) {
        assert_eq!(seen.label.as_deref(), Some(label), "{listed:?}");
        assert_eq!(seen.mode, HoldMode::Exclusive);
    }

    holder.end();
    // A job that started out of turn would keep the name.
    for waiter in waiters {
        waiter.token();
        waiter.end();
    }
}
