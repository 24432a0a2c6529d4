//! A client outlasts a running server that turns it away for a while.

use std::time::Duration;

use futures_util::future::try_join_all;
use leasehold_core::{
    AcquireError, Attempt, BackendError, ErrorKind, Grant, Lease, LeaseBackend, ReleaseRequest, RenewAnswer,
    Renewal, Wait,
};
use leasehold_fault_proxy::Proxy;
use tokio::task::JoinHandle;

use super::wait::{acquiring, still_waiting};
use crate::case::{check, in_time, take};
use crate::checker::Property;
use crate::{Bench, Failed, FailureKind, Node, Trouble, TroubledServer};

/// A client works again within this time. It covers the longest `Retry-After` that a record store honours.
const RECOVERS_WITHIN: Duration = Duration::from_secs(10);
/// So many calls at once make a pool open further connections.
const BURST: usize = 4;
/// A waiter that has made so many calls has not given up at the first error.
const WAITER_CALLS: u64 = 4;
/// A backoff begins with short pauses, so requests are counted for at least this long.
const COUNTED_FOR: Duration = Duration::from_secs(2);
/// What one throttled waiter may send a second. An attempt can take several requests, and a request several packets.
const REQUESTS_PER_SECOND_MAX: f64 = 40.0;

/// A running client logs in with new credentials whenever it needs a connection, and keeps its grants and waiters meanwhile.
pub(crate) async fn new_credentials_are_used(bench: Bench) -> Result<(), Failed> {
    let scene = Scene::start(&bench, Trouble::NewCredentials).await?;
    // First without a rejection to warn the client: a driver's own pool may log in again with what it was given once.
    scene.begin().await?;
    scene.end().await?;
    scene.works_again().await?;
    scene.link.reset();
    scene.works_again().await?;

    scene.begin().await?;
    scene.link.reset();
    scene.refused_acquire().await?;
    let waiting = scene.patient_waiter().await?;
    scene.recover(waiting).await
}

/// A throttled client gets retryable errors, keeps its connections, backs off, and goes on afterwards.
pub(crate) async fn throttled_client_backs_off(bench: Bench) -> Result<(), Failed> {
    let scene = Scene::start(&bench, Trouble::Throttling).await?;
    let ended_before = scene.ended_connections();
    scene.begin().await?;
    scene.calls_are_retryable().await?;
    let (began, before) = (bench.now(), scene.link.counts().to_server.messages);
    let waiting = scene.patient_waiter().await?;
    bench.pass(COUNTED_FOR.saturating_sub(bench.now().since(began))).await;
    let requests = scene.link.counts().to_server.messages - before;
    let rate = requests as f64 / bench.now().since(began).as_secs_f64();
    check!(
        rate <= REQUESTS_PER_SECOND_MAX,
        "expected a throttled client to back off, but one waiter sent {rate:.0} requests a second"
    );
    // A request that times out on a slow machine rightly ends its connection. So does a failed acquire whose connection
    // would be the lock.
    let ended = scene.ended_connections().saturating_sub(ended_before);
    in_time!(
        ended == 0 || !scene.server.leases_outlive_connections(),
        "expected a throttled client to keep its connections, but {ended} were closed"
    );
    scene.recover(waiting).await
}

/// An error that the backend does not know is retryable, and ends neither a grant nor a wait.
pub(crate) async fn unknown_error_is_retried(bench: Bench) -> Result<(), Failed> {
    let scene = Scene::start(&bench, Trouble::UnknownError).await?;
    scene.begin().await?;
    scene.calls_are_retryable().await?;
    let waiting = scene.patient_waiter().await?;
    scene.recover(waiting).await
}

type Waiting = JoinHandle<Result<Lease, AcquireError>>;

/// One client of a troubled server, with two grants from before the trouble.
struct Scene<'a> {
    bench: &'a Bench,
    client: Node,
    kept: Grant,
    released: Grant,
    link: Proxy,
    server: Box<dyn TroubledServer>,
}

impl<'a> Scene<'a> {
    async fn start(bench: &'a Bench, trouble: Trouble) -> Result<Self, Failed> {
        // A waiter that is turned away seems to sleep.
        bench.excuse(Property::H9);
        let starting = bench.store().troubled_server(trouble).map_err(Failed::harness)?;
        let server = starting.await.map_err(|why| hook_failed("troubled_server", &why))?;
        let link = bench.proxy(&*server)?;
        let client =
            bench.node_over(async |context| Ok(server.connect_at(context, link.addr()).await?)).await?;
        let kept = client.grant(&bench.name(), client.long_ttl()).await?;
        let released = client.grant(&bench.name(), client.long_ttl()).await?;
        // A client's first acquire may read and write its note about the server, which would keep the waiter from its own calls.
        client.lease(&bench.name(), &client.settings().ttl(client.long_ttl())).await?.release_grant().await?;
        // Renewals may have a connection of their own.
        client.renew(&kept.claim(), client.long_ttl()).await?;
        Ok(Scene { bench, client, kept, released, link, server })
    }

