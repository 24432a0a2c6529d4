//! `migrate:?id=ID&from=URL&to=URL`: clients that move from one store to another.

use std::sync::{Arc, OnceLock};

use leasehold_core::{BackendContext, BackendError, Effect, ErrorKind, LeaseBackend};
use leasehold_migrate::{Connector, MigratingBackend};

use crate::error::{ConnectError, refuse_unknown};
use crate::{Registry, StoreUrl, UrlError};

/// The scheme. It belongs to no store: its parameters name two of them.
pub(crate) const SCHEME: &str = "migrate";

/// The parts of a migration's URL. `Debug` shows no secret.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct MigrationUrl {
    /// The ID that `leasehold migrate prepare` recorded in both stores; `None` in a hand-written URL.
    pub id: Option<String>,
    /// The source.
    pub from: StoreUrl,
    /// The target.
    pub to: StoreUrl,
}

impl MigrationUrl {
    /// The URL for clients of a prepared migration. `from` and `to` are store URLs, and are not encoded again. The result
    /// contains their secrets.
    ///
    /// ```
    /// use leasehold::MigrationUrl;
    /// let text = MigrationUrl::text("0123456789abcdef", "redis://:p%40ss@a?db=1&namespace=app", "etcd://b");
    /// let url = MigrationUrl::of(&text.parse()?)?;
    /// assert_eq!(url.from, "redis://:p%40ss@a?db=1&namespace=app".parse()?);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn text(id: &str, from: &str, to: &str) -> String {
        format!("{SCHEME}:?id={id}&from={from}&to={to}")
    }

    /// Splits a `migrate:` URL.
    ///
    /// # Errors
    /// [`ConnectError`] if it is another URL, is malformed, or names one store twice.
    pub fn of(url: &StoreUrl) -> Result<Self, ConnectError> {
        refuse_unknown(url, &["id", "from", "to"])?;
        let (Some(from), Some(to), SCHEME, "", true) =
            (url.param("from"), url.param("to"), url.scheme(), url.path(), url.hosts()?.is_empty())
        else {
            return Err(UrlError::Shape(
                "a migration is written as migrate:?id=ID&from=URL&to=URL, which `leasehold migrate prepare` prints",
            )
            .into());
        };
        let id = url.param("id").map(str::to_owned);
        if id.as_ref().is_some_and(|id| id.len() != 16 || !id.bytes().all(|b| b.is_ascii_hexdigit())) {
            return Err(UrlError::Shape(
                "a migration id has 16 hexadecimal digits: use the URL that `leasehold migrate prepare` printed",
            )
            .into());
        }
        let (from, to) = (store(url, "source", from)?, store(url, "target", to)?);
        if from == to {
            return Err(
                UrlError::Shape("a migration needs two stores, and `from` and `to` are the same").into()
            );
        }
        if [&from, &to].into_iter().any(|url| url.scheme() == SCHEME) {
            return Err(
                UrlError::Shape("a migration goes from one store to another, not to a migration").into()
            );
        }
        Ok(MigrationUrl { id, from, to })
    }
}

fn store(migration: &StoreUrl, side: &str, text: &str) -> Result<StoreUrl, BackendError> {
    migration.parse_inner(text).map_err(|e| match e {
        UrlError::NoScheme => invalid(format_args!(
            "{side} store: {e}. Only the CLI resolves store names: put the store's URL in place of its name"
        )),
        e => invalid(format_args!("{side} store: {e}")),
    })
}

fn invalid(message: impl std::fmt::Display) -> BackendError {
    // why: nothing was sent.
    BackendError::new(ErrorKind::ConfigInvalid, Effect::None, SCHEME, "connect", message.to_string())
}

/// Connects to the stores that the migration's stage needs.
pub(crate) async fn connect(
    registry: &Registry,
    url: &StoreUrl,
    context: BackendContext,
) -> Result<Arc<dyn LeaseBackend>, ConnectError> {
    let MigrationUrl { id, from, to } = MigrationUrl::of(url)?;
    // A store can recover, a wrong URL cannot: that is an error even if the store is not needed now.
    let wrong_url = Arc::new(OnceLock::new());
    let is_paired = id.is_some();
    let connector = |url: StoreUrl| -> Connector {
        let (registry, context, wrong_url) = (registry.clone(), context.clone(), Arc::clone(&wrong_url));
        Box::new(move || {
            let (registry, context, wrong_url) = (registry.clone(), context.clone(), Arc::clone(&wrong_url));
            let url = url.clone();
            Box::pin(async move {
                // `prepare` has created it, so a missing file is a mistyped path.
                if is_paired && url.names_file() && url.file_path().is_ok_and(|file| !file.exists()) {
                    return Err(invalid(format_args!("{url} does not exist")));
                }
                registry.connecting(url, context).await.map_err(|error| match error {
                    ConnectError::Backend(error) => error,
                    error => invalid(wrong_url.get_or_init(|| error)),
                })
            })
        })
    };
    let connected = MigratingBackend::connect_with([from, to].map(connector), true, id, context).await;
    let Some(wrong_url) = wrong_url.get() else { return Ok(Arc::new(connected?)) };
    if let Ok(backend) = connected {
        backend.close().await;
    }
    Err(wrong_url.clone())
}
