//! The backend as a store for the suite: one server per process, and one namespace per case.

use std::net::SocketAddr;
use std::sync::{Arc, LazyLock};

use leasehold_conformance::{Harness, Store};
use leasehold_core::{BackendContext, LeaseBackend, OwnerId};
use leasehold_sql_bugs::{Bug, SCHEMA, SqlBackend};
use leasehold_testkit::postgres::{PostgresOptions, PostgresServer};

static SERVER: LazyLock<PostgresServer> = LazyLock::new(|| {
    // The suite's connection budget covers one run, and several bugs run at once.
    let server = PostgresOptions::new().set("max_connections", "200").start();
    let server = server.unwrap_or_else(|error| panic!("cannot start PostgreSQL: {error}"));
    server.sql(SCHEMA);
    server
});

/// A new, empty store whose clients have `bugs`.
pub(crate) fn with(bugs: &[Bug]) -> Box<dyn Harness> {
    let (store, bugs) = (in_namespace(&OwnerId::random().fingerprint(), bugs), bugs.to_vec());
    Box::new(store.isolating(move |namespace| in_namespace(namespace, &bugs)))
}

fn in_namespace(namespace: &str, bugs: &[Bug]) -> Store {
    let (server, namespace, bugs) = (SERVER.addr(), namespace.to_owned(), bugs.to_vec());
    let connect_at = move |context: BackendContext, address: SocketAddr| {
        let connecting = SqlBackend::connect(address, namespace.clone(), bugs.clone(), context);
        async { Ok(Arc::new(connecting.await?) as Arc<dyn LeaseBackend>) }
    };
    let connect = connect_at.clone();
    Store::of_any("plain-sql", move |context| connect(context, server))
        .over_tcp(server, connect_at)
        .in_several_requests()
        .reconnecting_with_backoff()
}
