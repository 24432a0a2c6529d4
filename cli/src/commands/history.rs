//! `leasehold history`: the past holders of a name.

use std::time::Duration;

use clap::Args;
use leasehold::LeaseName;
use leasehold::history::{AuditRecord, Event, Hold};
use serde_json::{Value, json};

use crate::context::connect::Target;
use crate::context::history::{Files, checked_holds, known_until};
use crate::context::values::name;
use crate::output::duration::show;
use crate::output::exit::{Ending, Failure};
use crate::output::show::{aligned, rfc3339, to_json_text};
use crate::output::stdout::print;

#[derive(Debug, Args)]
pub(crate) struct HistoryArgs {
    #[command(flatten)]
    files: Files,
    /// Write one JSON object
    #[arg(long)]
    json: bool,
    /// Lease name
    #[arg(value_name = "NAME", value_parser = name)]
    name: LeaseName,
}

pub(crate) fn run(target: Target<'_>, args: &HistoryArgs) -> Result<Ending, Failure> {
    let records = args
        .files
        .records(target, args.name.as_str(), |name| *name == args.name || name.given() == args.name)?;
    let holds = checked_holds(&records, target);
    print(if args.json {
        to_json_text(&object(&args.name, &records, &holds))
    } else {
        table(&records, &holds)
    })
}

/// How a hold ended, in a word or a few.
fn end(hold: &Hold) -> &str {
    match (hold.how(), hold.taken_over_ms) {
        (Some(how), _) => how,
        (None, Some(_)) => "no end recorded",
        (None, None) => "held",
    }
}

/// One row a hold, and one a write that was refused.
fn table(records: &[AuditRecord], holds: &[Hold]) -> String {
    let dash = || "-".to_owned();
    let mut rows: Vec<(u64, Vec<String>)> = Vec::new();
    for hold in holds {
        let held = known_until(hold).map(|until| Duration::from_millis(until.saturating_sub(hold.since_ms)));
        let cells = vec![
            rfc3339(hold.since_ms),
            held.map_or_else(dash, show),
            format!("#{}", hold.owner),
            hold.token.to_string(),
            hold.mode.word().to_owned(),
            hold.by.clone(),
            end(hold).to_owned(),
        ];
        rows.push((hold.since_ms, cells));
    }
    for record in records {
        if let Event::Refused { token, site, .. } = &record.event {
            let what = format!("late write refused by {site}");
            let cells =
                vec![rfc3339(record.unix_ms), dash(), dash(), token.to_string(), dash(), dash(), what];
            rows.push((record.unix_ms, cells));
        }
    }
    rows.sort_by_key(|(at, _)| *at);
    let head = ["SINCE", "HELD", "HOLDER", "TOKEN", "MODE", "OWNER", "END"].map(str::to_owned).to_vec();
    aligned(&std::iter::once(head).chain(rows.into_iter().map(|(_, cells)| cells)).collect::<Vec<_>>())
}

fn object(name: &LeaseName, records: &[AuditRecord], holds: &[Hold]) -> Value {
    let hold = |hold: &Hold| {
        json!({
            "fingerprint": hold.owner,
            "token": hold.token.to_string(),
            "label": hold.by,
            "mode": hold.mode.word(),
            "lease": hold.lease.as_str(),
            "since": rfc3339(hold.since_ms),
            "until": known_until(hold).map(rfc3339),
            "end": hold.how(),
            "held": hold.until_ms().is_none(),
        })
    };
    let refused = |record: &AuditRecord| match &record.event {
        Event::Refused { token, highest, site } => Some(json!({
            "at": rfc3339(record.unix_ms),
            "token": token.to_string(),
            "highest": highest.to_string(),
            "site": site,
        })),
        _ => None,
    };
    json!({
        "name": name.as_str(),
        "holds": holds.iter().map(hold).collect::<Vec<_>>(),
        "refused": records.iter().filter_map(refused).collect::<Vec<_>>(),
    })
}
