//! `leasehold timeline`: the recorded history as a picture.

mod draw;

use std::time::Duration;

use clap::Args;
use leasehold::history::{AuditRecord, Hold};

use crate::context::connect::Target;
use crate::context::history::{Files, checked_holds};
use crate::output::duration::parse_positive;
use crate::output::exit::{Ending, Failure};
use crate::output::show::{millis, unix_now};
use crate::output::stdout::print;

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

pub(crate) fn run(target: Target<'_>, args: &TimelineArgs) -> Result<Ending, Failure> {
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
