//! Many runs of the program contend for a few names while their store is moved to another one, and back, again and again.
//! They are killed and frozen, and so are the coordinators; the way to one of the stores is cut for a while.
//!
//! The seed chooses the stores: `cargo xtask campaigns --times 20 --seed 0 migration` has each ordered pair once. A
//! short form of each pair is in `leasehold/tests/long/moving.rs`.

#![cfg(all(feature = "etcd", feature = "postgres", feature = "redis", feature = "sqlite", feature = "zk"))]

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::process::Stdio;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use fastrand::Rng;
use leasehold_testkit::etcd::EtcdServer;
use leasehold_testkit::postgres::{PostgresOptions, PostgresServer};
use leasehold_testkit::proxy::{Framing, Proxy};
use leasehold_testkit::redis::RedisServer;
use leasehold_testkit::zk::{ZkOptions, ZkServer};
use leasehold_testkit::{Proc, Scratch, boot_now};

use crate::campaign::{self, plan::seed};
use crate::campaign::{Campaign, Meetings, Outcome, Store, StoreFault, TTL};

/// A server, which lives as long as this does.
#[allow(dead_code, reason = "each ends its server when it is dropped")]
enum Running {
    File(Scratch),
    Redis(RedisServer),
    Etcd(EtcdServer),
    Postgres(PostgresServer),
    Zk(ZkServer),
}

/// A store, behind a proxy where it is reached over TCP.
struct Place {
    url: String,
    link: Option<Proxy>,
    _server: Running,
}

/// Those that [`Place::start`] knows: all that several processes can use.
const STORES: usize = 5;

/// The stores that a seed chooses: where the fleet begins, and where it goes. So many seeds in a row have each ordered
/// pair once.
fn pair(seed: u64) -> [usize; 2] {
    let seed = (seed % (STORES * (STORES - 1)) as u64) as usize;
    let (one, other) = (seed / (STORES - 1), seed % (STORES - 1));
    [one, other + usize::from(other >= one)]
}

#[test]
fn seeds_in_a_row_choose_each_ordered_pair() {
    let chosen: BTreeSet<[usize; 2]> = (0..20).map(pair).collect();
    let all = (0..STORES).flat_map(|one| (0..STORES).map(move |other| [one, other]));
    assert_eq!(chosen, all.filter(|[one, other]| one != other).collect());
}

impl Place {
    fn start(which: usize) -> Self {
        let link = |addr: SocketAddr| Proxy::start(addr, Framing::Reads).expect("a proxy");
        match which {
            0 => {
                let dir = Scratch::new();
                let url = format!("sqlite://{}", dir.join("leases.db").display());
                Place { url, link: None, _server: Running::File(dir) }
            }
            1 => {
                let server = RedisServer::plain().expect("apt-get install redis-server");
                let link = server.proxy().expect("a proxy");
                let url = server.url_at(link.addr(), None);
                Place { url, link: Some(link), _server: Running::Redis(server) }
            }
            2 => {
                let server = EtcdServer::plain().expect("apt-get install etcd-server");
                let link = link(server.addr());
                let url = format!("etcd://{}/app", link.addr());
                Place { url, link: Some(link), _server: Running::Etcd(server) }
            }
            3 => {
                // Above the stock limit: the connections of killed contenders linger behind a cut link.
                let server = PostgresOptions::new().set("max_connections", "400").start();
                let server = server.expect("apt-get install postgresql");
                let link = link(server.addr());
                let url = format!("postgres://postgres@{}/postgres", link.addr());
                Place { url, link: Some(link), _server: Running::Postgres(server) }
            }
            4 => {
                let server = ZkServer::plain().expect("apt-get install zookeeper");
                let link = link(server.addr());
                let url = format!("zk://{}/app?tick={}ms", link.addr(), ZkOptions::TICK.as_millis());
                Place { url, link: Some(link), _server: Running::Zk(server) }
            }
            _ => unreachable!("there are {STORES}"),
        }
    }
}

/// A store that is moved.
struct Moving {
    places: [Place; 2],
    /// The fleet is on the second one, and its clients have the URL of the way back.
    is_back: AtomicBool,
    /// Coordinators that were killed, and that were frozen.
    killed: AtomicUsize,
    frozen: AtomicUsize,
    /// Whole ways from one store to the other.
    moves: Mutex<Vec<Duration>>,
}

const CUT: &str = "one store cut for less than the ttl";

impl Moving {
    fn start(seed: u64) -> Self {
        let places = pair(seed).map(Place::start);
        println!("from {} to {}", places[0].url, places[1].url);
        Moving {
            places,
            is_back: AtomicBool::new(false),
            killed: AtomicUsize::new(0),
            frozen: AtomicUsize::new(0),
            moves: Mutex::default(),
        }
    }

    /// Where the fleet comes from, and where it goes.
    fn way(&self) -> [&Place; 2] {
        let [one, other] = &self.places;
        if self.is_back.load(Ordering::Acquire) { [other, one] } else { [one, other] }
    }

    fn coordinator(&self, action: &str) -> Proc {
        let [from, to] = self.way();
        let mut command = campaign::leasehold();
        command.args(["migrate", action, "--from", &from.url, "--to", &to.url, "--wait", "30s"]);
        command
            .args(["--accept", "durability,short-ttl,long-ttl,ttl-change,min-hold,lock-delay,order,notify"]);
        // The way there drains, and the way back seals first.
        if action == "finish" && self.is_back.load(Ordering::Acquire) {
            command.arg("--over-strangers");
        }
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        Proc::spawn(&mut command).expect("the program starts")
    }

