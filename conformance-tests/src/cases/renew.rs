//! Renewals: what they may do, and how the watchdog makes them (I4, I6).

use leasehold_core::{
    Expiry, LeaseBackend, LeaseName, LeaseState, LostCause, OwnerId, RenewAnswer, Renewal, Token,
    TokenSource, TtlChange,
};

use super::{FLOOR_AHEAD, SOON, anchored, becomes_free, stays_taken};
use crate::case::{check, check_until, in_time, take};
use crate::{Bench, Failed, Fate, Node, Op};

/// B10 (i): renewing an expired grant returns `Lost`, and neither extends nor recreates it.
pub(crate) async fn expired_grant_is_not_revived(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let name = bench.name();
    let grant = a.grant(&name, a.ttl()).await?;
    let gone = async || Ok(b.store_inspect(&name).await?.holders.is_empty().then_some(()));
    let lag = a.profile().expiry_lag;
    bench.until("the grant expires", a.ttl() * 2 + lag, gone).await?;
    // Where clients judge expiry, one may see it this much later than another.
    bench.pass(lag).await;
    let answer = a.renew(&grant.claim(), a.long_ttl()).await?;
    check!(matches!(answer, RenewAnswer::Lost(_)), "expected `Lost` for an expired grant, got {answer:?}");
    check!(b.is_free(&name).await?.is_some(), "expected a free name, but renewing an expired grant took it");
    // After that release there is no record any more.
    let answer = a.renew(&grant.claim(), a.long_ttl()).await?;
    check!(
        matches!(answer, RenewAnswer::Lost(_)),
        "expected `Lost` for a grant without a record, got {answer:?}"
    );
    check!(b.is_free(&name).await?.is_some(), "expected a free name, but renewing an expired grant took it");
    Ok(())
}

/// B10 (ii): a former holder's renewal returns `Lost` and leaves the new holder's grant unchanged.
pub(crate) async fn former_holder_disturbs_nobody(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let name = bench.name();
    let old = a.grant(&name, a.profile().ttl_min).await?;
    becomes_free(&bench, &b, &name, a.profile().ttl_min * 3).await?;
    let new = b.grant(&name, b.ttl()).await?;
    let answer = a.renew(&old.claim(), a.long_ttl()).await?;
    let cause =
        take!(answer, RenewAnswer::Lost(cause) => cause, "expected `Lost` for the former holder, got");
    if let LostCause::Taken { by } = &cause {
        check!(
            by.token == new.token,
            "got `Taken` with token {}, expected the new holder's token {}",
            by.token,
            new.token
        );
    }
    let seen = b.store_inspect(&name).await?;
    check_until!(
        bench,
        new.anchor + new.ttl,
        seen.holder().is_some(),
        "expected the new holder to be shown, but its grant is gone"
    );
    let holder =
        take!(seen.holder(), Some(h) => h, "expected the new holder to be shown, but its grant is gone");
    check!(
        holder.token == new.token,
        "got token {}, expected the holder's token {}",
        holder.token,
        new.token
    );
    check!(
        holder.remaining <= Some(b.ttl()),
        "expected the new holder's expiry to be unchanged, but it has {:?} left",
        holder.remaining
    );
    let answer = b.renew(&new.claim(), b.ttl()).await?;
    let is_renewed = matches!(answer, RenewAnswer::Renewed { .. });
    check_until!(
        bench,
        new.anchor + new.ttl,
        is_renewed,
        "expected `Renewed` for the new holder, got {answer:?}"
    );
    Ok(())
}

/// A batch of renewals gets one result per renewal, in the order of the request.
pub(crate) async fn batch_is_answered_in_order(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let mut renewals = Vec::new();
    let mut mine = Vec::new();
    // A session renews only what it made itself.
    let other = if a.profile().expiry == Expiry::Ttl { &b } else { &a };
    for i in 0..9.min(a.profile().batch_max) {
        let grant = [&a, other][i % 2].grant(&bench.name(), a.long_ttl()).await?;
        let mut claim = grant.claim();
        let holds = i % 3 != 1 && i != 0;
        if !holds {
            claim.owner = OwnerId::random();
        }
        mine.push(holds);
        renewals.push(Renewal::new(claim, a.long_ttl(), bench.now()));
    }
    let answers = a.store.renew(&renewals).await;
    check!(
        answers.len() == renewals.len(),
        "got {} results for {} renewals, expected one each",
        answers.len(),
        renewals.len()
    );
    for (i, (answer, holds)) in answers.into_iter().zip(mine).enumerate() {
        let renewed = matches!(answer?, RenewAnswer::Renewed { .. });
        check!(
            renewed == holds,
            "expected result {i} of the batch to be renewed: {holds}, got renewed: {renewed}"
        );
    }
    check!(a.store.renew(&[]).await.is_empty(), "expected no results for an empty batch, got some");
    Ok(())
}

