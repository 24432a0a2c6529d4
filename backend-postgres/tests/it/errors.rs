//! Wrong settings, missing rights and sick servers: typed errors that say what to do and hide what is secret.

use std::net::TcpListener;
use std::time::Duration;

use leasehold_core::{BackendError, Effect, ErrorKind, LeaseAdmin, LeaseBackend, RenewAnswer, Watchdog};
use leasehold_postgres::{
    Host, Namespace, Pooler, PostgresBackend, PostgresConfig, SchemaMode, Secret, SslMode, rights_sql,
    schema_sql,
};
use leasehold_testkit::Port;
use leasehold_testkit::postgres::{PostgresOptions, PostgresServer};
use leasehold_testkit::tls::Pki;

use crate::support;
use crate::support::*;

/// A wrong setting is told within this, and never hangs.
const AT_ONCE: Duration = Duration::from_secs(10);
const PASSWORD: &str = "s3ntinel-p@ss w\u{f6}rd%#/";

async fn connect(config: PostgresConfig) -> Result<PostgresBackend, BackendError> {
    // Outlives every backend of this process.
    let watchdog = Watchdog::global().expect("a watchdog");
    let connecting = PostgresBackend::connect(config, watchdog.context());
    tokio::time::timeout(AT_ONCE, connecting).await.expect("it answers in time")
}

async fn refused(config: PostgresConfig) -> BackendError {
    let error = connect(config).await.expect_err("refused");
    assert_eq!(error.effect(), Effect::None, "{error}");
    let shown = format!("{error} {error:?} {:?}", std::error::Error::source(&error).map(ToString::to_string));
    assert!(!shown.contains("s3ntinel"), "{shown}");
    error
}

#[track_caller]
fn says(error: &BackendError, kind: ErrorKind, word: &str) {
    assert!(error.kind() == kind && error.message().contains(word), "not {kind:?} with {word:?}: {error:?}");
}

fn server(options: PostgresOptions) -> PostgresServer {
    options.start().expect("apt-get install postgresql")
}

/// A server that dies, or a proxy without one, closes the connection before it answers the request for TLS.
#[tokio::test]
async fn a_connection_that_ends_in_the_handshake_is_an_outage() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let port = listener.local_addr().expect("bound").port();
    // Ends with the test program.
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            // The whole request: what is left unread makes the end a reset.
            let _ = std::io::Read::read_exact(&mut stream, &mut [0; 8]);
        }
    });
    let mut config = PostgresConfig::new(Host::Tcp { host: "127.0.0.1".to_owned(), port }, "d", "u");
    config.ssl_mode = Some(SslMode::Require);
    says(&refused(config).await, ErrorKind::Unavailable, "closed the connection");
}

/// A server that cannot fork answers the request for TLS with an error message.
#[tokio::test]
async fn an_error_before_the_handshake_is_an_outage() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let mut config = config(listener.local_addr().expect("bound"));
    // Ends with the test program.
    std::thread::spawn(move || {
        use std::io::{Read, Write};
        for mut stream in listener.incoming().flatten() {
            let _ = stream.write_all(b"Ecould not fork new process for connection\n\0");
            let _ = stream.read_to_end(&mut Vec::new());
        }
    });
    let pki = Pki::new().expect("certificates");
    for ca in [None, Some(pki.ca())] {
        config.tls.ca = ca;
        says(&refused(config.clone()).await, ErrorKind::Unavailable, "its log");
    }
}

/// What is not there, or is something else, says so.
#[tokio::test]
async fn addresses() {
    let tcp = |host: &str, port| PostgresConfig::new(Host::Tcp { host: host.to_owned(), port }, "d", "u");
    // An empty label: refused without asking a name server (RFC 1035).
    let mut nowhere = tcp("store..invalid", 5432);
    nowhere.ssl_mode = Some(SslMode::Disable);
    says(&refused(nowhere).await, ErrorKind::Unavailable, "no address");
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let port = listener.local_addr().expect("bound").port();
    // Ends with the test program.
    std::thread::spawn(move || {
        use std::io::{Read, Write};
        for mut stream in listener.incoming().flatten() {
            // No message of PostgreSQL's begins so.
            let _ = stream.write_all(&[0xff; 64]);
            let _ = stream.read_to_end(&mut Vec::new());
        }
    });
    for mode in [SslMode::Disable, SslMode::Require] {
        let mut wrong = tcp("127.0.0.1", port);
        wrong.ssl_mode = Some(mode);
        says(&refused(wrong).await, ErrorKind::ConfigInvalid, "PostgreSQL's protocol");
    }
    let closed = Port::pick().expect("a port");
    says(&refused(tcp("127.0.0.1", closed.number())).await, ErrorKind::Unavailable, "connection was refused");
    let dir = std::env::temp_dir();
    let socket = PostgresConfig::new(Host::Unix { dir, port: 1 }, "d", "u");
    says(&refused(socket).await, ErrorKind::Unavailable, "socket");
}

