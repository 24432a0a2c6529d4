//! What the tests about safety do, step by step: each is also run with a defect planted, which it has to find.
#![allow(dead_code, unreachable_pub, missing_docs)] // each test binary uses a part of it

use std::time::Duration;

use leasehold_core::{
    Attempt, Contention, ForceRelease, Grant, LeaseAdmin, LeaseBackend, ReleaseRequest, Released,
    RenewAnswer, Renewal, Token, Waiter,
};
use leasehold_core::{LeaseClient, Settings, TryAcquire, Watchdog};
use leasehold_etcd::etcd_client::Client;
use leasehold_etcd::{Endpoint, EtcdBackend, EtcdConfig};
use leasehold_testkit::etcd::{EtcdCluster, EtcdOptions, EtcdServer, GrpcProxy};
use leasehold_testkit::proxy::{Action, Ending, Framing, Proxy, Rule, When};

use crate::support::*;

/// In every record that is written, and in no request that only looks.
pub const RECORD: &str = "leasehold-etcd lease 1";
/// In every record of a name that is kept without an owner.
pub const KEPT: &str = "leasehold-etcd lease 1\n-\n";
/// An answer after a cut, a restart, or a lost message: a new connection takes some milliseconds, an election one second.
pub const SOON: Duration = Duration::from_secs(15);
/// How long a test watches for what must not happen, where nothing tells that it could not any more.
pub const WATCHED: Duration = Duration::from_millis(600);

/// What etcdctl tells about a key: create revision, and whether it is there at all.
pub fn created(server: &EtcdServer, key: &str) -> Option<i64> {
    let said = server.must(["get", key, "-w", "fields"]);
    said.lines().find_map(|line| line.strip_prefix("\"CreateRevision\" : "))?.trim().parse().ok()
}

/// Writes until the next revision is `next`. Not by `etcdctl`: short leases are held meanwhile.
async fn wind_up(server: &EtcdServer, next: i64) {
    let client = Client::connect([server.addr().to_string()], None).await.expect("connect");
    let mut kv = client.kv_client();
    let read = kv.get("nothing", None).await.expect("read");
    let mut revision = read.header().expect("a header").revision();
    while revision + 1 < next {
        let put = kv.put("elsewhere", "x", None).await.expect("written");
        revision = put.header().expect("a header").revision();
    }
    assert_eq!(revision + 1, next, "the store is beyond that revision already");
}

/// Lifts the base ahead of all clocks here, so that none of them lifts it in the middle of a test.
async fn ahead_of_clocks(fixture: &Fixture) {
    let first = grant(&fixture.backend, "first", TTL).await;
    let floor = Token::new(first.token.get() + 600_000_000).expect("legal");
    fixture.backend.raise_floor(None, floor).await.expect("raised");
    release(&fixture.backend, &first).await;
}

/// Wipes the store, and lets a rival be granted `n` at the very revision that `held` had: what compares revisions alone
/// cannot tell the two apart.
async fn wiped_and_taken(fixture: &Fixture, held_at: i64, rival: &EtcdBackend) -> Grant {
    fixture.server.restart_empty().expect("a start");
    // Its first look writes the key of the tokens, so that the grant itself is one revision.
    let warm = request("warm", TTL);
    until("the rival is back", SOON, async || {
        let warm = try_attempt(rival, &warm).await;
        matches!(warm, Ok(Attempt::Granted(_))).then_some(())
    })
    .await;
    wind_up(&fixture.server, held_at).await;
    let next = grant(rival, "n", TTL).await;
    assert_eq!(created(&fixture.server, &key("n")), Some(held_at), "the danger: the same revision");
    next
}

async fn still_held(rival: &EtcdBackend, next: &Grant) {
    let seen = rival.inspect(&next.name).await.expect("a look");
    assert_eq!(seen.holder().map(|holder| holder.token), Some(next.token), "its key was deleted");
    assert!(matches!(renew(rival, next).await, RenewAnswer::Renewed { .. }));
}

/// A fixture whose first grant of `n` has revision 40.
async fn at_forty() -> Fixture {
    let fixture = Fixture::new().await;
    ahead_of_clocks(&fixture).await;
    wind_up(&fixture.server, 40).await;
    fixture
}

