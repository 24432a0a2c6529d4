//! Leases in a MySQL or MariaDB table. [`leasehold_record`] implements the protocol; this crate reads and swaps rows.
//!
//! A waiter keeps its connection only if at most 70% of `max_connections` were in use at its login, and gives it back above 85%.
//! Otherwise it logs in for each poll, every 250 ms to 4 s by its place in the queue. A login takes about seven round trips with TLS.
//! A statement waits for another session's lock for a second less than `op_timeout`, and at least one second.
//!
//! ```no_run
//! use leasehold_core::{LeaseClient, Watchdog};
//! use leasehold_mysql::MysqlConfig;
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let watchdog = Watchdog::start()?;
//! let config = MysqlConfig::new("localhost", "app", "worker");
//! let backend = leasehold_mysql::connect(config, watchdog.context()).await?;
//! let client = LeaseClient::open(backend, &watchdog, /* min_epoch */ 0).await?;
//! client.lock("reports/nightly").run(async |lease| println!("token {}", lease.token())).await?;
//! # Ok(())
//! # }
//! ```

mod batch;
mod config;
mod descriptor;
mod error;
pub mod examine;
mod identity;
mod login;
mod replica;
mod room;
mod schema;
mod show;
mod table;
mod url;

use std::sync::{Arc, Mutex, PoisonError};

pub use config::{MysqlConfig, SslMode};
pub use descriptor::DESCRIPTOR;
use leasehold_backend_common::Pace;
use leasehold_backend_common::call::Call;
use leasehold_core::backend::Absence;
use leasehold_core::{BackendContext, BackendError, ErrorKind};
use leasehold_record::{RecordBackend, RecordStore, StoreError};
pub use schema::{Namespace, rights_sql, schema_sql};

use crate::table::Table;

/// The schemes of its URLs. They mean the same.
pub const SCHEMES: &[&str] = &["mysql", "mariadb"];

/// Connects to the server, and creates the table if it is missing and the configuration allows that.
///
/// # Errors
/// `ConfigInvalid`, `PermissionDenied`, `Corrupt` or `Unsupported` with what to change, or `Unavailable` or `Timeout` if the server is
/// down or read-only. No lease is affected.
///
/// # Cancel safety
/// If the future is dropped, the table may have been created.
pub async fn connect(config: MysqlConfig, context: BackendContext) -> Result<RecordBackend, BackendError> {
    context.report_timeouts(config.connect_timeout, config.op_timeout);
    config.validate()?;
    let (pace, config) = (Arc::new(Pace::new(context.clone(), config.op_timeout)), Arc::new(config));
    let first = match set_up(&config, &pace).await {
        Ok(SetUp::Ready(table)) => Ok(*table),
        Ok(SetUp::Absent { free_connections }) => {
            let profile = config.options().profile();
            return Err(Absence { profile, has_audit_log: false, free_connections }.into());
        }
        Err(error) => Err(error),
    };
    // The backend takes this connection first. It also reports its error, in its own terms.
    let first = Mutex::new(first.map(Some));
    RecordBackend::connect(config.options(), context, move || {
        let (config, pace) = (Arc::clone(&config), Arc::clone(&pace));
        let mut first = first.lock().unwrap_or_else(PoisonError::into_inner);
        let open = first.as_mut().map(Option::take).map_err(|error| error.clone());
        async move {
            match open? {
                Some(table) => Ok(table),
                None => login::log_in(&config, &pace).await,
            }
        }
    })
    .await
}

enum SetUp {
    Ready(Box<Table>),
    /// The table is left to a client that writes.
    Absent {
        free_connections: Option<u64>,
    },
}

/// Opens the first connection, and creates or checks the table. Later connections create nothing: an empty table in place of
/// a dropped one would grant names that are held.
async fn set_up(config: &Arc<MysqlConfig>, pace: &Arc<Pace>) -> Result<SetUp, StoreError> {
    let stopped = |_| StoreError::refused(ErrorKind::Closed, "the backend's watchdog has stopped");
    let (context, own, its_pace) = (pace.context(), Arc::clone(config), Arc::clone(pace));
    let show = config.namespace.show_columns();
    let logging_in =
        context.io().spawn(async move { login::log_in_asking(&own, &its_pace, Some(&show)).await });
    let (table, columns) = Call::new(pace).follow(logging_in).await.map_err(stopped)??;
    context.restart_timeouts(context.now());
    if !columns.is_empty() {
        return table.check_columns(&columns).map(|()| SetUp::Ready(Box::new(table)));
    }
    let (config, its_pace) = (Arc::clone(config), Arc::clone(pace));
    let checking = context.io().spawn(async move { checked(table, &config, &its_pace).await });
    Call::new(pace).follow(checking).await.map_err(stopped)?
}

async fn checked(mut table: Table, config: &MysqlConfig, pace: &Pace) -> Result<SetUp, StoreError> {
    let (limit, may_create) = (config.connect_timeout + config.op_timeout, pace.context().may_create());
    let late =
        || StoreError::refused(ErrorKind::Timeout, "the server did not show or create the table in time");
    if config.creates_table
        && !may_create
        && Call::within(pace, limit).handshake(table.is_absent()).await.ok_or_else(late)??
    {
        let free_connections =
            Call::within(pace, limit).handshake(table.free_connections()).await.ok_or_else(late)??;
        Box::new(table).close().await;
        return Ok(SetUp::Absent { free_connections });
    }
    Call::within(pace, limit)
        .handshake(table.check(config.creates_table && may_create))
        .await
        .ok_or_else(late)??;
    Ok(SetUp::Ready(Box::new(table)))
}
