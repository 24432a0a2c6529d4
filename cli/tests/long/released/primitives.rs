//! Queues, readers, semaphore limits, periods, and migration and quorum ids.

use leasehold_core::QueueEntry;

use super::{Client, Holder};

/// Holders of both versions share and exclude as holders of one version do.
pub(super) fn check(first: &Client<'_>, second: &Client<'_>, prefix: &str) {
    if first.has_queue() {
        serves_in_order(first, second, &[], &format!("{prefix}/queued"));
    }
    if matches!(first.store(), "redis" | "postgres") {
        keeps_an_idle_queue(first, second, &format!("{prefix}/idle"));
    }
    if first.shares_with_other_version() {
        shares_a_read_lock(first, second, &format!("{prefix}/read"));
    } else if first.has_readers() {
        readers_exclude_as_writers_do(first, second, &format!("{prefix}/read"));
    }
    shares_a_limit(first, second, &format!("{prefix}/limited"));
    shares_a_period(first, second, &format!("{prefix}/periodic"));
}

pub(super) fn end(holder: Holder<'_>) -> u64 {
    let token = holder.token();
    holder.end();
    token
}

/// A holder and its waiters, of the two versions in turn.
fn queue<'a>(clients: [&Client<'a>; 2], flags: &[&str], name: &str, waiters: usize) -> Vec<Holder<'a>> {
    let mut runs = vec![clients[1].start(flags, name)];
    runs[0].token();
    for ahead in 0..waiters {
        runs.push(clients[ahead % 2].start(flags, name).refused());
        clients[1 - ahead % 2].wait_for_waiters(name, ahead + 1);
    }
    runs
}

fn end_in_order(runs: Vec<Holder<'_>>) {
    let tokens: Vec<u64> = runs.into_iter().map(end).collect();
    assert!(tokens.is_sorted(), "{tokens:?}");
}

pub(super) fn serves_in_order(first: &Client<'_>, second: &Client<'_>, flags: &[&str], name: &str) {
    end_in_order(queue([first, second], flags, name, 2));
}

/// Waiters in a long queue keep their entries by heartbeats outside it.
fn keeps_an_idle_queue(first: &Client<'_>, second: &Client<'_>, name: &str) {
    let runs = queue([first, second], &[], name, 6);
    // An entry that nobody extends expires meanwhile.
    std::thread::sleep(QueueEntry::TTL_MAX);
    end_in_order(runs);
}

fn shares_a_read_lock(first: &Client<'_>, second: &Client<'_>, name: &str) {
    let earlier = first.start(&["--shared"], name);
    earlier.token();
    let later = second.start(&["--shared"], name);
    later.token();
    end(earlier);
    first.exits(75, &["run", "-n", name, "true"]);
    let read = end(later);
    assert!(first.token(&[], name) > read);
}

fn readers_exclude_as_writers_do(first: &Client<'_>, second: &Client<'_>, name: &str) {
    let earlier = first.start(&["--shared"], name);
    earlier.token();
    for mode in ["-x", "--shared"] {
        second.exits(75, &["run", "-n", mode, name, "true"]);
    }
    let later = second.start(&["--shared"], name).refused();
    assert!(!later.has_started(), "readers of both versions hold {name}");
    let read = end(earlier);
    assert!(end(later) > read);
}

fn shares_a_limit(first: &Client<'_>, second: &Client<'_>, name: &str) {
    let earlier = first.start(&["--limit", "2"], name);
    earlier.token();
    second.exits(78, &["run", "-n", "--limit", "3", name, "true"]);
    let later = second.start(&["--limit", "2"], name);
    later.token();
    for client in [first, second] {
        client.exits(75, &["run", "-n", "--limit", "2", name, "true"]);
    }
    end(earlier);
    end(later);
}

fn shares_a_period(first: &Client<'_>, second: &Client<'_>, name: &str) {
    // The current period of this length ends in 2069.
    let output =
        |client: &Client<'_>| client.ok(&["run", "--once-per", "36500d", name, "echo", "ran"]).stdout;
    assert_eq!([output(first), output(second), output(first)], ["ran\n", "", ""]);
}

/// The current version accepts the quorum id that the release wrote, and refuses another.
pub(super) fn pins_a_quorum(old: &Client<'_>, new: &Client<'_>) {
    let printed = old.ok(&["init"]).stdout;
    let url = printed.lines().find(|line| line.contains("quorum_id=")).expect("the pinned URL");
    Client { url: url.to_owned(), ..new.clone() }.token(&[], "pinned");
    let other = format!("{}{}", &url[..url.len() - 1], if url.ends_with('0') { '1' } else { '0' });
    let ran =
        super::finish(&mut Client { url: other, ..new.clone() }.command(&["run", "-n", "pinned", "true"]));
    assert!(ran.code != 0 && ran.stderr.contains("quorum"), "{ran:?}");
}

/// The migration URL, with its id, that the release prints.
pub(super) fn prepared_url(old: &Client<'_>, to: &str) -> String {
    let args = ["migrate", "prepare", "--from", &old.url, "--to", to, "--allow-unused-source"];
    let url = old.ok(&args).stdout.trim().to_owned();
    assert!(url.starts_with("migrate:?id="), "{url}");
    url
}
