//! `migrate:?from=URL&to=URL`: a fleet that moves from one store to another.

use std::sync::Arc;

use leasehold_core::{BackendContext, LeaseBackend, MigratingBackend};

use crate::error::ConnectError;
use crate::stores::refuse_unknown;
use crate::{Registry, StoreUrl, UrlError};

/// The scheme. It belongs to no store: its parameters name two of them.
pub(crate) const SCHEME: &str = "migrate";

/// Connects to both stores, whichever of them counts by now.
pub(crate) async fn connect(
    registry: &Registry,
    url: &StoreUrl,
    context: BackendContext,
) -> Result<Arc<dyn LeaseBackend>, ConnectError> {
    refuse_unknown(url, &["from", "to"])?;
    let store =
        |wanted: &str| url.params().iter().find(|(name, _)| name == wanted).map(|(_, text)| text.as_str());
    let (Some(from), Some(to), "", true) = (store("from"), store("to"), url.path(), url.hosts()?.is_empty())
    else {
        return Err(UrlError::Shape(
            "a migration is written as migrate:?from=URL&to=URL, each URL percent-encoded (':' is %3A, '/' is %2F, '?' is %3F, '&' is %26, '%' is %25)",
        )
        .into());
    };
    let (from, to): (StoreUrl, StoreUrl) = (from.parse()?, to.parse()?);
    if from == to {
        return Err(UrlError::Shape("a migration needs two stores, and `from` and `to` are the same").into());
    }
    if [&from, &to].into_iter().any(|url| url.scheme() == SCHEME) {
        return Err(UrlError::Shape("a migration goes from one store to another, not to a migration").into());
    }
    let source = Box::pin(registry.connect_in(from, context.clone())).await?;
    let target = Box::pin(registry.connect_in(to, context.clone())).await?;
    Ok(Arc::new(MigratingBackend::new(source, target, context)?))
}
