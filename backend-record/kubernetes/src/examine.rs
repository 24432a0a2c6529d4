//! The permissions and settings that `leasehold doctor` checks.

use std::time::{Duration, SystemTime};

use http::Method;
use leasehold_backend_common::examine::clock_offset;
use leasehold_core::{Diagnosis, Finding, Severity};
use leasehold_record::StoreError;
use serde_json::json;

use crate::api::Api;
use crate::name::META;

/// The client may not write Leases.
pub const CANNOT_WRITE: Diagnosis = Diagnosis::new(
    "LH801",
    Severity::Error,
    "The client may not create or update Leases, so it cannot acquire a name.",
    "Add create and update on leases.coordination.k8s.io to its Role.",
);

/// The client may not watch Leases.
pub const CANNOT_WATCH: Diagnosis = Diagnosis::new(
    "LH802",
    Severity::Warning,
    "The client may not watch Leases, so waiters poll, and a holder notices another program's change only at its next renewal.",
    "Add watch on leases.coordination.k8s.io to its Role.",
);

/// The client may not list or delete Leases.
pub const CANNOT_ADMINISTER: Diagnosis = Diagnosis::new(
    "LH803",
    Severity::Note,
    "The client may not list or delete Leases, which `list`, `top`, `watch`, `supervise`, `gc` and `migrate` need.",
    "Run those commands with a Role that has list and delete on leases.coordination.k8s.io.",
);

/// The server's certificate is not checked.
pub const NOT_VERIFIED: Diagnosis = Diagnosis::new(
    "LH804",
    Severity::Warning,
    "The API server's certificate is not checked, so anyone on the network path can read the credentials and forge grants.",
    "Replace insecure-skip-tls-verify in the kubeconfig with certificate-authority.",
);

/// No difference between the servers' clocks is allowed for.
pub const NO_SKEW: Diagnosis = Diagnosis::new(
    "LH805",
    Severity::Note,
    "If the cluster has several API servers whose clocks differ, a client that has just started can take a lease that is held.",
    "Remove skew=0 from the URL, unless there is one API server.",
);

/// The client's Role has `resourceNames`.
pub const NAMED_ONLY: Diagnosis = Diagnosis::new(
    "LH806",
    Severity::Note,
    "The client may use only the Leases that its Role names, so `doctor` cannot try a lease of its own.",
    "Check that resourceNames has every Lease that your jobs use. A denial names the missing one.",
);

/// All diagnoses of this store.
pub const DIAGNOSES: &[&Diagnosis] =
    &[&CANNOT_WRITE, &CANNOT_WATCH, &CANNOT_ADMINISTER, &NOT_VERIFIED, &NO_SKEW, &NAMED_ONLY];

const NEEDS: [(&Diagnosis, &[&str]); 3] = [
    (&CANNOT_WRITE, &["create", "update"]),
    (&CANNOT_WATCH, &["watch"]),
    (&CANNOT_ADMINISTER, &["list", "delete"]),
];

/// `now_us` is the server's time in a request that was sent at `asked`, and has just ended.
pub(crate) async fn findings(
    api: &mut Api,
    asked: SystemTime,
    now_us: u64,
) -> Result<Vec<Finding>, StoreError> {
    // `Date` is rounded down to a second.
    let store = Duration::from_micros(now_us + 500_000);
    let mut findings = Vec::from_iter(clock_offset(store, asked, SystemTime::now()));
    let namespace = api.access.settings.namespace.clone();
    for (diagnosis, verbs) in NEEDS {
        let mut denied = Vec::new();
        for &verb in verbs {
            // A Role with `resourceNames` must have this name too.
            let name = if verb == "list" { "" } else { META };
            denied.extend((!may(api, verb, name).await?).then_some(verb));
        }
        if !denied.is_empty() {
            findings.push(diagnosis.found(format!("denied in {namespace}: {}", denied.join(", "))));
        }
    }
    // The client has just read `META`.
    let is_named_only = !may(api, "get", "").await?;
    let access = &api.access;
    findings.extend(
        access.config.accept_invalid_certs.then(|| NOT_VERIFIED.found("insecure-skip-tls-verify is set")),
    );
    findings.extend(access.settings.skew.is_zero().then(|| NO_SKEW.found("skew is 0")));
    findings
        .extend(is_named_only.then(|| NAMED_ONLY.found(format!("other names are denied in {namespace}"))));
    Ok(findings)
}

/// Whether the client may do this to the Lease `name`, or with an empty name to all of them.
async fn may(api: &mut Api, verb: &str, name: &str) -> Result<bool, StoreError> {
    let namespace = api.access.settings.namespace.clone();
    let review = json!({"spec": {"resourceAttributes": {
        "group": "coordination.k8s.io", "resource": "leases", "namespace": namespace, "name": name, "verb": verb,
    }}});
    let path = "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews";
    Ok(api.call(Method::POST, path, Some(&review)).await?.ok()?["status"]["allowed"] == true)
}
