//! What a holder sees when the store or the way to it fails (I3, I5, I6).

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Waker};
use std::time::Duration;

use leasehold_core::{
    BackendError, Effect, ErrorKind, LeaseBackend, LeaseState, LostCause, ReleaseRequest, Released,
    RenewAnswer, Renewal,
};

use super::{SOON, becomes_free, deadline, stays_taken};
use crate::case::{check, in_time, take};
use crate::failure::answered;
use crate::{Bench, Failed, Fate, Fault, Node, Op};

/// B20, I3: a holder whose renewals get no response learns of its loss at its deadline, before anyone else is granted
/// the name.
pub(crate) async fn cut_off_holder_is_told_on_time(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let name = bench.name();
    let lease = a.lease(&name, &a.settings()).await?;
    bench.pass(a.ttl()).await;
    a.store.set(Op::Renew, Fate::DropRequest);
    let cut = bench.now();
    let until = deadline(&lease)?;
    let states = lease.states();
    let cancelled = lease.cancelled();
    let mut rival = None;
    let mut told = None;
    let both = async || {
        if told.is_none() && states.borrow().is_loss() && cancelled.is_cancelled() {
            told = Some(bench.now());
        }
        if rival.is_none() && b.is_free(&name).await?.is_some() {
            rival = Some(bench.now());
            check!(
                lease.check().is_err(),
                "expected the lease to be lost first, but it was valid when a rival was granted the name"
            );
        }
        Ok((told.is_some() && rival.is_some()).then_some(()))
    };
    bench
        .until("the holder learns of its loss and a rival is granted the name", a.ttl() * 2 + SOON, both)
        .await?;
    let told = told.unwrap_or(cut);
    // A renewal on its way at the cut may have moved the deadline once more, never beyond a ttl.
    check!(
        told >= until.before(a.ttl() / 10),
        "expected the loss at the deadline, but it was reported {:?} earlier",
        until.since(told)
    );
    in_time!(
        told <= cut + a.ttl() + SOON,
        "expected the loss within one TTL of the outage, but it was reported after {:?}",
        told.since(cut)
    );
    // In real time the two are looked at one after the other; the check above is never late.
    let in_order = told <= rival.unwrap_or(cut) || bench.manual().is_none();
    check!(in_order, "expected the loss to be reported before the rival's grant, but it came later");
    let over = lease.check().err().map(|over| over.state);
    check!(matches!(over, Some(LeaseState::Lost(_))), "expected the lease to be lost, but it is {over:?}");
    Ok(())
}

/// B15: a lease survives repeated outages of a quarter of its TTL, each when a renewal is due.
pub(crate) async fn five_short_cuts_lose_nothing(bench: Bench) -> Result<(), Failed> {
    const CUTS: usize = 5;
    let (a, b) = bench.pair().await?;
    let name = bench.name();
    let lease = a.lease(&name, &a.settings()).await?;
    for cut in 1..=CUTS {
        let before = a.store.count(Op::Renew);
        // A link that is cut is silent, or refuses.
        a.store.set(Op::Renew, if cut % 2 == 0 { Fate::Refuse } else { Fate::DropRequest });
        let met = || a.store.count(Op::Renew) > before;
        bench.until_true("a renewal is attempted during the outage", a.ttl(), met).await?;
        bench.pass(a.ttl() / 4).await;
        let until = Some(deadline(&lease)?);
        a.store.set(Op::Renew, Fate::Pass);
        let renewed = || lease.valid_until() > until || lease.state().is_over();
        bench.until_true("the lease is renewed after the outage", a.ttl(), renewed).await?;
        lease.check()?;
        b.refused(&name, b.ttl()).await?;
    }
    lease.release_grant().await?;
    Ok(())
}

/// Set while work is under way.
struct AtWork(Arc<AtomicBool>);

