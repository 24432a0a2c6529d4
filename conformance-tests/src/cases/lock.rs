//! One-call locks, leader election, sets of names and periodic jobs.

use std::future::pending;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::StreamExt;
use leasehold_core::{
    Alarm, BootTime, Clock, Error, ErrorKind, Fenced, Lease, LeaseClient, LeaseName, Lock, SystemClock,
    Token, Watchdog,
};
use tokio::task::JoinHandle;

use super::SOON;
use crate::case::{check, in_time, take};
use crate::failure::{answered, check_if_answered};
use crate::history::Action;
use crate::{Bench, Failed, Fate, Node, Op};

/// No case crosses the boundary of such a period.
const CENTURY: Duration = Duration::from_secs(100 * 365 * 24 * 3600);

/// A lock whose lease outlives the case.
pub(super) fn lock(node: &Node, name: &LeaseName) -> Lock {
    node.client.lock(name).ttl(node.long_ttl())
}

/// The output of a task that must end soon.
pub(super) async fn joined<T>(bench: &Bench, what: &str, task: JoinHandle<T>) -> Result<T, Failed> {
    bench.until_true(what, SOON * 2, || task.is_finished()).await?;
    Ok(task.await?)
}

/// `Lock::run` excludes others during its work, and costs one acquire and one release even if the work fails.
pub(crate) async fn run_releases_whatever_the_work_returns(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let name = bench.name();
    let (own, rival) = (lock(&a, &name).label("first"), lock(&b, &name));
    let work = async move |lease: &Lease| Err::<(), _>((rival.try_acquire().await, lease.cancelled()));
    let output = tokio::spawn(async move { own.run(work).await }).await??;
    let (refused, cancelled) = take!(output, Err(inside) => inside, "expected the work's error to be returned, but the run succeeded");
    let seen = take!(answered(refused)?, Err(Error::Held { seen, .. }) => seen, "expected `Held` for a rival during the work, got");
    check!(
        seen.holder.is_some_and(|holder| holder.info.label() == "first"),
        "the holder's label is not shown"
    );
    check!(cancelled.is_cancelled(), "tasks of the work were not cancelled");
    check_if_answered(
        &bench,
        Action::Release,
        b.is_free(&name).await?.is_some(),
        "expected a free name after the run, but it is taken",
    )?;
    let calls = (a.store.count(Op::Acquire), a.store.count(Op::Release));
    check_if_answered(
        &bench,
        Action::Release,
        calls == (1, 1),
        &format!("expected one acquire and one release, got {calls:?}"),
    )?;
    Ok(())
}

/// Records whether the lease was still valid when the work was dropped.
struct Stopped<'a>(&'a Lease, Arc<Mutex<Option<bool>>>);

impl Drop for Stopped<'_> {
    fn drop(&mut self) {
        if let Ok(mut was_valid) = self.1.lock() {
            *was_valid = Some(self.0.check().is_ok());
        }
    }
}

/// A leader that cannot renew stops before its lease ends, and later leads again with a larger token. An observer sees
/// the leader.
pub(crate) async fn deposed_leader_stops_early_and_campaigns_again(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let name = bench.name();
    let observer = b.client.election(&name);
    let mut leaders = observer.observe();
    let first = leaders.next().await.transpose()?;
    check!(matches!(first, Some(None)), "expected no leader before the first campaign, got {first:?}");
    let observed = tokio::spawn(async move { leaders.next().await });

    let (election, stopped) =
        (a.client.election(&name).ttl(a.ttl()).label("a"), Arc::new(Mutex::new(None::<bool>)));
    let was_valid = Arc::clone(&stopped);
    let lead = async move |lease: &Lease| -> Token {
        if stopped.lock().is_ok_and(|stopped| stopped.is_none()) {
            let _stopped = Stopped(lease, stopped);
            pending::<()>().await;
        }
        lease.token()
    };
    let leading = tokio::spawn(async move { election.run(lead).await });
    let seen = joined(&bench, "the leader is observed", observed).await?;
    let leader =
        take!(seen.transpose()?, Some(Some(leader)) => leader, "expected the observer to see a leader, got");
    check!(leader.info.label() == "a", "expected the leader with the label a, got {leader:?}");

    a.store.set(Op::Renew, Fate::Refuse);
    bench.until_true("the leader is elected again", a.ttl() + SOON * 2, || leading.is_finished()).await?;
    let second = take!(answered(leading.await?)?, Ok(token) => token, "the leader did not campaign again");
    check!(second > leader.token, "expected a larger token in the second term, got {second}");
    in_time!(*was_valid.lock()? == Some(true), "the work was stopped only after the lease had ended");
    check_if_answered(
        &bench,
        Action::Release,
        observer.leader().await?.is_none(),
        "expected no leader after the second term, but one is shown",
    )?;
    Ok(())
}

