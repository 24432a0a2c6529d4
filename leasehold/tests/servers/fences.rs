//! The examples of the fencing cookbook, as real processes that are frozen and come late.

use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::process::Command;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use leasehold::{FencePost, Token};
use leasehold_testkit::late::{
    Writer, frozen_before_its_write, frozen_with_its_write_sent, refused, written,
};
use leasehold_testkit::proxy::{Framing, Proxy};
use leasehold_testkit::{Scratch, eventually};

/// A busy machine starts a process in this time.
const SOON: Duration = Duration::from_secs(60);

/// The example `fenced`, which writes to `place`.
fn writer(place: &str) -> Command {
    let mut command = Command::new(crate::example::example("fenced"));
    command.arg(place);
    command
}

/// Token 7 is still refused by a server that was killed and restarted after token 8 had written.
#[cfg(any(feature = "etcd", feature = "postgres", feature = "redis", feature = "zk"))]
fn still_refused(command: Command, content: impl Fn() -> String) {
    let mut late = Writer::start(command, 7);
    late.feed("late");
    refused(late, content);
}

/// What one accepted write sends through `proxy` that names the lease.
#[cfg(any(feature = "etcd", feature = "zk"))]
fn sent_about_the_mark(proxy: &Proxy, command: Command) -> Vec<String> {
    use leasehold_testkit::proxy::{Action, When};
    let sent = proxy.always(When::request().containing("nightly"), Action::Watch);
    written(command, 8, "eight");
    sent.captured().iter().map(|bytes| String::from_utf8_lossy(bytes).into_owned()).collect()
}

/// Token 9 is refused by tables of a newer version, in these words.
#[cfg(any(feature = "postgres", feature = "sqlite"))]
fn refused_as_newer(command: Command, words: &str) {
    let mut writer = Writer::start(command, 9);
    writer.feed("nine");
    let ended = writer.ended();
    assert!(!ended.accepted && ended.said.contains(words), "{}", ended.said);
}

#[test]
fn a_file_refuses_a_frozen_writer() {
    let dir = Scratch::new();
    let path = dir.path().join("report");
    let place = path.to_str().expect("text").to_owned();
    frozen_before_its_write(|| writer(&place), || std::fs::read_to_string(&path).expect("written"));
}

/// Its new content is ready, and it waits for its turn: as near to its write as it can be frozen without keeping
/// everybody else from writing.
#[test]
fn a_file_refuses_a_writer_that_was_frozen_in_its_turn() {
    let dir = Scratch::new();
    let path = dir.path().join("report");
    let command = || writer(path.to_str().expect("text"));
    written(command(), 7, "seven");
    let turn = File::open(dir.path().join("report.fence")).expect("the mark");
    turn.lock().expect("a lock");
    let mut late = Writer::start(command(), 7);
    late.feed("late");
    let is_ready = |entry: std::fs::DirEntry| std::fs::read(entry.path()).is_ok_and(|text| text == b"late");
    eventually(SOON, "its content is ready", || {
        std::fs::read_dir(dir.path()).expect("there").flatten().any(is_ready).then_some(())
    });
    assert!(late.process().freeze());
    turn.unlock().expect("unlocked");
    written(command(), 8, "eight");
    assert!(late.process().thaw());
    refused(late, || std::fs::read_to_string(&path).expect("written"));
    assert_eq!(std::fs::read_dir(dir.path()).expect("there").count(), 2, "file and mark alone are left");
}

/// Takes one write: a line with token and text.
fn serve(mut stream: &TcpStream, report: &Mutex<(FencePost, String)>) {
    let mut line = String::new();
    let Ok(1..) = BufReader::new(stream).read_line(&mut line) else { return };
    let (token, text) = line.trim_end().split_once(' ').expect("token and text");
    let token: Token = token.parse().expect("a token");
    // Check and write are one step, under the lock of the resource.
    let mut report = report.lock().expect("not poisoned");
    let answer = match report.0.accept(token) {
        Ok(()) => {
            report.1 = text.to_owned();
            "written".to_owned()
        }
        Err(stale) => stale.to_string(),
    };
    let _ = writeln!(stream, "{answer}");
}

