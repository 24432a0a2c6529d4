//! `doctor` and the audit log, passed through to the two stores.

use std::sync::atomic::Ordering;

use futures_util::future::join;
use leasehold_core::backend::guard::unsupported;
use leasehold_core::backend::{AuditLog, Diagnosis, Examine, Finding, LeaseBackend, Severity, async_trait};
use leasehold_core::{BackendError, LeaseName};

use super::backend::MigratingBackend;
use super::decide::Side;
use super::presence::Desk;
use super::store::word;

const UNPAIRED: Diagnosis = Diagnosis::new(
    "LH040",
    Severity::Note,
    "The migration URL has no id, so a mistyped or swapped store can go unnoticed and give a name two holders.",
    "Run `leasehold migrate prepare`, and give clients the URL that it prints.",
);
const TARGET_DOWN: Diagnosis = Diagnosis::new(
    "LH041",
    Severity::Warning,
    "The target of the migration cannot be used. Leases work until the migration starts.",
    "Fix the target or its URL before `leasehold migrate start`.",
);

/// The `leasehold doctor` diagnoses for a migration URL, in addition to those of its stores.
pub static DIAGNOSES: &[&Diagnosis] = &[&UNPAIRED, &TARGET_DOWN];

fn named(side: Side, finding: &Finding) -> Finding {
    finding.diagnosis.found(format!("{} store: {}", word(side), finding.detail))
}

fn unpaired(desk: &Desk) -> Option<Finding> {
    let detail = "this migration URL has no id, so a mistyped store can go unnoticed: use the URL that `leasehold migrate prepare` prints";
    (!desk.reader.is_paired()).then(|| UNPAIRED.found(detail))
}

/// The findings of a backend that has just connected.
pub(super) fn found_at_connect(desk: &Desk) -> Vec<Finding> {
    let mut found: Vec<Finding> = unpaired(desk).into_iter().collect();
    let failure = desk.reader.target_failure();
    found.extend(
        failure.map(|e| TARGET_DOWN.found(format!("{e}; leases use the source until the migration starts"))),
    );
    for side in [Side::Source, Side::Target] {
        let examine = desk.stores.at(side).facets().examine;
        found.extend(examine.iter().flat_map(|store| store.found_at_connect()).map(|one| named(side, one)));
    }
    found
}

impl MigratingBackend {
    /// The store that clients rely on: the target once an abort is impossible, else the source.
    pub(super) fn serving(&self) -> Side {
        match self.desk.reader.last() {
            Some(told) if told.lifted.is_some() => Side::Target,
            _ => Side::Source,
        }
    }

    async fn examine_store(&self, side: Side) -> Result<Vec<Finding>, BackendError> {
        let store = self.desk.stores.at(side);
        let Some(examine) = store.connect().await?.facets().examine else { return Ok(Vec::new()) };
        let found = examine.examine().await.map_err(|e| store.named(e))?;
        Ok(found.iter().map(|finding| named(side, finding)).collect())
    }

    /// The store whose table gets new audit records. A client that has begun in the source's stays there if the target has none.
    pub(super) fn audit_log(&self) -> Option<(Side, &dyn AuditLog)> {
        let log = |side| Some((side, self.at(side).facets().audit?));
        let has_begun = || self.has_audit_table[Side::Source as usize].load(Ordering::Relaxed);
        log(self.serving()).or_else(|| log(Side::Source).filter(|_| has_begun()))
    }

    async fn created_audit_log(&self) -> Result<(Side, &dyn AuditLog), BackendError> {
        let (side, log) = self.audit_log().ok_or_else(|| unsupported("migrate", "audit table"))?;
        if !self.has_audit_table[side as usize].load(Ordering::Relaxed) {
            log.create().await.map_err(|e| self.desk.stores.at(side).named(e))?;
            self.has_audit_table[side as usize].store(true, Ordering::Relaxed);
        }
        Ok((side, log))
    }

    async fn audit_records(&self, side: Side, prefix: &str) -> Result<Vec<String>, BackendError> {
        let store = self.desk.stores.at(side);
        let reading = async {
            match store.connect().await?.facets().audit {
                Some(log) => log.records(prefix).await.map_err(|e| store.named(e)),
                None => Ok(Vec::new()),
            }
        };
        reading.await.or_else(|e| if side == self.serving() { Err(e) } else { Ok(Vec::new()) })
    }
}

#[async_trait]
impl Examine for MigratingBackend {
    async fn examine(&self) -> Result<Vec<Finding>, BackendError> {
        let told = self.desk.told().await?;
        let mut found: Vec<Finding> = unpaired(&self.desk).into_iter().collect();
        let source =
            async { if told.is_final { Ok(Vec::new()) } else { self.examine_store(Side::Source).await } };
        let (source, target) = join(source, self.examine_store(Side::Target)).await;
        found.extend(source?);
        match target {
            Err(e) if !told.phase.locks(Side::Target) => found.push(TARGET_DOWN.found(e.to_string())),
            target => found.extend(target?),
        }
        Ok(found)
    }

    fn found_at_connect(&self) -> &[Finding] {
        &self.found_at_connect
    }
}

#[async_trait]
impl AuditLog for MigratingBackend {
    async fn create(&self) -> Result<(), BackendError> {
        self.created_audit_log().await.map(drop)
    }

    async fn append(&self, name: &LeaseName, record: &str) -> Result<(), BackendError> {
        let (side, log) = self.created_audit_log().await?;
        log.append(name, record).await.map_err(|e| self.desk.stores.at(side).named(e))
    }

    /// The source's records, then the target's.
    async fn records(&self, prefix: &str) -> Result<Vec<String>, BackendError> {
        let (source, target) =
            join(self.audit_records(Side::Source, prefix), self.audit_records(Side::Target, prefix)).await;
        Ok([source?, target?].concat())
    }
}
