//! `leasehold version`: what this program was built from.

use crate::output::exit::Ending;
use crate::output::stdout::print_line;

/// `cargo xtask dist` sets it. A build script that asked git would rebuild the program after every commit.
const COMMIT: Option<&str> = option_env!("LEASEHOLD_BUILD_COMMIT");

const FEATURES: &[(&str, bool)] = &[
    ("etcd", cfg!(feature = "etcd")),
    ("kubernetes", cfg!(feature = "kubernetes")),
    ("mysql", cfg!(feature = "mysql")),
    ("otel", cfg!(feature = "otel")),
    ("postgres", cfg!(feature = "postgres")),
    ("redis", cfg!(feature = "redis")),
    ("s3", cfg!(feature = "s3")),
    ("sqlite", cfg!(feature = "sqlite")),
    ("zk", cfg!(feature = "zk")),
];

pub(crate) fn run() -> Ending {
    let features: Vec<&str> = FEATURES.iter().filter(|(_, is_on)| *is_on).map(|(name, _)| *name).collect();
    print_line(&format!(
        "leasehold {}\ncommit: {}\nfeatures: {}",
        env!("CARGO_PKG_VERSION"),
        COMMIT.unwrap_or("unknown"),
        features.join(" ")
    ))
}
