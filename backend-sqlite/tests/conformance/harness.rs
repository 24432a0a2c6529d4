//! A SQLite file as a store to be judged.

use std::sync::Arc;

use leasehold_conformance::endurance::ServerControl;
use leasehold_conformance::{Fault, FaultInjector, Gate, Gated, Harness};
use leasehold_core::{BackendContext, BackendError, LeaseBackend, LeaseName, async_trait};
use leasehold_sqlite::{SqliteBackend, SqliteConfig};
use sqlx::ConnectOptions;
use sqlx::sqlite::SqliteConnectOptions;

/// A file of its own for each case, in memory: the cases are not about the speed of the disk.
pub(crate) struct Sqlite(tempfile::TempDir);

impl Default for Sqlite {
    fn default() -> Self {
        let parent = if cfg!(target_os = "linux") { "/dev/shm".into() } else { std::env::temp_dir() };
        Sqlite(tempfile::tempdir_in(parent).expect("a directory"))
    }
}

impl Sqlite {
    fn path(&self) -> std::path::PathBuf {
        self.0.path().join("leases.db")
    }
}

#[async_trait]
impl Harness for Sqlite {
    fn name(&self) -> &'static str {
        "sqlite"
    }

    async fn connect(&self, context: BackendContext) -> Result<Arc<dyn LeaseBackend>, BackendError> {
        Ok(Arc::new(SqliteBackend::connect(SqliteConfig::new(self.path()), context).await?))
    }

    fn on_context_clock(&self) -> bool {
        true
    }

    fn fault(&self) -> Option<&dyn FaultInjector> {
        Some(self)
    }

    fn gated(&self) -> Result<&dyn Gated, &'static str> {
        Ok(self)
    }

    fn control(&self) -> &dyn ServerControl {
        self
    }

    fn isolated(&self, _: &str) -> Result<Box<dyn Harness>, &'static str> {
        Ok(Box::new(Sqlite::default()))
    }
}

#[async_trait]
impl FaultInjector for Sqlite {
    fn offers(&self, fault: Fault) -> Result<(), &'static str> {
        match fault {
            Fault::LoseRecord | Fault::CorruptRecord => Ok(()),
            Fault::LoseNextReply => {
                Err("a statement runs in this process: between it and the backend nothing gets lost")
            }
            _ => Err("nobody wrote it yet"),
        }
    }

    async fn inject(&self, fault: Fault, name: &LeaseName) -> Result<(), String> {
        let sql = match fault {
            Fault::LoseRecord => "DELETE FROM leasehold_leases WHERE name = ?1",
            _ => "UPDATE leasehold_leases SET format = 99 WHERE name = ?1",
        };
        let mut raw = SqliteConnectOptions::new()
            .filename(self.path())
            .busy_timeout(std::time::Duration::from_secs(10))
            .connect()
            .await
            .map_err(|e| e.to_string())?;
        let done = sqlx::query(sql).bind(name.as_str()).execute(&mut raw).await.map_err(|e| e.to_string())?;
        if done.rows_affected() == 1 { Ok(()) } else { Err(format!("{name:?} has no row")) }
    }
}

/// A call is held as a whole. A process that freezes inside a transaction blocks the file, as docs.md says.
#[async_trait]
impl Gated for Sqlite {
    async fn connect_gated(
        &self,
        context: BackendContext,
        gate: Gate,
    ) -> Result<Arc<dyn LeaseBackend>, BackendError> {
        Ok(gate.wrap(self.connect(context).await?))
    }
}

#[async_trait]
impl ServerControl for Sqlite {
    fn has_size(&self) -> bool {
        true
    }

    async fn size(&self) -> Result<u64, String> {
        let sql = "SELECT (SELECT count(*) FROM leasehold_leases) + (SELECT count(*) FROM leasehold_fence) \
                   + (SELECT count(*) FROM leasehold_fence_values)";
        let options = SqliteConnectOptions::new().filename(self.path());
        let mut raw = options.connect().await.map_err(|e| e.to_string())?;
        sqlx::query_scalar(sql).fetch_one(&mut raw).await.map_err(|e| e.to_string())
    }
}
