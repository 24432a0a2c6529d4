//! What the server's errors mean.

use leasehold_core::ErrorKind::{ConfigInvalid, PermissionDenied, Unavailable, Unsupported};
use leasehold_object::transport::Reply;
use leasehold_record::StoreError;

/// What a request does, named as the permission of a shared access signature.
#[derive(Clone, Copy)]
pub(crate) enum Action {
    Read,
    Write,
    Delete,
    List,
}

/// The codes of a request that this account, container or blob never accepts.
const MISCONFIGURED: &[&str] = &[
    "BlobOperationNotSupported",
    "BlobTypeNotSupported",
    "BlobUsesCustomerSpecifiedEncryption",
    "ConditionHeadersNotSupported",
    "ContainerDisabled",
    "FeatureVersionMismatch",
    "InvalidBlobType",
    "InvalidHeaderValue",
    "InvalidHttpVerb",
    "InvalidInput",
    "InvalidOperation",
    "InvalidQueryParameterValue",
    "InvalidResourceName",
    "InvalidUri",
    "MissingRequiredHeader",
    "MissingRequiredQueryParameter",
    "OutOfRangeInput",
    "OutOfRangeQueryParameterValue",
    "RequestUrlFailedToParse",
    "ResourceNotFound",
    "ResourceTypeMismatch",
    "UnsupportedHeader",
    "UnsupportedHttpVerb",
    "UnsupportedQueryParameter",
];

/// Whether a token service rejects the identity. A virtual machine's answers 404 or 410 while it is being updated.
pub(crate) fn denies_token(reply: &Reply) -> bool {
    matches!(reply.status.as_u16(), 400 | 401 | 403) && !reply.text().contains("temporarily_unavailable")
}

/// A missing container and a proxy without a route answer 404 too, and must not make a name look free.
pub(crate) fn is_absent(reply: &Reply) -> bool {
    reply.status == 404 && matches!(reply.code.as_str(), "BlobNotFound" | "SoftDeletedBlobNotFound")
}

/// Whether a condition has failed. A blob lease and an immutability policy have the same statuses, and never give way.
pub(crate) fn is_conflict(reply: &Reply) -> bool {
    is_absent(reply)
        || matches!(
            (reply.status.as_u16(), reply.code.as_str()),
            (412, "ConditionNotMet") | (409, "BlobAlreadyExists")
        )
}

pub(crate) fn of_reply(reply: &Reply, action: Action) -> StoreError {
    let (permission, is_read) = match action {
        Action::Read => ("read (r)", true),
        Action::List => ("list (l)", true),
        Action::Write => ("write (w)", false),
        Action::Delete => ("delete (d)", false),
    };
    let denied = format!(
        "access is denied: assign the role Storage Blob Data Contributor, or give the signature the permission {permission}"
    );
    let (kind, advice) = match (reply.status.as_u16(), reply.code.as_str()) {
        // Azure does not promise that a write with `ServerBusy` was not applied.
        (status, code) if status == 429 || (code == "ServerBusy" && is_read) => {
            let message = format!("the server answered {reply}; it limits the rate of requests");
            return StoreError::throttled(message, reply.retry_after());
        }
        (404, "ContainerNotFound") => {
            (ConfigInvalid, "the container does not exist: create it, or correct the URL")
        }
        (409, "ContainerBeingDeleted") => (Unavailable, "the container is being deleted: try again later"),
        (403, "AuthenticationFailed") | (400, "InvalidAuthenticationInfo") | (401, _) => (
            PermissionDenied,
            "the server rejected the credentials: check the account, the key or the signature's expiry, and this machine's clock",
        ),
        (403, "KeyBasedAuthenticationNotPermitted") => (
            PermissionDenied,
            "the account forbids keys: use an identity, such as credentials=managed-identity",
        ),
        (403, "AuthorizationFailure") => (
            PermissionDenied,
            "check the credentials, and that the account's network rules admit this machine",
        ),
        (403, "AccountIsDisabled") => (PermissionDenied, "the storage account is disabled: enable it"),
        (403, _) => (PermissionDenied, &*denied),
        (400, "AccountRequiresHttps") => (ConfigInvalid, "the account needs TLS: write https:// in endpoint"),
        (412, "LeaseIdMissing") => (
            PermissionDenied,
            "another program has a blob lease on the record: break that lease, or choose another prefix",
        ),
        (409, "BlobImmutableDueToPolicy" | "BlobImmutableDueToLegalHold") => {
            (ConfigInvalid, "the container's blobs are immutable: use another container")
        }
        (409, "BlobArchived") => (
            ConfigInvalid,
            "the record is archived: rehydrate it, and exclude the prefix from lifecycle rules",
        ),
        (413, _) => (ConfigInvalid, "the record is too large: write smaller values"),
        (400..=499, code) if MISCONFIGURED.contains(&code) => {
            (ConfigInvalid, "check the URL's parameters and the account's settings")
        }
        // Not the service's answer. A proxy may have lost its route for a while.
        (300..=399, _) | (400 | 404 | 405, "") => {
            let advice = "check the account, and that endpoint is its blob service, and if it needs https://";
            return StoreError::refused(ConfigInvalid, format!("the server answered {reply}; {advice}"))
                .rejected();
        }
        (200..=299, _) => {
            return StoreError::unknown(
                Unsupported,
                "the response was not understood: check that endpoint is a blob service",
            );
        }
        (400..=499, _) => {
            return StoreError::unknown(
                Unavailable,
                format!(
                    "the server answered {reply}; if that persists, check the URL's parameters and the account's settings"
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
