//! Reads the configuration and rules files.

use std::fs::File;
use std::io::ErrorKind;
use std::path::Path;

use leasehold_backend_common::read_limited;

const BYTES_MAX: u64 = 1024 * 1024;

/// The text of a file or pipe, without a byte order mark.
pub(crate) fn read(path: &Path) -> Result<String, String> {
    read_open(File::open(path).map_err(|e| e.to_string())?)
}

/// As [`read`], for an open file.
pub(crate) fn read_open(file: File) -> Result<String, String> {
    let bytes = read_limited(file, BYTES_MAX).map_err(|e| match e.kind() {
        ErrorKind::FileTooLarge => "the file is too large: the limit is 1 MiB".to_owned(),
        _ => e.to_string(),
    })?;
    match String::from_utf8(bytes) {
        Ok(text) if !text.contains('\0') => Ok(text),
        _ => Err("the file is not UTF-8 text: save it as UTF-8".to_owned()),
    }
}

/// The position and cause of an error. The error's own `Display` quotes the line, which may contain a password.
pub(crate) fn describe(error: &toml::de::Error, text: &str) -> String {
    let before = error.span().and_then(|span| text.get(..span.start)).unwrap_or("");
    let line = before.matches('\n').count() + 1;
    let column = before.chars().rev().take_while(|c| *c != '\n').count() + 1;
    let cause = pasting_mistake(text.lines().nth(line - 1).unwrap_or(""));
    let cause = cause.map(|cause| format!(". {cause}")).unwrap_or_default();
    format!(
        "line {line}, column {column}: {}{cause}",
        error.message().replace("u32", "a whole number without quotes")
    )
}

/// What a line that was copied from a web page or a chat often has, and the parser's message does not name.
fn pasting_mistake(line: &str) -> Option<String> {
    if line.trim_start().starts_with("```") {
        return Some("This line is a Markdown code fence: remove it".to_owned());
    }
    let space = line.chars().find(|c| c.is_whitespace() && !c.is_ascii())?;
    Some(format!(
        "This line has a no-break or other special space (U+{:04X}): replace it with a plain one",
        u32::from(space)
    ))
}
