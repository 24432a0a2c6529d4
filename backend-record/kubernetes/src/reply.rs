//! A response of the API server, and what its status means.

use std::time::{Duration, UNIX_EPOCH};

use http::Response;
use http::header::{DATE, RETRY_AFTER};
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
    retry_after: Option<Duration>,
    /// Null if the body is not JSON.
    pub(crate) json: Value,
}

impl Reply {
    pub(crate) async fn of(response: Response<Body>) -> Result<Self, StoreError> {
        let (head, body) = response.into_parts();
        let header = |name| head.headers.get(name)?.to_str().ok();
        let unix_time = |text| httpdate::parse_http_date(text).ok()?.duration_since(UNIX_EPOCH).ok();
        let date = header(DATE).and_then(unix_time);
        // The API server sends seconds, and a proxy may send a date.
        let retry_after = header(RETRY_AFTER).and_then(|text| {
            text.parse().ok().map(Duration::from_secs).or_else(|| unix_time(text)?.checked_sub(date?))
        });
        let bytes = body.collect_bytes().await.map_err(of_transport)?;
        Ok(Reply {
            status: head.status.as_u16(),
            date,
            retry_after,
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
        self.status == 409 || (self.status == 422 && self.has_cause("field", "metadata.resourceVersion"))
    }

    fn has_cause(&self, key: &str, value: &str) -> bool {
        self.json["details"]["causes"].as_array().into_iter().flatten().any(|cause| cause[key] == value)
    }

    pub(crate) fn error(&self) -> StoreError {
        let status = self.status;
        let said = self.json["message"]
            .as_str()
            .map_or_else(|| format!("HTTP {status}"), |said| one_line(said, 300));
        let (kind, advice) = match status {
            401 => (ErrorKind::PermissionDenied, "the API server rejected the credentials; renew them"),
            // Admission plugins refuse writes in this way until their caches are filled.
            403 if self.json["message"].as_str().is_some_and(|said| said.contains("not yet ready")) => {
                (ErrorKind::Unavailable, "the API server is starting")
            }
            403 if self.has_cause("reason", "NamespaceTerminating") => {
                (ErrorKind::PermissionDenied, "the namespace is being deleted; use another one")
            }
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
            429 => {
                return StoreError::throttled(
                    format!("{said}: the API server is overloaded"),
                    self.retry_after,
                );
            }
            // An API server that is starting, and a proxy without a route, answer 404 for a while.
            300..=400 | 404..=407 | 415 => {
                let message = format!("{said}: check that the kubeconfig names a Kubernetes API server");
                let refusal = StoreError::refused(ErrorKind::ConfigInvalid, message);
                return if status == 400 { refusal } else { refusal.rejected() };
            }
            _ => {
                return StoreError::unknown(ErrorKind::Unavailable, format!("the API server failed: {said}"));
            }
        };
        StoreError::refused(kind, format!("{said}: {advice}"))
    }
}
