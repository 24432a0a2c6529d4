//! Calendar periods and keys.

use std::sync::LazyLock;
use std::time::UNIX_EPOCH;

use super::{Client, RELEASED, SOON, assert_includes};

/// A zone in which it is about noon, so that no day ends during a test.
pub(super) static ZONE: LazyLock<String> = LazyLock::new(|| {
    let hour = UNIX_EPOCH.elapsed().expect("after 1970").as_secs() / 3600 % 24;
    format!("Etc/GMT{:+}", hour as i64 - 12)
});

pub(super) fn check(first: &Client<'_>, second: &Client<'_>, prefix: &str) {
    let name = &format!("{prefix}/calendar");
    let [day, week] = ["day", "week"].map(|unit| ["--once-per", unit, "--tz", ZONE.as_str()]);
    shares_the_record(first, second, name, &day, &week);
    first.exits(78, &["run", "--once-per", "week", "--tz", "Asia/Kathmandu", name, "true"]);
    let name = &format!("{prefix}/keyed");
    shares_the_record(first, second, name, &["--once-for", "v1/ключ"], &["--once-for", "v2"]);
}

/// Each version sees the other's run and reset, and keeps the other's entry when it writes.
fn shares_the_record(first: &Client<'_>, second: &Client<'_>, name: &str, one: &[&str], other: &[&str]) {
    let runs = |client: &Client<'_>, period: &[&str]| {
        client.ok(&[&["run"], period, &[name, "echo", "ran"]].concat()).stdout == "ran\n"
    };
    let ran =
        [runs(first, one), runs(second, one), runs(second, other), runs(first, other), runs(first, one)];
    assert_eq!(ran, [true, false, true, false, false], "{name}");

    let by_age = if first.version == RELEASED { [first, second] } else { [second, first] };
    let [old, new] = by_age.map(|client| client.json(&["periods", name, "--json"])["finished"].take());
    for at in 0..2 {
        assert_includes(&new[at], &old[at]);
    }
    assert!(old[2].is_null() && new[2].is_null(), "{old}, {new}");

    second.ok(&["reset-periods", one[0], one[1], name]);
    assert_eq!([runs(first, one), runs(first, other)], [true, false], "{name} after a reset");
}

/// Beyond 200, a name's keys move to pages. Neither version misses or forgets a key that the other has recorded.
pub(super) fn keeps_many_keys(old: &Client<'_>, new: &Client<'_>) {
    let runs = |client: &Client<'_>, key| {
        client.ok(&["run", "--once-for", key, "many", "echo", "ran"]).stdout == "ran\n"
    };
    assert!(runs(old, "before"));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(async {
        let client = leasehold::client(&new.url).await.expect("connected");
        for key in 0..250 {
            let once = client.lock("many").once_for(key.to_string());
            once.run(async |_| Ok::<_, leasehold::Error>(())).await.expect("recorded");
        }
        client.shutdown(SOON).await;
    });
    assert_eq!(["before", "0", "249", "after"].map(|key| runs(old, key)), [false, false, false, true]);
    assert_eq!(["before", "0", "50", "after"].map(|key| runs(new, key)), [false; 4]);
}
