//! Databases that leasehold shares with an application: its objects, its roles, its connection strings.

use std::path::PathBuf;

use leasehold_core::{AuditLog, BackendError, ErrorKind, LeaseBackend, Watchdog};
use leasehold_postgres::{Host, Namespace, PostgresBackend, PostgresConfig, schema_sql};
use leasehold_testkit::Scratch;
use leasehold_testkit::postgres::{PostgresOptions, PostgresServer};
use leasehold_testkit::tls::{Identity, Pki};

use crate::support::*;

async fn connect(server: &PostgresServer, params: &[(&str, &str)]) -> Result<PostgresBackend, BackendError> {
    let (hosts, login) = (vec![Host::named("127.0.0.1", server.port())], Some(("postgres".to_owned(), None)));
    let params = [("connect_timeout", "10"), ("op_timeout", "10s")].iter().chain(params).copied();
    let config = PostgresConfig::from_params(hosts, Some("postgres".to_owned()), login, params)?;
    PostgresBackend::connect(config, Watchdog::global().expect("threads").context()).await
}

#[tokio::test]
async fn objects_of_others_are_neither_adopted_nor_altered() {
    const OBJECTS: &str = "SELECT (SELECT count(*) FROM pg_class), (SELECT count(*) FROM pg_trigger),
        (SELECT string_agg(prosrc, '') FROM pg_proc WHERE pronamespace = 'app'::regnamespace)";
    let server = PostgresServer::plain().expect("a server");
    for (object, sql) in [
        ("locks", "TABLE app.locks (name text PRIMARY KEY, token bigint)"),
        ("meta", "TABLE app.meta (key text PRIMARY KEY, value bigint)"),
        ("history", "TABLE app.history (id bigint, name text, record text)"),
        ("leases", "VIEW app.leases AS SELECT 1 AS tenant"),
        (
            "keep_floor()",
            "FUNCTION app.keep_floor() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END'",
        ),
    ] {
        server.sql(&format!("DROP SCHEMA IF EXISTS app CASCADE; CREATE SCHEMA app; CREATE {sql}"));
        let before = server.sql(OBJECTS);
        let error = connect(&server, &[("namespace", "app")]).await.expect_err(object);
        assert_eq!(error.kind(), ErrorKind::ConfigInvalid, "{error}");
        assert!(error.message().contains(object) && error.message().contains("another namespace"), "{error}");
        server.try_sql(&schema_sql(&Namespace::new("app").expect("legal"))).expect_err("the printed SQL too");
        assert_eq!(server.sql(OBJECTS), before, "{object}");
    }
    // Other names are no obstacle. Nor is a later table `history`, which only the audit trail needs.
    server.sql("CREATE TABLE public.orders (id int)");
    connect(&server, &[("namespace", "public")]).await.expect("connect");
    server.sql("DROP TABLE public.history; CREATE TABLE public.history (id bigint, name text, record jsonb)");
    let backend = connect(&server, &[("namespace", "public")]).await.expect("connect");
    grant(&backend, "n", TTL).await;
    assert_eq!(backend.create().await.expect_err("not ours").kind(), ErrorKind::ConfigInvalid);
}

#[tokio::test]
async fn a_role_needs_only_its_own_schema() {
    let server = PostgresServer::plain().expect("a server");
    server.sql("CREATE ROLE app LOGIN; CREATE SCHEMA leasehold AUTHORIZATION app");
    server.sql("REVOKE SELECT ON pg_stat_activity FROM PUBLIC");
    let backend = connect(&server, &[("user", "app")]).await.expect("connect");
    backend.waiter(&request("n", TTL)).await.expect("listening");
    grant(&backend, "n", TTL).await;
}

#[tokio::test]
async fn parameters_of_libpq_reach_the_server() {
    let server = PostgresServer::plain().expect("a server");
    let dir = server.socket_dir().to_str().expect("UTF-8");
    let params =
        [("host", dir), ("application_name", "cron"), ("options", "--work_mem=77MB -c statement_timeout=1")];
    let backend = connect(&server, &params).await.expect("connect");
    server.sql(
        "ALTER TABLE leasehold.leases ALTER revoked_by SET DEFAULT concat_ws(' ', current_setting('application_name'),
         current_setting('work_mem'), current_setting('statement_timeout'), inet_client_addr())",
    );
    grant(&backend, "n", TTL).await;
    assert_eq!(server.sql("SELECT revoked_by FROM leasehold.leases"), "cron 77MB 10s");
}

const PORT: &str = "LEASEHOLD_TEST_TLS_PORT";
const FOREIGN_CA: &str = "LEASEHOLD_TEST_FOREIGN_CA";

