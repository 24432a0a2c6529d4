//! Schema changes beside running leases, backups and logical replication.

use leasehold_core::{AuditLog, BackendError, ErrorKind, LeaseAdmin, RenewAnswer};
use leasehold_postgres::{Mode, Namespace, PostgresBackend, PostgresConfig, rights_sql, schema_sql};

use crate::support::*;

const DROP_QUEUE: &str = "ALTER TABLE leasehold.leases DROP queue; ALTER TABLE leasehold.locks DROP queue";
const QUEUES: &str = "SELECT count(*) FROM information_schema.columns WHERE column_name = 'queue'";
const HAS_HISTORY: &str = "SELECT to_regclass('leasehold.history') IS NOT NULL";
const READY: &str = "leasehold_schema.subscribers_ready=on";

async fn connect(
    fixture: &Fixture,
    change: impl FnOnce(&mut PostgresConfig),
) -> Result<PostgresBackend, BackendError> {
    let mut config = config(fixture.server.addr());
    be_patient(&mut config, Mode::Rows);
    change(&mut config);
    PostgresBackend::connect(config, fixture.watchdog.context()).await
}

fn printed() -> String {
    schema_sql(&Namespace::default())
}

/// A backup reads the tables, and an `xact` transaction writes them. Renewals would queue behind DDL that waits.
#[tokio::test]
async fn complete_tables_are_not_locked() {
    let fixture = Fixture::patient(Mode::Rows).await;
    let mut user = fixture.user().await;
    run(&mut user, "BEGIN; LOCK leasehold.leases, leasehold.locks IN ROW EXCLUSIVE MODE").await;
    let after = fixture.server.sql(&format!("SET lock_timeout = '2s'; {} SHOW lock_timeout", printed()));
    assert_eq!(after, "2s", "the caller's setting is restored");
    fixture.server.sql("DROP TABLE leasehold.history");
    fixture.backend.create().await.expect("the audit table is created");
    fixture.server.sql("DROP TABLE leasehold.history");
    fixture.backend.prepare().await.expect("prepared");
    assert_eq!(fixture.server.sql(HAS_HISTORY), "t");
    fixture.server.sql("DROP TABLE leasehold.fence_values");
    connect(&fixture, |_| {}).await.expect("the fence's table is created");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_upgrade_behind_a_backup_fails_and_lets_renewals_pass() {
    let fixture = Fixture::patient(Mode::Rows).await;
    let held = grant(&fixture.backend, "n", TTL).await;
    // The holder's own table keeps its column.
    fixture.server.sql("ALTER TABLE leasehold.locks DROP queue");
    let mut user = fixture.user().await;
    run(&mut user, "BEGIN; LOCK leasehold.leases IN ACCESS SHARE MODE").await;
    let renewal = async {
        until_blocked(&fixture.server, std::time::Duration::ZERO).await;
        renew(&fixture.backend, &held).await
    };
    let (connected, renewed) = tokio::join!(connect(&fixture, |_| {}), renewal);
    let error = connected.expect_err("the queue was not added");
    assert!(error.is_retryable() && error.message().contains("leasehold init"), "{error}");
    assert!(matches!(renewed, RenewAnswer::Renewed { .. }), "{renewed:?}");
    let error = fixture.server.try_sql(&printed()).expect_err("the printed SQL gives up too");
    assert!(error.to_string().contains("perhaps a backup"), "{error}");
    assert_eq!(fixture.server.sql(QUEUES), "1");

    run(&mut user, "COMMIT").await;
    connect(&fixture, |_| {}).await.expect("upgraded");
    assert_eq!(fixture.server.sql(QUEUES), "2");
}

#[tokio::test]
async fn a_role_that_owns_nothing_prepares_without_the_audit_table() {
    let fixture = Fixture::patient(Mode::Rows).await;
    fixture.server.sql(&format!("CREATE ROLE app LOGIN; {}", rights_sql(&Namespace::default(), "app")));
    fixture.server.sql("DROP TABLE leasehold.history");
    let backend = connect(&fixture, |config| config.user = "app".to_owned()).await.expect("connected");
    backend.prepare().await.expect("leases lack nothing");
    assert_eq!(fixture.server.sql(HAS_HISTORY), "f");
}

/// A subscriber stops at the first row of a table or column that it lacks.
#[tokio::test]
async fn published_tables_change_only_after_the_subscribers() {
    let fixture = Fixture::patient(Mode::Rows).await;
    let is_refused = |error: BackendError| {
        assert!(error.kind() == ErrorKind::ConfigInvalid && error.message().contains(READY), "{error}");
        assert!(error.message().contains("leasehold init"), "{error}");
    };
    fixture.server.sql("CREATE PUBLICATION everything FOR ALL TABLES");
    fixture.server.sql(&printed());
    fixture.server.sql(DROP_QUEUE);
    is_refused(connect(&fixture, |_| {}).await.expect_err("a new column"));
    fixture.server.try_sql(&printed()).expect_err("a new column");
    fixture.server.sql("DROP TABLE leasehold.history");
    is_refused(fixture.backend.create().await.expect_err("a new table"));
    let other = Namespace::new("other").expect("legal");
    is_refused(connect(&fixture, |config| config.namespace = other.clone()).await.expect_err("new tables"));
    assert_eq!([fixture.server.sql(QUEUES), fixture.server.sql(HAS_HISTORY)], ["0", "f"]);

    let confirmed = connect(&fixture, |config| config.options = Some(format!("-c {READY}"))).await;
    confirmed.expect("connected").prepare().await.expect("prepared");
    assert_eq!([fixture.server.sql(QUEUES), fixture.server.sql(HAS_HISTORY)], ["2", "t"]);
    // A publication of other tables is no obstacle.
    fixture
        .server
        .sql("DROP PUBLICATION everything; CREATE TABLE orders (); CREATE PUBLICATION app FOR TABLE orders");
    connect(&fixture, |config| config.namespace = other).await.expect("created");
}