/// Each renewal in a batch is applied with its own TTL and its own token floor.
pub(crate) async fn each_of_a_batch_gets_what_it_asks_for(bench: Bench) -> Result<(), Failed> {
    let a = bench.node().await?;
    let floors = a.profile().token == TokenSource::Value;
    // The first is neither the longest nor the shortest.
    let ttls = [a.long_ttl() / 2, a.long_ttl(), a.ttl(), a.long_ttl() / 3, a.long_ttl()];
    let mut renewals = Vec::new();
    let is_fixed = a.profile().ttl_change == TtlChange::Refused;
    let mut ends = Vec::new();
    for &ttl in ttls.iter().take(a.profile().batch_max) {
        // Where a ttl is fixed, each has its own from the beginning.
        let granted_for = if is_fixed { ttl.max(a.profile().ttl_min) } else { a.long_ttl() };
        let grant = a.grant(&bench.name(), granted_for).await?;
        ends.push(grant.anchor + grant.ttl);
        renewals.push(Renewal::new(grant.claim(), ttl.max(a.profile().ttl_min), bench.now()));
    }
    let token = |renewal: &Renewal| renewal.claim.token.ok_or_else(|| Failed::new("a grant without a token"));
    let far = Token::from_parts(token(&renewals[0])?.epoch(), token(&renewals[0])?.native() + FLOOR_AHEAD)?;
    if floors {
        renewals[0].token_floor = Some(far);
    }
    let sent = bench.now();
    renewals.iter_mut().for_each(|renewal| renewal.sent_at = sent);
    let answers = a.store.renew(&renewals).await;
    check!(
        answers.len() == renewals.len(),
        "got {} results for {} renewals, expected one each",
        answers.len(),
        renewals.len()
    );
    let slack = a.profile().ttl_granularity;
    for (i, (answer, renewal)) in answers.into_iter().zip(&renewals).enumerate() {
        let answer = answer?;
        let is_renewed = matches!(answer, RenewAnswer::Renewed { .. });
        check_until!(bench, ends[i], is_renewed, "expected `Renewed` for renewal {i}, got {answer:?}");
        let (anchor, ttl) = take!(answer, RenewAnswer::Renewed { anchor, ttl, .. } => (anchor, ttl), "expected `Renewed`, got");
        let asked = renewal.store_ttl;
        check!(ttl >= asked, "expected a TTL of at least {asked:?} for renewal {i}, got {ttl:?}");
        check!(anchor <= bench.now(), "the anchor of renewal {i} lies in the future");
        let seen = a.store_inspect(&renewal.claim.name).await?;
        let looked = bench.now();
        let left = seen.free_in.unwrap_or_default();
        check!(left <= asked + slack, "expected at most {asked:?} remaining after renewal {i}, got {left:?}");
        check!(
            left + looked.since(sent) + slack >= asked,
            "expected renewal {i} to last {asked:?}, but only {left:?} remain after {:?}",
            looked.since(sent)
        );
        check!(
            anchor + ttl <= looked + left + slack,
            "expected the anchor and TTL of renewal {i} to end within the store's remaining {left:?}, but they end later"
        );
        check_until!(
            bench,
            anchor + ttl,
            seen.holder().is_some(),
            "expected a holder after renewal {i}, but none is shown"
        );
        let holder = take!(seen.holder(), Some(holder) => holder.token, "expected a holder after renewal {i}, but none is shown");
        let as_asked = if renewal.token_floor.is_some() { holder > far } else { holder == token(renewal)? };
        check!(
            as_asked,
            "expected renewal {i} to change its token only for its own floor {:?}, got token {holder}",
            renewal.token_floor
        );
    }
    Ok(())
}

