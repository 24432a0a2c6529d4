//! Leases in a MySQL or MariaDB table. [`leasehold_record`] implements the protocol; this crate reads and swaps rows.
//!
//! ```no_run
//! use leasehold_core::{LeaseClient, Watchdog};
//! use leasehold_mysql::MysqlConfig;
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let watchdog = Watchdog::start()?;
//! let config = MysqlConfig::new("localhost", "app", "worker");
//! let client = LeaseClient::new(leasehold_mysql::connect(config, watchdog.context()).await?, &watchdog);
//! client.lock("reports/nightly").run(async |lease| println!("token {}", lease.token())).await?;
//! # Ok(())
//! # }
//! ```

mod config;
mod error;
pub mod examine;
mod login;
mod schema;
mod table;
mod url;

use std::sync::Arc;

pub use config::{MysqlConfig, SslMode};
use leasehold_core::{BackendContext, BackendError};
use leasehold_record::RecordBackend;
pub use schema::{Namespace, rights_sql, schema_sql};

/// The schemes of its URLs. They mean the same.
pub const SCHEMES: &[&str] = &["mysql", "mariadb"];

/// Connects to the server, and creates the table if it is missing and the configuration allows that.
///
/// # Errors
/// `ConfigInvalid`, `PermissionDenied` or `Unsupported` with what to change, or `Unavailable` or `Timeout` if the server is
/// down or read-only. No lease is affected.
///
/// # Cancel safety
/// If the future is dropped, the table may have been created.
pub async fn connect(config: MysqlConfig, context: BackendContext) -> Result<RecordBackend, BackendError> {
    config.validate()?;
    let (config, timer) = (Arc::new(config), context.clone());
    RecordBackend::connect(config.options(), context, move || {
        let (config, timer) = (Arc::clone(&config), timer.clone());
        async move { Ok(table::Table::new(login::log_in(&config, &timer).await?, &config)) }
    })
    .await
}
