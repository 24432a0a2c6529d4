//! Goal: `leasehold migrate` refuses what is wrong, leaves one way out while a store is down, and shows how far it is.

#![cfg(all(feature = "redis", feature = "sqlite"))]

use leasehold_testkit::proxy::{Action, When};
use leasehold_testkit::redis::{Keep, Persistence, RedisOptions, RedisServer};
use leasehold_testkit::{Proc, eventually};

use crate::common::{Bench, SOON, field, finish, finish_started};

#[test]
fn wrong_migrations_are_refused() {
    let bench = Bench::new();
    let (one, other) = (format!("sqlite://{}", bench.path("a.db")), format!("sqlite:{}", bench.path("a.db")));
    let mistyped = bench.ran(&["migrate", "finish", "--from", &one, "--to", "sqlite:b.db"]);
    assert!(mistyped.code == 78 && mistyped.stderr.contains("does not exist"), "{mistyped:?}");
    assert!(["a.db", "b.db"].iter().all(|file| !bench.scratch.join(file).exists()));
    assert_eq!(bench.ran(&["--store", &one, "init"]).code, 0);
    let own = bench.ran(&["--store", &one, "fence", "leasehold:migration", "--token", "7"]);
    assert!(own.code == 64 && own.stderr.contains("reserved"), "{own:?}");
    for action in [&["prepare", "--allow-unused-source"][..], &["start"]] {
        let same = bench.ran(&[&["migrate", "--from", &one, "--to", &other], action].concat());
        assert_eq!(same.code, 78, "{same:?}");
        assert!(same.stderr.contains("same store"), "{same:?}");
    }
    let fleeting =
        bench.ran(&["migrate", "finish", "--from", &one, "--to", "memory://x", "--accept", "durability"]);
    assert!(fleeting.code == 78 && fleeting.stderr.contains("ends with this command"), "{fleeting:?}");
    let half = bench.ran(&["--store", "migrate:?from=sqlite%3Aa.db", "list"]);
    assert_eq!(half.code, 78, "{half:?}");
    assert!(half.stderr.contains("from=URL&to=URL"), "{half:?}");
    let twice = bench.ran(&["--store", "migrate:?from=sqlite%3Aa.db&to=sqlite%3Aa.db", "list"]);
    assert!(twice.code == 78 && twice.stderr.contains("two stores"), "{twice:?}");
    for (words, told) in [
        (&["finish", "--auto"][..], "migrate advance"),
        (&["abort", "--old-store-is-destroyed", "--longest-ttl", "1s"], "migrate finish"),
        (&["finish", "--old-store-is-destroyed"], "--longest-ttl"),
        (&["start", "--accept", "speed"], "durability"),
    ] {
        let ran =
            bench.ran(&[&["migrate"][..], words, &["--from", "sqlite:a.db", "--to", "sqlite:b.db"]].concat());
        assert_eq!(ran.code, 64, "{words:?}: {ran:?}");
        assert!(ran.stderr.contains(told), "{words:?}: {ran:?}");
    }
}

