//! TLS for a client that brings its own.
//!
//! The client of ZooKeeper has TLS, but with a second crypto provider (`futures-rustls` and `rustls` with their default
//! features, hence aws-lc) that cannot be left out. So it speaks in the clear to a relay inside this process, and the
//! relay speaks TLS with the servers as every other backend does:
//!
//! 1. For each server the relay listens on a port of the loopback interface that the kernel chose.
//! 2. Whoever connects is looked up in the kernel's tables: only sockets of this very process are served. Others on this
//!    machine must not come to the servers as us.
//! 3. Then it connects to the server with TLS, and passes bytes on until one side ends.
//!
//! What can go wrong, and where it is handled:
//! * TLS fails: the client only sees its connection end. The reason is kept, and told by who connects
//!   ([`Relay::trouble`]).
//! * The tables cannot be read: nobody is served.
//! * A server does not answer: the handshake has a time limit.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use leasehold_backend_common::net::{Schemes, Transport};
use leasehold_backend_common::task::slept_until;
use leasehold_core::{BackendContext, BackendError, ErrorKind};
use parking_lot::Mutex;
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::AbortHandle;

use crate::config::PARAMS;
use crate::error::ERRORS;
use crate::sys::peer::{self, Whose, whose};
use crate::{ZkConfig, error::Does};

const OP: &str = "connect";
const SCHEMES: Schemes = Schemes { plain: "zk://", tls: "zks://" };

/// Ends with its last user.
#[derive(Debug)]
pub(crate) struct Relay {
    addrs: Vec<SocketAddr>,
    listening: Vec<AbortHandle>,
    trouble: Arc<Mutex<Option<BackendError>>>,
}

impl Relay {
    /// Listens, on the I/O thread, for each server of `config`. Reads certificates and keys.
    pub(crate) async fn start(config: &ZkConfig, context: &BackendContext) -> Result<Self, BackendError> {
        if !peer::IS_SUPPORTED {
            let message = "TLS to ZooKeeper (zks://) is supported only on Linux: connect with zk:// through a TLS tunnel, or use another store";
            return Err(ERRORS.refused(OP, ErrorKind::ConfigInvalid, message));
        }
        let trouble = Arc::new(Mutex::new(None));
        let mut relay = Relay { addrs: Vec::new(), listening: Vec::new(), trouble: Arc::clone(&trouble) };
        for endpoint in &config.endpoints {
            let transport = Transport::tls(&PARAMS, SCHEMES, &endpoint.host, endpoint.port, &config.tls)?;
            let binding = context.io().spawn(TcpListener::bind((Ipv4Addr::LOCALHOST, 0)));
            let bound = binding.await.map_err(|_| ERRORS.stopped(OP, Does::Read))?;
            let listener = bound.and_then(|listener| Ok((listener.local_addr()?, listener)));
            let (addr, listener) = listener.map_err(|error| {
                let message =
                    format!("no port of the loopback interface is to be had for TLS ({})", error.kind());
                ERRORS.refused(OP, ErrorKind::Unavailable, message).with_source(error)
            })?;
            let limit = config.op_timeout;
            let served = serve(listener, addr, transport, context.clone(), limit, Arc::clone(&trouble));
            relay.addrs.push(addr);
            relay.listening.push(context.io().spawn(served).abort_handle());
        }
        Ok(relay)
    }

    /// Where it listens, one address for each server.
    pub(crate) fn addrs(&self) -> &[SocketAddr] {
        &self.addrs
    }

    /// Why the last connection to a server failed, if it did.
    pub(crate) fn trouble(&self) -> Option<BackendError> {
        self.trouble.lock().clone()
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.listening.iter().for_each(AbortHandle::abort);
    }
}

async fn serve(
    listener: TcpListener,
    addr: SocketAddr,
    transport: Transport,
    context: BackendContext,
    limit: Duration,
    trouble: Arc<Mutex<Option<BackendError>>>,
) {
    loop {
        let Ok((mut client, from)) = listener.accept().await else {
            // Out of descriptors, for a while: a pause, and again.
            if !slept_until(&context, context.now() + Duration::from_millis(100)).await {
                return;
            }
            continue;
        };
        let (transport, context, trouble) = (transport.clone(), context.clone(), Arc::clone(&trouble));
        drop(tokio::spawn(async move {
            // The tables of a busy machine are long: they are read beside the I/O thread.
            let looking = tokio::task::spawn_blocking(move || whose(from, addr));
            let failed = match looking.await.unwrap_or(Whose::Gone) {
                Whose::Ours => pass(&mut client, &transport, &context, limit).await.err(),
                Whose::Anothers => {
                    let message = "a connection to the TLS relay of this process does not belong to it: is /proc there?";
                    Some(ERRORS.refused(OP, ErrorKind::PermissionDenied, message))
                }
                // It says nothing of the server.
                Whose::Gone => return,
            };
            // A connection that worked says nothing of how it ended. Told before the client sees the end.
            *trouble.lock() = failed;
            drop(client);
        }));
    }
}

/// Connects to the server, and passes bytes on until one side ends.
async fn pass(
    client: &mut TcpStream,
    transport: &Transport,
    context: &BackendContext,
    limit: Duration,
) -> Result<(), BackendError> {
    // A call is one small packet: it must not wait for the acknowledgement of the one before.
    client.set_nodelay(true).map_err(|error| transport.trouble(OP, error))?;
    let connected = context.timeout(limit, transport.connect(OP)).await;
    let mut server = connected.ok_or_else(|| transport.trouble(OP, io::ErrorKind::TimedOut.into()))??;
    match copy_bidirectional(client, &mut server).await {
        Ok(_) => Ok(()),
        // A server that refuses our certificate says so only after the handshake.
        Err(error) => match leasehold_backend_common::net::tls_trouble(&error, SCHEMES) {
            Some(_) => Err(transport.trouble(OP, error)),
            None => Ok(()),
        },
    }
}
