//! What a subscriber of `tracing` is told, under the names that the documentation has.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use leasehold_core::{
    AcquireError, EndReason, Lease, LeaseClient, LeaseName, LeaseState, ManualClock, MemoryBackend, RunError,
    Settings, Token, TryAcquire, Wait, Watchdog, events,
};
use tracing::field::{Field, Visit};
use tracing::span::{Attributes, Id};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};
use tracing_subscriber::registry::LookupSpan;

use crate::moody::Moody;

#[derive(Clone, Debug)]
struct Told {
    target: String,
    level: Level,
    /// The span that it was told in.
    span: Option<&'static str>,
    fields: BTreeMap<&'static str, String>,
}

impl Told {
    fn new(metadata: &tracing::Metadata<'_>, span: Option<&'static str>) -> Self {
        Told { target: metadata.target().to_owned(), level: *metadata.level(), span, fields: BTreeMap::new() }
    }

    fn message(&self) -> &str {
        self.fields.get("message").map_or("", String::as_str)
    }
}

impl Visit for Told {
    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        self.fields.insert(field.name(), format!("{value:?}"));
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.fields.insert(field.name(), value.to_owned());
    }
}

/// Collects events; one for the whole process, since the watchdog's threads take the global subscriber.
#[derive(Clone, Default)]
struct Collector {
    told: Arc<Mutex<Vec<Told>>>,
    /// How long each event of the watchdog keeps its thread.
    slow: Arc<Mutex<Duration>>,
}

impl<S: Subscriber + for<'a> LookupSpan<'a>> Layer<S> for Collector {
    /// A span is told as an event with its name for a message.
    fn on_new_span(&self, attributes: &Attributes<'_>, _: &Id, _: Context<'_, S>) {
        let metadata = attributes.metadata();
        let mut told = Told::new(metadata, None);
        told.fields.insert("message", metadata.name().to_owned());
        attributes.record(&mut told);
        self.told.lock().expect("nobody panics under it").push(told);
    }

    fn on_event(&self, event: &Event<'_>, context: Context<'_, S>) {
        let metadata = event.metadata();
        let mut told = Told::new(metadata, context.event_span(event).map(|span| span.name()));
        event.record(&mut told);
        self.told.lock().expect("nobody panics under it").push(told);
        if metadata.target() == "leasehold::watchdog" {
            let slow = *self.slow.lock().expect("nobody panics under it");
            std::thread::sleep(slow);
        }
    }
}

impl Collector {
    /// The first event with this message about `name`, awaited for 10 s: it is told by another thread.
    fn wait(&self, name: &LeaseName, message: &str) -> Told {
        self.wait_while(name, message, || {})
    }

    /// The same, while `meanwhile` is done again and again.
    fn wait_while(&self, name: &LeaseName, message: &str, meanwhile: impl Fn()) -> Told {
        let began = Instant::now();
        loop {
            let told = self.told.lock().expect("nobody panics under it").clone();
            let about = |t: &&Told| {
                t.message() == message && t.fields.get("lease").is_some_and(|l| l == name.as_str())
            };
            if let Some(told) = told.iter().find(about) {
                return told.clone();
            }
            assert!(began.elapsed() < Duration::from_secs(10), "no {message:?} among {told:?}");
            meanwhile();
            std::thread::sleep(Duration::from_millis(2));
        }
    }
}

/// Installs the subscriber of this process.
fn collector() -> Collector {
    let collector = Collector::default();
    tracing::subscriber::set_global_default(tracing_subscriber::registry().with(collector.clone()))
        .expect("the only one");
    collector
}

/// A client over a store that misbehaves on command, in virtual time.
struct World {
    clock: ManualClock,
    store: Arc<Moody>,
    client: LeaseClient,
}

impl World {
    fn new() -> Self {
        let clock = ManualClock::new();
        let watchdog = Watchdog::with_clock(Arc::new(clock.clone())).expect("threads");
        let store = Moody::new(&watchdog);
        let client = LeaseClient::with_backend(Arc::<Moody>::clone(&store), &watchdog);
        World { clock, store, client }
    }

