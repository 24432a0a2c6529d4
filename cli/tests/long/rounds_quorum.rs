//! Many runs of the program contend for a few names on a quorum of five Redis servers, each behind a link with random
//! delays. The runs are killed and frozen. Each server in turn is lost, restarted empty, and readmitted by the runs.
//!
//! Unlike on a single server, a loss of data excuses no overlap.

#![cfg(feature = "redis")]

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use fastrand::Rng;
use leasehold_testkit::boot_now;
use leasehold_testkit::proxy::{Direction, Proxy};
use leasehold_testkit::redis::{Keep, RedisServer, Reply};

use crate::campaign::{Campaign, Meetings, Mode, Outcome, Store, StoreFault, TTL};

const NODES: usize = 5;
const WIPED: &str = "node lost and restarted empty";
/// Between two queries of a node in quarantine.
const POLL: Duration = Duration::from_millis(100);
/// Returns how long each vote for a job's name has left, in milliseconds.
const VOTES: &str = "local left = redis.call('KEYS', 'lh:*{name-*}:l')
    for i, key in ipairs(left) do left[i] = redis.call('PTTL', key) end
    return left";

struct Quorum {
    nodes: [(RedisServer, Proxy); NODES],
    readmitted: AtomicUsize,
    votes_seen: AtomicUsize,
}

/// Only a member has a floor for its namespace.
fn is_member(server: &RedisServer) -> bool {
    matches!(server.must(["KEYS", "lh:*:m"]), Reply::Array(keys) if !keys.is_empty())
}

impl Quorum {
    fn start() -> Self {
        let nodes = std::array::from_fn(|_| {
            let server = RedisServer::plain().expect("apt-get install redis-server");
            let link = server.proxy().expect("a proxy");
            (server, link)
        });
        Quorum { nodes, readmitted: AtomicUsize::new(0), votes_seen: AtomicUsize::new(0) }
    }

    /// No vote outlasts the ttl, whoever left it behind.
    fn check_votes(&self) {
        for (server, _) in &self.nodes {
            let Reply::Array(votes) = server.must(["EVAL", VOTES, "0"]) else { panic!("no list of votes") };
            let expires = |vote: &Reply| matches!(vote, Reply::Integer(ms) if *ms != -1 && *ms <= TTL.as_millis() as i64);
            assert!(votes.iter().all(expires), "{votes:?}");
            self.votes_seen.fetch_add(votes.len(), Ordering::Relaxed);
        }
    }

    /// Waits until all nodes are members; false if the campaign ends first.
    fn await_members(&self, campaign: &Campaign<'_>) -> bool {
        while !campaign.is_over() {
            self.check_votes();
            if self.nodes.iter().all(|(server, _)| is_member(server)) {
                return true;
            }
            std::thread::sleep(POLL);
        }
        false
    }
}

impl Store for Quorum {
    fn url(&self) -> String {
        let hosts = self.nodes.each_ref().map(|(_, link)| link.addr().to_string());
        format!("redis+quorum://{}?max_ttl={}ms", hosts.join(","), TTL.as_millis())
    }

    fn names(&self) -> usize {
        4
    }

    fn modes(&self) -> &'static [Mode] {
        &[Mode::Permit]
    }

    fn disturb(&self, campaign: &Campaign<'_>) {
        let mut rng = Rng::with_seed(campaign.seed ^ 0x0DE5);
        assert!(self.await_members(campaign), "the quorum was never founded");
        for (server, _) in self.nodes.iter().cycle() {
            for (_, link) in &self.nodes {
                let [base, jitter] = [(); 2].map(|()| Duration::from_millis(rng.u64(1..=10)));
                link.latency(Direction::ToServer, base, jitter);
            }
            // Time for grants on all five nodes.
            std::thread::sleep(TTL * rng.u32(50..=100) / 100);
            let from = boot_now();
            if rng.bool() {
                server.freeze()
            } else {
                server.kill()
            }
            std::thread::sleep(TTL * rng.u32(10..=50) / 100);
            server.kill();
            let wiped = boot_now();
            server.restart(Keep::Nothing).expect("restarted");
            // A lease that only a bare majority had granted ends with one of those nodes.
            let to = boot_now();
            campaign.note(StoreFault {
                what: WIPED,
                from,
                to,
                backoff: Duration::ZERO,
                ends_leases: true,
                is_down: false,
                forgets: false,
            });
            if !self.await_members(campaign) {
                return;
            }
            assert!(boot_now() - wiped >= TTL, "a node was readmitted before its quarantine was over");
            if self.readmitted.fetch_add(1, Ordering::Relaxed) + 1 == NODES {
                campaign.has_seen_enough();
            }
        }
    }

    fn assert_dangers(&self, outcome: &Outcome) {
        self.check_votes();
        let Meetings { met, lived, .. } = Meetings::of(outcome, WIPED);
        let [readmitted, votes] = [&self.readmitted, &self.votes_seen].map(|n| n.load(Ordering::Relaxed));
        println!("  {readmitted} nodes readmitted; {votes} votes seen, none longer than the ttl");
        assert!(readmitted >= NODES && votes > 0 && met > 0, "a danger is missing");
        assert!(outcome.is_short || lived >= 2, "{lived} holders survived the loss of a node");
    }
}

#[test]
#[ignore = "a campaign of minutes: `cargo xtask test campaigns`"]
fn no_two_jobs_of_one_name_overlap_while_nodes_are_lost_and_wiped_in_turn() {
    Campaign::new(&Quorum::start()).run();
}
