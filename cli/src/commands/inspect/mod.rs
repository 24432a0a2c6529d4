//! `leasehold inspect`: the holders and waiters of one name, and what to do about them.

mod causes;
mod queue;

use std::fmt::Display;

use clap::Args;
use leasehold::{BackendContext, BootTime, HoldMode, Holder, Inspection, LeaseClient, LeaseName};
use serde_json::{Value, json};

use crate::context::admin::{holders, is_taken};
use crate::context::config::Store;
use crate::context::connect::Target;
use crate::context::outage::briefly;
use crate::context::timing::scan_store;
use crate::context::values::name;
use crate::output::exit::{Ending, Failure};
use crate::output::format::Output;
use crate::output::show::{Columns, card, inspection_json, name_line, resolved_json, table, to_json_text};
use crate::output::stdout::print;
use crate::output::text::plain_lines;
use causes::Findings;
use queue::Queue;

#[derive(Debug, Args)]
pub(crate) struct InspectArgs {
    /// Lease name
    #[arg(value_name = "NAME", value_parser = name)]
    name: LeaseName,
    /// Output format
    #[arg(short = 'o', long, value_enum, default_value = "table")]
    output: Output,
}

pub(crate) fn run(target: Target<'_>, args: &InspectArgs) -> Result<Ending, Failure> {
    let store = target.resolve()?;
    scan_store(&store, target, async |client, context| {
        briefly(client.operation_timeout(), async || inspect(client, context, target, &store, args).await)
            .await
    })
}

/// A read that adds to the answer, and must not cost it.
async fn optional<T, E: Display>(
    context: &BackendContext,
    until: BootTime,
    read: impl Future<Output = Result<T, E>>,
) -> Result<T, String> {
    context
        .timeout_at(until, read)
        .await
        .ok_or("that takes longer than --op-timeout allows")?
        .map_err(|e| e.to_string())
}

async fn inspect(
    client: &LeaseClient,
    context: &BackendContext,
    target: Target<'_>,
    store: &Store,
    args: &InspectArgs,
) -> Result<Ending, Failure> {
    let (name, began) = (&args.name, context.now());
    let seen = holders(client, name).await?;
    // Before the timeout that would fail the command.
    let until =
        if target.is_timeout_given { began } else { context.now() } + client.operation_timeout() / 10 * 9;
    let queue = async {
        let read = optional(context, until, Queue::read(client, name, &seen)).await;
        read.unwrap_or_else(|cause| Queue::unread(name, &seen, cause))
    };
    let own = seen.lease(&args.name).cloned().unwrap_or_else(|| Inspection::free(args.name.clone()));
    let is_permit = |lease: &&Inspection| lease.name.slot_of() == Some((args.name.clone(), HoldMode::Permit));
    let taken: Vec<_> = seen.leases.iter().filter(is_permit).collect();
    let limit = seen.limit.filter(|_| seen.name == args.name);
    if args.output == Output::Json {
        let mut json = resolved_json(&own, &seen, |_| true);
        let taken: Vec<_> = taken.into_iter().map(inspection_json).collect();
        json["permits"] = limit.map_or(Value::Null, |limit| json!({ "limit": limit, "taken": taken }));
        queue.await.add_to(&mut json);
        return print(to_json_text(&json));
    }
    let set_limit = async {
        seen.limit?;
        let (limit, is_set) = optional(context, until, client.limit_of(&seen.name)).await.ok()??;
        is_set.then_some(limit)
    };
    let finished = async {
        match client.backend().facets().fenced {
            Some(_) => optional(context, until, client.lock(name).finished_periods()).await,
            None => Ok(Vec::new()),
        }
    };
    let since_loss = async {
        let facets = client.backend().facets();
        let delay = facets.serving.map_or(facets, |store| store.facets()).recovery?;
        optional(context, until, delay.time_since_loss(name)).await.ok()?
    };
    let (queue, set_limit, finished, since_loss) = tokio::join!(queue, set_limit, finished, since_loss);
    let (waiting, is_store_from_flag) = (queue.total(), target.store.is_some());
    let findings =
        Findings { name, seen: &seen, waiting, set_limit, finished, since_loss, store, is_store_from_flag };
    let findings = plain_lines(&(queue.text() + &findings.text())).into_owned();
    // The queue has the count, with the waiters for permits.
    let mut own = own;
    own.waiting = None;
    let is_reader = |holder: &&Holder| holder.mode == HoldMode::Shared;
    let readers = seen.holders.iter().filter(is_reader).count();
    if taken.is_empty() && readers == 0 {
        let mode =
            seen.holders.first().map(|holder| format!("mode      {}\n", crate::output::show::mode(holder)));
        let paused = if limit == Some(0) { "permits   paused by `leasehold limit`\n" } else { "" };
        return print(card(&own) + &mode.unwrap_or_default() + paused + &findings);
    }
    let mut text = if is_taken(&own) && readers == 0 { card(&own) } else { name_line(&args.name) };
    if readers > 0 {
        text.push_str(&format!("readers   {readers}\n"));
    }
    if let Some(limit) = limit.filter(|_| !taken.is_empty()) {
        text.push_str(&format!("permits   {} of {limit} taken\n", taken.len()));
    }
    let columns = if args.output == Output::Wide { Columns::Wide } else { Columns::Usual };
    print(format!("{text}{findings}\n{}", table(std::slice::from_ref(&seen), columns)))
}
