//! The bucket settings that `leasehold doctor` checks. It reads them from the headers of objects, which needs no permission
//! beyond a client's.

use leasehold_core::{Diagnosis, Finding, Severity};
use leasehold_object::bucket::{Bucket as _, Symptom, examine};
use leasehold_object::{key, probe};
use leasehold_record::StoreError;

use crate::bucket::Bucket;

/// The bucket keeps old versions.
pub const VERSIONED: Diagnosis = Diagnosis::new(
    "LH901",
    Severity::Warning,
    "The bucket keeps a version for every renewal: 8,640 a day for a lease of 30 s.",
    "Use a bucket without versioning, or add a lifecycle rule that expires noncurrent versions.",
);

/// A lifecycle rule deletes records.
pub const EXPIRING: Diagnosis = Diagnosis::new(
    "LH902",
    Severity::Error,
    "A lifecycle rule deletes leasehold's objects. Fenced values, token floors and a migration's seal are lost with them.",
    "Restrict the rule to other prefixes, or to noncurrent versions.",
);

/// The bucket has copies.
pub const REPLICATED: Diagnosis = Diagnosis::new(
    "LH903",
    Severity::Warning,
    "The objects are replicated. Clients of different copies do not exclude each other, and an incoming copy can replace a grant.",
    "Exclude the prefix from replication, or have all clients use the same bucket at the same site.",
);

/// All diagnoses of this store.
pub const DIAGNOSES: &[&Diagnosis] = &[&VERSIONED, &EXPIRING, &REPLICATED];

const HEADERS: [Symptom; 3] = [
    (&VERSIONED, "x-amz-version-id"),
    (&EXPIRING, "x-amz-expiration"),
    (&REPLICATED, "x-amz-replication-status"),
];

pub(crate) async fn bucket(bucket: &Bucket) -> Result<Vec<Finding>, StoreError> {
    // A rule can cover just one kind of record.
    let mut objects = vec![probe::object(bucket.prefix()), key::object(bucket.prefix(), "meta")];
    for kind in ["lease/", "values/"] {
        let first = bucket.list(kind, 1).await?.pop();
        objects.extend(first.map(|key| key::object(bucket.prefix(), &key)));
    }
    examine(bucket, objects, &HEADERS).await
}
