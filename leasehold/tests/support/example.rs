//! The example programs, which `cargo test` builds with the tests.

use std::path::PathBuf;

/// The path of the example `name`. Cargo does not promise how far below the profile's folder a test binary is.
pub(crate) fn example(name: &str) -> PathBuf {
    let test = std::env::current_exe().expect("a path");
    let found = test.ancestors().map(|dir| dir.join("examples").join(name)).find(|path| path.is_file());
    found.unwrap_or_else(|| panic!("cargo build -p leasehold --example {name}"))
}
