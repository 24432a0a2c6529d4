//! The audit trail: who held what from when to when, and how it ended.
//!
//! `leasehold run --history auto|FILE` writes it, `leasehold history` lists and `leasehold timeline` draws it. The variable
//! `LEASEHOLD_HISTORY` names the place for all of them, and for the commands of a job: their refusals belong to it.

mod draw;
mod open;
mod place;

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use leasehold::history::{AuditRecord, Event, Hold, read_matching, read_store};
use leasehold::{LeaseClient, LeaseName};
use serde_json::{Value, json};

use crate::admin::print;
use crate::args::name;
use crate::connect::Target;
use crate::duration::{parse_positive, show};
use crate::exit::{Ending, Failure};
use crate::run::report::write_line;
use crate::show::{aligned, millis, rfc3339, to_json_text, unix_now};

use open::{checked_holds, known_until};
pub(crate) use place::{FLUSH_LIMIT, HISTORY_VAR, Place, refused};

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

#[derive(Debug, Args)]
pub(crate) struct TimelineArgs {
    #[command(flatten)]
    files: Files,
    /// Draw only this most recent period [default: everything]
    #[arg(long, value_name = "DURATION", value_parser = parse_positive)]
    last: Option<Duration>,
    /// Filter by name prefix
    #[arg(value_name = "PREFIX", default_value = "")]
    prefix: String,
}

#[derive(Debug, Args)]
struct Files {
    /// History file from `run --history`; repeatable [default: auto, the store's history] [env: LEASEHOLD_HISTORY]
    #[arg(short = 'f', long = "file", value_name = "FILE")]
    files: Vec<PathBuf>,
}

impl Files {
    /// The records of the names that start with `prefix` and are `wanted`, oldest first.
    fn records(
        &self,
        target: Target<'_>,
        prefix: &str,
        wanted: impl Fn(&LeaseName) -> bool,
    ) -> Result<Vec<AuditRecord>, Failure> {
        let wanted = |name: &LeaseName| name.as_str().starts_with(prefix) && wanted(name);
        let mut places: Vec<Place> = self.files.iter().filter_map(|file| Place::chosen(Some(file))).collect();
        if places.is_empty() {
            places.push(Place::chosen(None).unwrap_or(Place::Auto));
        }
        let mut records = Vec::new();
        for place in places {
            records.extend(match place {
                Place::File(file) => of_file(&file, wanted)?,
                Place::Auto => target.session(async |client, _| of_store(client, prefix, wanted).await)?,
            });
        }
        records.retain(|record| wanted(&record.lease));
        Ok(once(records))
    }
}

fn of_file(file: &Path, wanted: impl Fn(&LeaseName) -> bool) -> Result<Vec<AuditRecord>, Failure> {
    let place = file.display();
    let found = read_matching(file, wanted)
        .map_err(|e| Failure::config(format_args!("the history {place} cannot be read: {e}")))?;
    Ok(readable(place, found))
}

async fn of_store(
    client: &LeaseClient,
    prefix: &str,
    wanted: impl Fn(&LeaseName) -> bool,
) -> Result<Vec<AuditRecord>, Failure> {
    let found = read_store(client, prefix).await?;
    let records = match found {
        Some(found) => {
            let mut records = readable("the store's history", found);
            // Earlier versions kept the history of a quorum or a migration there.
            if let Some(file) = place::local_file(client).ok().filter(|file| file.exists()) {
                records.extend(of_file(&file, wanted)?);
            }
            records
        }
        None => of_file(&place::local_file(client)?, wanted)?,
    };
    if records.is_empty() {
        write_line(&format!(
            "leasehold: nothing is recorded. Runs record with --history auto, or {HISTORY_VAR}=auto"
        ));
    }
    Ok(records)
}

fn readable(
    place: impl std::fmt::Display,
    (records, unreadable): (Vec<AuditRecord>, usize),
) -> Vec<AuditRecord> {
    if unreadable > 0 {
        write_line(&format!("leasehold: {place}: {unreadable} line(s) cannot be read, and are left out"));
    }
    records
}

/// The records, oldest first, and each once: a file may be named twice, or beside the one that was put aside from it,
/// which is read with it.
fn once(mut records: Vec<AuditRecord>) -> Vec<AuditRecord> {
    records.sort_by_key(|record| record.unix_ms);
    let mut told: Vec<AuditRecord> = Vec::with_capacity(records.len());
    for record in records {
        let mut at_once = told.iter().rev().take_while(|other| other.unix_ms == record.unix_ms);
        if !at_once.any(|other| *other == record) {
            told.push(record);
        }
    }
    told
}

/// `leasehold history`.
pub(crate) fn list(target: Target<'_>, args: &HistoryArgs) -> Result<Ending, Failure> {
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

/// `leasehold timeline`.
pub(crate) fn timeline(target: Target<'_>, args: &TimelineArgs) -> Result<Ending, Failure> {
    let records = args.files.records(target, &args.prefix, |_| true)?;
    let now = millis(unix_now());
    let last = args.last.map(|last| (now.saturating_sub(millis(last)), now));
    let holds = checked_holds(&records, target);
    print(draw::svg(&records, &holds, last.or_else(|| up_to(now, &records, &holds))))
}

/// From the first record up to now, if a lease is still held.
fn up_to(now: u64, records: &[AuditRecord], holds: &[Hold]) -> Option<(u64, u64)> {
    let is_held = holds.iter().any(|hold| hold.until_ms().is_none());
    is_held.then_some((records.first()?.unix_ms, now.max(records.last()?.unix_ms)))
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
