//! TCP connections to a server that may have several hosts.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use leasehold_core::{BackendContext, BootTime};
use tokio::net::{TcpStream, lookup_host};

use super::trouble::UNKNOWN_HOST;

/// How long a host may be silent before the next one is tried beside it, as RFC 8305 recommends.
pub const NEXT_AFTER: Duration = Duration::from_millis(250);

/// Further hosts of a server, and the clock that times them.
#[derive(Clone)]
pub(super) struct Fallbacks {
    pub(super) hosts: Vec<String>,
    pub(super) context: BackendContext,
}

// `Transport` promises these. The context is only used to sleep, which leaves no state behind.
impl std::panic::UnwindSafe for Fallbacks {}
impl std::panic::RefUnwindSafe for Fallbacks {}

/// Connects to `host`, or to the first fallback for which `connect` succeeds. The error is that of `host`.
pub(super) async fn first<'a, T: Send, F: Future<Output = io::Result<T>> + Send>(
    host: &'a str,
    fallbacks: Option<&'a Fallbacks>,
    connect: impl Fn(&'a str) -> F + Send + Sync,
) -> io::Result<T> {
    let Some(Fallbacks { hosts, context }) = fallbacks else { return connect(host).await };
    let attempts = (0..=hosts.len()).map(|at| connect(if at == 0 { host } else { &hosts[at - 1] }));
    staggered(context, attempts).await.map(|(_, stream)| stream).map_err(|errors| {
        errors.into_iter().find(|(at, _)| *at == 0).map_or_else(|| UNKNOWN_HOST.into(), |(_, error)| error)
    })
}

/// Returns the first of `attempts` that succeeds, with its index. The next one starts as soon as one fails, or after
/// [`NEXT_AFTER`] of silence. Earlier ones keep running.
///
/// # Errors
/// All errors with their indexes, in the order in which they occurred.
pub async fn staggered<T: Send, E: Send, F: Future<Output = Result<T, E>> + Send>(
    context: &BackendContext,
    attempts: impl Iterator<Item = F> + Send,
) -> Result<(usize, T), Vec<(usize, E)>> {
    let (mut attempts, mut running, mut errors) = (attempts.enumerate(), FuturesUnordered::new(), Vec::new());
    loop {
        let mut next_at = BootTime::MAX;
        if let Some((at, attempt)) = attempts.next() {
            running.push(async move { (at, attempt.await) });
            next_at = context.now() + NEXT_AFTER;
        }
        match context.timeout_at(next_at, running.next()).await {
            Some(Some((at, Ok(output)))) => return Ok((at, output)),
            Some(Some((at, Err(error)))) => errors.push((at, error)),
            Some(None) => return Err(errors),
            None => {}
        }
    }
}

pub(super) async fn tcp(host: &str, port: u16) -> io::Result<TcpStream> {
    let found = lookup_host((host, port)).await;
    let addresses: Vec<SocketAddr> = found.map_err(|e| io::Error::new(UNKNOWN_HOST, e))?.collect();
    let stream = TcpStream::connect(&addresses[..]).await?;
    // A call is one small packet: it must not wait for the acknowledgement of the one before.
    stream.set_nodelay(true)?;
    Ok(stream)
}
