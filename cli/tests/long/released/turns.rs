//! The release's caller does not starve beside current clients that never leave a name free.

use std::sync::atomic::{AtomicBool, Ordering};

use leasehold_testkit::boot_now;

use super::{Client, SOON, finish};

pub(super) fn check(old: &Client<'_>, new: &Client<'_>) {
    let (old, new) = (&with_equal_chances(old), &with_equal_chances(new));
    gets_a_turn("busy", (old, &[]), (new, &[]));
    let permits = if old.has_queue() { "--permits=2" } else { "--permits=1" };
    gets_a_turn("busy-permits", (old, &["--limit=2", permits]), (new, &["--limit=2"]));
    if old.shares_with_other_version() {
        gets_a_turn("busy-readers", (old, &["--shared"]), (new, &["--shared"]));
        gets_a_turn("busy-writers", (old, &["--shared"]), (new, &[]));
    }
}

/// S3 and Azure have neither a queue nor notifications, so the first poll wins. A waiter backs off to `poll_interval`, and at
/// the default it then loses most races to newcomers (`docs/faults/queue.md`).
fn with_equal_chances<'a>(client: &Client<'a>) -> Client<'a> {
    let query = if matches!(client.store(), "s3" | "az") { "&poll_interval=10ms" } else { "" };
    Client { url: format!("{}{query}", client.url), ..client.clone() }
}

fn gets_a_turn(
    name: &str,
    (old, old_flags): (&Client<'_>, &[&str]),
    (new, new_flags): (&Client<'_>, &[&str]),
) {
    let (old_has_ended, began) = (AtomicBool::new(false), boot_now());
    let job = format!("echo x >>{name}; sleep 0.2");
    let (ran, took) = std::thread::scope(|scope| {
        for _ in 0..3 {
            scope.spawn(|| {
                while !old_has_ended.load(Ordering::SeqCst) && boot_now() - began < SOON {
                    new.ok(&[&["run"], new_flags, &[name, "-c", &job]].concat());
                }
            });
        }
        new.bench.written(name);
        let ran = finish(&mut old.command(&[&["run", "-w", "50s"], old_flags, &[name, "true"]].concat()));
        old_has_ended.store(true, Ordering::SeqCst);
        (ran, boot_now() - began)
    });
    assert_eq!(ran.code, 0, "{name}: {ran:?}");
    assert!(took < SOON, "the release was granted {name} only after the others had stopped");
}
