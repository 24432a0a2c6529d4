//! The commands that look after leases, and those that a job asks about its own.

#![cfg(feature = "sqlite")]

use std::time::Duration;

use crate::common::{self, Bench, field, finish, finish_started};

#[test]
fn lists_are_sorted_and_the_same_for_people_and_machines() {
    let bench = Bench::new();
    let script = "echo up >\"$UP\"; sleep 60";
    let holders: Vec<_> = ["b/2", "a", "b/1", "🐂"]
        .iter()
        .enumerate()
        .map(|(i, name)| {
            let mut command = bench.program();
            command.env("UP", format!("up{i}"));
            command.args([
                "run",
                "--owner",
                &format!("owner {i}"),
                "--meta",
                "why=tests",
                name,
                "sh",
                "-c",
                script,
            ]);
            let proc = leasehold_testkit::Proc::spawn(&mut command).expect("it starts");
            bench.written(&format!("up{i}"));
            proc
        })
        .collect();
    let table = bench.ran(&["list"]);
    let names: Vec<&str> = table.stdout.lines().skip(1).filter_map(|line| line.split("  ").next()).collect();
    assert_eq!(names, ["a", "b/1", "b/2", "🐂"], "{}", table.stdout);
    assert!(table.stdout.starts_with("NAME  HOLDER    TOKEN"), "{}", table.stdout);
    assert!(table.stdout.contains("owner 2") && !table.stdout.contains('\u{1b}'), "{}", table.stdout);
    let json = bench.ran(&["list", "b/", "-o", "json"]);
    assert_eq!(json.stdout.matches("\"name\":").count(), 2, "{}", json.stdout);
    let card = bench.ran(&["inspect", "b/1"]);
    assert!(
        card.stdout.contains("owner     owner 2")
            && card.stdout.contains("meta      why=tests")
            && card.stdout.contains("host      ")
            && card.stdout.contains("pid       "),
        "{card:?}"
    );
    let one = bench.ran(&["inspect", "b/1", "-o", "json"]).stdout;
    let token = field(&one, "token").expect("a token");
    assert!(one.contains(&format!("\"token\": \"{token}\"")), "a token is a string: {one}");
    assert!(field(&one, "acquired_at").is_some_and(|at| at.ends_with('Z') && at.contains('T')), "{one}");
    assert!(field(&one, "remaining_ms").is_some_and(|ms| ms.parse::<u64>().is_ok_and(|ms| ms <= 30_000)));
    drop(holders);
    let empty = bench.ran(&["list", "nothing-begins-so", "-o", "json"]);
    assert_eq!((empty.code, empty.stdout.trim()), (0, "[]"));
    let free = bench.ran(&["inspect", "free"]);
    assert!(free.code == 0 && free.stdout.contains("nobody holds it"), "{free:?}");
}

#[test]
fn a_job_learns_whether_its_lease_is_still_its_own() {
    let bench = Bench::new();
    let leasehold = env!("CARGO_BIN_EXE_leasehold");
    let script = format!(
        "cd /; {leasehold} check && echo valid >\"$DIR/first\"; until [ -e \"$DIR/go\" ]; do sleep 0.02; done
         {leasehold} check; echo $? >\"$DIR/second\"; {leasehold} check -q; exit $?"
    );
    let mut command = bench.program();
    // Chosen by a relative URL: the job finds it from another directory.
    command.env("LEASEHOLD_STORE", "sqlite:leases.db").env("DIR", bench.scratch.path());
    command.args(["run", "--on-lost", "warn", "--ttl", "10s", "j", "--", "sh", "-c", &script]);
    let proc = leasehold_testkit::Proc::spawn(&mut command).expect("it starts");
    assert_eq!(bench.written("first"), "valid");
    let token = bench.token("j");
    assert_eq!(bench.ran(&["check", "j", "--token", &token]).code, 0);
    let wrong = bench.ran(&["check", "j", "--token", "7"]);
    assert_eq!(wrong.code, 76, "{wrong:?}");
    assert!(wrong.stderr.contains("held by tester@"), "{}", wrong.stderr);
    bench.force_release("j");
    std::fs::write(bench.scratch.join("go"), "").expect("written");
    assert_eq!(bench.written("second"), "76");
    let ran = finish_started(proc);
    assert_eq!(ran.code, 76);
    assert!(ran.stderr.contains("nobody holds it") && ran.stderr.contains("Stop the work"), "{}", ran.stderr);
}

