//! Leases in an S3 bucket. [`leasehold_record`] implements the protocol; this crate reads and conditionally writes objects.
//!
//! **Experimental:** it is tested on MinIO, and no real cloud has been tried.
//!
//! In an object's key, a name is in base32hex without padding, as `basenc --base32hex | tr -d =` prints it, with a `/` after
//! every 200 digits.
//!
//! ```no_run
//! use leasehold_core::{LeaseClient, Watchdog};
//! use leasehold_s3::{Credentials, S3Config, Secret};
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let watchdog = Watchdog::start()?;
//! let mut config = S3Config::new("my-bucket", "leases");
//! config.endpoint = Some("http://localhost:9000".to_owned());
//! let secret = Secret::new(std::env::var("SECRET")?);
//! config.credentials = Some(Credentials::Keys { id: "worker".to_owned(), secret, session_token: None });
//! let backend = leasehold_s3::connect(config, watchdog.context()).await?;
//! let client = LeaseClient::open(backend, &watchdog, /* min_epoch */ 0).await?;
//! client.lock("reports/nightly").run(async |lease| println!("token {}", lease.token())).await?;
//! # Ok(())
//! # }
//! ```

mod bucket;
mod config;
mod credentials;
mod descriptor;
mod error;
pub mod examine;
mod store;
mod url;

use std::sync::Arc;

pub use config::{Credentials, S3Config};
pub use descriptor::DESCRIPTOR;
pub use leasehold_backend_common::Secret;
use leasehold_core::{BackendContext, BackendError};
use leasehold_object::probe::Probe;
use leasehold_record::RecordBackend;

/// The schemes of its URLs.
pub const SCHEMES: &[&str] = &["s3"];

/// Connects to the bucket, and proves on an object under the prefix that the server honours conditional writes.
///
/// # Errors
/// `ConfigInvalid`, `PermissionDenied`, `Corrupt` or `Unsupported` with what to change, or `Unavailable` or `Timeout` if the
/// server is down. Without credentials nothing is contacted. No lease is affected.
///
/// # Cancel safety
/// If the future is dropped, that object may have been written.
pub async fn connect(config: S3Config, context: BackendContext) -> Result<RecordBackend, BackendError> {
    context.report_timeouts(config.connect_timeout, config.op_timeout);
    let options = config.options();
    let shared = Arc::new(bucket::Shared::new(config, &context)?);
    let probe = Arc::new(tokio::sync::Mutex::new(Probe::new(context.may_create())));
    RecordBackend::connect(options, context, move || {
        let (shared, probe) = (Arc::clone(&shared), Arc::clone(&probe));
        async { Ok(store::Objects { bucket: bucket::Bucket::new(shared)?, probe }) }
    })
    .await
}