/// B81: passwords of all kinds are sent as they are; wrong ones are refused, and never shown.
#[tokio::test]
async fn logins() {
    for method in ["scram-sha-256", "md5", "password"] {
        let options = PostgresOptions::new()
            .access(format!("host all all 127.0.0.1/32 {method}"))
            .set("password_encryption", if method == "md5" { "md5" } else { "scram-sha-256" });
        let server = server(options);
        server.sql(&format!("CREATE ROLE app LOGIN SUPERUSER PASSWORD '{PASSWORD}'"));
        let mut login = config(server.addr());
        (login.user, login.password) = ("app".to_owned(), Some(Secret::new(PASSWORD)));
        grant(&connect(login.clone()).await.expect("let in"), "n", TTL).await;
        login.password = Some(Secret::new("s3ntinel-wrong"));
        says(&refused(login.clone()).await, ErrorKind::PermissionDenied, "role and password");
        (login.user, login.password) = ("nobody".to_owned(), Some(Secret::new(PASSWORD)));
        says(&refused(login.clone()).await, ErrorKind::PermissionDenied, "role and password");
        (login.user, login.database) = ("app".to_owned(), "elsewhere".to_owned());
        says(&refused(login).await, ErrorKind::ConfigInvalid, "no such database");
        // The socket of the server asks nobody for a password.
        let dir = server.socket_dir().to_owned();
        let mut socket = PostgresConfig::new(Host::Unix { dir, port: server.port() }, "postgres", "postgres");
        socket.namespace = Namespace::new("socket").expect("legal");
        grant(&connect(socket).await.expect("let in"), "n", TTL).await;
        let log = server.log();
        assert!(!log.contains("s3ntinel"), "the server's log has a password");
    }
}

/// TLS: what is checked, and what does not fit, each with its own words.
#[tokio::test]
async fn encryption() {
    let pki = Pki::new().expect("certificates");
    let plain = server(PostgresOptions::new());
    let mut config = config(plain.addr());
    config.ssl_mode = Some(SslMode::Require);
    says(&refused(config.clone()).await, ErrorKind::ConfigInvalid, "offers no TLS");
    config.ssl_mode = Some(SslMode::Prefer);
    connect(config).await.expect("it need not be encrypted");

    let with = |identity: &leasehold_testkit::tls::Identity| {
        let options = PostgresOptions::new().tls(&pki, identity).access("hostssl all all 127.0.0.1/32 trust");
        let server = server(options);
        let mut config = support::config(server.addr());
        config.tls.ca = Some(pki.ca());
        (server, config)
    };
    let (good, mut config) = with(&pki.server());
    for mode in [None, Some(SslMode::VerifyCa), Some(SslMode::Require)] {
        config.ssl_mode = mode;
        let backend = connect(config.clone()).await.expect("trusted");
        grant(&backend, &format!("{mode:?}"), TTL).await;
        backend.waiter(&request("n", TTL)).await.expect("listening");
        // While it is connected.
        let encrypted = good.sql(
            "SELECT bool_and(ssl) FROM pg_stat_ssl JOIN pg_stat_activity USING (pid) WHERE application_name LIKE 'leasehold%'",
        );
        assert_eq!(encrypted, "t", "{mode:?}");
    }
    (config.ssl_mode, config.tls.ca) = (Some(SslMode::Disable), None);
    says(&refused(config.clone()).await, ErrorKind::PermissionDenied, "pg_hba.conf");
    config.ssl_mode = Some(SslMode::VerifyFull);
    says(&refused(config.clone()).await, ErrorKind::ConfigInvalid, "tls_ca");
    config.tls.ca = Some("/nowhere/ca.pem".into());
    says(&refused(config).await, ErrorKind::Unavailable, "PEM");

    for (identity, word) in [
        (pki.expired_server(), "expired"),
        (pki.wrong_host_server(), "host name"),
        (pki.foreign_server(), "tls_ca"),
    ] {
        let (_server, config) = with(&identity);
        says(&refused(config).await, ErrorKind::ConfigInvalid, word);
    }

    // Client certificates: the common name is the role's.
    let options = PostgresOptions::new()
        .tls(&pki, &pki.server())
        .access("hostssl all all 127.0.0.1/32 trust clientcert=verify-ca");
    let strict = server(options);
    let mut config = support::config(strict.addr());
    config.tls.ca = Some(pki.ca());
    says(&refused(config.clone()).await, ErrorKind::PermissionDenied, "certificate");
    let client = pki.client();
    (config.tls.cert, config.tls.key) = (Some(client.cert), Some(client.key));
    connect(config.clone()).await.expect("let in");
    let foreign = pki.foreign_client();
    (config.tls.cert, config.tls.key) = (Some(foreign.cert), Some(foreign.key));
    let error = refused(config).await;
    assert_eq!(error.kind(), ErrorKind::PermissionDenied, "{error}");
}

