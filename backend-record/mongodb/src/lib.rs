//! Leases in a MongoDB collection. [`leasehold_record`] implements the protocol; this crate reads and swaps documents.
//!
//! A record is the document `{_id: KEY, v: VERSION, b: BYTES}`. Every write waits for the journals of a majority, every
//! read that confirms something is linearizable, and the driver repeats no request. No setting changes that.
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
mod login;
mod requests;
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
use crate::login::Logins;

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
    let (options, logins) = (config.options(), Arc::new(Logins::new(config, context.clone())));
    let links = Arc::new(Links::new(Arc::clone(&logins)));
    let may_create = context.may_create();
    RecordBackend::connect(options, context, move || {
        let links = Arc::clone(&links);
        async move { links.open().await.map(|link| Collection::new(link, may_create)) }
    })
    .await
    .inspect(|_| logins.note_connected())
}
