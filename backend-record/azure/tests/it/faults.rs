//! Responses that Azurite does not give.

use std::time::{Duration, SystemTime};

use leasehold_azure::{AzureConfig, Credentials, Secret};
use leasehold_core::backend::{Absence, Setback};
use leasehold_core::{Attempt, Effect, ErrorKind, LeaseBackend, Page};
use leasehold_record::RecordBackend;

use crate::checks::{WATCHDOG, assert_refused, findings, hold, request};
use crate::mock::{Fault, Mock};
use crate::support::{self, connect};

fn config(mock: &Mock) -> AzureConfig {
    let mut config = support::config(mock.endpoint.clone(), "app");
    config.credentials = Some(Credentials::Sas(Secret::new("sig=hidden")));
    config
}

async fn connected() -> (Mock, RecordBackend) {
    let mock = Mock::start(Fault::None);
    let backend = connect(&config(&mock)).await.expect("connected");
    (mock, backend)
}

#[tokio::test]
async fn a_server_that_ignores_a_condition_is_refused() {
    for (header, advice) in [("if-none-match", "ignores If-None-Match"), ("if-match", "ignores If-Match")] {
        let mock = Mock::start(Fault::Ignores(header));
        assert_refused(connect(&config(&mock)).await, ErrorKind::Unsupported, advice);
        assert_eq!(mock.count("PUT", ".json"), 0);
    }
}

#[tokio::test]
async fn a_write_that_may_have_been_applied_is_unknown_and_sent_once() {
    for fault in [
        Fault::CutsWrites,
        Fault::FailsWrites(500, "OperationTimedOut"),
        Fault::FailsWrites(503, "ServerBusy"),
        Fault::FailsWrites(409, "BlobHasBeenModified"),
        Fault::FailsWrites(400, "SomethingNew"),
        Fault::FailsWrites(404, "SomethingNew"),
        Fault::FailsWrites(412, "SomethingNew"),
    ] {
        let (mock, backend) = connected().await;
        let request = request("job");
        mock.state().fault = fault;
        let error = backend.acquire(&request).await.expect_err("no answer");
        assert_eq!((error.kind(), error.effect()), (ErrorKind::Unavailable, Effect::Unknown), "{error}");
        assert_eq!(mock.count("PUT", "/lease/"), 1);
        assert!(backend.inspect(&request.name).await.expect("inspected").holder().is_some());
    }
}

#[tokio::test]
async fn a_refusal_says_what_to_do_and_repeats_no_signature() {
    let (mock, backend) = connected().await;
    for (method, status, code, kind, advice) in [
        ("PUT", 403, "AuthorizationPermissionMismatch", ErrorKind::PermissionDenied, "write (w)"),
        ("GET", 403, "AuthenticationFailed", ErrorKind::PermissionDenied, "expiry"),
        ("GET", 401, "InvalidAuthenticationInfo", ErrorKind::PermissionDenied, "rejected the credentials"),
        ("GET", 403, "KeyBasedAuthenticationNotPermitted", ErrorKind::PermissionDenied, "use an identity"),
        ("GET", 403, "AuthorizationFailure", ErrorKind::PermissionDenied, "network rules"),
        ("GET", 400, "AccountRequiresHttps", ErrorKind::ConfigInvalid, "https://"),
        ("GET", 404, "", ErrorKind::ConfigInvalid, "blob service"),
        ("GET", 404, "ContainerNotFound", ErrorKind::ConfigInvalid, "does not exist"),
        ("PUT", 404, "ContainerNotFound", ErrorKind::ConfigInvalid, "does not exist"),
        ("PUT", 409, "BlobImmutableDueToPolicy", ErrorKind::ConfigInvalid, "immutable"),
        ("GET", 409, "BlobArchived", ErrorKind::ConfigInvalid, "rehydrate"),
        ("PUT", 409, "InvalidBlobType", ErrorKind::ConfigInvalid, "account's settings"),
        ("GET", 400, "InvalidUri", ErrorKind::ConfigInvalid, "URL's parameters"),
        ("GET", 409, "BlobModifiedWhileReading", ErrorKind::Unavailable, "if that persists"),
        ("GET", 503, "ServerBusy", ErrorKind::Unavailable, "rate of requests"),
    ] {
        mock.state().fault = Fault::Answers(method, status, code);
        let result = backend.acquire(&request("job")).await;
        assert!(!format!("{result:?}").contains("hidden"), "{result:?}");
        assert_refused(result, kind, advice);
    }
}

