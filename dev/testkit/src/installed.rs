//! Servers that Debian does not have.

use std::io;
use std::path::PathBuf;
use std::process::{Command, Stdio};

/// The path in `variable`, or else that of `server`, which `dev/setups/install` installs on first use.
pub(crate) fn path_of(variable: &str, server: &str, version: &str) -> io::Result<PathBuf> {
    if let Some(path) = std::env::var_os(variable) {
        return Ok(path.into());
    }
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../setups/install");
    let output = Command::new(script).args([server, version]).stdin(Stdio::null()).output()?;
    let printed = String::from_utf8_lossy(&output.stdout);
    match printed.trim_end().split_once('=') {
        Some((_, path)) if output.status.success() => Ok(path.into()),
        _ => Err(io::Error::other(format!(
            "cannot install {server} {version}; set {variable} to use another copy: {}",
            String::from_utf8_lossy(&output.stderr)
        ))),
    }
}
