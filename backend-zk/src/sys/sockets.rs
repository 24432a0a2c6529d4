//! The TCP connections of this host.

use std::collections::HashSet;
use std::net::{IpAddr, SocketAddr};

/// Peer and inode of the established TCP connections to these ports. Empty without `/proc`.
pub(crate) fn established(ports: &HashSet<u16>) -> Vec<(SocketAddr, u64)> {
    let tables = ["/proc/self/net/tcp", "/proc/self/net/tcp6"].map(std::fs::read_to_string);
    let lines = tables.iter().flatten().flat_map(|table| table.lines());
    lines.filter_map(socket).filter(|(peer, _)| ports.contains(&peer.port())).collect()
}

/// Parses `sl local_address rem_address st … inode …`. Addresses are 32-bit words in native byte order.
fn socket(line: &str) -> Option<(SocketAddr, u64)> {
    let mut fields = line.split_ascii_whitespace();
    let (address, port) = fields.nth(2)?.split_once(':')?;
    fields.next().filter(|state| *state == "01")?;
    let inode = fields.nth(5)?.parse().ok()?;
    let mut bytes = Vec::with_capacity(16);
    for at in (0..address.len()).step_by(8) {
        bytes.extend(u32::from_str_radix(address.get(at..at + 8)?, 16).ok()?.to_ne_bytes());
    }
    let ip = match <[u8; 4]>::try_from(bytes.as_slice()) {
        Ok(v4) => IpAddr::from(v4),
        Err(_) => IpAddr::from(<[u8; 16]>::try_from(bytes).ok()?).to_canonical(),
    };
    Some((SocketAddr::new(ip, u16::from_str_radix(port, 16).ok()?), inode))
}

/// The open descriptors of this process.
pub(crate) fn descriptors() -> impl Iterator<Item = i32> {
    let entries = std::fs::read_dir("/proc/self/fd").into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok())
}

/// The inode of a descriptor, if it is a socket.
pub(crate) fn inode_of(fd: i32) -> Option<u64> {
    let target = std::fs::read_link(format!("/proc/self/fd/{fd}")).ok()?;
    target.to_str()?.strip_prefix("socket:[")?.strip_suffix(']')?.parse().ok()
}

pub(crate) fn own_inodes() -> HashSet<u64> {
    descriptors().filter_map(inode_of).collect()
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn connections_to_a_server_are_found_in_the_socket_table() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let addr = listener.local_addr().expect("bound");
        let _open = [(); 3].map(|()| TcpStream::connect(addr).expect("connected"));
        let found: HashSet<_> = established(&HashSet::from([addr.port()])).into_iter().collect();
        assert_eq!(found.len(), 3, "{found:?}");
        let own = own_inodes();
        assert!(found.iter().all(|(peer, inode)| *peer == addr && own.contains(inode)), "{found:?}");
    }

    /// Java clients connect through IPv6 sockets.
    #[test]
    #[cfg(target_endian = "little")]
    fn a_mapped_address_counts_as_ipv4() {
        let line =
            |state| format!("0: 00:01 0000000000000000FFFF00000100007F:0885 {state} 0:0 0:0 0 0 0 77 1");
        assert_eq!(socket(&line("01")), Some((SocketAddr::from(([127, 0, 0, 1], 2181)), 77)));
        assert_eq!(socket(&line("06")), None);
    }
}
