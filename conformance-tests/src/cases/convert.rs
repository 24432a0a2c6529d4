//! Downgrades of a writer to a reader.

use std::time::Duration;

use leasehold_core::{AcquireRequest, Claim, Grant, HolderInfo, LeaseBackend, LeaseName, Mode, RenewAnswer};

use crate::case::check;
use crate::checker::Property;
use crate::{Bench, Failed, Node};

/// The history has no event for a conversion, so it cannot follow the grant to its new owner.
pub(super) fn excuse_conversion(bench: &Bench) {
    for property in [Property::H4, Property::H6, Property::H7, Property::H17, Property::H18] {
        bench.excuse(property);
    }
}

fn reader(node: &Node, name: &LeaseName) -> Result<AcquireRequest, Failed> {
    let mut request = node.request(name, node.long_ttl());
    request.holder_info = HolderInfo::new("reader", [("k", "v")])?;
    request.mode = Mode::Shared;
    Ok(request)
}

async fn convert(node: &Node, from: &Claim, to: &AcquireRequest) -> Result<Option<Grant>, Failed> {
    let facet = node.store.facets().convert.ok_or_else(|| Failed::new("no convert facet"))?;
    Ok(facet.convert(from, to).await?)
}

/// A conversion passes the holder's grant and token to the new owner, and the old owner can no longer end it.
pub(crate) async fn grant_passes_to_the_new_owner(bench: Bench) -> Result<(), Failed> {
    excuse_conversion(&bench);
    let (a, b) = bench.pair().await?;
    let name = bench.name();
    let writer = a.grant(&name, a.long_ttl()).await?;
    let to = reader(&a, &name)?;
    for call in ["first", "repeated"] {
        let grant =
            convert(&a, &writer.claim(), &to).await?.map(|it| (it.owner, it.token, it.ttl >= to.store_ttl));
        check!(
            grant == Some((to.owner, writer.token, true)),
            "expected the {call} conversion to give token {} to the new owner for the whole TTL, got {grant:?}",
            writer.token
        );
    }
    let renewed = a.renew(&writer.claim(), a.long_ttl()).await?;
    check!(
        matches!(renewed, RenewAnswer::Lost(_)),
        "expected the old owner's renewal to fail, got {renewed:?}"
    );
    a.release(&writer.claim()).await?;
    // Time for a clean-up in the background.
    bench.pass(Duration::from_millis(200)).await;
    b.refused(&name, b.ttl()).await?;
    let seen = b.store_inspect(&name).await?;
    let holder = seen.holder().map(|holder| (holder.fingerprint.clone(), holder.token, holder.info.label()));
    check!(
        holder == Some((to.owner.fingerprint(), writer.token, "reader")),
        "expected the new owner to hold {name} with token {}, got {holder:?}",
        writer.token
    );
    a.release(&Claim::new(name.clone(), to.owner, Some(writer.token))).await?;
    let next = b.is_free(&name).await?;
    check!(
        next > Some(writer.token),
        "expected a token above {} after the release, got {next:?}",
        writer.token
    );
    Ok(())
}

/// A conversion of a grant that has ended creates no grant, and leaves the next holder's unchanged.
pub(crate) async fn ended_grant_is_not_converted(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let name = bench.name();
    let ended = a.grant(&name, a.long_ttl()).await?;
    a.release(&ended.claim()).await?;
    let converted = convert(&a, &ended.claim(), &reader(&a, &name)?).await?;
    check!(converted.is_none(), "expected no grant of the free name, got {converted:?}");
    let next = b.grant(&name, b.long_ttl()).await?;
    let converted = convert(&a, &ended.claim(), &reader(&a, &name)?).await?;
    check!(converted.is_none(), "expected no grant of another holder's name, got {converted:?}");
    let renewed = b.renew(&next.claim(), b.long_ttl()).await?;
    check!(
        matches!(renewed, RenewAnswer::Renewed { .. }),
        "expected the holder to keep {name}, got {renewed:?}"
    );
    Ok(())
}