pub async fn release_after_a_wipe() {
    let fixture = at_forty().await;
    let rival = fixture.rival().await;
    let held = grant(&fixture.backend, "n", TTL).await;
    let next = wiped_and_taken(&fixture, 40, &rival).await;
    let (answer, _) = until("an answer", SOON, async || {
        fixture.backend.release(&ReleaseRequest::new(held.claim(), now())).await.ok()
    })
    .await;
    still_held(&rival, &next).await;
    match answer {
        Released::NotHeld { by: Some(by) } => assert_eq!(by.token, next.token),
        other => panic!("{other:?}"),
    }
}

pub async fn forced_release_over_a_wipe() {
    let fixture = at_forty().await;
    let rival = fixture.rival().await;
    let held = grant(&fixture.backend, "n", TTL).await;
    // It keeps the operator's connection open while the server restarts.
    let gateway = GrpcProxy::start(&fixture.server).expect("a proxy");
    let proxy = Proxy::start(gateway.addr(), Framing::Reads).expect("a proxy");
    let mut patient = config(proxy.addr());
    (patient.connect_timeout, patient.op_timeout) = (SOON, SOON * 4);
    let operator = EtcdBackend::connect(patient, fixture.watchdog.context()).await.expect("connect");
    // The first request that compares the record: it was read before the wipe, and is acted on after it.
    let write = proxy.always(When::request().containing(RECORD), Action::Hold);
    let request = force("n", held.token, Duration::ZERO);
    let mut forcing = operator.force_release(&request);
    tokio::select! {
        () = write.hit() => {}
        answer = &mut forcing => panic!("nothing was held back: {answer:?}"),
    }
    let next = wiped_and_taken(&fixture, 40, &rival).await;
    write.cancel();
    write.release();
    let answer = forcing.await;
    still_held(&rival, &next).await;
    assert!(
        matches!(&answer, Ok(Released::NotHeld { by: Some(by) }) if by.token == next.token),
        "{answer:?}"
    );
}

pub async fn end_after_a_wipe() {
    let fixture = at_forty().await;
    let rival = fixture.rival().await;
    let held = grant(&fixture.backend, "n", Duration::from_secs(8)).await;
    let next = wiped_and_taken(&fixture, 40, &rival).await;
    let end = held.anchor + held.ttl;
    assert!(now() < end, "the machine is too slow for this test: the grant was over before the wipe");
    // The sweeper comes at the end, or a reconnection later.
    let calls = fixture.backend.counters().0;
    fixture.watchdog.context().sleep_until(end).await;
    until("the sweeper has asked", SOON, async || (fixture.backend.counters().0 > calls).then_some(())).await;
    tokio::time::sleep(WATCHED).await;
    still_held(&rival, &next).await;
}

pub async fn renewal_after_a_wipe() {
    let fixture = at_forty().await;
    let held = grant(&fixture.backend, "n", TTL).await;
    // Deleted, and made again at the same revision, by another owner on the same etcd lease: a wipe with a lease that
    // outlives it is a restored copy, which has the leases and not the key.
    fixture.server.must(["del", &key("n")]);
    let other = grant(&fixture.backend, "n", TTL).await;
    match renew(&fixture.backend, &held).await {
        RenewAnswer::Lost(_) => {}
        other => panic!("{other:?}"),
    }
    let mut answers = fixture
        .backend
        .renew(&[Renewal::new(held.claim(), TTL, now()), Renewal::new(other.claim(), TTL, now())])
        .await;
    assert!(matches!(answers.remove(0), Ok(RenewAnswer::Lost(_))));
    assert!(matches!(answers.remove(0), Ok(RenewAnswer::Renewed { .. })));

    // A copy from before the grant: the lease is in it, the key is not, and the revision comes again.
    let fixture = Fixture::new().await;
    ahead_of_clocks(&fixture).await;
    grant(&fixture.backend, "lease", TTL).await;
    fixture.server.copy();
    wind_up(&fixture.server, 60).await;
    let held = grant(&fixture.backend, "n", TTL).await;
    assert_eq!(created(&fixture.server, &key("n")), Some(60));
    fixture.server.restart_from_copy().expect("a start");
    until("the backend is back", SOON, async || fixture.backend.inspect(&name("n")).await.ok()).await;
    // Whatever it has to lift is lifted by this one.
    until("a grant", SOON, async || try_attempt(&fixture.backend, &request("x", TTL)).await.ok()).await;
    wind_up(&fixture.server, 60).await;
    grant(&fixture.backend, "n", TTL).await;
    assert_eq!(created(&fixture.server, &key("n")), Some(60), "the danger: the same revision");
    match renew(&fixture.backend, &held).await {
        RenewAnswer::Lost(_) => {}
        other => panic!("renewed by another owner's key: {other:?}"),
    }
}

