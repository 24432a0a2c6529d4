//! What the server's errors mean.

use leasehold_core::ErrorKind::{ConfigInvalid, PermissionDenied, Unavailable, Unsupported};
use leasehold_record::StoreError;

use crate::transport::Reply;

/// The error of a request that needs the IAM `permission`.
pub(crate) fn of_reply(reply: &Reply, permission: &str) -> StoreError {
    let refused = |kind, advice: &str| StoreError::refused(kind, format!("{advice} ({reply})"));
    match (reply.status.as_u16(), reply.code.as_str()) {
        (404, "NoSuchBucket") => {
            refused(ConfigInvalid, "the bucket does not exist: create it, or correct the URL")
        }
        (403, "InvalidAccessKeyId" | "SignatureDoesNotMatch") | (401, _) => {
            refused(PermissionDenied, "the server rejected the keys: check the access key ID and the secret")
        }
        (400 | 403, "ExpiredToken" | "InvalidToken" | "InvalidTokenId") => {
            refused(PermissionDenied, "the session token is invalid or has expired: get new keys")
        }
        // It ends when the clock is set, so it is retryable.
        (403, "RequestTimeTooSkewed") => refused(
            Unavailable,
            "this machine's clock is too far from the server's to sign requests: synchronize it",
        ),
        (403, _) => {
            refused(PermissionDenied, &format!("access is denied: allow {permission} for the prefix"))
        }
        (301 | 307, _) | (400, "AuthorizationHeaderMalformed" | "IllegalLocationConstraintException") => {
            let region = reply.header("x-amz-bucket-region").filter(|region| region.len() <= 32);
            let advice = format!(
                "the bucket is elsewhere: write region={}, or correct endpoint",
                region.unwrap_or("REGION")
            );
            refused(ConfigInvalid, &advice)
        }
        (501, _) => refused(
            Unsupported,
            "the server does not support conditional writes: upgrade it, or use another store",
        ),
        (400, "RequestTimeout" | "IncompleteBody") => {
            refused(Unavailable, "the request did not arrive in full")
        }
        (400, "EntityTooLarge") | (413, _) => refused(
            ConfigInvalid,
            "the record is too large for the server or its proxy: write smaller fenced values",
        ),
        (400 | 404 | 405, _) => refused(
            ConfigInvalid,
            "the server refused the request: check that endpoint is an S3 API, and whether it needs https://",
        ),
        (200..=299, _) => StoreError::unknown(
            Unsupported,
            "the response was not understood: check that endpoint is an S3 API, and that only leasehold writes under the prefix",
        ),
        // A write can be applied although the server or a proxy reports a failure.
        _ => StoreError::unknown(Unavailable, format!("the server failed or is overloaded ({reply})")),
    }
}
