//! One holder at a time (I1).

use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use leasehold_core::{
    Attempt, Claim, Expiry, Grant, HolderView, LeaseBackend, ReleaseRequest, Token, TryAcquire,
};

use crate::case::{check, in_time, take};
use crate::history::Recorder;
use crate::{Bench, Failed, Node};

/// I1: while a grant is unexpired, every other owner is refused the name.
pub(crate) async fn second_holder_is_refused(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let name = bench.name();
    let grant = a.grant(&name, a.long_ttl()).await?;
    b.refused(&name, b.long_ttl()).await?;
    a.refused(&name, a.long_ttl()).await?;
    a.release(&grant.claim()).await?;
    b.grant(&name, b.ttl()).await?;
    Ok(())
}

/// I1: while a lease is held, `try_acquire` returns `Held` to everyone else and does not disturb the holder.
pub(crate) async fn client_is_refused_beside_a_lease(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let name = bench.name();
    let settings = a.settings().ttl(a.long_ttl());
    let lease = a.lease(&name, &settings).await?;
    for node in [&a, &b] {
        let answer = node.client.try_acquire(&name, &settings).await?;
        check!(
            matches!(answer, TryAcquire::Held(_)),
            "expected `Held` while a lease is held, but a second one was granted"
        );
    }
    lease.check()?;
    lease.release_grant().await?;
    drop(b.lease(&name, &settings).await?);
    Ok(())
}

/// A refusal gives the holder's token and fingerprint, and an upper bound for its remaining time.
pub(crate) async fn refusal_tells_who_and_how_long(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let name = bench.name();
    let grant = a.grant(&name, a.long_ttl()).await?;
    let seen = b.refused(&name, b.ttl()).await?;
    let holder = shown_holder(seen.holder.as_ref(), &grant)?;
    check_remaining(seen.remaining, &grant)?;
    let left = holder.remaining;
    check!(
        left.is_none_or(|left| left <= grant.ttl),
        "got {left:?} remaining for the holder, expected at most its TTL of {:?}",
        grant.ttl
    );
    Ok(())
}

/// The holder that a store shows, which must be that of `grant`.
#[track_caller]
pub(super) fn shown_holder<'a>(
    shown: Option<&'a HolderView>,
    grant: &Grant,
) -> Result<&'a HolderView, Failed> {
    let holder = take!(shown, Some(h) => h, "expected a holder to be shown, got");
    check!(
        holder.token == grant.token,
        "got token {}, expected the holder's token {}",
        holder.token,
        grant.token
    );
    check!(
        holder.fingerprint == grant.owner.fingerprint(),
        "expected the holder's fingerprint, got {}",
        holder.fingerprint
    );
    Ok(holder)
}

#[track_caller]
pub(super) fn check_remaining(left: Option<Duration>, grant: &Grant) -> Result<(), Failed> {
    let left = take!(left, Some(left) => left, "expected a remaining time, got");
    check!(
        !left.is_zero() && left <= grant.ttl,
        "got {left:?} remaining, expected more than zero and at most the TTL of {:?}",
        grant.ttl
    );
    Ok(())
}

/// B03, I1, I2: when 32 tasks race for one name, only one holds it at a time, and each grant has a larger token than
/// the last.
pub(crate) async fn racing_tasks_are_inside_one_by_one(bench: Bench) -> Result<(), Failed> {
    const TASKS: usize = 32;
    const ROUNDS: usize = 100;
    /// Where a store is slow, the race ends early, with so many grants at least.
    const TIME: Duration = Duration::from_secs(4);
    const GRANTS_MIN: usize = 20;
    /// A slow store on a busy machine is waited for no longer: that is a grant in a second.
    const TIME_MAX: Duration = Duration::from_secs(20);
    /// Who was refused asks again at the next release, and when that does not come so soon: the store may have freed the
    /// name only after it answered.
    const NAP: Duration = Duration::from_millis(100);
    // After each release everybody asks once: a store is asked no more often for being fast.
    const { assert!(TASKS * ROUNDS * (TASKS + 1) * 2 < Recorder::EVENTS_MAX) };
    let (a, b) = bench.pair().await?;
    let name = bench.name();
    let inside = Arc::new(AtomicBool::new(false));
    let refusals = Arc::new(AtomicU32::new(0));
    let tokens = Arc::new(Mutex::new(Vec::<Token>::new()));
    let releases = tokio::sync::watch::Sender::new(());
    let began = Instant::now();
    let (done, race) = tokio::sync::oneshot::channel();
    let mut tasks = tokio::task::JoinSet::new();
    // The case has one thread, and a race needs more.
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(4).enable_all().build()?;
    for task in 0..TASKS {
        let node: Node = if task % 2 == 0 { a.clone() } else { b.clone() };
        let (name, inside, refusals, tokens) =
            (name.clone(), Arc::clone(&inside), Arc::clone(&refusals), Arc::clone(&tokens));
        let (releases, mut released) = (releases.clone(), releases.subscribe());
        let racer = async move {
            let mut rounds = 0;
            let goes_on = || {
                let enough = tokens.lock().expect("no panic under it").len() >= GRANTS_MIN;
                began.elapsed() < if enough { TIME } else { TIME_MAX }
            };
            while rounds < ROUNDS && goes_on() {
                // A release from here on is not missed.
                released.mark_unchanged();
                let request = node.request(&name, node.long_ttl());
                let attempt = match node.store.acquire(&request).await {
                    // So many tasks on a busy machine may outlast a call's time limit. It may have been granted.
                    Err(error) if error.is_retryable() => {
                        node.retries.note(&error);
                        give_back(&node, &request.claim()).await?;
                        continue;
                    }
                    attempt => attempt?,
                };
                match attempt {
                    Attempt::Held(_) => {
                        refusals.fetch_add(1, Ordering::Relaxed);
                        // Whether it came or not, it is time to ask again.
                        let _ = tokio::time::timeout(NAP, released.changed()).await;
                    }
                    Attempt::Granted(grant) => {
                        rounds += 1;
                        check!(
                            !inside.swap(true, Ordering::SeqCst),
                            "expected one holder at a time, but a task was granted the name while another held it"
                        );
                        tokens.lock().expect("no panic under it").push(grant.token);
                        tokio::task::yield_now().await;
                        check!(
                            inside.swap(false, Ordering::SeqCst),
                            "expected one holder at a time, but another task held the name during this grant"
                        );
                        give_back(&node, &grant.claim()).await?;
                        releases.send_replace(());
                        // The others were woken: they come first as often as not.
                        tokio::task::yield_now().await;
                    }
                }
            }
            Ok::<(), Failed>(())
        };
        tasks.spawn_on(racer, runtime.handle());
    }
    runtime.spawn(async move { done.send(tasks.join_all().await) });
    let raced = race.await;
    // Before anything fails: a runtime must not be dropped within another.
    runtime.shutdown_background();
    // A racer's timeout must not hide another's safety failure.
    let failures = raced?.into_iter().filter_map(Result::err);
    if let Some(failed) = failures.max_by_key(|failed| failed.kind().gravity()) {
        return Err(failed);
    }
    let tokens = tokens.lock().expect("no panic under it");
    let refusals = refusals.load(Ordering::Relaxed);
    if let Some([before, after]) = tokens.windows(2).find(|pair| pair[0] >= pair[1]) {
        return Err(Failed::new(format!(
            "expected increasing tokens, but {after} was granted after {before}"
        )));
    }
    // The danger was there.
    in_time!(refusals > 0, "expected contention, but no attempt was refused during {} grants", tokens.len());
    in_time!(
        tokens.len() >= GRANTS_MIN,
        "expected at least {GRANTS_MIN} grants within {TIME_MAX:?}, got {}",
        tokens.len()
    );
    Ok(())
}