    /// Has an action done, whoever dies on the way. Whether it was: the campaign may be over before.
    fn carry_out(&self, action: &str, campaign: &Campaign<'_>, rng: &mut Rng) -> bool {
        let mut asleep: Option<Proc> = None;
        let is_done = loop {
            if campaign.is_over() {
                break false;
            }
            let mut coordinator = self.coordinator(action);
            let choice = rng.u8(..4);
            if choice < 2 {
                std::thread::sleep(TTL * rng.u32(1..=25) / 100);
            }
            let is_running = coordinator.ended_at().is_none();
            if choice == 0 && is_running {
                coordinator.kill();
                self.killed.fetch_add(1, Ordering::Relaxed);
            } else if choice == 1
                && is_running
                && asleep.is_none()
                && coordinator.process().freeze_outside_a_commit()
            {
                self.frozen.fetch_add(1, Ordering::Relaxed);
                asleep = Some(coordinator);
                continue;
            }
            let status = coordinator.wait(Duration::from_secs(60), "it gives up after 30 s");
            if status.success() {
                break true;
            }
            println!("  {action} ended with {status}, and is run again");
        };
        if let Some(mut coordinator) = asleep {
            // It goes on with what it knew, and must do no harm. What it comes to is its own affair.
            coordinator.thaw();
            coordinator.wait(Duration::from_secs(60), "it gives up after 30 s");
        }
        is_done
    }

    /// Cuts a store off, for so long that nobody may lose a lease by it.
    fn cut(&self, rng: &mut Rng) -> Option<StoreFault> {
        let which = rng.usize(..2);
        let link =
            self.way().into_iter().cycle().skip(which).take(2).find_map(|place| place.link.as_ref())?;
        let from = boot_now();
        link.black_hole();
        std::thread::sleep(TTL * rng.u32(5..=15) / 100);
        link.heal();
        Some(StoreFault {
            what: CUT,
            from,
            to: boot_now(),
            backoff: Duration::ZERO,
            ends_leases: false,
            is_down: true,
            forgets: false,
        })
    }
}

/// As `:`, `/`, `?`, `&` and `=` are written within a parameter.
fn encoded(url: &str) -> String {
    let of = |c: char| {
        if c.is_ascii_alphanumeric() || ".-_@".contains(c) {
            c.to_string()
        } else {
            format!("%{:02X}", u32::from(c))
        }
    };
    url.chars().map(of).collect()
}

impl Store for Moving {
    fn url(&self) -> String {
        let [from, to] = self.way();
        format!("migrate:?from={}&to={}", encoded(&from.url), encoded(&to.url))
    }

    fn describe(&self) -> String {
        let [from, to] = self.way().map(|place| place.url.as_str());
        let status = ["migrate", "status", "--from", from, "--to", to];
        let describe = |args: &[&str]| match campaign::leasehold().args(args).output() {
            Ok(said) => {
                format!("{args:?}:\n{}", String::from_utf8_lossy(&[said.stdout, said.stderr].concat()))
            }
            Err(e) => format!("{args:?}: {e}"),
        };
        [describe(&status), describe(&["list", "--store", from]), describe(&["list", "--store", to])]
            .join("\n")
    }

    /// There, with one attempt taken back, and back again.
    fn disturb(&self, campaign: &Campaign<'_>) {
        let mut rng = Rng::with_seed(campaign.seed ^ 0xF1EE);
        let wanted = if campaign.is_short() { 1 } else { 4 };
        for moves in 0.. {
            if moves == wanted {
                campaign.has_seen_enough();
            }
            let began = boot_now();
            for action in ["start", "abort", "start", "cut", "finish"] {
                // Time for grants in each phase.
                std::thread::sleep(TTL * rng.u32(20..=80) / 100);
                if action == "cut" {
                    self.cut(&mut rng).into_iter().for_each(|fault| campaign.note(fault));
                } else if !self.carry_out(action, campaign, &mut rng) {
                    return;
                }
            }
            self.moves.lock().expect("nobody panics with it").push(boot_now() - began);
            self.is_back.fetch_xor(true, Ordering::AcqRel);
        }
    }

    fn assert_dangers(&self, outcome: &Outcome) {
        let (killed, frozen) = (self.killed.load(Ordering::Relaxed), self.frozen.load(Ordering::Relaxed));
        let moves = self.moves.lock().expect("nobody panics with it").clone();
        println!("  moved in {moves:.1?}; {killed} coordinators killed, {frozen} frozen");
        let _ = Meetings::of(outcome, CUT);
        let wanted = if outcome.is_short { 1 } else { 4 };
        assert!(moves.len() >= wanted, "moved {} times", moves.len());
        assert!(outcome.is_short || (killed >= 2 && frozen >= 2), "{killed} killed, {frozen} frozen");
    }
}

#[test]
#[ignore = "a campaign of minutes: `cargo xtask test campaigns`"]
fn no_two_jobs_of_one_name_overlap_while_their_store_is_moved() {
    let seed = seed();
    Campaign::seeded(&Moving::start(seed), seed).run();
}
