//! The rules of a store beneath its backend, such as those of a `RecordStore`. Other cases see a broken one late, or never.

use leasehold_core::{LeaseBackend, Thoroughness};
use leasehold_fault_proxy::{Action, Ending, When};

use crate::case::check;
use crate::{Bench, Failed};

/// It starts first, because its failure explains those of other cases.
pub(crate) const NAME: &str = "examine/store_follows_its_own_rules";

const FAILED_READ: &str = "A read that fails is an error, never an absent record.";

/// The store follows the rules that its backend relies on.
pub(crate) async fn store_follows_its_own_rules(bench: Bench) -> Result<(), Failed> {
    let node = bench.node().await?;
    let examine = node.store.facets().examine.ok_or_else(|| Failed::new("no examine facet"))?;
    let verified = bench.flowing(examine.verify_rules(Thoroughness::Full)).await?;
    check!(
        verified.broken.is_empty(),
        "the store breaks a rule: {}",
        verified.broken.join("\n  and another: ")
    );
    if verified.followed.is_empty() || !bench.is_over_tcp() {
        return Ok(());
    }

    let held = node.grant(&bench.name(), node.long_ttl()).await?;
    let (reader, link) = bench.linked_node().await?;
    // Past the history, whose complaint about a free name would not name the cause.
    if let Some(observe) = reader.store.facets().observe {
        let lost = link.always(When::reply(), Action::Lose(Ending::Close));
        let seen = observe.inspect_many(std::slice::from_ref(&held.name)).await;
        check!(
            !seen.is_ok_and(|seen| seen.iter().any(|seen| seen.holder().is_none())),
            "the store breaks a rule: {FAILED_READ} A held name was shown as free when the reply was lost."
        );
        check!(lost.hits() > 0, "the store answered a read without a reply from its server");
    }
    node.release(&held.claim()).await?;
    Ok(())
}