#[tokio::test]
async fn a_proxy_without_a_route_is_an_outage_only_for_a_client_that_has_connected() {
    let (mock, backend) = connected().await;
    mock.state().fault = Fault::Answers("GET", 404, "");
    let later = backend.acquire(&request("job")).await.expect_err("no route");
    assert_eq!(Setback::of(&later), Setback::Outage, "{later}");
    let first = connect(&config(&mock)).await.expect_err("no route");
    assert_eq!(Setback::of_first_connection(&first), Setback::Permanent, "{first}");
}

#[tokio::test]
async fn a_date_that_is_two_seconds_old_does_not_shorten_a_lease() {
    let (mock, start) = (Mock::start(Fault::None), SystemTime::now());
    let mut config = config(&mock);
    config.skew = Duration::ZERO;
    mock.state().date = Some(start);
    let held = hold(&connect(&config).await.expect("connected"), "job").await;
    // The grant was made up to 2 s after its date.
    for (seconds, is_free) in [(1, false), (3, true)] {
        mock.state().date = Some(start + held.store_ttl + Duration::from_secs(seconds));
        let attempt = connect(&config).await.expect("connected").acquire(&request("job")).await;
        assert_eq!(matches!(attempt.expect("an answer"), Attempt::Granted(_)), is_free, "{seconds} s");
    }
}

#[tokio::test]
async fn a_missing_container_does_not_read_as_empty_with_a_signature_that_cannot_create_it() {
    let mock = Mock::start(Fault::Answers("GET", 404, "ContainerNotFound"));
    let read_with = async |signature| {
        let mut config = config(&mock);
        config.credentials = Some(Credentials::Sas(Secret::new(signature)));
        leasehold_azure::connect(config, WATCHDOG.context().for_reading()).await
    };
    assert_refused(read_with("sr=c&sig=hidden").await, ErrorKind::PermissionDenied, "may not create it");
    let error = read_with("srt=co&sig=hidden").await.expect_err("no container");
    assert!(Absence::of(&error).is_some(), "{error}");
    assert_eq!(mock.count("PUT", ""), 0);
}

#[tokio::test]
async fn a_soft_deleted_blob_is_absent() {
    let (mock, backend) = connected().await;
    mock.state().fault = Fault::Answers("GET", 404, "SoftDeletedBlobNotFound");
    hold(&backend, "job").await;
}

#[tokio::test]
async fn a_failed_condition_keeps_the_connection() {
    let (mock, _backend) = connected().await;
    assert_eq!(mock.count("PUT", "probe"), 4, "two of them fail");
    assert_eq!(mock.state().connections, 1);
}

#[tokio::test]
async fn a_list_that_is_cut_short_or_never_ends_is_refused() {
    let (mock, backend) = connected().await;
    for list in [
        "<EnumerationResults><Blobs></Blobs></EnumerationResults>",
        "<EnumerationResults><Blobs></Blobs><NextMarker>again</NextMarker></EnumerationResults>",
        "<html>Sign in</html>",
    ] {
        mock.state().fault = Fault::Lists(list);
        let listed = backend.facets().admin.expect("offered").list("", &Page::first()).await;
        assert_refused(listed, ErrorKind::Unsupported, "not understood");
    }
}

#[tokio::test]
async fn doctor_reports_versioning() {
    let (mock, backend) = connected().await;
    assert_eq!(findings(&backend).await, [""; 0]);
    mock.state().headers = "x-ms-version-id: 2030-01-01T00:00:00.0000000Z\r\n";
    assert_eq!(findings(&backend).await, ["LH921"]);
}
