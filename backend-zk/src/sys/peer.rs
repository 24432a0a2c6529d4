//! Whether a connection on the loopback interface comes from this process.

use std::net::SocketAddr;

/// Elsewhere [`whose`] takes every connection for another process's.
pub(crate) const IS_SUPPORTED: bool = cfg!(target_os = "linux");
/// How often the kernel's tables are read for one connection.
const LOOKS_MAX: usize = 5;

/// Who connected to the relay.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Whose {
    Ours,
    /// Somebody else on this machine, as far as can be told.
    Anothers,
    /// It has given up meanwhile.
    Gone,
}

/// Whose socket it is that connected from `from` to `to`.
pub(crate) fn whose(from: SocketAddr, to: SocketAddr) -> Whose {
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

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::net::Ipv4Addr;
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