impl AtWork {
    fn begin(flag: &Arc<AtomicBool>) -> Self {
        flag.store(true, Ordering::SeqCst);
        AtWork(Arc::clone(flag))
    }
}

impl Drop for AtWork {
    fn drop(&mut self) {
        self.0.store(false, Ordering::SeqCst);
    }
}

/// I1, I6: when renewals fail for longer than the TTL, the holder's work has stopped before a rival is granted the
/// name.
pub(crate) async fn work_has_ended_when_a_rival_begins(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    ends_before_a_rival_begins(&bench, &a, &b, || a.store.set(Op::Renew, Fate::DropRequest)).await
}

/// Work under a lease of `a` ends within a ttl after `cut`, and before `b` is granted the name.
pub(super) async fn ends_before_a_rival_begins(
    bench: &Bench,
    a: &Node,
    b: &Node,
    cut: impl FnOnce(),
) -> Result<(), Failed> {
    let name = bench.name();
    // So long before the end that whoever is woken then has run.
    let lease = Arc::new(a.lease(&name, &a.settings().stop_margin(a.ttl() / 8)).await?);
    let held = Arc::clone(&lease);
    let token = lease.token();
    let at_work = Arc::new(AtomicBool::new(false));
    let (flag, context) = (Arc::clone(&at_work), a.context());
    let working = tokio::spawn(async move {
        let ended = lease
            .run(async {
                let _at_work = AtWork::begin(&flag);
                std::future::pending::<()>().await;
            })
            .await;
        (lease, ended.is_err(), context.now())
    });
    bench.until_true("the work begins", SOON, || at_work.load(Ordering::SeqCst)).await?;
    bench.pass(a.ttl()).await;
    in_time!(
        at_work.load(Ordering::SeqCst),
        "expected the work to continue while renewals succeed, but it was stopped"
    );
    let cut_at = bench.now();
    cut();
    let (client, settings, flag) = (b.client.clone(), b.settings(), Arc::clone(&at_work));
    let rival = tokio::spawn(async move {
        let lease = client.acquire(&name, &settings, leasehold_core::Wait::Forever).await;
        lease.map(|lease| (lease, flag.load(Ordering::SeqCst), held.check().is_ok()))
    });
    bench.until_true("the rival is granted the name", a.ttl() * 2 + SOON, || rival.is_finished()).await?;
    let (next, overlaps, was_valid) = rival.await??;
    let message = "expected the work to stop first, but a rival was granted the name while it still ran";
    // If the holder knew of its loss, its task may just not have been scheduled in time.
    check!(!overlaps || !(was_valid || bench.manual().is_some()), "{message}");
    in_time!(!overlaps, "{message}");
    check!(next.token() > token, "expected a token above {token}, got {}", next.token());
    bench.until_true("the work is stopped", SOON, || working.is_finished()).await?;
    let (lease, was_stopped, ended_at) = working.await?;
    check!(
        was_stopped && lease.check().is_err(),
        "the work was not stopped, or its lease is {:?}",
        lease.state()
    );
    let took = ended_at.since(cut_at);
    in_time!(
        took <= bench.patient(a.ttl()),
        "expected the work to stop within one TTL of the outage, but it took {took:?}"
    );
    Ok(())
}

/// I6: a process that was paused for two TTLs finds its lease lost at the first check, with the length of the pause.
pub(crate) async fn standstill_is_told_with_its_length(bench: Bench) -> Result<(), Failed> {
    let (a, stand_still) = bench.node_that_stands_still().await?;
    let asked = bench.now();
    let lease = a.lease(&bench.name(), &a.settings()).await?;
    bench.settle().await;
    let from = bench.now();
    let still = stand_still(a.ttl() * 2).await;
    let over = lease.check().err();
    let stood = bench.now().since(from);
    drop(still);
    let state = take!(over, Some(over) => over.state, "expected a lost lease after a pause of two TTLs, but it is valid");
    let paused = take!(&state, LeaseState::Lost(LostCause::Paused { paused }) => *paused, "expected `Lost(Paused)`, got");
    // The pause counts from when the watchdog last ran, which may be as early as the request.
    let most = stood + from.since(asked);
    check!(
        paused <= most && paused > stood / 2,
        "expected a reported pause of about {stood:?}, got {paused:?}"
    );
    Ok(())
}

