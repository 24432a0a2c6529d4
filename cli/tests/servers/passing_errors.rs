//! One failed request ends no command, and an outage that a lease survives ends no command of its job.

#![cfg(all(feature = "postgres", feature = "redis"))]

use leasehold_testkit::proxy::{Action, Ending, When};
use leasehold_testkit::redis::RedisServer;
use leasehold_testkit::{Proc, eventually};

use crate::common::{Bench, SOON, finish_started};

#[test]
fn a_run_that_does_not_wait_uses_the_grant_whose_reply_was_lost() {
    let (bench, server) = (Bench::new(), RedisServer::plain().expect("a server"));
    let proxy = server.proxy().expect("a proxy");
    let store = server.url_at(proxy.addr(), None);
    // The server then knows the scripts, so that the lost reply is that of a grant.
    assert_eq!(bench.ran(&["--store", &store, "run", "--limit", "1", "warm", "true"]).code, 0);
    let kinds = [&[][..], &["--shared"], &["--limit", "1"], &["--once-per", "day"]];
    for (number, kind) in kinds.into_iter().enumerate() {
        let cut = proxy.once(When::reply_to_request().containing("host-one"), Action::Lose(Ending::Close));
        let (run, name) =
            (["--store", &store, "run", "-n", "-E", "0", "--owner", "host-one"], format!("j{number}"));
        let ran = bench.ran(&[&run[..], kind, &[&name, "echo", "ran"]].concat());
        assert_eq!((ran.code, ran.stdout.as_str(), cut.hits()), (0, "ran\n", 1), "{kind:?}: {ran:?}");
    }
}

#[test]
fn commands_that_read_repeat_a_failed_request() {
    let (bench, server) = (Bench::new(), RedisServer::plain().expect("a server"));
    let proxy = server.proxy().expect("a proxy");
    let token = bench.ran(&["--store", &server.url(), "acquire", "--for", "10m", "subject"]).stdout;
    let commands = [
        &["list", "subject"][..],
        &["inspect", "subject"],
        &["periods", "subject"],
        &["check", "subject", "--token", token.trim()],
        &["fence", "subject", "--token", token.trim()],
        &["run", "-n", "--once-for", "key", "subject-two", "true"],
    ];
    for command in commands {
        // The backend itself repeats a read once, on a new connection.
        let cuts = proxy.times(3, When::request().containing("subject"), Action::Lose(Ending::Close));
        let ran = bench.ran(&[&["--store", &server.url_at(proxy.addr(), None)], command].concat());
        assert_eq!((ran.code, cuts.hits()), (0, 3), "{command:?}: {ran:?}");
    }
}

#[test]
fn a_forced_release_whose_reply_was_lost_still_keeps_the_name() {
    let (bench, server) = (Bench::new(), RedisServer::plain().expect("a server"));
    let proxy = server.proxy().expect("a proxy");
    let (direct, relayed) = (server.url(), server.url_at(proxy.addr(), None));
    let client = leasehold::blocking::client(&direct).expect("connected");
    // The first forced release makes the server know its script, so that the lost reply is that of a write.
    for (name, cuts) in [("warm", 0), ("job", 1)] {
        let lease = client.lock(name).try_acquire().expect("free");
        let lose =
            || proxy.once(When::reply_to_request().containing("it hangs"), Action::Lose(Ending::Close));
        let (cut, token) = ((cuts > 0).then(lose), lease.token().to_string());
        let ran = bench.ran(&[
            "--store",
            &relayed,
            "force-release",
            name,
            "--token",
            &token,
            "--reason",
            "it hangs",
        ]);
        assert_eq!((ran.code, cut.map_or(0, |cut| cut.hits())), (0, cuts), "{ran:?}");
        assert_eq!(bench.ran(&["--store", &direct, "run", "-n", name, "true"]).code, 75);
    }
}

/// Runs `check`, `fence` and `step` in a job while the store refuses connections, and returns their exit codes.
fn commands_of_a_job_in_an_outage(options: &[&str], store_returns: bool) -> [String; 3] {
    let (bench, server) = (Bench::new(), RedisServer::plain().expect("a server"));
    let proxy = server.proxy().expect("a proxy");
    let job = r#"echo >on; until [ -e go ]; do sleep 0.05; done
        for c in check "fence j" "step j s -- true"; do ("$PROGRAM" $c 2>"${c%% *}.said"; echo $? >"${c%% *}") & done; wait"#;
    let mut run = bench.program();
    let program = run.get_program().to_owned();
    run.env("PROGRAM", program).args(["--store", &server.url_at(proxy.addr(), None)]);
    let run = Proc::spawn(run.args(["run", "--steps", "s"]).args(options).args(["j", "-c", job]))
        .expect("it starts");
    bench.written("on");
    proxy.refuse();
    proxy.cut();
    std::fs::write(bench.scratch.join("go"), "").expect("written");
    let commands = ["check", "fence", "step"];
    if store_returns {
        for said in commands.map(|command| format!("{command}.said")) {
            let is_waiting =
                || bench.exists(&said) && bench.scratch.read(&said).contains("waiting for a connection");
            eventually(SOON, &said, || is_waiting().then_some(()));
        }
        proxy.accept();
    }
    let codes = commands.map(|command| {
        bench.written(command);
        bench.scratch.read(command).trim().to_owned()
    });
    proxy.accept();
    assert_eq!(finish_started(run).code, if store_returns { 0 } else { 76 });
    codes
}

#[test]
fn the_commands_of_a_job_outlast_an_outage_that_its_lease_outlasts() {
    assert_eq!(commands_of_a_job_in_an_outage(&[], true), ["0"; 3]);
}

#[test]
fn a_command_of_a_job_waits_for_its_own_timeout() {
    let (bench, server) = (Bench::new(), RedisServer::plain().expect("a server"));
    let proxy = server.proxy().expect("a proxy");
    let job = r#"echo >on; until [ -e go ]; do sleep 0.05; done; "$0" --op-timeout 2s check; echo $? >code"#;
    let mut run = bench.program();
    let program = run.get_program().to_owned();
    run.args(["--store", &server.url_at(proxy.addr(), None), "run", "j", "sh", "-c", job]).arg(program);
    let run = Proc::spawn(&mut run).expect("it starts");
    bench.written("on");
    proxy.refuse();
    let began = std::time::Instant::now();
    std::fs::write(bench.scratch.join("go"), "").expect("written");
    bench.written("code");
    assert!(began.elapsed().as_secs() >= 1, "it gave up after {:?}", began.elapsed());
    proxy.accept();
    assert_eq!((bench.scratch.read("code").trim(), finish_started(run).code), ("69", 0));
}

#[test]
fn the_commands_of_a_job_stop_waiting_when_its_lease_has_ended() {
    assert_eq!(commands_of_a_job_in_an_outage(&["--ttl", "3s", "--on-lost", "warn"], false), ["76"; 3]);
}
