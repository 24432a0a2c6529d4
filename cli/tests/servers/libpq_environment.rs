//! With one URL and environment, leasehold verifies no less than psql, and never uses another database.

#![cfg(feature = "postgres")]

use std::net::TcpListener;
use std::path::Path;

use leasehold_testkit::postgres::{PostgresOptions, PostgresServer, program};
use leasehold_testkit::tls::Pki;

use crate::common::{Bench, Ran, finish};

type Env<'a> = &'a [(&'a str, &'a str)];

fn url(server: &PostgresServer, query: &str) -> String {
    format!("postgres://postgres@localhost:{}/postgres?connect_timeout=20{query}", server.port())
}

fn text(path: &Path) -> String {
    path.to_str().expect("UTF-8").to_owned()
}

fn run(bench: &Bench, url: &str, env: Env<'_>) -> Ran {
    finish(bench.program().envs(env.iter().copied()).args(["--store", url, "run", "job", "--", "true"]))
}

fn psql(bench: &Bench, url: &str, env: Env<'_>) -> Ran {
    let mut command = bench.program_around(&[&text(&program("psql")), "-XAtc", "SELECT 1", url]);
    finish(command.envs(env.iter().copied()))
}

#[track_caller]
fn assert_refused(bench: &Bench, url: &str, env: Env<'_>, word: &str) {
    let ran = run(bench, url, env);
    assert!(ran.code == 78 && ran.stderr.contains(word), "{url} {env:?}: {ran:?}");
}

#[track_caller]
fn assert_both_refuse(bench: &Bench, url: &str, env: Env<'_>, word: &str) {
    assert_ne!(psql(bench, url, env).code, 0, "{url} {env:?}");
    assert_refused(bench, url, env, word);
}

#[track_caller]
fn assert_both_connect(bench: &Bench, url: &str, env: Env<'_>) {
    for ran in [psql(bench, url, env), run(bench, url, env)] {
        assert_eq!(ran.code, 0, "{url} {env:?}: {ran:?}");
    }
}

fn put_default_file(bench: &Bench, name: &str, source: &Path) {
    std::fs::create_dir_all(bench.path("home/.postgresql")).expect("own directory");
    std::fs::copy(source, bench.path(&format!("home/.postgresql/{name}"))).expect("copied");
}

#[test]
fn the_environment_raises_the_mode_and_the_url_overrides_it() {
    let (bench, pki) = (Bench::new(), Pki::new().expect("certificates"));
    let plain = PostgresServer::plain().expect("a server");
    for env in [("PGSSLMODE", "require"), ("PGREQUIRESSL", "1")] {
        assert_both_refuse(&bench, &url(&plain, ""), &[env], "no TLS");
        assert_both_connect(&bench, &url(&plain, "&sslmode=disable"), &[env]);
    }
    assert_both_refuse(&bench, &url(&plain, ""), &[("PGSSLMODE", "verify_full")], "PGSSLMODE");
    let socket =
        format!("postgres://postgres@/postgres?host={}&port={}", text(plain.socket_dir()), plain.port());
    assert_both_connect(&bench, &socket, &[("PGSSLMODE", "verify-full")]);

    let misnamed = PostgresOptions::new().tls(&pki, &pki.wrong_host_server()).start().expect("a server");
    let (url, right, wrong) = (url(&misnamed, ""), text(&pki.ca()), text(&pki.foreign_ca()));
    for mode in ["require", "verify-ca", "verify-full"] {
        assert_both_refuse(&bench, &url, &[("PGSSLMODE", mode), ("PGSSLROOTCERT", &wrong)], "PGSSLROOTCERT");
    }
    assert_both_connect(&bench, &url, &[("PGSSLMODE", "verify-ca"), ("PGSSLROOTCERT", &right)]);
    assert_both_refuse(
        &bench,
        &url,
        &[("PGSSLMODE", "verify-full"), ("PGSSLROOTCERT", &right)],
        "certificate",
    );
}

#[test]
fn the_default_authority_counts_in_every_mode_that_encrypts() {
    let (bench, pki) = (Bench::new(), Pki::new().expect("certificates"));
    let options = || PostgresOptions::new().tls(&pki, &pki.server());
    let strict = options().access("hostssl all all all trust").start().expect("a server");
    let lenient = options().start().expect("a server");
    let system = text(&pki.ca());
    let modes = ["", "&sslmode=prefer", "&sslmode=require", "&sslmode=verify-ca", "&sslmode=verify-full"];
    put_default_file(&bench, "root.crt", &pki.foreign_ca());
    for mode in modes {
        assert_both_refuse(&bench, &url(&strict, mode), &[("SSL_CERT_FILE", &system)], "root.crt");
    }
    assert_both_connect(&bench, &url(&lenient, ""), &[]);
    put_default_file(&bench, "root.crt", &pki.ca());
    for mode in modes {
        assert_both_connect(&bench, &url(&strict, mode), &[]);
    }
    put_default_file(&bench, "root.crl", &pki.ca());
    assert_refused(&bench, &url(&strict, "&sslmode=require"), &[], "root.crl");
}

