//! Three etcd members.

use std::net::SocketAddr;

use leasehold::etcd::etcd_client::{AlarmAction, AlarmOptions, AlarmType, Client};
use leasehold_testkit::etcd::{EtcdCluster, EtcdOptions, EtcdServer};
use leasehold_testkit::{Port, eventually};

use super::Damage::{self, Deleted, Full, Maintained, Restarted, RolledBack, Wiped};
use super::{ELECTED_WITHIN, Expected, Setup, hosts};

impl Setup for EtcdCluster {
    const HAS_MAJORITY: bool = true;
    const REFUSES_A_TWIN: bool = true;
    /// A reader's renewal is a write, unlike a keep-alive.
    const READER_WHEN_FULL: Expected = Expected::Lost;
    const DAMAGES: &[Damage] = &[Restarted, Wiped, RolledBack, Deleted, Maintained, Full];

    fn launch() -> Self {
        EtcdCluster::start(&EtcdOptions::new()).expect("servers")
    }

    fn url(&self) -> String {
        format!("etcd://{}/campaign", hosts(&self.addrs()))
    }

    fn endpoints(&self) -> Vec<SocketAddr> {
        self.addrs()
    }

    fn servers(&self) -> Vec<i32> {
        self.members().iter().filter_map(EtcdServer::pid).collect()
    }

    fn leader(&self) -> i32 {
        self.servers()[EtcdCluster::leader(self)]
    }

    fn follower(&self) -> i32 {
        self.servers()[EtcdCluster::follower(self)]
    }

    fn checkpoint(&self) {
        self.members()[0].copy();
    }

    fn damage(&self, what: Damage, meanwhile: impl FnOnce()) {
        let leader = &self.members()[EtcdCluster::leader(self)];
        match what {
            Restarted => self.restart().expect("restarted"),
            Wiped => self.restart_empty().expect("restarted"),
            RolledBack => self.restart_from_copy().expect("restarted"),
            Deleted => _ = leader.must(["del", "--prefix", "campaign"]),
            Maintained => maintain(self, leader),
            Full => {
                raise_the_alarm(leader);
                meanwhile();
                leader.must(["alarm", "disarm"]);
            }
            _ => unreachable!("{what:?} is not offered"),
        }
    }
}

fn maintain(cluster: &EtcdCluster, leader: &EtcdServer) {
    let json = |said: &str| serde_json::from_str::<serde_json::Value>(said).expect("JSON");
    let revision = &json(&leader.must(["put", "elsewhere", "1", "--write-out=json"]))["header"]["revision"];
    leader.must(["compact", &revision.to_string()]);
    cluster.members().iter().for_each(|member| _ = member.must(["defrag"]));
    let peer = Port::pick().expect("a port");
    let add = [
        "member",
        "add",
        "n3",
        "--learner",
        "--write-out=json",
        &format!("--peer-urls=http://{}", peer.addr()),
    ];
    // Refused until all members have been connected for five seconds.
    let added = json(&eventually(ELECTED_WITHIN, "a learner is added", || leader.ctl(add).ok()));
    leader.must(["member", "remove", &format!("{:x}", added["member"]["ID"].as_u64().expect("an id"))]);
}

/// What a member does when its database has reached the quota. `etcdctl` has no command for it.
fn raise_the_alarm(member: &EtcdServer) {
    let raised = tokio::runtime::Runtime::new().expect("threads").block_on(async {
        let mut client = Client::connect([member.addr().to_string()], None).await?;
        let mut options = AlarmOptions::new();
        options.with_member(client.status().await?.header().expect("a header").member_id());
        client.alarm(AlarmAction::Activate, AlarmType::Nospace, Some(options)).await
    });
    raised.expect("the alarm is raised");
}
