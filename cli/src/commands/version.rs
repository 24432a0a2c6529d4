//! `leasehold version`: what this program was built from.

use crate::context::registry::registry;
use crate::output::exit::Ending;
use crate::output::stdout::print_line;

/// `cargo xtask dist` sets it. A build script that asked git would rebuild the program after every commit.
const COMMIT: Option<&str> = option_env!("LEASEHOLD_BUILD_COMMIT");

pub(crate) fn run() -> Ending {
    let stores = registry().stores();
    let titles: Vec<&str> = stores.iter().map(|store| store.title).collect();
    let mut features: Vec<&str> = leasehold::stores().iter().filter_map(|store| store.feature).collect();
    features.extend(cfg!(feature = "conformance").then_some("conformance"));
    features.extend(cfg!(feature = "otel").then_some("otel"));
    features.sort_unstable();
    print_line(&format!(
        "leasehold {}\ncommit: {}\nstores: {}\nfeatures: {}",
        env!("CARGO_PKG_VERSION"),
        COMMIT.unwrap_or("unknown"),
        titles.join(", "),
        features.join(" ")
    ))
}
