//! Which sockets get `TCP_NODELAY`.
#![cfg(target_os = "linux")]

use std::net::SocketAddr;
use std::os::fd::BorrowedFd;

use futures_util::future::join_all;
use rustix::net::{getpeername, sockopt};

use crate::support::*;

/// The option of each connection of this process to `addr`, with its descriptor.
fn sockets(addr: SocketAddr) -> Vec<(i32, bool)> {
    let socket = |entry: std::fs::DirEntry| {
        let fd = entry.file_name().to_str()?.parse().ok()?;
        #[allow(unsafe_code, reason = "zookeeper-client does not expose its socket")]
        // SAFETY: it is only queried, which fails if it was closed meanwhile.
        let socket = unsafe { BorrowedFd::borrow_raw(fd) };
        let peer = SocketAddr::try_from(getpeername(socket).ok()??).ok()?;
        (peer == addr).then(|| Some((fd, sockopt::tcp_nodelay(socket).ok()?)))?
    };
    std::fs::read_dir("/proc/self/fd").expect("Linux").flatten().filter_map(socket).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn each_connection_of_a_session_gets_the_option_and_that_of_another_library_does_not() {
    const SESSIONS: u32 = 6;
    let fixture = Fixture::new().await;
    let addr = fixture.proxy.addr();
    let (known, other) = (sockets(addr), Operator::at(addr).await);
    let is_new = |(fd, _): &(i32, bool)| known.iter().all(|(old, _)| old != fd);
    let (others, _) = sockets(addr).into_iter().find(is_new).expect("connected");
    let are_set = async || {
        // It is never idle.
        let _ = other.0.check_stat(&format!("/{}", "x".repeat(1_200))).await;
        let (set, unset): (Vec<_>, Vec<_>) = sockets(addr).into_iter().partition(|(_, is_set)| *is_set);
        (set.len() == SESSIONS as usize && unset.len() == 1).then(|| unset[0].0)
    };
    let backend = &fixture.backend;
    let granting = join_all(
        (0..SESSIONS).map(|at| async move { grant(backend, &format!("n{at}"), TTL - SHORT * at).await }),
    );
    assert_eq!(tokio::join!(until("the option is set", TTL, are_set), granting).0.0, others);
    let reconnected = fixture.proxy.counts().connections + fixture.proxy.reset() as u64;
    until("all reconnect", TTL, async || (fixture.proxy.counts().connections >= reconnected).then_some(()))
        .await;
    until("the option is set again", TTL, are_set).await;
}
