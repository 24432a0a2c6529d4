//! Goal: a working fleet moves from every store to every other one and back: no moment of two holders, no token that goes
//! back, no fenced value that is lost, and no long standstill.
//!
//! Method: one real server of each kind; a fleet for each pair of stores, several at a time, each with a coordinator that
//! dies again and again, workers that die with a lease, a store that is cut off for a while, and a client that knows of no
//! migration. `cargo xtask campaigns migration` does the same with real processes, for longer.

#![cfg(all(feature = "etcd", feature = "postgres", feature = "redis", feature = "sqlite", feature = "zk"))]

#[path = "fleet.rs"]
mod fleet;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::{StreamExt, TryStreamExt, stream};
use leasehold::backend::{Attempt, Page, RenewAnswer};
use leasehold::migrate::{Goal, MigratingBackend, Migration, Moved, Property, Stage, Waiting, decide};
use leasehold::{Effect, ErrorKind, LeaseBackend, MemoryBackend, Released, Token, Watchdog, connect};
use leasehold_conformance::fixtures::{grant, granted, name, release, renew, request};
use servers::Servers;

use crate::support::servers;

/// What all pairs may take together: a minute, and far more on a machine that has other things to do.
const WHOLE_MAX: Duration = Duration::from_secs(240);
/// More fleets starve each other on two cores, which would count as a standstill.
const AT_ONCE: usize = 4;

#[test]
#[ignore = "keeps every processor busy for most of a minute: `cargo xtask test campaigns`"]
fn a_working_fleet_moves_between_every_two_stores_and_back() {
    let servers = Servers::start();
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(4).enable_all().build();
    let runtime = runtime.expect("threads");
    let started = Instant::now();
    let pairs = (0..6).flat_map(|one| (one + 1..6).map(move |other| (one, other)));
    let fleets = pairs.map(|(one, other)| {
        // Each is the first one to be left in half of its pairs.
        let (from, to) = if (one + other) % 2 == 0 { (one, other) } else { (other, one) };
        let urls = servers.urls(&format!("from{from}to{to}"));
        let (handle, urls) = (runtime.handle().clone(), [from, to].map(|store| urls[store].clone()));
        runtime.spawn_blocking(move || handle.block_on(fleet::there_and_back(urls)))
    });
    let ended: Vec<_> = runtime.block_on(stream::iter(fleets).buffer_unordered(AT_ONCE).collect());
    let failed = ended.iter().filter(|fleet| fleet.is_err()).count();
    println!("all pairs: {:?}", started.elapsed());
    assert_eq!(failed, 0, "fleets have failed, see above");
    assert!(started.elapsed() < WHOLE_MAX, "{:?}", started.elapsed());
}

