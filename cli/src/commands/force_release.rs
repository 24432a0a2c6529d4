//! `leasehold force-release`: ends another holder's lease, by token or fingerprint.

use std::time::Duration;

use clap::Args;
use leasehold::backend::{ForceRelease, Setback};
use leasehold::{HoldMode, Holder, Holders, Inspection, LeaseClient, LeaseName, Released, Token};

use crate::context::admin::{admin, is_held_with, is_taken, unheld};
use crate::context::connect::Target;
use crate::context::history::Recording;
use crate::context::outage::briefly;
use crate::context::timing::ask_store;
use crate::context::values::{fingerprint, line, name, token};
use crate::output::duration::{parse, show};
use crate::output::exit::{Ending, Exit, Failure};
use crate::output::show::{describe, held, state, who};
use crate::output::stdout::print;

#[derive(Debug, Args)]
#[command(group = clap::ArgGroup::new("compared").required(true).args(["token", "holder"]))]
pub(crate) struct ForceReleaseArgs {
    /// Lease name
    #[arg(value_name = "NAME", value_parser = name)]
    name: LeaseName,
    /// Release only if the lease has this fencing token
    #[arg(long, value_name = "N", value_parser = token)]
    token: Option<Token>,
    /// Release only if the holder has this fingerprint (see `inspect`)
    #[arg(long, value_name = "FINGERPRINT", value_parser = fingerprint)]
    holder: Option<String>,
    /// Reason, reported to the holder
    #[arg(long, value_name = "TEXT", value_parser = line)]
    reason: String,
    /// Requester, reported to the holder [default: user@host]
    #[arg(long, value_name = "TEXT", value_parser = line)]
    by: Option<String>,
    /// Keep the lease unavailable for this time afterwards; 0 frees it at once [default: until it would have expired]
    #[arg(long, value_name = "DURATION", value_parser = parse, allow_hyphen_values = true)]
    keep_for: Option<Duration>,
    #[command(flatten)]
    recording: Recording,
}

pub(crate) fn run(target: Target<'_>, args: &ForceReleaseArgs) -> Result<Ending, Failure> {
    let (by, mut ending) = (args.by.clone().unwrap_or_else(who), None);
    let store = target.resolve()?;
    let in_time = ask_store(&store, target, async |client, _| {
        let mut ended = Vec::new();
        let ending = *ending.insert(force_release(client, args, by.clone(), &mut ended).await?);
        let ended = ended.iter().map(|holder| (&holder.lease, holder.mode, &holder.view));
        args.recording.note_forced(client, &store.url, ended, &by, &args.reason).await;
        Ok(ending)
    });
    // A slow history does not undo the release.
    ending.map_or(in_time, Ok)
}

/// Adds the holders that it has forced out to `ended`.
async fn force_release(
    client: &LeaseClient,
    args: &ForceReleaseArgs,
    by: String,
    ended: &mut Vec<Holder>,
) -> Result<Ending, Failure> {
    let name = &args.name;
    let is_meant = |holder: &Holder| match args.token {
        Some(token) => holder.has_token(token),
        None => args.holder.as_ref() == Some(&holder.view.fingerprint),
    };
    let own = client.inspect(name).await?;
    let is_plain = |holder: &Holder| holder.mode == HoldMode::Exclusive && is_meant(holder);
    if let Some(holder) = Holders::from(own.clone()).holders.into_iter().find(is_plain) {
        return force_grant(client, args, by, &own, || ended.push(holder)).await;
    }
    let seen = match client.holders(name).await {
        // The name's own lease needs no further permission. If it is free, an unread permit may be meant.
        Err(e) if !e.is_retryable() && is_taken(&own) => Holders::from(own.clone()),
        seen => seen?,
    };
    let (meant, others): (Vec<_>, Vec<_>) = seen.holders.iter().cloned().partition(is_meant);
    if meant.is_empty()
        && let Some(ending) = force_kept_permit(client, args, &by, &seen).await?
    {
        return Ok(ending);
    }
    let is_own = |view: &leasehold::HolderView| args.holder.as_ref() == Some(&view.fingerprint);
    if meant.is_empty() && !others.is_empty() && !own.holders.iter().any(is_own) {
        // The name itself may be kept beside the holders of its permits.
        if own.holder().is_some() || own.free_in.is_none() {
            let who =
                args.token.map_or_else(|| "that fingerprint".to_owned(), |token| format!("token {token}"));
            let message = format!("{name:?} is not held with {who}: {}. Nothing changed", state(&seen, name));
            return Err(Failure::new(Exit::Lost, message));
        }
    }
    let is_whole_name = seen.name == *name && args.token.is_some_and(|token| is_held_with(&own, token));
    if meant.is_empty() || is_whole_name {
        // One step ends all readers with this token, also one that has just joined.
        return force_grant(client, args, by, &own, || ended.clone_from(&meant)).await;
    }
    let keep_for = keep_for(client, args, &meant).await?;
    let (Released::Released, kept) = client.force_out(&meant, &by, &args.reason, keep_for).await? else {
        let seen = client.holders(name).await?;
        let now = if seen.holders.is_empty() {
            unheld(&seen, name)
        } else {
            format!("It is still {}.\n", state(&seen, name))
        };
        return print(format!("That holder of {name:?} has left. {now}"));
    };
    let finds_out = finds_out(kept);
    let kept =
        if kept.is_zero() { String::new() } else { format!("; its lease stays taken for {}", show(kept)) };
    // The name of one reader or permit shows no others.
    let others =
        if name.slot_of().is_some() { String::new() } else { format!(", and left {}", others.len()) };
    let forced = meant.len();
    *ended = meant;
    print(format!("Forced {forced} holder(s) of {name:?} out{others}{kept}.\n{finds_out}\n"))
}

