//! What the lists of sockets have in common.

use std::net::SocketAddr;

/// One end of an established TCP connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Connection {
    pub(crate) local: SocketAddr,
    pub(crate) peer: SocketAddr,
    pub(crate) inode: u64,
}

/// Which sockets to list. Each address family costs a pass over the host's sockets.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Families {
    V4,
    Both,
}