/// The loss of a lease is reported once, and its cause never changes.
pub(crate) async fn loss_is_told_once(bench: Bench) -> Result<(), Failed> {
    let a = bench.node().await?;
    let lease = a.lease(&bench.name(), &a.settings()).await?;
    let mut states = lease.states();
    let log = tokio::spawn(async move {
        let mut log = Vec::new();
        // Ends with the guard, which is the last to know the states.
        while states.changed().await.is_ok() {
            log.push(states.borrow_and_update().clone());
        }
        log
    });
    a.store.set(Op::Renew, Fate::Refuse);
    bench.until_true("the lease is lost", a.ttl() + SOON, || lease.state().is_over()).await?;
    let over = lease.lost().await;
    a.store.open();
    bench.pass(a.ttl()).await;
    let again = lease.lost().await;
    check!(over == again, "expected one cause of the loss, got {over:?} and then {again:?}");
    lease.release_grant().await?;
    bench.until_true("the stream of states ends", SOON, || log.is_finished()).await?;
    let log = log.await?;
    let losses = log.iter().filter(|state| state.is_over()).count();
    check!(
        losses == 1 && log.last() == Some(&over.state),
        "expected exactly one loss, as the last state, got {log:?}"
    );
    Ok(())
}

/// I6: the first `check` after a pause beyond the deadline fails, even if the watchdog has not run yet.
pub(crate) async fn first_look_after_a_pause_fails(bench: Bench) -> Result<(), Failed> {
    let a = bench.node().await?;
    // Where time is virtual the clock thread may be faster: often enough it is not.
    let rounds = if bench.manual().is_some() { 50 } else { 3 };
    // No renewal arrives, so that none is faster than the pause.
    a.store.set(Op::Renew, Fate::DropRequest);
    for _ in 0..rounds {
        let lease = a.lease(&bench.name(), &a.settings()).await?;
        bench.jump(a.ttl()).await;
        check!(lease.check().is_err(), "expected `check` to fail after a pause of one TTL, but it passed");
        check!(
            lease.remaining().is_zero(),
            "expected no remaining time after the deadline, got {:?}",
            lease.remaining()
        );
        check!(lease.state().is_loss(), "expected the lease to be lost, but it is {:?}", lease.state());
    }
    Ok(())
}

/// I6, B21: a renewal's response that arrives after the deadline does not make the lease valid again.
pub(crate) async fn late_reply_resurrects_nothing(bench: Bench) -> Result<(), Failed> {
    let a = bench.node().await?;
    let settings = a.settings().attempt_timeout(a.ttl() / 5 * 2).renew_every(a.ttl() / 2);
    let lease = a.lease(&bench.name(), &settings).await?;
    // Refused until less is left than an attempt may take: one that is held up then is still under way at the deadline.
    a.store.set(Op::Renew, Fate::Refuse);
    bench.until_true("the deadline approaches", a.ttl(), || lease.remaining() < a.ttl() / 10 * 3).await?;
    let refused = a.store.count(Op::Renew);
    a.store.set(Op::Renew, Fate::HoldReply);
    let held = || a.store.count(Op::Renew) > refused;
    bench.until_true("a renewal is sent whose response is delayed", a.ttl(), held).await?;
    lease.check()?;
    bench.until_true("the lease is lost", a.ttl(), || lease.check().is_err()).await?;
    let state = lease.state();
    a.store.open();
    bench.pass(a.ttl() / 4).await;
    check!(lease.check().is_err(), "expected the lease to stay lost, but the late response made it valid");
    check!(lease.state() == state, "expected the state to stay {state:?}, got {:?}", lease.state());
    let renewals = a.store.count(Op::Renew);
    bench.pass(a.ttl() * 2).await;
    check!(a.store.count(Op::Renew) == renewals, "expected no renewal after the loss, but one was sent");
    Ok(())
}