    async fn begin(&self) -> Result<(), Failed> {
        self.server.begin().await.map_err(|why| hook_failed("begin", &why))
    }

    async fn end(&self) -> Result<(), Failed> {
        self.server.end().await.map_err(|why| hook_failed("end", &why))
    }

    fn ended_connections(&self) -> u64 {
        self.link.counts().connections.saturating_sub(self.link.connections() as u64)
    }

    /// The error of an acquire that the server must turn away.
    async fn refused_acquire(&self) -> Result<BackendError, Failed> {
        let request = self.client.request(&self.bench.name(), self.client.long_ttl());
        match self.client.store.acquire(&request).await {
            Err(error) => Ok(error),
            Ok(Attempt::Granted(_)) => Err(Failed::harness(
                "expected `TroubledServer::begin` to prevent an acquire, but it was granted",
            )),
            Ok(held) => {
                Err(Failed::new(format!("expected an error for a name that nobody holds, got {held:?}")))
            }
        }
    }

    async fn renew(&self) -> Result<Option<RenewAnswer>, BackendError> {
        let renewal = Renewal::new(self.kept.claim(), self.client.long_ttl(), self.bench.now());
        self.client.store.renew(&[renewal]).await.pop().transpose()
    }

    /// Only the acquire must fail: a session's renewal, for one, need not write.
    async fn calls_are_retryable(&self) -> Result<(), Failed> {
        let acquire = self.refused_acquire().await?;
        let renewal = self.renew().await;
        if let Ok(answer) = &renewal {
            take!(answer, Some(RenewAnswer::Renewed { .. }) => (), "expected a renewal to succeed or fail, got");
        }
        let release =
            self.client.store.release(&ReleaseRequest::new(self.released.claim(), self.bench.now())).await;
        for error in [Some(acquire), renewal.err(), release.err()].into_iter().flatten() {
            check!(error.is_retryable(), "expected a retryable error, got {:?}: {error}", error.kind());
        }
        Ok(())
    }

    /// A waiter for a free name, once it has been turned away several times.
    async fn patient_waiter(&self) -> Result<Waiting, Failed> {
        let (client, before) = (&self.client, self.client.store.begun());
        let waiting =
            acquiring(client, &self.bench.name(), client.settings().ttl(client.long_ttl()), Wait::Forever);
        let has_tried = || waiting.is_finished() || client.store.begun() >= before + WAITER_CALLS;
        self.bench.until_true("the waiter tries again", RECOVERS_WITHIN, has_tried).await?;
        still_waiting(waiting, "while the server turns it away").await
    }

    /// Ends the trouble, after which the waiter is granted.
    async fn recover(&self, waiting: Waiting) -> Result<(), Failed> {
        self.end().await?;
        self.works_again().await?;
        self.bench
            .until_true("the waiter is granted afterwards", RECOVERS_WITHIN, || waiting.is_finished())
            .await?;
        waiting.await??.release_grant().await?;
        // Before its server ends.
        self.bench.retire(&self.client).await;
        Ok(())
    }

    /// Checks that a burst of acquires is granted, and that the grant from before is renewed.
    async fn works_again(&self) -> Result<(), Failed> {
        let (bench, client) = (self.bench, &self.client);
        let acquire = async |_| {
            let request = client.request(&bench.name(), client.long_ttl());
            let attempt = self.soon("an acquire", async || client.store.acquire(&request).await).await?;
            take!(attempt, Attempt::Granted(_) => (), "expected the grant of a free name, got");
            let release =
                async || client.store.release(&ReleaseRequest::new(request.claim(), bench.now())).await;
            self.soon("a release", release).await
        };
        try_join_all((0..BURST).map(acquire)).await?;
        let renewed = self.soon("a renewal", async || self.renew().await).await?;
        check!(
            matches!(renewed, Some(RenewAnswer::Renewed { .. })) || !self.server.leases_outlive_connections(),
            "expected a grant to outlast the trouble, but its renewal returned {renewed:?}"
        );
        Ok(())
    }

    /// Repeats a call that fails in a way which a waiter outlasts.
    async fn soon<T>(
        &self,
        what: &str,
        mut call: impl AsyncFnMut() -> Result<T, BackendError>,
    ) -> Result<T, Failed> {
        let mut last = String::new();
        let once = async || match call().await {
            Err(error) if error.is_retryable() || error.kind() == ErrorKind::PermissionDenied => {
                last = format!("its last error was: {error}");
                Ok(None)
            }
            result => Ok(Some(result?)),
        };
        let answer =
            self.bench.until(&format!("{what} succeeds after the trouble"), RECOVERS_WITHIN, once).await;
        let is_late = |failed: &Failed| failed.kind() == FailureKind::Timing && !last.is_empty();
        Ok(answer.map_err(|failed| if is_late(&failed) { failed.noting(&last) } else { failed })?.0)
    }
}

#[track_caller]
fn hook_failed(hook: &str, why: &str) -> Failed {
    Failed::harness(format!("the hook `{hook}` failed: {why}"))
}
