//! The commands for people who look after leases, and for jobs that look after their own.

use std::path::Path;
use std::time::Duration;

use leasehold::{
    BackendContext, ErrorKind, Fenced, FencedFile, FencedFileError, ForceRelease, HoldMode, Holder, Holders,
    Inspection, LeaseAdmin, LeaseClient, LeaseName, Page, Released, Token,
};
use serde_json::{Value, json};

use crate::args::{CheckArgs, FenceArgs, ForceReleaseArgs, InitArgs, InspectArgs, ListArgs, Output, token};
use crate::connect::Target;
use crate::duration::show;
use crate::exit::{Ending, Exit, Failure};
use crate::progress::{LISTING, with_progress};
use crate::run::report::write_line;
use crate::show::{
    Columns, card, describe, held, inspection_json, name_line, resolved_json, state, table, to_json_text, who,
};
use crate::timing::{ask_store, scan_store};

/// Between two attempts to advance a fence.
const RETRY_AFTER: Duration = Duration::from_millis(100);

/// Runs a command on the selected store, and fails if it takes longer than the operation timeout.
pub(crate) fn ask(
    target: Target<'_>,
    work: impl AsyncFnOnce(&LeaseClient) -> Result<Ending, Failure>,
) -> Result<Ending, Failure> {
    ask_store(&target.resolve()?, target.op_timeout, async |client, _| work(client).await)
}

fn of_job(variable: &str, flag: &str) -> Result<String, Failure> {
    std::env::var(variable).map_err(|_| {
        Failure::usage(format_args!(
            "{variable} is not set: run this inside a job of `leasehold run`, or give {flag}"
        ))
    })
}

fn name_of_job() -> Result<LeaseName, Failure> {
    of_job("LEASEHOLD_NAME", "NAME")?.parse().map_err(|e| Failure::usage(format_args!("LEASEHOLD_NAME: {e}")))
}

pub(crate) fn token_of_job() -> Result<Token, Failure> {
    token(&of_job("LEASEHOLD_TOKEN", "--token")?)
        .map_err(|e| Failure::usage(format_args!("LEASEHOLD_TOKEN: {e}")))
}

pub(crate) fn admin(client: &LeaseClient) -> Result<&dyn LeaseAdmin, Failure> {
    client.backend().facets().admin.ok_or_else(|| {
        Failure::config(format_args!("{} stores have no admin operations", client.profile().name))
    })
}

/// The holders of `name`. A login that may read leases but not fenced values still gets those of the name itself.
pub(crate) async fn holders(client: &LeaseClient, name: &LeaseName) -> Result<Holders, Failure> {
    match client.holders(name).await {
        Err(e) if !e.is_retryable() => {
            let own = client.inspect(name).await?;
            write_line(&format!("leasehold: semaphore permits and single readers are not shown: {e}"));
            Ok(own.into())
        }
        seen => Ok(seen?),
    }
}

/// At most so many names that cannot be read are told one by one.
const UNREADABLE_TOLD_MAX: usize = 8;

/// The taken names, and the error of an unreadable record that ended the list early.
async fn taken(client: &LeaseClient, prefix: &str) -> Result<(Vec<Inspection>, Option<String>), Failure> {
    let admin = admin(client)?;
    let (mut found, mut page) = (Vec::new(), Page::first());
    loop {
        let piece = match admin.list(prefix, &page).await {
            // What was listed before it is of use all the same.
            Err(e) if e.kind() == ErrorKind::Corrupt && !found.is_empty() => {
                return Ok((found, Some(e.to_string())));
            }
            piece => piece?,
        };
        let full = piece.len() >= page.limit;
        found.extend(piece);
        match found.last() {
            Some(last) if full => page = Page::after(last.name.clone()),
            _ => return Ok((found, None)),
        }
    }
}

