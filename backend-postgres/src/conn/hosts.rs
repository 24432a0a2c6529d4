//! Which of several hosts is the primary.
//!
//! They are asked in turn, beginning with the one that was it last. Whoever refuses, or is no primary, makes way for the
//! next at once. Whoever is silent does so after [`NEXT_AFTER`], and may still answer within a time limit of its own. The
//! first primary is taken: a failover is followed although the old host swallows everything.

use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::{Either, select};
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use leasehold_backend_common::WithoutSecret as _;
use leasehold_backend_common::reconnect::of_attempt;
use leasehold_core::{BackendError, ErrorKind};

use crate::conn::connector::Connector;
use crate::error::{ERRORS, connecting};
use crate::{Host, PostgresConfig};

/// How long a silent host delays the next one.
const NEXT_AFTER: Duration = Duration::from_millis(250);

/// How long all hosts together may take.
pub(crate) fn limit(config: &PostgresConfig) -> Duration {
    // At most 16.
    config.connect_timeout + NEXT_AFTER * (config.hosts.len() as u32)
}

/// What `ask` makes of the first host that is a primary.
///
/// # Errors
/// What is said of a primary that is there, else why the last one is none.
pub(crate) async fn first_primary<'a, T, F>(
    op: &'static str,
    conn: &'a Connector,
    ask: impl Fn(&'a Host) -> F,
) -> Result<T, BackendError>
where
    F: Future<Output = Result<T, BackendError>>,
{
    let hosts = &conn.config.hosts;
    let first = conn.primary.load(Ordering::Relaxed);
    let mut rest = (0..hosts.len()).map(|n| (first + n) % hosts.len());
    let mut asked = FuturesUnordered::new();
    let mut trouble: Option<BackendError> = None;
    loop {
        if let Some(at) = rest.next() {
            let limit = conn.context.sleep_until(conn.now() + conn.config.connect_timeout);
            let asking = ask(&hosts[at]);
            asked.push(async move {
                match select(std::pin::pin!(asking), limit).await {
                    Either::Left((found, _)) => (at, found),
                    Either::Right(_) => {
                        let silent = sqlx::Error::Io(std::io::ErrorKind::TimedOut.into());
                        (at, Err(connecting(op, false, silent)))
                    }
                }
            });
        }
        let found = if rest.len() > 0 {
            match select(asked.next(), conn.context.sleep_until(conn.now() + NEXT_AFTER)).await {
                Either::Left((found, _)) => found,
                Either::Right(_) => continue,
            }
        } else {
            asked.next().await
        };
        match found {
            Some((at, Ok(found))) => {
                conn.primary.store(at, Ordering::Relaxed);
                return Ok(found);
            }
            Some((_, Err(e))) => {
                let e = of_attempt(e.without_secret(conn.config.password.as_ref()));
                if trouble.is_none() || e.kind() != ErrorKind::Unavailable {
                    trouble = Some(e);
                }
            }
            None => return Err(trouble.unwrap_or_else(|| ERRORS.closed(op))),
        }
    }
}