    async fn lease(&self, name: &LeaseName, settings: &Settings) -> Lease {
        match self.client.try_acquire(name, settings).await.expect("an answer") {
            TryAcquire::Granted(lease) => lease,
            TryAcquire::Held(seen) => panic!("held by {seen:?}"),
        }
    }

    /// Lets a little virtual time pass.
    fn pass(&self) {
        self.clock.advance(Duration::from_millis(20));
    }
}

fn settings() -> Settings {
    Settings::new().ttl(Duration::from_secs(10))
}

#[tokio::test(flavor = "multi_thread")]
async fn renewals_their_failures_and_the_end_of_a_hold_are_told() {
    leasehold_testkit::own_process!();
    let collector = collector();
    let world = World::new();
    let name: LeaseName = "renewals".parse().expect("legal");
    let lease = world.lease(&name, &settings()).await;
    // Time stands still until the answer is there: a third of the ttl at once, and no more.
    let interval = Duration::from_millis(3_400);
    world.clock.advance(interval);
    let renewed = collector.wait(&name, "renewed");
    assert_eq!((renewed.target.as_str(), renewed.level), ("leasehold::watchdog", Level::TRACE));
    assert_eq!(renewed.fields["token"], lease.token().to_string());

    world.store.silence("renew", true);
    world.clock.advance(interval);
    let failed = collector.wait(&name, "renewal failed");
    assert_eq!((failed.target.as_str(), failed.level), ("leasehold::watchdog", Level::WARN));
    assert!(failed.fields["error"].contains("the link is cut"), "{failed:?}");
    assert!(failed.fields["remaining_ms"].parse::<u64>().is_ok_and(|ms| ms > 1_000), "{failed:?}");
    let at_risk = collector.wait(&name, "at risk");
    assert_eq!((at_risk.target.as_str(), at_risk.level), ("leasehold::watchdog", Level::WARN));
    assert!(at_risk.fields["remaining_ms"].parse::<u64>().is_ok_and(|ms| ms > 1_000), "{at_risk:?}");

    let name: LeaseName = "limited".parse().expect("legal");
    let lease = world.lease(&name, &settings().max_hold(Duration::from_secs(1))).await;
    world.clock.advance(Duration::from_millis(800));
    let near = collector.wait(&name, "near limit");
    assert_eq!((near.target.as_str(), near.level), ("leasehold::watchdog", Level::WARN));
    assert_eq!(near.fields["reason"], "max_hold");
    world.clock.advance(Duration::from_millis(200));
    let ended = collector.wait(&name, "ended");
    assert_eq!((ended.target.as_str(), ended.level), ("leasehold::watchdog", Level::INFO));
    assert_eq!(ended.fields["reason"], "max_hold");
    assert_eq!(lease.state(), LeaseState::Ended(EndReason::MaxHold));

    let name: LeaseName = "working".parse().expect("legal");
    let lease = world.lease(&name, &settings().fixed()).await;
    let (stop, stopped) = std::sync::mpsc::channel::<()>();
    let work = tokio::spawn(lease.run_blocking(move |_| stopped.recv()));
    let goes_on = collector.wait_while(&name, "work goes on", || world.clock.advance(Duration::from_secs(1)));
    assert_eq!((goes_on.target.as_str(), goes_on.level), ("leasehold::watchdog", Level::WARN));
    drop(stop);
    let (_lease, result) = work.await.expect("no panic");
    assert!(matches!(result, Err(RunError::Late { .. })), "{result:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_store_that_became_too_slow_for_a_ttl_is_told() {
    leasehold_testkit::own_process!();
    let collector = collector();
    let world = World::new();
    let name: LeaseName = "slow".parse().expect("legal");
    let lease = world.lease(&name, &settings()).await;
    assert!(lease.plan().has_room(), "{:?}", lease.plan());
    // An answer takes 4 s of a ttl of 10 s.
    let clock = world.clock.clone();
    world.store.on_renew(move |()| {
        clock.advance(Duration::from_secs(4));
        Ok(())
    });
    world.clock.advance(Duration::from_millis(3_400));
    let slow = collector.wait(&name, "store is slow");
    assert_eq!((slow.target.as_str(), slow.level), ("leasehold::watchdog", Level::WARN));
    assert_eq!(slow.fields["ttl_ms"], "10000");
    assert!(slow.fields["round_trip_ms"].parse::<u64>().is_ok_and(|ms| ms >= 4_000), "{slow:?}");
    assert!(!lease.plan().has_room(), "{:?}", lease.plan());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_store_that_is_silent_or_forgot_its_tokens_is_told() {
    leasehold_testkit::own_process!();
    let collector = collector();
    let world = World::new();
    let name: LeaseName = "silent".parse().expect("legal");
    // Longer than the virtual time that passes here, however busy the machine is.
    let settings = || settings().ttl(Duration::from_secs(3600));
    world.store.silence("acquire", true);
    let acquiring = tokio::spawn({
        let (client, name) = (world.client.clone(), name.clone());
        async move { client.acquire(&name, &settings(), Wait::Forever).await }
    });
    let silent = collector.wait(&name, "store does not answer");
    assert_eq!((silent.target.as_str(), silent.level), ("leasehold::client", Level::WARN));
    assert!(silent.fields["error"].contains("the link is cut") && silent.fields.contains_key("retry_in_ms"));
    assert_eq!(silent.span, Some("leasehold.acquire"));
    world.store.silence("acquire", false);
    while !acquiring.is_finished() {
        world.pass();
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
    let lease = acquiring.await.expect("no panic").expect("granted");
    let seen = lease.token();

    world.store.silence("release", true);
    assert!(lease.release().await.is_err(), "a silent store released");
    let goes_on = collector.wait(&name, "release goes on");
    assert_eq!((goes_on.target.as_str(), goes_on.level), ("leasehold::client", Level::WARN));
    assert!(goes_on.fields["error"].contains("the link is cut"), "{goes_on:?}");
    world.store.silence("release", false);
    collector.wait_while(&name, "cleaned up", || world.pass());

    let old = Token::new(seen.get() - 1).expect("a token");
    *world.store.token.lock().expect("hook") = Some(Box::new(move |_| old));
    let refused = world.client.try_acquire(&name, &settings()).await;
    assert!(matches!(refused, Err(AcquireError::TokenRegression { .. })), "{refused:?}");
    let regression = collector.wait(&name, "token regression");
    assert_eq!((regression.target.as_str(), regression.level), ("leasehold::client", Level::WARN));
    assert_eq!(
        (&regression.fields["token"], &regression.fields["seen"]),
        (&old.to_string(), &seen.to_string())
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_try_is_told_within_its_span_and_so_is_a_connection_made_anew() {
    leasehold_testkit::own_process!();
    let collector = collector();
    let world = World::new();
    let name: LeaseName = "tried".parse().expect("legal");
    let lease = world.lease(&name, &settings()).await;
    let span = collector.wait(&name, "leasehold.acquire");
    assert_eq!((span.target.as_str(), span.level), ("leasehold::client", Level::DEBUG));
    assert_eq!(span.fields["backend"], "memory");
    assert_eq!(collector.wait(&name, "granted").span, Some("leasehold.acquire"));
    let held = world.client.try_acquire(&name, &settings()).await.expect("an answer");
    assert!(matches!(held, TryAcquire::Held(_)), "{held:?}");
    let held = collector.wait(&name, "held by another");
    assert_eq!((held.target.as_str(), held.level), ("leasehold::client", Level::DEBUG));
    assert_eq!(held.span, Some("leasehold.acquire"));
    assert_eq!(held.fields["holder_token"], lease.token().to_string());

    events::reconnected("memory", "the session");
    let told = collector.told.lock().expect("nobody panics under it").clone();
    let told = told.iter().find(|told| told.message() == "reconnected").expect("told by this thread");
    assert_eq!((told.target.as_str(), told.level), ("leasehold::backend", Level::INFO));
    assert_eq!((told.fields["backend"].as_str(), told.fields["what"].as_str()), ("memory", "the session"));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_life_of_leases_is_told_and_a_slow_subscriber_delays_no_loss() {
    leasehold_testkit::own_process!();
    let collector = collector();
    let clock = ManualClock::new();
    let watchdog = Watchdog::with_clock(Arc::new(clock.clone())).expect("threads");
    let memory = MemoryBackend::new(watchdog.context());
    let client = LeaseClient::new(memory.clone(), &watchdog);
    let rival = LeaseClient::new(memory, &watchdog);
    let name = |text: &str| -> LeaseName { text.parse().expect("legal") };
    let settings = Settings::new().ttl(Duration::from_secs(10));

    let lease = client.acquire(&name("released"), &settings, Wait::Forever).await.expect("free");
    let (token, owner) = (lease.token(), lease.fingerprint());
    let held = rival.acquire(&name("released"), &settings, Wait::AtMost(Duration::ZERO)).await;
    assert!(matches!(held, Err(AcquireError::TimedOut { .. })));
    lease.release().await.expect("answer");
    let granted = collector.wait(&name("released"), "granted");
    assert_eq!((granted.target.as_str(), granted.level), ("leasehold::client", Level::INFO));
    assert_eq!(granted.fields["token"], token.to_string());
    assert_eq!(granted.fields["owner"], owner);
    assert_eq!(granted.fields["backend"], "memory");
    assert_eq!(
        collector.wait(&name("released"), "held by another").fields["holder_token"],
        token.to_string()
    );
    assert_eq!(collector.wait(&name("released"), "released").fields["outcome"], "released");

    drop(client.acquire(&name("dropped"), &settings, Wait::Forever).await.expect("free"));
    assert_eq!(collector.wait(&name("dropped"), "cleaned up").fields["outcome"], "released");

    // The danger: a subscriber that keeps each thread that tells it for a second.
    *collector.slow.lock().expect("nobody panics under it") = Duration::from_secs(1);
    let leases: Vec<_> = {
        let mut leases = Vec::new();
        for i in 0..8 {
            let text = format!("lost/{i}");
            leases.push(
                client.acquire(&name(&text), &settings.clone().fixed(), Wait::Forever).await.expect("free"),
            );
        }
        leases
    };
    let began = Instant::now();
    clock.suspend(Duration::from_secs(60));
    for lease in &leases {
        let over = lease.lost().await;
        assert!(matches!(over.state, LeaseState::Lost(_)), "{over}");
    }
    // Eight seconds, had the clock thread told the subscriber itself; bounded for a busy machine.
    let took = began.elapsed();
    assert!(took < Duration::from_secs(4), "the last loss was signalled after {took:?}");
    let lost = collector.wait(&name("lost/7"), "lost");
    assert_eq!((lost.target.as_str(), lost.level), ("leasehold::watchdog", Level::ERROR));
    assert!(["paused", "expired"].contains(&lost.fields["cause"].as_str()), "{lost:?}");
}

#[tokio::test]
async fn the_end_of_a_term_and_each_failed_renewal_are_logged_with_their_cause() {
    leasehold_testkit::own_process!();
    let (collector, world) = (collector(), World::new());
    let name: LeaseName = "leader".parse().expect("legal");
    world.store.on_renew(|()| panic!("a fault of the backend"));
    let election = world.client.election(&name).ttl(Duration::from_secs(10));
    let leading = election.run(async |_| std::future::pending::<()>().await);
    let (clock, lease) = (world.clock.clone(), name.clone());
    let watching = tokio::task::spawn_blocking(move || {
        collector.wait(&lease, "granted");
        clock.advance(Duration::from_millis(3_400));
        let failed = collector.wait(&lease, "renewal failed");
        (failed, collector.wait_while(&lease, "term ended", || clock.advance(Duration::from_millis(50))))
    });
    let (failed, ended) = tokio::select! {
        result = leading => panic!("{result:?}"),
        told = watching => told.expect("both events"),
    };
    assert!(failed.fields.get("error").is_some_and(|error| error.contains("panicked")), "{failed:?}");
    assert_eq!((ended.target.as_str(), ended.level), ("leasehold::client", Level::WARN));
    assert_eq!(
        (ended.fields["cause"].as_str(), &ended.fields["token"]),
        ("at_risk", &failed.fields["token"])
    );
}
