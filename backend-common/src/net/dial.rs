//! TCP connections to a server that may have several hosts.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use futures_util::future::{Either, select};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use leasehold_core::BackendContext;
use tokio::net::{TcpStream, lookup_host};

use super::UNKNOWN_HOST;

/// How long a host may be silent before the next one is tried beside it, as RFC 8305 recommends.
const NEXT_AFTER: Duration = Duration::from_millis(250);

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
    let dial = |host, is_preferred: bool| connect(host).map(move |result| (result, is_preferred));
    let (mut rest, mut error) = (hosts.iter(), None);
    let mut dialling = FuturesUnordered::from_iter([dial(host, true)]);
    loop {
        let ended = match rest.len() {
            0 => dialling.next().await,
            _ => match select(dialling.next(), context.sleep_until(context.now() + NEXT_AFTER)).await {
                Either::Left((ended, _)) => ended,
                Either::Right(_) => None,
            },
        };
        match ended {
            Some((Ok(stream), _)) => return Ok(stream),
            Some((Err(failed), true)) => error = Some(failed),
            _ => {}
        }
        dialling.extend(rest.next().map(|host| dial(host.as_str(), false)));
        if let Some(error) = error.take_if(|_| dialling.is_empty()) {
            return Err(error);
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
