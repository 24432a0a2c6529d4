//! Taking a lease back: its holder is asked first, and forced out when it does not let go. One that was misjudged harms
//! nothing.

use std::time::Duration;

use leasehold_core::{
    Declared, Error, Fenced, Happening, HoldMode, Holder, Lease, LeaseName, LeaseState, LostCause, Released,
    RenewError, RevokeError, RevokeRequest, RevokeRequested, RevokeStanding, Revokes, Rule, StepError,
    Supervisor, Token,
};
use tokio::task::JoinHandle;

use super::SOON;
use super::lock::lock;
use crate::case::{check, take};
use crate::failure::{answered, check_if_answered};
use crate::history::Action;
use crate::{Bench, Failed, Fate, Node, Op};

const BY: &str = "an operator";
const REASON: &str = "an update of the host (\"rack 7\")";

/// Waits for somebody who asks for the lease, in a task of its own.
fn listening(lease: &Lease) -> JoinHandle<(Revokes, RevokeRequested)> {
    let mut revokes = lease.revokes();
    tokio::spawn(async move {
        let asked = revokes.next().await;
        (revokes, asked)
    })
}

/// A holder learns of a revocation request by its next renewal, and the requester sees its refusal and its release.
pub(crate) async fn holder_hears_who_asks_for_its_lease(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let name = bench.name();
    let lease = a.lease(&name, &a.settings()).await?;
    let heard = listening(&lease);
    let mut request = RevokeRequest::new(name.clone(), lease.token(), b.long_ttl(), BY, REASON);
    request.token = Token::new(lease.token().get() + 1)?;
    let refused = answered(b.client.request_revoke(&request).await)?;
    check!(
        matches!(refused, Err(RevokeError::NotHeld { .. })),
        "expected `NotHeld` for a request with the wrong token, got {refused:?}"
    );
    request.token = lease.token();
    let pending = b.client.request_revoke(&request).await?;
    let standing = pending.look().await?;
    lease.check()?;
    check!(standing == RevokeStanding::Waiting, "expected a new request to be `Waiting`, got {standing:?}");
    // No later than half a ttl: the longest interval between renewals.
    bench.until_true("the holder receives the request", a.ttl() / 2 + SOON, || heard.is_finished()).await?;
    let (revokes, asked) = heard.await?;
    check!(
        (&*asked.by, &*asked.reason) == (BY, REASON),
        "expected the request's requester and reason, got {asked:?}"
    );
    check!(
        asked.until <= pending.until(),
        "expected the holder's grace period to end no later than the requester's, but it ends later"
    );
    lease.check()?;

    revokes.refuse(&asked, "in the middle of a payment").await?;
    let standing = pending.look().await?;
    lease.check()?;
    let why = take!(standing, RevokeStanding::Refused { why } => why, "expected `Refused` after the holder refused, got");
    check!(why == "in the middle of a payment", "expected the holder's reason, got {why:?}");
    lease.release_grant().await?;
    check!(
        pending.look().await? == RevokeStanding::Ended,
        "expected `Ended` after the holder's release, but the request still stands"
    );
    Ok(())
}

fn has_readers(node: &Node) -> bool {
    node.profile().shared == Declared::Yes
}

/// Checks that `holders` are exactly the holders of `leases`.
fn are(holders: &[Holder], name: &LeaseName, mode: HoldMode, leases: &[&Lease]) -> Result<(), Failed> {
    let is_shown = |lease: &&Lease| {
        holders.iter().any(|holder| {
            (&holder.name, holder.mode) == (name, mode)
                && (holder.view.token, &holder.view.fingerprint) == (lease.token(), &lease.fingerprint())
        })
    };
    for lease in leases {
        lease.check()?;
    }
    check!(
        holders.len() == leases.len() && leases.iter().all(is_shown),
        "expected the holders of {leases:?} in the mode {mode:?}, got {holders:?}"
    );
    Ok(())
}

/// A name resolves to each of its readers and permit holders, with the given name, the mode, and the holder's token and
/// fingerprint. A listing shows the same.
pub(crate) async fn name_resolves_to_each_holder(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    for mode in [HoldMode::Permit, HoldMode::Shared] {
        if mode == HoldMode::Shared && !has_readers(&a) {
            continue;
        }
        let name = bench.name();
        let of = |node: &Node| match mode {
            HoldMode::Permit => lock(node, &name).limit(3),
            _ => lock(node, &name).shared(),
        };
        let (first, second) = (of(&a).acquire().await?, of(&b).acquire().await?);
        are(&b.client.holders(&name).await?.holders, &name, mode, &[&first, &second])?;
        let listed = b.client.list_holders(name.as_str()).await?.into_iter();
        let listed: Vec<_> = listed.filter(|seen| seen.name == name).flat_map(|seen| seen.holders).collect();
        are(&listed, &name, mode, &[&first, &second])?;
        first.release_grant().await?;
        are(&b.client.holders(&name).await?.holders, &name, mode, &[&second])?;
        second.release_grant().await?;
    }
    Ok(())
}

