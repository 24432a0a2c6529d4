//! Fencing tokens (I2), and the resource that compares them.

use std::time::Duration;

use leasehold_core::{
    Expiry, Fenced, LeaseBackend, Released, RenewAnswer, Renewal, StepError, Token, TryAcquire,
};

use super::{FLOOR_AHEAD, becomes_free};
use crate::case::{check, take};
use crate::checker::Property;
use crate::failure::{answered, check_if_answered};
use crate::history::Action;
use crate::{Bench, Failed};

/// I2: each grant of a name has a larger token than all earlier ones, whether they were released or expired.
pub(crate) async fn token_strictly_increases(bench: Bench) -> Result<(), Failed> {
    const ROUNDS: u32 = 4;
    let (a, b) = bench.pair().await?;
    let name = bench.name();
    let mut last: Option<Token> = None;
    let mut rises = |token: Token| {
        let before = last.replace(token);
        check!(before < Some(token), "expected a token above {before:?}, got {token}");
        Ok::<(), Failed>(())
    };
    for _ in 0..ROUNDS {
        // Ended by a release, at once and without any time passing.
        for node in [&a, &b] {
            let grant = node.grant(&name, a.long_ttl()).await?;
            rises(grant.token)?;
            node.release(&grant.claim()).await?;
        }
    }
    // Ended by expiry.
    rises(a.grant(&name, a.profile().ttl_min).await?.token)?;
    becomes_free(&bench, &b, &name, a.profile().ttl_min * 3).await?;
    rises(b.grant(&name, b.long_ttl()).await?.token)
}

/// I2: tokens keep increasing on a new connection, and a grant with a TTL outlives the connection that acquired it.
pub(crate) async fn token_survives_a_reconnect(bench: Bench) -> Result<(), Failed> {
    let a = bench.node().await?;
    let (freed, held) = (bench.name(), bench.name());
    let before = a.grant(&freed, a.long_ttl()).await?;
    a.release(&before.claim()).await?;
    let kept = a.grant(&held, a.long_ttl()).await?;
    if a.profile().expiry != Expiry::Ttl {
        // What a session holds ends when it is closed, and its holder closes it.
        bench.excuse(Property::H4);
    }
    a.store.close().await;
    let b = bench.node().await?;
    let after = b.grant(&freed, b.long_ttl()).await?;
    check!(after.token > before.token, "expected a larger token, got {} after {}", after.token, before.token);
    // A session store ends what its session held.
    if b.profile().expiry == Expiry::Ttl {
        b.refused(&held, b.ttl()).await?;
        let released = b.release(&kept.claim()).await?;
        take!(released, Released::Released => (), "expected `Released` for the owner on a new connection, got");
    }
    if b.profile().expiry == Expiry::Mixed {
        // Ends whatever part of it has outlived the session.
        b.release(&kept.claim()).await?;
    }
    let next = b.grant(&held, b.ttl()).await?;
    check!(next.token > kept.token, "expected a larger token, got {} after {}", next.token, kept.token);
    Ok(())
}

/// I2: a token that the backend generates is at least the wall clock in microseconds, so that tokens still increase
/// after a data loss.
pub(crate) async fn token_is_not_below_the_wall_clock(bench: Bench) -> Result<(), Failed> {
    /// A store on another machine has a clock of its own.
    const CLOCKS_DIFFER_MAX: Duration = Duration::from_secs(300);
    let a = bench.node().await?;
    let clock_us = a.context().clock().unix_micros() - CLOCKS_DIFFER_MAX.as_micros() as u64;
    let token = a.grant(&bench.name(), a.ttl()).await?.token;
    check!(
        token.native() >= clock_us,
        "expected a token of at least the wall clock, {clock_us} µs, got {token}"
    );
    Ok(())
}

