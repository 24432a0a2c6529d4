//! What the tests of the backends on object stores share. Each includes this file by its path.

use std::fmt::Debug;
use std::sync::LazyLock;
use std::time::Duration;

use leasehold_core::{
    AcquireRequest, Attempt, BackendError, Effect, ErrorKind, LeaseBackend, OwnerId, Page, Watchdog,
};
use leasehold_record::RecordBackend;

pub(crate) static WATCHDOG: LazyLock<Watchdog> = LazyLock::new(|| Watchdog::start().expect("a watchdog"));
pub(crate) const PATIENCE: Duration = Duration::from_secs(60);

pub(crate) fn request(name: &str) -> AcquireRequest {
    let name = name.parse().expect("a name");
    AcquireRequest::new(name, OwnerId::random(), Duration::from_secs(600), WATCHDOG.context().now())
}

pub(crate) async fn hold(backend: &RecordBackend, name: &str) -> AcquireRequest {
    let request = request(name);
    let attempt = backend.acquire(&request).await;
    assert!(matches!(attempt, Ok(Attempt::Granted(_))), "{name}: {attempt:?}");
    request
}

#[track_caller]
pub(crate) fn assert_refused<T: Debug>(result: Result<T, BackendError>, kind: ErrorKind, advice: &str) {
    let error = result.expect_err(advice);
    assert_eq!((error.kind(), error.effect()), (kind, Effect::None), "{error}");
    assert!(error.message().contains(advice), "{error}");
}

pub(crate) async fn findings(backend: &RecordBackend) -> Vec<&'static str> {
    let findings = backend.facets().examine.expect("offered").examine().await.expect("examined");
    findings.iter().map(|finding| finding.diagnosis.id).collect()
}

/// In byte order: names that need escaping elsewhere, that end around a segment's end, and the longest.
pub(crate) fn awkward_names() -> Vec<String> {
    let short =
        [" ", ".", "..", "/", "a", "A", "a ", "a/", "a//b", "a-b", "a0", "a+%&<\\", "é", "\u{ffff}", "🐂"];
    let mut names = Vec::from(short.map(String::from));
    names.extend([2, 3, 4, 5, 124, 125, 126, 250, 251, 512].map(|bytes| "x".repeat(bytes)));
    names.extend(["/".repeat(512), "🐂".repeat(128), "x".repeat(125) + " ", "x".repeat(124) + "y"]);
    names.sort();
    names
}

/// Holds `names`, and checks that a list continues correctly after each.
pub(crate) async fn assert_listed_in_order(backend: &RecordBackend, names: &[String]) {
    for name in names {
        hold(backend, name).await;
    }
    assert_eq!(listed(backend, &Page::first()).await, names);
    for (at, name) in names.iter().enumerate() {
        assert_eq!(listed(backend, &Page::after(name.parse().expect("a name"))).await, names[at + 1..]);
    }
}

pub(crate) async fn listed(backend: &RecordBackend, page: &Page) -> Vec<String> {
    let listed = backend.facets().admin.expect("offered").list("", page).await.expect("listed");
    listed.iter().map(|seen| seen.name.as_str().to_owned()).collect()
}
