//! Where `leasehold step` tells the `run` around it of a failure, and of a record that the store has not acknowledged.
//!
//! An outage that outlasts the lease stops the whole job, including a `step` that is still retrying its record. The wrapper
//! survives that, and writes the record instead. The spool is a file in its memory, which steps open through `/proc`.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::os::fd::AsRawFd;

use leasehold::{LeaseName, Token};
use serde::{Deserialize, Serialize};

/// The path of the spool, which `leasehold run --steps` gives its command.
pub(crate) const SPOOL_VAR: &str = "LEASEHOLD_STEP_SPOOL";

/// One line of JSON.
#[derive(Serialize, Deserialize)]
struct Line {
    lease: String,
    key: String,
    note: Note,
}

#[derive(Serialize, Deserialize)]
enum Note {
    /// A record, or none once the store has acknowledged it.
    Entry(Option<Vec<u8>>),
    Unfinished(bool),
}

/// The spool at the end of a job.
#[derive(Debug, Default)]
pub(crate) struct Contents {
    /// The records that the store has not acknowledged.
    pub(crate) entries: BTreeMap<String, Vec<u8>>,
    /// The keys of the steps whose last attempt did not succeed.
    pub(crate) unfinished: BTreeSet<String>,
}

/// The spool of one lease.
#[derive(Debug)]
pub(crate) struct Spool {
    file: File,
    lease: LeaseName,
}

const FILE_PREFIX: &str = "leasehold-steps-";

fn file_name(token: Token) -> String {
    format!("{FILE_PREFIX}{token}")
}

/// Opens the spool of [`SPOOL_VAR`] if its name starts with `name`. In another PID namespace, the path leads to another file.
fn open(name: &str) -> Option<File> {
    let path = std::env::var_os(SPOOL_VAR)?;
    let is_ours = std::fs::read_link(&path).ok()?.to_str()?.starts_with(&format!("/memfd:{name}"));
    is_ours.then(|| File::options().append(true).open(path))?.ok()
}

fn append(mut file: &File, lease: &str, key: &str, note: Note) {
    let line = Line { lease: lease.to_owned(), key: key.to_owned(), note };
    // One write, because steps may run in parallel. It fails only without memory.
    let _ = serde_json::to_string(&line).map(|text| file.write_all((text + "\n").as_bytes()));
}

/// Notes that the step `key` has begun, or that it has succeeded. It takes no lease or token, because a step with wrong ones has
/// failed too.
pub(crate) fn set_unfinished(key: &str, is_unfinished: bool) {
    if let Some(file) = open(FILE_PREFIX) {
        append(&file, "", key, Note::Unfinished(is_unfinished));
    }
}

impl Spool {
    /// The wrapper's end.
    #[cfg(target_os = "linux")]
    pub(crate) fn create(lease: &LeaseName, token: Token) -> std::io::Result<Self> {
        let file = rustix::fs::memfd_create(file_name(token), rustix::fs::MemfdFlags::CLOEXEC)?;
        Ok(Spool { file: file.into(), lease: lease.clone() })
    }

    /// The value of [`SPOOL_VAR`].
    pub(crate) fn path(&self) -> String {
        format!("/proc/{}/fd/{}", std::process::id(), self.file.as_raw_fd())
    }

    /// A step's end. None if it cannot reach its wrapper, as from a container or under another user.
    pub(crate) fn of_job(lease: &LeaseName, token: Token) -> Option<Self> {
        let file = open(&format!("{} (deleted)", file_name(token)))?;
        Some(Spool { file, lease: lease.clone() })
    }

    /// Leaves a step's [entry](leasehold::StepLog::entry), or withdraws it.
    pub(crate) fn set(&self, key: &str, value: Option<&[u8]>) {
        append(&self.file, self.lease.as_str(), key, Note::Entry(value.map(Vec::from)));
    }

    /// What the steps have left and not withdrawn.
    pub(crate) fn into_contents(self) -> Contents {
        let mut contents = Contents::default();
        let lines = BufReader::new(&self.file).lines().map_while(Result::ok);
        for Line { lease, key, note } in lines.filter_map(|text| serde_json::from_str(&text).ok()) {
            match note {
                Note::Unfinished(true) => _ = contents.unfinished.insert(key),
                Note::Unfinished(false) => _ = contents.unfinished.remove(&key),
                Note::Entry(_) if lease != self.lease.as_str() => {}
                Note::Entry(Some(value)) => _ = contents.entries.insert(key, value),
                Note::Entry(None) => _ = contents.entries.remove(&key),
            }
        }
        contents
    }
}
