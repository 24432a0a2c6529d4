//! A command's background processes, by default and with `--wait-for-children` or `--stop-children`.

#![cfg(feature = "sqlite")]

use leasehold_testkit::Proc;
use rustix::process::Signal;

use crate::common::{Bench, finish_started, guardian_of};

/// Starts a job whose shell exits with `code`, and returns when only its background step is left. That ends on the file `go`.
fn in_background(bench: &Bench, options: &[&str], code: i32) -> Proc {
    let script = format!(
        "(trap 'echo >reloaded' USR1; while [ -e /proc/$$ ]; do sleep 0.02; done; echo >alone
          until [ -e go ]; do sleep 0.02; done; echo >finished) & exit {code}"
    );
    let run = bench.start(&[options, &["-q", "--once-for", "k", "j", "-c", &script]].concat());
    bench.written("alone");
    run
}

fn is_recorded(bench: &Bench) -> bool {
    let ran = bench.ran(&["run", "--once-for", "k", "j", "echo", "again"]);
    assert_eq!(ran.code, 0, "{ran:?}");
    ran.stdout.is_empty()
}

#[test]
fn the_lease_is_kept_until_the_last_process_has_ended() {
    for (options, code) in [(&[][..], 0), (&["--wait-for-children"], 0), (&["--wait-for-children"], 3)] {
        let bench = Bench::new();
        let run = in_background(&bench, options, code);
        assert_eq!(bench.ran(&["run", "-w", "500ms", "j", "true"]).code, 75);
        assert!(run.signal(Signal::USR1));
        bench.written("reloaded");
        std::fs::write(bench.path("go"), "").expect("own directory");
        let ran = finish_started(run);
        assert!(ran.code == code && ran.stderr.is_empty() && bench.exists("finished"), "{ran:?}");
        assert_eq!(is_recorded(&bench), code == 0);
    }
}

#[test]
fn a_long_wait_names_the_work() {
    for command in ["run", "elect"] {
        let bench = Bench::new();
        let script = "until grep -q waiting said; do sleep 0.02; done && echo >finished & echo $! >pid";
        let said = std::fs::File::create(bench.path("said")).expect("own directory");
        let run = Proc::spawn(bench.program().args([command, "j", "-c", script]).stderr(said));
        assert_eq!(finish_started(run.expect("it starts")).code, 0);
        let (said, work) =
            (bench.scratch.read("said"), format!("waiting for: sh ({})", bench.written("pid")));
        assert!(said.contains(&work) && said.lines().count() == 1 && bench.exists("finished"), "{said}");
    }
}

#[test]
fn a_quiet_run_reports_a_wait_that_goes_on() {
    let bench = Bench::new();
    let script = "until [ -s said ]; do sleep 0.05; done & echo $! >pid";
    let said = std::fs::File::create(bench.path("said")).expect("own directory");
    let run = Proc::spawn(bench.program().args(["run", "-q", "--ttl", "3s", "j", "-c", script]).stderr(said));
    assert_eq!(finish_started(run.expect("it starts")).code, 0);
    let (said, work) = (bench.scratch.read("said"), format!("left behind: sh ({})", bench.written("pid")));
    assert!(said.contains(&work) && said.lines().count() == 1, "{said}");
}

#[test]
fn a_daemon_serves_the_work_and_is_then_stopped() {
    // The daemon keeps the pipe of `tee` open. The work is the end of a pipeline, and outlasts the grace of a leftover.
    let script = r#"exec > >(tee log | cat)
        setsid sh -c 'echo $$ >daemon; exec sleep 600' & until [ -s daemon ]; do sleep 0.02; done
        echo rows | { cat; sleep 1; kill -0 $(cat daemon) && echo uploaded; } &"#;
    let bench = Bench::new();
    let ran = bench.ran(&["run", "-q", "--once-for", "k", "j", "bash", "-c", script]);
    let daemon = format!("got SIGTERM: sleep ({})", bench.written("daemon"));
    assert!(ran.code == 0 && ran.stderr.contains(&daemon), "{ran:?}");
    assert_eq!(bench.written("log"), "rows\nuploaded");
    assert!(is_recorded(&bench));
}

#[test]
fn wait_for_children_also_waits_for_a_daemon() {
    let bench = Bench::new();
    let ran =
        bench.ran(&["run", "--wait-for-children", "j", "-c", "setsid sh -c 'sleep 1; echo >finished' &"]);
    assert!(ran.code == 0 && bench.exists("finished"), "{ran:?}");
}