/// Shows what can be read, and then fails if that was not all.
pub(crate) async fn list(
    client: &LeaseClient,
    context: &BackendContext,
    args: &ListArgs,
) -> Result<Ending, Failure> {
    let (found, trouble) = with_progress(context, LISTING, taken(client, &args.prefix)).await?;
    let mut trouble = Vec::from_iter(trouble);
    // Taken by nobody for ever: a record that leasehold did not write. A look at it tells what is wrong.
    let (unreadable, mut found): (Vec<_>, Vec<_>) = found
        .into_iter()
        .partition(|inspection| inspection.holders.is_empty() && inspection.free_in == Some(Duration::MAX));
    for inspection in unreadable.iter().take(UNREADABLE_TOLD_MAX) {
        match client.inspect(&inspection.name).await {
            Ok(mended) if mended.free_in.is_some() => found.push(mended),
            Ok(_) => {}
            Err(e) => trouble.push(e.to_string()),
        }
    }
    if let Some(more @ 1..) = unreadable.len().checked_sub(UNREADABLE_TOLD_MAX) {
        trouble.push(format!("{more} more names cannot be read"));
    }
    found.sort_by(|a, b| a.name.cmp(&b.name));
    let resolved =
        with_progress(context, "reading holders", client.holders_among(&args.prefix, found.clone())).await?;
    let entry = |lease: &Inspection| {
        let under = |name: &LeaseName| {
            let seen = &resolved[resolved.binary_search_by(|seen| seen.name.cmp(name)).ok()?];
            Some(resolved_json(seen.lease(&lease.name)?, seen, |holder| holder.lease == lease.name))
        };
        // Only leasehold's own leases are under neither name.
        under(&lease.name.given())
            .or_else(|| under(&lease.name))
            .unwrap_or_else(|| resolved_json(lease, &lease.clone().into(), |_| false))
    };
    let shown = match args.output {
        Output::Json => print(to_json_text(&found.iter().map(entry).collect::<Value>())),
        Output::Table => print(table(&resolved, Columns::Usual)),
        Output::Wide => print(table(&resolved, Columns::Wide)),
    }?;
    if trouble.is_empty() {
        return Ok(shown);
    }
    for what in &trouble {
        write_line(&format!("leasehold: {what}"));
    }
    Err(Failure::new(Exit::Internal, "the list is incomplete: unreadable records are omitted"))
}

pub(crate) async fn inspect(client: &LeaseClient, args: &InspectArgs) -> Result<Ending, Failure> {
    let seen = holders(client, &args.name).await?;
    if seen.holders.iter().any(|holder| holder.is_group) {
        write_line(
            "leasehold: the readers are shown as one holder, because this login cannot read or list their leases",
        );
    }
    let own = seen.lease(&args.name).cloned().unwrap_or_else(|| Inspection::free(args.name.clone()));
    let is_permit = |lease: &&Inspection| lease.name.slot_of() == Some((args.name.clone(), HoldMode::Permit));
    let taken: Vec<_> = seen.leases.iter().filter(is_permit).collect();
    let limit = seen.limit.filter(|_| seen.name == args.name);
    if args.output == Output::Json {
        let mut json = resolved_json(&own, &seen, |_| true);
        let taken: Vec<_> = taken.into_iter().map(inspection_json).collect();
        json["permits"] = limit.map_or(Value::Null, |limit| json!({ "limit": limit, "taken": taken }));
        return print(to_json_text(&json));
    }
    let is_reader = |holder: &&Holder| holder.mode == HoldMode::Shared && !holder.is_group;
    let readers = seen.holders.iter().filter(is_reader).count();
    if taken.is_empty() && readers == 0 {
        let mode = seen.holders.first().map(|holder| format!("mode      {}\n", crate::show::mode(holder)));
        let paused = if limit == Some(0) { "permits   paused by `leasehold limit`\n" } else { "" };
        return print(card(&own) + &mode.unwrap_or_default() + paused);
    }
    let mut text = if is_taken(&own) && readers == 0 { card(&own) } else { name_line(&args.name) };
    if readers > 0 {
        text.push_str(&format!("readers   {readers}\n"));
    }
    if let Some(limit) = limit.filter(|_| !taken.is_empty()) {
        text.push_str(&format!("permits   {} of {limit} taken\n", taken.len()));
    }
    let columns = if args.output == Output::Wide { Columns::Wide } else { Columns::Usual };
    print(format!("{text}\n{}", table(std::slice::from_ref(&seen), columns)))
}