fn force(name: &str, token: Token, keep_for: Duration) -> ForceRelease {
    ForceRelease::new(crate::support::name(name), token, "an operator", "stuck", keep_for, now())
}

async fn is_kept(rival: &EtcdBackend, text: &str) -> bool {
    let seen = rival.inspect(&name(text)).await.expect("a look");
    seen.holders.is_empty() && seen.free_in.is_some()
}

pub async fn release_of_a_name_kept_by_force() {
    let fixture = Fixture::new().await;
    let rival = fixture.rival().await;
    let held = grant(&fixture.backend, "n", TTL).await;
    rival.force_release(&force("n", held.token, TTL)).await.expect("forced");
    assert!(is_kept(&rival, "n").await);
    let answer = release(&fixture.backend, &held).await;
    assert!(is_kept(&rival, "n").await, "{answer:?}: the name is free");
    assert!(matches!(answer, Released::AlreadyReleased), "{answer:?}");
    refusal(&rival, "n", TTL).await;
}

pub async fn foreign_value() {
    let fixture = Fixture::new().await;
    let held = grant(&fixture.backend, "n", TTL).await;
    fixture.server.must(["put", &key("n"), "something else"]);
    let answer = fixture.backend.release(&ReleaseRequest::new(held.claim(), now())).await;
    assert!(fixture.has(&key("n")), "{answer:?}: deleted");
    assert!(answer.is_err(), "{answer:?}");
    // The end of a grant does the same.
    let short = grant(&fixture.backend, "short", SHORT).await;
    fixture.server.must(["put", &key("short"), "something else"]);
    fixture.watchdog.context().sleep_until(short.anchor + short.ttl + WATCHED).await;
    assert!(fixture.has(&key("short")), "deleted by the sweeper");
}

pub async fn close_after_a_lost_move() {
    let fixture = Fixture::new().await;
    let rival = fixture.rival().await;
    let held = grant(&fixture.backend, "n", TTL).await;
    let lost = fixture
        .proxy
        .once(When::reply_to_request().containing(key("n")).containing(RECORD), Action::Lose(Ending::Reset));
    let moved = Renewal::new(held.claim(), Duration::from_secs(40), now());
    let answer = fixture.backend.renew(&[moved]).await.remove(0);
    assert!(answer.is_err(), "{answer:?}");
    assert_eq!(lost.hits(), 1, "the danger: the move was done, and nobody knows");
    until("the connection is back", SOON, async || fixture.backend.inspect(&name("n")).await.ok()).await;
    fixture.backend.close().await;
    let seen = rival.inspect(&name("n")).await.expect("a look");
    assert_eq!(seen.holder().map(|holder| holder.token), Some(held.token), "deleted by the close");
    refusal(&rival, "n", TTL).await;
}

pub async fn keep_for_with_a_lost_request() {
    let fixture = Fixture::new().await;
    let rival = fixture.rival().await;
    let held = grant(&fixture.backend, "n", TTL).await;
    let lost = fixture.proxy.once(When::request().containing(KEPT), Action::Lose(Ending::Reset));
    let mut keeping = ReleaseRequest::new(held.claim(), now());
    keeping.keep_for = Duration::from_secs(20);
    let answer = fixture.backend.release(&keeping).await;
    assert!(answer.is_err(), "{answer:?}");
    assert_eq!(lost.hits(), 1, "the danger: it was not kept");
    kept_in_the_end(&rival).await;
}

pub async fn keep_for_of_a_dropped_release() {
    let fixture = Fixture::new().await;
    let rival = fixture.rival().await;
    let held = grant(&fixture.backend, "n", TTL).await;
    let lost = fixture.proxy.once(When::request().containing(KEPT), Action::Lose(Ending::Hang));
    let mut keeping = ReleaseRequest::new(held.claim(), now());
    keeping.keep_for = Duration::from_secs(20);
    let dropped = tokio::time::timeout(Duration::from_secs(5), async {
        tokio::select! {
            answer = fixture.backend.release(&keeping) => panic!("{answer:?}"),
            () = lost.hit() => {}
        }
    });
    dropped.await.expect("the request was sent");
    fixture.proxy.reset();
    kept_in_the_end(&rival).await;
}

