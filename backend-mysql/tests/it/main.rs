//! Setup mistakes, privileges, TLS and `doctor`, on real servers.

use std::sync::LazyLock;
use std::time::Duration;

use leasehold_backend_common::Secret;
use leasehold_core::{
    AcquireRequest, Attempt, BackendError, Effect, ErrorKind, LeaseBackend, OwnerId, ReleaseRequest, Watchdog,
};
use leasehold_mysql::{MysqlConfig, Namespace, SslMode, rights_sql, schema_sql};
use leasehold_record::RecordBackend;
use leasehold_testkit::mysql::MysqlServer;
use leasehold_testkit::tls::Pki;

static WATCHDOG: LazyLock<Watchdog> = LazyLock::new(|| Watchdog::start().expect("a watchdog"));
static PKI: LazyLock<Pki> = LazyLock::new(|| Pki::new().expect("certificates"));
/// With TLS, and with defaults that a client must override.
static SERVER: LazyLock<MysqlServer> = LazyLock::new(|| {
    let files = [("ca", PKI.ca()), ("cert", PKI.server().cert), ("key", PKI.server().key)];
    let mut options = Vec::from(files.map(|(name, file)| format!("--ssl-{name}={}", file.display())));
    options.extend(["--autocommit=0", "--sql-mode=ANSI"].map(String::from));
    MysqlServer::start(&options).expect("a server")
});

fn config(server: &MysqlServer, namespace: &str) -> MysqlConfig {
    let mut config = MysqlConfig::new("127.0.0.1", "app", "root");
    (config.port, config.namespace) = (server.addr().port(), Namespace::new(namespace).expect("legal"));
    (config.connect_timeout, config.op_timeout) = (Duration::from_secs(20), Duration::from_secs(20));
    config
}

async fn connect(config: &MysqlConfig) -> Result<RecordBackend, BackendError> {
    leasehold_mysql::connect(config.clone(), WATCHDOG.context()).await
}

fn request() -> AcquireRequest {
    let name = "job".parse().expect("a name");
    AcquireRequest::new(name, OwnerId::random(), Duration::from_secs(600), WATCHDOG.context().now())
}

#[track_caller]
fn assert_refused<T: std::fmt::Debug>(result: Result<T, BackendError>, kind: ErrorKind, advice: &str) {
    let error = result.expect_err(advice);
    assert_eq!((error.kind(), error.effect()), (kind, Effect::None), "{error}");
    assert!(error.message().contains(advice), "{error}");
}

#[tokio::test]
async fn the_printed_statements_suffice_and_a_missing_privilege_is_named() {
    let mut config = config(&SERVER, "least");
    (config.user, config.password) = ("least".to_owned(), Some(Secret::new("p@ss word")));
    SERVER.sql("CREATE USER least@localhost IDENTIFIED BY 'p@ss word'");
    assert_refused(connect(&config).await, ErrorKind::PermissionDenied, "init --print");
    SERVER.sql(&(schema_sql(&config.namespace) + &rights_sql(&config.namespace, "least@localhost")));
    let (backend, request) = (connect(&config).await.expect("connected"), request());
    assert!(matches!(backend.acquire(&request).await, Ok(Attempt::Granted(_))));
    // Another session sees it, although the server's default is not to commit.
    assert_eq!(SERVER.sql("SELECT name FROM least_records"), "lease/job");
    backend.release(&ReleaseRequest::new(request.claim(), request.sent_at)).await.expect("released");
    let admin = backend.facets().admin.expect("offered");
    admin.prepare().await.expect("nothing to create");
    assert_eq!(admin.collect_garbage().await.expect("collected"), 1);

    SERVER.sql("REVOKE INSERT ON least_records FROM least@localhost");
    assert_refused(backend.acquire(&request).await, ErrorKind::PermissionDenied, "INSERT");
    config.password = Some(Secret::new("wrong"));
    assert_refused(connect(&config).await, ErrorKind::PermissionDenied, "password");
}

#[tokio::test]
async fn a_missing_database_or_table_and_a_foreign_one_are_refused() {
    let mut missing = config(&SERVER, "missing");
    missing.creates_table = false;
    assert_refused(connect(&missing).await, ErrorKind::ConfigInvalid, "leasehold init");
    assert_eq!(SERVER.sql("SHOW TABLES LIKE 'missing%'"), "");
    missing.database = "absent".to_owned();
    assert_refused(connect(&missing).await, ErrorKind::ConfigInvalid, "does not exist");
    SERVER.sql("CREATE TABLE other_records (id INT)");
    assert_refused(connect(&config(&SERVER, "other")).await, ErrorKind::Corrupt, "another namespace");
}

#[tokio::test]
async fn a_foreign_row_is_refused_and_unchanged() {
    let backend = connect(&config(&SERVER, "row")).await.expect("connected");
    SERVER.sql("INSERT INTO row_records VALUES ('lease/job', '1', 'mine'); COMMIT");
    assert_refused(backend.acquire(&request()).await, ErrorKind::Corrupt, "not written by leasehold");
    assert_eq!(SERVER.sql("SELECT body FROM row_records"), "mine");
}

#[tokio::test]
async fn the_server_is_verified_and_the_client_can_prove_itself() {
    let mut config = config(&SERVER, "tls");
    config.ssl_mode = Some(SslMode::VerifyFull);
    assert_refused(connect(&config).await, ErrorKind::ConfigInvalid, "tls_ca");
    config.tls.ca = Some(PKI.foreign_ca());
    assert_refused(connect(&config).await, ErrorKind::ConfigInvalid, "tls_ca");
    config.tls.ca = Some(PKI.ca());
    connect(&config).await.expect("trusted");

    SERVER.sql("CREATE USER certified@localhost REQUIRE X509; GRANT SELECT ON app.* TO certified@localhost");
    config.user = "certified".to_owned();
    assert_refused(connect(&config).await, ErrorKind::PermissionDenied, "TLS");
    (config.tls.cert, config.tls.key) = (Some(PKI.client().cert), Some(PKI.client().key));
    connect(&config).await.expect("accepted");
}

#[tokio::test]
async fn a_read_only_server_is_refused_and_doctor_reports_weak_settings() {
    let server = MysqlServer::start(&[]).expect("a server");
    let mut config = config(&server, "leasehold");
    (config.socket, config.port) = (Some(server.socket()), 0);
    let backend = connect(&config).await.expect("connected");
    let ids = async || {
        let findings = backend.facets().examine.expect("offered").examine().await.expect("examined");
        findings.iter().map(|finding| finding.diagnosis.id).collect::<Vec<_>>()
    };
    assert_eq!(ids().await, [""; 0]);
    server.sql(
        "SET GLOBAL innodb_flush_log_at_trx_commit = 2, GLOBAL max_allowed_packet = 1048576; \
         ALTER TABLE leasehold_records ENGINE=MyISAM",
    );
    assert_eq!(ids().await, ["LH701", "LH703", "LH702"]);

    // `root` could still write.
    server.sql("SET GLOBAL read_only = 1");
    assert_refused(backend.acquire(&request()).await, ErrorKind::Unavailable, "read-only");
    assert_refused(connect(&config).await, ErrorKind::Unavailable, "read-only");
    server.sql("SET GLOBAL read_only = 0");
    assert!(matches!(backend.acquire(&request()).await, Ok(Attempt::Granted(_))));
}