/// Under the printed rights everything works; each right that is taken away is named when connecting.
#[tokio::test]
async fn rights() {
    let server = server(PostgresOptions::new());
    let namespace = Namespace::new("jobs").expect("legal");
    server.sql("CREATE ROLE \"the app\" LOGIN");
    let mut config = config(server.addr());
    (config.user, config.namespace) = ("the app".to_owned(), namespace.clone());
    // It may make nothing, and is told whom to ask.
    says(&refused(config.clone()).await, ErrorKind::PermissionDenied, "leasehold init");
    config.schema = SchemaMode::Refuse;
    says(&refused(config.clone()).await, ErrorKind::ConfigInvalid, "leasehold init");
    server.sql(&schema_sql(&namespace));
    server.sql(&schema_sql(&namespace));
    says(&refused(config.clone()).await, ErrorKind::PermissionDenied, "USAGE on schema jobs");
    server.sql(&rights_sql(&namespace, "the app"));
    let backend = connect(config.clone()).await.expect("let in");
    let held = grant(&backend, "n", TTL).await;
    assert!(backend.waiter(&request("n", TTL)).await.is_ok());
    for (right, table) in [
        ("SELECT", "leases"),
        ("INSERT", "leases"),
        ("UPDATE", "leases"),
        ("DELETE", "leases"),
        ("SELECT", "locks"),
        ("INSERT", "locks"),
        ("UPDATE", "locks"),
        ("DELETE", "locks"),
        ("SELECT", "meta"),
        ("UPDATE", "meta"),
        ("SELECT", "fence"),
        ("INSERT", "fence"),
        ("UPDATE", "fence"),
        ("SELECT", "fence_values"),
        ("INSERT", "fence_values"),
        ("UPDATE", "fence_values"),
        ("DELETE", "fence_values"),
    ] {
        server.sql(&format!("REVOKE {right} ON jobs.{table} FROM \"the app\""));
        says(&refused(config.clone()).await, ErrorKind::PermissionDenied, &format!("{right} on {table}"));
        server.sql(&format!("GRANT {right} ON jobs.{table} TO \"the app\""));
    }
    // What is taken away while it runs is named by the server, and nothing is done.
    server.sql("REVOKE INSERT ON jobs.leases FROM \"the app\"");
    let error = try_attempt(&backend, &request("m", TTL)).await.expect_err("no right");
    says(&error, ErrorKind::PermissionDenied, "leases");
    assert_eq!(error.effect(), Effect::None);
    assert!(matches!(renew(&backend, &held).await, RenewAnswer::Renewed { .. }), "what is held is kept");
    server.sql("GRANT INSERT ON jobs.leases TO \"the app\"");
    release(&backend, &held).await;
}

