//! Compiling a library for `LD_PRELOAD`.

use std::io;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use crate::Scratch;

/// Compiles `code` with `cc`, and returns the library's path in `scratch`.
pub(crate) fn compile(scratch: &Scratch, code: &str) -> io::Result<PathBuf> {
    let (source, library) = (scratch.join("preload.c"), scratch.join("preload.so"));
    std::fs::write(&source, code)?;
    let cc = Command::new("cc")
        .args(["-shared", "-fPIC", "-O2", "-o"])
        .args([&library, &source])
        .args(["-ldl"])
        .stdin(Stdio::null())
        .output()
        .map_err(|e| io::Error::new(e.kind(), format!("cc: {e} (install a C compiler: gcc)")))?;
    if !cc.status.success() {
        return Err(io::Error::other(String::from_utf8_lossy(&cc.stderr).into_owned()));
    }
    Ok(library)
}
