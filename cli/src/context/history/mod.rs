//! The audit trail: who held what from when to when, and how it ended.
//!
//! `leasehold run --history auto|FILE` writes it, `leasehold history` lists and `leasehold timeline` draws it. The variable
//! `LEASEHOLD_HISTORY` names the place for all of them, and for the commands of a job: their refusals belong to it.

mod local;
mod open;
mod place;

use std::cell::Cell;
use std::fmt::Display;
use std::path::{Path, PathBuf};

use clap::Args;
use leasehold::history::{AuditRecord, EndedBy, History, Recorder, read_matching, read_store};
use leasehold::{HoldMode, HolderView, LeaseClient, LeaseName, StoreUrl};

use crate::context::connect::{Target, with_client};
use crate::context::marks::Marks;
use crate::context::outage::briefly;
use crate::output::exit::{Exit, Failure};
use crate::output::report::write_line;

pub(crate) use open::{checked_holds, known_until};
pub(crate) use place::{FLUSH_LIMIT, HISTORY_VAR, Place, refused};

#[derive(Debug, Default, Args)]
pub(crate) struct Recording {
    /// Record an audit log, as `run --history` does [env: LEASEHOLD_HISTORY]
    #[arg(long, value_name = "auto|FILE")]
    history: Option<PathBuf>,
}

impl Recording {
    /// Records this process's grants and releases from now on, if the user has asked for a history.
    pub(crate) async fn start(
        &self,
        client: &LeaseClient,
        url: &StoreUrl,
        recorder: impl FnOnce(History) -> Recorder,
    ) -> Result<Option<History>, Failure> {
        let Some(place) = Place::chosen(self.history.as_deref()) else { return Ok(None) };
        let history = place.open(client, url).await?;
        recorder(history.clone()).install().map_err(|e| Failure::new(Exit::Internal, e))?;
        Ok(Some(history))
    }

    pub(crate) fn is_auto(&self) -> bool {
        Place::is_auto(self.history.as_deref())
    }

    /// Records who forced `holders` out, which a dead one cannot. Without a chosen place, that is done for those who record
    /// with `--history auto`. A failure is only a warning, because their leases have ended.
    pub(crate) async fn note_forced<'a>(
        &self,
        client: &LeaseClient,
        url: &StoreUrl,
        holders: impl IntoIterator<Item = (&'a LeaseName, HoldMode, &'a HolderView)>,
        by: &str,
        reason: &str,
    ) {
        let place = Place::chosen(self.history.as_deref());
        let mut holders: Vec<_> = holders.into_iter().collect();
        // Without a table, `auto` is a file on the holder's machine.
        let has_table = client.backend().facets().audit.is_some();
        holders.retain(|(_, _, view)| place.is_some() || (has_table && Marks::of(&view.info).is_recorded));
        if holders.is_empty() {
            return;
        }
        let recording = async {
            let history =
                place.unwrap_or(Place::Auto).open(client, url).await.map_err(|failure| failure.message)?;
            for (lease, mode, view) in holders {
                let name = if mode == HoldMode::Shared { lease.given() } else { lease.clone() };
                history.ended_by(&name, &view.fingerprint, "revoked", EndedBy::new(by, Some(reason)));
            }
            history.flush(FLUSH_LIMIT).await;
            if history.missed() == 0 { Ok(()) } else { Err("the history did not take the record".to_owned()) }
        };
        let recorded = tokio::time::timeout(FLUSH_LIMIT * 2, recording).await;
        if let Err(cause) = recorded.unwrap_or_else(|_| Err("the store did not respond".to_owned())) {
            let cause = cause.trim_end_matches("; nothing was acquired");
            write_line(&format!("leasehold: warning: the forced release is not recorded: {cause}"));
        }
    }
}

#[derive(Debug, Args)]
pub(crate) struct Files {
    /// History file from `run --history`; repeatable [default: auto, the store's history] [env: LEASEHOLD_HISTORY]
    #[arg(short = 'f', long = "file", value_name = "FILE")]
    files: Vec<PathBuf>,
}

impl Files {
    /// The records of the names that start with `prefix` and are `wanted`, oldest first.
    pub(crate) fn records(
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
                Place::Auto => {
                    let store = target.resolve()?;
                    with_client(&store, target, async |client, _| {
                        let read = async || of_store(client, &store.url, prefix, wanted).await;
                        briefly(client.operation_timeout(), read).await
                    })?
                }
            });
        }
        records.retain(|record| wanted(&record.lease));
        Ok(once(records))
    }
}

fn of_file(file: &Path, wanted: impl Fn(&LeaseName) -> bool) -> Result<Vec<AuditRecord>, Failure> {
    let place = file.display();
    let failed =
        |why: &dyn Display| Failure::config(format_args!("the history {place} cannot be read: {why}"));
    let has_record = Cell::new(false);
    let found = read_matching(file, |name| {
        has_record.set(true);
        wanted(name)
    });
    let found @ (_, unreadable) = found.map_err(|e| failed(&e))?;
    if unreadable > 0 && !has_record.get() {
        return Err(failed(&"no line is a record. A history is UTF-8 text with one JSON object per line"));
    }
    Ok(readable(place, found))
}

async fn of_store(
    client: &LeaseClient,
    url: &StoreUrl,
    prefix: &str,
    wanted: impl Fn(&LeaseName) -> bool,
) -> Result<Vec<AuditRecord>, Failure> {
    let found = read_store(client, prefix).await?;
    let mut records = found.map(|found| readable("the store's history", found)).unwrap_or_default();
    // A store with a table has a file too if it was the target of a migration.
    for file in local::own_files(url) {
        records.extend(of_file(&file, &wanted)?);
    }
    if let Some(file) = local::file_of_kind(client)
        && let older @ [_, ..] = &of_file(&file, &wanted)?[..]
    {
        records.extend_from_slice(older);
        write_line(&format!(
            "leasehold: some records are from {}, which earlier releases wrote for all stores of this kind. Move that file to leave them out",
            file.display()
        ));
    }
    if records.is_empty() {
        write_line(&format!(
            "leasehold: nothing is recorded. Runs record with --history auto, or {HISTORY_VAR}=auto"
        ));
    }
    Ok(records)
}

fn readable(place: impl Display, (records, unreadable): (Vec<AuditRecord>, usize)) -> Vec<AuditRecord> {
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