/// What a migration asks of a store: sealed, it grants nothing to anybody and keeps what is held; opened again, its tokens
/// are above all before. Floors that arrive late neither reopen it nor seal it.
#[tokio::test]
async fn every_store_is_sealed_and_opened_again() {
    let servers = Servers::start();
    let watchdog = Watchdog::start().expect("threads");
    for url in servers.urls("sealed") {
        let one = connect(&url, &watchdog).await.expect("it answers");
        let other = connect(&url, &watchdog).await.expect("it answers");
        let ttl = Duration::from_secs(10);
        let admin = one.facets().admin.expect("for people");
        let seen = other.facets().movable.expect("it takes part");
        let held = grant(&*one, "held", ttl).await;
        // Both know from where tokens come.
        release(&*other, &grant(&*other, "free", ttl).await).await;
        assert_eq!(seen.epoch().await.expect("answered"), 0, "{url}");

        let floor = |epoch| Token::from_parts(epoch, 0).expect("legal");
        let seal = decide::seal(1).expect("legal");
        for floor in [seal, floor(1), floor(seal.epoch())] {
            admin.raise_floor(None, floor).await.expect("answered");
        }
        assert_eq!(seen.epoch().await.expect("answered"), seal.epoch(), "{url}");
        let late = connect(&url, &watchdog).await.expect("a sealed store answers");
        for client in [&one, &other, &late] {
            let refused = client.acquire(&request("free", ttl)).await.expect_err(&url);
            assert_eq!(
                (refused.kind(), refused.effect()),
                (ErrorKind::TokenRegression, Effect::None),
                "{refused}"
            );
            assert!(refused.message().contains("sealed by a migration"), "{refused}");
        }
        assert!(matches!(renew(&*one, &held).await, RenewAnswer::Renewed { .. }), "{url}");
        assert!(matches!(release(&*one, &held).await, Released::Released), "{url}");

        let (epoch, mut last) = (seal.epoch() + 1, held.token);
        for client in [&one, &other, &late] {
            for floor in [floor(epoch), seal] {
                admin.raise_floor(None, floor).await.expect("answered");
            }
            let next = grant(&**client, "free", ttl).await;
            assert!(next.token > last && next.token.epoch() == epoch, "{url}: {next:?}");
            last = next.token;
            release(&**client, &next).await;
        }

        // More than a page.
        let many = (0..Page::LIMIT_MAX).map(|n| name(&format!("n/{n}")));
        let marked: BTreeSet<_> = ["a", "a/b c", "\u{1F402}"].map(name).into_iter().chain(many).collect();
        let values = one.facets().fenced.expect("values");
        let mut marking =
            stream::iter(&marked).map(|name| values.advance(name, held.token)).buffer_unordered(8);
        while marking.try_next().await.expect("answered").is_some() {}
        drop(marking);
        let found: BTreeSet<_> = seen.fenced_names().try_collect().await.expect("answered");
        assert_eq!(found, marked, "{url}");
        for client in [one, other, late] {
            client.close().await;
        }
    }
}

/// `leasehold gc` on every store: a held name stays held, and a name that was free goes on above its last token.
#[tokio::test]
async fn garbage_collection_lowers_no_token_and_ends_no_lease() {
    /// More than the SQL stores look at in one statement.
    const OLD_ROWS: u64 = 1_500;
    let (servers, watchdog) = (Servers::start(), Watchdog::start().expect("threads"));
    let mut urls = servers.urls("gc");
    urls[5] = format!("postgres://postgres@{}/postgres", servers.postgres.addr());
    for url in urls {
        let store = connect(&url, &watchdog).await.expect("it answers");
        let ttl = Duration::from_secs(10);
        let mut asked = request("freed", ttl);
        // Far ahead of the store's clock, which would otherwise hide a lost floor.
        let has_floors = store.profile().token == leasehold::backend::TokenSource::Value;
        asked.token_floor = Token::from_parts(3, 0).ok().filter(|_| has_floors);
        let freed = granted(&*store, &asked).await;
        release(&*store, &freed).await;
        let held = grant(&*store, "held", ttl).await;
        let mut garbage = u64::from(url.starts_with("sqlite"));
        if url.starts_with("postgres") {
            servers.postgres.sql(&format!(
                "INSERT INTO leasehold.leases (name, token, token_at, expires_at, acquired_at)
                 SELECT 'old/' || n, 7, now(), 'epoch', now() FROM generate_series(1, {OLD_ROWS}) AS n;
                 UPDATE leasehold.leases SET token_at = now() - interval '1 h'"
            ));
            garbage = OLD_ROWS + 1;
        }
        let admin = store.facets().admin.expect("for people");
        assert_eq!(admin.collect_garbage().await.expect("answered"), garbage, "{url}");
        assert_eq!(admin.collect_garbage().await.expect("answered"), 0, "{url}");
        assert!(matches!(renew(&*store, &held).await, RenewAnswer::Renewed { .. }), "{url}");
        let other = connect(&url, &watchdog).await.expect("it answers");
        assert!(grant(&*other, "freed", ttl).await.token > freed.token, "{url}");
    }
}