/// `lock_all` takes its names in sorted order, and leaves none of them taken if one is refused.
pub(crate) async fn several_names_are_all_or_nothing(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let (first, second) = (bench.name(), bench.name());
    let held = lock(&b, &second).acquire().await?;
    let refused = answered(a.client.lock_all([&first, &second]).ttl(a.long_ttl()).try_acquire().await)?;
    check!(
        matches!(&refused, Err(Error::Held { name, .. }) if *name == second),
        "expected `Held` for the second name, got {refused:?}"
    );
    check_if_answered(
        &bench,
        Action::Release,
        b.is_free(&first).await?.is_some(),
        "expected the first name to be free after the second was refused, but it is taken",
    )?;
    held.release_grant().await?;

    let held = lock(&b, &first).acquire().await?;
    let (both, asked) = (a.client.lock_all([&second, &first]).ttl(a.long_ttl()), a.store.log().len());
    let waiting = tokio::spawn(async move { both.run(async |leases| leases.iter().count()).await });
    let waits = || a.store.log()[asked..].iter().any(|call| call.name == first);
    bench.until_true("the first name is requested", SOON, waits).await?;
    check!(b.is_free(&second).await?.is_some(), "the names are taken in an order that can deadlock");
    held.release_grant().await?;
    let count = joined(&bench, "both names are granted", waiting).await??;
    check!(count == 2, "expected two leases, got {count}");
    for name in [&first, &second] {
        check_if_answered(
            &bench,
            Action::Release,
            b.is_free(name).await?.is_some(),
            &format!("expected {name} to be free after the run, but it is taken"),
        )?;
    }
    Ok(())
}

/// The `max_hold` of a set of names starts with the grant of the last one.
pub(crate) async fn max_hold_of_a_set_starts_at_its_last_grant(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let (first, second, max_hold) = (bench.name(), bench.name(), SOON * 2);
    let held = lock(&b, &second).acquire().await?;
    let both = a.client.lock_all([&first, &second]).ttl(a.long_ttl()).max_hold(max_hold);
    let waiting = tokio::spawn(async move { both.acquire().await });
    bench.until_true("the second name is requested", SOON, || a.store.count(Op::Acquire) >= 2).await?;
    bench.pass(SOON / 4).await;
    let freed_at = a.context().now();
    held.release_grant().await?;
    let leases = joined(&bench, "both names are granted", waiting).await??;
    for lease in leases.iter() {
        let left = lease.limit().map(|(end, _)| end.since(freed_at));
        check!(
            left >= Some(max_hold),
            "expected {lease:?} to last for {max_hold:?}, but it lasts for {left:?}"
        );
    }
    let have_ended = || leases.iter().all(|lease| lease.cancelled().is_cancelled());
    bench.until_true("the limit ends both leases", max_hold + SOON, have_ended).await?;
    Ok(())
}

/// A once-per-period job runs again after a failure, and is skipped by a host that waited during a successful run.
pub(crate) async fn period_is_completed_once(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let name = bench.name();
    let job = lock(&a, &name).once_per(CENTURY);
    let failed = job.run(async |_| Err::<(), _>(Failed::new("on purpose"))).await;
    check!(failed.is_err(), "expected the work's error to be returned, but the run succeeded");

    let late = lock(&b, &name).once_per(CENTURY);
    let retry = async |_: &Lease| {
        let late = tokio::spawn(async move { late.run(async |_| Ok::<_, Error>(())).await });
        bench.until_true("the other host waits", SOON, || b.store.count(Op::Acquire) > 0).await?;
        Ok::<_, Failed>(late)
    };
    let late = take!(job.run(retry).await?, Some(late) => late, "a failed run completed the period");
    check!(
        joined(&bench, "the other host's run ends", late).await??.is_none(),
        "the job ran twice in one period"
    );
    Ok(())
}