/// Runs `test` in a child process whose system trusts the server's authority, as it does that of a hosted database. Its
/// home directory is empty.
fn run_with_system_trust(
    test: &str,
    identity: fn(&Pki) -> Identity,
    pgsslrootcert: fn(&Pki) -> Option<PathBuf>,
) {
    let (pki, home) = (Pki::new().expect("certificates"), Scratch::new());
    let server = PostgresOptions::new().tls(&pki, &identity(&pki)).start().expect("a server");
    let mut child = std::process::Command::new(std::env::current_exe().expect("this program"));
    child.args(["--exact", test]).env(PORT, server.port().to_string()).env("SSL_CERT_FILE", pki.ca());
    child.env("HOME", home.path()).env(FOREIGN_CA, pki.foreign_ca());
    child.env_remove("PGSSLROOTCERT").envs(pgsslrootcert(&pki).map(|file| ("PGSSLROOTCERT", file)));
    let ran = child.output().expect("it starts");
    let said = String::from_utf8_lossy(&ran.stdout);
    assert!(ran.status.success() && said.contains("1 passed"), "{said}");
}

/// Copies the file that `variable` names to libpq's default file in the child process.
fn write_default_file(variable: &str) {
    let directory = PathBuf::from(std::env::var("HOME").expect("set")).join(".postgresql");
    std::fs::create_dir_all(&directory).expect("own directory");
    std::fs::copy(std::env::var(variable).expect("set"), directory.join("root.crt")).expect("copied");
}

/// Whether the child process accepts the server's certificate and logs in.
fn connects(params: &[(&str, &str)]) -> bool {
    let port = std::env::var(PORT).expect("set");
    let all =
        [("host", "localhost"), ("port", port.as_str()), ("user", "postgres"), ("connect_timeout", "10")];
    let config = PostgresConfig::from_params(Vec::new(), None, None, all.iter().chain(params).copied());
    let context = Watchdog::global().expect("threads").context();
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let connected = runtime.block_on(PostgresBackend::connect(config.expect("legal"), context));
    connected.inspect_err(|error| assert!(error.message().contains("certificate"), "{error}")).is_ok()
}

#[test]
fn verify_ca_accepts_another_hosts_certificate_only_from_a_ca_file() {
    const TEST: &str = "shared_database::verify_ca_accepts_another_hosts_certificate_only_from_a_ca_file";
    if std::env::var_os(PORT).is_none() {
        return run_with_system_trust(TEST, Pki::wrong_host_server, |_| None);
    }
    assert!(!connects(&[("sslmode", "verify-ca")]));
    write_default_file("SSL_CERT_FILE");
    assert!(connects(&[("sslmode", "verify-ca")]));
    assert!(!connects(&[("sslmode", "verify-full")]));
}

#[test]
fn verify_ca_trusts_the_system_unless_there_is_a_default_file() {
    const TEST: &str = "shared_database::verify_ca_trusts_the_system_unless_there_is_a_default_file";
    if std::env::var_os(PORT).is_none() {
        return run_with_system_trust(TEST, Pki::server, |_| None);
    }
    assert!(connects(&[("sslmode", "verify-ca")]));
    for mode in ["verify-ca", "verify-full"] {
        assert!(connects(&[("sslmode", mode), ("tls_server_name", "localhost")]), "{mode}");
        assert!(!connects(&[("sslmode", mode), ("tls_server_name", "other.example")]), "{mode}");
    }
    write_default_file(FOREIGN_CA);
    assert!(!connects(&[("sslmode", "verify-ca")]));
    assert!(connects(&[
        ("sslmode", "verify-ca"),
        ("sslrootcert", &std::env::var("SSL_CERT_FILE").expect("set"))
    ]));
    for mode in ["require", "verify-full"] {
        assert!(!connects(&[("sslmode", mode)]), "{mode} reads the file too");
    }
    assert!(connects(&[("sslrootcert", "system")]));
}

#[test]
fn verify_ca_checks_the_name_if_the_environment_selects_the_systems_authorities() {
    const TEST: &str =
        "shared_database::verify_ca_checks_the_name_if_the_environment_selects_the_systems_authorities";
    if std::env::var_os(PORT).is_none() {
        return run_with_system_trust(TEST, Pki::wrong_host_server, |_| Some("system".into()));
    }
    write_default_file("SSL_CERT_FILE");
    assert!(!connects(&[("sslmode", "verify-ca")]));
    assert!(!connects(&[]) && !connects(&[("sslmode", "require")]));
}

#[test]
fn a_given_authority_is_checked_and_replaces_the_systems() {
    const TEST: &str = "shared_database::a_given_authority_is_checked_and_replaces_the_systems";
    if std::env::var_os(PORT).is_none() {
        return run_with_system_trust(TEST, Pki::server, |pki| Some(pki.foreign_ca()));
    }
    let [right, wrong] = ["SSL_CERT_FILE", "PGSSLROOTCERT"].map(|name| std::env::var(name).expect("set"));
    let (right, wrong) = (right.as_str(), wrong.as_str());
    assert!(connects(&[("sslrootcert", "system")]));
    assert!(!connects(&[("sslmode", "require")]), "PGSSLROOTCERT counts");
    for mode in ["prefer", "require", "verify-ca", "verify-full"] {
        let given = |file| [("sslmode", mode), ("sslrootcert", file), ("tls_server_name", "localhost")];
        assert!(connects(&given(right)), "{mode}");
        assert!(!connects(&given(wrong)), "{mode}");
        let other_name = [("sslmode", mode), ("sslrootcert", right), ("tls_server_name", "other.example")];
        assert_eq!(connects(&other_name), mode != "verify-full", "{mode}");
    }
}