/// A resource in the memory of one process, which others reach over a socket.
#[test]
fn a_resource_in_memory_refuses_a_frozen_writer() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let addr = listener.local_addr().expect("bound");
    let report: Arc<Mutex<(FencePost, String)>> = Arc::default();
    let kept = Arc::clone(&report);
    // Ends with the test program.
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let report = Arc::clone(&kept);
            std::thread::spawn(move || serve(&stream, &report));
        }
    });
    let command = |port: u16| {
        let mut command = Command::new("bash");
        command.arg("-c").arg(
            r#"report=$(cat); exec 3<>"/dev/tcp/127.0.0.1/$0"; echo "$LEASEHOLD_TOKEN $report" >&3
               read -r answer <&3; echo "$answer"; [ "$answer" = written ]"#,
        );
        command.arg(port.to_string());
        command
    };
    let content = || report.lock().expect("not poisoned").1.clone();
    frozen_before_its_write(|| command(addr.port()), content);

    *report.lock().expect("not poisoned") = Default::default();
    let proxy = Proxy::start(addr, Framing::Reads).expect("a proxy");
    let through = || command(proxy.port());
    frozen_with_its_write_sent(|| command(addr.port()), (&proxy, through, "late"), content);
}

#[cfg(feature = "sqlite")]
mod sqlite {
    use leasehold::sqlite::sqlx::{self, Connection, Executor, SqliteConnection};

    use super::*;

    async fn database(dir: &Scratch) -> (String, SqliteConnection) {
        let url = format!("sqlite://{}", dir.path().join("app.db").display());
        let mut db = SqliteConnection::connect(&format!("{url}?mode=rwc")).await.expect("a database");
        db.execute("PRAGMA journal_mode = WAL; CREATE TABLE report (body TEXT)").await.expect("a table");
        (url, db)
    }

    async fn newest(db: &mut SqliteConnection) -> String {
        let newest = sqlx::query_scalar("SELECT body FROM report ORDER BY rowid DESC LIMIT 1");
        newest.fetch_one(db).await.expect("a report")
    }

    #[test]
    fn a_sqlite_database_refuses_a_frozen_writer() {
        let runtime = tokio::runtime::Runtime::new().expect("a runtime");
        let dir = Scratch::new();
        let (url, db) = runtime.block_on(database(&dir));
        let db = std::cell::RefCell::new(db);
        frozen_before_its_write(|| writer(&url), || runtime.block_on(newest(&mut db.borrow_mut())));
    }

    #[tokio::test]
    async fn a_sqlite_fence_is_one_statement_and_refuses_newer_tables() {
        let dir = Scratch::new();
        let (url, mut db) = database(&dir).await;
        written(writer(&url), 7, "seven");
        let (name, token) =
            (leasehold_testkit::late::NAME.parse().expect("legal"), Token::new(8).expect("legal"));
        db.clear_cached_statements().await.expect("cleared");
        leasehold::sqlite::fence(&mut db, &name, token).await.expect("accepted");
        assert_eq!(db.cached_statements_size(), 1);

        let upgrade =
            "DROP VIEW leasehold_fence_version; CREATE VIEW leasehold_fence_version AS SELECT 2 AS version";
        db.execute(upgrade).await.expect("upgraded");
        refused_as_newer(writer(&url), "have version 2");
        assert_eq!(newest(&mut db).await, "seven");
    }

    /// Its write is under way and waits for the lock of the database.
    #[test]
    fn a_sqlite_database_refuses_a_writer_that_was_frozen_in_its_turn() {
        let runtime = tokio::runtime::Runtime::new().expect("a runtime");
        let dir = Scratch::new();
        let (url, mut db) = runtime.block_on(database(&dir));
        written(writer(&url), 7, "seven");
        runtime.block_on(db.execute("BEGIN IMMEDIATE")).expect("the lock");
        let mut late = Writer::start(writer(&url), 7);
        late.feed("late");
        let files = format!("/proc/{}/fd", late.process().pid());
        let has_open = |name: &str| {
            let files = std::fs::read_dir(&files).into_iter().flatten().flatten();
            files.flat_map(|file| std::fs::read_link(file.path())).any(|path| path.ends_with(name))
        };
        eventually(SOON, "it has opened the database", || has_open("app.db-wal").then_some(()));
        assert!(late.process().freeze());
        runtime.block_on(db.execute("COMMIT")).expect("unlocked");
        written(writer(&url), 8, "eight");
        assert!(late.process().thaw());
        let db = std::cell::RefCell::new(db);
        refused(late, || runtime.block_on(newest(&mut db.borrow_mut())));
    }
}

