//! `leasehold inspect`: the holders of one name.

use clap::Args;
use leasehold::{HoldMode, Holder, Inspection, LeaseClient, LeaseName};
use serde_json::{Value, json};

use crate::context::admin::{holders, is_taken};
use crate::context::connect::Target;
use crate::context::timing::scan;
use crate::context::values::name;
use crate::output::exit::{Ending, Failure};
use crate::output::format::Output;
use crate::output::report::write_line;
use crate::output::show::{Columns, card, inspection_json, name_line, resolved_json, table, to_json_text};
use crate::output::stdout::print;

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
    scan(target, async |client, _| inspect(client, args).await)
}

async fn inspect(client: &LeaseClient, args: &InspectArgs) -> Result<Ending, Failure> {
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
        let mode =
            seen.holders.first().map(|holder| format!("mode      {}\n", crate::output::show::mode(holder)));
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
