//! The proof that a server honours both conditions of a write. One that ignores either grants a name to everybody.
//!
//! All clients share one object. It is never deleted, and never has the same contents twice. So whatever other clients do, a
//! create must fail once it exists, and a replace must fail once its ETag has changed.

use leasehold_core::{ErrorKind, OwnerId};
use leasehold_record::{StoreError, Written};

use crate::bucket::Bucket;

const CONTENTS: &str = "leasehold tests conditional writes on this object. ";
/// Two suffice on a correct server: one to create the object, and one to replace it.
const TRIES: usize = 5;

pub(crate) fn object(prefix: &str) -> String {
    format!("{prefix}/leasehold-probe.txt")
}

pub(crate) async fn conditions(bucket: &Bucket) -> Result<(), StoreError> {
    let object = &object(bucket.prefix());
    let stale = replaced_version(bucket, object).await?;
    for (expected, header) in [(None, "If-None-Match"), (Some(stale.as_str()), "If-Match")] {
        if put(bucket, object, expected).await? != Written::Conflict {
            let fault = format!("ignores {header}, so it would grant a lease to several holders");
            return Err(unsupported(&fault));
        }
    }
    Ok(())
}

/// An ETag that the object has had, and no longer has.
async fn replaced_version(bucket: &Bucket, object: &str) -> Result<String, StoreError> {
    let mut seen = version(bucket, object).await?;
    for _ in 0..TRIES {
        let now = match put(bucket, object, seen.as_deref()).await? {
            Written::Done(version) if seen.is_some() => Some(version),
            // Also after a create, because leases are replaced with the ETag of a read, which a proxy can alter.
            _ => version(bucket, object).await?,
        };
        match seen {
            Some(seen) if now.as_ref().is_some_and(|now| *now != seen) => return Ok(seen),
            _ => seen = now,
        }
    }
    Err(unsupported("rejects writes whose condition holds, or its reads are stale"))
}

async fn version(bucket: &Bucket, object: &str) -> Result<Option<String>, StoreError> {
    match bucket.get(object).await?.0 {
        Some((_, bytes)) if !bytes.starts_with(CONTENTS.as_bytes()) => {
            let message = format!("the object {object} was not written by leasehold: choose another prefix");
            Err(StoreError::refused(ErrorKind::Corrupt, message))
        }
        found => Ok(found.map(|(version, _)| version)),
    }
}

/// Repeats a write that lost to one in progress, which proves nothing. The call's timeout ends the loop.
async fn put(bucket: &Bucket, object: &str, expected: Option<&str>) -> Result<Written, StoreError> {
    loop {
        let contents = format!("{CONTENTS}{}\n", OwnerId::random().to_hex());
        let Some(written) = bucket.put(object, expected, contents.into_bytes()).await? else { continue };
        return Ok(written);
    }
}

fn unsupported(fault: &str) -> StoreError {
    let message =
        format!("the server {fault}: upgrade it, check any proxy in front of it, or use another store");
    StoreError::refused(ErrorKind::Unsupported, message)
}
