//! The program on a real Redis server: silent links, restarts, logins.

#![cfg(feature = "redis")]

use std::time::Duration;

use leasehold_testkit::proxy::{Action, Direction, When};
use leasehold_testkit::redis::{ClientAuth, Keep, Persistence, RedisOptions, RedisServer};
use leasehold_testkit::tls::Pki;
use leasehold_testkit::{Proc, boot_now, eventually};

use crate::common::{self, Bench, SOON, finish, finish_started, uptime};

/// Starts `leasehold --store URL run ARGS` on a bench whose own store is not used.
fn start(bench: &Bench, url: &str, args: &[&str]) -> Proc {
    Proc::spawn(bench.program().args(["run", "--store", url]).args(args)).expect("the program starts")
}

fn ran(bench: &Bench, url: &str, args: &[&str]) -> common::Ran {
    finish(bench.program().args(["run", "--store", url]).args(args))
}

/// A shell job that writes the time over and over, with two digits.
fn beats(file: &str) -> String {
    format!(
        "trap '' TERM; while :; do read -r up rest < /proc/uptime; echo \"$up\" >> {file}; sleep 0.02; done"
    )
}

/// B20: nothing passes any more and nothing says so. The holder's command is dead before the rival, who still
/// reaches the server, starts its own.
#[test]
fn a_holder_behind_a_silent_link_is_dead_before_the_rival_starts() {
    let bench = Bench::new();
    let server = RedisServer::plain().expect("a server");
    let link = server.proxy().expect("a proxy");
    let (holders_url, url) = (server.url_at(link.addr(), None), server.url());
    let mut holder = start(&bench, &holders_url, &["--ttl", "2s", "j", "--", "sh", "-c", &beats("holder")]);
    bench.written("holder");
    let rival_job = "read -r up rest < /proc/uptime; echo \"$up\" > rival";
    let rival = start(&bench, &url, &["--ttl", "2s", "--wait", "30s", "j", "--", "sh", "-c", rival_job]);
    // It is refused once, and waits.
    eventually(SOON, "the rival waits", || (server.calls("subscribe") > 0).then_some(()));
    let cut_at = boot_now();
    link.black_hole();
    let status = holder.wait(SOON, "the lease ends within a ttl, and the farewell to the store in its limit");
    assert_eq!(status.code(), Some(76), "{status:?}");
    let ran = finish_started(rival);
    assert_eq!(ran.code, 0, "{ran:?}");
    let last = uptime(
        std::fs::read_to_string(bench.path("holder")).expect("written").lines().last().expect("a beat"),
    );
    let first = uptime(&bench.written("rival"));
    println!("cut at {cut_at:?}, last sign of the holder's command {last:?}, rival's first {first:?}");
    assert!(last > cut_at, "it went on behind the cut: that was the danger");
    assert!(last < first, "both were inside");
    // Counted from before the last renewal: never a whole ttl after the cut.
    assert!(last - cut_at < Duration::from_millis(2_000), "ended late: {:?}", last - cut_at);
    assert!(link.connections() > 0, "nobody was told by the network");
}

/// A renewal that fails could not be repeated in time: it is said before anything is held.
#[test]
fn a_ttl_that_the_link_is_too_slow_for_is_refused() {
    let bench = Bench::new();
    let server = RedisServer::plain().expect("a server");
    let link = server.proxy().expect("a proxy");
    let url = server.url_at(link.addr(), None);
    link.latency(Direction::ToClient, Duration::from_millis(100), Duration::ZERO);
    let run = |ttl| ran(&bench, &url, &["--op-timeout", "40s", "--ttl", ttl, "j", "--", "touch", ttl]);
    let refused = run("300ms");
    assert_eq!(refused.code, 64, "{refused:?}");
    assert!(refused.stderr.contains("--ttl: the ttl of 300ms is too short for this store"), "{refused:?}");
    assert!(!bench.exists("300ms"));
    let granted = run("30s");
    assert!(granted.code == 0 && bench.exists("30s"), "{granted:?}");
}

/// A link that is silent for less than the ttl costs nothing (B15, B108).
#[test]
fn a_command_survives_a_silence_shorter_than_its_ttl() {
    let bench = Bench::new();
    let server = RedisServer::plain().expect("a server");
    let link = server.proxy().expect("a proxy");
    let url = server.url_at(link.addr(), None);
    let job = "echo up > up; while [ ! -e done ]; do sleep 0.02; done";
    // At worst a renewal was due just before the link fell silent: the command goes on for 5.3 s without one, of
    // the 6.5 s that it has before it is asked to end.
    let holder = start(&bench, &url, &["--ttl", "8s", "j", "--", "sh", "-c", job]);
    bench.written("up");
    for _ in 0..2 {
        let renewed = server.calls("evalsha");
        link.black_hole();
        // As long as the interval: a renewal is due meanwhile.
        std::thread::sleep(Duration::from_millis(2_700));
        link.heal();
        eventually(SOON, "it is renewed again", || (server.calls("evalsha") > renewed + 1).then_some(()));
    }
    std::fs::write(bench.path("done"), "").expect("written");
    let ran = finish_started(holder);
    assert_eq!(ran.code, 0, "{ran:?}");
}

