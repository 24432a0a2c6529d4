//! Three ZooKeeper servers.

use std::net::SocketAddr;

use leasehold_testkit::eventually;
use leasehold_testkit::zk::{ZkEnsemble, ZkOptions, ZkServer};

use super::Damage::{self, Deleted, Restarted};
use super::{ELECTED_WITHIN, Setup, hosts};

fn at(ensemble: &ZkEnsemble, pid: i32) -> usize {
    ensemble.servers().iter().position(|server| server.pid() == Some(pid)).expect("a member")
}

impl Setup for ZkEnsemble {
    const HAS_MAJORITY: bool = true;
    // Lost data and a restored copy are unsafe here, as the store's page says.
    const DAMAGES: &[Damage] = &[Restarted, Deleted];

    fn launch() -> Self {
        ZkOptions::new().sync_limit(15).start_ensemble().expect("servers")
    }

    fn url(&self) -> String {
        let tick = ZkOptions::TICK.as_millis();
        format!("zk://{}/campaign?tick={tick}ms&connect_timeout=10s", hosts(&self.addrs()))
    }

    fn endpoints(&self) -> Vec<SocketAddr> {
        self.addrs()
    }

    fn servers(&self) -> Vec<i32> {
        ZkEnsemble::servers(self).iter().filter_map(ZkServer::pid).collect()
    }

    fn leader(&self) -> i32 {
        Setup::servers(self)[ZkEnsemble::leader(self)]
    }

    fn follower(&self) -> i32 {
        Setup::servers(self)[ZkEnsemble::follower(self)]
    }

    fn wait_replaced(&self, leader: i32) {
        self.leader_instead_of(at(self, leader));
    }

    fn wait_rejoined(&self, member: i32) {
        ZkEnsemble::servers(self)[at(self, member)].wait_ready().expect("it serves again");
    }

    fn damage(&self, what: Damage, _: impl FnOnce()) {
        match what {
            Restarted => self.restart().expect("restarted"),
            // It fails when a node comes or goes between its list and its delete.
            Deleted => eventually(ELECTED_WITHIN, "the root is deleted", || {
                ZkEnsemble::servers(self)[0].shell(&["deleteall", "/campaign"]).expect("java").then_some(())
            }),
            _ => unreachable!("{what:?} is not offered"),
        }
    }
}
