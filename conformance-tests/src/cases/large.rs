//! Values that are too large for a 32-bit integer, a double or one page.

use std::collections::BTreeSet;
use std::future::ready;

use futures_util::{StreamExt, TryStreamExt, stream};
use leasehold_core::{Fenced, LeaseName, Page, RenewAnswer, Stale, Token};

use crate::case::{check, take};
use crate::{Bench, Failed};

/// Concurrent writes, so that a store can commit several with one flush.
const WRITES_AT_ONCE: usize = 64;

/// The store keeps a name for the longest TTL that its profile allows, after a grant and after a renewal. (I3, B66)
pub(crate) async fn longest_ttl_is_kept_in_full(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let (name, ttl) = (bench.name(), a.profile().ttl_max);
    // A hundredth allows for the drift between two clocks.
    let slack = ttl / 100 + a.profile().ttl_granularity + a.profile().margin;
    let is_kept = async |call: &str, end| {
        let left = b.store_inspect(&name).await?.free_in.unwrap_or_default();
        check!(
            bench.now() + left + slack >= end,
            "expected {name} to stay taken for {ttl:?} after {call}, but it is free in {left:?}"
        );
        Ok::<(), Failed>(())
    };
    let grant = a.grant(&name, ttl).await?;
    is_kept("a grant", grant.anchor + grant.ttl).await?;
    let answer = a.renew(&grant.claim(), ttl).await?;
    let end =
        take!(answer, RenewAnswer::Renewed { anchor, ttl, .. } => anchor + ttl, "{name} was not renewed");
    is_kept("a renewal", end).await?;
    a.release(&grant.claim()).await?;
    Ok(())
}

/// Fenced writes compare and store tokens exactly, including those above 2^53, which a double rounds.
pub(crate) async fn large_tokens_are_compared_exactly(bench: Bench) -> Result<(), Failed> {
    let a = bench.node().await?;
    let (name, fenced) = (bench.name(), a.fenced()?);
    let (presented, highest) = (Token::from_parts(1_024, 1)?, Token::from_parts(1_024, 2)?);
    let written = fenced.put(&name, "key", b"new", highest).await?;
    check!(written == Fenced::Accepted, "expected {name} to accept its first write, but got {written:?}");
    for (call, result) in [
        ("advance", fenced.advance(&name, presented).await?),
        ("put", fenced.put(&name, "key", b"old", presented).await?),
        ("purge", fenced.purge(&name, presented).await?),
    ] {
        check!(
            result == Fenced::Stale(Stale { presented, highest }),
            "expected {name} to refuse {call} with token {presented} after {highest}, but got {result:?}"
        );
    }
    let stored = fenced.get(&name, "key").await?.map(|stored| stored.token);
    check!(stored == Some(highest), "expected a value with token {highest} under {name}, but got {stored:?}");
    Ok(())
}

/// `fenced_names` lists every name, even if there are more than fit on one page.
pub(crate) async fn fenced_names_go_beyond_one_page(bench: Bench) -> Result<(), Failed> {
    bench.isolate().await?;
    let a = bench.node().await?;
    // Not recorded: checking the history of so many names takes longer than writing them.
    let writer = bench.store().connect(a.context()).await?;
    let fenced = writer.facets().fenced.ok_or_else(|| Failed::new("no fenced values"))?;
    let mut missing: BTreeSet<LeaseName> = (0..Page::LIMIT_MAX + 10).map(|_| bench.name()).collect();
    let all = missing.len();
    let mut unwritten: Vec<&LeaseName> = missing.iter().collect();
    // A write may time out behind the others on a slow store. Each round must complete some.
    while !unwritten.is_empty() {
        let writes = stream::iter(unwritten.iter().copied()).map(|name| async move {
            fenced.advance(name, Token::FIRST).await.err().map(|error| (name, error))
        });
        // Concurrent writes may wait for each other on the context's timers.
        let failed: Vec<_> =
            bench.flowing(writes.buffer_unordered(WRITES_AT_ONCE).filter_map(ready).collect()).await;
        let is_stuck = failed.len() == unwritten.len();
        if let Some((_, error)) = failed.iter().find(|(_, error)| is_stuck || !error.is_retryable()) {
            return Err(error.clone().into());
        }
        failed.iter().for_each(|(_, error)| bench.retries().note(error));
        unwritten = failed.into_iter().map(|(name, _)| name).collect();
    }
    writer.close().await;
    let mut names = super::movable::of(&a)?.fenced_names();
    while let Some(name) = names.try_next().await? {
        missing.remove(&name);
    }
    check!(
        missing.is_empty(),
        "expected `fenced_names` to list all {all} names, but it omitted {}, such as {:?}",
        missing.len(),
        missing.first()
    );
    Ok(())
}
