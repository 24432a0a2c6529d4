//! Leases in an Azure Blob Storage container. [`leasehold_record`] implements the protocol; this crate reads blobs, and
//! conditionally writes and deletes them.
//!
//! **Experimental:** it is tested on the emulator Azurite, and no real account has been tried.
//!
//! ```no_run
//! use leasehold_azure::{AzureConfig, Credentials, Secret};
//! use leasehold_core::{LeaseClient, Watchdog};
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let watchdog = Watchdog::start()?;
//! let mut config = AzureConfig::new("myaccount", "my-container", "leases");
//! config.credentials = Some(Credentials::Key(Secret::new(std::env::var("KEY")?)));
//! let backend = leasehold_azure::connect(config, watchdog.context()).await?;
//! let client = LeaseClient::open(backend, &watchdog, /* min_epoch */ 0).await?;
//! client.lock("reports/nightly").run(async |lease| println!("token {}", lease.token())).await?;
//! # Ok(())
//! # }
//! ```

mod config;
mod connection_string;
mod container;
mod credentials;
mod descriptor;
mod error;
pub mod examine;
mod listing;
mod store;
mod url;

use std::sync::Arc;

pub use config::{Application, AzureConfig, Credentials};
pub use descriptor::DESCRIPTOR;
pub use leasehold_backend_common::Secret;
use leasehold_core::{BackendContext, BackendError};
use leasehold_object::probe::Probe;
use leasehold_record::RecordBackend;

/// The schemes of its URLs.
pub const SCHEMES: &[&str] = &["az"];

/// Connects to the container, creates it if it is missing, and proves on a blob under the prefix that the server honours
/// conditional writes.
///
/// # Errors
/// `ConfigInvalid`, `PermissionDenied`, `Corrupt` or `Unsupported` with what to change, or `Unavailable` or `Timeout` if the
/// server is down. Without credentials nothing is contacted. No lease is affected.
///
/// # Cancel safety
/// If the future is dropped, the container and that blob may have been created.
pub async fn connect(config: AzureConfig, context: BackendContext) -> Result<RecordBackend, BackendError> {
    context.report_timeouts(config.connect_timeout, config.op_timeout);
    let options = config.options();
    let shared = Arc::new(container::Shared::new(config, &context)?);
    let probe = Arc::new(tokio::sync::Mutex::new(Probe::new(context.may_create())));
    RecordBackend::connect(options, context, move || {
        let (shared, probe) = (Arc::clone(&shared), Arc::clone(&probe));
        async { Ok(store::Blobs { container: container::Container::open(shared).await?, probe }) }
    })
    .await
}