/// What is asked for at the wrong time waits or is refused, and the fleet stays where it is.
#[test]
fn steps_out_of_order_move_nothing() {
    let bench = Bench::new();
    let [old, new] = ["a.db", "b.db"].map(|file| format!("sqlite://{}", bench.path(file)));
    let migrate = |words: &[&str]| {
        let stores = ["--from", old.as_str(), "--to", new.as_str(), "-o", "json", "--wait", "100ms"];
        bench.ran(&[&["migrate"][..], words, &stores].concat())
    };
    let stage = || field(&migrate(&["status"]).stdout, "stage");
    assert_eq!(bench.ran(&["--store", &old, "init"]).code, 0);
    assert_eq!(migrate(&["abort"]).code, 0, "nothing has begun, and nothing is left to do");
    assert_eq!(migrate(&["start"]).code, 0);
    // It knows the old store alone.
    let stranger =
        bench.start(&["--store", &old, "j", "-c", "echo up >up; while ! [ -e stop ]; do sleep 0.05; done"]);
    bench.written("up");
    for action in ["advance", "finish"] {
        let early = migrate(&[action]);
        assert_eq!(early.code, 75, "{early:?}");
        assert!(early.stderr.contains("(j)"), "{early:?}");
        assert_eq!(field(&early.stdout, "stage").as_deref(), Some("both"), "{early:?}");
        assert_eq!(stage().as_deref(), Some("both"));
    }
    std::fs::write(bench.path("stop"), "").expect("the directory is there");
    assert_eq!(finish_started(stranger).code, 0);

    // One step: between the seal and the switch nobody would be granted a name.
    let switched = migrate(&["advance"]);
    assert_eq!(switched.code, 0, "{switched:?}");
    assert_eq!(field(&switched.stdout, "stage").as_deref(), Some("target"), "{switched:?}");
    let reopening = bench.ran(&["--store", &old, "epoch", "raise"]);
    assert_eq!(reopening.code, 78, "{reopening:?}");
    assert!(reopening.stderr.contains("a migration has sealed"), "{reopening:?}");
    for _ in 0..2 {
        let late = migrate(&["abort"]);
        assert_eq!(late.code, 78, "{late:?}");
        assert!(late.stderr.contains("start a migration back"), "{late:?}");
        assert_eq!(migrate(&["start"]).code, 0, "it has begun");
        assert_eq!(migrate(&["finish"]).code, 0);
        assert_eq!(stage().as_deref(), Some("final"));
    }
    for action in ["start", "abort"] {
        assert_eq!(bench.ran(&["migrate", action, "--from", &new, "--to", &old]).code, 0);
    }
    let late = bench.ran(&["--store", &old, "run", "j", "-c", "true"]);
    assert!(late.stderr.contains("sealed by a migration"), "after an aborted way back: {late:?}");
    assert!(late.stderr.contains("target store") && !late.stderr.contains("raise"), "{late:?}");
    assert_eq!(late.code, 78, "{late:?}");
    let examined = bench.ran(&["--store", &old, "doctor"]);
    assert!(examined.stdout.contains("LH017"), "{examined:?}");
}

/// With one store down, one way out is open at most: back without the new one; and on without the old one by the
/// operator's word, which is not taken for a store that answers.
#[test]
fn a_store_that_is_down_leaves_one_way_out() {
    let bench = Bench::new();
    let file = format!("sqlite://{}", bench.path("a.db"));
    let server = RedisServer::plain().expect("apt-get install redis-server");
    let migrate = |action: &[&str], from: &str, to: &str| {
        let mut words = vec!["--op-timeout", "5s", "migrate", "--from", from, "--to", to];
        words.extend(["--accept", "durability"]);
        words.extend(action);
        bench.ran(&words)
    };
    let server_url = server.url();
    assert_eq!(bench.ran(&["--store", &file, "init"]).code, 0);
    let begun = migrate(&["start"], &file, &server_url);
    assert_eq!(begun.code, 0, "{begun:?}");
    let given_up = ["finish", "--old-store-is-destroyed", "--longest-ttl", "100ms"];
    let refused = migrate(&given_up, &file, &server_url);
    assert_eq!(refused.code, 78, "the old store is there: {refused:?}");
    server.kill();
    assert_eq!(migrate(&["finish"], &file, &server_url).code, 69);
    let back = migrate(&["abort"], &file, &server_url);
    assert_eq!(back.code, 0, "{back:?}");
    assert!(back.stdout.contains("source"), "{back:?}");

    let server = RedisServer::plain().expect("apt-get install redis-server");
    let other = format!("sqlite://{}", bench.path("b.db"));
    let server_url = server.url();
    assert_eq!(migrate(&["start"], &server_url, &other).code, 0);
    server.kill();
    for action in ["abort", "finish"] {
        let ran = migrate(&[action], &server_url, &other);
        assert_eq!(ran.code, 69, "{ran:?}");
        assert!(!ran.stderr.contains("destroyed"), "nobody is talked into it: {ran:?}");
    }
    let gone = migrate(&given_up, &server_url, &other);
    assert!(gone.code == 0 && gone.stderr.contains("is not sealed"), "{gone:?}");
}