#[test]
fn a_fence_refuses_whoever_comes_late() {
    // B11: the guard of a resource, with two jobs' tokens.
    let bench = Bench::new();
    let token = |name: &str| {
        let ran = bench.ran(&["run", name, "--", "sh", "-c", "echo $LEASEHOLD_TOKEN"]);
        ran.stdout.trim().to_owned()
    };
    let (old, new) = (token("j"), token("j"));
    assert!(old.parse::<u64>().expect("numeric") < new.parse::<u64>().expect("numeric"));
    let fence = |token: &str| bench.ran(&["fence", "the resource", "--token", token]);
    assert_eq!(fence(&old).code, 0);
    assert_eq!(fence(&new).code, 0);
    assert_eq!(fence(&new).code, 0, "the same token again is no stale one");
    let stale = fence(&old);
    assert_eq!(stale.code, 76, "{stale:?}");
    assert!(stale.stderr.contains(&old) && stale.stderr.contains(&new), "{}", stale.stderr);
    let inside = bench.ran(&["run", "j", "--", env!("CARGO_BIN_EXE_leasehold"), "fence", "the resource"]);
    assert_eq!(inside.code, 0, "{inside:?}");
    assert_eq!(fence(&new).code, 76, "a newer one was there");
    for token in ["ten", "0", "-7"] {
        let broken = finish(bench.program().env("LEASEHOLD_TOKEN", token).args(["fence", "the resource"]));
        assert_eq!(broken.code, 64, "{broken:?}");
    }
}

/// A file is replaced in one step with the comparison, and no store is asked.
#[test]
fn a_fenced_file_takes_no_late_content() {
    let bench = Bench::new();
    let replace = |name: &str, token: &str, text: &str| {
        let mut command = bench.program();
        command.args(["fence", name, "--token", token, "--replace", "report"]);
        let text = std::fs::File::open({
            std::fs::write(bench.scratch.join("new"), text).expect("written");
            bench.scratch.join("new")
        });
        finish(command.stdin(text.expect("there")).env("LEASEHOLD_STORE", "redis://127.0.0.1:1"))
    };
    assert_eq!(replace("n", "8", "eight\n").code, 0);
    let late = replace("n", "7", "seven");
    assert!(late.code == 76 && late.stderr.contains("the resource has seen 8"), "{late:?}");
    let other = replace("m", "9", "nine");
    assert!(other.code == 78 && other.stderr.contains("guarded by the lease \"n\""), "{other:?}");
    assert_eq!(bench.written("report"), "eight");
}

/// A job is killed with its wrapper, and goes on in another run.
#[test]
fn a_job_in_steps_goes_on_where_it_was_stopped() {
    let bench = Bench::new();
    let leasehold = env!("CARGO_BIN_EXE_leasehold");
    let script = format!(
        r#"set -e
           n=$({leasehold} step -o j count -- sh -c 'echo one >>log; echo 42')
           {leasehold} step -q j "second step" -- sh -c "echo two $n >>log"
           [ -e go ] || {{ echo up >up; sleep 60; }}
           {leasehold} step j three -- sh -c 'echo three >>log'"#
    );
    let run = |job: &str, words: &[&str]| {
        bench.ran(&[&["run", "--ttl", "2s", "--steps", job, "j", "--"], words].concat())
    };
    let first = bench.start(&["--ttl", "2s", "--steps", "monday", "j", "--", "sh", "-c", &script]);
    bench.written("up");
    drop(first);
    std::fs::write(bench.scratch.join("go"), "").expect("written");

    let other = run("tuesday", &[leasehold, "step", "j", "one", "--", "touch", "never"]);
    assert!(other.code == 78 && other.stderr.contains("--steps monday j "), "{other:?}");
    let second = run("monday", &["sh", "-c", &script]);
    assert!(second.code == 0 && second.stderr.contains("\"count\" is done already"), "{second:?}");
    let log = || std::fs::read_to_string(bench.scratch.join("log")).expect("written");
    assert_eq!(log(), "one\ntwo 42\nthree\n");
    // It has succeeded: its next run begins with the first step.
    assert_eq!(run("monday", &["sh", "-c", &script]).code, 0);
    assert_eq!(log(), "one\ntwo 42\nthree\n".repeat(2));

    let twice = format!("{leasehold} step j a -- true && {leasehold} step j a -- touch never");
    let twice = run("keys", &["sh", "-c", &twice]);
    assert!(twice.code == 64 && twice.stderr.contains("used for another step"), "{twice:?}");
    let large =
        run("keys", &[leasehold, "step", "-o", "j", "large", "--", "head", "-c", "66000", "/dev/zero"]);
    assert!(large.code == 70 && large.stderr.contains("counts as not done"), "{}", large.stderr);
    let outside = bench.ran(&["step", "j", "a", "--token", "7", "--", "touch", "never"]);
    assert!(outside.code == 64 && outside.stderr.contains("--steps JOB"), "{outside:?}");
    let late = bench
        .ran(&["run", "--steps", "keys", "k", "--", leasehold, "step", "j", "a", "--", "touch", "never"]);
    assert!(late.code == 76 && late.stderr.contains("is not held with token"), "{late:?}");
    assert!(!bench.exists("never"));
}

