//! `leasehold revoke`: asks the current holders of a name to release it, and waits for them. `--force` ends their leases
//! after the grace period.

use std::time::Duration;

use clap::Args;
use leasehold::{
    BackendContext, HoldMode, Holder, LeaseClient, LeaseName, PendingRevoke, Released, RevokeError,
    RevokeStanding, Token,
};

use crate::context::admin::unheld;
use crate::context::config::Store;
use crate::context::connect::{Target, with_client};
use crate::context::history::Recording;
use crate::context::marks::Marks;
use crate::context::suggest::{SHORT_WAIT, Suggest};
use crate::context::values::{fingerprint, line, name, token};
use crate::output::duration::{parse, show};
use crate::output::exit::{Ending, Exit, Failure};
use crate::output::report::write_line;
use crate::output::show::{held_by, state, who};
use crate::output::stdout::print;

#[derive(Debug, Args)]
pub(crate) struct RevokeArgs {
    /// Lease name
    #[arg(value_name = "NAME", value_parser = name)]
    name: LeaseName,
    /// Grace period for the holder to release the lease
    #[arg(long, value_name = "DURATION", value_parser = parse, default_value = "30s", allow_hyphen_values = true)]
    within: Duration,
    /// Reason, reported to the holder
    #[arg(long, value_name = "TEXT", value_parser = line)]
    reason: String,
    /// Requester, reported to the holder [default: user@host]
    #[arg(long, value_name = "TEXT", value_parser = line)]
    by: Option<String>,
    /// Ask only the holders with this fencing token [default: all current holders]
    #[arg(long, value_name = "N", value_parser = token)]
    token: Option<Token>,
    /// Ask only the holder with this fingerprint (see `inspect`)
    #[arg(long, value_name = "FINGERPRINT", value_parser = fingerprint, conflicts_with = "token")]
    holder: Option<String>,
    /// End the lease after the grace period, and keep the name until it would have expired, so that no jobs overlap
    #[arg(long)]
    force: bool,
    /// Keep the lease unavailable for this time after a forced release [default: until the holder's deadline]
    #[arg(long, value_name = "DURATION", value_parser = parse, requires = "force", allow_hyphen_values = true)]
    keep_for: Option<Duration>,
    #[command(flatten)]
    recording: Recording,
}

pub(crate) fn run(target: Target<'_>, args: &RevokeArgs) -> Result<Ending, Failure> {
    let store = target.resolve()?;
    with_client(&store, target, async |client, context| revoke(client, context, args, &store).await)
}

async fn revoke(
    client: &LeaseClient,
    context: &BackendContext,
    args: &RevokeArgs,
    store: &Store,
) -> Result<Ending, Failure> {
    let (name, suggest) = (&args.name, &Suggest::new(store));
    let seen = client.holders(name).await?;
    let mut holders = seen.holders.clone();
    holders.retain(|holder| args.token.is_none_or(|token| holder.has_token(token)));
    holders.retain(|holder| args.holder.as_ref().is_none_or(|one| *one == holder.view.fingerprint));
    let by_holder = args.holder.as_ref().map(|fingerprint| format!("by {fingerprint}"));
    let whom = match (holders.len(), by_holder.or(args.token.map(|token| format!("with token {token}")))) {
        (0, None) => return print(unheld(&seen, name)),
        (0, Some(how)) => {
            let now = state(&seen, name);
            let message = format!("{name:?} is not held {how}: {now}. Nothing was revoked");
            return Err(Failure::new(Exit::Lost, message).suggesting(suggest.inspect(name)));
        }
        (1, _) if seen.holders.len() > 1 => format!("one holder of {name:?}"),
        (1, _) => format!("the holder of {name:?}"),
        (count, _) => format!("each of the {count} holders of {name:?}"),
    };
    let (by, within) = (args.by.clone().unwrap_or_else(who), show(args.within));
    let detached = holders.iter().find(|holder| holder.view.info.is_detached());
    if let Some(holder) = detached {
        let message = format!("nobody is listening: {name:?} is {}", held_by(&[holder]));
        let next = suggest.end(holder, &args.reason);
        if !args.force && holders.len() == 1 {
            return Err(Failure::new(Exit::Busy, message).suggesting(next));
        }
        write_line(&format!("leasehold: {message}. {next}"));
    }
    let asked = what_is_asked(&holders, args, &whom, suggest);
    let learns_at = if detached.is_some() { "check" } else { "renewal" };
    let mut pending = client.revocation(holders, args.within, &by, &args.reason);
    match pending.notify().await {
        Ok(()) => write_line(&format!("leasehold: {asked}")),
        Err(e) if args.force && e.is_untold() => {
            write_line(&format!(
                "leasehold: a holder of {name:?} cannot be notified: waiting {within} anyway"
            ));
        }
        Err(RevokeError::Backend(e)) => return Err(e.into()),
        Err(e @ RevokeError::BadText) => return Err(Failure::usage(e)),
        Err(e) => return Err(Failure::new(Exit::Lost, e)),
    }
    let mut standing = pending.wait().await?;
    if let RevokeStanding::Refused { why } = &standing {
        write_line(&format!("leasehold: the holder refuses: {why}"));
        if args.force {
            // It may change its mind: the time is its own.
            context.sleep_until(pending.until()).await;
            standing = pending.look().await?;
        }
    }
    match standing {
        RevokeStanding::Ended => released(&whom),
        _ if args.force => {
            let remaining = pending.remaining().await.unwrap_or_default();
            let Some(kept) = force(&pending, args).await? else { return released(&whom) };
            let ending = print(forced(&whom, learns_at, kept, &remaining, suggest));
            let ended = remaining.iter().map(|holder| (&holder.lease, holder.mode, &holder.view));
            args.recording.note_forced(client, &store.url, ended, &by, &args.reason).await;
            ending
        }
        standing => {
            let remaining = pending.remaining().await?;
            let Some(first) = remaining.first() else { return released(&whom) };
            let silent = match standing {
                RevokeStanding::Refused { .. } => "",
                _ => " (a command receives the request only under `run --on-revoke`)",
            };
            let message = format!("{name:?} is still {}{silent}", held_by(&remaining));
            Err(Failure::new(Exit::Busy, message).suggesting(suggest.end(first, &args.reason)))
        }
    }
}

