//! Which of several hosts is the primary.
//!
//! They are asked in turn, beginning with the one that was it last. Whoever refuses, or is no primary, makes way for the
//! next at once. Whoever is silent does so after [`NEXT_AFTER`], and may still answer within a time limit of its own. The
//! first primary is taken: a failover is followed although the old host swallows everything.

use std::sync::atomic::Ordering;
use std::time::Duration;

use leasehold_backend_common::WithoutSecret as _;
use leasehold_backend_common::call::Call;
use leasehold_backend_common::net::{NEXT_AFTER, staggered};
use leasehold_backend_common::reconnect::of_attempt;
use leasehold_core::{BackendError, ErrorKind};

use crate::conn::connector::Connector;
use crate::conn::login::Purpose;
use crate::error::{ERRORS, connecting};
use crate::{Host, PostgresConfig};

/// How long all hosts together may take.
pub(crate) fn limit(config: &PostgresConfig) -> Duration {
    // At most 16.
    config.connect_timeout + NEXT_AFTER * (config.hosts.len() as u32)
}

/// What `ask` makes of the first host that is a primary.
///
/// # Errors
/// What is said of a primary that is there, else why the last one is none.
pub(crate) async fn first_primary<'a, T: Send, F>(
    op: &'static str,
    conn: &'a Connector,
    purpose: Purpose,
    ask: impl Fn(&'a Host) -> F + Sync,
) -> Result<T, BackendError>
where
    F: Future<Output = Result<T, BackendError>> + Send,
{
    let hosts = &conn.config.hosts;
    let first = conn.primary.load(Ordering::Relaxed);
    let attempts = (first..first + hosts.len()).map(|at| {
        // Boxed, because a login is a large future and each wrapper would hold a copy.
        let (mut asking, limit) = (Box::pin(ask(&hosts[at % hosts.len()])), conn.config.connect_timeout);
        let silent = move || Err(connecting(op, false, sqlx::Error::Io(std::io::ErrorKind::TimedOut.into())));
        async move {
            let asked = match purpose {
                // sqlx's pool pauses after a refused connection, which must not pass for a slow answer.
                Purpose::Waiting => {
                    Call::until(&conn.pace, conn.now() + limit).request(asking.as_mut(), |_| false).await.ok()
                }
                _ => Call::within(&conn.pace, limit).handshake(asking).await,
            };
            asked.unwrap_or_else(silent)
        }
    });
    let (tried, found) = staggered(&conn.context, attempts).await.map_err(|errors| {
        let errors = errors.into_iter().map(|(_, error)| error);
        let error =
            errors.reduce(|kept, next| if next.kind() == ErrorKind::Unavailable { kept } else { next });
        error.map_or_else(
            || ERRORS.closed(op),
            |e| of_attempt(e.without_secret(conn.config.password.as_ref())),
        )
    })?;
    conn.primary.store((first + tried) % hosts.len(), Ordering::Relaxed);
    Ok(found)
}
