//! Goal: the plain SQL of `docs/guides/fencing.md` loses no update, rejects a stale token, and lets no frozen holder block
//! its successor.

#![cfg(all(feature = "postgres", feature = "sqlite"))]

use std::io::Write as _;
use std::process::{Command, Stdio};

use leasehold_testkit::mysql::MysqlServer;
use leasehold_testkit::postgres::{PostgresServer, program};
use leasehold_testkit::{Proc, eventually};

use crate::common::{Bench, SOON, finish, finish_started};

/// The new column, the script for psql, its command, and the script for MySQL.
fn blocks() -> [&'static str; 4] {
    let (_, section) =
        include_str!("../../../docs/guides/fencing.md").split_once("## Plain SQL").expect("the section");
    let mut blocks =
        section.split("```").skip(1).step_by(2).filter_map(|block| Some(block.split_once('\n')?.1));
    [(); 4].map(|()| blocks.next().expect("a block"))
}

/// Runs `script` with the token 1 up to its read, and leaves that client silent. Another then runs all of it with the token 2.
/// `client` reads statements from its stdin.
fn run_behind_a_frozen_holder(
    script: &str,
    client: impl Fn(u64) -> Command,
    is_row_locked: impl Fn() -> bool,
) {
    let start = |token, statements: &str| {
        let mut command = client(token);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut proc = Proc::spawn(&mut command).expect("it starts");
        proc.child_mut().stdin.as_mut().expect("piped").write_all(statements.as_bytes()).expect("written");
        proc
    };
    let _frozen = start(1, script.split_once("SELECT balance").expect("a read").0);
    eventually(SOON, "the first holder locks the row", || is_row_locked().then_some(()));
    let mut successor = start(2, script);
    drop(successor.child_mut().stdin.take());
    let ran = finish_started(successor);
    assert_eq!(ran.code, 0, "{ran:?}");
}

#[test]
fn a_frozen_holder_does_not_block_its_successor_on_postgres() {
    let [column, deposit, ..] = blocks();
    let (bench, server) = (Bench::new(), PostgresServer::plain().expect("a server"));
    server.sql(&format!("CREATE TABLE accounts AS SELECT 7 AS id, 0 AS balance; {column}"));
    let (psql, url) = (program("psql"), format!("postgres://postgres@{}/postgres", server.addr()));
    let psql = psql.to_str().expect("UTF-8");
    run_behind_a_frozen_holder(
        deposit,
        |token| bench.program_around(&[psql, "-v", "ON_ERROR_STOP=1", "-v", &format!("token={token}"), &url]),
        || server.sql("SELECT id FROM accounts FOR UPDATE SKIP LOCKED").is_empty(),
    );
    assert_eq!(server.sql("SELECT balance, token FROM accounts"), "10|2");
}

#[test]
fn a_frozen_holder_does_not_block_its_successor_on_mysql() {
    let [column, .., deposit] = blocks();
    let server = MysqlServer::start(&[]).expect("a server");
    server.sql(&format!("CREATE TABLE accounts (id int PRIMARY KEY) SELECT 7 AS id, 0 AS balance; {column}"));
    let client = |token| {
        let mut command = Command::new("mariadb");
        command.args(["--no-defaults", "-uroot", "--socket"]).arg(server.socket());
        command.args([&format!("--init-command=SET @token = {token}"), "app"]);
        command
    };
    let is_row_locked = || server.sql("SELECT id FROM accounts FOR UPDATE SKIP LOCKED").is_empty();
    run_behind_a_frozen_holder(deposit, client, is_row_locked);
    assert_eq!(server.sql("SELECT balance, token FROM accounts"), "10\t2");
}

#[test]
fn concurrent_deposits_all_count_and_a_stale_one_fails() {
    let [column, deposit, command, _] = blocks();
    let (bench, server) = (Bench::new(), PostgresServer::plain().expect("a server"));
    server.sql("CREATE TABLE accounts AS SELECT 7 AS id, 0 AS balance");
    server.sql(column);
    std::fs::write(bench.path("deposit.sql"), deposit).expect("own directory");
    let psql = format!("{} -q postgres://postgres@{}/postgres", program("psql").display(), server.addr());
    let command = command.replacen("leasehold", "\"$0\"", 1).replace("psql", &psql);
    let caller = || bench.program_around(&["sh", "-c", &command, env!("CARGO_BIN_EXE_leasehold")]);

    let callers = [(); 6].map(|()| Proc::spawn(&mut caller()).expect("it starts"));
    assert_eq!(callers.map(|caller| finish_started(caller).code), [0; 6]);
    server.sql(&format!("UPDATE accounts SET token = {}", i64::MAX));
    let stale = finish(&mut caller());
    assert!(stale.code == 3 && stale.stderr.contains("no rows"), "{stale:?}");
    assert_eq!(server.sql("SELECT balance FROM accounts").trim(), "60");
}