/// The server releases the lease, and its answer never comes: nobody knows, which is said. The code is the command's.
#[test]
fn a_release_that_nobody_knows_of_is_told_and_costs_no_code() {
    let server = RedisServer::plain().expect("a server");
    // It knows the script then: the first time it would have to ask for its text.
    assert_eq!(ran(&Bench::new(), &server.url(), &["-n", "first", "--", "true"]).code, 0);
    let job = "echo up > up; while [ ! -e done ]; do sleep 0.02; done; exit 7";
    for (flags, said) in [
        (&["--json"][..], "\"release\":\"unknown\""),
        (&[][..], "warning: it is unknown whether \"j\" was released"),
    ] {
        let bench = Bench::new();
        let link = server.proxy().expect("a proxy");
        let mut command = bench.program();
        command.args(["--op-timeout", "1s", "run", "--store", &server.url_at(link.addr(), None)]);
        let holder = Proc::spawn(command.args(flags).args(["j", "--", "sh", "-c", job]));
        let holder = holder.expect("the program starts");
        bench.written("up");
        link.block(Direction::ToClient);
        std::fs::write(bench.path("done"), "").expect("written");
        let ended = finish_started(holder);
        assert_eq!(ended.code, 7, "{ended:?}");
        assert!(ended.stderr.contains(said), "{ended:?}");
        assert!(link.counts().to_client.blocked > 0, "every answer came");
        let next = ran(&bench, &server.url(), &["-n", "j", "--", "true"]);
        assert_eq!(next.code, 0, "it was released: {next:?}");
    }
}

/// Whoever is going to wait anyway waits for a server that is being started too; whoever is not is told at once.
#[test]
fn a_waiting_run_outlasts_a_restart_of_the_server() {
    let bench = Bench::new();
    let server = RedisOptions::new().persistence(Persistence::AppendAlways).start().expect("a server");
    let url = server.url();
    server.kill();
    let refused = ran(&bench, &url, &["-n", "j", "--", "true"]);
    assert_eq!(refused.code, 69, "{refused:?}");
    let waiting = start(&bench, &url, &["j", "--", "true"]);
    // Long enough for it to be refused: a connection to a port without a server is within a millisecond.
    std::thread::sleep(Duration::from_millis(500));
    server.restart(Keep::Data).expect("restarted");
    let ran_ = finish_started(waiting);
    assert_eq!(ran_.code, 0, "{ran_:?}");
}

/// A grant whose answer comes when its time is nearly over is given back, and whoever waits is granted the name anew.
#[test]
fn a_late_grant_is_given_back_by_a_run_that_waits() {
    let bench = Bench::new();
    let server = RedisServer::plain().expect("a server");
    let link = server.proxy().expect("a proxy");
    let url = server.url_at(link.addr(), None);
    // The answer of the first grant only. Of two seconds, a third is what a command needs at least.
    let late = link.once(
        When::reply_to_request().containing("EVAL").containing("{j}"),
        Action::Delay(Duration::from_millis(1_800)),
    );
    let began = boot_now();
    let ran_ = ran(&bench, &url, &["--ttl", "2s", "j", "--", "true"]);
    assert_eq!(ran_.code, 0, "{ran_:?}");
    assert_eq!(late.hits(), 1, "the answer was late");
    assert!(boot_now() - began > Duration::from_millis(1_800));
}

/// A server that stays away is 69 within the operation timeout, also for who would wait for ever.
#[test]
fn a_server_that_stays_away_is_unavailable_in_time() {
    let bench = Bench::new();
    let server = RedisServer::plain().expect("a server");
    let url = server.url();
    server.kill();
    for (args, least_s) in [(&["j", "--", "true"][..], 0), (&["-w", "3s", "j", "--", "true"], 3)] {
        let began = boot_now();
        let refused = finish(bench.program().args(["--op-timeout", "1s", "run", "--store", &url]).args(args));
        let took = boot_now() - began;
        assert_eq!(refused.code, 69, "{refused:?}");
        assert!((least_s..8).contains(&took.as_secs()), "{took:?}");
    }
}