/// B62: if the store loses a record, the next renewal reports the loss without recreating it, and the next token is
/// still larger.
pub(crate) async fn lost_record_is_told_and_tokens_rise(bench: Bench) -> Result<(), Failed> {
    /// A token that is further ahead does not follow the clock.
    const AHEAD_MAX: Duration = Duration::from_secs(10);
    let (a, b) = bench.pair().await?;
    let name = bench.name();
    let lease = a.lease(&name, &a.settings()).await?;
    // Only the clock remembers a lost token, and a model case may have raised the floor a few seconds beyond it.
    let ahead =
        Duration::from_micros(lease.token().native().saturating_sub(a.context().clock().unix_micros()));
    bench.pass(a.ttl() / 8 + if ahead <= AHEAD_MAX { ahead } else { Duration::ZERO }).await;
    bench.inject(Fault::LoseRecord, &name).await?;
    let told = || lease.state().is_over();
    bench.until_true("the holder learns of its loss", a.ttl(), told).await?;
    let state = lease.state();
    check!(matches!(state, LeaseState::Lost(_)), "expected the lease to be lost, but it is {state:?}");
    let next = take!(b.is_free(&name).await?, Some(token) => token, "expected a grant after the record was lost, but a renewal recreated it");
    check!(next > lease.token(), "expected a token above {}, got {next}", lease.token());
    Ok(())
}

/// B117: a record that leasehold did not write gives a `Corrupt` error, is never granted, and is not changed by any
/// call.
pub(crate) async fn corrupt_record_is_a_typed_error(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let name = bench.name();
    let grant = a.grant(&name, a.long_ttl()).await?;
    bench.inject(Fault::CorruptRecord, &name).await?;
    let is_refused = async || {
        let request = b.request(&name, b.ttl());
        let error =
            take!(b.store.acquire(&request).await, Err(e) => e, "expected `Corrupt` from `acquire`, got");
        corrupt("acquire", &error)?;
        let error =
            take!(b.store.inspect(&name).await, Err(e) => e, "expected `Corrupt` from `inspect`, got");
        corrupt("inspect", &error)
    };
    is_refused().await?;
    let renewals = [Renewal::new(grant.claim(), a.ttl(), bench.now())];
    let mut answers = a.store.renew(&renewals).await;
    check!(answers.len() == 1, "expected one result for one renewal, got {}", answers.len());
    match answers.remove(0) {
        Err(error) => corrupt("renew", &error)?,
        // A store that compares and writes in one step finds nothing of the owner's.
        Ok(RenewAnswer::Lost(_)) => {}
        Ok(other) => {
            return Err(Failed::new(format!("expected `Corrupt` or `Lost` from `renew`, got {other:?}")));
        }
    }
    match a.store.release(&ReleaseRequest::new(grant.claim(), bench.now())).await {
        Err(error) => corrupt("release", &error)?,
        Ok(Released::NotHeld { by: None } | Released::AlreadyReleased) => {}
        Ok(other) => {
            return Err(Failed::new(format!(
                "expected `release` to fail as `Corrupt` or do nothing, got {other:?}"
            )));
        }
    }
    // Neither call changed it: people can look at what it is.
    is_refused().await
}

/// What an error says of a record that leasehold did not write: nothing was done.
fn corrupt(op: &str, error: &BackendError) -> Result<(), Failed> {
    if error.kind() != ErrorKind::Corrupt {
        return Err(Failed::unexpected(&format!("`Corrupt` from `{op}`"), error));
    }
    check!(error.effect() == Effect::None, "expected `Effect::None` from `{op}`, got {error:?}");
    Ok(())
}

