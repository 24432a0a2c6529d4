//! Garbage collection removes only what no longer matters.

use leasehold_core::Token;

use super::{FLOOR_AHEAD, SOON};
use crate::case::check;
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
        bench.until(&format!("{name} becomes free"), last.ttl + SOON, is_free).await?;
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
