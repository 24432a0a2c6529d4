//! Tables that the first writer creates, while others already use the file.

use futures_util::TryStreamExt as _;
use leasehold_core::backend::Movable as _;
use leasehold_core::{AuditLog as _, ErrorKind, Fenced, FencedStore as _, LeaseName};
use leasehold_sqlite::SqliteBackend;
use sqlx::Executor as _;

use crate::support::*;

/// Reads from every such table until the value is there.
async fn read(backend: SqliteBackend) {
    while backend.get(&name("n"), "k").await.expect("get").is_none() {
        let keys = backend.list(&name("n"), "").await.expect("list");
        assert!(keys.iter().all(|key| key == "k"), "{keys:?}");
    }
    let marked: Vec<LeaseName> = backend.fenced_names().try_collect().await.expect("fenced names");
    assert_eq!(marked, [name("n")]);
    assert!(backend.records("").await.expect("history").len() <= 2);
}

async fn write(backend: SqliteBackend) {
    backend.create().await.expect("history created");
    assert_eq!(backend.put(&name("n"), "k", b"v", token(1)).await.expect("put"), Fenced::Accepted);
    backend.append(&name("n"), "{}").await.expect("appended");
}

#[tokio::test(flavor = "multi_thread")]
async fn first_uses_of_a_new_file_race_without_errors() {
    let watchdog = leasehold_core::Watchdog::start().expect("watchdog");
    for _ in 0..60 {
        let dir = tempfile::tempdir_in("/dev/shm").expect("a directory");
        let open = || connect(dir.path().join("leases.db"), &watchdog);
        let (a, b, c) = tokio::join!(open(), open(), open());
        let readers = [&a, &b, &c].map(|backend| tokio::spawn(read(backend.clone())));
        let writers = [a, b].map(|backend| tokio::spawn(write(backend)));
        for task in writers.into_iter().chain(readers) {
            task.await.expect("no call failed");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_read_is_repeated_while_other_tables_are_created() {
    let fixture = Fixture::new().await;
    let mut app = fixture.raw().await;
    let changes = tokio::spawn(async move {
        for _ in 0..500 {
            app.execute("CREATE TABLE other (x); DROP TABLE other").await.expect("changed");
        }
    });
    while !changes.is_finished() {
        assert!(fixture.backend.get(&name("n"), "k").await.expect("get").is_none());
    }
    changes.await.expect("no change failed");
}

#[tokio::test]
async fn a_damaged_table_of_values_is_not_read_as_empty() {
    let fixture = Fixture::new().await;
    let (backend, n) = (&fixture.backend, name("n"));
    assert_eq!(backend.put(&n, "k", b"v", token(1)).await.expect("put"), Fenced::Accepted);
    let mut app = fixture.raw().await;
    app.execute("ALTER TABLE leasehold_fence_values RENAME key TO other").await.expect("altered");
    assert_eq!(backend.get(&n, "k").await.expect_err("damaged").kind(), ErrorKind::ConfigInvalid);
    assert_eq!(backend.list(&n, "").await.expect_err("damaged").kind(), ErrorKind::ConfigInvalid);
}