/// One call renews as many grants as the profile's `batch_max`, with a correct result for each.
pub(crate) async fn full_batch_is_answered(bench: Bench) -> Result<(), Failed> {
    /// A store that takes more is not asked for more: grants cost time.
    const BATCH: usize = 600;
    /// One after the other, the grants of a slow store may outlast its longest ttl.
    const AT_ONCE: usize = 8;
    let a = bench.node().await?;
    let (mut renewals, end) = (Vec::new(), bench.now() + a.long_ttl());
    let names: Vec<_> = (0..a.profile().batch_max.min(BATCH)).map(|_| bench.name()).collect();
    for some in names.chunks(AT_ONCE) {
        let grant = |name: &LeaseName| {
            let (a, name) = (a.clone(), name.clone());
            tokio::spawn(async move { a.grant(&name, a.long_ttl()).await })
        };
        for granting in some.iter().map(grant).collect::<Vec<_>>() {
            renewals.push(Renewal::new(granting.await??.claim(), a.long_ttl(), bench.now()));
        }
    }
    let last = renewals.len() - 1;
    renewals[last].claim.owner = OwnerId::random();
    let answers = a.store.renew(&renewals).await;
    check!(
        answers.len() == renewals.len(),
        "got {} results for {} renewals, expected one each",
        answers.len(),
        renewals.len()
    );
    for (i, answer) in answers.into_iter().enumerate() {
        let renewed = matches!(answer?, RenewAnswer::Renewed { .. });
        check_until!(
            bench,
            end,
            renewed == (i != last),
            "expected every result but number {last} to be renewed, but result {i} has renewed: {renewed}"
        );
    }
    Ok(())
}

/// The anchor and TTL that a renewal returns agree with the grant's new expiry in the store.
pub(crate) async fn answer_has_its_anchor_and_ttl(bench: Bench) -> Result<(), Failed> {
    let a = bench.node().await?;
    let grant = a.grant(&bench.name(), a.ttl()).await?;
    bench.pass(a.ttl() / 2).await;
    let before = bench.now();
    let answer = a.renew(&grant.claim(), a.ttl()).await?;
    let is_renewed = matches!(answer, RenewAnswer::Renewed { .. });
    check_until!(bench, grant.anchor + grant.ttl, is_renewed, "expected `Renewed`, got {answer:?}");
    let (anchor, ttl) =
        take!(answer, RenewAnswer::Renewed { anchor, ttl, .. } => (anchor, ttl), "expected `Renewed`, got");
    anchored(&bench, &a, &grant.name, (anchor, ttl)).await?;
    check!(ttl >= a.ttl(), "expected a TTL of at least {:?}, got {ttl:?}", a.ttl());
    let left = a.store_inspect(&grant.name).await?.free_in.unwrap_or_default();
    // The countdown was started after `before` and looked at before now.
    let gone = bench.now().since(before) + a.profile().ttl_granularity;
    check!(
        left + gone >= a.ttl(),
        "expected the renewal to last {ttl:?}, but only {left:?} remain after {gone:?}"
    );
    Ok(())
}

/// Automatic renewals keep a lease for several TTLs with the same token, and nobody else gets the name.
pub(crate) async fn watchdog_keeps_a_lease_for_many_ttls(bench: Bench) -> Result<(), Failed> {
    const TTLS: u32 = 4;
    let (a, b) = bench.pair().await?;
    let name = bench.name();
    let lease = a.lease(&name, &a.settings()).await?;
    let token = lease.token();
    let refusals = stays_taken(&bench, &b, &name, bench.now() + a.ttl() * TTLS).await?;
    lease.check()?;
    in_time!(refusals >= TTLS, "expected at least {TTLS} refused attempts, but only {refusals} completed");
    check!(lease.token() == token, "expected renewals to keep the token, but it changed");
    // At least one in half a ttl; the least that keeps a lease.
    let renewals = a.store.count(Op::Renew);
    in_time!(
        renewals as u32 >= TTLS * 2,
        "expected at least two renewals per TTL, got {renewals} in {TTLS} TTLs"
    );
    lease.release_grant().await?;
    check!(b.is_free(&name).await?.is_some(), "still taken after the release");
    Ok(())
}

