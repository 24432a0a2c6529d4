//! A call takes effect in one step, or not at all, however long its client stalls between two requests (I1, I2, I4).

use std::fmt;
use std::time::Duration;

use leasehold_core::{
    Attempt, BootTime, Declared, Expiry, ForceRelease, Grant, LeaseName, ReleaseRequest, Released,
    RenewAnswer, Renewal,
};

use crate::case::{check, check_until};
use crate::checker::Property;
use crate::stall::{Overtaken, Scope, Successor, Trial, at_every_request};
use crate::{Bench, Failed};

/// The TTL of a grant that only has to leave an expired record.
const BRIEF: Duration = Duration::from_millis(250);

/// What an acquire finds.
#[derive(Clone, Copy)]
enum Finds {
    Nothing,
    Expired,
    OwnGrant,
}

impl fmt::Display for Finds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Finds::Nothing => "an acquire of a new name",
            Finds::Expired => "an acquire of an expired name",
            Finds::OwnGrant => "a repeated acquire by the holder",
        })
    }
}

/// An acquire that stalls at any request neither blocks the name beyond its TTL nor displaces the rival that acquires it
/// meanwhile.
pub(crate) async fn stalled_acquire_displaces_no_rival(bench: Bench) -> Result<(), Failed> {
    let scene = async |trial: &Trial<'_>, finds| acquire(trial, finds, false).await;
    at_every_request(&bench, Scope::Name, &[Finds::Nothing, Finds::Expired, Finds::OwnGrant], scene).await
}

/// An acquire that stalls while a rival acquires and releases the name is not granted a token below the rival's.
pub(crate) async fn stalled_acquire_gets_no_older_token(bench: Bench) -> Result<(), Failed> {
    let scene = async |trial: &Trial<'_>, finds| acquire(trial, finds, true).await;
    at_every_request(&bench, Scope::Name, &[Finds::Nothing, Finds::Expired], scene).await
}

async fn acquire(trial: &Trial<'_>, finds: Finds, rival_releases: bool) -> Result<(), Failed> {
    let (bench, client, rival) = (trial.bench, &trial.client, trial.rival);
    // H4 takes a grant for valid when its response arrives, even if it has expired by then. `ended_before` checks instead.
    bench.excuse(Property::H4);
    let name = bench.name();
    let mut request = client.request(&name, client.ttl());
    let prepared_until = match finds {
        Finds::Nothing => BootTime::MAX,
        Finds::Expired => leave_expired(trial, &name).await?,
        Finds::OwnGrant => end_of(&trial.granted(client, &request).await?),
    };
    request.sent_at = bench.now();
    let overtake = async {
        let successor = trial.succeed(&name).await?;
        if rival_releases {
            trial.release(rival, &successor.grant.claim()).await?;
        }
        Ok(successor)
    };
    let call = client.store.behind().acquire(&request);
    let Some(Overtaken { answer, rival: successor }) =
        trial.interleave(prepared_until, call, overtake).await?
    else {
        return trial.release(client, &request.claim()).await;
    };
    let theirs = successor.grant.token;
    if let Some(Attempt::Granted(late)) = &answer
        && (late.token <= theirs || !rival_releases)
    {
        ended_before(trial, end_of(late), &successor, &format!("was granted token {}", late.token))?;
    }
    if !rival_releases {
        return intact(trial, &successor).await;
    }
    // A late grant whose response was lost shows when its owner asks again.
    let token = trial.granted(client, &request).await?.token;
    check!(
        token > theirs,
        "{trial}: expected a token of {name} above {theirs}, which a rival held and released meanwhile, but it got {token}"
    );
    trial.release(client, &request.claim()).await
}

/// A renewal that stalls at any request until its grant has expired leaves the next holder's grant unchanged.
pub(crate) async fn stalled_renewal_spares_the_next_holder(bench: Bench) -> Result<(), Failed> {
    let scene = async |trial: &Trial<'_>, _| {
        let (name, client) = (bench.name(), &trial.client);
        let grant = trial.grant(&name).await?;
        let renewal = [Renewal::new(grant.claim(), client.ttl(), bench.now())];
        let call = async { client.store.behind().renew(&renewal).await.pop().transpose() };
        let Some(overtaken) = trial.interleave(end_of(&grant), call, trial.succeed(&name)).await? else {
            return Ok(());
        };
        if let Some(Some(RenewAnswer::Renewed { anchor, ttl, .. })) = overtaken.answer {
            ended_before(trial, anchor + ttl, &overtaken.rival, "was renewed")?;
        }
        intact(trial, &overtaken.rival).await
    };
    at_every_request(&bench, Scope::Name, &["a renewal"], scene).await
}

