//! Records as objects, whose version is the ETag and whose clock is the `Date` header.

use std::time::{Duration, SystemTime};

use leasehold_backend_common::examine::clock_offset;
use leasehold_core::{Diagnosis, Finding};
use leasehold_record::{Body, Reading, StoreError, Written, async_trait};

use crate::key;
use crate::settings::CLOCK_RESOLUTION;
use crate::transport::Reply;

/// The ETag and the bytes of an object, unless it is absent.
pub type Found = Option<(String, Vec<u8>)>;

/// A diagnosis, and the header of an object that shows it.
pub type Symptom = (&'static Diagnosis, &'static str);

/// One connection to a bucket or container.
#[async_trait]
pub trait Bucket: Sync {
    /// The directory of the objects.
    fn prefix(&self) -> &str;

    /// How old the time in a `Date` header can be.
    fn clock_resolution(&self) -> Duration {
        CLOCK_RESOLUTION
    }

    /// Fetches temporary keys before the first request, and returns whether there are any to fetch.
    async fn fetch_keys(&self) -> Result<bool, StoreError> {
        Ok(false)
    }

    /// Reads an object.
    async fn get(&self, object: &str) -> Result<(Found, Reply), StoreError>;

    /// Replaces the object with the ETag `expected`, or creates it. `None` if it lost to a write in progress. It was not
    /// applied then, and its condition may not have been checked.
    async fn put(
        &self,
        object: &str,
        expected: Option<&str>,
        bytes: Vec<u8>,
    ) -> Result<Option<Written>, StoreError>;
}

/// [`RecordStore::read`](leasehold_record::RecordStore::read).
pub async fn read(bucket: &dyn Bucket, key: &str) -> Result<Reading, StoreError> {
    let (found, reply) = bucket.get(&key::object(bucket.prefix(), key)).await?;
    Ok(Reading::new(found, u64::try_from(reply.date()?.as_micros())?))
}

/// [`RecordStore::write`](leasehold_record::RecordStore::write).
pub async fn write(
    bucket: &dyn Bucket,
    key: &str,
    expected: Option<&str>,
    body: &Body,
) -> Result<Written, StoreError> {
    let object = key::object(bucket.prefix(), key);
    Ok(bucket.put(&object, expected, body.bytes.clone()).await?.unwrap_or(Written::Conflict))
}

/// Looks for `symptoms` on `objects`, and compares the clocks. It needs no permission beyond a client's.
pub async fn examine(
    bucket: &dyn Bucket,
    objects: Vec<String>,
    symptoms: &[Symptom],
) -> Result<Vec<Finding>, StoreError> {
    let (mut replies, mut offset) = (Vec::new(), None);
    for object in objects {
        let asked = SystemTime::now();
        let (_, reply) = bucket.get(&object).await?;
        offset = clock_offset(reply.date()?, asked - bucket.clock_resolution(), SystemTime::now());
        replies.push((object, reply));
    }
    let findings = symptoms.iter().filter_map(|(diagnosis, header)| {
        let (object, _) =
            replies.iter().find(|(_, reply)| reply.header(header).is_some_and(|it| it != "null"))?;
        Some(diagnosis.found(format!("{object} has the header {header}")))
    });
    Ok(findings.chain(offset).collect())
}
