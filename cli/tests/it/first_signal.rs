//! A signal that the command survives changes nothing else; ignored and blocked signals are the caller's choice.

#![cfg(feature = "sqlite")]

use std::process::{Command, Stdio};
use std::time::Duration;

use leasehold_testkit::{Proc, Process, boot_now, eventually, stat_of};
use nix::sys::signal::SigSet;
use rustix::process::Signal;

use crate::common::{self, Bench, Ran, SOON, field, finish, finish_started, wait_until_waiting};

/// Waits until `time` has passed: longer than every deadline that held before.
#[track_caller]
fn pass(time: Duration) {
    let over = boot_now() + time;
    eventually(time + SOON, "time passes", || (boot_now() > over).then_some(()));
}

/// The program, started by a shell script that finds it as `$L`.
fn by_shell(bench: &Bench, shell: &str, script: &str) -> Command {
    let program = bench.program();
    let mut command = Command::new(shell);
    command.args(["-c", script]).env_clear().env("L", program.get_program());
    for (name, value) in program.get_envs() {
        command.env(name, value.expect("set"));
    }
    command.current_dir(bench.scratch.path()).stdin(Stdio::null());
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

/// Starts the program by a thread that has these signals blocked.
fn with_blocked(bench: &Bench, blocked: SigSet, args: &[&str]) -> Proc {
    let mut command = bench.program();
    command.args(args);
    std::thread::spawn(move || {
        blocked.thread_block().expect("blocked");
        Proc::spawn(&mut command).expect("it starts")
    })
    .join()
    .expect("a thread")
}

#[test]
fn a_command_that_survives_a_signal_goes_on_to_its_own_end() {
    for signal in ["INT", "TERM", "HUP", "QUIT"] {
        let bench = Bench::new();
        let script = format!(
            "trap 'echo got >>got' {signal}; echo up >up; until [ -e go ]; do sleep 0.05; done; exit 3"
        );
        let proc = bench.start(&["--json", "--ttl", "2s", "j", "--", "sh", "-c", &script]);
        bench.written("up");
        let number = match signal {
            "INT" => Signal::INT,
            "TERM" => Signal::TERM,
            "HUP" => Signal::HUP,
            _ => Signal::QUIT,
        };
        assert!(proc.signal(number));
        bench.written("got");
        // Every deadline that the guardian knew when the signal came.
        pass(Duration::from_millis(4500));
        assert!(proc.process().is_alive(), "{signal}: ended early");
        std::fs::write(bench.scratch.join("go"), "").expect("written");
        let ran = finish_started(proc);
        assert_eq!((ran.code, bench.written("got").as_str()), (3, "got"), "{signal}: {ran:?}");
        assert_eq!(field(&ran.stderr, "killed").as_deref(), Some("false"), "{ran:?}");
    }
}

#[test]
fn a_second_signal_kills_and_says_so() {
    let bench = Bench::new();
    let script = "trap 'echo got >got' TERM; echo up >up; while :; do sleep 0.05; done";
    let proc = bench.start(&["j", "--", "sh", "-c", script]);
    bench.written("up");
    assert!(proc.signal(Signal::TERM));
    bench.written("got");
    common::pause_before_insisting();
    assert!(proc.signal(Signal::TERM));
    let ran = finish_started(proc);
    assert_eq!(ran.signal, Some(9), "{ran:?}");
    assert!(ran.stderr.contains("SIGTERM: received a second time: the command is killed"), "{ran:?}");
}

#[test]
fn a_signal_is_handed_on_once_and_to_the_command_alone() {
    let bench = Bench::new();
    // The command hands TERM on to its child, as an init or a supervisor does. Not at once: two signals that come
    // together count as one.
    let child = "trap 'echo term >>terms' TERM; echo up >child; until [ -e go ]; do sleep 0.05; done";
    let script = format!(
        r#"sh -c "{child}" & until [ -s child ]; do sleep 0.01; done
        trap 'echo term >>own; until [ -e forward ]; do sleep 0.01; done; kill -TERM $!' TERM
        echo up >up; while kill -0 $! 2>/dev/null; do wait; done; exit 4"#
    );
    let proc = bench.start(&["j", "--", "sh", "-c", &script]);
    bench.written("up");
    assert!(proc.signal(Signal::TERM));
    bench.written("own");
    pass(Duration::from_millis(300));
    assert!(!bench.exists("terms"), "the command's child was signalled too");
    std::fs::write(bench.scratch.join("forward"), "").expect("written");
    bench.written("terms");
    pass(Duration::from_millis(300));
    std::fs::write(bench.scratch.join("go"), "").expect("written");
    let ran = finish_started(proc);
    assert_eq!(ran.code, 4, "{ran:?}");
    assert_eq!((bench.written("own").as_str(), bench.written("terms").as_str()), ("term", "term"));
}

#[test]
fn a_nested_run_gets_a_signal_once() {
    let bench = Bench::new();
    let program = env!("CARGO_BIN_EXE_leasehold");
    let script = "trap 'echo term >>terms' TERM; echo up >up; until [ -e go ]; do sleep 0.05; done; exit 5";
    let proc = bench.start(&["outer", "--", program, "run", "inner", "--", "sh", "-c", script]);
    bench.written("up");
    assert!(proc.signal(Signal::TERM));
    bench.written("terms");
    pass(Duration::from_millis(300));
    std::fs::write(bench.scratch.join("go"), "").expect("written");
    let ran = finish_started(proc);
    assert_eq!((ran.code, bench.written("terms").as_str()), (5, "term"), "{ran:?}");
}

#[test]
fn a_signal_to_both_of_two_nested_runs_reaches_the_command_once() {
    // As by `pkill -f leasehold`: the inner run gets it itself, and then from the outer one.
    let program = env!("CARGO_BIN_EXE_leasehold");
    let script = "trap 'echo term >>terms' TERM; echo $$ >pid; until [ -e go ]; do sleep 0.05; done; exit 5";
    for _ in 0..5 {
        let bench = Bench::new();
        let proc = bench.start(&["outer", "--", program, "run", "inner", "--", "sh", "-c", script]);
        let command: i32 = bench.written("pid").parse().expect("a pid");
        let guardian = stat_of(stat_of(command).expect("it runs").ppid).expect("the inner guardian");
        let inner = Process::open(guardian.ppid).expect("the inner wrapper");
        let began = boot_now();
        assert!(inner.signal(Signal::TERM));
        bench.written("terms");
        assert!(proc.signal(Signal::TERM));
        let took = boot_now() - began;
        pass(Duration::from_millis(300));
        std::fs::write(bench.scratch.join("go"), "").expect("written");
        let ran = finish_started(proc);
        // A second later it would be somebody who insists.
        if took < Duration::from_millis(500) {
            assert_eq!((ran.code, bench.written("terms").as_str()), (5, "term"), "{ran:?}");
            return;
        }
        println!("not at once, but within {took:?}: {ran:?}");
    }
    panic!("this machine never sent two signals within half a second");
}

#[test]
fn ignored_signals_stay_ignored_for_the_wait_and_the_command() {
    for signal in ["TERM", "INT", "QUIT", "HUP", "USR1"] {
        let bench = Bench::new();
        let holder =
            bench.start(&["j", "--", "sh", "-c", "echo up >held; until [ -e free ]; do sleep 0.02; done"]);
        bench.written("held");
        let job =
            "grep SigIgn /proc/self/status >ign; echo up >up; until [ -e go ]; do sleep 0.02; done; exit 6";
        let script = format!("trap '' {signal}; exec \"$L\" run -v j -- sh -c '{job}'");
        let proc = Proc::spawn(&mut by_shell(&bench, "sh", &script)).expect("it starts");
        let program = std::fs::canonicalize(env!("CARGO_BIN_EXE_leasehold")).expect("the program");
        eventually(SOON, "the shell executes it", || {
            proc.process().executable().is_some_and(|exe| exe == program).then_some(())
        });
        let number = match signal {
            "TERM" => Signal::TERM,
            "INT" => Signal::INT,
            "QUIT" => Signal::QUIT,
            "HUP" => Signal::HUP,
            _ => Signal::USR1,
        };
        assert!(proc.signal(number), "while it waits");
        std::fs::write(bench.scratch.join("free"), "").expect("written");
        bench.written("up");
        assert!(proc.signal(number), "while the command runs");
        assert!(proc.signal(number), "and again");
        pass(Duration::from_millis(300));
        std::fs::write(bench.scratch.join("go"), "").expect("written");
        let ran = finish_started(proc);
        assert_eq!(ran.code, 6, "{signal}: {ran:?}");
        let ignored = bench.written("ign").replace("SigIgn:", "");
        let ignored = u64::from_str_radix(ignored.trim(), 16).expect("hex");
        assert!(ignored >> (number.as_raw() - 1) & 1 == 1, "{signal}: {ignored:x}");
        assert_eq!(finish_started(holder).code, 0);
    }
}

#[test]
fn an_ignored_end_of_children_is_the_default_in_the_command() {
    let bench = Bench::new();
    let program = env!("CARGO_BIN_EXE_leasehold");
    let cases: [(&[&str], bool); 2] = [(&[], true), (&[program, "run", "j", "--"], false)];
    for (run, is_ignored) in cases {
        let look = ["grep", "SigIgn", "/proc/self/status"];
        let words = [&["env", "--ignore-signal=CHLD"][..], run, &look].concat();
        let ran = finish(&mut bench.program_around(&words));
        let ignored = u64::from_str_radix(ran.stdout.replace("SigIgn:", "").trim(), 16).expect("hex");
        assert_eq!((ran.code, ignored >> 16 & 1 == 1), (0, is_ignored), "{words:?}: {ran:?}");
    }
}

#[test]
fn stop_and_continue_that_come_together_stop_nobody() {
    let bench = Bench::new();
    let proc = bench.start(&["j", "--", "sh", "-c", "echo $$ >pid; exec sleep 60"]);
    let pid: i32 = bench.written("pid").parse().expect("a pid");
    // The CONT that thaws discards a pending TSTP. For two that were both caught, see the test in `job/process/signals.rs`.
    assert!(proc.freeze());
    assert!(proc.signal(Signal::TSTP));
    assert!(proc.thaw());
    assert!(proc.signal(Signal::CONT));
    pass(Duration::from_millis(500));
    eventually(SOON, "it runs on", || stat_of(pid).filter(|stat| stat.state != 'T'));
    assert!(proc.signal(Signal::TERM));
    assert_eq!(finish_started(proc).code, 143);
}

#[test]
fn a_stopped_command_can_be_ended() {
    for signal in [Signal::TERM, Signal::INT, Signal::HUP, Signal::QUIT] {
        let bench = Bench::new();
        let proc = bench.start(&["j", "--", "sh", "-c", "echo $$ >pid; exec sleep 60"]);
        let pid: i32 = bench.written("pid").parse().expect("a pid");
        assert!(proc.signal(Signal::TSTP));
        eventually(SOON, "TSTP is handed on", || stat_of(pid).filter(|stat| stat.state == 'T'));
        assert!(proc.signal(signal));
        let ran = finish_started(proc);
        assert_eq!(ran.signal, Some(signal.as_raw()), "{ran:?}");
    }
}

#[test]
fn blocked_signals_are_heard_and_the_command_has_the_callers_mask() {
    // TERM is blocked by the caller, and so are CHLD and USR2.
    use nix::sys::signal::Signal::{SIGCHLD, SIGTERM, SIGUSR2};
    let blocked: SigSet = [SIGTERM, SIGCHLD, SIGUSR2].into_iter().collect();
    let bench = Bench::new();
    let began = boot_now();
    // No shell between: dash clears the mask of what it starts.
    let look = ["run", "j", "--", "grep", "SigBlk", "/proc/self/status"];
    let ran = finish_started(with_blocked(&bench, blocked, &look));
    assert_eq!(ran.code, 0, "{ran:?}");
    // Without CHLD the end of the command would be noticed a second later, and its guardian's one more.
    assert!(boot_now() - began < Duration::from_secs(2), "{:?}", boot_now() - began);
    let mask = |ran: &Ran| u64::from_str_radix(ran.stdout.replace("SigBlk:", "").trim(), 16).expect("hex");
    let few = mask(&ran);
    // TERM reaches it: it is what stops the command when the lease is lost.
    assert_eq!((few >> 16 & 1, few >> 11 & 1, few >> 14 & 1), (1, 1, 0), "CHLD, USR2, TERM of {few:x}");
    // Real-time signals are the command's alone: 34 to 64.
    let all = mask(&finish_started(with_blocked(&bench, SigSet::all(), &look)));
    // The static binary's C library keeps 34 for itself, as glibc does with 32 and 33.
    let reserved = u64::from(std::env::var_os("LEASEHOLD_TEST_DIST").is_some());
    assert_eq!(all >> 33, 0x7fff_ffff - reserved, "{all:x}");

    let holder = bench.start(&["w", "--", "sh", "-c", "echo up >held; exec sleep 60"]);
    bench.written("held");
    let waiter = with_blocked(&bench, blocked, &["run", "w", "--", "touch", "ran"]);
    let program = std::fs::canonicalize(env!("CARGO_BIN_EXE_leasehold")).expect("the program");
    eventually(SOON, "it is executed", || {
        waiter.process().executable().is_some_and(|exe| exe == program).then_some(())
    });
    assert!(waiter.signal(Signal::TERM));
    let ran = finish_started(waiter);
    assert_eq!((ran.code, bench.exists("ran")), (143, false), "{ran:?}");
    drop(holder);
}

#[test]
fn a_stop_reaches_a_command_whose_caller_had_blocked_it() {
    let bench = Bench::new();
    let job = "trap 'echo term >term; exit 0' TERM; echo up >up; while :; do sleep 0.02; done";
    // Not dash, which clears its mask.
    let args = ["run", "--ttl", "3s", "j", "--", "bash", "-c", job];
    let proc = with_blocked(&bench, SigSet::from(nix::sys::signal::Signal::SIGTERM), &args);
    bench.written("up");
    bench.force_release("j");
    let ran = finish_started(proc);
    assert_eq!((ran.code, bench.exists("term")), (76, true), "{ran:?}");
}

#[test]
fn a_broken_pipe_is_met_as_the_callers_other_children_meet_it() {
    let ignoring = |ran: &Ran| {
        let text = ran.stdout.replace("SigIgn:", "");
        u64::from_str_radix(text.trim(), 16).expect("hex") >> 12 & 1 == 1
    };
    for (setup, expected) in [("trap '' PIPE", true), (":", false)] {
        let bench = Bench::new();
        let script = format!("{setup}; exec \"$L\" run j -- grep SigIgn /proc/self/status");
        let ran = finish(&mut by_shell(&bench, "sh", &script));
        assert_eq!((ran.code, ignoring(&ran)), (0, expected), "{setup}: {ran:?}");
    }
    // Nobody reads what the command writes: it ends as it would without us, and so does the program.
    let bench = Bench::new();
    let ran =
        finish(&mut by_shell(&bench, "bash", r#""$L" run j -- yes | head -n 1; exit ${PIPESTATUS[0]}"#));
    assert_eq!((ran.code, ran.stdout.as_str()), (141, "y\n"), "{ran:?}");
    bench.assert_free("j");
}

#[test]
fn a_signal_to_a_run_whose_guardian_is_stopped_is_kept_for_it() {
    let bench = Bench::new();
    let script = "trap 'echo got >>got; exit 4' TERM; echo up >up; while :; do sleep 0.02; done";
    let proc = bench.start(&["j", "--", "sh", "-c", script]);
    bench.written("up");
    let guardian = common::guardian_of(&proc);
    assert!(guardian.freeze());
    assert!(proc.signal(Signal::TERM));
    pass(Duration::from_millis(500));
    assert!(!bench.exists("got"), "the guardian is stopped");
    assert!(guardian.thaw());
    let ran = finish_started(proc);
    assert_eq!((ran.code, bench.written("got").as_str()), (4, "got"), "{ran:?}");
}

#[test]
fn a_script_without_an_interpreter_line_is_run_by_a_shell() {
    use std::os::unix::fs::PermissionsExt;
    let bench = Bench::new();
    let script = bench.path("plain");
    std::fs::write(&script, "echo \"$0 $1 $LEASEHOLD_NAME\"\nexit 9\n").expect("written");
    std::fs::set_permissions(&script, PermissionsExt::from_mode(0o755)).expect("own");
    let ran = bench.ran(&["run", "j", "--", &script, "word"]);
    assert_eq!((ran.code, ran.stdout.trim()), (9, format!("{script} word j").as_str()), "{ran:?}");
    // Found in PATH as well.
    let path = format!("{}:{}", bench.scratch.path().display(), std::env::var("PATH").expect("set"));
    let ran = finish(bench.program().env("PATH", path).args(["run", "j", "--", "plain", "word"]));
    assert_eq!((ran.code, ran.stdout.trim()), (9, format!("{script} word j").as_str()), "{ran:?}");
}

#[test]
fn whether_something_is_held_is_said_only_when_it_is_known() {
    let bench = Bench::new();
    assert_eq!(bench.ran(&["run", "j", "--", "true"]).code, 0, "the store is made");
    let lock = bench.lock_store();
    let proc = bench.start(&["-v", "--ttl", "20s", "j", "--", "touch", "ran"]);
    // It is asking for the name: the database is open, and the acquire hangs in the lock.
    eventually(SOON, "it opens the store", || {
        let open = std::fs::read_dir(format!("/proc/{}/fd", proc.pid())).ok()?.flatten();
        let of_store = |fd: &std::fs::DirEntry| {
            std::fs::read_link(fd.path()).is_ok_and(|to| to.to_string_lossy().ends_with("leases.db-wal"))
        };
        (open.filter(of_store).count() > 0).then_some(())
    });
    pass(Duration::from_millis(500));
    assert!(proc.signal(Signal::TERM));
    let ran = finish_started(proc);
    drop(lock);
    assert_eq!((ran.code, bench.exists("ran")), (143, false), "{ran:?}");
    assert!(!ran.stderr.contains("nothing is held"), "{ran:?}");
    assert!(
        ran.stderr.contains("nothing was started; the store did not confirm in time whether \"j\" is held"),
        "{ran:?}"
    );
    assert!(ran.stderr.contains("within its ttl (20"), "{ran:?}");

    let holder = bench.start(&["k", "--", "sh", "-c", "echo up >held; exec sleep 60"]);
    bench.written("held");
    let waiter = bench.start(&["k", "--", "true"]);
    wait_until_waiting(waiter.pid());
    assert!(waiter.signal(Signal::TERM));
    let ran = finish_started(waiter);
    assert!(ran.stderr.contains("SIGTERM: nothing was started, nothing is held"), "{ran:?}");
    drop(holder);
}

#[test]
fn with_die_with_parent_nothing_outlives_the_caller() {
    for waiting in [false, true] {
        let bench = Bench::new();
        let holder = waiting.then(|| {
            let holder = bench.start(&["j", "--", "sh", "-c", "echo up >held; exec sleep 60"]);
            bench.written("held");
            holder
        });
        // Deaf to TERM: it is killed after the grace, with no signal of anybody else's.
        let job = "trap 'echo term >term' TERM; echo up >up; while :; do sleep 0.02; done";
        let script = format!(
            r#""$L" run --json --die-with-parent -k 500ms j -- sh -c "{job}" 2>said & echo $! >pid; wait"#
        );
        let mut parent = Proc::spawn(&mut by_shell(&bench, "sh", &script)).expect("it starts");
        let pid: i32 = bench.written("pid").parse().expect("a pid");
        if waiting {
            wait_until_waiting(pid);
        } else {
            bench.written("up");
        }
        assert!(parent.kill());
        eventually(SOON, "it ends with its parent", || {
            stat_of(pid).is_none_or(|stat| stat.state == 'Z').then_some(())
        });
        parent.wait_gone(SOON, "nothing is left");
        let said = bench.scratch.read("said");
        if waiting {
            assert!(
                !bench.exists("up") && said.contains("(--die-with-parent): nothing was started"),
                "{said}"
            );
        } else {
            assert_eq!(bench.written("term"), "term");
            assert!(said.contains("\"event\":\"parent_gone\""), "{said}");
            assert!(said.contains("\"release\":\"released\""), "{said}");
            bench.assert_free("j");
        }
        drop(holder);
    }
}

#[test]
fn a_guardian_that_hangs_when_the_parent_has_ended_is_no_failure() {
    let bench = Bench::new();
    let script = r#""$L" run --json --die-with-parent -k 500ms j -- sh -c 'echo $$ >command; exec sleep 60' 2>said &
        wait"#;
    let mut parent = Proc::spawn(&mut by_shell(&bench, "sh", script)).expect("it starts");
    let command: i32 = bench.written("command").parse().expect("a pid");
    let guardian = Process::open(stat_of(command).expect("it runs").ppid).expect("its guardian");
    assert!(guardian.freeze() && parent.kill());
    parent.wait_gone(SOON, "the wrapper ends both after the grace");
    let said = bench.scratch.read("said");
    assert!(said.contains("\"event\":\"guardian_late\""), "{said}");
    assert!(said.contains("\"code\":76"), "stopped in time: {said}");
    bench.assert_free("j");
}
