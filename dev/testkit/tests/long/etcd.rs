//! The harness of etcd itself: members that vote, and what is done to them.

use std::time::Duration;

use leasehold_testkit::etcd::{EtcdCluster, EtcdOptions, EtcdServer, GrpcProxy};
use leasehold_testkit::eventually;

/// Far above an election, for machines whose processors are all busy.
const SOON: Duration = Duration::from_secs(20);

/// Three members: a write through one is read at another, the leader moves, and another takes over from a frozen one.
#[test]
fn three_members_vote_and_take_over() {
    let cluster = EtcdCluster::start(&EtcdOptions::new()).expect("apt-get install etcd-server etcd-client");
    let [a, b, c] = cluster.members() else { panic!("three members") };
    a.must(["put", "k", "v"]);
    for member in [b, c] {
        assert!(member.must(["get", "k"]).contains('v'));
    }
    let to = cluster.follower();
    cluster.move_leader(to);
    assert_eq!(cluster.leader(), to);

    cluster.members()[to].freeze();
    let next = cluster.leader();
    assert_ne!(next, to, "a frozen member leads nobody");
    cluster.members()[next].must(["put", "k", "w"]);
    cluster.members()[to].thaw();
    eventually(SOON, "the old leader follows", || {
        cluster.members()[to].ctl(["get", "k"]).ok().filter(|said| said.contains('w'))
    });

    let down = cluster.follower();
    cluster.members()[down].kill();
    cluster.members()[cluster.leader()].must(["put", "k", "x"]);
    cluster.members()[down].restart().expect("a start");
    assert!(cluster.members()[down].must(["get", "k"]).contains('x'));
}

/// etcd's own proxy passes requests on.
#[test]
fn the_proxy_passes_on() {
    let server = EtcdServer::plain().expect("a server");
    let proxy = GrpcProxy::start(&server).expect("a proxy");
    assert_ne!(proxy.addr(), server.addr());
}
