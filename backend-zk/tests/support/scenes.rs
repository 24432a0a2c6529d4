//! Scenes that one test shows and that a planted defect must spoil.

use std::time::Duration;

use leasehold_core::{Attempt, Lease, LeaseAdmin, LeaseBackend, LeaseClient, Settings, TryAcquire, Wait};

use super::{Fixture, SHORT, attempt, dir, grant, name, now, refusal, release, request, token, until};

/// A holder is cut off without a word; somebody else waits for its name. Whether two held at once.
pub async fn two_hold_when_one_is_cut_off() -> bool {
    let fixture = Fixture::new().await;
    let rival = fixture.rival().await;
    let settings = Settings::new().ttl(SHORT);
    let held = lease(&fixture.client(), "n", &settings).await;
    // It is renewed at least once, so that its deadline rests on a renewal.
    let valid = held.valid_until();
    until("a renewal", Duration::from_secs(10), async || (held.valid_until() > valid).then_some(())).await;
    fixture.proxy.black_hole();
    // The servers let go a ttl after they heard of it last, and count in ticks.
    let wait = Wait::AtMost(SHORT * 3 + Duration::from_secs(10));
    let _next = rival.client.acquire(&name("n"), &settings, wait).await.expect("the servers let go");
    // Asked now, and not watched until now: a test that stood still meanwhile would take that for an overlap.
    held.check().is_ok()
}

/// Whether the next token exceeds a floor that another process has raised.
pub async fn grant_exceeds_a_raised_floor() -> bool {
    /// An hour of tokens: no clock gets there during the test.
    const AHEAD: u64 = 3_600_000_000;
    let fixture = Fixture::new().await;
    let floor = token(grant(&fixture.backend, "before", SHORT).await.token.get() + AHEAD);
    fixture.rival().await.backend.raise_floor(None, floor).await.expect("raised");
    grant(&fixture.backend, "after", SHORT).await.token > floor
}

/// The tokens of two grants between which the directory of the name is deleted.
pub async fn tokens_around_a_lost_directory() -> (leasehold_core::Token, leasehold_core::Token) {
    let fixture = Fixture::new().await;
    let operator = fixture.operator().await;
    let mut first = grant(&fixture.backend, "n", SHORT).await;
    for _ in 0..3 {
        release(&fixture.backend, &first).await;
        first = grant(&fixture.backend, "n", SHORT).await;
    }
    release(&fixture.backend, &first).await;
    operator.0.delete(&dir("n"), None).await.expect("an empty directory");
    let second = grant(&fixture.backend, "n", SHORT).await;
    (first.token, second.token)
}

/// Leases on the session of the name that cannot be deleted.
pub const SIBLINGS: usize = 20;

/// What became of a name that nobody can delete, and of those on its session.
#[derive(Debug)]
pub struct Blocked {
    /// From the end of its holder's lease; none when it was not free within four ttls.
    pub free_after: Option<Duration>,
    /// What went wrong with its siblings.
    pub lost: Vec<String>,
}

/// The lease of a name ends while an operator's rights forbid that its node is deleted. Others hold names and wait for one
/// over the same session.
pub async fn blocked_delete() -> Blocked {
    let fixture = Fixture::new().await;
    let (rival, operator, client) = (fixture.rival().await, fixture.operator().await, fixture.client());
    let mut siblings = Vec::new();
    for n in 0..SIBLINGS {
        siblings.push(lease(&client, &format!("sibling {n}"), &Settings::new().ttl(SHORT)).await);
    }
    let tokens: Vec<_> = siblings.iter().map(Lease::token).collect();
    // Somebody waits there, and somebody behind it.
    let taken = grant(&rival.backend, "queue", SHORT * 20).await;
    let (first, second) = (request("queue", SHORT), request("queue", SHORT));
    let _place = fixture.backend.waiter(&first).await.expect("a place");
    let _behind = rival.backend.waiter(&second).await.expect("a place");

    let held = lease(&client, "n", &Settings::new().ttl(SHORT).max_hold(SHORT)).await;
    operator.forbid_deletes(&dir("n")).await;
    until("its maximum hold", SHORT + Duration::from_secs(5), async || held.state().is_over().then_some(()))
        .await;
    let over = now();
    refusal(&rival.backend, "n", SHORT).await;
    let mut free_after = None;
    until("the name is free, or will not be", SHORT * 5, async || {
        let seen = rival.backend.inspect(&name("n")).await.ok()?;
        let waited = now().since(over);
        free_after = seen.holders.is_empty().then_some(waited);
        (free_after.is_some() || waited > SHORT * 4).then_some(())
    })
    .await;

    // What they hold is theirs, under the same token, for longer than a session lives by itself.
    tokio::time::sleep(SHORT * 2).await;
    let mut lost = Vec::new();
    for (n, (sibling, token)) in siblings.iter().zip(tokens).enumerate() {
        if let Err(error) = sibling.check() {
            lost.push(format!("{n}: {error}"));
        }
        let seen = rival.backend.inspect(&name(&format!("sibling {n}"))).await.expect("inspect");
        if seen.holder().map(|holder| holder.token) != Some(token) {
            lost.push(format!("{n}: {seen:?} instead of {token}"));
        }
    }
    release(&rival.backend, &taken).await;
    if let Attempt::Held(seen) = attempt(&rival.backend, &second).await
        && seen.ahead == Some(1)
        && let Attempt::Granted(_) = attempt(&fixture.backend, &first).await
    {
    } else {
        lost.push("the waiter's place".to_owned());
    }
    Blocked { free_after, lost }
}

async fn lease(client: &LeaseClient, text: &str, settings: &Settings) -> Lease {
    match client.try_acquire(&name(text), settings).await.expect("acquire") {
        TryAcquire::Granted(lease) => lease,
        TryAcquire::Held(seen) => panic!("{text} is held: {seen:?}"),
    }
}
