//! `leasehold list`: the names that are taken.

use std::time::Duration;

use clap::Args;
use leasehold::{BackendContext, ErrorKind, Inspection, LeaseClient, LeaseName, Page};
use serde_json::Value;

use crate::context::admin::admin;
use crate::context::connect::Target;
use crate::context::timing::scan;
use crate::output::exit::{Ending, Exit, Failure};
use crate::output::format::Output;
use crate::output::progress::{LISTING, with_progress};
use crate::output::report::write_line;
use crate::output::show::{Columns, resolved_json, table, to_json_text};
use crate::output::stdout::print;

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
    scan(target, async |client, context| list(client, context, args).await)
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
    let resolved =
        with_progress(context, "reading holders", client.holders_among(&args.prefix, found.clone())).await?;
    let entry = |lease: &Inspection| {
        let under = |name: &LeaseName| {
            let seen = &resolved[resolved.binary_search_by(|seen| seen.name.cmp(name)).ok()?];
            Some(resolved_json(seen.lease(&lease.name)?, seen, |holder| {
                lease.name == *if holder.view.is_shared { &holder.name } else { &holder.lease }
            }))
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
