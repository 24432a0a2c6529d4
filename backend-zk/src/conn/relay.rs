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
use std::pin::pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures_util::future::{Either, select};
use leasehold_backend_common::net::{Schemes, Transport};
use leasehold_core::{BackendContext, BackendError, ErrorKind};
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::AbortHandle;

use crate::config::PARAMS;
use crate::error::{refused, stopped};
use crate::{ZkConfig, error::Does};

const OP: &str = "connect";
/// How often the kernel's tables are read for one connection.
const LOOKS_MAX: usize = 5;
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
        let trouble = Arc::new(Mutex::new(None));
        let mut relay = Relay { addrs: Vec::new(), listening: Vec::new(), trouble: Arc::clone(&trouble) };
        for endpoint in &config.endpoints {
            let transport = Transport::tls(&PARAMS, SCHEMES, &endpoint.host, endpoint.port, &config.tls)?;
            let binding = context.io().spawn(TcpListener::bind((Ipv4Addr::LOCALHOST, 0)));
            let bound = binding.await.map_err(|_| stopped(OP, Does::Read))?;
            let listener = bound.and_then(|listener| Ok((listener.local_addr()?, listener)));
            let (addr, listener) = listener.map_err(|error| {
                let message =
                    format!("no port of the loopback interface is to be had for TLS ({})", error.kind());
                refused(OP, ErrorKind::Unavailable, message).with_source(error)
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
        self.trouble.lock().unwrap_or_else(PoisonError::into_inner).clone()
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
            let until = context.now() + Duration::from_millis(100);
            context.sleep_until(until).await;
            if context.now() < until {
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
                    Some(refused(OP, ErrorKind::PermissionDenied, message))
                }
                // It says nothing of the server.
                Whose::Gone => return,
            };
            // A connection that worked says nothing of how it ended. Told before the client sees the end.
            *trouble.lock().unwrap_or_else(PoisonError::into_inner) = failed;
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
    let late = context.sleep_until(context.now() + limit);
    let mut server = match select(pin!(transport.connect(OP)), late).await {
        Either::Left((connected, _)) => connected?,
        Either::Right(_) => return Err(transport.trouble(OP, io::ErrorKind::TimedOut.into())),
    };
    match copy_bidirectional(client, &mut server).await {
        Ok(_) => Ok(()),
        // A server that refuses our certificate says so only after the handshake.
        Err(error) => match leasehold_backend_common::net::tls_trouble(&error, SCHEMES) {
            Some(_) => Err(transport.trouble(OP, error)),
            None => Ok(()),
        },
    }
}

/// Who connected to the relay.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Whose {
    Ours,
    /// Somebody else on this machine, as far as can be told.
    Anothers,
    /// It has given up meanwhile.
    Gone,
}

/// Whose socket it is that connected from `from` to `to`.
fn whose(from: SocketAddr, to: SocketAddr) -> Whose {
    let mut last = Whose::Gone;
    // The kernel's table is read in pieces, and may miss a socket while others come and go.
    for _ in 0..LOOKS_MAX {
        last = whose_now(from, to);
        if last == Whose::Ours {
            break;
        }
    }
    last
}

fn whose_now(from: SocketAddr, to: SocketAddr) -> Whose {
    let Ok(table) = std::fs::read_to_string("/proc/self/net/tcp") else { return Whose::Anothers };
    // A socket that was closed has no inode any more.
    let Some(inode) = table.lines().find_map(|line| inode(line, from, to)).filter(|inode| *inode != "0")
    else {
        return Whose::Gone;
    };
    let link = format!("socket:[{inode}]");
    let Ok(open) = std::fs::read_dir("/proc/self/fd") else { return Whose::Anothers };
    let is_it = |fd: std::fs::DirEntry| {
        std::fs::read_link(fd.path()).is_ok_and(|target| target.as_os_str() == link.as_str())
    };
    if open.flatten().any(is_it) { Whose::Ours } else { Whose::Anothers }
}

/// Reads one line of `/proc/net/tcp`: `sl local_address rem_address st … uid timeout inode …`.
fn inode(line: &str, from: SocketAddr, to: SocketAddr) -> Option<&str> {
    let fields: Vec<&str> = line.split_ascii_whitespace().collect();
    (*fields.get(1)? == shown(from)? && *fields.get(2)? == shown(to)?)
        .then(|| fields.get(9).copied())
        .flatten()
}

/// An address as the table shows it.
fn shown(addr: SocketAddr) -> Option<String> {
    let SocketAddr::V4(addr) = addr else { return None };
    Some(format!("{:08X}:{:04X}", u32::from_ne_bytes(addr.ip().octets()), addr.port()))
}

#[cfg(test)]
mod tests {
    use std::process::{Command, Stdio};

    use super::*;

    #[test]
    fn a_socket_of_this_process_is_known_and_that_of_another_is_not() {
        let listener = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a port");
        let addr = listener.local_addr().expect("bound");
        let ours = std::net::TcpStream::connect(addr).expect("it listens");
        let (_, from) = listener.accept().expect("connected");
        assert_eq!(from, ours.local_addr().expect("connected"));
        assert_eq!(whose(from, addr), Whose::Ours);
        drop(ours);
        assert_eq!(whose(from, addr), Whose::Gone);

        let script = format!("exec 3<>/dev/tcp/127.0.0.1/{}; read -r", addr.port());
        let mut other =
            Command::new("bash").args(["-c", &script]).stdin(Stdio::piped()).spawn().expect("bash");
        let (_, from) = listener.accept().expect("connected");
        assert_eq!(whose(from, addr), Whose::Anothers, "a stranger is taken for us");
        drop(other.stdin.take());
        other.wait().expect("it ends");
    }
}
