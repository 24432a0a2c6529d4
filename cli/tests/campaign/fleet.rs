//! A fleet under load moves twice. Its runs are killed and frozen, and a coordinator is killed in every `start` and `finish`.
//! The campaign checks that no jobs overlap and that tokens rise.

use std::collections::BTreeSet;
use std::process::Stdio;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use fastrand::Rng;
use leasehold_testkit::Proc;

use super::{Campaign, Mode, Outcome, Store, TTL, leasehold};

const ACCEPTED: &str = "durability,short-ttl,long-ttl,ttl-change,min-hold,lock-delay,order,notify";
/// Runs that end between two changes of the URL or the stage, at least.
const GRANTS_PER_STAGE: usize = 5;
const KILLS_PER_ACTION: usize = 2;

pub(crate) struct Fleet {
    /// Their URLs, in the order of the moves.
    stores: [String; 3],
    /// What new runs are given.
    url: Mutex<String>,
    moves: AtomicUsize,
    killed: AtomicUsize,
}

/// The word of a successful command's output that starts with `scheme`.
pub(crate) fn printed(args: &[&str], scheme: &str) -> String {
    let output = leasehold().args(args).output().expect("the program starts");
    assert!(output.status.success(), "{args:?}: {output:?}");
    let stdout = String::from_utf8_lossy(&output.stdout);
    let url =
        stdout.split_whitespace().map(|word| word.trim_matches('\'')).find(|word| word.starts_with(scheme));
    url.unwrap_or_else(|| panic!("{args:?} printed no URL: {stdout}")).to_owned()
}

impl Fleet {
    pub(crate) fn new(stores: [String; 3]) -> Self {
        let url = Mutex::new(stores[0].clone());
        Fleet { stores, url, moves: AtomicUsize::new(0), killed: AtomicUsize::new(0) }
    }

    /// Runs a coordinator to its end, after others that were killed at random moments.
    fn coordinate(&self, action: &str, rng: &mut Rng) {
        let coordinator = || {
            let mut command = leasehold();
            command.args(["migrate", action, "--store", &self.url(), "--wait", "30s", "--accept", ACCEPTED]);
            Proc::spawn(command.stdin(Stdio::null()).stdout(Stdio::null())).expect("the program starts")
        };
        for kill in 1..=KILLS_PER_ACTION {
            let victim = coordinator();
            std::thread::sleep(TTL * rng.u32(1..=(5 * kill * kill) as u32) / 100);
            self.killed.fetch_add(usize::from(victim.ended_at().is_none()), Ordering::Relaxed);
            victim.kill();
        }
        let status = coordinator().wait(Duration::from_secs(60), "it gives up after 30 s");
        assert!(status.success(), "{action}: {status}");
    }

    fn deploy(&self, url: &str) {
        url.clone_into(&mut self.url.lock().expect("no thread panics with it"));
    }
}

fn await_grants(campaign: &Campaign<'_>) {
    let wanted = campaign.granted() + GRANTS_PER_STAGE;
    while campaign.granted() < wanted {
        assert!(!campaign.is_over(), "the runs ended before the fleet had moved");
        std::thread::sleep(TTL / 20);
    }
}

impl Store for Fleet {
    fn url(&self) -> String {
        self.url.lock().expect("no thread panics with it").clone()
    }

    fn modes(&self) -> &'static [Mode] {
        let has_quorum = self.stores.iter().any(|url| url.contains("+quorum:"));
        if has_quorum { &[Mode::Permit] } else { &[Mode::Shared, Mode::Permit] }
    }

    fn disturb(&self, campaign: &Campaign<'_>) {
        let mut rng = Rng::with_seed(campaign.seed ^ 0xF1EE7);
        await_grants(campaign);
        for pair in self.stores.windows(2) {
            self.deploy(&printed(&["migrate", "prepare", "--from", &pair[0], "--to", &pair[1]], "migrate:"));
            // As the procedure demands: no run still uses the previous URL.
            campaign.await_earlier_rounds();
            for action in ["start", "finish"] {
                self.coordinate(action, &mut rng);
                await_grants(campaign);
            }
            self.deploy(&pair[1]);
            await_grants(campaign);
            self.moves.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn assert_dangers(&self, outcome: &Outcome) {
        let [moves, killed] = [&self.moves, &self.killed].map(|count| count.load(Ordering::Relaxed));
        let epochs: BTreeSet<u64> = outcome.grants.iter().map(|grant| grant.token >> 52).collect();
        println!("  {moves} moves, {killed} coordinators killed, grants in the epochs {epochs:?}");
        assert!(moves == 2 && killed >= 2 && epochs.len() >= 3, "a danger is missing");
    }
}
