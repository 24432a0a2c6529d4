//! How many packets an acquire and a release take that nobody contends for.
//!
//! A proxy stands between client and server, and counts what it reads at once: on loopback, what was sent at once.

use leasehold_core::{LeaseClient, LeaseName};
use leasehold_testkit::proxy::{Action, Proxy, When};

use crate::beside::lease_pairs;
use crate::memory::Failure;
use crate::report::Report;

const PAIRS: usize = 200;

/// Counts those of `client`, all of whose connections lead through `proxy`.
pub(crate) async fn measure(
    report: &mut Report,
    store: &str,
    proxy: &Proxy,
    client: &LeaseClient,
) -> Result<(), Failure> {
    let name: LeaseName = "bench/packets".parse()?;
    // What is made once is there afterwards.
    lease_pairs(client.clone(), name.clone(), PAIRS / 4).await?;
    let (sent, received) =
        (proxy.always(When::request(), Action::Watch), proxy.always(When::reply(), Action::Watch));
    lease_pairs(client.clone(), name, PAIRS).await?;
    for (way, rule) in [("sent", sent), ("received", received)] {
        let each = rule.hits() as f64 / PAIRS as f64;
        report.note(format!("{store}, an acquire and a release: packets {way}"), each, "");
    }
    Ok(())
}
