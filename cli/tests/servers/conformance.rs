//! What `leasehold conformance` excuses on a real Redis when its process stalls.

#![cfg(all(feature = "conformance", feature = "redis"))]

use std::time::Duration;

use leasehold_testkit::Proc;
use leasehold_testkit::proxy::{Action, When};
use leasehold_testkit::redis::RedisServer;
use serde_json::Value;

use crate::common::{Bench, SOON, finish, finish_started};

/// Runs one case. While the reply to its first grant is held back, `fault` is done to the server, and the process is
/// stopped for `stall`. Returns the exit code, the JSON of the case and of the exit, and standard error.
fn disturbed(case: &str, stall: Duration, fault: impl FnOnce(&RedisServer)) -> (i32, Value, Value, String) {
    let (bench, server) = (Bench::new(), RedisServer::plain().expect("a server"));
    // The scripts are cached then, so that the first request for the name is a grant.
    assert_eq!(finish(bench.program().args(["run", "--store", &server.url(), "j", "--", "true"])).code, 0);
    let link = server.proxy().expect("a proxy");
    let (_, word) = case.split_once('/').expect("area/sentence");
    let held = link.once(When::reply_to_request().containing(word), Action::Hold);
    let url = server.url_at(link.addr(), None);
    let mut program = bench.program();
    let run = Proc::spawn(program.args(["conformance", "--json", "--store", &url, "--filter", case]));
    let run = run.expect("the program starts");
    held.wait_hits(1, SOON);
    fault(&server);
    if !stall.is_zero() {
        assert!(run.freeze());
        std::thread::sleep(stall);
        assert!(run.thaw());
    }
    held.release();
    let ran = finish_started(run);
    let mut lines = ran.stdout.lines().map(|line| serde_json::from_str::<Value>(line).expect("JSON"));
    let mut event =
        |word| lines.find(|line| line["event"] == word).unwrap_or_else(|| panic!("{word}: {ran:?}"));
    (ran.code, event("case"), event("exit"), ran.stderr.clone())
}

#[test]
fn a_double_grant_fails_the_run_with_and_without_a_stall() {
    for stall in [Duration::ZERO, Duration::from_millis(200)] {
        let (code, case, exit, _) = disturbed("mutex/second_holder_is_refused", stall, |server| {
            let keys = server.must(["KEYS", "*second_holder*:l"]);
            let [key] = keys.items() else { panic!("one lease: {keys:?}") };
            server.must(["DEL", &key.text().expect("a key")]);
        });
        assert!(code == 1 && case["failure"] == "safety" && exit["flaky"] == 0, "{stall:?}: {case} {exit}");
        assert!(case["reason"].as_str().is_some_and(|why| why.contains("granted beside a holder")), "{case}");
    }
}

#[test]
fn a_grant_that_expires_in_a_stall_is_retried_and_reported_as_flaky() {
    let name = "expiry/expired_grant_is_not_shown";
    let (code, case, exit, stderr) = disturbed(name, Duration::from_millis(1_200), |_| {});
    assert!(code == 0 && case["result"] == "passed" && case["flaky"].is_string(), "{case}");
    assert!(exit["passed"] == 1 && exit["flaky"] == 1, "{exit}");
    assert!(stderr.starts_with(&format!("FLAKY store/{name}: timing failure")), "{stderr}");
}