/// A grant's token is larger than the `token_floor` of its request.
pub(crate) async fn grant_exceeds_its_floor(bench: Bench) -> Result<(), Failed> {
    let a = bench.node().await?;
    let name = bench.name();
    let before = a.grant(&name, a.ttl()).await?;
    a.release(&before.claim()).await?;
    let mut request = a.request(&name, a.ttl());
    let floor = Token::new(before.token.get() + FLOOR_AHEAD)?;
    request.token_floor = Some(floor);
    let grant = a.granted(&request).await?;
    check!(grant.token > floor, "expected a token above the floor {floor}, got {}", grant.token);
    a.release(&grant.claim()).await?;
    let next = a.grant(&name, a.ttl()).await?;
    check!(next.token > grant.token, "expected a larger token, got {} after {}", next.token, grant.token);
    Ok(())
}

/// An owner that repeats its acquire with a `token_floor` above its token gets a token above that floor.
pub(crate) async fn repeated_acquire_honours_a_floor(bench: Bench) -> Result<(), Failed> {
    let a = bench.node().await?;
    let mut request = a.request(&bench.name(), a.long_ttl());
    let first = a.granted(&request).await?;
    let floor = Token::new(first.token.get() + FLOOR_AHEAD)?;
    request.token_floor = Some(floor);
    let raised = a.granted(&request).await?;
    check!(raised.token > floor, "expected a token above the floor {floor}, got {}", raised.token);
    // Below its token a floor asks for nothing.
    request.token_floor = Some(first.token);
    let again = a.granted(&request).await?;
    check!(
        again.token == raised.token,
        "got token {} for a lower floor, expected {} again",
        again.token,
        raised.token
    );
    Ok(())
}

/// A renewal with a `token_floor` above the grant's token raises that token, and all later ones, to the floor.
pub(crate) async fn renewal_honours_a_floor(bench: Bench) -> Result<(), Failed> {
    let a = bench.node().await?;
    let name = bench.name();
    let grant = a.grant(&name, a.long_ttl()).await?;
    let floor = Token::new(grant.token.get() + FLOOR_AHEAD)?;
    let mut renewal = Renewal::new(grant.claim(), a.long_ttl(), bench.now());
    renewal.token_floor = Some(floor);
    let answers = a.store.renew(&[renewal]).await.into_iter().collect::<Result<Vec<_>, _>>()?;
    check!(matches!(answers[..], [RenewAnswer::Renewed { .. }]), "expected one `Renewed`, got {answers:?}");
    let seen = a.store_inspect(&name).await?.holder().map(|h| h.token);
    check!(seen >= Some(floor), "expected the renewal to raise the token to {floor}, got {seen:?}");
    a.release(&grant.claim()).await?;
    let next = a.grant(&name, a.ttl()).await?;
    check!(next.token > floor, "expected a token above the floor {floor}, got {}", next.token);
    Ok(())
}

/// A renewal without a floor never changes the grant's token.
pub(crate) async fn renewal_keeps_the_token(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let name = bench.name();
    let grant = a.grant(&name, a.long_ttl()).await?;
    for _ in 0..100 {
        a.renew(&grant.claim(), a.long_ttl()).await?;
    }
    let seen = b.store_inspect(&name).await?;
    let holder = take!(seen.holder(), Some(h) => h, "expected a holder to be shown, got");
    check!(
        holder.token == grant.token,
        "got token {} after renewals, expected {} as granted",
        holder.token,
        grant.token
    );
    Ok(())
}

/// The client rejects a grant whose token is not larger than one that it has seen for that name.
pub(crate) async fn regressed_token_is_not_accepted(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let name = bench.name();
    let first = a.lease(&name, &a.settings()).await?;
    let old = first.token();
    first.release_grant().await?;
    a.store.fake_tokens(Some(old));
    let error = answered(a.client.try_acquire(&name, &a.settings()).await)?.err();
    let regressed = matches!(
        error,
        Some(leasehold_core::AcquireError::TokenRegression { granted, seen, .. }) if granted == old && seen == old
    );
    check_if_answered(
        &bench,
        Action::Release,
        regressed,
        &format!("expected `TokenRegression` for the repeated token {old}, got {error:?}"),
    )?;
    becomes_free(&bench, &b, &name, super::SOON).await?;
    a.store.fake_tokens(None);
    check!(
        a.lease(&name, &a.settings()).await?.token() > old,
        "expected the store's next token to be above {old}, but it is not"
    );
    Ok(())
}