#[test]
fn stop_children_ends_the_helpers_of_a_job_and_its_steps() {
    let bench = Bench::new();
    let script = "sleep 600 & $0 step j a -- sh -c 'sleep 600 &'";
    let flags = ["run", "--stop-children", "--steps", "s", "--once-for", "k"];
    let ran = bench.ran(&[&flags[..], &["j", "sh", "-c", script, env!("CARGO_BIN_EXE_leasehold")]].concat());
    assert!(ran.code == 0 && ran.stderr.contains("2 processes that the command left behind"), "{ran:?}");
    assert!(is_recorded(&bench));
}

#[test]
fn a_command_that_fails_or_is_stopped_starts_no_wait() {
    for (end, code) in [("exit 3", 3), ("kill -KILL $$", 137), ("trap 'exit 0' TERM; echo >up; wait", 143)] {
        let bench = Bench::new();
        let run = bench.start(&["--once-for", "k", "j", "-c", &format!("sleep 600 & {end}")]);
        if code == 143 {
            bench.written("up");
            assert!(run.signal(Signal::TERM));
        }
        let ran = finish_started(run);
        assert!(ran.code == code && ran.stderr.contains("got SIGTERM") && !is_recorded(&bench), "{ran:?}");
    }
}

#[test]
fn a_clean_stop_that_costs_no_work_keeps_its_exit_code() {
    for (options, helper) in [(&[][..], "setsid"), (&["--stop-children"], "")] {
        let bench = Bench::new();
        let script = format!("trap 'exit 0' TERM; {helper} sh -c 'echo >up; exec sleep 600' & wait");
        let run = bench.start(&[options, &["j", "-c", &script]].concat());
        bench.written("up");
        assert!(run.signal(Signal::TERM));
        assert_eq!(finish_started(run).code, 0, "{script}");
    }
}

#[test]
fn a_signal_after_the_command_cuts_its_work_short_however_late_the_wrapper_is() {
    let bench = Bench::new();
    let script = "(while [ -e /proc/$$ ]; do sleep 0.02; done; echo >alone; exec sleep 600) &
        echo >up; until [ -e go ]; do sleep 0.02; done";
    let run = bench.start(&["j", "-c", script]);
    bench.written("up");
    assert!(run.freeze());
    std::fs::write(bench.path("go"), "").expect("own directory");
    bench.written("alone");
    assert!(run.signal(Signal::TERM) && run.thaw());
    let ran = finish_started(run);
    assert_eq!(ran.code, 143, "{ran:?}");
}

#[test]
fn work_that_ends_with_a_frozen_guardian_is_no_success() {
    let bench = Bench::new();
    let run = bench.start(&[
        "--once-for",
        "k",
        "j",
        "-c",
        "sleep 600 & echo >up; until [ -e go ]; do sleep 0.02; done",
    ]);
    bench.written("up");
    assert!(guardian_of(&run).freeze());
    std::fs::write(bench.path("go"), "").expect("own directory");
    let ran = finish_started(run);
    assert!(ran.code == 76 && !is_recorded(&bench), "{ran:?}");
}

#[test]
fn a_wait_that_is_cut_short_is_no_success() {
    let ends_with = |code: i32, options: &[&str], cut: fn(&Bench, &Proc)| {
        let bench = Bench::new();
        let run = in_background(&bench, options, 0);
        cut(&bench, &run);
        let ran = finish_started(run);
        assert!(ran.code == code && !bench.exists("finished") && !is_recorded(&bench), "{code}: {ran:?}");
    };
    ends_with(143, &[], |_, run| assert!(run.signal(Signal::TERM)));
    ends_with(143, &["--wait-for-children"], |_, run| assert!(run.signal(Signal::TERM)));
    ends_with(76, &["--max-hold", "4s"], |_, _| {});
    ends_with(129, &[], |_, run| assert!(run.signal(Signal::HUP)));
    ends_with(140, &[], |_, run| assert!(run.signal(Signal::USR2)));
    ends_with(70, &[], |_, run| assert!(guardian_of(run).signal(Signal::KILL)));
    ends_with(76, &["--ttl", "6s"], |bench, _| bench.force_release("j"));
    ends_with(143, &["--ttl", "6s", "--on-revoke", "stop"], |bench, _| {
        assert_eq!(bench.ran(&["revoke", "j", "--reason", "test"]).code, 0);
    });
}

#[test]
fn a_signal_that_ends_the_command_starts_no_wait() {
    let bench = Bench::new();
    let run = bench.start(&["--wait-for-children", "j", "-c", "(echo >up; exec sleep 600) & wait"]);
    bench.written("up");
    assert!(run.signal(Signal::TERM));
    assert_eq!(finish_started(run).code, 143);
    bench.assert_free("j");
}
