//! Detects that files with credentials were rotated.

use std::path::Path;
use std::time::SystemTime;

use crate::{Secret, TlsConfig};

/// The state of the files that a connection is made with. Two stamps differ when a file was written or replaced between
/// them. Take it before reading the files, so that a concurrent write is noticed next time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stamp([Option<(SystemTime, u64)>; 4]);

impl Stamp {
    /// Of the PEM files of `tls`, and of the file that `password` came from. Follows symbolic links.
    pub fn of(tls: &TlsConfig, password: Option<&Secret>) -> Self {
        let state = |path: Option<&Path>| {
            // A pipe cannot be read again, so it never counts as changed.
            let file = path?.metadata().ok().filter(std::fs::Metadata::is_file)?;
            Some((file.modified().ok()?, file.len()))
        };
        let password = password.and_then(Secret::path);
        Stamp([tls.ca.as_deref(), tls.cert.as_deref(), tls.key.as_deref(), password].map(state))
    }
}
