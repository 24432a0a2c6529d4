//! A port that stays one proxy's, also while nobody listens on it.

use std::io;
use std::net::SocketAddr;

use crate::sys;

/// A port of 127.0.0.1, bound by a socket that never listens: whoever connects is refused, the kernel gives
/// the port to nobody else, and a listener may be bound beside it. Only Linux can reserve a port in this way.
#[derive(Debug)]
pub(crate) struct Port {
    addr: SocketAddr,
    _bound: sys::Reservation,
}

impl Port {
    /// One that the kernel picks.
    pub(crate) fn pick() -> io::Result<Self> {
        let (addr, bound) = sys::reserve_port()?;
        Ok(Port { addr, _bound: bound })
    }

    pub(crate) fn addr(&self) -> SocketAddr {
        self.addr
    }
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn a_port_refuses_until_somebody_listens_and_again_afterwards() {
        let port = Port::pick().expect("a port");
        let refused = || TcpStream::connect(port.addr()).expect_err("nobody listens").kind();
        for _ in 0..3 {
            assert_eq!(refused(), io::ErrorKind::ConnectionRefused);
            let listener = TcpListener::bind(port.addr()).expect("a listener may be bound beside it");
            TcpStream::connect(port.addr()).expect("somebody listens");
            drop(listener);
        }
        assert_eq!(refused(), io::ErrorKind::ConnectionRefused);
    }
}