async fn keep_for(
    client: &LeaseClient,
    args: &ForceReleaseArgs,
    holders: &[Holder],
) -> Result<Duration, Failure> {
    match args.keep_for {
        Some(keep_for) => Ok(keep_for),
        None => Ok(client.default_keep_for(holders).await?),
    }
}

fn finds_out(kept: Duration) -> &'static str {
    match kept {
        Duration::ZERO => {
            "The old holder may keep working until it finds out: only a resource that checks tokens rejects its writes."
        }
        _ => "The old holder finds out at its next renewal.",
    }
}

/// Clears the reservation of the permit that is kept with `--token`. None if the name's own lease may be meant.
async fn force_kept_permit(
    client: &LeaseClient,
    args: &ForceReleaseArgs,
    by: &str,
    seen: &Holders,
) -> Result<Option<Ending>, Failure> {
    let (name, Some(token)) = (&args.name, args.token) else { return Ok(None) };
    let is_permit = |lease: &&LeaseName| lease.slot_of() == Some((name.clone(), HoldMode::Permit));
    let kept: Vec<_> = seen.kept().map(|lease| &lease.name).filter(is_permit).collect();
    let listed = |but: Option<&LeaseName>| {
        let rest = kept.iter().filter(|permit| Some(**permit) != but);
        rest.map(|permit| format!("{permit:?}")).collect::<Vec<_>>().join(", ")
    };
    let keep_for = args.keep_for.unwrap_or_default();
    // A kept lease does not show its token, but the store compares it.
    for &permit in &kept {
        let request = ForceRelease::new(
            permit.clone(),
            token,
            by,
            args.reason.clone(),
            keep_for,
            leasehold::backend::Clock::now(&leasehold::backend::SystemClock),
        );
        if matches!(admin(client)?.force_release(&request).await?, Released::Released) {
            let mut text = format!(
                "{permit:?} had no holder, and its reservation was cleared; {}.\n",
                afterwards(keep_for)
            );
            if kept.len() > 1 {
                text.push_str(&format!("Still kept, with other tokens: {}.\n", listed(Some(permit))));
            }
            return print(text).map(Some);
        }
    }
    if kept.is_empty() || seen.lease(name).is_some_and(is_taken) {
        return Ok(None);
    }
    let message = format!(
        "{name:?} is not held with token {token}; kept with other tokens: {}. Nothing changed",
        listed(None)
    );
    Err(Failure::new(Exit::Lost, message))
}

fn afterwards(keep_for: Duration) -> String {
    match keep_for {
        Duration::ZERO => "it is free now".to_owned(),
        keep_for => format!("it stays taken for {}", show(keep_for)),
    }
}

/// Ends the grant of the stored lease, or its reservation.
async fn force_grant(
    client: &LeaseClient,
    args: &ForceReleaseArgs,
    by: String,
    inspection: &Inspection,
    on_ended: impl FnOnce(),
) -> Result<Ending, Failure> {
    let (admin, name) = (admin(client)?, &args.name);
    let token = match (&args.token, &args.holder) {
        // A store that a lease has migrated to knows it by a token of its own.
        (Some(token), _) => {
            let seen = Holders::from(inspection.clone());
            seen.holders
                .iter()
                .find(|holder| holder.has_token(*token))
                .map_or(*token, |holder| holder.view.token)
        }
        (None, holder) => {
            let fingerprint = holder.as_deref().unwrap_or_default();
            match inspection.holders.iter().find(|holder| holder.fingerprint == fingerprint) {
                Some(holder) => holder.token,
                None => {
                    return Err(Failure::new(
                        Exit::Lost,
                        format_args!(
                            "{fingerprint} does not hold {name:?}: {}. Nothing changed",
                            held(inspection)
                        ),
                    ));
                }
            }
        }
    };
    let keep_for = keep_for(client, args, &Holders::from(inspection.clone()).holders).await?;
    let now = leasehold::backend::Clock::now(&leasehold::backend::SystemClock);
    let request = ForceRelease::new(name.clone(), token, by, args.reason.clone(), keep_for, now);
    let stale = |now: String| {
        Failure::new(
            Exit::Lost,
            format_args!("{name:?} is no longer held with token {token}: {now}. Nothing changed"),
        )
    };
    // Only the request is repeated: a second command would find the name kept, and free it.
    let forced = briefly(client.operation_timeout(), async || Ok(admin.force_release(&request).await?)).await;
    let advice =
        "Inspect the name before you retry: if it is kept, the same command frees it beside the old holder";
    let advised = |failure: Failure| match failure.setback {
        Setback::Permanent | Setback::Denied => failure,
        _ => Failure { message: format!("{}. {advice}", failure.message), ..failure },
    };
    match forced.map_err(advised)? {
        Released::Released => {
            on_ended();
            let kept = afterwards(keep_for);
            if inspection.holders.is_empty() {
                return print(format!("{name:?} had no holder, and its reservation was cleared; {kept}.\n"));
            }
            print(format!(
                "Ended the grant of {name:?} with token {token}; {kept}.\n{}\n",
                finds_out(keep_for)
            ))
        }
        Released::AlreadyReleased => {
            // Some stores give this answer for a name that is kept with another token.
            let now = client.inspect(name).await?;
            if is_taken(&now) {
                return Err(stale(held(&now)));
            }
            print(unheld(&now.into(), name))
        }
        Released::NotHeld { by } => {
            let now = match by {
                Some(holder) => describe(&holder),
                None if inspection.holders.is_empty() => held(inspection),
                None => "it has another holder".to_owned(),
            };
            Err(stale(now))
        }
    }
}
