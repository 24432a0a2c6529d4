//! Reads the configuration and rules files.

use std::fs::File;
use std::io::Read;
use std::path::Path;

const BYTES_MAX: u64 = 1024 * 1024;

/// The text of a file or pipe, without a byte order mark.
pub(crate) fn read(path: &Path) -> Result<String, String> {
    let mut bytes = Vec::new();
    let size = File::open(path).and_then(|file| file.take(BYTES_MAX + 1).read_to_end(&mut bytes));
    if size.map_err(|e| e.to_string())? as u64 > BYTES_MAX {
        return Err("the file is too large: the limit is 1 MiB".to_owned());
    }
    match String::from_utf8(bytes) {
        Ok(text) if !text.contains('\0') => Ok(text.trim_start_matches('\u{feff}').to_owned()),
        _ => Err("the file is not UTF-8 text: save it as UTF-8".to_owned()),
    }
}

/// The position and cause of an error. The error's own `Display` quotes the line, which may contain a password.
pub(crate) fn describe(error: &toml::de::Error, text: &str) -> String {
    let before = error.span().and_then(|span| text.get(..span.start)).unwrap_or("");
    let line = before.matches('\n').count() + 1;
    let column = before.chars().rev().take_while(|c| *c != '\n').count() + 1;
    format!("line {line}, column {column}: {}", error.message())
}