/// Work that finished under a valid lease is recorded when the store returns, although the lease has expired by then.
pub(crate) async fn finished_work_is_recorded_after_an_outage(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let name = bench.name();
    let job = a.client.lock(&name).ttl(a.ttl()).once_for("key");
    let lease = take!(job.acquire().await?, Some(lease) => lease, "a new job was skipped");
    let expired = lease.cancelled();
    a.store.refuse_all();
    let completing = tokio::spawn(job.complete(lease));
    bench.until_true("the lease expires", a.ttl() + SOON, || expired.is_cancelled()).await?;
    a.store.open();
    joined(&bench, "the job is recorded", completing).await??;
    let is_done = lock(&b, &name).once_for("key").is_done().await?;
    check!(is_done, "expected the finished job to be recorded, but it would run again");
    Ok(())
}

/// A name remembers more finished keys than one fenced value holds, until they are reset.
pub(crate) async fn keys_are_remembered_until_reset(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let name = bench.name();
    let values = take!(a.client.backend().facets().fenced, Some(values) => values, "expected fenced values");
    let list = LeaseName::new(format!("{}once-for/{name}", LeaseName::RESERVED)).map_err(Error::from)?;
    let key = |index: usize| format!("{index:0128}");
    for first in [0, 201] {
        // One write stands in for 200 runs of release 5e4a0d5.
        let run = |index| format!(r#"{{"per":"key","label":"{}","requested_unix_ms":1}}"#, key(index));
        let runs = (first..first + 200).map(run).collect::<Vec<_>>().join(",");
        let text = format!(r#"{{"format":1,"requested_unix_ms":1,"runs":[{runs}]}}"#);
        let lease = lock(&a, &name).acquire().await?;
        values.put(&list, "done", text.as_bytes(), lease.token()).await?;
        lock(&a, &name).once_for(key(first + 200)).mark_done(&lease).await?;
        lease.release_grant().await?;
    }
    for index in [0, 100, 200, 401] {
        let is_done = lock(&b, &name).once_for(key(index)).is_done().await?;
        check!(is_done, "expected key {index} of 402 to be done, but it would run again");
    }
    let forgotten = lock(&b, &name).reset_periods(None).await?.len();
    let left = lock(&a, &name).finished_periods().await?.len();
    check!(
        (forgotten, left) == (402, 0),
        "expected a reset of all 402 keys, got {forgotten} with {left} left"
    );
    let page = LeaseName::new(format!("{}once-keys-0/{name}", LeaseName::RESERVED)).map_err(Error::from)?;
    if let Some(admin) = a.client.backend().facets().admin
        && let Fenced::Stale(stale) = values.advance(&list, Token::FIRST).await?
    {
        // The list's mark is the reset's token. A reset leaves a mark whose removal is denied or times out.
        let was_left = match admin.forget_fenced(&page, stale.highest).await {
            Err(error) if error.kind() == ErrorKind::PermissionDenied => false,
            forgotten => forgotten?,
        };
        in_time!(!was_left, "expected the reset to remove the mark of {page:?}, but it stayed");
    }
    Ok(())
}

/// A host whose wall clock is slow.
#[derive(Debug)]
struct MinuteBehind(Arc<dyn Clock>);

impl Clock for MinuteBehind {
    fn now(&self) -> BootTime {
        self.0.now()
    }

    fn awake(&self) -> BootTime {
        self.0.awake()
    }

    fn unix_micros(&self) -> u64 {
        self.0.unix_micros().saturating_sub(60_000_000)
    }

    fn alarm(&self) -> std::io::Result<Arc<dyn Alarm>> {
        self.0.alarm()
    }
}

/// A host whose clock is still in an earlier period skips a once-per-period job, and the next period runs it again.
pub(crate) async fn skewed_clock_repeats_no_period(bench: Bench) -> Result<(), Failed> {
    const PERIOD: Duration = Duration::from_millis(20);
    let (a, b) = bench.pair().await?;
    let name = bench.name();
    let work = async |_: &Lease| Ok::<_, Error>(());
    let clock: Arc<dyn Clock> = match bench.manual() {
        Some(manual) => Arc::new(manual.clone()),
        None => Arc::new(SystemClock),
    };
    let watchdog = Watchdog::with_clock(Arc::new(MinuteBehind(clock)))?;
    let slow = LeaseClient::with_backend(Arc::clone(b.client.backend()), &watchdog);
    let slow = slow.lock(&name).ttl(b.long_ttl()).once_per(PERIOD);
    for _ in 0..2 {
        bench.pass(PERIOD).await;
        check!(lock(&a, &name).once_per(PERIOD).run(work).await?.is_some(), "a new period was skipped");
        check!(slow.run(work).await?.is_none(), "an earlier period ran after a later one");
    }
    Ok(())
}
