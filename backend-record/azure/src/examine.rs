//! The settings of the account that `leasehold doctor` checks.

use leasehold_core::{Diagnosis, Finding, Severity};
use leasehold_object::bucket::{Bucket, Symptom, examine};
use leasehold_object::{key, probe};
use leasehold_record::StoreError;

use crate::container::Container;

/// The account keeps old versions.
pub const VERSIONED: Diagnosis = Diagnosis::new(
    "LH921",
    Severity::Warning,
    "The storage account keeps a blob version for every renewal: 8,640 a day for a lease of 30 s.",
    "Use an account without blob versioning, or add a lifecycle rule that deletes previous versions.",
);

/// The account keeps overwritten blobs for some days.
pub const SOFT_DELETE: Diagnosis = Diagnosis::new(
    "LH922",
    Severity::Note,
    "The storage account has soft delete for blobs, so it keeps a copy for every renewal until the retention period ends.",
    "Use an account without soft delete, or shorten the retention period. Never undelete leasehold's blobs.",
);

/// All diagnoses of this store.
pub const DIAGNOSES: &[&Diagnosis] = &[&VERSIONED, &SOFT_DELETE];

const HEADERS: [Symptom; 1] = [(&VERSIONED, "x-ms-version-id")];

pub(crate) async fn container(container: &Container) -> Result<Vec<Finding>, StoreError> {
    let blobs = vec![probe::object(container.prefix()), key::object(container.prefix(), "meta")];
    let mut findings = examine(container, blobs, &HEADERS).await?;
    // A client with rights only to the container is denied, and then finds nothing.
    let properties = container.service_properties().await?;
    let policy = properties.text().split_once("<DeleteRetentionPolicy>");
    let policy = policy.and_then(|(_, rest)| rest.split_once("</DeleteRetentionPolicy>"));
    if policy.is_some_and(|(policy, _)| policy.contains("<Enabled>true<")) {
        findings.push(SOFT_DELETE.found("DeleteRetentionPolicy is enabled"));
    }
    Ok(findings)
}
