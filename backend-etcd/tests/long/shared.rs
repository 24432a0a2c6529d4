//! What names do to each other that share an etcd lease: nothing, whatever goes wrong with one of them, and however many
//! they are.

use std::pin::pin;
use std::task::{Context, Waker};
use std::time::Duration;

use leasehold_core::{Lease, LeaseBackend, LeaseClient, RenewAnswer, Settings, TryAcquire, Wait, Watchdog};
use leasehold_etcd::{EtcdBackend, Secret};
use leasehold_testkit::etcd::EtcdServer;

use crate::scenarios::SOON;
use crate::support::*;

/// Takes a free name.
async fn take(client: &LeaseClient, text: &str, settings: Settings) -> Lease {
    match client.try_acquire(&name(text), &settings).await.expect("an answer") {
        TryAcquire::Granted(lease) => lease,
        TryAcquire::Held(seen) => panic!("{text}: {seen:?}"),
    }
}

/// The etcd lease under a name's key.
fn lease_of(server: &EtcdServer, text: &str) -> String {
    let fields = server.must(["get", &key(text), "-w", "fields"]);
    fields.lines().find_map(|line| line.strip_prefix("\"Lease\" : ")).expect("a lease").trim().to_owned()
}

/// I3: keep-alives alone stall, and everything else is answered. Whoever joined their lease late ends before the servers
/// free the name; and acquires go on, on a new lease.
#[tokio::test]
async fn a_stalled_keep_alive_ends_holders_in_time_and_stops_no_acquire() {
    const HELD: Duration = Duration::from_secs(6);
    let fixture = Fixture::new().await;
    let rival = fixture.rival().await;
    let client = LeaseClient::new(fixture.backend.clone(), &fixture.watchdog);
    let _first = take(&client, "first", Settings::new().ttl(HELD)).await;
    fixture.backend.stall_keep_alives(true);
    // Nor does this process delete anything: the end of the etcd lease alone counts.
    fixture.backend.keep_ends(true);
    // Late, and well before a quarter of the ttl has passed: until then a lease is joined as it is.
    tokio::time::sleep(HELD / 12).await;
    let second = take(&client, "second", Settings::new().ttl(HELD)).await;
    let shared = lease_of(&fixture.server, "second");
    assert_eq!(shared, lease_of(&fixture.server, "first"), "the danger: it joined late");
    let ends = second.valid_until().expect("held");

    // A third of the ttl: too old to be joined as it is.
    tokio::time::sleep(HELD / 4).await;
    for text in ["third", "fourth"] {
        let asked = now();
        let _lease = take(&client, text, Settings::new().ttl(HELD)).await;
        let took = now().since(asked);
        println!("{text} after {took:?}");
        assert!(took < Duration::from_millis(1_900), "it waited for a keep-alive: {took:?}");
        assert_ne!(lease_of(&fixture.server, text), shared);
    }
    let free = async || rival.inspect(&name("second")).await.expect("a look").holders.is_empty().then(now);
    let (freed, _) = until("the servers free the name", HELD * 3, free).await;
    assert!(second.check().is_err(), "believed after it was free");
    assert!(ends < freed, "the deadline came {:?} after the end", ends.since(freed));
}

/// An acquire has begun to keep the shared lease alive, and its caller then does something else for long: the neighbours are
/// renewed all the same.
#[tokio::test]
async fn an_acquire_that_is_not_polled_blocks_no_renewal() {
    const HELD: Duration = Duration::from_secs(8);
    let fixture = Fixture::new().await;
    let neighbour = grant(&fixture.backend, "neighbour", HELD).await;
    // From then on whoever joins the lease keeps it alive first.
    fixture.watchdog.context().sleep_until(neighbour.anchor + neighbour.ttl / 4).await;
    let asking = request("n", HELD);
    let mut held_back = pin!(fixture.backend.acquire(&asking));
    let polled = held_back.as_mut().poll(&mut Context::from_waker(Waker::noop()));
    assert!(polled.is_pending(), "the danger: it waits for the servers");
    // Asked again where a busy machine does not answer in time.
    let renewing = until("a renewal", SOON, async || try_renew(&fixture.backend, &neighbour).await.ok());
    let (answer, _) = tokio::time::timeout(SOON * 2, renewing).await.expect("it waits for nobody");
    assert!(matches!(answer, RenewAnswer::Renewed { .. }), "{answer:?}");
}

