//! Many runs of the program contend for a few names on three etcd members. They are killed and frozen, and so are members,
//! the leader among them; and the leader is moved.
//!
//! A majority knows every grant at any time: nothing overlaps, and no fence is needed.

#![cfg(feature = "etcd")]

use fastrand::Rng;
use leasehold_testkit::boot_now;
use leasehold_testkit::etcd::{EtcdCluster, EtcdOptions};

use crate::campaign::{Campaign, Meetings, Outcome, Store, StoreFault, TTL};

/// What is done to one of three members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Blow {
    MoveLeader,
    FreezeFollower,
    FreezeLeader,
    KillMember,
}

use Blow::{FreezeFollower, FreezeLeader, KillMember, MoveLeader};

const BLOWS: [Blow; 4] = [MoveLeader, FreezeFollower, FreezeLeader, KillMember];

impl Blow {
    const fn name(self) -> &'static str {
        match self {
            MoveLeader => "leader moved",
            FreezeFollower => "follower frozen",
            FreezeLeader => "leader frozen",
            KillMember => "member killed and restarted",
        }
    }

    fn carry_out(self, cluster: &EtcdCluster, rng: &mut Rng) -> StoreFault {
        let (leader, follower) = (cluster.leader(), cluster.follower());
        let from = boot_now();
        match self {
            MoveLeader => cluster.move_leader(follower),
            FreezeFollower | FreezeLeader => {
                let member = &cluster.members()[if self == FreezeLeader { leader } else { follower }];
                member.freeze();
                std::thread::sleep(TTL * rng.u32(130..=170) / 100);
                member.thaw();
            }
            KillMember => {
                cluster.members()[rng.usize(..3)].restart().expect("restarted");
            }
        }
        // The next leader is elected after one to two seconds: as long as a lease of the campaign lives.
        StoreFault {
            what: self.name(),
            from,
            to: boot_now(),
            backoff: std::time::Duration::ZERO,
            ends_leases: true,
            is_down: true,
            forgets: false,
        }
    }
}

impl Store for EtcdCluster {
    fn url(&self) -> String {
        let hosts: Vec<String> = self.addrs().iter().map(ToString::to_string).collect();
        format!("etcd://{}/campaign", hosts.join(","))
    }

    fn names(&self) -> usize {
        6
    }

    fn disturb(&self, campaign: &Campaign<'_>) {
        campaign.sabotage(&BLOWS, &BLOWS, (80, 150), |what, rng| what.carry_out(self, rng));
    }

    fn assert_dangers(&self, outcome: &Outcome) {
        // In a short campaign chance decides which of them meets somebody.
        let mut met = 0;
        let mut lived = 0;
        for what in BLOWS {
            let seen = Meetings::of(outcome, what.name());
            assert!(outcome.is_short || seen.met >= 3, "{what:?} met {} holders", seen.met);
            met += seen.met;
            lived += seen.lived;
        }
        assert!(outcome.is_short || lived >= 1, "no lease outlived any of it");
        assert!(met > 0, "nothing met a holder");
    }
}

#[test]
#[ignore = "a campaign of minutes: `cargo xtask test campaigns`"]
fn no_two_jobs_of_one_name_overlap_whatever_is_done_to_three_members() {
    let cluster = EtcdCluster::start(&EtcdOptions::new()).expect("apt-get install etcd-server etcd-client");
    Campaign::new(&cluster).run();
}
