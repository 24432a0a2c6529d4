//! macOS and Windows.

use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use tokio::net::TcpStream;

/// Holds nothing: a second socket on the port would keep the listener from binding it.
#[derive(Debug)]
pub(crate) struct Reservation;

/// A port that is free now.
pub(crate) fn reserve_port() -> io::Result<(SocketAddr, Reservation)> {
    Ok((TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?.local_addr()?, Reservation))
}

/// These systems report the peer's close as `POLLHUP`, macOS only if the poll asks for input.
pub(crate) fn has_hung_up(stream: &TcpStream) -> bool {
    let mut fds = [PollFd::new(stream, PollFlags::IN)];
    let now = Timespec { tv_sec: 0, tv_nsec: 0 };
    poll(&mut fds, Some(&now)).is_ok() && fds[0].revents().intersects(PollFlags::HUP | PollFlags::ERR)
}
