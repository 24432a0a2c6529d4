//! Faults that users of etcd have met, by their ids in `dev/evidence/field-cases.md`, which are about etcd alone.

use std::time::Duration;

use leasehold_core::{Lease, LeaseBackend, LeaseClient};
use leasehold_etcd::etcd_client::Client;
use tokio::task::JoinHandle;

use crate::support::*;

/// Above all that a wait here takes, for slow machines.
const PATIENCE: Duration = Duration::from_secs(30);

/// Queues the fixture's client for the name `n`, as the only waiter that `rival` sees.
async fn waiting(fixture: &Fixture, rival: &dyn LeaseBackend) -> JoinHandle<Lease> {
    join_line(rival, &LeaseClient::new(fixture.backend.clone(), &fixture.watchdog), 1).await
}

/// The etcd lease under a name's key, as etcdctl writes it.
fn lease_of(fixture: &Fixture, text: &str) -> String {
    let fields = fixture.server.must(["get", &key(text), "-w", "fields"]);
    let id = fields.lines().find_map(|line| line.strip_prefix("\"Lease\" : ")).expect("a lease");
    format!("{:x}", id.trim().parse::<i64>().expect("a number"))
}

/// B36: whoever waits may find the etcd lease of its process revoked when its turn comes. It is granted on a live one.
#[tokio::test(flavor = "multi_thread")]
async fn a_waiter_whose_shared_lease_ends_is_granted_on_a_live_one() {
    let fixture = Fixture::new().await;
    let rival = fixture.rival().await;
    let held = grant(&rival, "n", TTL).await;
    // What a grant to the waiter's process would join.
    grant(&fixture.backend, "other", TTL).await;
    let waiting = waiting(&fixture, &rival).await;
    let shared = lease_of(&fixture, "other");
    assert_ne!(shared, lease_of(&fixture, "n"), "the holder has another");
    fixture.server.must(["lease", "revoke", &shared]);
    assert!(!fixture.has(&key("other")), "the danger was there");
    release(&rival, &held).await;
    let lease = tokio::time::timeout(PATIENCE, waiting).await.expect("its turn came").expect("no panic");
    lease.check().expect("held");
    let live = lease_of(&fixture, "n");
    assert_ne!(live, shared);
    let said = fixture.server.must(["lease", "timetolive", &live]);
    assert!(said.contains("remaining(") && !said.contains("expired"), "{said}");
    let seen = rival.inspect(&name("n")).await.expect("a look");
    assert_eq!(seen.holder().map(|holder| holder.token), Some(lease.token()));
    lease.release().await.expect("released");
}

/// B41: a waiter watches one key. What goes on beside it under the same prefix costs it no request.
#[tokio::test(flavor = "multi_thread")]
async fn a_waiter_does_not_hear_its_neighbours() {
    let fixture = Fixture::new().await;
    let rival = fixture.rival().await;
    let held = grant(&rival, "n", TTL).await;
    let waiting = waiting(&fixture, &rival).await;
    // Not by `etcdctl`, which takes longer for them all than the lease lives where the machine is busy.
    let others = Client::connect([fixture.server.addr().to_string()], None).await.expect("connect");
    let mut others = others.kv_client();
    let (before, _) = fixture.backend.counters();
    for n in 0..150 {
        // Before it, after it and below it.
        for neighbour in ["m", "n0", "n/x"] {
            if n % 3 == 0 || neighbour == "n0" {
                others.put(key(neighbour), n.to_string(), None).await.expect("written");
            }
        }
    }
    assert!(!waiting.is_finished(), "it gave up, or was granted beside a holder");
    // Servers tell in order: whoever has heard of this end has heard all before it that it watches.
    release(&rival, &held).await;
    let lease = tokio::time::timeout(PATIENCE, waiting).await.expect("its turn came").expect("no panic");
    let (after, _) = fixture.backend.counters();
    println!("250 writes beside it, {} requests of the waiter", after - before);
    // Its turn takes some, and it may look by itself every few seconds.
    assert!(after - before < 50, "{} requests", after - before);
    lease.release().await.expect("released");
}

/// B69: a restart gives a dead holder's lease its whole time again. The next one is granted then, and never early.
#[tokio::test(flavor = "multi_thread")]
async fn a_restart_delays_the_next_holder_and_hurries_nobody() {
    const HELD_FOR: Duration = Duration::from_secs(3);
    let fixture = Fixture::new().await;
    let rival = fixture.rival().await;
    let asked = now();
    let held = grant(&fixture.backend, "n", HELD_FOR).await;
    // Dead as its store sees it: nothing of it arrives any more.
    fixture.proxy.black_hole();
    // Most of its time passes: that is what the restart gives it again.
    tokio::time::sleep(HELD_FOR * 6 / 10).await;
    fixture.server.kill();
    fixture.server.restart().expect("a start");
    // One owner: a grant whose answer was lost is its own at the next try.
    let request = request("n", TTL);
    let next = async || try_attempt(&rival, &request).await.ok().and_then(granted_at);
    let ((next, at), _) = until("the name is free", PATIENCE, next).await;
    assert!(next.token > held.token);
    let took = at.since(asked);
    assert!(took >= HELD_FOR, "granted beside a holder after {took:?}");
    // A whole ttl again from the restart; the servers look twice a second, and they have to start.
    assert!(took <= HELD_FOR * 3 + Duration::from_secs(6), "{took:?}");
}

fn granted_at(attempt: leasehold_core::Attempt) -> Option<(leasehold_core::Grant, leasehold_core::BootTime)> {
    match attempt {
        leasehold_core::Attempt::Granted(grant) => Some((grant, now())),
        leasehold_core::Attempt::Held(_) => None,
    }
}

/// B60: etcd forgets its logins after a while. The next call logs in again.
#[tokio::test(flavor = "multi_thread")]
async fn a_login_that_ran_out_is_made_anew() {
    let options = with_logins().arg("--auth-token-ttl").arg("1").arg("--log-level").arg("info");
    let server = options.start().expect("apt-get install etcd-server etcd-client");
    server.add_user("leasehold", "secret", "leasehold/");
    server.enable_auth();
    let mut config = config(server.addr());
    config.user = Some("leasehold".to_owned());
    config.password = Some(leasehold_etcd::Secret::new("secret"));
    let watchdog = leasehold_core::Watchdog::start().expect("a watchdog");
    let backend = leasehold_etcd::EtcdBackend::connect(config, watchdog.context()).await.expect("connected");
    // Nothing is called meanwhile: the server drops the login a second after its last use.
    let forgotten = || server.log().matches("deleted a simple token").count();
    let runs_out = async || {
        let before = forgotten();
        until("the login runs out", PATIENCE, async || (forgotten() > before).then_some(())).await;
    };
    for round in 0..3 {
        let held = grant(&backend, "n", TTL).await;
        runs_out().await;
        renew(&backend, &held).await;
        runs_out().await;
        assert!(matches!(release(&backend, &held).await, leasehold_core::Released::Released), "{round}");
    }
}
