//! A closed backend leaves no connection open.

use std::sync::Arc;

use leasehold_core::LeaseBackend;
use leasehold_postgres::{Mode, PostgresBackend};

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