/// The value of a metric's line that has all these labels.
fn figure(page: &str, name: &str, labels: &[&str]) -> Option<f64> {
    let line = page.lines().find(|line| {
        line.strip_prefix(name).is_some_and(|rest| rest.starts_with('{'))
            && labels.iter().all(|label| line.contains(label))
    })?;
    line.rsplit(' ').next()?.parse().ok()
}

/// What the figures say is what happened: seen from inside the job over a port, and after it in the file.
#[test]
fn a_run_shows_its_figures() {
    let bench = Bench::new();
    let port = leasehold_testkit::Port::pick().expect("a port");
    let scrape = format!(
        "sleep 1.4; curl -sf http://127.0.0.1:{0}/metrics >amid; curl -s http://127.0.0.1:{0}/else",
        port.number()
    );
    let number = port.number().to_string();
    let flags =
        ["--metrics-listen", &number, "--metrics-textfile", "job.prom", "--metrics-label", "job=nightly"];
    let ran = bench.ran(&[&["run", "--ttl", "2s"], &flags[..], &["j", "--", "sh", "-c", &scrape]].concat());
    assert_eq!((ran.code, ran.stdout.trim()), (0, "The metrics are at /metrics."), "{ran:?}");
    let read = |name: &str| std::fs::read_to_string(bench.scratch.join(name)).expect("written");
    let (amid, after) = (read("amid"), read("job.prom"));
    let (store, job) = ("backend=\"sqlite\"", "job=\"nightly\"");
    assert_eq!(figure(&amid, "leasehold_held", &[store, job]), Some(1.0), "{amid}");
    assert!(
        figure(&amid, "leasehold_remaining_seconds_min", &[store])
            .is_some_and(|left| left > 0.0 && left < 2.0),
        "{amid}"
    );
    assert!(figure(&amid, "leasehold_renew_total", &["renewed"]).is_some_and(|n| n >= 1.0), "{amid}");
    assert_eq!(figure(&amid, "leasehold_acquire_total", &["granted"]), Some(1.0), "{amid}");
    for (name, label, value) in [
        ("leasehold_held", job, 0.0),
        ("leasehold_release_total", "outcome=\"released\"", 1.0),
        ("leasehold_requests_total", "op=\"release\",outcome=\"ok\"", 1.0),
        ("leasehold_hold_seconds_count", store, 1.0),
        ("leasehold_hold_seconds_bucket", "le=\"0.5\"", 0.0),
        ("leasehold_hold_seconds_bucket", "le=\"60\"", 1.0),
    ] {
        assert_eq!(figure(&after, name, &[label]), Some(value), "{name} {label}: {after}");
    }
    assert!(
        after.contains("# TYPE leasehold_margin_seconds histogram")
            && after.contains("# HELP leasehold_margin"),
        "{after}"
    );
    assert!(!after.contains("\"j\""), "a lease's name is no label: {after}");

    let taken = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    let taken = taken.local_addr().expect("bound").to_string();
    for flags in [["--metrics-listen", &taken], ["--metrics-textfile", "gone/job.prom"]] {
        let refused = bench.ran(&[&["run"], &flags[..], &["j", "--", "touch", "never"]].concat());
        assert!(refused.code == 78 && refused.stderr.contains("nothing was acquired"), "{refused:?}");
    }
    assert!(!bench.exists("never"));
}

