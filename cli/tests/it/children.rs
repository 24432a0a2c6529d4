//! A command's background processes, with and without `--wait-for-children`.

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
    let run = bench
        .start(&[options, &["-q", "--wait-for-children", "--once-for", "k", "j", "-c", &script]].concat());
    bench.written("alone");
    run
}

fn is_recorded(bench: &Bench) -> bool {
    let ran = bench.ran(&["run", "--once-for", "k", "j", "echo", "again"]);
    assert_eq!(ran.code, 0, "{ran:?}");
    ran.stdout.is_empty()
}

#[test]
fn a_stopped_background_step_is_reported_despite_quiet() {
    let bench = Bench::new();
    let ran = bench.ran(&["run", "-q", "--once-for", "k", "j", "-c", "sleep 60 &"]);
    assert!(ran.code == 0 && ran.stderr.contains("that the command left behind"), "{ran:?}");
    assert!(is_recorded(&bench));
}

#[test]
fn the_lease_is_kept_until_the_last_process_has_ended() {
    for code in [0, 3] {
        let bench = Bench::new();
        let run = in_background(&bench, &[], code);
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
fn a_wait_that_is_cut_short_is_no_success() {
    let ends_with = |code: i32, options: &[&str], cut: fn(&Bench, &Proc)| {
        let bench = Bench::new();
        let run = in_background(&bench, options, 0);
        cut(&bench, &run);
        let ran = finish_started(run);
        assert!(ran.code == code && !bench.exists("finished") && !is_recorded(&bench), "{code}: {ran:?}");
    };
    ends_with(143, &[], |_, run| assert!(run.signal(Signal::TERM)));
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