#[test]
fn a_locked_file_is_not_taken_for_a_destroyed_store() {
    use sqlx::Connection;

    let bench = Bench::new();
    let [old, new] = ["a.db", "b.db"].map(|file| format!("sqlite://{}", bench.path(file)));
    let stores = ["--from", old.as_str(), "--to", new.as_str()];
    assert_eq!(bench.ran(&["--store", &old, "init"]).code, 0);
    assert_eq!(bench.ran(&[&["migrate", "start"][..], &stores].concat()).code, 0);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let _locked = runtime.block_on(async {
        let mut connection = sqlx::SqliteConnection::connect(&old).await.expect("the store opens");
        let lock = sqlx::raw_sql("PRAGMA locking_mode = EXCLUSIVE; BEGIN EXCLUSIVE");
        lock.execute(&mut connection).await.expect("locked against readers too");
        connection
    });
    let given_up = ["migrate", "finish", "--old-store-is-destroyed", "--longest-ttl", "100ms"];
    let refused = bench.ran(&[&given_up[..], &stores].concat());
    assert_eq!(refused.code, 69, "{refused:?}");
}

/// Nobody reads the new store's record to go back.
#[test]
fn an_abort_succeeds_beside_a_damaged_record_in_the_new_store() {
    use sqlx::Connection;

    let bench = Bench::new();
    let [old, new] = ["a.db", "b.db"].map(|file| format!("sqlite://{}", bench.path(file)));
    let migrate = |action| bench.ran(&["migrate", action, "--from", &old, "--to", &new, "-o", "json"]);
    assert_eq!(bench.ran(&["--store", &old, "init"]).code, 0);
    assert_eq!(migrate("start").code, 0);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(async {
        let mut connection = sqlx::SqliteConnection::connect(&new).await.expect("the store opens");
        let damage = sqlx::query("UPDATE leasehold_fence_values SET value = x'7b' WHERE key = 'in'");
        assert_eq!(damage.execute(&mut connection).await.expect("written").rows_affected(), 1);
        connection.close().await.expect("closed");
    });
    assert_eq!(migrate("finish").code, 70);
    let back = migrate("abort");
    assert_eq!((back.code, field(&back.stdout, "stage").as_deref()), (0, Some("source")), "{back:?}");
    assert!(back.stderr.contains("not a migration record"), "{back:?}");
}

#[test]
fn an_abort_with_a_mistyped_store_says_so() {
    let bench = Bench::new();
    let [old, new, other] = ["a.db", "b.db", "c.db"].map(|file| format!("sqlite://{}", bench.path(file)));
    let migrate = |action, from: &str, to: &str| bench.ran(&["migrate", action, "--from", from, "--to", to]);
    assert_eq!(bench.ran(&["--store", &old, "init"]).code, 0);
    assert_eq!(migrate("start", &old, &new).code, 0);
    let exchanged = migrate("abort", &new, &old);
    assert!(exchanged.code == 78 && exchanged.stderr.contains("other direction"), "{exchanged:?}");
    let mistyped = migrate("abort", &old, &other);
    assert!(mistyped.code == 0 && mistyped.stderr.contains("no migration in common"), "{mistyped:?}");
    let right = migrate("abort", &old, &new);
    assert!(right.code == 0 && right.stderr.contains("no migration was under way"), "{right:?}");
    assert_eq!(migrate("start", &old, &new).code, 0);
    let right = migrate("abort", &old, &new);
    assert_eq!((right.code, right.stderr.lines().count()), (0, 1), "only the missing id is noted: {right:?}");
}

/// B114: it would run beside a client that knows the old store alone.
#[test]
fn the_plain_new_url_is_refused_until_the_migration_has_ended() {
    for end in ["abort", "finish"] {
        let bench = Bench::new();
        let [old, new] = ["a.db", "b.db"].map(|file| format!("sqlite://{}", bench.path(file)));
        let migrate = |action| bench.ran(&["migrate", action, "--from", &old, "--to", &new]).code;
        let run = || bench.ran(&["--store", &new, "run", "j", "-c", "echo ran"]);
        assert_eq!((bench.ran(&["--store", &old, "init"]).code, migrate("start")), (0, 0));
        let early = run();
        assert_eq!((early.code, early.stdout.as_str()), (78, ""), "{early:?}");
        assert!(early.stderr.contains("unfinished migration"), "{early:?}");
        assert_eq!((migrate(end), run().code), (0, 0), "after {end}");
    }
}