#[test]
fn a_forced_release_compares_and_tells() {
    let bench = Bench::new();
    let holder = bench.start(&["--ttl", "2s", "j", "--", "sh", "-c", "echo up >up; sleep 60"]);
    bench.written("up");
    let token = bench.token("j");
    let force =
        |args: &[&str]| bench.ran(&[&["force-release", "j", "--reason", "host is gone"], args].concat());
    for wrong in [&["--token", "7"][..], &["--holder", "00000000"]] {
        let ran = force(wrong);
        assert_eq!(ran.code, 76, "{ran:?}");
        assert!(ran.stderr.contains("Nothing changed"), "{}", ran.stderr);
    }
    assert_eq!(bench.token("j"), token, "a wrong guess ended it");
    let json = bench.ran(&["inspect", "j", "-o", "json"]).stdout;
    let fingerprint = field(&json, "fingerprint").expect("held");
    let ran = force(&["--holder", &fingerprint, "--by", "alice", "--keep-for", "2s"]);
    assert_eq!(ran.code, 0, "{ran:?}");
    assert!(ran.stdout.contains("finds out at its next renewal"), "{}", ran.stdout);
    assert!(ran.stdout.contains("stays taken for 2.0s"), "{}", ran.stdout);
    assert_eq!(bench.ran(&["run", "-n", "j", "--", "true"]).code, 75, "kept");
    let told = finish_started(holder);
    assert_eq!(told.code, 76, "{told:?}");
    assert!(told.stderr.contains("revoked by alice: host is gone"), "{}", told.stderr);
    let waited = bench.ran(&["run", "-w", "20s", "j", "--", "sh", "-c", "echo $LEASEHOLD_TOKEN"]);
    assert_eq!(waited.code, 0, "{waited:?}");
    assert!(waited.stdout.trim().parse::<u64>().ok() > token.parse::<u64>().ok(), "the next token is larger");
    let again = force(&["--token", &token]);
    assert!(again.code == 0 && again.stdout.contains("Nobody holds"), "{again:?}");
}

#[test]
fn a_shortest_hold_keeps_the_name() {
    let bench = Bench::new();
    let asked = leasehold_testkit::boot_now();
    assert_eq!(bench.ran(&["run", "--min-hold", "5s", "j", "--", "true"]).code, 0);
    assert_eq!(bench.ran(&["run", "-n", "j", "--", "true"]).code, 75);
    let list = bench.ran(&["list"]);
    assert!(list.stdout.contains("(kept)"), "{}", list.stdout);
    assert_eq!(bench.ran(&["run", "-w", "20s", "j", "--", "true"]).code, 0);
    assert!(leasehold_testkit::boot_now() - asked >= Duration::from_millis(4_950), "free too early");
}

#[test]
fn a_name_that_is_kept_too_long_is_freed_by_its_token() {
    let bench = Bench::new();
    let kept = bench.ran(&["run", "--min-hold", "300d", "k", "--", "sh", "-c", "echo $LEASEHOLD_TOKEN"]);
    assert_eq!(kept.code, 0, "{kept:?}");
    assert_eq!(bench.ran(&["run", "-n", "k", "--", "true"]).code, 75);
    let force = |token: &str| bench.ran(&["force-release", "k", "--reason", "typo", "--token", token]);
    let wrong = force("7");
    assert!(wrong.code == 76 && wrong.stderr.contains("nobody holds it, and it stays taken"), "{wrong:?}");
    let ran = force(kept.stdout.trim());
    assert!(ran.code == 0 && ran.stdout.contains("\"k\" had no holder"), "{ran:?}");
    assert_eq!(bench.ran(&["run", "-n", "k", "--", "true"]).code, 0);
}

#[test]
fn a_list_shows_the_rest_beside_what_cannot_be_read() {
    let bench = Bench::new();
    for name in ["a", "b", "c"] {
        assert_eq!(bench.ran(&["run", "--min-hold", "1h", name, "--", "true"]).code, 0);
    }
    bench.alter("UPDATE leasehold_leases SET format = 7 WHERE name = 'b'");
    for output in ["table", "json"] {
        let ran = bench.ran(&["list", "-o", output]);
        assert_eq!(ran.code, 70, "{ran:?}");
        assert!(ran.stderr.contains("\"b\"") && ran.stderr.contains("format is 7"), "{ran:?}");
        assert!(ran.stderr.contains("the list is incomplete"), "{ran:?}");
    }
    let table = bench.ran(&["list"]).stdout;
    let names: Vec<&str> = table.lines().skip(1).filter_map(|line| line.split_whitespace().next()).collect();
    assert_eq!(names, ["a", "c"], "{table}");
    assert_eq!(bench.ran(&["list", "c"]).code, 0, "nothing is wrong with this one");
}

#[test]
fn a_store_is_prepared_once_and_again() {
    let bench = Bench::new();
    for _ in 0..2 {
        let ran = bench.ran(&["init"]);
        assert!(ran.code == 0 && ran.stdout.contains("ready"), "{ran:?}");
    }
    let strict = format!("{}?schema=refuse", bench.url());
    assert_eq!(bench.ran(&["--store", &strict, "run", "j", "--", "true"]).code, 0);
    let missing = bench.ran(&["--store", "sqlite:other.db?schema=refuse", "run", "j", "--", "touch", "ran"]);
    assert!(matches!(missing.code, 69 | 77 | 78), "{missing:?}");
    assert!(!bench.exists("ran") && !bench.exists("other.db"));
}

