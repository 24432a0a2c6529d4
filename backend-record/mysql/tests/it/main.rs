//! Setup mistakes, privileges, TLS and `doctor`, on real servers.

mod combined;
mod growth;
mod recovery;

use std::sync::LazyLock;
use std::time::Duration;

use leasehold_backend_common::Secret;
use leasehold_core::{
    AcquireRequest, Attempt, BackendError, Effect, ErrorKind, Fenced, LeaseBackend, OwnerId, ReleaseRequest,
    RenewAnswer, Renewal, Token, Watchdog,
};
use leasehold_mysql::{MysqlConfig, Namespace, SslMode, rights_sql, schema_sql};
use leasehold_record::RecordBackend;
use leasehold_testkit::mysql::{MYSQL, MysqlServer};
use leasehold_testkit::proxy::{Action, Framing, Proxy, When};
use leasehold_testkit::tls::Pki;
use leasehold_testkit::{Scratch, SlowDisk, eventually};
use sqlx::{Connection, MySqlConnection};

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

fn is_mariadb() -> bool {
    std::env::var_os(MYSQL).is_none()
}

#[track_caller]
fn assert_refused<T: std::fmt::Debug>(result: Result<T, BackendError>, kind: ErrorKind, advice: &str) {
    let error = result.expect_err(advice);
    assert_eq!((error.kind(), error.effect()), (kind, Effect::None), "{error}");
    assert!(error.message().contains(advice), "{error}");
}