/// Never free, and kept at last.
async fn kept_in_the_end(rival: &EtcdBackend) {
    let (_, took) = until("the name is kept", SOON, async || {
        let seen = rival.inspect(&name("n")).await.expect("a look");
        assert!(seen.free_in.is_some(), "the name is free");
        seen.holders.is_empty().then_some(())
    })
    .await;
    println!("kept after {took:?}");
    refusal(rival, "n", TTL).await;
}

/// What comes too late: two attempts of one owner of which the second is answered, and then a release.
pub async fn late_first_attempt() {
    // Less than after which a silent connection is left, and the attempt made again on another one.
    let fixture =
        Fixture::with(Default::default(), |config| config.op_timeout = Duration::from_millis(400)).await;
    ahead_of_clocks(&fixture).await;
    let neighbour = grant(&fixture.backend, "neighbour", TTL).await;
    let asking = request("n", TTL);
    let late = fixture.proxy.once(When::request().containing(key("n")), Action::HoldLast);
    try_attempt(&fixture.backend, &asking).await.expect_err("held back");
    // Over another connection, sooner or later.
    let (held, _) =
        until("the second attempt", SOON, async || match try_attempt(&fixture.backend, &asking).await {
            Ok(Attempt::Granted(grant)) => Some(grant),
            _ => None,
        })
        .await;
    release(&fixture.backend, &held).await;
    let rival = fixture.rival().await;
    assert_eq!(late.hits(), 1, "the danger: it is still under way");
    refused_late(&fixture, &rival, &late).await;
    assert!(matches!(renew(&fixture.backend, &neighbour).await, RenewAnswer::Renewed { .. }));
}

/// Lets a late attempt for `n` go that was held as the last of its connection, so that its server does not hear that it was
/// given up. Returns when the server has dealt with it.
pub async fn refused_late(fixture: &Fixture, rival: &EtcdBackend, late: &Rule) {
    // A transaction that may write is proposed, also where its compares turn out to fail.
    let before = fixture.server.proposals();
    late.release();
    until("the late attempt", SOON, async || (fixture.server.proposals() > before).then_some(())).await;
    assert!(rival.inspect(&name("n")).await.expect("a look").holders.is_empty(), "granted to nobody");
}

/// A client that knew the tokens' base before the servers were restored, and a rival that lifted it since.
pub async fn grant_under_another_base() {
    let fixture = Fixture::with(EtcdOptions::new(), |config| config.op_timeout = SOON).await;
    let rival = fixture.rival().await;
    grant(&fixture.backend, "warm", TTL).await;
    // Its transaction is under way until the base was lifted.
    let late = fixture.proxy.once(When::request().containing(key("n")), Action::Hold);
    let asking = async { grant(&fixture.backend, "n", TTL).await };
    let lifting = async {
        late.hit().await;
        let floor = Token::from_parts(1, 1_000).expect("legal");
        rival.raise_floor(None, floor).await.expect("raised");
        late.release();
        floor
    };
    let (granted, floor) = tokio::join!(asking, lifting);
    assert!(granted.token > floor, "{} was granted below the floor {floor}", granted.token);
}

/// A floor of an acquire, and one of an operator.
pub async fn floors() {
    let fixture = Fixture::new().await;
    let first = grant(&fixture.backend, "a", TTL).await;
    let floor = Token::new(first.token.get() + 60_000_000).expect("legal");
    fixture.backend.raise_floor(None, floor).await.expect("raised");
    assert!(grant(&fixture.backend, "b", TTL).await.token > floor);
    let mut asking = request("c", TTL);
    let floor = Token::new(floor.get() + 60_000_000).expect("legal");
    asking.token_floor = Some(floor);
    assert!(granted(&fixture.backend, &asking).await.token > floor);
}

/// Does `then` while a new waiter waits. Its watch has been open since it was created.
pub async fn wait_while<T>(waiter: &mut dyn Waiter, seen: &Contention, then: impl FnOnce() -> T) {
    let mut waiting = waiter.wait(seen);
    assert!(futures_util::future::poll_immediate(&mut waiting).await.is_none(), "it does not wait");
    drop(then());
    tokio::time::timeout(SOON, waiting).await.expect("it returns");
}

