//! Many clients contend for a few names on one server, which is killed, frozen, wiped, and restored from copies.
//!
//! What each holder believed is recorded, and a watch tells of every key that was deleted. Afterwards:
//! * no two holders of one name at a time, but after a loss of data, for at most a ttl, as docs.md has it;
//! * whoever was granted later has the larger token, also over losses of data;
//! * no key was deleted while its holder believed to hold it.

use std::collections::{HashMap, HashSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use leasehold_core::{BootTime, LeaseClient, Settings, Token, TryAcquire, Wait, Watchdog};
use leasehold_etcd::EtcdBackend;
use leasehold_etcd::etcd_client::{Client, EventType, WatchOptions};
use leasehold_testkit::etcd::EtcdServer;

use crate::support::*;

const TTL: Duration = SHORT;
const WORKERS: u64 = 8;
const NAMES: u64 = 4;
/// Between two looks of a holder at its lease.
const TICK: Duration = Duration::from_millis(5);
/// How old a copy has to be for tokens to rise over it: docs.md.
const COPY_AGE: Duration = Duration::from_millis(5_500);

/// What one holder believed.
#[derive(Clone, Debug)]
struct Belief {
    name: String,
    token: Token,
    asked: BootTime,
    from: BootTime,
    /// The last moment at which a check succeeded.
    until: BootTime,
}

/// A loss of data: from the last moment of the old ones.
#[derive(Clone, Copy, Debug)]
struct Loss {
    begun: BootTime,
}

#[derive(Default)]
struct Records {
    beliefs: Mutex<Vec<Belief>>,
    losses: Mutex<Vec<Loss>>,
    /// Name, token, and when the watch told of the delete.
    deletes: Mutex<Vec<(String, Token, BootTime)>>,
    /// Who holds something now.
    holding: AtomicU64,
    refusals: AtomicU64,
    lost: AtomicU64,
    /// Faults that hit a holder.
    hits: AtomicU64,
    over: AtomicBool,
}

async fn work(client: LeaseClient, records: Arc<Records>, mut rng: fastrand::Rng) {
    while !records.over.load(Ordering::Relaxed) {
        let text = format!("n{}", rng.u64(..NAMES));
        let settings = Settings::new().ttl(TTL);
        let asked = now();
        let lease = if rng.bool() {
            match client.try_acquire(&name(&text), &settings).await {
                Ok(TryAcquire::Granted(lease)) => Some(lease),
                Ok(TryAcquire::Held(_)) => {
                    records.refusals.fetch_add(1, Ordering::Relaxed);
                    None
                }
                Err(_) => None,
            }
        } else {
            client.acquire(&name(&text), &settings, Wait::AtMost(Duration::from_secs(1))).await.ok()
        };
        let Some(lease) = lease else {
            tokio::time::sleep(Duration::from_millis(20 + rng.u64(..100))).await;
            continue;
        };
        let from = now();
        let mut belief = Belief { name: text, token: lease.token(), asked, from, until: from };
        records.holding.fetch_add(1, Ordering::Relaxed);
        // Some hold for longer than the ttl.
        let hold = if rng.u8(..8) == 0 { TTL * 2 } else { Duration::from_millis(50 + rng.u64(..400)) };
        let mut is_lost = false;
        while now() < from + hold {
            let at = now();
            if lease.check().is_err() {
                is_lost = true;
                break;
            }
            belief.until = at;
            tokio::time::sleep(TICK).await;
        }
        records.holding.fetch_sub(1, Ordering::Relaxed);
        records.lost.fetch_add(u64::from(is_lost), Ordering::Relaxed);
        records.beliefs.lock().expect("no panic").push(belief);
        match rng.u8(..3) {
            // The order to release it is given by the drop.
            0 => drop(lease),
            _ => drop(lease.release().await),
        }
    }
}

/// Tells of deletes, past every backend.
async fn audit(server: Arc<EtcdServer>, records: Arc<Records>) {
    const PREFIX: &str = "leasehold/lease/";
    let mut told = HashSet::new();
    while !records.over.load(Ordering::Relaxed) {
        let Ok(client) = Client::connect([server.addr().to_string()], None).await else { continue };
        // From the first revision: what was deleted before this watch began is told too, and what was told already again.
        let options = WatchOptions::new().with_prefix().with_prev_key().with_start_revision(1);
        let opening = client.watch_client().watch(PREFIX, Some(options)).await;
        let Ok(mut stream) = opening else {
            tokio::time::sleep(TICK).await;
            continue;
        };
        while let Ok(Some(response)) = stream.message().await {
            let at = now();
            for event in response.events().iter().filter(|event| event.event_type() == EventType::Delete) {
                let Some(kv) = event.prev_kv() else { continue };
                let text = String::from_utf8_lossy(kv.value()).into_owned();
                let lines: Vec<&str> = text.lines().collect();
                let [_, owner, epoch, base, ..] = lines.as_slice() else { panic!("{text:?}") };
                if *owner == "-" {
                    continue;
                }
                let native: u64 = base.parse::<u64>().expect("a base") + kv.create_revision() as u64;
                let token = Token::from_parts(epoch.parse().expect("an epoch"), native).expect("legal");
                let name = String::from_utf8_lossy(kv.key()).trim_start_matches(PREFIX).to_owned();
                if told.insert((name.clone(), token)) {
                    records.deletes.lock().expect("no panic").push((name, token, at));
                }
            }
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    Kill(Duration),
    Freeze(Duration),
    Copy,
    Restore,
    Wipe,
}

const PLAN: &[Fault] = &[
    Fault::Copy,
    Fault::Freeze(Duration::from_millis(300)),
    Fault::Kill(Duration::from_millis(200)),
    Fault::Freeze(Duration::from_millis(3_000)),
    Fault::Restore,
    Fault::Copy,
    Fault::Wipe,
    Fault::Kill(Duration::from_millis(2_500)),
    Fault::Freeze(Duration::from_millis(600)),
    Fault::Restore,
    Fault::Wipe,
];

/// Does all that, one after the other; blocks its thread.
fn sabotage(server: &EtcdServer, records: &Records) {
    let lose = || records.losses.lock().expect("no panic").push(Loss { begun: now() });
    let mut copied = now();
    for fault in PLAN {
        std::thread::sleep(Duration::from_millis(1_200));
        if *fault != Fault::Copy {
            records.hits.fetch_add(u64::from(records.holding.load(Ordering::Relaxed) > 0), Ordering::Relaxed);
        }
        println!("{fault:?}");
        match fault {
            Fault::Kill(down) => {
                server.kill();
                std::thread::sleep(*down);
                server.restart().expect("a start");
            }
            Fault::Freeze(frozen) => {
                server.freeze();
                std::thread::sleep(*frozen);
                server.thaw();
            }
            Fault::Copy => {
                server.copy();
                copied = now();
            }
            Fault::Restore => {
                std::thread::sleep((copied + COPY_AGE).since(now()));
                server.kill();
                // Nothing is renewed any more from here on.
                lose();
                server.restart_from_copy().expect("a start");
            }
            Fault::Wipe => {
                server.kill();
                lose();
                server.restart_empty().expect("a start");
            }
        }
    }
    std::thread::sleep(Duration::from_secs(2));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_fault_of_the_server_makes_two_holders_but_those_that_the_page_names() {
    let mut rng = fastrand::Rng::new();
    println!("seed {}", rng.get_seed());
    let server = Arc::new(EtcdServer::plain().expect("apt-get install etcd-server etcd-client"));
    let records = Arc::new(Records::default());
    let mut workers = Vec::new();
    let mut watchdogs = Vec::new();
    for _ in 0..WORKERS {
        let watchdog = Watchdog::start().expect("a watchdog");
        let backend = EtcdBackend::connect(config(server.addr()), watchdog.context()).await.expect("connect");
        let client = LeaseClient::new(backend, &watchdog);
        watchdogs.push(watchdog);
        workers.push(tokio::spawn(work(client, Arc::clone(&records), rng.fork())));
    }
    let auditor = tokio::spawn(audit(Arc::clone(&server), Arc::clone(&records)));
    let sabotaging = {
        let (server, records) = (Arc::clone(&server), Arc::clone(&records));
        tokio::task::spawn_blocking(move || sabotage(&server, &records))
    };
    sabotaging.await.expect("no panic");
    records.over.store(true, Ordering::Relaxed);
    for worker in workers {
        worker.await.expect("no panic");
    }
    auditor.abort();
    judge(&records);
}

fn judge(records: &Records) {
    let beliefs = records.beliefs.lock().expect("no panic");
    let losses = records.losses.lock().expect("no panic");
    let deletes = records.deletes.lock().expect("no panic");
    let mut named = 0;
    let mut handoffs = 0;
    for (n, one) in beliefs.iter().enumerate() {
        for other in beliefs[n + 1..].iter().filter(|other| other.name == one.name) {
            let (first, second) = if one.from <= other.from { (one, other) } else { (other, one) };
            if first.from < second.asked {
                handoffs += 1;
                assert!(second.token > first.token, "tokens do not rise: {first:?} {second:?}");
            }
            if first.until >= second.from {
                // Granted when the data were lost, also if it learnt of that a moment later, and believed no longer than
                // until its deadline.
                let is_named = |loss: &Loss| {
                    first.asked <= loss.begun && second.from >= loss.begun && first.until <= loss.begun + TTL
                };
                assert!(losses.iter().any(is_named), "two holders: {first:?} {second:?}; losses {losses:?}");
                assert!(second.token > first.token, "the resource could not tell: {first:?} {second:?}");
                named += 1;
            }
        }
    }
    let mut by_token: HashMap<(&str, Token), &Belief> = HashMap::new();
    for belief in beliefs.iter() {
        by_token.insert((&belief.name, belief.token), belief);
    }
    let mut told = 0;
    for (name, token, at) in deletes.iter() {
        let Some(belief) = by_token.get(&(name.as_str(), *token)) else { continue };
        told += 1;
        assert!(belief.until <= *at, "deleted while it was held: {belief:?}, told at {at:?}");
    }
    let long = beliefs.iter().filter(|belief| belief.until.since(belief.from) > TTL).count();
    let number = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
    let (refusals, lost, hits) = (number(&records.refusals), number(&records.lost), number(&records.hits));
    println!(
        "{} grants, {long} held for longer than the ttl, {refusals} refusals, {lost} lost, {hits} faults that hit a holder, {told} deletes of known grants, {named} beliefs that outlived their data, {handoffs} pairs in order",
        beliefs.len()
    );
    assert!(beliefs.len() > 60, "too few grants: {}", beliefs.len());
    assert!(refusals > 20 && handoffs > 100, "nobody contended: {refusals} {handoffs}");
    assert!(long >= 2, "nobody held for longer than the ttl: {long}");
    assert!(hits >= 4 && lost >= 2, "no fault hit anybody: {hits} {lost}");
    assert!(told > 30, "the watch saw nothing: {told}");
    assert_eq!(losses.len(), PLAN.iter().filter(|f| matches!(f, Fault::Restore | Fault::Wipe)).count());
}