/// Releases a claim, a few times over where the store is too busy to answer.
async fn give_back(node: &Node, claim: &Claim) -> Result<(), Failed> {
    const TRIES: usize = 10;
    for _ in 1..TRIES {
        match node.store.release(&ReleaseRequest::new(claim.clone(), node.context().now())).await {
            Err(error) if error.is_retryable() => {
                node.retries.note(&error);
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            released => return Ok(released.map(drop)?),
        }
    }
    node.release(claim).await.map(drop)
}

/// B72: a grant expires by its own TTL, not by the shorter TTL of a rival's request.
pub(crate) async fn rival_with_a_shorter_ttl_does_not_steal(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let name = bench.name();
    let grant = a.grant(&name, a.long_ttl()).await?;
    let end = grant.anchor + b.ttl() * 2;
    let mut tries = 0;
    while bench.now() < end {
        b.refused(&name, b.profile().ttl_min).await?;
        tries += 1;
        bench.pass(b.ttl() / 4).await;
    }
    in_time!(tries >= 4, "expected at least 4 attempts within two TTLs, but only {tries} completed");
    Ok(())
}

/// An owner that repeats its acquire gets its own grant again, with the same token. If a session keeps the grant,
/// another session that asks for the same owner is refused (CURATOR-604), because it could not keep the grant alive.
pub(crate) async fn same_owner_gets_the_same_token(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let request = a.request(&bench.name(), a.long_ttl());
    let first = a.granted(&request).await?;
    if a.profile().expiry != Expiry::Ttl {
        for _ in 0..2 {
            let again = a.granted(&request).await?;
            check!(
                again.token == first.token,
                "got token {} for the same owner, expected its token {} again",
                again.token,
                first.token
            );
            if let Attempt::Granted(other) = b.attempt(&request).await? {
                check!(
                    a.profile().expiry == Expiry::Mixed,
                    "expected a refusal for another session with the same owner ID, but it was granted"
                );
                check!(
                    other.token == first.token,
                    "got token {} for the same owner, expected its token {} again",
                    other.token,
                    first.token
                );
            }
            let renewed = a.renew(&first.claim(), a.long_ttl()).await?;
            take!(renewed, leasehold_core::RenewAnswer::Renewed { .. } => (), "expected `Renewed` after another session's attempt, got");
        }
        b.refused(&request.name, b.ttl()).await?;
        return Ok(());
    }
    // Also over another connection: the owner decides, not who carries it.
    for node in [&a, &b, &a] {
        let again = node.granted(&request).await?;
        check!(
            again.token == first.token,
            "got token {} for the same owner, expected its token {} again",
            again.token,
            first.token
        );
    }
    b.refused(&request.name, b.ttl()).await?;
    Ok(())
}

/// A refused acquire does not extend the holder's grant, and does not block the name after the release.
pub(crate) async fn refused_try_leaves_nothing(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let name = bench.name();
    let grant = a.grant(&name, a.long_ttl()).await?;
    for _ in 0..10 {
        b.refused(&name, b.profile().ttl_max).await?;
    }
    let left = a.store_inspect(&name).await?.free_in;
    check!(
        left.is_some_and(|left| left <= grant.ttl),
        "got {left:?} remaining, expected more than zero and at most the TTL of {:?}",
        grant.ttl
    );
    a.release(&grant.claim()).await?;
    check!(
        a.is_free(&name).await?.is_some(),
        "expected a free name after the release, but a refused attempt blocks it"
    );
    Ok(())
}