/// What an error must say when the store did what was asked and its reply was lost.
fn unknown(error: &BackendError) -> Result<(), Failed> {
    check!(error.effect() == Effect::Unknown, "expected an error with `Effect::Unknown`, got {error:?}");
    check!(error.is_retryable(), "expected a retryable error, got {error:?}");
    Ok(())
}

/// I5: if the response to a batch is lost, each affected renewal fails with an unknown effect, and no lease is lost.
pub(crate) async fn renewals_without_a_reply_are_unknown(bench: Bench) -> Result<(), Failed> {
    let a = bench.node().await?;
    let mut renewals = Vec::new();
    for _ in 0..3.min(a.profile().batch_max) {
        let grant = a.grant(&bench.name(), a.long_ttl()).await?;
        renewals.push(Renewal::new(grant.claim(), a.long_ttl(), bench.now()));
    }
    let broken = renewals.len() / 2;
    bench.inject(Fault::LoseNextReply, &renewals[broken].claim.name).await?;
    let answers = a.store.renew(&renewals).await;
    check!(
        answers.len() == renewals.len(),
        "got {} results for {} renewals, expected one each",
        answers.len(),
        renewals.len()
    );
    for (i, answer) in answers.into_iter().enumerate() {
        match answer {
            Err(error) => unknown(&error)?,
            // Stores that renew one by one know of the others.
            Ok(RenewAnswer::Renewed { .. }) if i != broken => {}
            Ok(other) => {
                return Err(Failed::new(format!(
                    "expected an error for renewal {i}, whose response was lost, got {other:?}"
                )));
            }
        }
    }
    for answer in a.store.renew(&renewals).await {
        take!(answer?, RenewAnswer::Renewed { .. } => (), "expected `Renewed` when the batch is repeated, got");
    }
    // And the watchdog takes it as one that failed.
    let name = bench.name();
    let lease = a.lease(&name, &a.settings()).await?;
    bench.inject(Fault::LoseNextReply, &name).await?;
    let before = a.store.count(Op::Renew);
    bench.until_true("the renewal is retried", a.ttl(), || a.store.count(Op::Renew) >= before + 2).await?;
    bench.pass(a.ttl() * 2).await;
    lease.check()?;
    lease.release_grant().await?;
    Ok(())
}

/// I5: an acquire or release whose response is lost fails with an unknown effect, and a retry by the same owner finds
/// it applied.
pub(crate) async fn calls_without_a_reply_are_unknown(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let name = bench.name();
    let request = a.request(&name, a.long_ttl());
    bench.inject(Fault::LoseNextReply, &name).await?;
    let error = take!(a.store.acquire(&request).await, Err(error) => error, "expected an error from an acquire whose response was lost, got");
    unknown(&error)?;
    // A request that timed out may never have reached the store.
    let is_applied = error.kind() != ErrorKind::Timeout || b.store_inspect(&name).await?.holder().is_some();
    in_time!(is_applied, "expected only the response to be lost, but the request timed out unapplied");
    b.refused(&name, b.ttl()).await?;
    let grant = a.granted(&request).await?;
    let holder = b.store_inspect(&name).await?.holder().map(|holder| holder.token);
    check!(
        holder == Some(grant.token),
        "expected `inspect` to show the granted token {}, got {holder:?}",
        grant.token
    );
    bench.inject(Fault::LoseNextReply, &name).await?;
    let release = ReleaseRequest::new(grant.claim(), bench.now());
    let error = take!(a.store.release(&release).await, Err(error) => error, "expected an error from a release whose response was lost, got");
    unknown(&error)?;
    take!(a.release(&grant.claim()).await?, Released::AlreadyReleased => (), "expected `AlreadyReleased` from the repeated release, got");
    check!(
        b.is_free(&name).await?.is_some(),
        "expected the name to be free after the release, but it is taken"
    );
    Ok(())
}

