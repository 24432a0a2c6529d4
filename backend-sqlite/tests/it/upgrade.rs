//! The tables that each release created: a client upgrades them if it may, and otherwise names `leasehold init`.

use std::path::PathBuf;
use std::time::Duration;

use futures_util::future::join_all;
use leasehold_core::{AuditLog as _, ErrorKind, Fenced, FencedStore as _, LeaseBackend, Mode, Token};
use leasehold_sqlite::{SchemaMode, SqliteBackend, SqliteConfig};
use sqlx::{Executor as _, SqliteConnection};

use crate::support::*;

/// Each layout is the one before it, and this script. The last is current.
const LAYOUTS: [&str; 6] = [
    include_str!("../fixtures/tables-0.1.0.sql"),
    include_str!("../fixtures/tables-0.1.1.sql"),
    include_str!("../fixtures/tables-0.1.2.sql"),
    include_str!("../fixtures/tables-0.1.3.sql"),
    include_str!("../fixtures/tables-0.1.4.sql"),
    include_str!("../fixtures/tables-0.1.6.sql"),
];

/// A file with the layout at `index` and some rows, and a connection to it.
async fn install(fixture: &Fixture, index: usize) -> (PathBuf, SqliteConnection) {
    let path = fixture.dir.path().join(format!("{index}.db"));
    std::fs::write(&path, "").expect("own directory");
    let mut raw = raw(path.clone()).await;
    raw.execute("PRAGMA journal_mode = WAL").await.expect("switched");
    for script in LAYOUTS[..=index].iter().chain([&include_str!("../fixtures/rows.sql")]) {
        raw.execute(*script).await.expect("an old file");
    }
    if index > 0 {
        let record = "INSERT INTO leasehold_history (name, record) VALUES ('held/before', '{}')";
        raw.execute(record).await.expect("recorded");
    }
    (path, raw)
}

/// The objects and columns of leases and waiters. Those of fences and of the audit log are created at their first use.
async fn objects(raw: &mut SqliteConnection) -> Vec<String> {
    let list = "SELECT s.name || ' ' || coalesce(c.name || ' ' || c.type, '')
                  FROM sqlite_schema AS s LEFT JOIN pragma_table_info(s.name) AS c
                 WHERE s.name NOT GLOB '*_fence*' AND s.name <> 'leasehold_history' ORDER BY 1";
    sqlx::query_scalar(list).fetch_all(raw).await.expect("listed")
}

#[tokio::test(flavor = "multi_thread")]
async fn many_clients_at_once_open_every_layout_with_its_data() {
    let fixture = Fixture::new().await;
    let current = objects(&mut fixture.raw().await).await;
    let (held, old) = (name("held/before"), Token::from_parts(3, 1_790_000_000_654_321).expect("legal"));
    for index in 0..LAYOUTS.len() {
        let (path, mut raw) = install(&fixture, index).await;
        assert_eq!(objects(&mut raw).await == current, index == LAYOUTS.len() - 1);
        let clients = join_all((0..8).map(|_| connect(path.clone(), &fixture.watchdog))).await;
        assert_eq!(objects(&mut raw).await, current, "{index}");

        let backend = &clients[0];
        let holder = refusal(backend, held.as_str(), TTL).await.holder.expect("a holder");
        assert_eq!((holder.token, holder.info.label()), (old, "web-1"));
        let value = backend.get(&held, "step").await.expect("answered").expect("a value");
        assert_eq!((value.value, value.token), (b"done".to_vec(), old));
        assert_ne!(backend.put(&held, "step", b"late", token(1)).await.expect("answered"), Fenced::Accepted);
        if index > 0 {
            assert_eq!(backend.records("").await.expect("answered"), ["{}"]);
        }
        let _waiter = backend.waiter(&request(held.as_str(), TTL)).await.expect("queued");
        assert_eq!(backend.inspect(&held).await.expect("answered").waiting, Some(1));
        for client in &clients {
            let mut reader = request("read", TTL);
            reader.mode = Mode::Shared;
            assert!(granted(client, &reader).await.token > old, "the floor counts");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_cannot_upgrade_names_init_and_changes_nothing() {
    let fixture = Fixture::new().await;
    for index in 0..LAYOUTS.len() - 1 {
        let (path, mut raw) = install(&fixture, index).await;
        let before = objects(&mut raw).await;
        let open = |schema, context| {
            let mut config = SqliteConfig::new(&path);
            (config.schema, config.busy_timeout) = (schema, Duration::from_millis(100));
            SqliteBackend::connect(config, context)
        };
        raw.execute("BEGIN IMMEDIATE").await.expect("locked");
        for (schema, kind) in
            [(SchemaMode::Refuse, ErrorKind::ConfigInvalid), (SchemaMode::Auto, ErrorKind::Unavailable)]
        {
            for context in [fixture.context(), fixture.context().for_reading()] {
                let error = open(schema, context).await.expect_err("old tables");
                assert!(
                    error.kind() == kind && error.message().contains("run `leasehold init`"),
                    "{index}: {error}"
                );
            }
        }
        raw.execute("COMMIT").await.expect("unlocked");
        assert_eq!(objects(&mut raw).await, before);

        let reader = open(SchemaMode::Auto, fixture.context().for_reading()).await.expect("upgraded");
        assert_eq!(reader.inspect(&name("held/before")).await.expect("answered").holders.len(), 1);
        open(SchemaMode::Refuse, fixture.context()).await.expect("current");
    }
}
