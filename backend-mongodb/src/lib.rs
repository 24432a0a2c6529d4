//! Leases in a MongoDB collection. [`leasehold_record`] implements the protocol; this crate reads and swaps documents.
//!
//! A record is the document `{_id: KEY, v: VERSION, b: BYTES}`. Every write waits for the journals of a majority, every
//! read of a replica set is linearizable, and the driver repeats no request. No setting changes that.
//!
//! ```no_run
//! use leasehold_core::{LeaseClient, Watchdog};
//! use leasehold_mongodb::MongodbConfig;
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let watchdog = Watchdog::start()?;
//! let config = MongodbConfig::new("localhost", MongodbConfig::PORT);
//! let backend = leasehold_mongodb::connect(config, watchdog.context()).await?;
//! let client = LeaseClient::open(backend, &watchdog, /* min_epoch */ 0).await?;
//! client.lock("reports/nightly").run(async |lease| println!("token {}", lease.token())).await?;
//! # Ok(())
//! # }
//! ```

mod collection;
mod commands;
mod config;
mod descriptor;
mod driver;
mod error;
pub mod examine;
mod link;
mod role;
mod url;

use std::sync::Arc;

pub use config::{AuthMechanism, MongodbConfig};
pub use descriptor::DESCRIPTOR;
use leasehold_core::{BackendContext, BackendError};
use leasehold_record::RecordBackend;
pub use role::role_script;

use crate::collection::Collection;
use crate::link::Links;

/// Connects to the server, or to the primary of its replica set. The first write creates the collection.
///
/// # Errors
/// `ConfigInvalid`, `PermissionDenied`, `Corrupt` or `Unsupported` with what to change, or `Unavailable` or `Timeout` if no
/// primary answers. No lease is affected.
///
/// # Cancel safety
/// Dropping the future has no side effects.
pub async fn connect(config: MongodbConfig, context: BackendContext) -> Result<RecordBackend, BackendError> {
    context.report_timeouts(config.link_timeout(), config.op_timeout);
    config.validate()?;
    let (options, links) = (config.options(), Arc::new(Links::new(config, context.clone())));
    RecordBackend::connect(options, context, move || {
        let links = Arc::clone(&links);
        async move { links.open().await.map(Collection::new) }
    })
    .await
}