/// I11: the time of a name is over and the right to delete its key was taken away meanwhile. It is free within two ttls,
/// and its neighbour on the same lease is not lost.
#[tokio::test]
async fn a_name_that_may_not_be_deleted_is_free_in_time_and_takes_no_neighbour_along() {
    const PASSWORD: &str = "a password";
    const STUCK: &str = "leasehold/lease/stuck";
    let server = with_logins().start().expect("apt-get install etcd-server etcd-client");
    server.add_user("app", PASSWORD, "leasehold/");
    server.add_user("rival", PASSWORD, "leasehold/");
    server.enable_auth();
    let watchdog = Watchdog::start().expect("a watchdog");
    let connect = async |user: &str| {
        let mut config = config(server.addr());
        (config.user, config.password) = (Some(user.to_owned()), Some(Secret::new(PASSWORD)));
        EtcdBackend::connect(config, watchdog.context()).await.expect("let in")
    };
    let (backend, rival) = (connect("app").await, connect("rival").await);
    let client = LeaseClient::new(backend, &watchdog);
    let neighbour = take(&client, "stays", Settings::new().ttl(SHORT)).await;
    let stuck = take(&client, "stuck", Settings::new().ttl(SHORT).max_hold(SHORT * 4)).await;
    assert_eq!(lease_of(&server, "stays"), lease_of(&server, "stuck"), "the danger: one lease");
    // Everything but that key, which may be read; only then is the whole taken away.
    let grant = |args: &[&str]| {
        server.must([&["role", "grant-permission", "app"], args].concat());
    };
    grant(&["readwrite", "leasehold/", STUCK]);
    grant(&["readwrite", &format!("{STUCK}0"), "leasehold0"]);
    grant(&["read", STUCK]);
    server.must(["role", "revoke-permission", "app", "leasehold/", "leasehold0"]);
    let (over, _) = until("its time is over", SOON, async || stuck.check().is_err().then(now)).await;
    assert!(
        rival.inspect(&name("stuck")).await.expect("a look").holder().is_some(),
        "the danger: it is not deleted"
    );
    let free = async || rival.inspect(&name("stuck")).await.expect("a look").holders.is_empty().then(now);
    let (freed, _) = until("the name is free", SHORT * 6, free).await;
    println!("free {:?} after its end", freed.since(over));
    // The servers look for ended leases twice a second, and a busy machine is late; without an end of the lease it is never
    // free.
    assert!(freed.since(over) < SHORT * 2 + Duration::from_secs(2), "{:?}", freed.since(over));
    neighbour.check().expect("still held");
    let seen = rival.inspect(&name("stays")).await.expect("a look");
    assert_eq!(seen.holder().map(|holder| holder.token), Some(neighbour.token()));
    neighbour.release().await.expect("released");
}

/// What is held costs three requests at most for each shared lease and period, however many names there are.
#[tokio::test(flavor = "multi_thread")]
async fn ten_thousand_held_leases_cost_three_requests_per_shared_lease_and_period() {
    const HELD: Duration = Duration::from_secs(24);
    // A third of the ttl, and as early as renewals ever are.
    const PERIOD: Duration = Duration::from_millis(8_000 * 9 / 10);
    let leases = 10_000;
    let fixture = Fixture::new().await;
    let backend = fixture.rival().await;
    let client = LeaseClient::new(backend.clone(), &fixture.watchdog);
    let started = now();
    let mut tasks = Vec::new();
    for worker in 0..20 {
        let client = client.clone();
        tasks.push(tokio::spawn(async move {
            let mut held = Vec::new();
            for n in 0..leases / 20 {
                // Asked again where a busy machine does not answer in time.
                let (name, settings) = (name(&format!("n{worker}-{n}")), Settings::new().ttl(HELD));
                held.push(client.acquire(&name, &settings, Wait::AtMost(SOON)).await.expect("granted"));
            }
            held
        }));
    }
    let mut held = Vec::new();
    for task in tasks {
        held.extend(task.await.expect("granted"));
    }
    println!("{} leases in {:?}", held.len(), now().since(started));
    all_renewed(&held, HELD).await;
    let before = backend.counters().0;
    // What is counted is what a period costs.
    tokio::time::sleep(PERIOD).await;
    let asked = backend.counters().0 - before;
    let (_, shared, ..) = backend.sizes();
    println!("{asked} requests for {shared} etcd leases in {PERIOD:?}");
    assert!(shared <= leases / 64, "{leases} leases on {shared} etcd leases");
    assert!(asked >= shared as u64, "nothing was renewed");
    // One may be under way at the beginning.
    assert!(asked <= 3 * (shared + 1) as u64, "{asked} requests for {shared} etcd leases");
    assert!(held.iter().all(|lease| lease.check().is_ok()), "some were lost");
}
