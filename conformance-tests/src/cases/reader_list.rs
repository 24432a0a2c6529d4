//! The backend's contract for [`Mode::Shared`]: one token, and an owner and an expiry for each reader.

use std::time::Duration;

use leasehold_core::{
    AcquireRequest, Attempt, Claim, ForceRelease, Grant, HolderInfo, Inspection, LeaseBackend, LeaseName,
    LostCause, Mode, Page, Released, RenewAnswer, Renewal,
};

use super::movable::{has_no_token, last_of, of};
use crate::case::{check, take};
use crate::{Bench, Failed, Node};

/// The shared request of a fresh owner.
pub(super) fn reader(node: &Node, name: &LeaseName, ttl: Duration) -> AcquireRequest {
    let mut request = node.request(name, ttl);
    request.mode = Mode::Shared;
    request
}

async fn read(node: &Node, name: &LeaseName) -> Result<Grant, Failed> {
    node.granted(&reader(node, name, node.long_ttl())).await
}

/// Checks that `seen` shows exactly these readers.
fn shows(seen: &Inspection, readers: &[&Grant]) -> Result<(), Failed> {
    let is_shown = |grant: &&Grant| {
        let own = (true, grant.token, grant.owner.fingerprint());
        seen.holders.iter().any(|it| (it.is_shared, it.token, it.fingerprint.clone()) == own)
    };
    check!(
        seen.holders.len() == readers.len() && readers.iter().all(is_shown),
        "expected the shared holders {readers:?}, got {seen:?}"
    );
    Ok(())
}

pub(super) async fn is_renewed(node: &Node, claim: &Claim) -> Result<(), Failed> {
    let answer = node.renew(claim, node.long_ttl()).await?;
    take!(answer, RenewAnswer::Renewed { .. } => (), "expected a holder of {} to be renewed, got", claim.name);
    Ok(())
}

pub(super) async fn is_released(node: &Node, claim: &Claim) -> Result<(), Failed> {
    take!(node.release(claim).await?, Released::Released => (), "expected a holder of {} to be released, got", claim.name);
    Ok(())
}

/// Checks that a reader that was forced out learns by whom and why.
async fn is_told(node: &Node, grant: &Grant) -> Result<(), Failed> {
    let answer = node.renew(&grant.claim(), node.long_ttl()).await?;
    check!(
        matches!(&answer, RenewAnswer::Lost(LostCause::Revoked { by, reason }) if by == "an operator" && reason == "stuck"),
        "expected `Revoked` with the operator and the reason, got {answer:?}"
    );
    Ok(())
}

/// Overlapping readers have one token and are each shown once, however often they repeat their requests.
pub(crate) async fn retried_reader_is_one_reader(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let name = bench.name();
    let mut requests = [reader(&a, &name, a.long_ttl()), reader(&b, &name, b.long_ttl())];
    for request in &mut requests {
        request.holder_info = HolderInfo::new("a reader", [("k", "v")])?;
    }
    let (first, second) = (a.granted(&requests[0]).await?, b.granted(&requests[1]).await?);
    let again = [second.token, a.granted(&requests[0]).await?.token, b.granted(&requests[1]).await?.token];
    check!(again == [first.token; 3], "expected every answer to have token {}, got {again:?}", first.token);
    shows(&a.store_inspect(&name).await?, &[&first, &second])?;
    if let Some(admin) = a.store_admin() {
        let listed = admin.list(name.as_str(), &Page::first()).await?;
        let listed = take!(listed.iter().find(|it| it.name == name), Some(it) => it, "expected {name} to be listed, got");
        shows(listed, &[&first, &second])?;
    }
    let seen = a.refused(&name, a.ttl()).await?;
    check!(
        seen.holder.as_ref().is_some_and(|it| it.is_shared && it.info.label() == "a reader"),
        "expected a writer's refusal to show a reader with its label, got {seen:?}"
    );
    is_released(&a, &first.claim()).await?;
    let repeated = a.release(&first.claim()).await?;
    check!(!matches!(repeated, Released::Released), "expected a second release to end nothing, but it did");
    shows(&a.store_inspect(&name).await?, &[&second])?;
    is_released(&b, &second.claim()).await?;
    let next = a.is_free(&name).await?;
    check!(next > Some(first.token), "expected a writer's token above {}, got {next:?}", first.token);
    Ok(())
}

