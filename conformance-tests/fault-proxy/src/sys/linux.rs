//! Linux.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::net::{AddressFamily, SocketType, bind, getsockname, ipproto, socket, sockopt};
use tokio::net::TcpStream;

/// A bound socket that never listens.
pub(crate) type Reservation = std::os::fd::OwnedFd;

pub(crate) fn reserve_port() -> io::Result<(SocketAddr, Reservation)> {
    let bound = socket(AddressFamily::INET, SocketType::STREAM, Some(ipproto::TCP))?;
    rustix::io::fcntl_setfd(&bound, rustix::io::FdFlags::CLOEXEC)?;
    // Listeners set it too: two sockets of one port, of which one listens at most.
    sockopt::set_socket_reuseaddr(&bound, true)?;
    bind(&bound, &SocketAddr::from((Ipv4Addr::LOCALHOST, 0)))?;
    let addr = getsockname(&bound)?.try_into().map_err(io::Error::from)?;
    Ok((addr, bound))
}

/// Whether the other end has closed its side, whatever of it is still to be read.
pub(crate) fn has_hung_up(stream: &TcpStream) -> bool {
    let mut fds = [PollFd::new(stream, PollFlags::RDHUP)];
    let now = Timespec { tv_sec: 0, tv_nsec: 0 };
    matches!(poll(&mut fds, Some(&now)), Ok(n) if n > 0)
}
