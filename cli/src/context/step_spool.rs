//! Where `leasehold step` leaves a record that the store has not acknowledged, for the `run` around it.
//!
//! An outage that outlasts the lease stops the whole job, including a `step` that is still retrying its record. The wrapper
//! survives that, and writes the record instead. The spool is a file in its memory, which steps open through `/proc`.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::os::fd::AsRawFd;

use leasehold::{LeaseName, Token};
use serde::{Deserialize, Serialize};

/// The path of the spool, which `leasehold run --steps` gives its command.
pub(crate) const SPOOL_VAR: &str = "LEASEHOLD_STEP_SPOOL";

/// One line of JSON. Without a value, it says that the store has acknowledged the key's record.
#[derive(Serialize, Deserialize)]
struct Line {
    lease: String,
    key: String,
    value: Option<Vec<u8>>,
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
        let line = Line { lease: self.lease.to_string(), key: key.to_owned(), value: value.map(Vec::from) };
        // One write, because steps may run in parallel. If it fails, the step is still retrying by itself.
        let _ = serde_json::to_string(&line).map(|text| (&self.file).write_all((text + "\n").as_bytes()));
    }

    /// The entries that were left and not withdrawn.
    pub(crate) fn into_entries(self) -> BTreeMap<String, Vec<u8>> {
        let mut entries = BTreeMap::new();
        for text in BufReader::new(&self.file).lines().map_while(Result::ok) {
            match serde_json::from_str::<Line>(&text).ok().filter(|line| line.lease == self.lease.as_str()) {
                Some(Line { key, value: Some(value), .. }) => entries.insert(key, value),
                Some(Line { key, .. }) => entries.remove(&key),
                None => None,
            };
        }
        entries
    }
}