/// A renewal and a release find the owner's grant whatever mode its claim states.
pub(crate) async fn mode_of_a_claim_is_only_a_hint(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let name = bench.name();
    let (first, second) = (read(&a, &name).await?, read(&b, &name).await?);
    let bare = |grant: &Grant| Claim::new(name.clone(), grant.owner, None);
    is_renewed(&a, &bare(&first)).await?;
    is_released(&a, &bare(&first)).await?;
    shows(&a.store_inspect(&name).await?, &[&second])?;
    is_released(&b, &bare(&second)).await?;

    let mut wrong = a.grant(&name, a.long_ttl()).await?.claim();
    wrong.mode = Mode::Shared;
    is_renewed(&a, &wrong).await?;
    is_released(&a, &wrong).await?;
    check!(b.is_free(&name).await?.is_some(), "expected a free name after its writer, but it is taken");
    Ok(())
}

/// One batch can renew several readers of a name, each for its own TTL, and revives none that has left.
pub(crate) async fn batch_renews_each_reader(bench: Bench) -> Result<(), Failed> {
    let a = bench.node().await?;
    let (name, long) = (bench.name(), a.long_ttl());
    let short = (long / 8).max(a.ttl());
    let mut grants = Vec::new();
    for _ in 0..3 {
        grants.push(a.granted(&reader(&a, &name, short)).await?);
    }
    is_released(&a, &grants[1].claim()).await?;
    let renewal = |(grant, ttl): (&Grant, Duration)| Renewal::new(grant.claim(), ttl, a.context().now());
    let renewals: Vec<_> = grants.iter().zip([short, long, long]).map(renewal).collect();
    let mut answers = Vec::new();
    for batch in renewals.chunks(a.profile().batch_max) {
        for answer in a.store.renew(batch).await {
            answers.push(answer?);
        }
    }
    check!(
        matches!(
            answers[..],
            [RenewAnswer::Renewed { .. }, RenewAnswer::Lost(_), RenewAnswer::Renewed { .. }]
        ),
        "expected two renewals around the loss of the reader that has left, got {answers:?}"
    );
    let seen = a.store_inspect(&name).await?;
    shows(&seen, &[&grants[0], &grants[2]])?;
    for holder in &seen.holders {
        let is_long = holder.fingerprint == grants[2].owner.fingerprint();
        check!(
            holder.remaining.is_none_or(|left| (left > short * 2) == is_long) || long < short * 8,
            "expected one reader with {short:?} and one with {long:?}, got {seen:?}"
        );
    }
    Ok(())
}

/// A reader does not join readers whose token is not above its floor.
pub(crate) async fn reader_joins_only_above_its_floor(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let name = bench.name();
    let earlier = a.is_free(&name).await?;
    let first = read(&a, &name).await?;
    let mut request = reader(&b, &name, b.long_ttl());
    request.token_floor = Some(first.token);
    take!(b.attempt(&request).await?, Attempt::Held(_) => (), "expected a refusal with the holders' token as the floor, got");
    request.token_floor = earlier;
    let second = b.granted(&request).await?;
    shows(&a.store_inspect(&name).await?, &[&first, &second])
}

/// In a sealed store no reader joins, and those that hold the name can renew and release.
pub(crate) async fn sealed_store_admits_no_reader(bench: Bench) -> Result<(), Failed> {
    bench.isolate().await?;
    let (a, b) = bench.pair().await?;
    let name = bench.name();
    let first = read(&a, &name).await?;
    b.admin()?.raise_floor(None, last_of(of(&b)?.epoch().await?)?).await?;
    for (node, name) in [(&a, &name), (&b, &name), (&a, &bench.name())] {
        has_no_token(node, &reader(node, name, node.long_ttl()), "the store is sealed").await?;
    }
    is_renewed(&a, &first.claim()).await?;
    is_released(&a, &first.claim()).await
}

