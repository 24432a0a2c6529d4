//! The whole CLI with a third party's backend, under the scheme `dir`.
//!
//! ```sh
//! cargo run -p leasehold-cli --example dir_cli -- --store dir:///tmp/leases run nightly -- date
//! cargo run -p leasehold-cli --example dir_cli -- --store dir:///tmp/leases conformance
//! ```

mod backend;

use std::process::ExitCode;
use std::sync::Arc;

use leasehold::{BackendError, Effect, ErrorKind, Registry, RegistryError};

fn main() -> Result<ExitCode, RegistryError> {
    let registry = Registry::builder().register("dir", async |url, context| {
        let opened = backend::DirBackend::open(url.file_path()?, context);
        // why: no lease request was sent.
        let failed =
            |e| BackendError::new(ErrorKind::ConfigInvalid, Effect::None, "dir", "connect", format!("{e}"));
        Ok(Arc::new(opened.map_err(failed)?) as _)
    });
    Ok(leasehold_cli::main(registry.build()?))
}
