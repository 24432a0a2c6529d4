//! The TCP connections of this host.

use std::collections::HashSet;
use std::net::{IpAddr, SocketAddr};

use super::connection::{Connection, Families};

/// The established TCP connections to these distinct ports. None if the kernel shows no list.
pub(crate) fn established(ports: &[u16], families: Families) -> Option<Vec<Connection>> {
    #[cfg(target_os = "linux")]
    if let Some(found) = super::diag::connections(ports, families) {
        return Some(found.into_iter().map(|(connection, _)| connection).collect());
    }
    from_tables(ports, families)
}

/// For a process without netlink. It is slow on a busy host, because the kernel prints every socket.
fn from_tables(ports: &[u16], families: Families) -> Option<Vec<Connection>> {
    let v4 = std::fs::read_to_string("/proc/self/net/tcp").ok()?;
    let v6 = match families {
        Families::V4 => String::new(),
        Families::Both => std::fs::read_to_string("/proc/self/net/tcp6").unwrap_or_default(),
    };
    let connections = v4.lines().chain(v6.lines()).filter_map(connection);
    Some(connections.filter(|it| ports.contains(&it.peer.port())).collect())
}

/// Parses `sl local_address rem_address st … inode …`.
fn connection(line: &str) -> Option<Connection> {
    let mut fields = line.split_ascii_whitespace();
    let (local, peer) = (fields.nth(1)?, fields.next()?);
    fields.next().filter(|state| *state == "01")?;
    Some(Connection { local: address(local)?, peer: address(peer)?, inode: fields.nth(5)?.parse().ok()? })
}

/// Addresses are 32-bit words in native byte order.
fn address(text: &str) -> Option<SocketAddr> {
    let (address, port) = text.split_once(':')?;
    let mut bytes = Vec::with_capacity(16);
    for at in (0..address.len()).step_by(8) {
        bytes.extend(u32::from_str_radix(address.get(at..at + 8)?, 16).ok()?.to_ne_bytes());
    }
    let ip = match <[u8; 4]>::try_from(bytes.as_slice()) {
        Ok(v4) => IpAddr::from(v4),
        Err(_) => IpAddr::from(<[u8; 16]>::try_from(bytes).ok()?).to_canonical(),
    };
    Some(SocketAddr::new(ip, u16::from_str_radix(port, 16).ok()?))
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
    use std::os::fd::AsRawFd;

    use super::*;

    /// Java clients connect to IPv4 addresses through IPv6 sockets.
    #[test]
    fn connections_to_a_server_are_found_with_and_without_netlink() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let peer = listener.local_addr().expect("bound");
        let mut open = Vec::from([(); 3].map(|()| TcpStream::connect(peer).expect("connected")));
        // A host may lack IPv6.
        open.extend(TcpStream::connect(("::ffff:127.0.0.1", peer.port())));
        let expected = open.iter().map(|socket| Connection {
            local: SocketAddr::new(peer.ip(), socket.local_addr().expect("connected").port()),
            peer,
            inode: inode_of(socket.as_raw_fd()).expect("a socket"),
        });
        let expected: Vec<_> = expected.collect();
        for list in [established, from_tables] {
            for (families, expected) in [(Families::V4, &expected[..3]), (Families::Both, &expected)] {
                let found = list(&[peer.port()], families).expect("a list");
                assert_eq!(HashSet::<_>::from_iter(&found), HashSet::from_iter(expected));
            }
        }
        assert!(expected.iter().all(|it| own_inodes().contains(&it.inode)));
    }

    #[test]
    #[cfg(target_endian = "little")]
    fn a_mapped_address_counts_as_ipv4() {
        const IP: &str = "0000000000000000FFFF00000100007F";
        let line = |state| format!("0: {IP}:0001 {IP}:0885 {state} 0:0 0:0 0 0 0 77 1");
        let [local, peer] = [1, 2181].map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
        assert_eq!(connection(&line("01")), Some(Connection { local, peer, inode: 77 }));
        assert_eq!(connection(&line("06")), None);
    }
}