/// The runtime of a user, on the thread that asks for it.
fn users_runtime() -> std::io::Result<tokio::runtime::Runtime> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()
}

/// B25: a lease is still renewed while the runtime that created its client is blocked for longer than the TTL.
pub(crate) async fn blocked_runtime_loses_no_lease(bench: Bench) -> Result<(), Failed> {
    let b = bench.node().await?;
    let name = bench.name();
    let (hand_over, taken) = tokio::sync::oneshot::channel();
    let (unblock, blocked) = std::sync::mpsc::channel::<()>();
    let (there, leased) = (bench.clone(), name.clone());
    let holding = tokio::task::spawn_blocking(move || {
        users_runtime()?.block_on(async {
            let a = there.node().await?;
            let lease = a.lease(&leased, &a.settings()).await?;
            let _ = hand_over.send(());
            // The one worker of this runtime is blocked here.
            let _ = blocked.recv();
            lease.check()?;
            Ok::<_, Failed>(())
        })
    });
    // Where there is no lease, the other side says why.
    if taken.await.is_ok() {
        stays_taken(&bench, &b, &name, bench.now() + b.ttl() * 2).await?;
    }
    let _ = unblock.send(());
    holding.await??;
    becomes_free(&bench, &b, &name, SOON).await?;
    Ok(())
}

/// B25: a client keeps renewing and responding after the runtime that created it has shut down.
pub(crate) async fn ended_runtime_loses_no_lease(bench: Bench) -> Result<(), Failed> {
    let b = bench.node().await?;
    let name = bench.name();
    let (there, leased) = (bench.clone(), name.clone());
    let made = tokio::task::spawn_blocking(move || {
        let runtime = users_runtime()?;
        let made = runtime.block_on(async {
            let a = there.node().await?;
            let lease = a.lease(&leased, &a.settings()).await?;
            Ok::<_, Failed>((a, lease))
        });
        // With everything that was left to it.
        drop(runtime);
        made
    });
    let (a, lease) = made.await??;
    stays_taken(&bench, &b, &name, bench.now() + a.ttl() * 2).await?;
    lease.check()?;
    let responds = async || Ok(a.store.inspect(&name).await.ok());
    bench.until("a call from another runtime succeeds", SOON, responds).await?;
    drop(lease);
    becomes_free(&bench, &b, &name, SOON).await?;
    Ok(())
}

