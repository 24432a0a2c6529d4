//! The suite passes a correct backend that is slow, and does not blame a timeout on its safety.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use leasehold_conformance::{CASES, Case, Factory, Limits, Outcome, Row, Store, Suite, run_case};
use leasehold_core::{
    AcquireRequest, Attempt, BackendContext, BackendError, Effect, ErrorKind, Facets, Inspection,
    LeaseBackend, LeaseName, Profile, ReleaseRequest, Released, RenewAnswer, Renewal, Waiter, async_trait,
};

use crate::defects::client::Stranger;
use crate::defects::server;
use crate::polling::{Setup, Step};

fn case(name: &str) -> &'static Case {
    CASES.iter().find(|case| case.name == name).expect("a case")
}

fn rows(factory: Factory, cases: &[&'static Case]) -> (Vec<Row>, String) {
    let (suite, mut rows) = (Suite::new(move || factory()).expect("it connects"), Vec::new());
    suite.run(cases, 8, &AtomicBool::new(false), |row| rows.push(row));
    let summary = suite.summary(&rows);
    (rows, summary)
}

fn assert_passes(factory: Factory, name: &str) {
    assert_eq!(rows(factory, &[case(name)]).0[0].outcome, Outcome::Passed);
}

#[test]
fn slow_grants_and_renewals_are_still_batched() {
    // One connection that serves 40 calls per second.
    let free_at = Mutex::new(Instant::now());
    let before = move |_: &str, _: &str| {
        let (mut free_at, now) = (free_at.lock().expect("not poisoned"), Instant::now());
        *free_at = now.max(*free_at) + Duration::from_millis(25);
        Step::Delay(*free_at - now)
    };
    assert_passes(Setup::with(before).factory(), "bounds/watchdog_keeps_to_the_batch_size");
}

#[test]
fn a_namespace_of_32_hexadecimal_digits_is_no_owner_id() {
    let setup = Setup { namespace: "0123456789abcdef0123456789abcdef", ..Setup::with(|_, _| Step::Pass) };
    assert_passes(setup.factory(), "bounds/owner_id_is_never_shown");
}

#[test]
fn names_that_collide_are_both_shown() {
    let key = |name: &LeaseName| LeaseName::new(name.as_str().to_lowercase()).expect("legal");
    let factory = Setup { key, ..Setup::with(|_, _| Step::Pass) }.factory();
    let why = run_case(case("name/distinct_names_are_independent"), &factory, Limits::default());
    let why = why.expect_err("the store ignores case");
    let names: Vec<&str> = why.lines().filter(|line| line.starts_with("  name: ")).collect();
    assert!(matches!(names[..], [new, old] if new.ends_with("/A\"") && old.ends_with("/a\"")), "{why}");
}

#[test]
fn a_repeated_call_is_counted_and_printed() {
    let acquires = AtomicUsize::new(0);
    // The case's first acquire has the minimum TTL, so it is repeated after a timeout.
    let before =
        move |op: &str, _: &str| match op == "acquire" && acquires.fetch_add(1, Ordering::Relaxed) < 2 {
            true => Step::TimeOut,
            false => Step::Pass,
        };
    let setup = Setup { is_virtual: true, ..Setup::with(before) };
    let (rows, summary) = rows(setup.factory(), &[case("renew/former_holder_disturbs_nobody")]);
    assert_eq!((&rows[0].outcome, rows[0].retries.len()), (&Outcome::Passed, 2));
    let expected =
        "\n2 retries, 0 flaky (passed only on a retry):\n    2  renew/former_holder_disturbs_nobody: a call";
    assert!(summary.contains(expected), "{summary}");
}

#[test]
fn a_call_may_take_many_round_trips() {
    /// Reads twelve times before each acquire, all within a timeout of two seconds.
    #[derive(Debug)]
    struct Chatty(Arc<dyn LeaseBackend>);

    #[async_trait]
    impl LeaseBackend for Chatty {
        fn profile(&self) -> &Profile {
            self.0.profile()
        }

        async fn acquire(&self, request: &AcquireRequest) -> Result<Attempt, BackendError> {
            let call = async {
                for _ in 0..12 {
                    self.0.inspect(&request.name).await?;
                }
                self.0.acquire(request).await
            };
            let late =
                BackendError::new(ErrorKind::Timeout, Effect::Unknown, "chatty", "acquire", "no response");
            tokio::time::timeout(Duration::from_secs(2), call).await.unwrap_or(Err(late))
        }

        async fn renew(&self, renewals: &[Renewal]) -> Vec<Result<RenewAnswer, BackendError>> {
            self.0.renew(renewals).await
        }

        async fn release(&self, request: &ReleaseRequest) -> Result<Released, BackendError> {
            self.0.release(request).await
        }

        async fn inspect(&self, name: &LeaseName) -> Result<Inspection, BackendError> {
            self.0.inspect(name).await
        }

        async fn waiter(&self, request: &AcquireRequest) -> Result<Box<dyn Waiter>, BackendError> {
            self.0.waiter(request).await
        }

        fn facets(&self) -> Facets<'_> {
            Facets::default()
        }

        async fn close(&self) {
            self.0.close().await;
        }
    }

    async fn connect(
        context: BackendContext,
        addr: SocketAddr,
    ) -> Result<Arc<dyn LeaseBackend>, BackendError> {
        Ok(Arc::new(Chatty(Arc::new(Stranger::connect(addr, None, context).await?))))
    }

    let server = server::start().expect("a port and a thread");
    let store =
        move || Store::of_any("chatty", move |context| connect(context, server)).over_tcp(server, connect);
    assert_passes(
        Arc::new(move || Box::new(store().in_several_requests())),
        "link/late_reply_moves_no_anchor",
    );
}

#[test]
fn a_timeout_in_place_of_an_expected_refusal_is_a_timing_failure() {
    let acquires = AtomicUsize::new(0);
    // The first acquire is the writer's. The others are a reader's try, which the case expects to be refused.
    let before =
        move |op: &str, _: &str| match op == "acquire" && acquires.fetch_add(1, Ordering::Relaxed) >= 1 {
            true => Step::TimeOut,
            false => Step::Pass,
        };
    // In real time, because the try pauses between its repeats.
    let factory = Setup { shared: leasehold_core::Declared::Yes, ..Setup::with(before) }.factory();
    let why = run_case(case("shared/readers_and_writers_exclude_each_other"), &factory, Limits::default());
    let why = why.expect_err("a call timed out");
    assert!(why.starts_with("timing failure") && why.contains("no response"), "{why}");
}