#[test]
fn a_job_frozen_with_both_its_keepers_is_stopped_by_the_fence() {
    // B11: nobody is left to kill it in time, so the resource has to refuse it.
    let bench = Bench::new();
    let leasehold = env!("CARGO_BIN_EXE_leasehold");
    let script = format!(
        "{leasehold} fence resource && echo accepted >first; until [ -e go ]; do sleep 0.02; done
         {leasehold} fence resource; echo $? >late"
    );
    let mut proc = bench.start(&["--ttl", "1s", "j", "--", "sh", "-c", &script]);
    assert_eq!(bench.written("first"), "accepted");
    let guardian = common::guardian_of(&proc);
    assert!(proc.process().freeze_outside_a_commit() && guardian.freeze());
    let keepers = [proc.pid(), guardian.pid()];
    let job = || {
        let living = proc.living().into_iter().filter(|stat| !keepers.contains(&stat.pid));
        living.filter_map(|stat| leasehold_testkit::Process::open_same(&stat).ok()).collect::<Vec<_>>()
    };
    for process in job() {
        process.freeze();
    }
    // The next holder comes when the ttl is over, and shows its token to the resource.
    let next = bench.ran(&["run", "-w", "20s", "j", "--", leasehold, "fence", "resource"]);
    assert_eq!(next.code, 0, "{next:?}");
    std::fs::write(bench.scratch.join("go"), "").expect("written");
    // The danger: the old job works on, and its keepers do not.
    for process in job() {
        process.thaw();
    }
    assert_eq!(bench.written("late"), "76", "a late writer was accepted");
    assert!(guardian.thaw() && proc.thaw());
    assert_eq!(proc.wait(common::SOON, "thawed, it sees that all is over").code(), Some(76));
    proc.wait_gone(common::SOON, "nothing is left");
}

#[test]
fn gc_removes_the_records_of_free_names() {
    let bench = Bench::new();
    for name in ["a", "b"] {
        assert_eq!(bench.ran(&["run", name, "--", "true"]).code, 0);
    }
    for told in ["removed: 2.", "Nothing to remove"] {
        let ran = bench.ran(&["gc"]);
        assert!(ran.code == 0 && ran.stdout.contains(told), "{ran:?}");
    }
}

#[test]
fn a_raised_epoch_lifts_every_later_token() {
    let bench = Bench::new();
    let token = |name: &str| {
        let ran = bench.ran(&["run", name, "--", "sh", "-c", "echo $LEASEHOLD_TOKEN"]);
        ran.stdout.trim().parse::<u64>().unwrap_or_else(|e| panic!("{e}: {ran:?}"))
    };
    let before = token("j");
    let raised = bench.ran(&["epoch", "raise"]);
    assert_eq!(raised.code, 0, "{raised:?}");
    assert!(raised.stdout.starts_with("Epoch 1:"), "{raised:?}");
    let after = token("j");
    assert_eq!((before >> 52, after >> 52), (0, 1), "{before} {after}");
    assert!(token("other") >> 52 == 1);
    assert_eq!(bench.ran(&["epoch"]).code, 64);
}

#[test]
fn a_loss_that_only_the_release_finds_is_told_all_the_same() {
    // The ttl is so long that no renewal comes before the command has ended.
    let bench = Bench::new();
    let proc = bench.start(&[
        "--ttl",
        "60s",
        "--json",
        "j",
        "--",
        "sh",
        "-c",
        "echo >begun; until [ -e go ]; do sleep 0.02; done",
    ]);
    bench.written("begun");
    let inspected = bench.ran(&["inspect", "j", "-o", "json"]);
    let token = common::field(&inspected.stdout, "token").expect("held");
    let forced = bench.ran(&["force-release", "j", "--token", &token, "--keep-for=0", "--reason", "test"]);
    assert_eq!(forced.code, 0, "{forced:?}");
    // The danger: another command runs and ends, and all its own way.
    assert_eq!(bench.ran(&["run", "-n", "j", "--", "true"]).code, 0);
    std::fs::write(bench.scratch.join("go"), "").expect("written");
    let ran = common::finish_started(proc);
    assert_eq!(ran.code, 76, "{ran:?}");
    assert!(ran.stderr.contains("\"event\":\"lost\""), "{ran:?}");
}