/// B81: passwords of every kind get through the URL, a wrong one is 77, and none is ever shown.
#[test]
fn passwords_get_through_and_are_never_shown() {
    let bench = Bench::new();
    for (password, encoded) in [
        ("p@ss:w", "p%40ss%3Aw"),
        ("a#b?c", "a%23b%3Fc"),
        ("x/y=", "x%2Fy%3D"),
        ("100%", "100%25"),
        ("ü", "%C3%BC"),
    ] {
        let server = RedisOptions::new().password(password).start().expect("a server");
        let at = server.addr();
        let right = ran(&bench, &format!("redis://:{encoded}@{at}"), &["-v", "-n", "j", "--", "true"]);
        assert_eq!(right.code, 0, "{password}: {right:?}");
        let wrong =
            ran(&bench, &format!("redis://:s3ntinel{encoded}@{at}"), &["-v", "-n", "j", "--", "true"]);
        assert_eq!(wrong.code, 77, "{password}: {wrong:?}");
        for text in [&right.stdout, &right.stderr, &wrong.stdout, &wrong.stderr] {
            assert!(
                !text.contains("s3ntinel") && !text.contains(password) && !text.contains(encoded),
                "{text}"
            );
        }
        let missing = ran(&bench, &format!("redis://{at}"), &["-n", "j", "--", "true"]);
        assert_eq!(missing.code, 77, "{missing:?}");
    }
}

/// A command sees the kind of its store, and nothing of the way to it (I12).
#[test]
fn the_command_is_not_told_the_way_to_the_store() {
    let bench = Bench::new();
    let server = RedisOptions::new().password("s3ntinel").start().expect("a server");
    let url = format!("redis://:s3ntinel@{}", server.addr());
    let ran = ran(&bench, &url, &["-n", "j", "--", "sh", "-c", "env; tr '\\0' ' ' < /proc/$PPID/cmdline"]);
    assert_eq!(ran.code, 0, "{ran:?}");
    assert!(ran.stdout.contains("LEASEHOLD_BACKEND=redis"), "{ran:?}");
    assert!(!ran.stdout.contains("s3ntinel"), "{ran:?}");
}

/// A proxy stands between the suite and somebody's server, with TLS as well, unless nobody could connect through it.
#[test]
fn the_way_to_somebodys_server_is_broken_and_the_leases_live() {
    let bench = Bench::new();
    let pki = Pki::new().expect("certificates");
    let plain = RedisServer::plain().expect("a server");
    let secure = RedisOptions::new().tls(&pki, &pki.server(), ClientAuth::None).start().expect("a server");
    let rediss = format!("rediss://localhost:{}?tls_ca={}", secure.port(), pki.ca().display());
    for url in [plain.url(), rediss] {
        let ran: common::Ran = bench
            .program()
            .args(["conformance", "--store", &url, "--filter", "link/"])
            .output()
            .expect("it starts")
            .into();
        assert_eq!(ran.code, 0, "{url}: {ran:?}");
        let all = format!("test result: ok. {} passed; 0 failed; 0 ignored;", common::link_cases());
        assert!(ran.stdout.contains(&all), "{url}: {ran:?}");
    }
}

/// `valkey://` and `valkeys://` are the same servers by another name: a lease taken by one is held for the other.
#[test]
fn valkey_urls_reach_the_same_leases_with_tls_and_without() {
    let pki = Pki::new().expect("certificates");
    let plain = RedisServer::plain().expect("a server");
    let secure = RedisOptions::new().tls(&pki, &pki.server(), ClientAuth::None).start().expect("a server");
    let (port, ca) = (secure.port(), pki.ca());
    let rediss = format!("rediss://localhost:{port}?tls_ca={}", ca.display());
    for (server, url, scheme, valkey) in
        [(&plain, plain.url(), "redis://", "valkey://"), (&secure, rediss, "rediss://", "valkeys://")]
    {
        let bench = Bench::new();
        assert!(url.starts_with(scheme), "{url}");
        let valkey = url.replacen(scheme, valkey, 1);
        let job = "echo up > up; while [ ! -e done ]; do sleep 0.02; done";
        let holder = start(&bench, &valkey, &["j", "--", "sh", "-c", job]);
        bench.written("up");
        let refused = ran(&bench, &url, &["-n", "j", "--", "true"]);
        assert_eq!(refused.code, 75, "{valkey}: {refused:?}");
        std::fs::write(bench.path("done"), "").expect("written");
        assert_eq!(finish_started(holder).code, 0, "{valkey}");
        assert_eq!(ran(&bench, &valkey, &["-n", "j", "--", "true"]).code, 0, "{valkey}");
        assert!(server.calls("evalsha") > 0, "{valkey}: nobody asked this server");
    }
    // Encrypted in truth: without the authority nobody is trusted, and a server that speaks no TLS is none.
    let bench = Bench::new();
    for url in [format!("valkeys://localhost:{port}"), plain.url().replacen("redis://", "valkeys://", 1)] {
        let refused = ran(&bench, &url, &["-n", "j", "--", "touch", "ran"]);
        assert!(refused.code != 0 && !bench.exists("ran"), "{url}: {refused:?}");
    }
}

