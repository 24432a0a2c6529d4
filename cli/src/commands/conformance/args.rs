//! The arguments, which a build without the suite accepts too.

use std::time::Duration;

use clap::Args;

use crate::output::duration::parse_positive;

#[derive(Debug, Args)]
#[cfg_attr(not(feature = "conformance"), allow(dead_code, reason = "the command still parses"))]
pub(crate) struct ConformanceArgs {
    /// Run only cases whose names contain TEXT, such as `mutex/`
    #[arg(long, value_name = "TEXT", default_value = "")]
    pub(super) filter: String,
    /// Write one JSON object per line
    #[arg(long)]
    pub(super) json: bool,
    /// Also write the results to FILE as JUnit XML
    #[arg(long, value_name = "FILE")]
    pub(super) junit: Option<std::path::PathBuf>,
    /// Number of cases to run concurrently
    #[arg(long, value_name = "N", default_value_t = 8, value_parser = clap::value_parser!(u8).range(1..=64))]
    pub(super) threads: u8,
    /// Run the endurance group instead: distance, crowds and many names. It needs a server of its own
    #[arg(long)]
    pub(super) endurance: bool,
    /// Timeout of one case [default: 60s, or 10m with --endurance]
    #[arg(long, value_name = "DURATION", value_parser = parse_positive)]
    pub(super) case_timeout: Option<Duration>,
}