/// On ZooKeeper a place in the queue takes a token, so a sealed store refuses it. That must not end the wait.
#[tokio::test]
async fn a_wait_that_begins_while_the_source_is_sealed_ends_with_a_grant() {
    const FINISH: Goal = Goal::Finish { over_strangers: true };
    let servers = Servers::start();
    let watchdog = Watchdog::start().expect("threads");
    for url in servers.urls("waiting") {
        let source = connect(&url, &watchdog).await.expect("it answers");
        let target = Arc::new(MemoryBackend::new(watchdog.context()));
        let migration = Migration::new(Arc::clone(&source), Arc::clone(&target) as _, watchdog.context());
        let migration = migration.expect("both take part").accepting(Property::ALL);
        for stage in [Stage::Both, Stage::Sealed] {
            assert_eq!(migration.step(FINISH).await.expect(&url), Moved::To(stage));
        }
        let client = MigratingBackend::new(source, target, watchdog.context()).expect("both take part");
        let asking = request("job", Duration::from_secs(10));
        let Attempt::Held(seen) = client.acquire(&asking).await.expect(&url) else {
            panic!("{url} is sealed")
        };
        assert!(seen.is_sealed, "{url}");
        let mut waiter = client.waiter(&asking).await.expect(&url);
        assert_eq!(migration.step(FINISH).await.expect(&url), Moved::To(Stage::Target));
        waiter.wait(&seen).await;
        assert!(matches!(client.acquire(&asking).await, Ok(Attempt::Granted(_))), "{url}");
    }
}

/// A store's own waiter returns at once if the name is not as it was seen. Told what the other store has answered, or of a
/// seal, it would retry without a pause, and a few such clients take the time that renewals need.
#[tokio::test]
async fn a_waiter_does_not_spin_in_any_stage() {
    const FINISH: Goal = Goal::Finish { over_strangers: true };
    const WINDOW: Duration = Duration::from_millis(800);
    /// The pauses of a sealed store grow by a half from 5 ms, so 14 fit into the window. A slow machine makes fewer.
    const ATTEMPTS_MAX: usize = 16;
    let servers = Servers::start();
    let watchdog = Watchdog::start().expect("threads");
    let urls = |side: &'static str| servers.urls(side).into_iter().map(move |url| (url, side));
    let attempts_by_stage = async |(url, side): (String, &str)| {
        let store = connect(&url, &watchdog).await.expect("it answers");
        let memory: Arc<dyn LeaseBackend> = Arc::new(MemoryBackend::new(watchdog.context()));
        let (source, target) = if side == "source" { (store, memory) } else { (memory, store) };
        let migration = Migration::new(Arc::clone(&source), Arc::clone(&target), watchdog.context());
        let migration = migration.expect("both take part").accepting(Property::ALL);
        let client = || MigratingBackend::new(Arc::clone(&source), Arc::clone(&target), watchdog.context());
        let (ttl, mut counts) = (Duration::from_secs(10), Vec::new());
        for (stage, text) in [(Stage::Both, "held"), (Stage::Sealed, "free"), (Stage::Target, "held")] {
            assert_eq!(migration.step(FINISH).await.expect(&url), Moved::To(stage));
            if stage == Stage::Both {
                grant(&client().expect("both take part"), text, ttl).await;
            }
            let client = client().expect("both take part");
            let mut waiter = None;
            let (mut asking, end, mut attempts) = (request(text, ttl), Instant::now() + WINDOW, 0);
            while Instant::now() < end {
                attempts += 1;
                asking.sent_at = watchdog.context().now();
                // On a slow machine the holder's lease may be over.
                let Attempt::Held(seen) = client.acquire(&asking).await.expect(&url) else { break };
                match &mut waiter {
                    None => waiter = Some(client.waiter(&asking).await.expect(&url)),
                    Some(waiter) => _ = tokio::time::timeout_at(end.into(), waiter.wait(&seen)).await,
                }
            }
            assert!(
                waiter.is_some() || stage == Stage::Target,
                "the danger was there: {url} refused in {stage:?}"
            );
            counts.push(attempts);
        }
        println!("{counts:?} attempts with {url} as the {side}");
        counts
    };
    let pairs = stream::iter(urls("source").chain(urls("target")));
    let counts: Vec<Vec<usize>> = pairs.map(attempts_by_stage).buffered(4).collect().await;
    assert!(counts.iter().flatten().all(|attempts| *attempts <= ATTEMPTS_MAX), "{counts:?}");
}