/// With the default store instead, `fence` would accept any token.
#[test]
fn a_command_finds_the_store_of_its_run_or_none() {
    let bench = Bench::new();
    let server = RedisServer::plain().expect("a server");
    server.must(["ACL", "SETUSER", "app", "on", ">hunter2", "~*", "&*", "+@all"]);
    let with_login = |login: &str| server.url().replace("://", &format!("://{login}@"));
    let config = format!("[stores.prod]\nurl = {:?}", with_login("app:hunter2"));
    std::fs::write(bench.scratch.join("leasehold.toml"), config).expect("written");
    std::fs::write(bench.scratch.join("password"), "hunter2").expect("written");
    assert_eq!(bench.ran(&["fence", "--store", "prod", "j", "--token", "9000000000000000"]).code, 0);
    let job = ["j", "--", "sh", "-c", "cd /; env; \"$0\" fence j", env!("CARGO_BIN_EXE_leasehold")];
    for (store, code) in [
        ("prod".to_owned(), 76),
        (with_login("app") + "?password_file=password", 76),
        (with_login("app:hunter2"), 78),
    ] {
        let ran = ran(&bench, &store, &job);
        assert_eq!(ran.code, code, "{store}: {ran:?}");
        assert!(ran.stdout.contains("LEASEHOLD_TOKEN") && !ran.stdout.contains("hunter2"), "{ran:?}");
    }
}

#[test]
fn a_longer_op_timeout_lengthens_the_call() {
    let bench = Bench::new();
    let server = RedisServer::plain().expect("a server");
    // Longer than the 2 s that a call has by default.
    server.must(["CLIENT", "PAUSE", "3500"]);
    let ran = ran(&bench, &server.url(), &["-n", "--op-timeout", "30s", "j", "--", "true"]);
    assert_eq!(ran.code, 0, "{ran:?}");
}

#[test]
fn a_renewal_that_is_refused_says_why() {
    let bench = Bench::new();
    let server = RedisServer::plain().expect("a server");
    let holder =
        start(&bench, &server.url(), &["--ttl", "4s", "j", "--", "sh", "-c", "echo up >up; exec sleep 60"]);
    bench.written("up");
    server.must(["ACL", "SETUSER", "default", "-@scripting"]);
    let ran = finish_started(holder);
    let says_why = |line: &str| line.contains("could not be renewed") && line.contains("access list");
    assert!(ran.code == 76 && ran.stderr.lines().any(says_why), "{ran:?}");
}

/// The store's queue shows what every waiter needs, not only the first one.
#[test]
fn a_nested_run_fails_only_for_an_earlier_waiter_that_needs_its_parents_permit() {
    let server = RedisServer::plain().expect("a server");
    for is_earlier in [true, false] {
        let (bench, url) = (Bench::new(), server.url());
        let run = |args: &[&str]| start(&bench, &url, &[&["--limit=2"], args].concat());
        let hold = |id: &str, then: &str| {
            let job = format!("echo up >{id}; until [ -e {id}.go ]; do sleep 0.05; done; {then}");
            (run(&["j", "sh", "-c", &job, env!("CARGO_BIN_EXE_leasehold")]), bench.written(id)).0
        };
        let go = |id: &str| std::fs::write(bench.path(&format!("{id}.go")), "").expect("written");
        let queued = |count: u64| {
            eventually(SOON, "the waiters are queued", || {
                let seen = bench.ran(&["--store", &url, "inspect", "j", "-o", "json"]).stdout;
                let seen: serde_json::Value = serde_json::from_str(&seen).expect("JSON");
                (seen["permits"]["taken"][0]["waiting"] == count).then_some(())
            });
        };
        let (parent, other) = (hold("parent", "$0 run --limit=2 j true"), hold("other", ""));
        if !is_earlier {
            go("parent");
            queued(1);
        }
        let large = run(&["--permits=2", "j", "true"]);
        queued(if is_earlier { 1 } else { 2 });
        go("parent");
        // Outlasts the nested run's next check, which leaves no trace.
        ran(&bench, &url, &["-w", "4s", "--limit=2", "j", "true"]);
        go("other");
        let codes = [parent, other, large].map(|run| finish_started(run).code);
        assert_eq!(codes, [if is_earlier { 64 } else { 0 }, 0, 0]);
    }
}