#[cfg(feature = "postgres")]
mod postgres {
    use leasehold::postgres::{Fence, Namespace, schema_sql};
    use leasehold_testkit::late::NAME;
    use leasehold_testkit::postgres::PostgresServer;
    use leasehold_testkit::proxy::{Action, When};

    use super::*;

    const UPGRADE: &str = "UPDATE leasehold.meta SET value = 2 WHERE key = 'schema'";

    fn server() -> PostgresServer {
        let server = PostgresServer::plain().expect("apt-get install postgresql");
        server.sql(&schema_sql(&Namespace::default()));
        server.sql("CREATE TABLE report (body text, token bigint, at bigserial)");
        server
    }

    fn newest(server: &PostgresServer) -> String {
        server.sql("SELECT body FROM report ORDER BY at DESC LIMIT 1")
    }

    fn url(port: u16) -> String {
        format!("postgres://postgres@127.0.0.1:{port}/postgres?sslmode=disable")
    }

    #[test]
    fn a_postgres_transaction_refuses_a_frozen_writer() {
        let server = server();
        let proxy = Proxy::start(server.addr(), Framing::Reads).expect("a proxy");
        let (direct, through) = (|| writer(&url(server.port())), || writer(&url(proxy.port())));
        frozen_before_its_write(direct, || newest(&server));
        server.sql("TRUNCATE report, leasehold.fence");
        // What is sent first is the check, which names the lease.
        frozen_with_its_write_sent(direct, (&proxy, through, NAME), || newest(&server));
        server.kill();
        server.restart().expect("restarted");
        still_refused(direct(), || newest(&server));

        server.sql("ALTER ROLE postgres SET log_statement = 'all'");
        let before = server.log().len();
        written(direct(), 8, "eight");
        let log = server.log().split_off(before);
        let statements = log.matches("LOG:  statement").count() + log.matches("LOG:  execute").count();
        assert_eq!(statements, 4, "BEGIN, the fence, the write and COMMIT: {log}");

        server.sql(UPGRADE);
        refused_as_newer(direct(), "have version 2");
        assert_eq!(newest(&server), "eight");
    }

    /// It has passed its check and keeps the mark locked: the server ends its transaction, and the next one goes on.
    #[test]
    fn a_postgres_writer_frozen_after_its_check_is_overtaken() {
        let server = server();
        let proxy = Proxy::start(server.addr(), Framing::Reads).expect("a proxy");
        let write = proxy.once(When::request().containing("late"), Action::Hold);
        let mut late = Writer::start(writer(&url(proxy.port())), 7);
        late.feed("late");
        write.wait_hits(1, SOON);
        assert!(late.process().freeze());
        assert_eq!(server.sql("SELECT count(*) FROM pg_locks WHERE relation = 'leasehold.fence'::regclass AND mode = 'RowExclusiveLock'"), "1", "it has the mark");
        written(writer(&url(server.port())), 8, "eight");
        write.release();
        assert!(late.process().thaw());
        let ended = late.ended();
        assert!(!ended.accepted, "{}", ended.said);
        assert_eq!(server.sql("SELECT string_agg(body, ' ') FROM report"), "eight");
    }

    /// The writer is psql, which knows nothing of leasehold.
    #[test]
    fn a_postgres_trigger_refuses_a_frozen_writer() {
        let server = server();
        server.sql(&Fence::default().trigger_sql("report", "token", &NAME.parse().expect("legal")));
        let psql = |port: u16| {
            let mut command = Command::new("sh");
            command.arg("-c").arg(format!(
                r#"report=$(cat)
                   exec '{}' --no-psqlrc '{}' -c "INSERT INTO report VALUES ('$report', $LEASEHOLD_TOKEN)""#,
                leasehold_testkit::postgres::program("psql").display(),
                url(port)
            ));
            command
        };
        let proxy = Proxy::start(server.addr(), Framing::Reads).expect("a proxy");
        frozen_before_its_write(|| psql(server.port()), || newest(&server));
        server.sql("TRUNCATE report, leasehold.fence");
        let through = (&proxy, || psql(proxy.port()), "late");
        frozen_with_its_write_sent(|| psql(server.port()), through, || newest(&server));
        server.sql(UPGRADE);
        refused_as_newer(psql(server.port()), "newer than this trigger");
    }
}