#[test]
fn a_demand_that_cannot_be_met_is_refused_until_the_url_overrides_it() {
    let (bench, server) = (Bench::new(), PostgresServer::plain().expect("a server"));
    for (variable, value, param) in [
        ("PGSERVICE", "production", "service="),
        ("PGCHANNELBINDING", "require", "channel_binding=prefer"),
        ("PGGSSENCMODE", "require", "gssencmode=disable"),
        ("PGREQUIREAUTH", "scram-sha-256", "require_auth="),
        ("PGSSLCERTMODE", "require", "sslcertmode=allow"),
        ("PGSSLCRL", "revoked.pem", "sslcrl="),
        ("PGSSLCRLDIR", "revoked", "sslcrldir="),
        ("PGSSLSNI", "0", "sslsni=1"),
        ("PGSSLMINPROTOCOLVERSION", "TLSv1.3", "ssl_min_protocol_version=TLSv1.2"),
        ("PGSSLMAXPROTOCOLVERSION", "TLSv1.2", "ssl_max_protocol_version=TLSv1.3"),
    ] {
        let refused = run(&bench, &url(&server, ""), &[(variable, value)]);
        let is_clear = refused.stderr.contains(variable) && refused.stderr.contains(param);
        assert!(refused.code == 78 && is_clear, "{refused:?}");
        let overridden = run(&bench, &url(&server, &format!("&{param}")), &[(variable, value)]);
        assert_eq!(overridden.code, 0, "{overridden:?}");
    }
    let peer = [("PGREQUIREPEER", "somebody")];
    assert_both_refuse(
        &bench,
        &url(&server, &format!("&host={}", text(server.socket_dir()))),
        &peer,
        "PGREQUIREPEER",
    );
    let harmless =
        [("PGCHANNELBINDING", "prefer"), ("PGUSER", "other"), ("PGTZ", "UTC"), ("PGAPPNAME", "job"), peer[0]];
    assert_both_connect(&bench, &url(&server, ""), &harmless);
}

#[test]
fn a_variable_that_selects_another_database_is_refused() {
    let (bench, server) = (Bench::new(), PostgresServer::plain().expect("a server"));
    let (full, port) = (url(&server, ""), server.port().to_string());
    // They never answer, so a client that followed a variable there would fail.
    let silent =
        [("127.0.0.1", 0), ("127.0.0.2", server.port())].map(|at| TcpListener::bind(at).expect("free"));
    let silent_port = silent[0].local_addr().expect("bound").port().to_string();
    let no_database = format!("postgres://postgres@{}", server.addr());
    assert_refused(&bench, &no_database, &[("PGDATABASE", "template1")], "PGDATABASE");
    assert_both_connect(&bench, &no_database, &[("PGDATABASE", "postgres")]);
    assert_both_connect(
        &bench,
        &full,
        &[("PGDATABASE", "template1"), ("PGPORT", &silent_port), ("PGHOST", &bench.path("nowhere"))],
    );

    // The directory has a socket only for the server's own port.
    let directory = text(server.socket_dir());
    for no_port in [
        format!("postgres://postgres@{}/postgres", directory.replace('/', "%2F")),
        format!("postgres://postgres@/postgres?host={directory}"),
    ] {
        assert_eq!(psql(&bench, &no_port, &[("PGPORT", &port)]).code, 0);
        assert_refused(&bench, &no_port, &[("PGPORT", &port)], "PGPORT");
        assert_refused(&bench, &no_port, &[("PGCLUSTER", "15/other")], "PGCLUSTER");
    }
    assert_both_connect(
        &bench,
        "postgres://postgres@/postgres",
        &[("PGHOST", &directory), ("PGPORT", &port)],
    );

    assert_refused(&bench, &full, &[("PGHOSTADDR", "127.0.0.1")], "PGHOSTADDR");
    assert_both_connect(&bench, &format!("{no_database}/postgres"), &[("PGHOSTADDR", "127.0.0.1")]);
    assert_both_connect(&bench, &format!("{full}&hostaddr=127.0.0.1"), &[("PGHOSTADDR", "127.0.0.2")]);
}
