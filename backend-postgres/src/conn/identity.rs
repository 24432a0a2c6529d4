//! Which server a backend reaches, for the recovery delay.
//!
//! A connection ends with its server, so its login takes a [survey](Survey). A connection to a pooler outlives the server. There
//! each transaction first asks when the server started, and takes a survey if that has changed: a primary keeps its timeline for
//! as long as it runs. Connections for renewals carry no acquire, and ask nothing.

use std::sync::Arc;
use std::time::Duration;

use leasehold_core::backend::{Incarnation, LatestIncarnation, Promotion, Replication};
use leasehold_core::{BackendContext, BootTime};
use parking_lot::Mutex;
use sqlx::postgres::{PgConnection, PgRow};
use sqlx::{AssertSqlSafe, Executor as _, Row as _};

use crate::PostgresConfig;
use crate::conn::settings::begin;
use crate::conn::survey::{Survey, survey_sql};

const STARTED: &str = "SELECT (extract(epoch FROM pg_postmaster_start_time()) * 1000000)::bigint";
/// Bounds on how long the survey of a replicated server is trusted.
const TRUSTED_MIN: Duration = Duration::from_secs(5);
const TRUSTED_MAX: Duration = Duration::from_secs(60);

/// Shared by all connections of a backend.
pub(crate) struct Identity {
    context: BackendContext,
    pub(super) survey: Arc<str>,
    /// How a transaction begins behind a pooler. It answers the row of [`STARTED`].
    begin: Arc<str>,
    latest: LatestIncarnation,
    rechecked_at: Mutex<BootTime>,
}

impl Identity {
    /// None if the recovery delay is off.
    pub(super) fn new(config: &PostgresConfig, context: &BackendContext) -> Option<Arc<Self>> {
        config.recovery_delay.then(|| {
            Arc::new(Identity {
                context: context.clone(),
                survey: survey_sql(&config.namespace).into(),
                begin: format!("{}; {STARTED}", begin(config)).into(),
                latest: LatestIncarnation::default(),
                rechecked_at: Mutex::new(BootTime::ZERO),
            })
        })
    }

    pub(crate) fn latest(&self) -> Option<Arc<Incarnation>> {
        self.latest.get()
    }

    /// Takes the answer to a survey that was sent after `asked`.
    pub(super) fn learn(&self, row: &PgRow, is_local: bool, asked: BootTime) -> Result<(), sqlx::Error> {
        self.latest.set(Survey::read(row)?.incarnation(is_local, asked..self.context.now()));
        Ok(())
    }

    /// Begins a transaction behind a pooler, and makes sure that its server is known.
    pub(super) async fn begin(
        &self,
        connection: &mut PgConnection,
        is_local: bool,
    ) -> Result<(), sqlx::Error> {
        let rows = connection.fetch_all(AssertSqlSafe(Arc::clone(&self.begin))).await?;
        let started_us: i64 = rows.last().ok_or(sqlx::Error::RowNotFound)?.try_get(0)?;
        if self.latest().is_some_and(|latest| latest.process == started_us.to_string()) {
            return Ok(());
        }
        let asked = self.context.now();
        let rows = connection.fetch_all(AssertSqlSafe(Arc::clone(&self.survey))).await?;
        self.learn(rows.last().ok_or(sqlx::Error::RowNotFound)?, is_local, asked)
    }

    /// Whether a caller that acquires for `ttl` should take a new survey. A server can stop being synchronous while all
    /// connections stay open, and its next failover would then pass without a delay. A promoted one gets its
    /// synchronous standby only after its clients have connected.
    pub(crate) fn claim_recheck(&self, ttl: Duration) -> bool {
        let Some(latest) = self.latest() else { return false };
        if latest.replication != Replication::Synchronous && !matches!(latest.promotion, Promotion::Ago(_)) {
            return false;
        }
        let (now, mut rechecked_at) = (self.context.now(), self.rechecked_at.lock());
        let trusted_for = ttl.saturating_mul(2).clamp(TRUSTED_MIN, TRUSTED_MAX);
        let is_due = now.since(latest.read.end.max(*rechecked_at)) >= trusted_for;
        if is_due {
            *rechecked_at = now;
        }
        is_due
    }
}