#[cfg(feature = "redis")]
#[test]
fn a_redis_script_refuses_a_frozen_writer() {
    use leasehold_testkit::redis::{Keep, Persistence, RedisOptions};
    let options = RedisOptions::new().persistence(Persistence::AppendAlways);
    let server = options.start().expect("apt-get install redis-server");
    let proxy = Proxy::start(server.addr(), Framing::Resp).expect("a proxy");
    let content = || server.must(["GET", "report"]).text().expect("written");
    frozen_before_its_write(|| writer(&server.url()), content);
    server.must(["FLUSHALL"]);
    let through = || writer(&format!("redis://{}", proxy.addr()));
    frozen_with_its_write_sent(|| writer(&server.url()), (&proxy, through, "late"), content);

    server.must(["CONFIG", "RESETSTAT"]);
    written(writer(&server.url()), 8, "eight");
    let calls = server.must(["INFO", "commandstats"]).text().expect("text");
    assert!(
        calls.contains("cmdstat_evalsha:calls=1,") && !calls.contains("cmdstat_eval:"),
        "one script: {calls}"
    );

    server.kill();
    server.restart(Keep::Data).expect("restarted");
    still_refused(writer(&server.url()), content);
}

#[cfg(feature = "etcd")]
#[test]
fn an_etcd_transaction_refuses_a_frozen_writer() {
    let server =
        leasehold_testkit::etcd::EtcdServer::plain().expect("apt-get install etcd-server etcd-client");
    let proxy = Proxy::start(server.addr(), Framing::Reads).expect("a proxy");
    let content = || server.must(["get", "--print-value-only", "report"]).trim().to_owned();
    let direct = || writer(&format!("etcd://{}", server.addr()));
    frozen_before_its_write(direct, content);
    server.must(["del", "--prefix", ""]);
    let through = || writer(&format!("etcd://{}", proxy.addr()));
    frozen_with_its_write_sent(direct, (&proxy, through, "late"), content);

    assert_eq!(sent_about_the_mark(&proxy, through()).len(), 1, "the user's own transaction");
    server.kill();
    server.restart().expect("restarted");
    still_refused(direct(), content);
}

#[cfg(feature = "zk")]
#[test]
fn a_zookeeper_transaction_refuses_a_frozen_writer() {
    use leasehold::zk::zookeeper_client::{Acls, Client, CreateMode};
    let server = leasehold_testkit::zk::ZkServer::plain().expect("apt-get install zookeeper");
    let proxy = Proxy::start(server.addr(), Framing::Reads).expect("a proxy");
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let client = runtime.block_on(Client::connect(&server.addr().to_string())).expect("connect");
    let anybody = CreateMode::Persistent.with_acls(Acls::anyone_all());
    let direct = || writer(&format!("zk://{}", server.addr()));

    let mut early = Writer::start(direct(), 7);
    early.feed("early");
    let ended = early.ended();
    assert!(!ended.accepted && ended.said.contains("leasehold init"), "{}", ended.said);
    runtime.block_on(client.mkdir("/leasehold/fence", &anybody)).expect("made");
    runtime.block_on(client.mkdir("/report", &anybody)).expect("made");

    let content = || {
        let (report, _) = runtime.block_on(client.get_data("/report")).expect("there");
        String::from_utf8(report).expect("text")
    };
    frozen_before_its_write(direct, content);
    let fence = format!("/leasehold/fence/{}", leasehold_testkit::late::NAME.replace('/', "%2F"));
    let marks = runtime.block_on(client.list_children(&fence)).expect("the mark");
    runtime.block_on(client.delete(&format!("{fence}/{}", marks[0]), None)).expect("deleted");
    runtime.block_on(client.delete(&fence, None)).expect("deleted");
    let through = || writer(&format!("zk://{}", proxy.addr()));
    frozen_with_its_write_sent(direct, (&proxy, through, "late"), content);

    let sent = sent_about_the_mark(&proxy, through());
    let transaction = sent.last().expect("a request");
    assert!(
        transaction.contains("eight") && transaction.matches(&fence).count() == 1,
        "one operation more: {sent:?}"
    );
    assert_eq!(sent.concat().matches(&fence).count(), 4, "a sync and two reads before it: {sent:?}");
    server.kill();
    server.restart().expect("restarted");
    still_refused(direct(), || {
        let client = runtime.block_on(Client::connect(&server.addr().to_string())).expect("connect");
        String::from_utf8(runtime.block_on(client.get_data("/report")).expect("there").0).expect("text")
    });
}