fn is_taken(inspection: &Inspection) -> bool {
    inspection.holder().is_some() || inspection.free_in.is_some()
}

const FINDS_OUT: &str = "The old holder finds out at its next renewal, and may keep working until then: only a resource that \
                         checks tokens rejects its writes.";

pub(crate) async fn force_release(client: &LeaseClient, args: &ForceReleaseArgs) -> Result<Ending, Failure> {
    let (name, by) = (&args.name, args.by.clone().unwrap_or_else(who));
    let is_meant = |holder: &Holder| match args.token {
        Some(token) => holder.has_token(token),
        None => args.holder.as_ref() == Some(&holder.view.fingerprint),
    };
    let own = client.inspect(name).await?;
    let is_plain = |holder: &Holder| holder.mode == HoldMode::Exclusive && is_meant(holder);
    if Holders::from(own.clone()).holders.iter().any(is_plain) {
        return force_grant(client, args, by, &own).await;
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
    let is_group = seen.name == *name && args.token.is_some_and(|token| is_held_with(&own, token));
    if meant.is_empty() || is_group {
        // One step ends all readers with this token, also one that has just joined. Their slots go afterwards.
        let ending = force_grant(client, args, by.clone(), &own).await?;
        let readers: Vec<_> = meant.into_iter().filter(|holder| holder.lease != *name).collect();
        client.force_out(&readers, &by, &args.reason, Duration::ZERO).await?;
        return Ok(ending);
    }
    let (Released::Released, kept) = client.force_out(&meant, &by, &args.reason, args.keep_for).await? else {
        return print(format!("That holder of {name:?} has left: nothing to do.\n"));
    };
    let kept =
        if kept.is_zero() { String::new() } else { format!("; its lease stays taken for {}", show(kept)) };
    let (forced, others) = (meant.len(), others.len());
    print(format!("Forced {forced} holder(s) of {name:?} out, and left {others}{kept}.\n{FINDS_OUT}\n"))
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
    // A kept lease does not show its token, but the store compares it.
    for &permit in &kept {
        let mut request = ForceRelease::new(
            permit.clone(),
            token,
            by,
            args.reason.clone(),
            leasehold::Clock::now(&leasehold::SystemClock),
        );
        request.keep_for = args.keep_for;
        if matches!(admin(client)?.force_release(&request).await?, Released::Released) {
            let mut text = format!(
                "{permit:?} had no holder, and its reservation was cleared; {}.\n",
                afterwards(args.keep_for)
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
) -> Result<Ending, Failure> {
    let (admin, name) = (admin(client)?, &args.name);
    let token = match (&args.token, &args.holder) {
        (Some(token), _) => *token,
        (None, holder) => {
            let fingerprint = holder.as_deref().unwrap_or_default();
            match inspection.holders.iter().find(|holder| holder.fingerprint == fingerprint) {
                Some(holder) => holder.token,
                None => {
                    return Err(Failure::new(
                        Exit::Lost,
                        format_args!(
                            "#{fingerprint} does not hold {name:?}: {}. Nothing changed",
                            held(inspection)
                        ),
                    ));
                }
            }
        }
    };
    let now = leasehold::Clock::now(&leasehold::SystemClock);
    let mut request = ForceRelease::new(name.clone(), token, by, args.reason.clone(), now);
    request.keep_for = args.keep_for;
    match admin.force_release(&request).await? {
        Released::Released => {
            let kept = afterwards(args.keep_for);
            if inspection.holders.is_empty() {
                return print(format!("{name:?} had no holder, and its reservation was cleared; {kept}.\n"));
            }
            print(format!("Ended the grant of {name:?} with token {token}; {kept}.\n{FINDS_OUT}\n"))
        }
        Released::AlreadyReleased => print(format!("Nobody holds {name:?}: nothing to do.\n")),
        Released::NotHeld { by } => {
            let now = match by {
                Some(holder) => describe(&holder),
                None if inspection.holders.is_empty() => held(inspection),
                None => "it has another holder".to_owned(),
            };
            Err(Failure::new(
                Exit::Lost,
                format_args!("{name:?} is no longer held with token {token}: {now}. Nothing changed"),
            ))
        }
    }
}

/// A migration may have carried the lease into this store, which numbers it differently.
pub(crate) fn is_held_with(inspection: &leasehold::Inspection, token: Token) -> bool {
    inspection
        .holders
        .iter()
        .any(|holder| [holder.token, leasehold::migrate::granted_token(holder)].contains(&token))
}

pub(crate) fn check(
    target: Target<'_>,
    CheckArgs { name, token, quiet }: CheckArgs,
) -> Result<Ending, Failure> {
    let (name, token) = (name.map_or_else(name_of_job, Ok)?, token.map_or_else(token_of_job, Ok)?);
    ask(target, async |client| {
        // Readers share a token: one that was forced out must not pass for the others.
        let own = crate::job_env::fingerprint(&name, token);
        let is_it = |holder: &Holder| {
            let is_other = |own: &String| holder.mode == HoldMode::Shared && *own != holder.view.fingerprint;
            holder.has_token(token) && !own.as_ref().is_some_and(is_other)
        };
        let mut seen = Holders::from(client.inspect(&crate::job_env::lease(&name, token)).await?);
        let mut is_held = seen.holders.iter().any(is_it);
        if !is_held {
            seen = holders(client, &name).await?;
            is_held = seen
                .holders
                .iter()
                .any(|holder| is_it(holder) || (holder.is_group && holder.has_token(token)));
        }
        if is_held {
            // After the store's answer, which may have taken long.
            if crate::run::deadline::has_passed(token) {
                return stale(
                    quiet,
                    format_args!(
                        "the lease {name:?} has ended, although its record has not expired yet. Stop the work"
                    ),
                );
            }
            return Ok(Exit::Ok.into());
        }
        stale(
            quiet,
            format_args!(
                "{name:?} is no longer held with token {token}: {}. Stop the work",
                state(&seen, &name)
            ),
        )
    })
}

pub(crate) fn fence(target: Target<'_>, args: &FenceArgs) -> Result<Ending, Failure> {
    let token = args.token.map_or_else(token_of_job, Ok)?;
    let (lease, quiet) = (&crate::job_env::lease(&args.name, token), args.quiet);
    if crate::job_env::is_one_of_several(lease, token) {
        return Err(Failure::usage(
            "a job with several permits cannot be fenced: its token orders only the holders of its first permit. Use --permits 1, or an exclusive lease",
        ));
    }
    // Under a permit, earlier releases used the name's own mark for `fence NAME`, and the permit's for `fence $LEASEHOLD_NAME`.
    if let Some(path) = &args.replace {
        // A file keeps its mark, whichever meaning of the job's name it was created under.
        let given = lease.given();
        let is_permit = given != *lease && crate::job_env::lease(&given, token) == *lease;
        let other = if *lease == args.name && crate::job_env::has_permit_names() { &given } else { lease };
        return replace(
            path,
            if is_permit && is_marked_by(path, other) { other } else { &args.name },
            token,
            quiet,
        );
    }
    ask_store(&target.resolve()?, target.op_timeout, async |client, context| {
        let give_up = context.now() + target.op_timeout;
        let fenced = client.backend().facets().fenced.ok_or_else(|| {
            Failure::config(format_args!("{} stores do not support fences", client.profile().name))
        })?;
        // A job skips its write when this fails, so a short outage is waited out: the switch of a migration, or a failover.
        let advance = async |name: &LeaseName, token: Token| loop {
            match fenced.advance(name, token).await {
                Err(e) if e.is_retryable() && context.now() + RETRY_AFTER * 2 < give_up => {
                    context.sleep(RETRY_AFTER).await;
                }
                answer => break answer,
            }
        };
        let mut names = vec![lease];
        // A mark that the name already has stays in force. Any mark rejects the smallest token.
        if *lease != args.name
            && (crate::job_env::has_permit_names()
                || advance(&args.name, Token::FIRST).await? != Fenced::Accepted)
        {
            names.push(&args.name);
        }
        for name in names {
            if let Fenced::Stale(e) = advance(name, token).await? {
                crate::trail::refused(name, &e, name.as_str());
                return stale(quiet, format_args!("{name:?}: {e}"));
            }
        }
        Ok(Exit::Ok.into())
    })
}

/// Whether the file's mark belongs to `lease`. [`FencedFile`] checks that again under its lock.
fn is_marked_by(path: &Path, lease: &LeaseName) -> bool {
    let mut mark = path.canonicalize().unwrap_or_else(|_| path.to_owned()).into_os_string();
    mark.push(".fence");
    std::fs::read_to_string(mark).is_ok_and(|text| text.lines().nth(2) == Some(lease.as_str()))
}

/// Replaces a file by stdin, if its mark lets the token pass.
fn replace(path: &Path, name: &LeaseName, token: Token, quiet: bool) -> Result<Ending, Failure> {
    match FencedFile::new(path).replace(name, token, std::io::stdin().lock()) {
        Ok(()) => Ok(Exit::Ok.into()),
        Err(FencedFileError::Stale(e)) => {
            let place = path.display().to_string();
            crate::trail::refused(name, &e, &place);
            stale(quiet, format_args!("{place}: {e}"))
        }
        Err(e) => {
            let exit = match &e {
                FencedFileError::OtherName { .. } | FencedFileError::NewerFormat(_) => Exit::Config,
                FencedFileError::Busy(_) => Exit::Unavailable,
                _ => Exit::Internal,
            };
            Err(Failure::new(exit, e))
        }
    }
}

/// Ends with "lost or stale", with or without a word.
fn stale(quiet: bool, message: std::fmt::Arguments<'_>) -> Result<Ending, Failure> {
    if quiet { Ok(Exit::Lost.into()) } else { Err(Failure::new(Exit::Lost, message)) }
}

pub(crate) fn raise_epoch(target: Target<'_>, above: Option<Token>) -> Result<Ending, Failure> {
    let store = target.resolve()?;
    scan_store(&store, target, async |client, context| {
        // Clients of this URL have been granted tokens in that epoch, whatever the store remembers.
        let min_epoch = Token::from_parts(store.url.min_epoch().map_err(Failure::config)?, 0).ok();
        let raising = leasehold::raise_epoch(&**client.backend(), above.max(min_epoch));
        let epoch = with_progress(context, "raising the epoch", raising).await?;
        let exceeded = match above {
            Some(token) => format!("{token} and every token that the store remembers"),
            None => "every token that the store remembers; after a restore, use --above".to_owned(),
        };
        print(format!(
            "Epoch {epoch}: later tokens exceed {exceeded}. Held leases keep their tokens.\n\
         So that tokens keep rising after a data loss, {}\n",
            store.min_epoch_advice(epoch)
        ))
    })
}

pub(crate) fn init(target: Target<'_>, args: &InitArgs) -> Result<Ending, Failure> {
    let mut store = target.resolve()?;
    if args.print {
        return print(&crate::schema::text(&store.url, args.role.as_deref())?);
    }
    if store.url.param("schema").is_some() {
        // Making the tables is what was asked for, whatever the URL allows other commands.
        store.url = store.url.with_param("schema", "auto");
    }
    ask_store(&store, target.op_timeout, async |client, context| {
        admin(client)?.prepare().await?;
        print(format!("The {} store is ready.\n", client.profile().name))?;
        crate::pin::print_pinned_url(&store, context).await
    })
}

/// Writes to stdout. A reader that left is no failure.
pub(crate) fn print(text: impl AsRef<[u8]>) -> Result<Ending, Failure> {
    crate::watch::write(text).map(|_| Exit::Ok.into())
}

pub(crate) fn print_line(text: &str) -> Ending {
    print(format!("{text}\n")).unwrap_or_else(|failure| failure.ending)
}
