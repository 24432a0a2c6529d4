//! What follows from a store's URL: its password stays out of the process list, and its history is its own.

#![cfg(feature = "redis")]

use leasehold_testkit::Proc;
use leasehold_testkit::redis::{RedisOptions, RedisServer};

use crate::common::{Bench, finish};

const LEASEHOLD: &str = env!("CARGO_BIN_EXE_leasehold");

fn server_with_password() -> (RedisServer, String) {
    let server = RedisOptions::new().password("hunter2").start().expect("a server");
    let url = format!("redis://:hunter2@{}", server.addr());
    (server, url)
}

#[test]
fn no_process_of_a_run_shows_the_password() {
    let (_server, url) = server_with_password();
    let line = r#"exec "$L" --store "$U" run "$N" -- "$L" run --store="$U" "$N/inner" -- sh -c 'echo up >up; exec sleep 60'"#;
    // On a terminal, the first process hands its command line to a second one.
    for words in [&["sh", "-c", line][..], &["script", "-qec", line, "/dev/null"]] {
        let bench = Bench::new();
        let mut command = bench.program_around(words);
        command.env("L", LEASEHOLD).env("U", &url).env("N", words[0]).stdout(std::process::Stdio::null());
        let mut run = Proc::spawn(&mut command).expect("it starts");
        bench.written("up");
        let read = |pid| std::fs::read_to_string(format!("/proc/{pid}/cmdline")).expect("it lives");
        let shown: String = run.living().iter().map(|stat| read(stat.pid)).collect();
        run.kill_all();
        assert!(shown.contains("--store\0***") && shown.contains("--store=***"), "{shown:?}");
        assert!(!shown.contains("hunter2"), "{shown:?}");
    }
}

#[test]
fn a_job_finds_its_named_store_in_another_project() {
    let (bench, (_server, url)) = (Bench::new(), server_with_password());
    for (dir, file, url) in
        [("home/.config/leasehold", "config.toml", &*url), ("other", "leasehold.toml", "sqlite:x.db")]
    {
        std::fs::create_dir_all(bench.path(dir)).expect("made");
        let text = format!("default = \"prod\"\n[stores.prod]\nurl = {url:?}");
        std::fs::write(bench.scratch.join(dir).join(file), text).expect("written");
    }
    let job = ["run", "j", "--", "sh", "-c", r#"cd other && "$0" run -n j -- true"#, LEASEHOLD];
    let ran = finish(bench.program_without_store().args(job));
    assert_eq!(ran.code, 75, "{ran:?}");
}

#[test]
fn a_local_history_belongs_to_one_store() {
    let (bench, server) = (Bench::new(), RedisServer::plain().expect("a server"));
    let ran = |store: &str, line: &str| {
        let url = format!("redis://{}{store}", server.addr());
        let ran = finish(bench.program().args(["--store", &url]).args(line.split(' ')));
        assert_eq!(ran.code, 0, "{ran:?}");
        ran
    };
    let stores = [("/0", "first"), ("/1", "second"), ("/1?namespace=n", "third")];
    for (store, owner) in stores {
        ran(store, &format!("run --history auto --owner {owner} j -- true"));
    }
    for (store, owner) in stores.into_iter().chain([("?op_timeout=9s", "first")]) {
        let table = ran(store, "history j").stdout;
        assert!(table.lines().count() == 2 && table.contains(owner), "{store}: {table}");
    }
    assert!(ran("/2", "history j").stderr.contains("nothing is recorded"));
    ran("/0", "run --history home/.local/state/leasehold/history-redis.jsonl --owner older j -- true");
    let both = ran("/0", "history j");
    assert!(both.stdout.contains("first") && both.stdout.contains("older"), "{both:?}");
    assert!(both.stderr.contains("history-redis.jsonl"), "{both:?}");
}
