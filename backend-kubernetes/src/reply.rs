//! A response of the API server, and what its status means.

use std::time::{Duration, UNIX_EPOCH};

use http::Response;
use http::header::DATE;
use kube_client::client::Body;
use leasehold_backend_common::one_line;
use leasehold_core::ErrorKind;
use leasehold_record::StoreError;
use serde_json::Value;

use crate::error::of_transport;

pub(crate) struct Reply {
    pub(crate) status: u16,
    /// Since the Unix epoch, in whole seconds.
    pub(crate) date: Option<Duration>,
    /// Null if the body is not JSON.
    pub(crate) json: Value,
}

impl Reply {
    pub(crate) async fn of(response: Response<Body>) -> Result<Self, StoreError> {
        let (head, body) = response.into_parts();
        let date =
            head.headers.get(DATE).and_then(|date| httpdate::parse_http_date(date.to_str().ok()?).ok());
        let date = date.and_then(|date| date.duration_since(UNIX_EPOCH).ok());
        let bytes = body.collect_bytes().await.map_err(of_transport)?;
        Ok(Reply {
            status: head.status.as_u16(),
            date,
            json: serde_json::from_slice(&bytes).unwrap_or_default(),
        })
    }

    pub(crate) fn ok(self) -> Result<Value, StoreError> {
        if (200..300).contains(&self.status) { Ok(self.json) } else { Err(self.error()) }
    }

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