/// A forced release with a fingerprint ends only that reader and tells it why, and one without ends them all.
pub(crate) async fn forced_release_ends_the_named_reader(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let name = bench.name();
    let force = async |grant: &Grant, is_named: bool, keep_for: Duration| {
        let mut request = ForceRelease::new(
            name.clone(),
            grant.token,
            "an operator",
            "stuck",
            Duration::ZERO,
            b.context().now(),
        );
        (request.fingerprint, request.keep_for) = (is_named.then(|| grant.owner.fingerprint()), keep_for);
        Ok::<_, Failed>(matches!(b.admin()?.force_release(&request).await?, Released::Released))
    };
    let (first, second) = (read(&a, &name).await?, read(&a, &name).await?);
    check!(
        force(&first, true, Duration::ZERO).await?,
        "expected the first reader to be released, but it was not"
    );
    is_told(&a, &first).await?;
    check!(!force(&first, true, Duration::ZERO).await?, "expected a repetition to end nothing, but it did");
    shows(&b.store_inspect(&name).await?, &[&second])?;
    is_renewed(&a, &second.claim()).await?;
    b.refused(&name, b.ttl()).await?;
    check!(
        force(&second, true, Duration::ZERO).await?,
        "expected the last reader to be released, but it was not"
    );
    let next = b.is_free(&name).await?;
    check!(next > Some(first.token), "expected a writer's token above {}, got {next:?}", first.token);

    let (first, second) = (read(&a, &name).await?, read(&a, &name).await?);
    check!(
        force(&first, false, a.long_ttl()).await?,
        "expected both readers to be released, but they were not"
    );
    is_told(&a, &first).await?;
    is_told(&a, &second).await?;
    take!(b.attempt(&reader(&b, &name, b.ttl())).await?, Attempt::Held(_) => (), "expected a kept name to refuse a reader, got");
    Ok(())
}

/// A reader that is forced out beside others keeps writers out for `keep_for`, however the others end. It is no holder
/// meanwhile, readers can join, and a forced release of the token frees the name.
pub(crate) async fn forced_reader_keeps_writers_out(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let force = async |grant: &Grant, keep_for: Duration| {
        let mut holders = b.client.holders(&grant.name).await?.holders;
        holders.retain(|holder| holder.view.fingerprint == grant.owner.fingerprint());
        let forced = b.client.force_out(&holders, "an operator", "stuck", keep_for).await?;
        check!(
            matches!(forced, (Released::Released, kept) if kept == keep_for),
            "expected the reader to be released and kept for {keep_for:?}, got {forced:?}"
        );
        Ok::<_, Failed>(())
    };
    let is_only_kept = async |grant: &Grant| {
        let name = &grant.name;
        shows(&b.store_inspect(name).await?, &[])?;
        let seen = b.refused(name, b.ttl()).await?;
        check!(seen.holder.is_none(), "expected a refusal without a holder, got {seen:?}");
        let request = ForceRelease::new(
            name.clone(),
            grant.token,
            "an operator",
            "gone",
            Duration::ZERO,
            b.context().now(),
        );
        take!(b.admin()?.force_release(&request).await?, Released::Released => (), "expected the kept name to be released, got");
        check!(b.is_free(name).await?.is_some(), "expected a free name after that, but it is taken");
        Ok::<_, Failed>(())
    };

    let name = bench.name();
    let (first, second) = (read(&a, &name).await?, read(&a, &name).await?);
    force(&first, a.long_ttl()).await?;
    is_told(&a, &first).await?;
    is_renewed(&a, &second.claim()).await?;
    let third = read(&b, &name).await?;
    shows(&b.store_inspect(&name).await?, &[&second, &third])?;
    is_released(&a, &second.claim()).await?;
    is_released(&b, &third.claim()).await?;
    take!(b.attempt(&reader(&b, &name, b.ttl())).await?, Attempt::Held(_) => (), "expected a kept name to refuse a reader, got");
    is_only_kept(&first).await?;

    // The other reader is forced out without a delay.
    let name = bench.name();
    let (first, second) = (read(&a, &name).await?, read(&a, &name).await?);
    force(&first, a.long_ttl()).await?;
    force(&second, Duration::ZERO).await?;
    // Its request is repeated, as after a lost reply.
    let mut again = ForceRelease::new(
        name.clone(),
        second.token,
        "an operator",
        "stuck",
        Duration::ZERO,
        b.context().now(),
    );
    again.fingerprint = Some(second.owner.fingerprint());
    b.admin()?.force_release(&again).await?;
    is_only_kept(&first).await?;

    // The other reader dies.
    let name = bench.name();
    let first = read(&a, &name).await?;
    a.granted(&reader(&a, &name, a.ttl())).await?;
    force(&first, a.long_ttl()).await?;
    let has_expired =
        async || Ok::<_, Failed>(b.store_inspect(&name).await?.holders.is_empty().then_some(()));
    bench.until("the other reader expires", a.ttl() * 2 + b.profile().expiry_lag, has_expired).await?;
    take!(b.attempt(&reader(&b, &name, b.ttl())).await?, Attempt::Held(_) => (), "expected a kept name to refuse a reader after the last one's expiry, got");
    is_only_kept(&first).await
}