/// The first line. The wait goes on for a holder that cannot hear, because its job may end in time.
fn what_is_asked(holders: &[Holder], args: &RevokeArgs, whom: &str, suggest: &Suggest) -> String {
    let asked = format!("{whom} must release it within {}", show(args.within));
    let listens = |holder: &Holder| Marks::of(&holder.view.info).listens;
    let deaf: Vec<_> = holders.iter().filter(|holder| listens(holder) == Some(false)).collect();
    match deaf.first() {
        _ if args.force && args.within.is_zero() => format!("{whom} gets no grace period"),
        Some(first) => format!(
            "{asked}, but it is {}, which is not listening: `run` was started without --on-revoke. Waiting in case its job ends. {}",
            held_by(&deaf),
            suggest.end(first, &args.reason)
        ),
        None if holders.iter().all(|holder| listens(holder).is_some()) => asked,
        None => format!("{asked}, if it listens for such requests"),
    }
}

fn released(whom: &str) -> Result<Ending, Failure> {
    // It starts with an ASCII letter.
    print(format!("{}{} has released it.\n", whom[..1].to_uppercase(), &whom[1..]))
}

/// Returns how long the name is kept, or none if the holders had left.
async fn force(pending: &PendingRevoke, args: &RevokeArgs) -> Result<Option<Duration>, Failure> {
    let forced = match args.keep_for {
        Some(keep_for) => pending.force_out(keep_for).await,
        None => pending.force_until_deadline().await,
    }?;
    // A migration can renumber a lease, which the forced release then misses.
    if let remaining @ [_, ..] = &pending.remaining().await?[..] {
        return Err(Failure::new(
            Exit::Busy,
            format_args!("{:?} is still {}: retry", args.name, held_by(remaining)),
        ));
    }
    Ok(matches!(forced.0, Released::Released).then_some(forced.1))
}

fn forced(whom: &str, learns_at: &str, kept: Duration, holders: &[&Holder], suggest: &Suggest) -> String {
    let consequence = match kept {
        Duration::ZERO => {
            "The lease is not kept, so the next holder can overlap with it unless the resource checks tokens"
                .to_owned()
        }
        kept => format!("The lease stays taken for {}", show(kept)),
    };
    let mut text = format!("Forced {whom} out; it learns that at its next {learns_at}. {consequence}.\n");
    // No view shows the token of a kept name.
    if let [holder] = holders
        && holder.mode != HoldMode::Shared
        && kept > SHORT_WAIT
    {
        let options = format!("--token {} --reason stopped", holder.view.token);
        let command = suggest.command("force-release", holder.name.as_str(), &options);
        text.push_str(&format!(
            "Only once you know that its work has stopped, free the name sooner: {command}\n"
        ));
    }
    text
}