/// The switch falls between the two locks of an acquire. A sealed Redis refuses the write-back of the target's token.
#[tokio::test]
async fn an_acquire_that_spans_the_switch_is_granted() {
    let redis = leasehold_testkit::redis::RedisServer::plain().expect("apt-get install redis-server");
    let watchdog = Watchdog::start().expect("threads");
    let source = connect(&redis.url(), &watchdog).await.expect("it answers");
    let target: Arc<dyn LeaseBackend> = Arc::new(MemoryBackend::new(watchdog.context()));
    let migration = Migration::new(Arc::clone(&source), Arc::clone(&target), watchdog.context());
    let migration = migration.expect("both take part").accepting(Property::ALL);
    let finish = Goal::Finish { over_strangers: true };
    assert_eq!(migration.step(finish).await.expect("answered"), Moved::To(Stage::Both));
    let client = MigratingBackend::new(Arc::clone(&source), Arc::clone(&target), watchdog.context());
    let (client, ttl) = (client.expect("both take part"), Duration::from_secs(60));
    release(&client, &grant(&client, "present", ttl).await).await;

    let asked = request("job", ttl);
    granted(&*source, &asked).await;
    assert_eq!(migration.step(finish).await.expect("answered"), Moved::To(Stage::Sealed));
    let epoch = target.facets().admin.expect("for people").raise_epoch().await.expect("raised");
    assert_eq!(granted(&client, &asked).await.token.epoch(), epoch);
}

/// Each store as the source of a drain. A stranger holds one name, and another one waits in line for it.
#[tokio::test]
async fn the_fleet_works_while_every_store_drains() {
    const FINISH: Goal = Goal::Finish { over_strangers: false };
    const SOON: Duration = Duration::from_secs(20);
    let servers = Servers::start();
    let watchdog = Watchdog::start().expect("threads");
    let ttl = Duration::from_secs(10);
    for url in servers.urls("draining") {
        let source = connect(&url, &watchdog).await.expect("it answers");
        let plain = connect(&url, &watchdog).await.expect("it answers");
        let target = Arc::new(MemoryBackend::new(watchdog.context()));
        let migration = Migration::new(Arc::clone(&source), Arc::clone(&target) as _, watchdog.context());
        let migration = migration.expect("both take part").accepting(Property::ALL);
        let client = MigratingBackend::new(source, target, watchdog.context()).expect("both take part");
        for stage in [Stage::Both, Stage::Draining] {
            assert_eq!(migration.step(FINISH).await.expect(&url), Moved::To(stage));
        }
        let both = grant(&client, "both", ttl).await;
        let his = grant(&*plain, "job", ttl).await;
        let mut queued = request("job", ttl);
        let place = plain.waiter(&queued).await.expect(&url);
        let moved = migration.step(FINISH).await.expect(&url);
        assert!(matches!(moved, Moved::Waiting(Waiting::Strangers { count: 1, .. })), "{url}: {moved:?}");

        let alone = grant(&client, "alone", ttl).await;
        assert!(alone.token.epoch() > his.token.epoch(), "{url}");
        for text in ["both", "job", "alone"] {
            let refused = client.acquire(&request(text, ttl)).await.expect(&url);
            assert!(matches!(refused, Attempt::Held(seen) if seen.holder.is_some()), "{url}: {text}");
        }
        let mut asking = request("job", ttl);
        let mut waiter = client.waiter(&asking).await.expect(&url);
        release(&*plain, &his).await;
        queued.sent_at = watchdog.context().now();
        let late = plain.acquire(&queued).await;
        assert!(!matches!(late, Ok(Attempt::Granted(_))), "{url}: a place in line got past the seal");
        drop(place);
        let waiting = async {
            loop {
                asking.sent_at = watchdog.context().now();
                match client.acquire(&asking).await.expect(&url) {
                    Attempt::Granted(grant) => return grant,
                    Attempt::Held(seen) => waiter.wait(&seen).await,
                }
            }
        };
        let next = tokio::time::timeout(SOON, waiting).await.expect(&url);
        assert!(next.token > his.token, "{url}");
        for held in [both, alone, next] {
            assert!(matches!(renew(&client, &held).await, RenewAnswer::Renewed { .. }), "{url}: {held:?}");
            assert!(matches!(release(&client, &held).await, Released::Released), "{url}: {held:?}");
        }
    }
}

