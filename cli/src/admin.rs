//! The commands for people who look after leases, and for jobs that look after their own.

use std::path::Path;
use std::time::Duration;

use leasehold::{
    BackendContext, ErrorKind, Fenced, FencedFile, FencedFileError, ForceRelease, Inspection, LeaseAdmin,
    LeaseClient, LeaseName, Page, Released, Token,
};
use serde_json::{Value, json};

use crate::args::{CheckArgs, FenceArgs, ForceReleaseArgs, InitArgs, InspectArgs, ListArgs, Output, token};
use crate::config::Store;
use crate::connect::{Target, with_client};
use crate::duration::show;
use crate::exit::{Ending, Exit, Failure};
use crate::run::report::write_line;
use crate::show::{Columns, card, describe, held, inspection_json, name_line, table, to_json_text, who};

/// Between two attempts to advance a fence.
const RETRY_AFTER: Duration = Duration::from_millis(100);

/// Runs a command on the selected store, and fails if it takes longer than the operation timeout.
pub(crate) fn ask(
    target: Target<'_>,
    work: impl AsyncFnOnce(&LeaseClient) -> Result<Ending, Failure>,
) -> Result<Ending, Failure> {
    ask_store(&target.resolve()?, target.op_timeout, async |client, _| work(client).await)
}

fn ask_store(
    store: &Store,
    op_timeout: Duration,
    work: impl AsyncFnOnce(&LeaseClient, &BackendContext) -> Result<Ending, Failure>,
) -> Result<Ending, Failure> {
    with_client(store, op_timeout, async |client, context| {
        context.timeout(op_timeout, work(client, context)).await.ok_or_else(|| {
            let message = format!("{} did not respond within {}", store.url, show(op_timeout));
            Failure::new(Exit::Unavailable, message)
        })?
    })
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

/// At most so many names that cannot be read are told one by one.
const UNREADABLE_TOLD_MAX: usize = 8;

/// Shows what can be read, and then fails if that was not all.
pub(crate) async fn list(client: &LeaseClient, args: &ListArgs) -> Result<Ending, Failure> {
    let admin = admin(client)?;
    let mut found = Vec::new();
    let mut trouble = Vec::new();
    let mut page = Page::first();
    loop {
        let piece = match admin.list(&args.prefix, &page).await {
            // What was listed before it is of use all the same.
            Err(e) if e.kind() == ErrorKind::Corrupt && !found.is_empty() => {
                trouble.push(e.to_string());
                break;
            }
            piece => piece?,
        };
        let full = piece.len() >= page.limit;
        found.extend(piece);
        match found.last() {
            Some(last) if full => page = Page::after(last.name.clone()),
            _ => break,
        }
    }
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
    let shown = match args.output {
        Output::Json => print(to_json_text(&Value::Array(found.iter().map(inspection_json).collect()))),
        Output::Table => print(table(&found, Columns::Usual)),
        Output::Wide => print(table(&found, Columns::Wide)),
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
    let inspection = client.inspect(&args.name).await?;
    // A user who may read leases but not fenced values can still inspect the name.
    let permits = client.inspect_permits(&args.name).await.unwrap_or_else(|e| {
        write_line(&format!("leasehold: semaphore permits are not shown: {e}"));
        Vec::new()
    });
    let limit = permits.len();
    let taken: Vec<_> = permits.into_iter().filter(is_taken).collect();
    if args.output == Output::Json {
        let mut json = inspection_json(&inspection);
        let taken: Vec<_> = taken.iter().map(inspection_json).collect();
        json["permits"] = if limit == 0 { Value::Null } else { json!({ "limit": limit, "taken": taken }) };
        return print(to_json_text(&json));
    }
    if taken.is_empty() {
        return print(card(&inspection));
    }
    let head = if is_taken(&inspection) { card(&inspection) } else { name_line(&args.name) };
    let columns = if args.output == Output::Wide { Columns::Wide } else { Columns::Usual };
    print(format!("{head}permits   {} of {limit} taken\n\n{}", taken.len(), table(&taken, columns)))
}

fn is_taken(inspection: &Inspection) -> bool {
    inspection.holder().is_some() || inspection.free_in.is_some()
}

pub(crate) async fn force_release(client: &LeaseClient, args: &ForceReleaseArgs) -> Result<Ending, Failure> {
    let admin = admin(client)?;
    let name = &args.name;
    let inspection = client.inspect(name).await?;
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
                            held(&inspection)
                        ),
                    ));
                }
            }
        }
    };
    let by = args.by.clone().unwrap_or_else(who);
    let now = leasehold::Clock::now(&leasehold::SystemClock);
    let mut request = ForceRelease::new(name.clone(), token, by, args.reason.clone(), now);
    request.keep_for = args.keep_for;
    match admin.force_release(&request).await? {
        Released::Released => {
            let kept = match args.keep_for {
                Duration::ZERO => "it is free now".to_owned(),
                keep_for => format!("it stays taken for {}", show(keep_for)),
            };
            if inspection.holders.is_empty() {
                return print(format!("{name:?} had no holder, and its reservation was cleared; {kept}.\n"));
            }
            print(format!(
                "Ended the grant of {name:?} with token {token}; {kept}.\nThe old holder finds out at its \
                 next renewal, and may keep working until then: only a resource that checks tokens rejects \
                 its writes.\n"
            ))
        }
        Released::AlreadyReleased => print(format!("Nobody holds {name:?}: nothing to do.\n")),
        Released::NotHeld { by } => {
            let now = match by {
                Some(holder) => describe(&holder),
                None if inspection.holders.is_empty() => held(&inspection),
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
        let inspection = client.inspect(&name).await?;
        if is_held_with(&inspection, token) {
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
                held(&inspection)
            ),
        )
    })
}

pub(crate) fn fence(target: Target<'_>, args: &FenceArgs) -> Result<Ending, Failure> {
    let (name, quiet) = (&args.name, args.quiet);
    let token = args.token.map_or_else(token_of_job, Ok)?;
    if let Some(path) = &args.replace {
        return replace(path, name, token, quiet);
    }
    ask_store(&target.resolve()?, target.op_timeout, async |client, context| {
        let give_up = context.now() + target.op_timeout;
        let fenced = client.backend().facets().fenced.ok_or_else(|| {
            Failure::config(format_args!("{} stores do not support fences", client.profile().name))
        })?;
        // A job skips its write when this fails, so a short outage is waited out: the switch of a migration, or a failover.
        let answer = loop {
            match fenced.advance(name, token).await {
                Err(e) if e.is_retryable() && context.now() + RETRY_AFTER * 2 < give_up => {
                    context.sleep(RETRY_AFTER).await;
                }
                answer => break answer,
            }
        };
        match answer? {
            Fenced::Accepted => Ok(Exit::Ok.into()),
            Fenced::Stale(e) => {
                crate::trail::refused(name, &e, name.as_str());
                stale(quiet, format_args!("{name:?}: {e}"))
            }
        }
    })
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
    ask_store(&store, target.op_timeout, async |client, _| {
        // Clients of this URL have been granted tokens in that epoch, whatever the store remembers.
        let min_epoch = Token::from_parts(store.url.min_epoch().map_err(Failure::config)?, 0).ok();
        let epoch = leasehold::raise_epoch(&**client.backend(), above.max(min_epoch)).await?;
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

pub(crate) async fn gc(client: &LeaseClient) -> Result<Ending, Failure> {
    match admin(client)?.collect_garbage().await? {
        0 => print("Nothing to remove.\n"),
        removed => {
            print(format!("Records of free names removed: {removed}. Later tokens are larger than theirs.\n"))
        }
    }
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
