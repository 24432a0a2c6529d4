//! What the server's errors mean.

use leasehold_core::ErrorKind::{ConfigInvalid, PermissionDenied, Unavailable, Unsupported};
use leasehold_object::transport::Reply;
use leasehold_record::StoreError;

/// Whether the server has turned the request away because of its rate. Any other 503 may follow a write that was applied,
/// such as MinIO's `SlowDownWrite`.
pub(crate) fn is_throttled(reply: &Reply) -> bool {
    matches!(
        (reply.status.as_u16(), reply.code.as_str()),
        (429, _)
            | (503, "SlowDown")
            | (
                400 | 503,
                "Throttling" | "ThrottlingException" | "RequestLimitExceeded" | "TooManyRequestsException"
            )
    )
}

/// The error of a request that needs the IAM `permission`.
pub(crate) fn of_reply(reply: &Reply, permission: &str) -> StoreError {
    if is_throttled(reply) {
        let message = format!("the server answered {reply}; it limits the rate of requests");
        return StoreError::throttled(message, reply.retry_after());
    }
    let denied = format!("access is denied: allow {permission} for the prefix");
    let region = reply.header("x-amz-bucket-region").filter(|region| region.len() <= 32).unwrap_or("REGION");
    let moved = format!("the bucket is elsewhere: write region={region}, or correct endpoint");
    let (kind, advice) = match (reply.status.as_u16(), reply.code.as_str()) {
        (404, "NoSuchBucket") => (ConfigInvalid, "the bucket does not exist: create it, or correct the URL"),
        (403, "InvalidAccessKeyId" | "SignatureDoesNotMatch") | (401, _) => {
            (PermissionDenied, "the server rejected the keys: check the access key ID and the secret")
        }
        (400 | 403, "ExpiredToken" | "InvalidToken" | "InvalidTokenId") => {
            (PermissionDenied, "the session token is invalid or has expired: get new keys")
        }
        // It ends when the clock is set, so it is retryable.
        (403, "RequestTimeTooSkewed") => (Unavailable, "this machine's clock is too far off: synchronize it"),
        (403, _) => (PermissionDenied, &*denied),
        (301 | 307, _) | (400, "AuthorizationHeaderMalformed") => (ConfigInvalid, &*moved),
        (501, _) => (Unsupported, "the server has no conditional writes: upgrade it, or use another store"),
        (400, "RequestTimeout" | "IncompleteBody") => (Unavailable, "the request did not arrive in full"),
        (400, "EntityTooLarge") | (413, _) => {
            (ConfigInvalid, "the record is too large: write smaller values")
        }
        (400, "KMS.ThrottlingException") => {
            (Unavailable, "KMS limits the rate of requests: enable an S3 Bucket Key")
        }
        (400, code) if code.starts_with("KMS.") => (
            ConfigInvalid,
            "check that the key of sse_kms_key, or the bucket's default key, exists and is enabled",
        ),
        (400 | 404 | 405, code) if !code.is_empty() => {
            (ConfigInvalid, "check the URL's parameters and the bucket's settings")
        }
        (400 | 404 | 405, _) => (ConfigInvalid, "check that endpoint is an S3 API, and if it needs https://"),
        (200..=299, _) => {
            let message = "the response was not understood: check that endpoint is an S3 API, and that only leasehold writes \
                           under the prefix";
            return StoreError::unknown(Unsupported, message);
        }
        // A write can be applied although the server or a proxy reports a failure.
        _ => {
            return StoreError::unknown(Unavailable, format!("the server failed or is overloaded ({reply})"));
        }
    };
    StoreError::refused(kind, format!("the server answered {reply}; {advice}"))
}
