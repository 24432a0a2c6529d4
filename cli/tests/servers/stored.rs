//! The current binary opens what the releases stored. The fixtures are in `tests/stored`, and never change.

#![cfg(all(feature = "mysql", feature = "postgres", feature = "redis", feature = "sqlite"))]

use std::time::UNIX_EPOCH;

use leasehold_testkit::eventually;
use leasehold_testkit::mysql::MysqlServer;
use leasehold_testkit::postgres::PostgresServer;
use leasehold_testkit::redis::RedisServer;
use serde_json::{Value, json};
use sqlx::Connection;

use crate::common::{Bench, Ran, SOON, finish};

/// When the dumps were made.
const DUMPED_MS: u128 = 1_799_518_572_000;
/// Every time in them starts with these digits, in milliseconds and in microseconds.
const TIME_PREFIX: &str = "179951";
/// A queue entry counts only in the last seconds before its expiry. This leaves a busy machine time to load a dump.
const AHEAD_MS: u128 = 4_000;
const STEP: &str = r#""$0" step -o "$LEASEHOLD_NAME" first -- sh -c 'echo ran >first; echo output'"#;

/// A store that is filled from a dump.
struct Stored {
    bench: Bench,
    url: String,
    /// How far the dump's times are moved, so that its leases and queue entries are live again.
    shift_ms: u128,
}

impl Stored {
    fn at(url: impl FnOnce(&Bench) -> String) -> Self {
        let (bench, now) = (Bench::new(), UNIX_EPOCH.elapsed().expect("after 1970"));
        Stored { url: url(&bench), bench, shift_ms: now.as_millis() + AHEAD_MS - DUMPED_MS }
    }

    fn shifted(&self, mut dump: &str) -> String {
        let mut text = String::new();
        while let Some(at) = dump.find(TIME_PREFIX) {
            let (time, rest) = dump[at..].split_at(13);
            text += &format!("{}{}", &dump[..at], time.parse::<u128>().expect("a time") + self.shift_ms);
            dump = rest;
        }
        text + dump
    }