/// A try while the name is free, and somebody stands in line.
pub async fn try_beside_a_line() {
    let fixture = Fixture::new().await;
    let rival = fixture.rival().await;
    let held = grant(&rival, "n", TTL).await;
    let asking = request("n", TTL);
    let _waiter = rival.waiter(&asking).await.expect("a place");
    release(&rival, &held).await;
    assert!(!fixture.has(&key("n")), "the danger: the name is free");
    refusal(&fixture.backend, "n", TTL).await;
    assert!(granted(&rival, &asking).await.token > held.token);
}

/// A waiter whose watch breaks while the holder lets go.
pub async fn release_while_the_watch_is_broken() {
    let fixture = Fixture::new().await;
    let rival = fixture.rival().await;
    let held = grant(&rival, "n", TTL).await;
    let mut waiter = fixture.backend.waiter(&request("n", TTL)).await.expect("a waiter");
    let seen = refusal(&fixture.backend, "n", TTL).await;
    wait_while(&mut *waiter, &seen, || fixture.proxy.reset()).await;
    until("the connection is back", SOON, async || fixture.backend.inspect(&name("n")).await.ok()).await;
    // It does not watch now.
    release(&rival, &held).await;
    let started = now();
    tokio::time::timeout(SOON, waiter.wait(&seen)).await.expect("the release is told");
    let took = now().since(started);
    // A waiter sleeps for 2.5 s at least before it looks by itself.
    assert!(took < Duration::from_secs(2), "it slept through the release: {took:?}");
}

/// A key that cannot be deleted, and its neighbour on the same lease.
pub async fn end_that_is_never_confirmed() {
    let fixture = Fixture::new().await;
    let client = LeaseClient::new(fixture.backend.clone(), &fixture.watchdog);
    let settings = Settings::new().ttl(SHORT);
    let TryAcquire::Granted(neighbour) =
        client.try_acquire(&name("stays"), &settings).await.expect("an answer")
    else {
        panic!("held")
    };
    let stuck = grant(&fixture.backend, "stuck", SHORT).await;
    let before = fixture.leases();
    fixture.backend.keep_ends(true);
    let rival = fixture.rival().await;
    let looks =
        async || rival.inspect(&name("stuck")).await.expect("a look").holders.is_empty().then_some(());
    let (_, took) = until("the name is free", SHORT * 4, looks).await;
    assert!(took > SHORT + SHORT / 2, "the neighbour did not keep it alive: {took:?}");
    assert!(took < SHORT * 3 + Duration::from_secs(1), "{took:?}");
    neighbour.check().expect("still held");
    assert!(fixture.leases().iter().any(|lease| !before.contains(lease)), "nobody moved");
    let seen = rival.inspect(&name("stays")).await.expect("a look");
    assert_eq!(seen.holder().map(|holder| holder.token), Some(neighbour.token()));
    assert!(grant(&rival, "stuck", SHORT).await.token > stuck.token);
    neighbour.release().await.expect("released");
}

/// A configuration with these members of a cluster.
pub fn config_of(cluster: &EtcdCluster, members: &[usize]) -> EtcdConfig {
    let addrs = cluster.addrs();
    let endpoint = |at: &usize| Endpoint { host: addrs[*at].ip().to_string(), port: addrs[*at].port() };
    EtcdConfig::new(members.iter().map(endpoint))
}