/// B15: a lease survives one failed renewal.
pub(crate) async fn one_failed_renewal_loses_nothing(bench: Bench) -> Result<(), Failed> {
    let a = bench.node().await?;
    let lease = a.lease(&bench.name(), &a.settings()).await?;
    for fate in [Fate::Refuse, Fate::BreakReply, Fate::DropRequest] {
        let before = a.store.count(Op::Renew);
        a.store.set_times(Op::Renew, fate, 1);
        let again = || a.store.count(Op::Renew) >= before + 2;
        bench.until_true("the renewal is tried again", a.ttl(), again).await?;
        lease.check()?;
    }
    bench.pass(a.ttl() * 2).await;
    lease.check()?;
    in_time!(
        lease.state() == LeaseState::Held,
        "expected `Held` two TTLs after the last fault, got {:?}",
        lease.state()
    );
    Ok(())
}

/// The client adapts its renewal timeout to a store that takes a fifth of the TTL per call, and keeps the lease.
pub(crate) async fn slow_store_loses_no_lease(bench: Bench) -> Result<(), Failed> {
    let a = bench.node().await?;
    let late = a.ttl() / 5;
    a.store.set(Op::Acquire, Fate::LateReply(late));
    a.store.set(Op::Renew, Fate::LateReply(late));
    let acquiring = tokio::spawn({
        let (a, name) = (a.clone(), bench.name());
        async move { a.lease(&name, &a.settings()).await }
    });
    bench.until_true("the lease is granted", late * 2, || acquiring.is_finished()).await?;
    let lease = acquiring.await??;
    check!(
        lease.plan().attempt_timeout > late,
        "expected an attempt timeout above the latency of {late:?}, got {:?}",
        lease.plan()
    );
    bench.pass(a.ttl() * 4).await;
    lease.check()?;
    in_time!(
        a.store.count(Op::Renew) >= 4,
        "expected at least 4 renewals in four TTLs, got {}",
        a.store.count(Op::Renew)
    );
    Ok(())
}

/// B15: a lease whose renewals fail is reported as `AtRisk` before its deadline, and recovers when one succeeds.
pub(crate) async fn failing_renewals_put_a_lease_at_risk(bench: Bench) -> Result<(), Failed> {
    let a = bench.node().await?;
    // As many as fit with their pauses into what is left of a ttl.
    let failures = if bench.manual().is_some() { 10 } else { 4 };
    let lease = a.lease(&bench.name(), &a.settings()).await?;
    let states = lease.states();
    a.store.set_times(Op::Renew, Fate::Refuse, failures);
    let at_risk = || matches!(*states.borrow(), LeaseState::AtRisk { .. });
    bench.until_true("the lease is shown at risk", a.ttl(), at_risk).await?;
    lease.check()?;
    let held = || *states.borrow() == LeaseState::Held;
    bench.until_true("the lease recovers", a.ttl(), held).await?;
    let renewals = a.store.count(Op::Renew);
    check!(
        renewals > failures as usize,
        "expected a renewal after the {failures} failed ones, got {renewals} in all"
    );
    lease.check()?;
    Ok(())
}

