//! Whether a connection on the loopback interface comes from this process.

use std::net::SocketAddr;

use super::connection::Families;
use super::sockets::{descriptors, established, inode_of};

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

/// Whose socket it is that connected from `from` to `to`. The accepted end must still be open.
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
    let Some(connections) = established(&[to.port()], Families::V4) else { return Whose::Anothers };
    // A socket that was closed has no inode any more.
    let Some(found) = connections.iter().find(|it| (it.local, it.peer) == (from, to) && it.inode != 0) else {
        return Whose::Gone;
    };
    if descriptors().any(|fd| inode_of(fd) == Some(found.inode)) { Whose::Ours } else { Whose::Anothers }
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
        let (_accepted, from) = listener.accept().expect("connected");
        assert_eq!(from, ours.local_addr().expect("connected"));
        assert_eq!(whose(from, addr), Whose::Ours);
        drop(ours);
        assert_eq!(whose(from, addr), Whose::Gone);

        let script = format!("exec 3<>/dev/tcp/127.0.0.1/{}; read -r", addr.port());
        let mut other =
            Command::new("bash").args(["-c", &script]).stdin(Stdio::piped()).spawn().expect("bash");
        let (_accepted, from) = listener.accept().expect("connected");
        assert_eq!(whose(from, addr), Whose::Anothers, "a stranger is taken for us");
        drop(other.stdin.take());
        other.wait().expect("it ends");
    }

    /// The text of a busy host's sockets takes the kernel longer to write than a short session waits for its connection.
    #[test]
    fn the_other_sockets_of_the_host_are_not_read() {
        let listen = || std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a port");
        let connect = |listener: &std::net::TcpListener| {
            let client = std::net::TcpStream::connect(listener.local_addr().expect("bound"));
            (client.expect("it listens"), listener.accept().expect("connected"))
        };
        let bytes_read = || {
            let io = std::fs::read_to_string("/proc/thread-self/io").expect("Linux");
            let count = io.lines().find_map(|line| line.strip_prefix("rchar: ")?.parse::<u64>().ok());
            count.expect("a count")
        };
        let (relay, other) = (listen(), listen());
        // Each leaves a line of 150 bytes, in TIME_WAIT.
        (0..100).for_each(|_| drop(connect(&other)));
        let (ours, (_accepted, from)) = connect(&relay);
        let to = relay.local_addr().expect("bound");

        let before = bytes_read();
        assert_eq!(whose(from, to), Whose::Ours);
        drop(ours);
        assert_eq!(whose(from, to), Whose::Gone);
        let read = bytes_read() - before;
        assert!(read < 1_000, "{read} bytes were read");
    }
}
