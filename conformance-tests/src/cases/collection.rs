//! Garbage collection removes only what no longer matters.

use leasehold_core::{ErrorKind, Fenced, Token};

use super::{FLOOR_AHEAD, SOON};
use crate::case::check;
use crate::checker::Property;
use crate::{Bench, Failed};

/// Garbage collection keeps a lease that has been renewed beyond its first TTL. (B50)
pub(crate) async fn collection_keeps_a_renewed_lease(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let name = bench.name();
    let ttl = a.ttl() * 2;
    let lease = a.lease(&name, &a.settings().ttl(ttl)).await?;
    bench.pass(ttl + a.ttl() / 4).await;
    b.admin()?.collect_garbage().await?;
    let holder = b.store_inspect(&name).await?.holder().map(|holder| holder.token);
    // A lease that ran out on a slow machine is a timing failure.
    lease.check()?;
    check!(
        holder == Some(lease.token()),
        "expected token {} to hold {name} after a garbage collection, but the holder is {holder:?}",
        lease.token()
    );
    Ok(())
}

/// Tokens keep increasing after garbage collection has removed the record of a released or expired grant. (I2, B01)
pub(crate) async fn collection_keeps_tokens_increasing(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    for is_released in [true, false] {
        let name = bench.name();
        let first = a.grant(&name, a.long_ttl()).await?;
        a.release(&first.claim()).await?;
        // Ahead of the store's clock, which would otherwise hide a forgotten token.
        let mut request = a.request(&name, a.ttl());
        request.token_floor = Some(Token::new(first.token.get() + FLOOR_AHEAD)?);
        let last = a.granted(&request).await?;
        if is_released {
            a.release(&last.claim()).await?;
        }
        // An acquire would write the record again.
        let is_free = async || Ok(b.store_inspect(&name).await?.free_in.is_none().then_some(()));
        bench
            .until(&format!("{name} becomes free"), last.ttl + b.profile().expiry_lag + SOON, is_free)
            .await?;
        b.admin()?.collect_garbage().await?;
        let (next, _) =
            bench.until(&format!("{name} is granted"), SOON, async || b.is_free(&name).await).await?;
        check!(
            next > last.token,
            "expected a token above {} for {name} after a garbage collection, but got {next}",
            last.token
        );
    }
    Ok(())
}

/// A name's fenced values and mark are forgotten together or not at all, and only at the given mark.
pub(crate) async fn fenced_values_are_forgotten_only_at_their_mark(bench: Bench) -> Result<(), Failed> {
    // A forgotten mark accepts a lower token.
    bench.excuse(Property::H3);
    let (a, b) = bench.pair().await?;
    let name = bench.name();
    let mark = Token::new(a.grant(&name, a.ttl()).await?.token.get() + 2)?;
    a.fenced()?.put(&name, "key", b"value", mark).await?;
    for given in [Token::FIRST, Token::new(mark.get() + 1)?, mark] {
        let is_forgotten = match b.admin()?.forget_fenced(&name, given).await {
            // An application's role need not be allowed to.
            Err(error) if error.kind() == ErrorKind::PermissionDenied => false,
            forgotten => forgotten?,
        };
        check!(!is_forgotten || given == mark, "expected {given} not to remove the mark {mark} of {name}");
        let has_value = a.fenced()?.get(&name, "key").await?.is_some();
        let has_mark = a.fenced()?.advance(&name, Token::FIRST).await? != Fenced::Accepted;
        check!(
            (has_value, has_mark) == (!is_forgotten, !is_forgotten),
            "`forget_fenced` returned {is_forgotten} for {name}; value kept: {has_value}, mark kept: {has_mark}"
        );
    }
    Ok(())
}