/// Tables that are newer, altered or gone, and floors that are none.
#[tokio::test]
async fn schemas() {
    let fixture = Fixture::new().await;
    let held = grant(&fixture.backend, "n", TTL).await;
    fixture.server.sql("UPDATE leasehold.meta SET value = 99 WHERE key = 'schema'");
    says(&refused(config(fixture.server.addr())).await, ErrorKind::ConfigInvalid, "version 99");
    fixture.server.sql("UPDATE leasehold.meta SET value = 1 WHERE key = 'schema'");

    for damage in [
        "UPDATE leasehold.meta SET value = -1 WHERE key = 'floor'",
        "DELETE FROM leasehold.meta WHERE key = 'floor'",
    ] {
        fixture.server.sql(damage);
        let error = try_attempt(&fixture.backend, &request("m", TTL)).await.expect_err("no floor");
        says(&error, ErrorKind::Corrupt, "floor");
        assert_eq!(fixture.field("m", "token"), "", "granted without a floor");
        let error = fixture.backend.raise_epoch().await.expect_err("no floor");
        says(&error, ErrorKind::Corrupt, "floor");
        assert!(
            matches!(renew(&fixture.backend, &held).await, RenewAnswer::Renewed { .. }),
            "what is held is kept"
        );
    }
    // The row that is gone is made anew, above every token that is there.
    fixture.backend.prepare().await.expect("mended");
    assert!(grant(&fixture.backend, "m", TTL).await.token > held.token);

    fixture.server.sql("DROP TABLE leasehold.leases");
    let error = try_attempt(&fixture.backend, &request("m", TTL)).await.expect_err("no table");
    says(&error, ErrorKind::ConfigInvalid, "leasehold init");
    assert_eq!(error.effect(), Effect::None);
    fixture.backend.prepare().await.expect("mended");
    let again = grant(&fixture.backend, "n", TTL).await;
    assert!(again.token > held.token);
    // Many programs start on a new database at once.
    fixture.server.sql("DROP SCHEMA leasehold CASCADE");
    let starts: Vec<_> = (0..8).map(|_| tokio::spawn(connect(config(fixture.server.addr())))).collect();
    for start in starts {
        start.await.expect("no panic").expect("connected");
    }
}

/// Servers that cannot keep leases, and roles whose settings would be in the way.
#[tokio::test]
async fn servers() {
    let standby = server(PostgresOptions::new().standby());
    says(&refused(config(standby.addr())).await, ErrorKind::Unavailable, "primary");
    // One that recovers takes nobody in.
    let recovering = server(PostgresOptions::new().standby().set("hot_standby", "off"));
    says(&refused(config(recovering.addr())).await, ErrorKind::Unavailable, "recovering");
    // Of several hosts the primary is found, wherever it is in the list.
    let primary = server(PostgresOptions::new());
    let mut both = config(standby.addr());
    both.hosts.push(Host::Tcp { host: "127.0.0.1".to_owned(), port: primary.port() });
    grant(&connect(both).await.expect("found"), "n", TTL).await;

    primary.sql("CREATE DATABASE latin TEMPLATE template0 ENCODING 'LATIN1' LOCALE 'C'");
    let mut latin = config(primary.addr());
    latin.database = "latin".to_owned();
    says(&refused(latin).await, ErrorKind::ConfigInvalid, "UTF8");

    primary
        .sql("CREATE ROLE reader LOGIN SUPERUSER; ALTER ROLE reader SET default_transaction_read_only = on");
    let mut reader = config(primary.addr());
    reader.user = "reader".to_owned();
    says(&refused(reader).await, ErrorKind::ConfigInvalid, "default_transaction_read_only");

    // B59: what is set for the role is for its other programs.
    primary.sql(
        "CREATE ROLE hasty LOGIN SUPERUSER; ALTER ROLE hasty SET statement_timeout = '1ms';
         ALTER ROLE hasty SET lock_timeout = '1ms'; ALTER ROLE hasty SET idle_session_timeout = '1ms';
         ALTER ROLE hasty SET idle_in_transaction_session_timeout = '1ms';
         ALTER ROLE hasty SET synchronous_commit = off",
    );
    let mut hasty = config(primary.addr());
    (hasty.user, hasty.namespace) = ("hasty".to_owned(), Namespace::new("hasty").expect("legal"));
    let backend = connect(hasty).await.expect("connect");
    let held = grant(&backend, "n", TTL).await;
    tokio::time::sleep(Duration::from_millis(50)).await;
    assert!(matches!(renew(&backend, &held).await, RenewAnswer::Renewed { .. }));
    release(&backend, &held).await;
}