    fn fill_sqlite(&self, file: &str, dump: &str) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        runtime.block_on(async {
            let url = format!("sqlite://{}?mode=rwc", self.bench.path(file));
            let mut connection = sqlx::SqliteConnection::connect(&url).await.expect("a file");
            let statements = sqlx::raw_sql(sqlx::AssertSqlSafe(self.shifted(dump)));
            statements.execute(&mut connection).await.expect("the dump loads");
            connection.close().await.expect("closed");
        });
    }

    /// Each line of `dump` is a command.
    fn fill_redis(&self, server: &RedisServer, dump: &str) {
        for line in self.shifted(dump).lines() {
            server.must(serde_json::from_str::<Vec<String>>(line).expect("a command"));
        }
    }

    #[track_caller]
    fn exits(&self, code: i32, args: &[&str]) -> Ran {
        let ran = finish(self.bench.program().env("LEASEHOLD_STORE", &self.url).args(args));
        assert_eq!(ran.code, code, "{args:?}: {ran:?}");
        ran
    }

    #[track_caller]
    fn json(&self, args: &[&str]) -> Value {
        serde_json::from_str(&self.exits(0, &[args, &["--json"]].concat()).stdout).expect("JSON")
    }

    #[track_caller]
    fn token(&self, name: &str) -> u64 {
        let ran = self.exits(0, &["run", "-n", name, "printenv", "LEASEHOLD_TOKEN"]);
        ran.stdout.trim().parse().expect("a token")
    }

    #[track_caller]
    fn runs(&self, period: [&str; 2], name: &str) -> bool {
        self.exits(0, &["run", period[0], period[1], name, "echo", "ran"]).stdout == "ran\n"
    }

    /// Whether the job's step runs, instead of being read from the log.
    #[track_caller]
    fn repeats_the_step(&self, flags: &[&str], name: &str) -> bool {
        let job = [name, "sh", "-c", STEP, env!("CARGO_BIN_EXE_leasehold")];
        assert_eq!(self.exits(0, &[&["run", "--steps", "today"], flags, &job].concat()).stdout, "output\n");
        self.bench.exists("first")
    }

    /// The limit, and whether an operator has set it.
    #[track_caller]
    fn limit(&self, name: &str) -> Value {
        let shown = self.json(&["limit", name]);
        json!([shown["limit"], shown["is_set"]])
    }

    #[track_caller]
    fn has_one_hold(&self, name: &str) {
        let holds = self.json(&["history", name, "-f", "auto"])["holds"].take();
        assert_eq!(json!([holds[0]["label"], holds[0]["end"], holds[1]]), json!(["web-1", "released", null]));
    }

    /// Checks what the same commands of 0.1.6 left in each store. `mark` is the token that they fenced with.
    fn has_everything(&self, mark: u64) {
        let index = eventually(SOON, "the queue entry counts", || {
            Some(self.json(&["inspect", "index"])).filter(|index| index["waiting"] == 1)
        });
        assert_eq!(index["waiters"][0]["label"], "writer", "{index}");
        let mut readers = Vec::from_iter([0, 1].map(|at| index["held_by"][at]["label"].as_str()));
        readers.sort_unstable();
        assert_eq!(readers, [Some("reader-1"), Some("reader-2")], "{index}");
        self.exits(75, &["run", "-n", "index", "true"]);

        assert_eq!(self.json(&["inspect", "encode"])["held_by"][0]["permit_count"], 2);
        self.exits(75, &["run", "-n", "--limit", "3", "--permits", "2", "encode", "true"]);
        self.exits(0, &["run", "-n", "--limit", "3", "encode", "true"]);
        assert_eq!(
            ["throttled", "paused"].map(|name| self.limit(name)),
            [json!([2, true]), json!([0, true])]
        );

        let freeze = self.json(&["inspect", "deploy"])["holders"][0].take();
        assert_eq!(freeze["meta"]["reason"], "freeze");
        self.ends_the_freeze(freeze["token"].as_str().expect("a token"));

        self.exits(76, &["fence", "mark", "--token", &(mark - 1).to_string()]);
        self.exits(0, &["fence", "mark", "--token", &mark.to_string()]);
        let epoch = |token| leasehold::Token::new(token).expect("a token").epoch();
        assert_eq!(["free", "unused"].map(|name| epoch(self.token(name))), [1, 1]);

        assert!(!self.runs(["--once-per", "36500d"], "periodic"));
        assert_eq!(["v1.4", "v1.5"].map(|key| self.runs(["--once-for", key], "keyed")), [false, true]);
        let month = self.json(&["periods", "calendar"])["finished"][0].take();
        assert!(month["kind"] == "month" && month.to_string().contains("\"2027-01\""), "{month}");
        assert!(!self.repeats_the_step(&[], "batch"));
    }

    fn ends_the_freeze(&self, token: &str) {
        self.exits(75, &["run", "-n", "deploy", "true"]);
        self.exits(0, &["check", "deploy", "--token", token]);
        self.exits(0, &["release", "deploy", "--token", token]);
        assert!(self.token("deploy") > token.parse().expect("a token"));
    }
}

#[test]
fn sqlite() {
    let stored = Stored::at(Bench::url);
    stored.fill_sqlite("leases.db", include_str!("../stored/sqlite.sql"));
    stored.has_everything(6_303_118_182_597_496);
    stored.has_one_hold("recorded");
}

#[test]
fn redis() {
    let server = RedisServer::plain().expect("a server");
    let stored = Stored::at(|_| server.url());
    stored.fill_redis(&server, include_str!("../stored/redis.jsonl"));
    // Redis stores a token as its epoch and a time.
    let time = stored.shifted("1799518555240685").parse().expect("a time");
    stored.has_everything(leasehold::Token::from_parts(1, time).expect("a token").get());
}

