//! What the errors of the server and the client mean.

use std::error::Error as _;

use kube_client::Error;
use kube_client::client::AuthError;
use leasehold_backend_common::one_line;
use leasehold_core::ErrorKind;
use leasehold_record::StoreError;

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
