//! ZooKeeper servers of the testkit: private, proven, frozen, killed, and several as one.

use std::time::Duration;

use leasehold_testkit::zk::{ZkOptions, ZkServer};

#[test]
fn a_server_serves_keeps_its_data_and_goes_away() {
    let server = ZkServer::plain()
        .expect("apt-get install zookeeper libslf4j-java libnetty-java default-jre-headless");
    assert_eq!(server.mode().expect("it answers"), "standalone");
    let pid = server.pid().expect("it runs");
    server.restart().expect("it starts again");
    assert_ne!(server.pid(), Some(pid));
    assert!(server.number("zk_znode_count") >= 4, "its own nodes");
    let port = server.addr().port();
    drop(server);
    assert!(leasehold_testkit::listeners(port).is_empty(), "somebody is left on its port");
}

#[test]
fn three_servers_elect_another_leader_when_theirs_is_frozen() {
    let ensemble = ZkOptions::new().tick(Duration::from_millis(100)).start_ensemble().expect("three servers");
    assert_eq!(ensemble.addrs().len(), 3);
    let old = ensemble.leader();
    ensemble.servers()[old].freeze();
    let new = ensemble.leader_instead_of(old);
    assert_ne!(old, new);
    ensemble.servers()[old].thaw();
}