/// A fence accepts the highest token that it has seen and higher ones, and reports both tokens when it rejects a lower
/// one.
pub(crate) async fn resource_refuses_a_lower_token(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let name = bench.name();
    let (low, high) = (Token::new(7_000)?, Token::new(7_001)?);
    for token in [low, low, high, high] {
        let answer = a.fenced()?.advance(&name, token).await?;
        check!(answer == Fenced::Accepted, "expected `Accepted` for token {token}, got {answer:?}");
    }
    let stale = take!(b.fenced()?.advance(&name, low).await?, Fenced::Stale(s) => s, "expected `Stale` for a token below the highest, got");
    check!(
        stale.presented == low && stale.highest == high,
        "expected `Stale` to report the presented and the highest token, got {stale:?}"
    );
    // Another name is another resource.
    check!(
        b.fenced()?.advance(&bench.name(), low).await? == Fenced::Accepted,
        "expected a separate fence per name, but another name's token was applied"
    );
    Ok(())
}

/// A fenced write compares its token and stores its value in one atomic step, so a write with a stale token changes
/// nothing.
pub(crate) async fn stale_writer_changes_nothing(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let name = bench.name();
    let (low, high) = (Token::new(7_000)?, Token::new(7_001)?);
    let accepted = |answer: Fenced| answer == Fenced::Accepted;
    check!(
        accepted(a.fenced()?.put(&name, "step/1", b"one", low).await?),
        "expected `Accepted` for the highest token, got `Stale`"
    );
    check!(
        accepted(b.fenced()?.put(&name, "step/2", b"two", high).await?),
        "expected `Accepted` for the highest token, got `Stale`"
    );
    let late = a.fenced()?.put(&name, "step/2", b"late", low).await?;
    let stale = take!(late, Fenced::Stale(s) => s, "expected `Stale` for a write with an old token, got");
    check!(
        stale.highest == high,
        "expected `Stale` to report the presented and the highest token, got {stale:?}"
    );
    let value = take!(a.fenced()?.get(&name, "step/2").await?, Some(v) => v, "expected the value that was written, got");
    check!(value.value == b"two" && value.token == high, "expected the newer holder's value, got {value:?}");
    let keys = b.fenced()?.list(&name, "step/").await?;
    check!(keys == ["step/1", "step/2"], "expected the keys step/1 and step/2, got {keys:?}");
    check!(
        b.fenced()?.list(&name, "other").await?.is_empty(),
        "expected no keys for an unused prefix, but some were listed"
    );
    check!(
        b.fenced()?.get(&name, "none").await?.is_none(),
        "expected no value for an unused key, but one was returned"
    );
    // Two writers at once: in either order, the newer one's value stays.
    let newest = Token::new(7_002)?;
    let older = a.fenced()?.put(&name, "race", &[b'o'; 256], high);
    let newer = b.fenced()?.put(&name, "race", b"new", newest);
    let mut both = std::pin::pin!(async { tokio::try_join!(older, newer) });
    // Virtual time has to pass meanwhile: one writer may poll until the other is done.
    let (_, answer) = loop {
        tokio::select! {
            biased;
            answers = &mut both => break answers?,
            () = bench.pass(Duration::from_millis(5)) => {}
        }
    };
    check!(accepted(answer), "expected `Accepted` for the newer of two concurrent writers, got `Stale`");
    let value = take!(a.fenced()?.get(&name, "race").await?, Some(v) => v, "expected the value that was written, got");
    check!(
        value.value == b"new" && value.token == newest,
        "expected the value of token {newest} after two concurrent writes, got that of token {}",
        value.token
    );
    Ok(())
}