/// A leader that is frozen, replaced, and goes on with a keep-alive before it knows. The name must not be free before the
/// deadline of any renewal that was acknowledged.
pub async fn replaced_leader() {
    const HELD: Duration = Duration::from_secs(6);
    let cluster = EtcdCluster::start(&EtcdOptions::new()).expect("apt-get install etcd-server etcd-client");
    let watchdog = Watchdog::start().expect("a watchdog");
    let mut stale = 0;
    // One round does, on a machine with nothing else to do.
    for round in 0..8 {
        let old = cluster.leader();
        let others = [(old + 1) % 3, (old + 2) % 3];
        let connect = async |members: &[usize]| {
            EtcdBackend::connect(config_of(&cluster, members), watchdog.context()).await.expect("connect")
        };
        // Speaks with the old leader alone.
        let (backend, rival) = (connect(&[old]).await, connect(&others).await);
        let asking = request(&format!("round {round}"), HELD);
        let (held, _) = until("a grant", SOON, async || match try_attempt(&backend, &asking).await {
            Ok(Attempt::Granted(grant)) => Some(grant),
            _ => None,
        })
        .await;
        let mut deadline = anchor(&renew(&backend, &held).await) + held.ttl;
        backend.keep_ends(true);
        cluster.members()[old].freeze();
        cluster.leader();
        // Its successor has begun to count the ttl. What the old one extends from here on ends earlier there.
        tokio::time::sleep(HELD / 3).await;
        let renewing = {
            let (backend, renewal) = (backend.clone(), Renewal::new(held.claim(), HELD, now()));
            tokio::spawn(async move { backend.renew(&[renewal]).await.remove(0) })
        };
        // On its way into the buffers of the frozen one.
        tokio::time::sleep(Duration::from_millis(100)).await;
        let (thawed, stale_before) = (now(), backend.sizes().3);
        cluster.members()[old].thaw();
        if let Ok(RenewAnswer::Renewed { anchor, ttl, .. }) = renewing.await.expect("no panic") {
            deadline = deadline.max(anchor + ttl);
            stale = backend.sizes().3 - stale_before;
            // Checked here too: another election restarts every ttl, and would hide it from the check below.
            assert!(stale == 0 || anchor >= thawed, "the old leader's keep-alive is the anchor");
        }
        let (freed, _) = until("the name is free", HELD * 4, async || {
            let seen = rival.inspect(&held.name).await.ok()?;
            seen.holders.is_empty().then(now)
        })
        .await;
        assert!(freed >= deadline, "free {:?} before the deadline that was told", deadline.since(freed));
        if stale > 0 {
            break;
        }
    }
    println!("{stale} keep-alives were not believed");
    assert!(stale > 0, "the danger: no old leader has answered a keep-alive");
}

/// A leader is frozen until its own countdown of every lease has ended. When it continues it revokes them, though its
/// successor kept them alive (etcd's issue 15247). No name that was renewed meanwhile may go with them.
pub async fn revoking_leader() {
    const HELD: Duration = Duration::from_secs(6);
    // The server revokes 16 leases at a time. Those that it proposes while it still believes to lead time out after 7 s;
    // the rest goes to its successor. So these expire first.
    const AHEAD: usize = 16;
    const REVOKED_WITHIN: Duration = Duration::from_secs(10);
    let cluster = EtcdCluster::start(&EtcdOptions::new()).expect("apt-get install etcd-server etcd-client");
    let watchdog = Watchdog::start().expect("a watchdog");
    let old = cluster.leader();
    let others = [(old + 1) % 3, (old + 2) % 3];
    let backend =
        EtcdBackend::connect(config_of(&cluster, &others), watchdog.context()).await.expect("connect");
    let mut plain = Client::connect([cluster.addrs()[others[0]].to_string()], None).await.expect("connect");
    let lease_of = async |plain: &mut Client| {
        plain.get(key("n"), None).await.expect("read").kvs().first().map(|kv| kv.lease())
    };
    let held = grant(&backend, "n", HELD).await;
    let first = lease_of(&mut plain).await.expect("granted");
    for _ in 0..AHEAD {
        plain.lease_grant(3, None).await.expect("granted");
    }
    // As any other client holds a lease: kept alive under whoever leads. It expires last.
    let witness = plain.lease_grant(7, None).await.expect("granted").id();
    renew(&backend, &held).await;
    cluster.members()[old].freeze();
    let frozen = now();
    assert_ne!(cluster.leader(), old, "the danger: another one leads");

    // Renews both for so long, or until the witness is revoked; returns whether it was.
    let mut keep_until = async |end| {
        while now() < end {
            let answer = backend.renew(&[Renewal::new(held.claim(), HELD, now())]).await.remove(0);
            assert!(!matches!(answer, Ok(RenewAnswer::Lost(_))), "a renewed name is lost: {answer:?}");
            let kept = tokio::time::timeout(HELD / 6, plain.lease_keep_alive(witness)).await;
            if matches!(kept, Ok(Err(error)) if error.to_string().contains("not found")) {
                return true;
            }
            tokio::time::sleep(HELD / 12).await;
        }
        false
    };
    assert!(!keep_until(frozen + Duration::from_secs(8)).await, "the successor keeps the witness");
    cluster.members()[old].thaw();
    let is_revoked = keep_until(now() + REVOKED_WITHIN).await;
    println!("the old leader revoked a lease that was kept alive: {is_revoked}");
    // It is a race with stepping down: 3.4.23 revoked in 15 of 16 runs on a busy machine. So that the danger is always there:
    let _ = plain.lease_revoke(first).await;
    assert!(lease_of(&mut plain).await.is_some(), "the name is free before the deadline that was told");
}
