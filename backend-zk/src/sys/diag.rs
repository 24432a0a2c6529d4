//! TCP connections and how much each has sent, from the kernel's socket diagnostics (`sock_diag(7)`, as `ss -ti` uses them).

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};

use rustix::net::{
    AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, netlink, recv, send, socket_with,
};

use super::connection::{Connection, Families};

const SOCK_DIAG_BY_FAMILY: u16 = 20;
const NLMSG_DONE: u16 = 3;
/// `NLM_F_REQUEST | NLM_F_DUMP`.
const DUMP: u16 = 0x301;
const IPPROTO_TCP: u8 = 6;
const TCP_ESTABLISHED: u32 = 1;
const INET_DIAG_INFO: u16 = 2;
/// An `nlmsghdr` and an `inet_diag_req_v2`.
const REQUEST_BYTES: u32 = 72;
/// The kernel's largest datagram of a dump.
const REPLY_BYTES: usize = 32 * 1024;
/// Offsets in a reply: `idiag_family`, the port and address of each end, `idiag_inode`, and the end of `inet_diag_msg`.
const FAMILY_AT: usize = 16;
const LOCAL_AT: (usize, usize) = (20, 24);
const PEER_AT: (usize, usize) = (22, 40);
const INODE_AT: usize = 84;
const ATTRIBUTES_AT: usize = 88;
/// The offset of `tcpi_bytes_acked` in its attribute.
const ACKED_AT: usize = 4 + 120;

/// The acknowledged bytes of [`connections`], by inode.
pub(crate) fn acknowledged(ports: &[u16]) -> Option<HashMap<u64, u64>> {
    let found = connections(ports, Families::Both)?;
    Some(found.into_iter().map(|(connection, bytes)| (connection.inode, bytes)).collect())
}

/// All established connections to these ports, with their acknowledged bytes. None if the list is unavailable or incomplete.
pub(super) fn connections(ports: &[u16], families: Families) -> Option<Vec<(Connection, u64)>> {
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let kernel =
        socket_with(AddressFamily::NETLINK, SocketType::DGRAM, flags, Some(netlink::SOCK_DIAG)).ok()?;
    let (mut found, mut reply) = (Vec::new(), vec![0; REPLY_BYTES]);
    let v6 = (families == Families::Both).then_some(AddressFamily::INET6);
    for port in ports {
        for family in [AddressFamily::INET].into_iter().chain(v6) {
            send(&kernel, &request(family, *port), SendFlags::empty()).ok()?;
            loop {
                let (_, length) = recv(&kernel, &mut reply[..], RecvFlags::TRUNC).ok()?;
                if parse(reply.get(..length)?, &mut found)? {
                    break;
                }
            }
        }
    }
    Some(found)
}

fn request(family: AddressFamily, port: u16) -> Vec<u8> {
    let mut request = [
        &REQUEST_BYTES.to_ne_bytes()[..],
        &SOCK_DIAG_BY_FAMILY.to_ne_bytes(),
        &DUMP.to_ne_bytes(),
        // Sequence number and sender.
        &[0; 8],
        &[family.as_raw() as u8, IPPROTO_TCP, 1 << (INET_DIAG_INFO - 1), 0],
        &(1_u32 << TCP_ESTABLISHED).to_ne_bytes(),
        // Any local port.
        &[0; 2],
        &port.to_be_bytes(),
    ]
    .concat();
    request.resize(REQUEST_BYTES as usize, 0);
    request
}

/// Adds the connections of one datagram to `found`, and returns whether it was the last.
fn parse(mut rest: &[u8], found: &mut Vec<(Connection, u64)>) -> Option<bool> {
    while !rest.is_empty() {
        let message = rest.get(..u32::from_ne_bytes(field(rest, 0)?) as usize)?;
        match u16::from_ne_bytes(field(message, 4)?) {
            NLMSG_DONE => return (i32::from_ne_bytes(field(message, 16)?) == 0).then_some(true),
            SOCK_DIAG_BY_FAMILY => {}
            _ => return None,
        }
        let mut attributes = message.get(ATTRIBUTES_AT..)?;
        let info = loop {
            let attribute = attributes.get(..u16::from_ne_bytes(field(attributes, 0)?).into())?;
            if u16::from_ne_bytes(field(attribute, 2)?) == INET_DIAG_INFO {
                break attribute;
            }
            attributes = attributes.get(attribute.len().next_multiple_of(4)..)?;
        };
        let (local, peer) = (address(message, LOCAL_AT)?, address(message, PEER_AT)?);
        let inode = u32::from_ne_bytes(field(message, INODE_AT)?).into();
        found.push((Connection { local, peer, inode }, u64::from_ne_bytes(field(info, ACKED_AT)?)));
        rest = rest.get(message.len().next_multiple_of(4)..)?;
    }
    Some(false)
}

fn address(message: &[u8], (port_at, ip_at): (usize, usize)) -> Option<SocketAddr> {
    let ip = if u16::from(*message.get(FAMILY_AT)?) == AddressFamily::INET.as_raw() {
        IpAddr::from(field::<4>(message, ip_at)?)
    } else {
        IpAddr::from(field::<16>(message, ip_at)?).to_canonical()
    };
    Some(SocketAddr::new(ip, u16::from_be_bytes(field(message, port_at)?)))
}

fn field<const N: usize>(bytes: &[u8], at: usize) -> Option<[u8; N]> {
    bytes.get(at..)?.first_chunk().copied()
}
