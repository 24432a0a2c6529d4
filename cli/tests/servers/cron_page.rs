//! Goal: the setup and the crontab of `docs/guides/cron.md` run as written, on PostgreSQL with a role that may create nothing.

#![cfg(feature = "postgres")]

use std::collections::HashSet;

use leasehold_testkit::Proc;
use leasehold_testkit::postgres::{PostgresOptions, program};

use crate::common::{Bench, finish, finish_started};

const PROGRAM: &str = env!("CARGO_BIN_EXE_leasehold");

/// What follows `start` on the first line of the page that begins with it.
fn after(start: &str) -> &'static str {
    let page = include_str!("../../../docs/guides/cron.md");
    page.lines().find_map(|line| line.strip_prefix(start)).unwrap_or_else(|| panic!("the page lacks {start}"))
}

#[test]
fn hosts_with_the_crontab_succeed_once_a_day() {
    let bench = Bench::new();
    let options = PostgresOptions::new()
        .access("host all postgres 127.0.0.1/32 trust")
        .access("host all jobs 127.0.0.1/32 scram-sha-256");
    let server = options.start().expect("a server");
    server.sql("CREATE DATABASE app");
    server.sql("CREATE ROLE jobs LOGIN PASSWORD 'secret'");
    std::fs::write(bench.path("password"), "secret\n").expect("own directory");
    let local = |text: &str| {
        // The resolver reads 127.1 as 127.0.0.1, but leasehold takes it for the name of a remote host.
        text.replace("@db.internal", &format!("@127.1:{}", server.port()))
            .replace("-h db.internal", &format!("-h 127.0.0.1 -p {}", server.port()))
            .replace("| psql ", &format!("| '{}' ", program("psql").display()))
            .replace("/etc/leasehold/password", &bench.path("password"))
            .replace("/opt/app/report.sh", "sh report.sh")
            // A remote server that has just started grants nothing for one TTL.
            .replace("--ttl 2m", "--ttl 10s")
    };
    let host = || {
        let line = format!("'{PROGRAM}' {}", local(after("0 2 * * * app /usr/local/bin/leasehold ")));
        let mut shell = bench.program_around(&["sh", "-c", &line]);
        shell.env("LEASEHOLD_STORE", local(after("LEASEHOLD_STORE=")));
        shell
    };

    let setup = format!("'{PROGRAM}' init {}", local(after("leasehold init ")));
    let ran = finish(&mut bench.program_around(&["sh", "-c", &setup]));
    assert_eq!(ran.code, 0, "{ran:?}");

    let by_default = local(after("LEASEHOLD_STORE=")).replace("sslmode=prefer&", "");
    let ran = finish(host().env("LEASEHOLD_STORE", by_default));
    assert!(ran.code == 78 && ran.stderr.contains("TLS"), "the host counts as remote: {ran:?}");

    // The first host to get the lease fails.
    let job = "mkdir tried 2>/dev/null && exit 3\necho $LEASEHOLD_PERIOD >>days\n";
    std::fs::write(bench.path("report.sh"), job).expect("own directory");
    let hosts = [(); 3].map(|()| Proc::spawn(&mut host()).expect("it starts"));
    let mut codes = hosts.map(|host| finish_started(host).code);
    codes.sort_unstable();
    assert_eq!(codes, [0, 0, 3]);
    // Midnight may pass between two hosts.
    let days = bench.written("days");
    assert_eq!(days.lines().count(), days.lines().collect::<HashSet<_>>().len(), "{days}");
}
