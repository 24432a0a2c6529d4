//! What the errors of the server and the client mean.

use std::error::Error as _;

use kube_client::Error;
use kube_client::client::AuthError;
use leasehold_backend_common::one_line;
use leasehold_core::ErrorKind;
use leasehold_record::StoreError;

use crate::api::Reply;

/// The plugin's output is never shown, because it could contain a token (I12).
pub(crate) const PLUGIN_FAILED: &str =
    "the kubeconfig's credentials cannot be loaded: run `kubectl auth whoami` to see why, and log in again";

pub(crate) fn of_transport(error: Error) -> StoreError {
    if matches!(&error, Error::Auth(_)) || matches!(&error, Error::Service(cause) if cause.is::<AuthError>())
    {
        return StoreError::refused(ErrorKind::Unavailable, PLUGIN_FAILED);
    }
    let causes = std::iter::successors(error.source(), |cause| (*cause).source());
    let cause = one_line(&causes.last().map_or_else(|| error.to_string(), ToString::to_string), 200);
    if cause.contains("invalid peer certificate") {
        let message =
            format!("TLS failed ({cause}): correct the kubeconfig's certificate-authority or server");
        return StoreError::refused(ErrorKind::ConfigInvalid, message);
    }
    StoreError::unknown(ErrorKind::Unavailable, format!("no answer from the API server: {cause}"))
}

impl Reply {
    /// Whether the server says that an object of this resource does not exist.
    pub(crate) fn lacks(&self, resource: &str) -> bool {
        self.status == 404 && self.json["details"]["kind"] == resource
    }

    /// A PUT without a version creates, and is invalid if the object exists.
    pub(crate) fn is_conflict(&self) -> bool {
        let mut causes = self.json["details"]["causes"].as_array().into_iter().flatten();
        self.status == 409
            || (self.status == 422 && causes.any(|cause| cause["field"] == "metadata.resourceVersion"))
    }

    pub(crate) fn error(&self) -> StoreError {
        let status = self.status;
        let said = self.json["message"]
            .as_str()
            .map_or_else(|| format!("HTTP {status}"), |said| one_line(said, 300));
        let (kind, advice) = match status {
            401 => (ErrorKind::PermissionDenied, "the API server rejected the credentials; renew them"),
            403 => (
                ErrorKind::PermissionDenied,
                "check the namespace, and bind a Role with get, create, update and watch on leases.coordination.k8s.io; \
                 administration also needs list and delete",
            ),
            404 if self.lacks("namespaces") => {
                (ErrorKind::ConfigInvalid, "create the namespace, or correct the URL")
            }
            413 | 422 => {
                (ErrorKind::ConfigInvalid, "check the Lease's other annotations, and admission policies")
            }
            429 => (ErrorKind::Unavailable, "the API server is overloaded"),
            300..=407 | 409..=498 => {
                (ErrorKind::ConfigInvalid, "check that the kubeconfig names a Kubernetes API server")
            }
            _ => {
                return StoreError::unknown(ErrorKind::Unavailable, format!("the API server failed: {said}"));
            }
        };
        StoreError::refused(kind, format!("{said}: {advice}"))
    }
}