/// Redis is sealed name by name, and an ordinary grant reads its name's floor only. A client that does not know the epoch
/// reads the namespace's too, and is refused earlier. From then on everybody has to be.
#[tokio::test]
async fn a_name_that_redis_refused_once_stays_refused() {
    let redis = leasehold_testkit::redis::RedisServer::plain().expect("apt-get install redis-server");
    let watchdog = Watchdog::start().expect("threads");
    let ttl = Duration::from_secs(10);
    let knowing = connect(&redis.url(), &watchdog).await.expect("it answers");
    let newcomer = connect(&redis.url(), &watchdog).await.expect("it answers");
    knowing.facets().admin.expect("for people").raise_epoch().await.expect("raised");
    for text in ["job", "other"] {
        release(&*knowing, &grant(&*knowing, text, ttl).await).await;
    }
    // As a coordinator that has died before it came to the names.
    let keys = redis.must(["KEYS", "*:m"]);
    let namespace = keys.items()[0].text().expect("the namespace's floor");
    redis.must(["SET", &namespace, &format!("0002{}", Token::NATIVE_MAX)]);
    grant(&*knowing, "other", ttl).await;
    for client in [&newcomer, &knowing] {
        let refused = client.acquire(&request("job", ttl)).await.expect_err("sealed");
        assert_eq!(refused.kind(), ErrorKind::TokenRegression, "{refused}");
    }
}

/// What `leasehold_watch_lag_seconds` is made of.
#[tokio::test]
async fn a_waiter_that_every_store_notifies_has_no_lag() {
    let (servers, watchdog) = (Servers::start(), Watchdog::start().expect("threads"));
    let ttl = Duration::from_secs(10);
    for url in servers.urls("lag") {
        let store = connect(&url, &watchdog).await.expect("it answers");
        let (held, asking) = (grant(&*store, "job", ttl).await, request("job", ttl));
        let mut waiter = store.waiter(&asking).await.expect(&url);
        let Attempt::Held(seen) = store.acquire(&asking).await.expect(&url) else { panic!("{url}: held") };
        // Long enough to open its watch. Then the release is the only thing that ends its wait within seconds.
        while tokio::time::timeout(Duration::from_millis(500), waiter.wait(&seen)).await.is_ok() {}
        tokio::join!(waiter.wait(&seen), async {
            tokio::time::sleep(Duration::from_millis(500)).await;
            release(&*store, &held).await
        });
        // SQLite's notice of a commit comes before the commit shows: a look that follows it, within 64 ms, may be the first
        // to see the release.
        let most = Duration::from_millis(if url.starts_with("sqlite:") { 64 } else { 0 });
        assert!(waiter.lag().is_some_and(|lag| lag <= most), "{url}: {:?}", waiter.lag());
    }
}