/// Silence is not taken for "no migration".
#[test]
fn the_plain_new_url_is_refused_by_a_slow_store_too() {
    let bench = Bench::new();
    let server = RedisServer::plain().expect("apt-get install redis-server");
    let link = server.proxy().expect("a proxy");
    let (old, new) = (format!("sqlite://{}", bench.path("a.db")), server.url_at(link.addr(), None));
    assert_eq!(bench.ran(&["--store", &old, "init"]).code, 0);
    let begun = bench.ran(&["migrate", "start", "--from", &old, "--to", &new, "--accept", "durability"]);
    assert_eq!(begun.code, 0, "{begun:?}");
    // Longer than the check at connect waits (1 s), and shorter than the store's timeout of 2 s.
    let slow = Action::Delay(std::time::Duration::from_millis(1_500));
    let delayed = link.once(When::request().containing("HGET\r\n"), slow);
    let early = bench.ran(&["--store", &new, "run", "j", "-c", "echo ran"]);
    assert_eq!((early.code, early.stdout.as_str(), delayed.hits()), (78, "", 1), "{early:?}");
    assert_eq!(bench.ran(&["--store", &new, "list", "j", "-o", "json"]).stdout.trim(), "[]");
}

#[test]
fn a_seal_that_a_restart_lost_is_reported() {
    let bench = Bench::new();
    let server = RedisOptions::new().persistence(Persistence::Snapshot).start().expect("a server");
    let (old, new) = (server.url(), format!("sqlite://{}", bench.path("b.db")));
    let migrate = |action| bench.ran(&["migrate", action, "--from", &old, "--to", &new]);
    let stranger = || bench.ran(&["--store", &old, "run", "--ttl=3s", "j", "true"]).code;
    assert_eq!(migrate("start").code, 0);
    server.must(["SAVE"]);
    let finished = migrate("finish");
    assert!(finished.code == 0 && !finished.stdout.contains("NOT SEALED"), "{finished:?}");
    server.restart(Keep::Data).expect("restarted");
    assert_eq!(stranger(), 0, "the danger: the snapshot has no seal");
    let status = migrate("status");
    assert!(status.stdout.contains("NOT SEALED") && status.stdout.contains("repeat `finish`"), "{status:?}");
    let finished = migrate("finish");
    assert!(finished.code == 0 && !finished.stdout.contains("NOT SEALED"), "{finished:?}");
    assert_eq!(stranger(), 78);
}

#[test]
fn a_fence_waits_for_the_switch() {
    let bench = Bench::new();
    let server = RedisServer::plain().expect("apt-get install redis-server");
    let link = server.proxy().expect("a proxy");
    let (old, new) = (server.url(), format!("sqlite://{}", bench.path("b.db")));
    let migrate = |args: &[&str]| bench.ran(&[&["migrate", "--from", &old, "--to", &new], args].concat());
    let script = "echo held > held; until [ -e go ]; do sleep 0.02; done";
    let stranger = bench.start(&["--store", &old, "other", "-c", script]);
    bench.written("held");
    let sealed = migrate(&["finish", "--over-strangers", "--wait", "100ms"]);
    assert!(sealed.code == 75 && migrate(&["status"]).stdout.contains("sealed"), "{sealed:?}");

    // Each attempt asks for a presence in the old store, and the seal refuses it.
    let attempts = link.always(When::request().containing("EVALSHA"), Action::Watch);
    let url = format!("migrate:?from={}&to={new}", server.url_at(link.addr(), None));
    let args = ["--store", &url, "--op-timeout", "60s", "fence", "j", "--token", "7"];
    let mut fence = Proc::spawn(bench.program().args(args)).expect("the program starts");
    eventually(SOON, "it retries ten times a second", || {
        assert_eq!(fence.try_wait().expect("a child"), None, "it gave up");
        (attempts.hits() >= 12).then_some(())
    });
    std::fs::write(bench.path("go"), "").expect("written");
    assert_eq!((finish_started(stranger).code, migrate(&["finish"]).code), (0, 0));
    assert_eq!(finish_started(fence).code, 0);
}

