//! Reading and watching several names at once.

use std::time::Duration;

use futures_util::{FutureExt, StreamExt};
use leasehold_core::{Inspection, LeaseBackend, LeaseName, Observe, Token, WaitMode};

use super::SOON;
use super::lock::{joined, lock};
use crate::case::check;
use crate::{Bench, Failed, Node};

fn observe(node: &Node) -> Result<&dyn Observe, Failed> {
    node.store.facets().observe.ok_or_else(|| Failed::new("no observe facet"))
}

/// Each name with its holder's token, and whether it is taken.
fn summary(seen: &[Inspection]) -> Vec<(&LeaseName, Option<Token>, bool)> {
    seen.iter().map(|one| (&one.name, one.holder().map(|it| it.token), one.free_in.is_some())).collect()
}

/// Inspecting many names at once shows each name's own state, in the order of the request.
pub(crate) async fn many_names_are_shown_in_order(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let base = bench.name();
    // Descending, with names that are prefixes of others, and an unrelated one.
    let slots = (0..300).rev().map(|index| format!("{base}#permit-{index}").parse());
    let names: Vec<LeaseName> = slots.chain([Ok(bench.name())]).collect::<Result<_, _>>()?;
    let mut expected: Vec<_> = names.iter().map(|name| (name, None, false)).collect();
    for at in [0, 130, 298, 300] {
        expected[at] = (&names[at], Some(a.grant(&names[at], a.long_ttl()).await?.token), true);
    }
    a.release(&a.grant(&names[7], a.long_ttl()).await?.claim()).await?;
    let seen = observe(&b)?.inspect_many(&names).await?;
    let found = summary(&seen);
    let wrong: Vec<_> = found.iter().zip(&expected).filter(|(found, expected)| found != expected).collect();
    check!(
        found.len() == names.len() && wrong.is_empty(),
        "expected {} names in order, got {}; these differ from what was expected: {wrong:?}",
        names.len(),
        found.len()
    );
    let taken = observe(&b)?.are_taken(&names).await?;
    check!(
        taken.iter().eq(expected.iter().map(|(.., is_taken)| is_taken)),
        "expected the same names to count as taken, got {taken:?}"
    );
    let none = observe(&b)?.inspect_many(&[]).await?;
    check!(none.is_empty(), "expected no result for no names, got {none:?}");
    Ok(())
}

/// A watcher is signalled by the release of any of its names, and is not a waiter.
pub(crate) async fn release_signals_a_watcher(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let names = [bench.name(), bench.name(), bench.name()];
    let mut watcher = observe(&b)?.watch(&names).await?;
    for (name, is_waiting_first) in [(&names[2], true), (&names[0], false), (&names[2], true)] {
        let grant = a.grant(name, a.long_ttl()).await?;
        // Early signals are allowed, but they must end.
        let is_quiet = async || {
            watcher.inspect().await?;
            bench.pass(SOON / 10).await;
            Ok(watcher.changed().now_or_never().is_none().then_some(()))
        };
        bench.until("the watcher is quiet while nothing changes", SOON * 3, is_quiet).await?;
        let seen = watcher.inspect().await?;
        let held: Vec<_> = summary(&seen).into_iter().filter(|(_, _, is_taken)| *is_taken).collect();
        check!(held == [(name, Some(grant.token), true)], "expected only {name} to be held, got {held:?}");
        let waiting = a.store_inspect(name).await?.waiting;
        check!(waiting.unwrap_or(0) == 0, "expected a watcher not to count as a waiter, got {waiting:?}");
        if !is_waiting_first {
            a.release(&grant.claim()).await?;
        }
        let signalled = tokio::spawn(async move {
            watcher.changed().await;
            watcher
        });
        if is_waiting_first {
            bench.pass(Duration::from_millis(20)).await;
            a.release(&grant.claim()).await?;
        }
        watcher = joined(&bench, "the release signals the watcher", signalled).await?;
    }
    Ok(())
}

/// A semaphore's waiter and an election's observer learn of a release without any time passing.
pub(crate) async fn waiters_and_observers_are_notified(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let (pool, office) = (bench.name(), bench.name());
    let permit = lock(&a, &pool).limit(1).try_acquire().await?;
    let term = a.client.election(&office).ttl(a.long_ttl()).campaign().await?;
    let (waiter, leaders) = (lock(&b, &pool).limit(1), b.client.election(&office).observe());
    let waiting = tokio::spawn(async move { waiter.acquire().await });
    let observing = tokio::spawn(async move { leaders.skip(1).next().await });
    bench.pass(SOON).await;
    permit.complete().await?;
    term.resign().await?;
    let within = if b.profile().wait == WaitMode::Notify { Duration::ZERO } else { SOON };
    bench
        .until_true("both learn of the release", within, || waiting.is_finished() && observing.is_finished())
        .await?;
    let leader = observing.await?.transpose()?;
    check!(matches!(leader, Some(None)), "expected no leader after the resignation, got {leader:?}");
    Ok(waiting.await??.complete().await?)
}
