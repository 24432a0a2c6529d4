//! What a migration relies on: seals, epochs and the names of fenced values.

use std::collections::BTreeSet;

use futures_util::TryStreamExt;
use leasehold_core::backend::Movable;
use leasehold_core::{
    AcquireRequest, Attempt, ErrorKind, Fenced, LeaseBackend, LeaseName, Released, RenewAnswer, Renewal,
    Token,
};

use crate::case::{check, check_until};
use crate::{Bench, Failed, Node};

pub(super) fn of(node: &Node) -> Result<&dyn Movable, Failed> {
    node.store.facets().movable.ok_or_else(|| Failed::new("no movable facet"))
}

/// The floor that moves a store into `epoch`.
pub(super) fn first_of(epoch: u64) -> Result<Token, Failed> {
    Ok(Token::from_parts(epoch, 0)?)
}

/// The floor that seals a store in `epoch`.
pub(super) fn last_of(epoch: u64) -> Result<Token, Failed> {
    Ok(Token::from_parts(epoch, Token::NATIVE_MAX)?)
}

/// Checks that `request` fails because no token is left.
pub(super) async fn has_no_token(node: &Node, request: &AcquireRequest, why: &str) -> Result<(), Failed> {
    let got = match node.store.acquire(request).await {
        Err(error) if error.kind() == ErrorKind::TokenRegression => return Ok(()),
        Err(error) if error.is_retryable() => return Err(error.into()),
        Err(error) => format!("failed with {:?} ({error})", error.kind()),
        Ok(Attempt::Granted(grant)) => {
            format!("was granted token {} in epoch {}", grant.token, grant.token.epoch())
        }
        // The client of a migration waits for the seal to end.
        Ok(Attempt::Held(seen)) if seen.is_sealed && of(node).is_err() => return Ok(()),
        Ok(Attempt::Held(_)) => "was told that the name is held".to_owned(),
    };
    let name = &request.name;
    Err(Failed::new(format!(
        "expected an acquire of {name} to fail with TokenRegression, because {why}, but it {got}"
    )))
}

/// Acquires and releases `name`, and returns the token.
async fn token_of(node: &Node, name: &LeaseName) -> Result<Token, Failed> {
    let grant = node.grant(name, node.long_ttl()).await?;
    node.release(&grant.claim()).await?;
    Ok(grant.token)
}

/// A sealed store refuses every new grant to every client, while its holders can still renew, write and release.
pub(crate) async fn sealed_store_grants_nothing(bench: Bench) -> Result<(), Failed> {
    bench.isolate().await?;
    let (a, b) = bench.pair().await?;
    let (used, held) = (bench.name(), bench.name());
    token_of(&a, &used).await?;
    let grant = a.grant(&held, a.long_ttl()).await?;
    let end = grant.anchor + grant.ttl;
    b.admin()?.raise_floor(None, last_of(of(&b)?.epoch().await?)?).await?;
    let newcomer = bench.node().await?;
    for (node, who) in [(&a, "another client"), (&b, "this client"), (&newcomer, "an earlier client")] {
        for name in [used.clone(), bench.name()] {
            has_no_token(node, &node.request(&name, node.ttl()), &format!("{who} has sealed the store"))
                .await?;
        }
    }
    let seen = b.store_inspect(&held).await?;
    let is_shown = seen.holder().is_some_and(|holder| holder.token == grant.token);
    check_until!(
        bench,
        end,
        is_shown,
        "expected a sealed store to show the holder of {held}, but got {seen:?}"
    );
    let renewed = a.renew(&grant.claim(), a.long_ttl()).await?;
    let is_renewed = matches!(renewed, RenewAnswer::Renewed { .. });
    check_until!(bench, end, is_renewed, "expected a sealed store to renew {held}, but got {renewed:?}");
    let written = a.fenced()?.put(&held, "state", b"late", grant.token).await?;
    check!(
        written == Fenced::Accepted,
        "expected a sealed store to accept a write of {held}, but got {written:?}"
    );
    let released = a.release(&grant.claim()).await?;
    let is_released = matches!(released, Released::Released);
    check_until!(bench, end, is_released, "expected a sealed store to release {held}, but got {released:?}");
    b.admin()?.collect_garbage().await?;
    b.admin()?.prepare().await?;
    has_no_token(&a, &a.request(&held, a.ttl()), "a release and a garbage collection do not lift a seal")
        .await
}