/// A revocation reaches only the reader that it names, and forcing that reader out leaves the others their lock and their
/// token. The name is free once the last reader is forced out.
pub(crate) async fn revoking_a_reader_spares_the_others(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let name = bench.name();
    let reader = |node: &Node| node.client.lock(&name).ttl(a.ttl()).shared();
    let revocation = |holders| b.client.revocation(holders, b.long_ttl(), BY, REASON);
    let first = reader(&a).acquire().await?;
    let mut pending = revocation(b.client.holders(&name).await?.holders);
    // Release 0.1.6 also writes this copy, which a later reader must ignore.
    let copy =
        br#"{"format":1,"id":"a1","by":"alice","reason":"an update","within_ms":30000,"is_copy":true}"#;
    let write = b.fenced()?.put(&name, "leasehold/revoke", copy, first.token()).await?;
    check!(write == Fenced::Accepted, "expected the readers' token to be accepted, got {write:?}");
    pending.notify().await?;
    let later = reader(&b).acquire().await?;
    let heard = listening(&first);
    bench.until_true("the reader receives the request", a.ttl() / 2 + SOON, || heard.is_finished()).await?;
    let (revokes, asked) = heard.await?;
    revokes.refuse(&asked, "reading").await?;
    let standing = pending.look().await?;
    first.check()?;
    check!(
        matches!(standing, RevokeStanding::Refused { .. }),
        "expected the reader's refusal, got {standing:?}"
    );

    let forced = pending.force(Duration::ZERO).await?;
    check!(matches!(forced, Released::Released), "expected `Released` for the reader, got {forced:?}");
    let standing = pending.look().await?;
    check!(standing == RevokeStanding::Ended, "expected `Ended` beside a later reader, got {standing:?}");
    let remaining = b.client.holders(&name).await?.holders;
    are(&remaining, &name, HoldMode::Shared, &[&later])?;
    let write = pay(&b, &name, later.token()).await?;
    check!(write == Fenced::Accepted, "expected the other reader's token to stay valid, got {write:?}");

    // A reader polls at least twice per TTL.
    let overheard = tokio::time::timeout(a.ttl(), later.revokes().next()).await;
    later.check()?;
    check!(overheard.is_err(), "expected no request from before the reader joined, got {overheard:?}");
    revocation(remaining).force(Duration::ZERO).await?;
    let seen = b.client.inspect(&name).await?;
    check!(seen.holders.is_empty(), "expected a free name after the last reader, got {seen:?}");
    Ok(())
}

/// Forcing out a reader that neither renews nor releases lets a writer in at once.
pub(crate) async fn forcing_a_dead_reader_admits_a_writer(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let name = bench.name();
    let dead = lock(&a, &name).shared().acquire().await?;
    a.store.set(Op::Renew, Fate::DropRequest);
    let writer = lock(&b, &name);
    let early = answered(bench.flowing(writer.try_acquire()).await)?;
    dead.check()?;
    check!(matches!(early, Err(Error::Held { .. })), "expected `Held` beside a reader, got {early:?}");

    let holders = b.client.holders(&name).await?.holders;
    let forced = b.client.revocation(holders, b.long_ttl(), BY, REASON).force(Duration::ZERO).await?;
    check!(matches!(forced, Released::Released), "expected `Released` for the reader, got {forced:?}");
    let writer = writer.wait(SOON * 2);
    let next = bench.flowing(writer.acquire()).await?;
    check!(next.token() > dead.token(), "expected a token above that of {dead:?}, got {next:?}");
    next.complete().await?;
    a.store.set(Op::Renew, Fate::Pass);
    Ok(())
}

/// One payment more, by whoever has the token.
async fn pay(node: &Node, name: &LeaseName, token: Token) -> Result<Fenced, Failed> {
    let paid = node.fenced()?.get(name, "paid").await?.map_or(0, |paid| paid.value.len());
    Ok(node.fenced()?.put(name, "paid", &vec![b'.'; paid + 1], token).await?)
}