/// The store's own advice for a damaged key would reopen it.
#[test]
fn nobody_is_told_to_delete_a_damaged_record() {
    let bench = Bench::new();
    let server = RedisServer::plain().expect("apt-get install redis-server");
    let (old, new) = (format!("{}?namespace=d", server.url()), format!("sqlite://{}", bench.path("b.db")));
    let migrate = |action| bench.ran(&["migrate", action, "--from", &old, "--to", &new]);
    assert_eq!(migrate("start").code, 0);
    let key = "lh:d:{leasehold%3Amigration}:v";
    for damage in [&["HSET", key, "out", "junk"][..], &["SET", key, "junk"]] {
        server.must(damage.iter().copied());
        for action in ["status", "finish", "abort"] {
            let refused = migrate(action);
            assert!(refused.code == 70 && refused.stderr.contains("Do not delete it"), "{refused:?}");
            assert!(!refused.stderr.contains("epoch raise"), "{refused:?}");
        }
    }
}

/// Leases need none of these commands, and the copy of fenced values comes long after the start.
#[test]
fn prepare_finds_the_rights_that_only_the_copy_needs() {
    let bench = Bench::new();
    let server = RedisServer::plain().expect("apt-get install redis-server");
    let file = format!("sqlite://{}", bench.path("a.db"));
    assert_eq!(bench.ran(&["--store", &file, "init"]).code, 0);
    let limited = format!("redis://mover:secret@{}", server.addr());
    for (right, code) in [("-hset", 77), ("-hkeys", 77), ("+hkeys", 0)] {
        server.must(["ACL", "SETUSER", "mover", "on", ">secret", "~*", "&*", "+@all", right]);
        for [from, to] in [[&file, &limited], [&limited, &file]] {
            let prepared =
                bench.ran(&["migrate", "prepare", "--allow-unused-source", "--from", from, "--to", to]);
            assert_eq!(prepared.code, code, "{right}: {prepared:?}");
            if code == 0 {
                assert_eq!(bench.ran(&["migrate", "abort", "--from", from, "--to", to]).code, 0);
            }
        }
    }
}

/// At a terminal a bar is drawn over itself, with the clients of each phase.
#[test]
fn a_terminal_shows_a_bar_and_where_the_clients_are() {
    let bench = Bench::new();
    let urls = ["a", "b"].map(|name| format!("sqlite://{}", bench.path(&format!("{name}.db"))));
    let encoded = urls.clone().map(|url| url.replace(':', "%3A").replace('/', "%2F"));
    let fleet = format!("migrate:?from={}&to={}", encoded[0], encoded[1]);
    let job = bench.start(&[
        "--store",
        &fleet,
        "--ttl",
        "2s",
        "j",
        "-c",
        "echo up >up; while ! [ -e stop ]; do sleep 0.05; done",
    ]);
    bench.written("up");
    let line = format!(
        "'{}' migrate advance --auto --from {} --to {}",
        env!("CARGO_BIN_EXE_leasehold"),
        urls[0],
        urls[1]
    );
    let mut command = bench.program_around(&["script", "-qec", &line, "/dev/null"]);
    let ran = finish(command.env("TERM", "xterm"));
    assert_eq!(ran.code, 0, "{ran:?}");
    for told in [
        "old [##########",
        "] new  both",
        "PHASE   CLIENTS",
        "source        1",
        "\u{1b}[J",
        "final: clients use the target",
    ] {
        assert!(ran.stdout.contains(told), "{told:?}: {}", ran.stdout);
    }
    std::fs::write(bench.path("stop"), "").expect("the directory is there");
    assert_eq!(finish_started(job).code, 0);
}