/// A way to end a grant.
#[derive(Clone, Copy)]
struct Ending {
    is_forced: bool,
    keeps_the_name: bool,
}

impl fmt::Display for Ending {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.is_forced { "a forced release" } else { "a release" })?;
        f.write_str(if self.keeps_the_name { " that keeps the name" } else { "" })
    }
}

/// A release that stalls at any request until its grant has expired leaves the next holder's grant unchanged.
pub(crate) async fn stalled_release_spares_the_next_holder(bench: Bench) -> Result<(), Failed> {
    endings(&bench, false).await
}

/// A forced release that stalls at any request until its grant has expired leaves the next holder's grant unchanged.
pub(crate) async fn stalled_forced_release_spares_the_next_holder(bench: Bench) -> Result<(), Failed> {
    endings(&bench, true).await
}

async fn endings(bench: &Bench, is_forced: bool) -> Result<(), Failed> {
    let first = bench.node().await?;
    let mut variants = vec![Ending { is_forced, keeps_the_name: false }];
    variants.extend(
        (first.profile().keep_for == Declared::Yes).then_some(Ending { is_forced, keeps_the_name: true }),
    );
    bench.retire(&first).await;
    let scene = async |trial: &Trial<'_>, ending: Ending| {
        let (name, client) = (bench.name(), &trial.client);
        let grant = trial.grant(&name).await?;
        let keep_for = if ending.keeps_the_name { client.ttl() } else { Duration::ZERO };
        let admin = if is_forced { Some(client.admin_to_stall()?) } else { None };
        let call = async {
            if let Some(admin) = admin {
                let request = ForceRelease::new(
                    name.clone(),
                    grant.token,
                    "the suite",
                    "a test",
                    keep_for,
                    bench.now(),
                );
                return admin.force_release(&request).await;
            }
            let mut request = ReleaseRequest::new(grant.claim(), bench.now());
            request.keep_for = keep_for;
            client.store.behind().release(&request).await
        };
        match trial.interleave(end_of(&grant), call, trial.succeed(&name)).await? {
            Some(overtaken) => intact(trial, &overtaken.rival).await,
            None => Ok(()),
        }
    };
    at_every_request(bench, Scope::Name, &variants, scene).await
}

/// An inspection that finds an expired record and then stalls does not remove the next holder's grant.
pub(crate) async fn stalled_inspection_spares_the_next_holder(bench: Bench) -> Result<(), Failed> {
    let scene = async |trial: &Trial<'_>, _| {
        let name = bench.name();
        let prepared_until = leave_expired(trial, &name).await?;
        let call = trial.client.store.behind().inspect(&name);
        match trial.interleave(prepared_until, call, trial.succeed(&name)).await? {
            Some(overtaken) => intact(trial, &overtaken.rival).await,
            None => Ok(()),
        }
    };
    at_every_request(&bench, Scope::Name, &["an inspection of an expired name"], scene).await
}

/// A garbage collection that finds an expired record and then stalls does not remove the next holder's grant.
pub(crate) async fn stalled_collection_spares_the_next_holder(bench: Bench) -> Result<(), Failed> {
    bench.isolate().await?;
    let scene = async |trial: &Trial<'_>, _| {
        let name = bench.name();
        let prepared_until = leave_expired(trial, &name).await?;
        let call = trial.client.admin_to_stall()?.collect_garbage();
        match trial.interleave(prepared_until, call, trial.succeed(&name)).await? {
            Some(overtaken) => intact(trial, &overtaken.rival).await,
            None => Ok(()),
        }
    };
    at_every_request(&bench, Scope::OptionalCall, &["a garbage collection"], scene).await
}

fn end_of(grant: &Grant) -> BootTime {
    grant.anchor + grant.ttl
}

