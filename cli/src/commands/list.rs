//! `leasehold list`: the names that are taken.

use std::time::Duration;

use clap::Args;
use leasehold::backend::Page;
use leasehold::{BackendContext, ErrorKind, Holder, Holders, Inspection, LeaseClient, LeaseName};
use serde_json::Value;

use crate::context::admin::admin;
use crate::context::connect::Target;
use crate::context::outage::briefly;
use crate::context::timing::scan;
use crate::output::exit::{Ending, Exit, Failure};
use crate::output::fit::holders_within;
use crate::output::format::Output;
use crate::output::progress::{LISTING, with_progress};
use crate::output::report::write_line;
use crate::output::show::{Columns, resolved_json, table, table_cells, to_json_text};
use crate::output::stdout::{print, terminal_size};

/// At most so many names that cannot be read are told one by one.
const UNREADABLE_TOLD_MAX: usize = 8;

#[derive(Debug, Args)]
pub(crate) struct ListArgs {
    /// Filter by name prefix
    #[arg(value_name = "PREFIX", default_value = "")]
    prefix: String,
    /// Output format
    #[arg(short = 'o', long, value_enum, default_value = "table")]
    output: Output,
}

pub(crate) fn run(target: Target<'_>, args: &ListArgs) -> Result<Ending, Failure> {
    scan(target, async |client, context| {
        briefly(client.operation_timeout(), async || list(client, context, args).await).await
    })
}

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

/// The native readers that a prefix such as `NAME#reader-` selects. The store has them under `NAME`.
async fn readers_by_prefix(client: &LeaseClient, prefix: &str) -> Result<Option<Holders>, Failure> {
    let parts = prefix
        .rsplit_once('#')
        .filter(|(_, rest)| rest.starts_with("reader-") || "reader-".starts_with(rest));
    let Some(Ok(name)) = parts.map(|(name, _)| LeaseName::new(name)) else { return Ok(None) };
    let stored = client.inspect(&name).await?;
    let Some(mut seen) = client.holders_among(prefix, vec![stored]).await?.pop() else { return Ok(None) };
    seen.holders.retain(|holder| holder.lease.as_str().starts_with(prefix));
    Ok(Some(seen).filter(|seen| !seen.holders.is_empty()))
}

/// The entry `NAME#reader-K` of a native reader, as it would be if that lease were stored.
fn reader_json(seen: &Holders, reader: &Holder) -> Option<Value> {
    let stored = seen.lease(&reader.name).filter(|_| reader.view.is_shared && reader.lease != reader.name)?;
    let mut lease = Inspection::free(reader.lease.clone());
    lease.holders.push(reader.view.clone());
    lease.free_in = reader.view.remaining.or(stored.free_in);
    // Waiters queue for the name.
    lease.waiting = stored.waiting.map(|_| 0);
    lease.token_floor = stored.token_floor;
    Some(resolved_json(&lease, seen, |holder| holder.lease == reader.lease))
}

/// Shows what can be read, and then fails if that was not all.
async fn list(client: &LeaseClient, context: &BackendContext, args: &ListArgs) -> Result<Ending, Failure> {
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
    let mut resolved =
        with_progress(context, "reading holders", client.holders_among(&args.prefix, found.clone())).await?;
    if let Some(readers) = readers_by_prefix(client, &args.prefix).await?
        && let Err(at) = resolved.binary_search_by(|seen| seen.name.cmp(&readers.name))
    {
        resolved.insert(at, readers);
    }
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
        Output::Json => {
            let readers = resolved
                .iter()
                .flat_map(|seen| seen.holders.iter().filter_map(move |one| reader_json(seen, one)));
            let mut entries: Vec<Value> = found.iter().map(entry).chain(readers).collect();
            entries.sort_by(|a, b| a["name"].as_str().cmp(&b["name"].as_str()));
            print(to_json_text(&entries.into()))
        }
        Output::Table => print(match terminal_size() {
            Some((_, columns)) => holders_within(table_cells(&resolved, Columns::Usual), columns),
            None => table(&resolved, Columns::Usual),
        }),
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
