//! The values of `--output`.

use clap::ValueEnum;

/// How answers are written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Output {
    /// Aligned columns
    Table,
    /// Also show the holder's host and process
    Wide,
    /// JSON: tokens as strings, times in RFC 3339, durations in `*_ms`
    Json,
}

/// How `watch` and `supervise` write their lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum StreamOutput {
    /// Plain text
    Text,
    /// One JSON object per line
    Json,
}