/// B25: calls that were started and are no longer polled do not delay renewals, even if they fill the connection pool.
pub(crate) async fn calls_left_alone_delay_no_renewal(bench: Bench) -> Result<(), Failed> {
    /// Three times as many as the largest pool for calls has connections.
    const CALLS: usize = 24;
    let (a, b) = bench.pair().await?;
    let name = bench.name();
    let lease = a.lease(&name, &a.settings()).await?;
    let requests: Vec<_> = (0..CALLS).map(|_| a.request(&bench.name(), a.long_ttl())).collect();
    let mut calls: Vec<_> = requests.iter().map(|request| a.store.behind().acquire(request)).collect();
    calls.retain_mut(|call| call.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
    check!(
        !calls.is_empty() || !bench.is_over_tcp(),
        "expected a call over TCP to be pending after one poll, but all had finished; does the backend block?"
    );
    stays_taken(&bench, &b, &name, bench.now() + a.ttl() * 2).await?;
    lease.check()?;
    Ok(())
}

/// B39: if the store never responds, an attempt ends after the operation timeout, and a wait after its own limit or its
/// `outage_limit`.
pub(crate) async fn silent_store_ends_every_acquire(bench: Bench) -> Result<(), Failed> {
    let a = bench.node().await?;
    a.store.set(Op::Acquire, Fate::DropRequest);
    let name = bench.name();
    let long = a.settings().ttl(a.long_ttl());
    let tried = tokio::spawn({
        let (client, name, long) = (a.client.clone(), name.clone(), long.clone());
        async move { client.try_acquire(&name, &long).await.is_err() }
    });
    let limit = Bench::OPERATION_TIMEOUT;
    bench.until_true("the try ends", limit + SOON, || tried.is_finished()).await?;
    check!(tried.await?, "expected an error while the store does not respond, got a result");
    for wait in [leasehold_core::Wait::AtMost(limit), leasehold_core::Wait::Forever] {
        let waited = super::wait::acquiring(&a, &name, long.clone().outage_limit(limit), wait);
        bench.until_true("the wait ends", limit * 2 + SOON, || waited.is_finished()).await?;
        check!(waited.await?.is_err(), "expected an error while the store does not respond, got a result");
    }
    Ok(())
}

/// A waiting acquire keeps retrying through an outage, and is granted once the store responds again.
pub(crate) async fn outage_does_not_end_a_wait(bench: Bench) -> Result<(), Failed> {
    let a = bench.node().await?;
    a.store.set(Op::Acquire, Fate::DropRequest);
    let name = bench.name();
    let began = bench.now();
    let waiting = super::wait::acquiring(&a, &name, a.settings(), leasehold_core::Wait::Forever);
    // The danger: tries that were given up one after the other, for longer than one of them may take.
    let limit = Bench::OPERATION_TIMEOUT;
    let tried =
        || a.store.count(Op::Acquire) >= 2 && bench.now().since(began) > limit || waiting.is_finished();
    bench.until_true("the acquire retries during the outage", limit * 2 + SOON, tried).await?;
    check!(
        !waiting.is_finished(),
        "expected the acquire to keep waiting during the outage, got {:?}",
        waiting.await
    );
    a.store.set(Op::Acquire, Fate::Pass);
    bench
        .until_true("the waiter is granted after the outage", limit * 2 + SOON, || waiting.is_finished())
        .await?;
    waiting.await??.release_grant().await?;

    // Who sleeps beside a holder for longer than an outage may last has met none.
    let b = bench.node().await?;
    let held = b.grant(&name, b.long_ttl()).await?;
    let short = a.settings().outage_limit(SOON / 2);
    let before = a.store.count(Op::Acquire);
    let waiting = super::wait::acquiring(&a, &name, short, leasehold_core::Wait::Forever);
    // It is refused, subscribes, looks once more, and waits.
    bench
        .until_true("the second acquire starts to wait", SOON, || a.store.count(Op::Acquire) >= before + 2)
        .await?;
    bench.pass(SOON).await;
    a.store.set_times(Op::Acquire, Fate::Refuse, 1);
    b.release(&held.claim()).await?;
    bench
        .until_true("the waiter is granted after the release", limit + SOON, || waiting.is_finished())
        .await?;
    waiting.await??.release_grant().await?;
    Ok(())
}

/// A renewal after a forced release and a new grant reports the lease as revoked or taken.
pub(crate) async fn loss_has_the_cause_that_the_store_gave(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let name = bench.name();
    let lease = a.lease(&name, &a.settings().ttl(a.long_ttl()).fixed()).await?;
    // The holder ends its grant behind the guard's back; somebody else takes the name.
    let token = lease.token();
    let stolen = b.request(&name, b.long_ttl());
    a.admin()?
        .force_release(&leasehold_core::ForceRelease::new(
            name.clone(),
            token,
            "an operator",
            "a test",
            Duration::ZERO,
            bench.now(),
        ))
        .await?;
    b.granted(&stolen).await?;
    check!(
        answered(lease.renew().await)?.is_err(),
        "expected the renewal to fail after the name was granted again, but it succeeded"
    );
    let state = lease.state();
    let told = matches!(&state, LeaseState::Lost(LostCause::Revoked { .. } | LostCause::Taken { .. }));
    check!(told, "expected `Lost(Revoked)` or `Lost(Taken)`, got {state:?}");
    Ok(())
}