/// A working holder that a supervisor forces out can write nothing more, and learns who revoked its lease and why. The
/// next holder repeats no recorded step.
pub(crate) async fn misjudged_holder_harms_nothing(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let name = bench.name();
    let lease = a.lease(&name, &a.settings().ttl(a.long_ttl())).await?;
    let mut steps = lease.steps("job").await?;
    steps.step("one", |_| async { Ok::<u32, Failed>(1) }).await?;
    let begun: Option<u32> = steps.begin("two").await?;
    check!(begun.is_none(), "expected no result for an unrecorded step, got one");
    // It hears nothing any more, and works on.
    a.store.set(Op::Renew, Fate::Refuse);

    let impatient = Rule::new(name.as_str()).held_at_most(Duration::from_millis(1)).ill_after(Duration::ZERO);
    let rule = impatient.ask(Duration::ZERO).force(Duration::ZERO);
    let mut supervisor = Supervisor::new(&b.client, BY, [rule])?;
    let forced = async || {
        for notice in supervisor.look().await? {
            match notice.what {
                Happening::Forced { .. } => return Ok(Some(())),
                Happening::Failed(error) => return Err(error.into()),
                _ => {}
            }
        }
        Ok::<_, Failed>(None)
    };
    bench.until("the supervisor forces the release", SOON, forced).await?;

    lease.check()?;
    let late = pay(&a, &name, lease.token()).await?;
    check_if_answered(
        &bench,
        Action::Write,
        matches!(late, Fenced::Stale(_)),
        &format!("expected `Stale` for a write after the forced release, got {late:?}"),
    )?;
    let late = answered(steps.done("two", &2_u32).await)?;
    check!(
        matches!(late, Err(StepError::Stale(_))),
        "expected `Stale` for a step after the forced release, got {late:?}"
    );
    a.store.set(Op::Renew, Fate::Pass);
    let over = take!(answered(lease.renew().await)?, Err(RenewError::Over(over)) => over, "expected the renewal to report the end of the lease, got");
    let is_told = matches!(
        &over.state,
        LeaseState::Lost(LostCause::Revoked { by, reason }) if by == BY && reason.starts_with("held for")
    );
    check!(is_told, "expected `Lost(Revoked)` with the supervisor and its reason, got {:?}", over.state);

    let next = b.lease(&name, &b.settings()).await?;
    let mut steps = next.steps("job").await?;
    let one = steps.step("one", |_| async { Ok::<u32, Failed>(7) }).await?;
    check!(one == 1, "expected a recorded step to be skipped, but it ran again");
    let (node, of) = (&b, &name);
    let paying = |token| async move {
        take!(pay(node, of, token).await?, Fenced::Accepted => (), "expected `Accepted` for the next holder's write, got");
        Ok::<u32, Failed>(2)
    };
    steps.step("two", paying).await?;
    let paid = b.fenced()?.get(&name, "paid").await?.map(|paid| paid.value.len());
    check!(paid == Some(1), "expected the step's write to be applied once, got {paid:?} times");
    steps.finish().await?;
    next.release_grant().await?;
    Ok(())
}

/// A forced release keeps the name for as long as the old holder may rely on its lease, whatever kind of lock it has.
pub(crate) async fn forced_release_outlasts_the_old_lease(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    for mode in [HoldMode::Exclusive, HoldMode::Permit, HoldMode::Shared] {
        let name = bench.name();
        let (old, rival) = match mode {
            HoldMode::Exclusive => (lock(&a, &name), lock(&b, &name)),
            _ if b.fenced().is_err() => continue,
            HoldMode::Permit => (lock(&a, &name).limit(1), lock(&b, &name).limit(1)),
            _ if !has_readers(&a) => continue,
            _ => (lock(&a, &name).shared(), lock(&b, &name)),
        };
        let old = old.ttl(a.long_ttl()).acquire().await?;
        let (holders, valid_until) = (b.client.holders(&name).await?.holders, old.valid_until());
        old.check()?;
        let (forced, kept) = b.client.force_release(&holders, BY, REASON).await?;
        check!(matches!(forced, Released::Released), "expected `Released` for {old:?}, got {forced:?}");
        let left = valid_until.map_or(Duration::ZERO, |until| until.since(bench.now()));
        check!(kept >= left, "expected the name of {old:?} to be kept for at least {left:?}, got {kept:?}");
        let early = answered(bench.flowing(rival.try_acquire()).await)?;
        check!(
            matches!(early, Err(Error::Held { .. })) || Some(bench.now()) >= valid_until,
            "expected `Held` until the deadline of {old:?}, got {early:?}"
        );
    }
    Ok(())
}