#[test]
fn postgres() {
    let server = PostgresServer::plain().expect("a server");
    let stored = Stored::at(|_| format!("postgres://postgres@{}/postgres", server.addr()));
    server.sql(&stored.shifted(include_str!("../stored/postgres.sql")));
    let later = format!("expires_at + interval '{} ms'", stored.shift_ms);
    server.sql(&format!("UPDATE leasehold.leases SET expires_at = {later} WHERE owner IS NOT NULL"));
    stored.has_everything(6_303_118_182_839_695);
    stored.has_one_hold("recorded");
}

#[test]
fn a_record_store() {
    let server = MysqlServer::start(&[]).expect("a server");
    let mut stored = Stored::at(|_| format!("mysql://root@{}/app", server.addr()));
    // This dump was made later than the others.
    stored.shift_ms -= 24_000;
    server.sql(&stored.shifted(include_str!("../stored/mysql.sql")));
    stored.has_everything(6_303_118_182_648_535);
}

#[test]
fn a_quorum_keeps_its_id() {
    let servers = [(); 3].map(|()| RedisServer::plain().expect("a server"));
    let hosts = servers.each_ref().map(|server| server.addr().to_string()).join(",");
    let mut stored = Stored::at(|_| format!("redis+quorum://{hosts}?quorum_id=4544b9cf33540dc0"));
    for server in &servers {
        // A node that another server process has written is quarantined.
        let dump = include_str!("../stored/quorum.jsonl");
        stored
            .fill_redis(server, &dump.replace("269c45fb6acdbd9be9ea1329be01e674c289d9c2", &server.run_id()));
    }
    stored.token("job");
    stored.url = stored.url.replace("=4544", "=5544");
    stored.exits(78, &["run", "-n", "job", "true"]);
}

#[test]
fn a_finished_migration_keeps_its_id_and_its_detached_lease() {
    let mut stored = Stored::at(Bench::url);
    stored.fill_sqlite("leases.db", include_str!("../stored/migrated-source.sql"));
    stored.fill_sqlite("target.db", include_str!("../stored/migrated-target.sql"));
    // The source is sealed.
    stored.exits(78, &["run", "-n", "job", "true"]);
    let target = format!("sqlite://{}", stored.bench.path("target.db"));
    stored.url = format!("migrate:?id=4ecf251acc79c014&from={}&to={target}", stored.url);
    assert_eq!(stored.json(&["migrate", "status"])["stage"], "final");
    stored.url = format!("{target}?min_epoch=2");
    stored.ends_the_freeze(&stored.shifted("1799518598633000"));
}

#[test]
fn the_records_of_earlier_releases() {
    let stored = Stored::at(Bench::url);
    stored.fill_sqlite("leases.db", include_str!("../stored/sqlite.sql"));
    stored.fill_sqlite("leases.db", include_str!("../stored/earlier.sql"));
    assert_eq!(["plain", "lowered"].map(|name| stored.limit(name)), [json!([2, false]), json!([2, true])]);
    assert!(!stored.runs(["--once-per", "36500d"], "any"));
    assert_eq!(["v1.5", "v1.4"].map(|key| stored.runs(["--once-for", key], "listed")), [true, false]);
    stored.has_one_hold("audited");
    assert!(!stored.repeats_the_step(&[], "clear"));
    assert!(stored.repeats_the_step(&["--once-per", "36500d"], "finished"));
}

#[test]
fn the_mark_of_a_fenced_file() {
    let stored = Stored::at(Bench::url);
    let mark = "leasehold fence 1\n00000000000000000077\nreport\n";
    std::fs::write(stored.bench.path("report.csv.fence"), mark).expect("written");
    let replace = |token| {
        let script = r#"echo text | "$0" fence report --token "$1" --replace report.csv"#;
        let words = ["sh", "-c", script, env!("CARGO_BIN_EXE_leasehold"), token];
        finish(&mut stored.bench.program_around(&words)).code
    };
    assert_eq!(["76", "77"].map(replace), [76, 0]);
}