#[tokio::test]
async fn nothing_is_confirmed_by_a_write_that_is_visible_before_its_flush() {
    let flush = Duration::from_millis(100);
    SlowDisk::for_servers(flush).expect("a C compiler");
    let binlogs = ["--skip-log-bin", "--log-bin=log --binlog-do-db=other", "--log-bin=log"];
    for (binlog, repeats_write) in binlogs.into_iter().zip([true, true, false]) {
        // In `/dev/shm`, MariaDB maps its log and never flushes it.
        let options: Vec<_> =
            binlog.split(' ').chain(["--server-id=1", "--sync-binlog=1"]).map(String::from).collect();
        let server = MysqlServer::start_in(Scratch::new(), &options).expect("a server");
        let backend = connect(&config(&server, "flush")).await.expect("connected");
        let rival = connect(&config(&server, "flush")).await.expect("connected");
        leasehold_conformance::fixtures::repeat_waits_for_the_flush(&backend, &rival, flush).await;

        let (fenced, name) = (rival.facets().fenced.expect("offered"), "repeated".parse().expect("legal"));
        for _ in 0..2 {
            assert_eq!(fenced.advance(&name, Token::FIRST).await.expect("an answer"), Fenced::Accepted);
        }
        let padded =
            server.sql("SELECT name FROM flush_records WHERE name LIKE '%repeated' AND RIGHT(body, 1) = ' '");
        assert_eq!(!padded.is_empty(), repeats_write, "{binlog}");
    }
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
    backend.facets().examine.expect("offered").examine().await.expect("examined");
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
async fn a_table_whose_key_does_not_identify_a_name_is_refused() {
    for (namespace, change) in [
        ("keyless", "DROP PRIMARY KEY"),
        ("wide", "ADD tenant INT NOT NULL DEFAULT 0, DROP PRIMARY KEY, ADD PRIMARY KEY (name, tenant)"),
        ("text", "MODIFY name VARCHAR(519) NOT NULL"),
    ] {
        let config = config(&SERVER, namespace);
        SERVER.sql(&format!("{} ALTER TABLE {namespace}_records {change}", schema_sql(&config.namespace)));
        assert_refused(connect(&config).await, ErrorKind::Corrupt, "primary key");
    }
}

#[tokio::test]
async fn a_table_that_is_dropped_under_a_client_is_not_recreated() {
    let link = Proxy::start(SERVER.addr(), Framing::Reads).expect("a proxy");
    let mut config = config(&SERVER, "dropped");
    config.port = link.port();
    let (backend, request) = (connect(&config).await.expect("connected"), request());
    SERVER.sql("DROP TABLE dropped_records");
    assert_refused(backend.inspect(&request.name).await, ErrorKind::ConfigInvalid, "leasehold init");
    // Nor on a new connection.
    link.cut();
    assert_refused(backend.acquire(&request).await, ErrorKind::ConfigInvalid, "leasehold init");
    assert_eq!(SERVER.sql("SHOW TABLES LIKE 'dropped%'"), "");
    backend.facets().admin.expect("offered").prepare().await.expect("created");
    assert!(matches!(backend.acquire(&request).await, Ok(Attempt::Granted(_))));
}

#[tokio::test]
async fn a_statement_stops_waiting_for_a_lock_before_the_client_gives_up() {
    let mut config = config(&SERVER, "locked");
    config.op_timeout = Duration::from_millis(2900);
    let backend = connect(&config).await.expect("connected");
    let mut other =
        MySqlConnection::connect(&format!("mysql://root@{}/app", SERVER.addr())).await.expect("a session");
    for lock in ["BEGIN; SELECT * FROM locked_records FOR UPDATE", "LOCK TABLES locked_records READ"] {
        sqlx::raw_sql(lock).execute(&mut other).await.expect(lock);
        assert_refused(backend.acquire(&request()).await, ErrorKind::Unavailable, "has locked");
    }
}

#[tokio::test]
async fn an_acquire_takes_two_requests_and_still_sees_a_floor_that_is_raised_between_them() {
    let link = Proxy::start(SERVER.addr(), Framing::Reads).expect("a proxy");
    let mut config = config(&SERVER, "twice");
    let other = connect(&config).await.expect("connected");
    (config.port, config.ssl_mode) = (link.port(), Some(SslMode::Disable));
    let backend = connect(&config).await.expect("connected");
    let requests = link.always(When::request().containing("twice_records"), Action::Watch);
    // The first one inserts the row, and the second one updates it.
    for _ in 0..2 {
        let (request, before) = (request(), requests.hits());
        assert!(matches!(backend.acquire(&request).await, Ok(Attempt::Granted(_))));
        assert_eq!(requests.hits() - before, 2);
        backend.release(&ReleaseRequest::new(request.claim(), request.sent_at)).await.expect("released");
    }

    let link = Proxy::start(SERVER.addr(), Framing::Reads).expect("a proxy");
    config.port = link.port();
    let backend = connect(&config).await.expect("connected");
    let write = link.once(When::request().containing("UPDATE `twice_records`"), Action::Hold);
    let (request, floor) = (request(), Token::from_parts(1, 1).expect("a token"));
    let raise = async {
        while write.hits() == 0 {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        other.facets().admin.expect("offered").raise_floor(None, floor).await.expect("raised");
        write.release();
    };
    let both = async { tokio::join!(backend.acquire(&request), raise).0 };
    let attempt = tokio::time::timeout(Duration::from_secs(60), both).await.expect("the write is held");
    assert!(matches!(&attempt, Ok(Attempt::Granted(grant)) if grant.token > floor), "{attempt:?}");
}

#[tokio::test]
async fn a_batch_takes_two_statements_and_a_locked_row_fails_only_its_own_renewal() {
    let link = Proxy::start(SERVER.addr(), Framing::Reads).expect("a proxy");
    let mut config = config(&SERVER, "batch");
    (config.port, config.ssl_mode) = (link.port(), Some(SslMode::Disable));
    config.op_timeout = Duration::from_millis(2900);
    let (backend, mut renewals) = (connect(&config).await.expect("connected"), Vec::new());
    for name in 0..4 {
        let mut request = request();
        request.name = name.to_string().parse().expect("a name");
        let Ok(Attempt::Granted(grant)) = backend.acquire(&request).await else { panic!("{name} is free") };
        renewals.push(Renewal::new(grant.claim(), request.store_ttl, request.sent_at));
    }
    let renewed = async || {
        let answers = backend.renew(&renewals).await;
        answers.iter().map(|answer| matches!(answer, Ok(RenewAnswer::Renewed { .. }))).collect::<Vec<_>>()
    };
    let statements = link.always(When::request().containing("batch_records"), Action::Delay(Duration::ZERO));
    assert_eq!((renewed().await, statements.hits()), (vec![true; 4], 2));

    let logins = link.always(When::request().containing("SET autocommit"), Action::Delay(Duration::ZERO));
    let mut other =
        MySqlConnection::connect(&format!("mysql://root@{}/app", SERVER.addr())).await.expect("a session");
    let lock = "BEGIN; SELECT * FROM batch_records WHERE name = 'lease/2' FOR UPDATE";
    sqlx::raw_sql(lock).execute(&mut other).await.expect(lock);
    for _ in 0..2 {
        assert_eq!(renewed().await, [true, true, false, true]);
    }
    assert!(logins.hits() <= 3, "four writes need four connections, and each survives its lock timeout");
}

#[tokio::test]
async fn the_first_login_may_take_longer_than_a_call() {
    let link = Proxy::start(SERVER.addr(), Framing::Reads).expect("a proxy");
    let delay =
        link.always(When::request().containing("SET autocommit"), Action::Delay(Duration::from_secs(3)));
    let mut config = config(&SERVER, "slow");
    (config.port, config.ssl_mode, config.op_timeout) =
        (link.port(), Some(SslMode::Disable), MysqlConfig::OP_TIMEOUT);
    connect(&config).await.expect("connected");
    assert_eq!(delay.hits(), 1);
    config.connect_timeout = Duration::from_millis(200);
    assert_refused(connect(&config).await, ErrorKind::Timeout, "connect_timeout");
}

#[tokio::test]
async fn a_locked_account_and_an_expired_password_are_not_retryable() {
    for (user, state, advice) in
        [("barred", "ACCOUNT LOCK", "unlock"), ("stale", "PASSWORD EXPIRE", "a new one")]
    {
        SERVER.sql(&format!(
            "CREATE USER {user}@localhost IDENTIFIED BY 'p' {state}; GRANT ALL ON app.* TO {user}@localhost"
        ));
        let mut config = config(&SERVER, "account");
        (config.user, config.password) = (user.to_owned(), Some(Secret::new("p")));
        assert_refused(connect(&config).await, ErrorKind::PermissionDenied, advice);
    }
}

#[tokio::test]
async fn a_login_passes_doctor_only_if_it_works_without_the_servers_cache() {
    SERVER.sql("CREATE USER cached@localhost IDENTIFIED BY 'p'; GRANT ALL ON app.* TO cached@localhost");
    let mut config = config(&SERVER, "cached");
    (config.user, config.password) = ("cached".to_owned(), Some(Secret::new("p")));
    // The last login of the first round fills the cache for the second.
    for (mode, needs_cache) in [(SslMode::Prefer, false), (SslMode::Disable, !is_mariadb())] {
        config.ssl_mode = Some(mode);
        let backend = connect(&config).await.expect("connected");
        let findings = backend.facets().examine.expect("offered").examine().await.expect("examined");
        assert_eq!(findings.iter().any(|finding| finding.diagnosis.id == "LH707"), needs_cache, "{mode:?}");
        // It empties the cache, as a restart does.
        SERVER.sql("FLUSH PRIVILEGES");
        if needs_cache {
            assert_refused(connect(&config).await, ErrorKind::ConfigInvalid, "needs TLS");
        } else {
            connect(&config).await.expect("connected again");
        }
    }
}

/// A trigger stands in for ProxySQL.
#[tokio::test]
async fn a_proxy_that_splits_reads_from_writes_is_refused_with_advice() {
    let backend = connect(&config(&SERVER, "pinned")).await.expect("connected");
    SERVER.sql(
        "CREATE TRIGGER pinned BEFORE INSERT ON pinned_records FOR EACH ROW \
         SIGNAL SQLSTATE '45000' SET MYSQL_ERRNO = 9006, MESSAGE_TEXT = 'connection is locked to hostgroup 1'",
    );
    assert_refused(backend.acquire(&request()).await, ErrorKind::ConfigInvalid, "query rule");
}

/// The server has a member's settings, but no peers.
#[tokio::test]
async fn a_member_of_a_cluster_with_several_primaries_is_refused() {
    let options: &[&str] = match is_mariadb() {
        true => &["--wsrep-on=ON"],
        false => &[
            "--plugin-load-add=group_replication.so",
            "--group-replication-start-on-boot=OFF",
            "--group-replication-group-name=aaaaaaaa-aaaa-aaaa-aaaa-aaaaaaaaaaaa",
            "--group-replication-single-primary-mode=OFF",
        ],
    };
    let server =
        MysqlServer::start(&options.iter().map(ToString::to_string).collect::<Vec<_>>()).expect("a server");
    assert_refused(connect(&config(&server, "leasehold")).await, ErrorKind::Unsupported, "single primary");
    assert_eq!(server.sql("SHOW TABLES"), "");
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
    // With a socket, the host is only the name that the certificate must have.
    let mut misnamed = config.clone();
    (misnamed.socket, misnamed.host) = (Some(SERVER.socket()), "elsewhere.invalid".to_owned());
    assert_refused(connect(&misnamed).await, ErrorKind::ConfigInvalid, "not valid for name");

    SERVER.sql("CREATE USER certified@localhost REQUIRE X509; GRANT SELECT ON app.* TO certified@localhost");
    config.user = "certified".to_owned();
    assert_refused(connect(&config).await, ErrorKind::PermissionDenied, "TLS");
    (config.tls.cert, config.tls.key) = (Some(PKI.client().cert), Some(PKI.client().key));
    connect(&config).await.expect("accepted");
}

#[tokio::test]
async fn a_read_only_server_is_refused_and_weak_settings_are_reported() {
    let options = ["--log-bin=log", "--sync-binlog=1", "--server-id=2"].map(String::from);
    let server = MysqlServer::start(&options).expect("a server");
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
    server.sql("SET GLOBAL max_connections = 12");
    let mut crowd = Vec::new();
    for _ in 0..8 {
        crowd.push(connect(&config).await.expect("connected"));
    }
    let small = connect(&config).await.expect("connected");
    assert_eq!(ids().await, ["LH701", "LH703", "LH704", "LH702"]);
    server.sql("SET GLOBAL max_connections = 100");
    drop(crowd);

    let (fenced, name) = (small.facets().fenced.expect("offered"), "large".parse().expect("a name"));
    let put = async |key: u32| fenced.put(&name, &key.to_string(), &vec![0; 64_000], Token::FIRST).await;
    for key in 0..12 {
        put(key).await.expect("below 1 MiB");
    }
    assert_refused(put(12).await, ErrorKind::ConfigInvalid, "max_allowed_packet");

    if is_mariadb() {
        let port = server.addr().port();
        SERVER.sql(&format!(
            "CHANGE MASTER TO MASTER_HOST = '127.0.0.1', MASTER_PORT = {port}, MASTER_USER = 'root'; START SLAVE IO_THREAD"
        ));
        let replicas = || server.sql("SHOW GLOBAL STATUS LIKE 'Slaves_connected'");
        eventually(Duration::from_secs(20), "a replica connects", || replicas().ends_with('1').then_some(()));
        assert!(ids().await.contains(&"LH705"));
        SERVER.sql("STOP SLAVE");
        // MariaDB has no certificate of its own.
        let mut encrypted = config.clone();
        encrypted.ssl_mode = Some(SslMode::Require);
        assert_refused(
            connect(&encrypted).await,
            ErrorKind::ConfigInvalid,
            "does not support TLS: enable it",
        );
    }

    // `root` could still write.
    server.sql("SET GLOBAL read_only = 1");
    assert_refused(backend.acquire(&request()).await, ErrorKind::Unavailable, "read-only");
    config.namespace = Namespace::new("replica").expect("legal");
    assert_refused(connect(&config).await, ErrorKind::Unavailable, "read-only");
    assert_eq!(server.sql("SHOW TABLES LIKE 'replica%'"), "");
    server.sql("SET GLOBAL read_only = 0");
    assert!(matches!(backend.acquire(&request()).await, Ok(Attempt::Granted(_))));
}
