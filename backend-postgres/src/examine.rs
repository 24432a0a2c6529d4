//! Diagnostics for a server's settings: disk, standbys, connections, pooler, clock.
//!
//! The checks skip what connecting already rejects (a standby, an undeclared pooler, a missing privilege).

use std::time::{Duration, SystemTime};

use leasehold_backend_common::examine::clock_offset;
use leasehold_core::{BackendError, Diagnosis, Examine, Finding, Severity, async_trait};

use crate::backend::PostgresBackend;
use crate::conn::login::Purpose;
use crate::conn::session::Session;
use crate::conn::survey::{Survey, survey_sql};
use crate::error::{Does, native, strange};
use crate::lease::record::get;
use crate::{Pooler, schema};

const OP: &str = "examine";
const SETTINGS: &str = include_str!("sql/examine.sql");

/// All diagnoses that this backend can report.
pub const DIAGNOSES: &[&Diagnosis] = &[
    &NO_FSYNC,
    &LATE_STANDBY,
    &FEW_CONNECTIONS,
    &POOLED,
    &NO_HISTORY,
    &NO_CLEAN_UP,
    &NO_DELAY,
    &NO_TIMELINE,
];

const NO_FSYNC: Diagnosis = Diagnosis::new(
    "LH301",
    Severity::Warning,
    "The server does not flush writes to disk: a crash of the machine loses grants and may corrupt the \
     whole database. Every restart therefore calls for the recovery delay.",
    "Set fsync = on.",
);
const LATE_STANDBY: Diagnosis = Diagnosis::new(
    "LH302",
    Severity::Note,
    "Commits do not wait for every standby, so a failover may lose the last grants. Their holders then lose \
     their leases, and the recovery delay stops new grants for one TTL.",
    "To avoid both, have synchronous_standby_names require every standby.",
);
const FEW_CONNECTIONS: Diagnosis = Diagnosis::new(
    "LH303",
    Severity::Warning,
    "The server has few connections left. Current holders keep theirs; once none are left, new clients \
     cannot acquire leases.",
    "Raise max_connections, or find the clients that use so many.",
);
const POOLED: Diagnosis = Diagnosis::new(
    "LH304",
    Severity::Note,
    "Behind a pooler in transaction mode each call takes four round trips, and waiters poll.",
    "Connect directly to the server if many clients wait.",
);
const NO_HISTORY: Diagnosis = Diagnosis::new(
    "LH305",
    Severity::Note,
    "Leases work; this role may not keep the audit trail.",
    "Grant what the message names, if this role is to keep it.",
);
const NO_CLEAN_UP: Diagnosis = Diagnosis::new(
    "LH307",
    Severity::Note,
    "Leases work, but this role cannot remove the unused records of semaphores, shared locks and periodic jobs.",
    "Grant it DELETE on the table fence.",
);
const NO_DELAY: Diagnosis = Diagnosis::new(
    "LH308",
    Severity::Warning,
    "The recovery delay is off: if a failover or a crash loses the last grants, their names are granted again \
     while the first holders still work.",
    "Remove recovery_delay from the store URL, unless every write is fenced.",
);
const NO_TIMELINE: Diagnosis = Diagnosis::new(
    "LH310",
    Severity::Note,
    "This role cannot read the server's timeline, so a restart counts as a failover, and stops new grants for one TTL.",
    "Grant it EXECUTE on pg_current_wal_lsn and pg_walfile_name, if the server supports them.",
);

/// What the server tells.
#[derive(Clone, Copy, Debug)]
struct Settings {
    fsync: bool,
    waits_for_standbys: bool,
    standbys: i64,
    sessions: i64,
    sessions_max: i64,
}

#[async_trait]
impl Examine for PostgresBackend {
    async fn examine(&self) -> Result<Vec<Finding>, BackendError> {
        let store = &self.store;
        let asked = SystemTime::now();
        let rows = store.call(OP, Does::Read, || sqlx::query(SETTINGS)).await?;
        let answered = SystemTime::now();
        let row = rows.first().ok_or_else(|| strange(OP, Does::Read))?;
        let survey = self.survey().await?;
        let settings = Settings {
            fsync: survey.survives_restart(),
            waits_for_standbys: survey.waits_for_all_standbys(),
            standbys: get(OP, row, "standbys")?,
            sessions: get(OP, row, "sessions")?,
            sessions_max: get(OP, row, "sessions_max")?,
        };
        let server_us: i64 = get(OP, row, "server_us")?;
        let mut found = judge(settings);
        if !store.config.recovery_delay {
            found.push(NO_DELAY.found("recovery_delay=0"));
        } else if !survey.tells_failover_from_restart() {
            found.push(NO_TIMELINE.found("pg_walfile_name(pg_current_wal_lsn()) fails"));
        }
        if store.config.pooler == Pooler::Transaction {
            found.push(POOLED.found(if store.found_pooler { "a pooler was found and is used as with pooler=transaction; in session mode, pooler=session is faster" } else { "pooler=transaction" }));
        }
        if schema::may_write_history(OP, &self.store).await? == Some(false) {
            found.push(NO_HISTORY.found("it needs SELECT, INSERT and DELETE on the table history"));
        }
        if !schema::may_delete_fences(OP, store).await? {
            found.push(NO_CLEAN_UP.found("the role lacks DELETE on the table fence"));
        }
        let server = Duration::from_micros(u64::try_from(server_us).unwrap_or(0));
        found.extend(clock_offset(server, asked, answered));
        Ok(found)
    }

    async fn free_connections(&self) -> Result<Option<u64>, BackendError> {
        self.store.free_connections(OP).await
    }
}

impl PostgresBackend {
    async fn survey(&self) -> Result<Survey, BackendError> {
        let (store, text) = (&self.store, survey_sql(&self.store.config.namespace));
        let ask = async |session: &mut Session| session.run_text(OP, Does::Read, text).await;
        let rows = store.with_session(store.new_call(OP), Does::Read, Purpose::Calls, ask).await?;
        Survey::read(rows.first().ok_or_else(|| strange(OP, Does::Read))?)
            .map_err(|e| native(OP, Does::Read, e))
    }
}

fn judge(settings: Settings) -> Vec<Finding> {
    let Settings { fsync, waits_for_standbys, standbys, sessions, sessions_max } = settings;
    let mut found = Vec::new();
    if !fsync {
        found.push(NO_FSYNC.found("fsync is off"));
    }
    if standbys > 0 && !waits_for_standbys {
        found.push(
            LATE_STANDBY
                .found(format!("{standbys} connected, and a commit can return before each has flushed it")),
        );
    }
    if sessions * 10 >= sessions_max * 9 {
        found.push(FEW_CONNECTIONS.found(format!("{sessions} of {sessions_max} are taken")));
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_trouble_has_its_id() {
        let good =
            Settings { fsync: true, waits_for_standbys: false, standbys: 0, sessions: 10, sessions_max: 100 };
        let ids = |seen| judge(seen).iter().map(|finding| finding.diagnosis.id).collect::<Vec<_>>();
        assert_eq!(ids(good), [""; 0]);
        assert_eq!(ids(Settings { fsync: false, ..good }), ["LH301"]);
        assert_eq!(ids(Settings { standbys: 1, ..good }), ["LH302"]);
        assert_eq!(ids(Settings { standbys: 1, waits_for_standbys: true, ..good }), [""; 0]);
        assert_eq!(ids(Settings { sessions: 95, ..good }), ["LH303"]);
    }
}