/// Only a floor in a later epoch reopens a sealed store, and a seal that arrives after it changes nothing.
pub(crate) async fn later_epoch_reopens_a_sealed_store(bench: Bench) -> Result<(), Failed> {
    bench.isolate().await?;
    let (a, b) = bench.pair().await?;
    let (name, admin) = (bench.name(), b.admin()?);
    let mut last = token_of(&a, &name).await?;
    // In the store's own epoch, and in a later one as a migration does.
    for skipped in [0, 2] {
        let epoch = last.epoch() + skipped;
        let (seal, floor) = (last_of(epoch)?, first_of(epoch + 1)?);
        admin.raise_floor(None, seal).await?;
        admin.raise_floor(None, Token::from_parts(epoch, 1)?).await?;
        has_no_token(&a, &a.request(&name, a.ttl()), "a lower floor does not lift a seal").await?;
        for (raised, what) in [(floor, "reopened"), (seal, "reopened and sent the old seal again")] {
            admin.raise_floor(None, raised).await?;
            for (node, name) in [(&b, bench.name()), (&a, name.clone())] {
                let expected = format!("expected a token of {name} above {floor} after the store was {what}");
                let grant = match node.store.acquire(&node.request(&name, node.long_ttl())).await {
                    Ok(Attempt::Granted(grant)) => grant,
                    Err(error) if error.is_retryable() => return Err(error.into()),
                    other => return Err(Failed::new(format!("{expected}, but got {other:?}"))),
                };
                check!(grant.token > floor, "{expected}, but got {}", grant.token);
                node.release(&grant.claim()).await?;
                last = grant.token;
            }
        }
    }
    Ok(())
}

/// A floor at the last token of an epoch makes an acquire fail instead of overflowing into the next epoch.
pub(crate) async fn floor_at_the_limit_overflows_no_token(bench: Bench) -> Result<(), Failed> {
    // A backend that fails this case is left in a later epoch.
    bench.isolate().await?;
    let a = bench.node().await?;
    let held = a.grant(&bench.name(), a.long_ttl()).await?;
    let limit = last_of(held.token.epoch())?;
    for floor in [limit, Token::LAST] {
        let mut request = a.request(&bench.name(), a.ttl());
        request.token_floor = Some(floor);
        has_no_token(&a, &request, &format!("its floor {floor} is the last token of an epoch")).await?;
    }
    let mut renewal = Renewal::new(held.claim(), a.long_ttl(), bench.now());
    renewal.token_floor = Some(limit);
    // It may fail. What counts is the token that it leaves.
    drop(a.store.renew(&[renewal]).await);
    let name = &held.name;
    if let Some(shown) = a.store_inspect(name).await?.holder() {
        check!(
            shown.token <= limit,
            "expected a renewal of {name} with the floor {limit} to stay in its epoch, but its token is now {}",
            shown.token
        );
    }
    let Some(admin) = a.store_admin() else { return Ok(()) };
    let name = bench.name();
    admin.raise_floor(Some(&name), limit).await?;
    has_no_token(
        &a,
        &a.request(&name, a.ttl()),
        &format!("the name's floor {limit} is the last token of an epoch"),
    )
    .await
}

/// The epoch that a store reports covers every token and floor, including those of other clients.
pub(crate) async fn epoch_covers_every_token_and_floor(bench: Bench) -> Result<(), Failed> {
    let is_isolated = bench.can_isolate();
    if is_isolated {
        bench.isolate().await?;
    }
    let (a, b) = bench.pair().await?;
    let reports = async |least: u64, after: &str| {
        let epoch = of(&a)?.epoch().await?;
        // Elsewhere, other cases raise the epoch too.
        let is_right = epoch == least || epoch > least && !is_isolated;
        check!(is_right, "expected epoch {least} after {after}, but `Movable::epoch` returned {epoch}");
        Ok(())
    };
    let name = bench.name();
    reports(token_of(&b, &name).await?.epoch(), &format!("a grant of {name}")).await?;
    let raised = b.admin()?.raise_epoch().await?;
    reports(raised, "another client raised the epoch").await?;
    if is_isolated {
        b.admin()?.raise_floor(None, first_of(raised + 2)?).await?;
        reports(raised + 2, "another client raised the floor of all names").await?;
        b.admin()?.raise_floor(None, last_of(raised + 3)?).await?;
        reports(raised + 3, "another client sealed the store").await?;
    }
    Ok(())
}

/// `fenced_names` lists every name that has a fenced value or only a high-water mark, exactly as it was written.
pub(crate) async fn fenced_names_lists_values_and_marks(bench: Bench) -> Result<(), Failed> {
    if bench.can_isolate() {
        bench.isolate().await?;
    }
    let (a, b) = bench.pair().await?;
    let (fenced, token) = (a.fenced()?, Token::new(7)?);
    let [written, odd, marked, purged] =
        ["", "/Ünï {a}:%41*", "-mark", "-purged"].map(|tail| bench.named(tail));
    for name in [&written, &odd, &purged] {
        fenced.put(name, "state", b"value", token).await?;
    }
    fenced.advance(&marked, token).await?;
    fenced.purge(&purged, token).await?;
    let mut missing = BTreeSet::from([written, odd, marked, purged]);
    let mut names = of(&b)?.fenced_names();
    while let Some(name) = names.try_next().await? {
        missing.remove(&name);
    }
    check!(
        missing.is_empty(),
        "expected `fenced_names` to list every name with a value or a high-water mark, but it omitted {missing:?}"
    );
    Ok(())
}
