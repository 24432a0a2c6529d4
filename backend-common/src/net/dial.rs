//! TCP connections to a server that may have several hosts.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::{Either, select};
use futures_util::stream::FuturesUnordered;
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

/// Connects to `host`, or to the first fallback that accepts. The error is that of `host`.
pub(super) async fn first(host: &str, fallbacks: Option<&Fallbacks>, port: u16) -> io::Result<TcpStream> {
    let Some(Fallbacks { hosts, context }) = fallbacks else { return one(host, port).await };
    let dial = |host, is_preferred| async move { (one(host, port).await, is_preferred) };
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

async fn one(host: &str, port: u16) -> io::Result<TcpStream> {
    let found = lookup_host((host, port)).await;
    let addresses: Vec<SocketAddr> = found.map_err(|e| io::Error::new(UNKNOWN_HOST, e))?.collect();
    let stream = TcpStream::connect(&addresses[..]).await?;
    // A call is one small packet: it must not wait for the acknowledgement of the one before.
    stream.set_nodelay(true)?;
    Ok(stream)
}
