//! A closed backend leaves no connection open.

use std::sync::Arc;

use leasehold_core::{LeaseBackend, Watchdog};
use leasehold_postgres::{Mode, PostgresBackend, SslMode};
use leasehold_testkit::postgres::PostgresOptions;
use leasehold_testkit::tls::Pki;

use crate::support::*;

/// For each mode.
const CLOSINGS: usize = 6;

/// Calls and logins that are under way during `close` leave nothing open, although the backend is not dropped.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn closing_amid_calls_leaves_no_connection() {
    let Fixture { backend, proxy, watchdog, .. } = &Fixture::patient(Mode::Rows).await;
    backend.close().await;
    for mode in [Mode::Rows, Mode::Advisory].repeat(CLOSINGS) {
        let mut config = config(proxy.addr());
        be_patient(&mut config, mode);
        let backend: Arc<dyn LeaseBackend> =
            Arc::new(PostgresBackend::connect(config, watchdog.context()).await.expect("connected"));
        assert!(proxy.connections() >= 2, "the proxy sees the connections");
        close_amid_calls(&backend).await;
        let what = format!("{mode:?}: nothing is open");
        until(&what, SOON, async || (proxy.connections() == 0).then_some(())).await;
    }
}

/// The server logs a TLS connection that ends without a goodbye.
#[test]
fn a_program_that_exits_after_closing_leaves_nothing_in_the_log() {
    const CLIENTS: &str = "SELECT count(*) FROM pg_stat_activity WHERE client_port > 0";
    let pki = Pki::new().expect("certificates");
    let server = PostgresOptions::new().tls(&pki, &pki.server()).start().expect("a server");
    let runtime = || tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let started = server.log();
    for ca in [None, Some(pki.ca())] {
        for mode in [Mode::Rows, Mode::Advisory] {
            let mut config = config(server.addr());
            be_patient(&mut config, mode);
            (config.ssl_mode, config.tls.ca) = (Some(SslMode::Require), ca.clone());
            // Dropping the runtime and the watchdog ends their tasks, as an exit does.
            runtime().block_on(async {
                let watchdog = Watchdog::start().expect("threads");
                let backend = PostgresBackend::connect(config, watchdog.context()).await.expect("connected");
                let text = format!("{mode:?}-{}", ca.is_some());
                grant(&backend, &text, TTL).await;
                backend.waiter(&request(&text, TTL)).await.expect("listening").leave().await;
                backend.close().await;
            });
            runtime()
                .block_on(until("all have gone", SOON, async || (server.sql(CLIENTS) == "0").then_some(())));
            assert_eq!(server.log()[started.len()..], *"", "{mode:?}, {ca:?}");
        }
    }
}
