//! Why a server gives no session, and how close this host is to the server's connection limit.
//!
//! The ZooKeeper client reports every failed connect alike. `srvr` is the one four-letter command that stock servers answer.
//! No server reports its connections per client address, so those are counted in the kernel's socket table.

use std::collections::{HashMap, HashSet};
use std::net::{SocketAddr, ToSocketAddrs};

use futures_util::future::join_all;
use leasehold_core::{BackendContext, BackendError, BootTime, ErrorKind};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::ZkConfig;
use crate::error::ERRORS;
use crate::sys::connection::Families;
use crate::sys::sockets::{established, own_inodes};

/// A reply to `srvr` is a few hundred bytes.
const REPLY_MAX: u64 = 4096;

/// How a server answers `srvr`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Health {
    Down,
    Silent,
    /// It accepts the connection and closes it, as it does above `maxClientCnxns`.
    HangsUp,
    /// It is not part of a quorum, or is still starting.
    NoQuorum,
    Answers,
}

async fn health(addr: String) -> Health {
    let mut stream = match TcpStream::connect(addr).await {
        Ok(stream) => stream,
        // The server's reset can arrive before the connect is seen to succeed.
        Err(error)
            if matches!(
                error.kind(),
                std::io::ErrorKind::ConnectionReset | std::io::ErrorKind::BrokenPipe
            ) =>
        {
            return Health::HangsUp;
        }
        Err(_) => return Health::Down,
    };
    let mut reply = Vec::new();
    if stream.write_all(b"srvr").await.is_ok() {
        // A reset counts as the end of the reply.
        let _ = stream.take(REPLY_MAX).read_to_end(&mut reply).await;
    }
    let reply = String::from_utf8_lossy(&reply);
    if reply.is_empty() {
        Health::HangsUp
    } else if reply.contains("not currently serving") || reply.contains("Mode: read-only") {
        Health::NoQuorum
    } else {
        Health::Answers
    }
}

/// The health of each endpoint, in their order.
pub(crate) async fn health_of(
    endpoints: &[String],
    context: &BackendContext,
    give_up: BootTime,
) -> Vec<Health> {
    let asking = endpoints.iter().map(|addr| {
        let (asking, timers) = (health(addr.clone()), context.clone());
        let task = context.io().spawn(async move { timers.timeout_at(give_up, asking).await });
        async { task.await.map_or(Health::Down, |health| health.unwrap_or(Health::Silent)) }
    });
    join_all(asking).await
}

/// Whether these connections of this host use two thirds of `maxClientCnxns` on some server.
pub(crate) async fn is_near_limit(config: &ZkConfig, context: &BackendContext, whose: Whose) -> bool {
    let limit = config.max_client_cnxns as usize;
    if limit == 0 {
        return false;
    }
    let (endpoints, mark) = (config.endpoints.clone(), (limit * 2).div_ceil(3));
    let counting = context.io().spawn_blocking(move || {
        let ports: HashSet<u16> = endpoints.iter().map(|endpoint| endpoint.port).collect();
        let mut sockets = established(&Vec::from_iter(ports), Families::Both).unwrap_or_default();
        if sockets.len() < mark {
            return false;
        }
        if whose == Whose::Others {
            let own = own_inodes();
            sockets.retain(|it| !own.contains(&it.inode));
        }
        let mut counts: HashMap<SocketAddr, usize> = HashMap::new();
        for socket in sockets {
            *counts.entry(socket.peer).or_default() += 1;
        }
        let resolved = endpoints.iter().filter_map(|at| (at.host.as_str(), at.port).to_socket_addrs().ok());
        resolved.flatten().any(|server| counts.get(&server).is_some_and(|count| *count >= mark))
    });
    counting.await.unwrap_or(false)
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Whose {
    All,
    /// Those of other processes.
    Others,
}

/// The error for a host at its connection limit.
pub(crate) fn full(op: &'static str) -> BackendError {
    let message = "the server's connection limit for this host is reached (maxClientCnxns, 60 by default): run fewer clients here, or raise the limit and give its value as max_client_cnxns in the URL";
    ERRORS.refused(op, ErrorKind::Unavailable, message).with_connection_limit()
}

/// The error for servers that are reachable and give no session; none if no server is reachable.
pub(crate) fn refusal(op: &'static str, health: &[Health]) -> Option<BackendError> {
    let message = if health.contains(&Health::HangsUp) {
        "the server closes new connections at once: this client address may have reached maxClientCnxns (60 by default), the port may expect TLS (zks://), or a proxy has no server behind it"
    } else if health.contains(&Health::NoQuorum) {
        "the server is running without a quorum (read-only, electing a leader, or still starting) and gives no session: check the other servers of the ensemble"
    } else if health.contains(&Health::Answers) {
        "the server accepts connections and gave no session: it may be at maxClientCnxns for this client address, or not be ZooKeeper"
    } else {
        return None;
    };
    Some(ERRORS.refused(op, ErrorKind::Unavailable, message))
}