/// A paused holder's fenced write is rejected if it arrives after the next holder's write.
pub(crate) async fn write_from_before_a_standstill_is_refused(bench: Bench) -> Result<(), Failed> {
    let (a, stand_still) = bench.node_that_stands_still().await?;
    let b = bench.node().await?;
    let name = bench.name();
    let lease = a.lease(&name, &a.settings()).await?;
    let token = lease.token();
    check!(
        a.fenced()?.put(&name, "step", b"before", token).await? == Fenced::Accepted,
        "expected `Accepted` for the highest token, got `Stale`"
    );
    // The next one was let out here, and arrives in the end.
    lease.check()?;
    drop(stand_still(a.ttl() * 2).await);
    check!(lease.check().is_err(), "expected a lost lease after a pause of two TTLs, but it is valid");
    drop(lease);
    let takes_over = async || match b.client.try_acquire(&name, &b.settings()).await? {
        TryAcquire::Granted(lease) => Ok(Some(lease)),
        TryAcquire::Held(_) => Ok(None),
    };
    let (next, _) = bench.until("a rival is granted the name", b.ttl() * 2 + super::SOON, takes_over).await?;
    check!(
        b.fenced()?.put(&name, "step", b"after", next.token()).await? == Fenced::Accepted,
        "expected `Accepted` for the highest token, got `Stale`"
    );
    let late = a.fenced()?.put(&name, "step", b"late", token).await?;
    let stale =
        take!(late, Fenced::Stale(stale) => stale, "expected `Stale` for the paused holder's write, got");
    check!(
        stale.presented == token && stale.highest == next.token(),
        "expected `Stale` to report the presented and the highest token, got {stale:?}"
    );
    let value = take!(b.fenced()?.get(&name, "step").await?, Some(value) => value.value, "expected the value that was written, got");
    check!(value == b"after", "expected the newer holder's value, got {value:?}");
    Ok(())
}

/// `purge` deletes a name's fenced values but keeps its highest token, so a stale token stays stale.
pub(crate) async fn purge_keeps_the_mark(bench: Bench) -> Result<(), Failed> {
    let a = bench.node().await?;
    let name = bench.name();
    let (low, high) = (Token::new(7_000)?, Token::new(7_001)?);
    a.fenced()?.put(&name, "key", b"value", high).await?;
    let early = a.fenced()?.purge(&name, low).await?;
    check!(
        matches!(early, Fenced::Stale(_)),
        "expected `Stale` for a purge with an old token, got {early:?}"
    );
    check!(
        a.fenced()?.get(&name, "key").await?.is_some(),
        "expected a stale purge to change nothing, but the value is gone"
    );
    check!(
        a.fenced()?.purge(&name, high).await? == Fenced::Accepted,
        "expected `Accepted` for the highest token, got `Stale`"
    );
    check!(
        a.fenced()?.list(&name, "").await?.is_empty(),
        "expected no values after the purge, but some remain"
    );
    let late = a.fenced()?.advance(&name, low).await?;
    check!(
        matches!(late, Fenced::Stale(_)),
        "expected `Stale` for an old token after the purge, got {late:?}"
    );
    Ok(())
}

/// The next holder continues a job without repeating its recorded steps, and the former holder can record no more.
pub(crate) async fn next_holder_continues_a_job(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let name = bench.name();
    let first = a.lease(&name, &a.settings()).await?;
    let mut steps = first.steps("job").await?;
    let one = steps.step("one", |_| async { Ok::<u32, Failed>(1) }).await?;
    check!(one == 1, "expected the first step's result 1, got {one}");
    let late = steps.log().clone();
    first.release_grant().await?;

    let second = b.lease(&name, &b.settings()).await?;
    let mut steps = second.steps("job").await?;
    let one = steps.step("one", |_| async { Ok::<u32, Failed>(2) }).await?;
    check!(one == 1, "expected a recorded step to be skipped, but it ran again");
    let refused = answered(late.record("two", b"2").await)?;
    check!(
        matches!(refused, Err(StepError::Stale(_))),
        "expected `Stale` when a former holder records a step, got {refused:?}"
    );
    let two = steps.step("two", |_| async { Ok::<u32, Failed>(3) }).await?;
    check!(two == 3, "expected an unrecorded step to run and return 3, got {two}");

    let other = answered(second.steps("another job").await)?;
    check!(
        matches!(other, Err(StepError::OtherJob { .. })),
        "expected `OtherJob` while another job is unfinished, got {other:?}"
    );
    steps.finish().await?;
    let mut anew = second.steps("another job").await?;
    let one = anew.step("one", |_| async { Ok::<u32, Failed>(4) }).await?;
    check!(one == 4, "expected a new job to run its steps, but it reused the finished job's");
    anew.finish().await?;
    second.release_grant().await?;
    Ok(())
}