/// Lets a grant of `name` expire, without a call that might clean up after it. Returns how long that state lasts.
async fn leave_expired(trial: &Trial<'_>, name: &LeaseName) -> Result<BootTime, Failed> {
    let (bench, rival) = (trial.bench, trial.rival);
    let ttl = if bench.manual().is_some() { rival.ttl() } else { BRIEF.max(rival.profile().ttl_min) };
    let request = rival.request(name, ttl);
    let grant = match rival.store.behind().acquire(&request).await {
        Ok(Attempt::Granted(grant)) => grant,
        Ok(Attempt::Held(_)) => {
            return Err(Failed::new(format!("expected a grant of the free name {name}, but it was refused")));
        }
        Err(error) if !error.is_retryable() => return Err(error.into()),
        // An acquire may give up after its TTL, which a busy machine can exceed.
        Err(error) => {
            bench.retries().note(&error);
            trial.granted(rival, &rival.request(name, rival.ttl())).await?
        }
    };
    let late = rival.profile().ttl_granularity + rival.profile().expiry_lag;
    bench.jump(grant.ttl + bench.store_slack() + late).await;
    bench.settle().await;
    Ok(BootTime::MAX)
}

/// Checks that what the stalled call was promised, until `end`, was over when the rival got the name.
fn ended_before(trial: &Trial<'_>, end: BootTime, successor: &Successor, got: &str) -> Result<(), Failed> {
    let overlap = end.since(successor.since + trial.bench.store_slack());
    let Grant { name, token, .. } = &successor.grant;
    check!(
        overlap.is_zero(),
        "{trial}: expected it to be refused, because a rival acquired {name} with token {token} meanwhile, but it {got} \
         until {overlap:?} after that"
    );
    Ok(())
}

/// Checks that the rival holds its grant with the same owner, token and expiry, and then ends it.
async fn intact(trial: &Trial<'_>, successor: &Successor) -> Result<(), Failed> {
    let (bench, rival, grant) = (trial.bench, trial.rival, &successor.grant);
    let (name, token, end) = (&grant.name, grant.token, end_of(grant));
    let expected =
        format!("{trial}: expected the rival to keep {name}, which it acquired with token {token} meanwhile");
    // A busy machine can cost the rival a connection, so every call is repeated until it has a result.
    let (store, what) = (rival.store.behind(), format!("check {name}"));
    let seen = trial.eventually(&what, async || store.inspect(name).await.map(Some)).await?;
    let found = match seen.holder() {
        Some(holder) if holder.fingerprint != grant.owner.fingerprint() => {
            Some("another owner holds it".to_owned())
        }
        Some(holder) => (holder.token != token).then(|| format!("its token is now {}", holder.token)),
        None => Some("it has no holder".to_owned()),
    };
    check_until!(
        bench,
        end,
        found.is_none(),
        "{expected}, but after the delivery {}",
        found.unwrap_or_default()
    );
    if let Some(left) = seen.free_in.filter(|_| rival.profile().expiry == Expiry::Ttl) {
        let early = end.since(bench.now() + left + rival.profile().ttl_granularity + bench.store_slack());
        // A drifting clock takes a little from a long TTL. A late write takes nearly all of it.
        check!(early < grant.ttl / 100, "{expected}, but after the delivery it expires {early:?} early");
    }
    let third = async || store.acquire(&rival.request(name, rival.ttl())).await.map(Some);
    if let Attempt::Granted(other) = trial.eventually(&what, third).await? {
        let message = format!("{expected}, but a third owner was granted token {}", other.token);
        return Err(Failed::second_grant(name, message));
    }
    let renew = async || {
        store.renew(&[Renewal::new(grant.claim(), rival.long_ttl(), bench.now())]).await.pop().transpose()
    };
    let renewed = trial.eventually(&what, renew).await?;
    let is_renewed = matches!(renewed, RenewAnswer::Renewed { .. });
    check_until!(bench, end, is_renewed, "{expected}, but its renewal returned {renewed:?}");
    let mut releases = 0;
    let release = async || {
        releases += 1;
        store.release(&ReleaseRequest::new(grant.claim(), bench.now())).await.map(Some)
    };
    let released = trial.eventually(&what, release).await?;
    // An earlier release may have been applied without a response.
    let is_released = matches!(released, Released::Released)
        || matches!(released, Released::AlreadyReleased) && releases > 1;
    check_until!(bench, end, is_released, "{expected}, but its release returned {released:?}");
    next_token_is_larger(trial, grant).await
}

async fn next_token_is_larger(trial: &Trial<'_>, before: &Grant) -> Result<(), Failed> {
    let next = trial.succeed(&before.name).await?.grant;
    check!(
        next.token > before.token,
        "{trial}: expected the next token of {} to exceed the rival's {}, but it is {}",
        before.name,
        before.token,
        next.token
    );
    trial.release(trial.rival, &next.claim()).await
}
