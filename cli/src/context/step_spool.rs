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

fn file_name(token: Token) -> String {
    format!("leasehold-steps-{token}")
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
        let path = std::env::var_os(SPOOL_VAR)?;
        // In another PID namespace, the path leads to somebody else's file.
        let target = std::fs::read_link(&path).ok()?.into_os_string();
        let is_ours = target == *format!("/memfd:{} (deleted)", file_name(token));
        let file = is_ours.then(|| File::options().append(true).open(path))?.ok()?;
        Some(Spool { file, lease: lease.clone() })
    }

    /// Leaves a step's [entry](leasehold::StepLog::entry), or withdraws it.
    pub(crate) fn set(&self, key: &str, value: Option<&[u8]>) {
        self.append(key, Note::Entry(value.map(Vec::from)));
    }

    /// Notes that the step `key` has begun, or that it has succeeded.
    pub(crate) fn set_unfinished(&self, key: &str, is_unfinished: bool) {
        self.append(key, Note::Unfinished(is_unfinished));
    }

    fn append(&self, key: &str, note: Note) {
        let line = Line { lease: self.lease.to_string(), key: key.to_owned(), note };
        // One write, because steps may run in parallel. It fails only without memory.
        let _ = serde_json::to_string(&line).map(|text| (&self.file).write_all((text + "\n").as_bytes()));
    }

    /// What the steps have left and not withdrawn.
    pub(crate) fn into_contents(self) -> Contents {
        let mut contents = Contents::default();
        let lines = BufReader::new(&self.file).lines().map_while(Result::ok);
        for Line { lease, key, note } in lines.filter_map(|text| serde_json::from_str(&text).ok()) {
            match note {
                // Whatever its lease: a step with a mistyped name has failed too.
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