/// B17, I8: the client sends no renewal for a lease once its release has begun.
pub(crate) async fn nothing_is_renewed_after_its_release(bench: Bench) -> Result<(), Failed> {
    /// A slow store gets as many rounds as fit, and no fewer than mean something.
    const ROUNDS: u32 = 1_000;
    const ROUNDS_MIN: u32 = 50;
    const TIME_MAX: std::time::Duration = std::time::Duration::from_secs(3);
    let a = bench.node().await?;
    let started = std::time::Instant::now();
    let mut rounds = 0;
    while rounds < ROUNDS && (rounds < ROUNDS_MIN || started.elapsed() < TIME_MAX) {
        let lease = a.lease(&bench.name(), &a.settings()).await?;
        match rounds % 3 {
            0 => drop(lease),
            _ => _ = lease.release_grant().await?,
        }
        rounds += 1;
    }
    // One that is renewed shows that the watchdog is awake.
    let lease = a.lease(&bench.name(), &a.settings()).await?;
    bench.pass(a.ttl() * 2).await;
    // On a slow store a renewal may be due before the release: only those that were sent after it count.
    let (mut released, mut late) = (std::collections::HashMap::new(), None);
    for seen in a.store.log() {
        if seen.op == Op::Release {
            released.entry(seen.name).or_insert(seen.at);
        } else if seen.op == Op::Renew {
            late = late.max(released.get(&seen.name).map(|at| seen.at.since(*at)));
        }
    }
    // A watchdog that stalled may send a renewal that was ordered just before the release, however long ago.
    check!(
        bench.manual().is_none() || late <= Some(a.ttl() / 4),
        "expected no renewal after a release, but one was sent {late:?} later"
    );
    in_time!(late.is_none(), "expected no renewal after a release, but one was sent {late:?} later");
    lease.check()?;
    check!(a.store.count(Op::Renew) > 0, "expected renewals of the lease that is still held, got none");
    let held = a.watchdog.stats().held;
    check!(held == 1, "the watchdog keeps {held} leases instead of 1");
    lease.release_grant().await?;
    Ok(())
}

/// B26: after a pause, a lease is renewed once, not once for every missed interval.
pub(crate) async fn stall_is_followed_by_no_burst(bench: Bench) -> Result<(), Failed> {
    let a = bench.node().await?;
    let settings = a.settings().renew_every(a.ttl() / 20);
    let lease = a.lease(&bench.name(), &settings).await?;
    bench.settle().await;
    let (began, before) = (bench.now(), a.store.count(Op::Renew));
    bench.jump(a.ttl() / 2).await;
    bench.settle().await;
    bench.pass(a.ttl() / 80).await;
    let burst = a.store.count(Op::Renew) - before;
    lease.check()?;
    // In real time the watchdog went on renewing, each time up to a tenth early, for as long as this case really slept.
    let intervals = bench.now().since(began).div_duration_f64(a.ttl() / 20 * 9 / 10) as usize;
    let most = if bench.manual().is_some() { 2 } else { intervals + 1 };
    in_time!(
        (1..=most).contains(&burst),
        "expected 1 to {most} renewals across a pause of ten intervals, got {burst}"
    );
    Ok(())
}

/// `Lease::renew` extends a fixed lease in the store.
pub(crate) async fn fixed_lease_is_renewed_by_hand(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let name = bench.name();
    let lease = a.lease(&name, &a.settings().fixed()).await?;
    let mut sent_at = bench.now();
    for _ in 0..3 {
        bench.pass(a.ttl() / 2).await;
        sent_at = bench.now();
        lease.renew().await?;
        lease.check()?;
    }
    stays_taken(&bench, &b, &name, sent_at + a.ttl() / 2).await?;
    lease.release_grant().await?;
    Ok(())
}

/// `Lease::set_ttl` changes the expiry in the store, to a longer or a shorter TTL.
pub(crate) async fn changed_ttl_reaches_the_store(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let name = bench.name();
    let lease = a.lease(&name, &a.settings()).await?;
    let left = async |node: &Node| Ok::<_, Failed>(node.store_inspect(&name).await?.free_in);
    lease.set_ttl(a.long_ttl()).await?;
    check!(lease.ttl() == a.long_ttl(), "expected the lease to report its new TTL, got {:?}", lease.ttl());
    let seen = left(&b).await?;
    check!(seen > Some(a.long_ttl() / 2), "expected the longer TTL in the store, but {seen:?} remain");
    lease.set_ttl(a.ttl()).await?;
    let seen = left(&b).await?;
    check!(seen <= Some(a.ttl()), "expected the shorter TTL in the store, but {seen:?} remain");
    check!(
        lease.remaining() <= a.ttl(),
        "expected the shorter TTL for the holder, but {:?} remain",
        lease.remaining()
    );
    bench.pass(a.ttl() * 2).await;
    lease.check()?;
    check!(
        lease.set_ttl(a.profile().ttl_max * 2).await.is_err(),
        "expected a TTL above the maximum to be rejected, but it was accepted"
    );
    lease.release_grant().await?;
    bench.until_true("the watchdog holds no lease", SOON, || a.watchdog.stats().held == 0).await?;
    Ok(())
}
