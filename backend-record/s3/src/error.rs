//! What the server's errors mean.

use leasehold_core::ErrorKind::{ConfigInvalid, PermissionDenied, Unavailable, Unsupported};
use leasehold_object::transport::Reply;
use leasehold_record::StoreError;

/// The codes of a request that this bucket never accepts.
const MISCONFIGURED: &[&str] = &[
    "BadRequest",
    "IllegalLocationConstraintException",
    "InvalidArgument",
    "InvalidBucketName",
    "InvalidEncryptionAlgorithmError",
    "InvalidEncryptionMethod",
    "InvalidRegion",
    "InvalidRequest",
    "InvalidURI",
    "KeyTooLongError",
    "MethodNotAllowed",
    "MissingContentMD5",
    "MissingSecurityHeader",
    "NotImplemented",
    "XMinioInvalidObjectName",
    "XMinioInvalidResourceName",
];

/// Whether a credentials service has no role for this client, or rejects its token. Only STS sends codes.
pub(crate) fn denies_keys(reply: &Reply) -> bool {
    match (reply.status.as_u16(), reply.code.as_str()) {
        // STS also uses this code when the identity provider has not answered.
        (400, "InvalidIdentityToken") => !reply.text().contains("retrieve verification key"),
        (
            400,
            "ExpiredToken"
            | "ExpiredTokenException"
            | "InvalidAction"
            | "InvalidParameterValue"
            | "MissingParameter"
            | "ValidationError",
        )
        | (400 | 404 | 405, "")
        | (401 | 403, _) => true,
        _ => false,
    }
}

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
        (400 | 403, "ExpiredToken" | "InvalidToken" | "InvalidTokenId" | "TokenRefreshRequired") => {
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
            let advice = "KMS limits the rate of requests: enable an S3 Bucket Key";
            let message = format!("the server answered {reply}; {advice}");
            return StoreError::throttled(message, reply.retry_after());
        }
        (
            400,
            "KMS.AccessDeniedException"
            | "KMS.DisabledException"
            | "KMS.InvalidKeyUsageException"
            | "KMS.KMSInvalidStateException"
            | "KMS.NotFoundException",
        ) => (
            ConfigInvalid,
            "check that the key of sse_kms_key, or the bucket's default key, exists and is enabled",
        ),
        (400..=499, code) if MISCONFIGURED.contains(&code) => {
            (ConfigInvalid, "check the URL's parameters and the bucket's settings")
        }
        // Not the service's answer. A proxy may have lost its route for a while.
        (400 | 404 | 405, "") => {
            let advice = "check that endpoint is an S3 API, and if it needs https://";
            return StoreError::refused(ConfigInvalid, format!("the server answered {reply}; {advice}"))
                .rejected();
        }
        (200..=299, _) => {
            let message = "the response was not understood: check that endpoint is an S3 API, and that only leasehold writes \
                           under the prefix";
            return StoreError::unknown(Unsupported, message);
        }
        (400..=499, _) => {
            return StoreError::unknown(
                Unavailable,
                format!(
                    "the server answered {reply}; if that persists, check the URL's parameters and the bucket's settings"
                ),
            );
        }
        // A write can be applied although the server or a proxy reports a failure.
        _ => {
            return StoreError::unknown(Unavailable, format!("the server failed or is overloaded ({reply})"));
        }
    };
    StoreError::refused(kind, format!("the server answered {reply}; {advice}"))
}