/// A server whose commits do not wait for its standby is overruled: a failover would forget what was granted.
#[tokio::test]
async fn a_grant_waits_for_the_standby_whatever_is_set() {
    for (setting, pooler) in [("off", Pooler::None), ("local", Pooler::None), ("local", Pooler::Transaction)]
    {
        // A standby that never comes: whoever waits for it has no answer.
        let options = PostgresOptions::new()
            .set("synchronous_standby_names", "nobody")
            .set("synchronous_commit", setting);
        let server = server(options);
        server.sql(&schema_sql(&Namespace::default()));
        let mut config = config(server.addr());
        (config.pooler, config.op_timeout) = (pooler, Duration::from_millis(500));
        let backend = connect(config).await.expect("connect");
        let waiting = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep'";
        let mut tried = 0;
        until("a grant waits for the standby", SOON, async || {
            tried += 1;
            let answer = try_attempt(&backend, &request(&format!("n{tried}"), TTL)).await;
            (answer.is_err() && server.sql(waiting) != "0").then_some(())
        })
        .await;
    }
}

/// The server has no connection left: told when connecting; what is held is still renewed.
#[tokio::test]
async fn full_servers() {
    let options =
        PostgresOptions::new().set("max_connections", "8").set("superuser_reserved_connections", "0");
    let server = server(options);
    let mut config = config(server.addr());
    config.connections = Some(1);
    let backend = connect(config.clone()).await.expect("connect");
    let held = grant(&backend, "n", TTL).await;
    let mut others = Vec::new();
    for _ in 0..6 {
        others.push(user(&server).await);
    }
    says(&refused(config.clone()).await, ErrorKind::Unavailable, "max_connections");
    for _ in 0..3 {
        assert!(matches!(renew(&backend, &held).await, RenewAnswer::Renewed { .. }));
    }
    drop(others);
    let (_, took) = until("there is room", SOON, async || connect(config.clone()).await.ok()).await;
    assert!(took < SOON);
}

/// A disk that is full, as the server tells it.
#[tokio::test]
async fn full_disks() {
    let fixture = Fixture::new().await;
    let held = grant(&fixture.backend, "held", TTL).await;
    // The server's own answer, brought about by a trigger: to fill a disk takes root (`full_disk.rs`).
    fixture.server.sql(
        "CREATE FUNCTION full_disk() RETURNS trigger LANGUAGE plpgsql AS
         $$ BEGIN RAISE EXCEPTION 'could not extend file: No space left on device' USING ERRCODE = '53100'; END $$;
         CREATE TRIGGER full_disk BEFORE INSERT ON leasehold.leases FOR EACH ROW EXECUTE FUNCTION full_disk()",
    );
    let error = try_attempt(&fixture.backend, &request("n", TTL)).await.expect_err("no room");
    says(&error, ErrorKind::Unavailable, "disk is full");
    assert_eq!(error.effect(), Effect::None);
    assert!(error.is_retryable());
    assert!(matches!(renew(&fixture.backend, &held).await, RenewAnswer::Renewed { .. }));
}

#[tokio::test]
async fn only_listed_codes_are_permanent() {
    let fixture = Fixture::new().await;
    fixture.server.sql(
        "CREATE FUNCTION fail() RETURNS trigger LANGUAGE plpgsql AS
         $$ BEGIN RAISE EXCEPTION 'planted' USING ERRCODE = NEW.name; END $$;
         CREATE TRIGGER fail BEFORE INSERT ON leasehold.leases FOR EACH ROW EXECUTE FUNCTION fail()",
    );
    for (code, is_retryable, effect) in [
        ("XX000", true, Effect::None),
        ("58030", true, Effect::None),
        ("53400", true, Effect::None),
        ("40003", true, Effect::Unknown),
        ("08007", true, Effect::Unknown),
        ("22003", false, Effect::None),
        ("42804", false, Effect::None),
        ("54000", false, Effect::None),
    ] {
        let error = try_attempt(&fixture.backend, &request(code, TTL)).await.expect_err(code);
        assert_eq!((error.is_retryable(), error.effect()), (is_retryable, effect), "{error}");
        assert!(error.message().contains(code), "{error}");
    }
}
