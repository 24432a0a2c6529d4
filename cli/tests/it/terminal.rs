//! On a terminal: an interactive bash in a pseudo-terminal, and the program below it.
//!
//! Each test types what a person would, and looks at the processes.

#![cfg(feature = "sqlite")]

use std::process::Command;
use std::time::Duration;

use leasehold_testkit::{ExitWatch, Process, boot_now, children_of, eventually, stat_of};
use rustix::process::Signal;

use crate::common::terminal::Terminal;
use crate::common::{self, Bench, SOON, field};

#[track_caller]
fn state(pid: i32, wanted: &[char]) {
    eventually(SOON, &format!("{pid} is in {wanted:?}"), || {
        stat_of(pid).filter(|stat| wanted.contains(&stat.state))
    });
}

#[track_caller]
fn pass(time: Duration) {
    let over = boot_now() + time;
    eventually(time + SOON, "time passes", || (boot_now() > over).then_some(()));
}

fn has_signals_pending(pid: i32) -> Option<bool> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let pending = status.lines().find_map(|line| line.strip_prefix("ShdPnd:\t"))?;
    Some(pending.bytes().any(|digit| digit != b'0'))
}

/// Waits until a process has dealt with its signals, and sleeps again.
#[track_caller]
fn dealt_with(pid: i32) {
    let mut looks = 0;
    eventually(SOON, "it deals with its signals in microseconds", || {
        let is_done = !has_signals_pending(pid)? && stat_of(pid)?.state == 'S';
        looks = if is_done { looks + 1 } else { 0 };
        (looks >= 10).then_some(())
    });
}

/// A job that counts a signal, and ends with 4 when it is told to.
fn counting(signal: &str) -> String {
    format!("trap 'echo got >>got' {signal}; echo $$ >pid; until [ -e go ]; do sleep 0.05; done; exit 4")
}

#[test]
fn the_command_is_in_the_foreground_of_the_terminal() {
    let terminal = Terminal::new();
    let job = r"cat /proc/self/stat >stat; read -r line </dev/tty; echo got $line >/dev/tty; exit 3";
    terminal.type_in(&format!("$L run j -- sh -c '{job}'\n"));
    let stat = terminal.bench.written("stat");
    let fields: Vec<i32> = stat
        .rsplit_once(')')
        .expect("a stat")
        .1
        .split_whitespace()
        .skip(1)
        .filter_map(|f| f.parse().ok())
        .collect();
    // ppid, pgrp, session, tty, tpgid
    assert_eq!((fields[1], fields[2]), (fields[4], terminal.shell.pid()), "{stat}");
    assert_ne!(fields[3], 0, "it has a controlling terminal: {stat}");
    terminal.type_in("a password\n");
    terminal.wait_for("got a password");
    terminal.prompts(2);
    terminal.assert_code(3);
}

#[test]
fn a_stop_gives_the_prompt_back_while_the_lease_is_renewed() {
    let terminal = Terminal::new();
    // Not dash: it uses vfork, and never stops if its child stops before exec.
    terminal.type_in(
        "$L run --ttl 2s j -- bash -c 'echo $$ >pid; until [ -e go ]; do sleep 0.05; done; exit 6'\n",
    );
    let pid = terminal.pid("pid");
    let token = terminal.bench.token("j");
    terminal.type_in("\u{1a}");
    terminal.wait_for("Stopped");
    terminal.prompts(2);
    terminal.wait_for("the lease \"j\" is held and renewed meanwhile, without a limit");
    state(pid, &['T']);
    // Longer than two ttls: nobody who had stopped could have renewed it.
    pass(Duration::from_millis(4500));
    assert_eq!(terminal.bench.token("j"), token);
    state(pid, &['T']);
    terminal.type_in("bg\n");
    state(pid, &['S', 'R']);
    terminal.prompts(3);
    let [front, ..] = terminal.above(pid);
    terminal.type_in("fg\n");
    terminal.is_given_to(front.pid);
    terminal.type_in("\u{1a}");
    state(pid, &['T']);
    terminal.prompts(4);
    std::fs::write(terminal.bench.scratch.join("go"), "").expect("written");
    terminal.type_in("fg\n");
    terminal.prompts(5);
    terminal.assert_code(6);
    terminal.bench.assert_free("j");
}

#[test]
fn a_script_that_survives_an_interrupt_keeps_its_later_work() {
    let terminal = Terminal::new();
    let script = r#"trap 'echo >got' INT; echo $$ >pid; until [ -e go ]; do sleep 0.05; done
        echo new | "$L" fence j --replace report; (sleep 1; echo >uploaded) &"#;
    std::fs::write(terminal.bench.path("job"), script).expect("own directory");
    terminal.type_in("$L run -q j -- bash job\n");
    let [front, wrapper, _] = terminal.above(terminal.pid("pid"));
    terminal.type_in("\u{3}");
    terminal.bench.written("got");
    dealt_with(front.pid);
    dealt_with(wrapper.pid);
    std::fs::write(terminal.bench.path("go"), "").expect("own directory");
    terminal.prompts(2);
    terminal.assert_code(0);
    assert!(terminal.bench.exists("report") && terminal.bench.exists("uploaded"), "{}", terminal.shown());
}

#[test]
fn an_interrupt_reaches_the_command_once_and_ends_nothing_else() {
    let terminal = Terminal::new();
    terminal.type_in(&format!("$L run -v --ttl 2s j -- sh -c \"{}\"\n", counting("INT").replace('$', "\\$")));
    // Until the wrapper knows that, it forwards the signal, which a starting command may have missed.
    terminal.wait_for("the command runs as process");
    terminal.pid("pid");
    terminal.type_in("\u{3}");
    terminal.bench.written("got");
    pass(Duration::from_millis(500));
    assert_eq!(terminal.bench.scratch.read("got"), "got\n");
    // However often: an interactive command gets it all day.
    terminal.type_in("\u{3}");
    eventually(SOON, "the second one", || (terminal.bench.scratch.read("got") == "got\ngot\n").then_some(()));
    pass(Duration::from_millis(4500));
    std::fs::write(terminal.bench.scratch.join("go"), "").expect("written");
    terminal.prompts(2);
    terminal.assert_code(4);
    // A command that does not catch it ends by it, and so does the program.
    terminal.type_in("$L run j -- sh -c 'echo $$ >second; exec sleep 60'\n");
    terminal.pid("second");
    terminal.type_in("\u{3}");
    terminal.prompts(4);
    terminal.assert_code(130);
    terminal.bench.assert_free("j");
}

#[test]
fn a_signal_by_hand_reaches_the_command_once_whoever_gets_it() {
    for target in ["job", "front", "wrapper"] {
        let terminal = Terminal::new();
        terminal.type_in(&format!("$L run -v j -- sh -c \"{}\" &\n", counting("TERM").replace('$', "\\$")));
        let pid = terminal.pid("pid");
        let [front, wrapper, _] = terminal.above(pid);
        match target {
            // The shell sends it to the whole process group.
            "job" => terminal.type_in("kill %1\n"),
            "front" => assert!(Process::open_same(&front).is_ok_and(|front| front.signal(Signal::TERM))),
            _ => assert!(Process::open_same(&wrapper).is_ok_and(|wrapper| wrapper.signal(Signal::TERM))),
        }
        terminal.bench.written("got");
        pass(Duration::from_millis(700));
        assert_eq!(terminal.bench.scratch.read("got"), "got\n", "{target}: {}", terminal.shown());
        std::fs::write(terminal.bench.scratch.join("go"), "").expect("written");
        eventually(SOON, "it ends", || stat_of(front.pid).is_none().then_some(()));
    }
}

#[test]
fn a_second_signal_by_hand_kills_on_a_terminal_too() {
    let terminal = Terminal::new();
    terminal.type_in(&format!("$L run j -- sh -c \"{}\" &\n", counting("TERM").replace('$', "\\$")));
    let [front, ..] = terminal.above(terminal.pid("pid"));
    let front = Process::open_same(&front).expect("it runs");
    assert!(front.signal(Signal::TERM));
    terminal.bench.written("got");
    common::pause_before_insisting();
    assert!(front.signal(Signal::TERM));
    terminal.wait_for("received a second time: the command is killed");
    terminal.assert_job_ends_with(137);
}

/// timeout(1) signals its child, and then its whole group. Done by hand here, so that the kernel cannot merge the two.
#[test]
fn a_signal_to_the_front_and_at_once_to_the_group_is_one() {
    for _ in 0..5 {
        let terminal = Terminal::new();
        terminal.type_in(&format!("$L run j -- sh -c \"{}\" &\n", counting("TERM").replace('$', "\\$")));
        let [front, ..] = terminal.above(terminal.pid("pid"));
        let group = rustix::process::Pid::from_raw(front.pid).expect("the front leads it");
        let began = boot_now();
        assert!(Process::open_same(&front).expect("it runs").signal(Signal::TERM));
        eventually(SOON, "the front takes it", || (!has_signals_pending(front.pid)?).then_some(()));
        rustix::process::kill_process_group(group, Signal::TERM).expect("it is there");
        // After 200 ms it would be somebody who insists.
        if boot_now() - began > Duration::from_millis(100) {
            continue;
        }
        terminal.bench.written("got");
        // Until what came to the front alone has been judged.
        pass(Duration::from_millis(500));
        std::fs::write(terminal.bench.scratch.join("go"), "").expect("written");
        terminal.assert_job_ends_with(4);
        assert_eq!(terminal.bench.written("got"), "got");
        return;
    }
    panic!("this machine never sent two signals within 100 ms");
}

#[test]
fn a_signal_to_all_of_leasehold_and_not_to_the_command_is_handed_on() {
    // As by `killall /usr/bin/leasehold`; and to front and wrapper alone, above a job that does nothing about it.
    let counting = counting("TERM").replace('$', "\\$");
    for (job, with_guardian, code) in
        [(counting.as_str(), true, 4), ("echo \\$\\$ >pid; exec sleep 600", false, 143)]
    {
        let terminal = Terminal::new();
        terminal.type_in(&format!("$L run j -- sh -c \"{job}\" &\n"));
        let above = terminal.above(terminal.pid("pid"));
        let [front, wrapper, guardian] =
            above.map(|stat| Process::open_same(&stat).expect("nobody has told it to end"));
        // It hears of them together, however busy the machine is.
        assert!(wrapper.freeze());
        assert!(front.signal(Signal::TERM) && wrapper.signal(Signal::TERM));
        assert!(!with_guardian || guardian.signal(Signal::TERM));
        dealt_with(front.pid());
        dealt_with(guardian.pid());
        assert!(wrapper.thaw());
        if with_guardian {
            terminal.bench.written("got");
            pass(Duration::from_millis(700));
            assert_eq!(terminal.bench.scratch.read("got"), "got\n", "{}", terminal.shown());
            std::fs::write(terminal.bench.scratch.join("go"), "").expect("written");
        }
        terminal.assert_job_ends_with(code);
    }
}

#[test]
fn a_signal_by_a_pattern_reaches_the_command_once_whatever_it_fits() {
    for by_name in [true, false] {
        let terminal = Terminal::new();
        // Of this test alone, whatever runs beside it.
        let shell = terminal.shell.pid();
        let (name, word) = (format!("name-{shell}"), format!("word-{shell}"));
        let job = format!(": {word}; {}", counting("TERM").replace('$', "\\$"));
        terminal.type_in(&format!("$L run {name} -- sh -c \"{job}\" &\n"));
        terminal.pid("pid");
        let pattern = if by_name { &name } else { &word };
        let sent = Command::new("pkill").args(["-TERM", "-f", pattern]).status();
        assert!(sent.expect("pkill (procps) is installed").success());
        terminal.bench.written("got");
        pass(Duration::from_millis(700));
        assert_eq!(terminal.bench.scratch.read("got"), "got\n", "{pattern}: {}", terminal.shown());
        std::fs::write(terminal.bench.scratch.join("go"), "").expect("written");
        terminal.assert_job_ends_with(4);
    }
}

#[test]
fn a_stopped_job_ends_by_the_pid_that_the_shell_knows() {
    // The last one reaches its longest hold: the shell hears of that end too.
    for signal in [Some(Signal::TERM), Some(Signal::HUP), None] {
        let terminal = Terminal::new();
        let hold = if signal.is_some() { "10m" } else { "6s" };
        terminal.type_in(&format!("$L run --max-hold {hold} j -- sh -c 'echo $$ >pid; exec sleep 600'\n"));
        let pid = terminal.pid("pid");
        let [front, ..] = terminal.above(pid);
        terminal.type_in("\u{1a}");
        state(pid, &['T']);
        state(front.pid, &['T']);
        if let Some(signal) = signal {
            assert!(Process::open_same(&front).is_ok_and(|front| front.signal(signal)));
        }
        for pid in [pid, front.pid] {
            eventually(SOON, "it ends", || stat_of(pid).is_none_or(|stat| stat.state == 'Z').then_some(()));
        }
        terminal.bench.assert_free("j");
    }
}

#[test]
fn a_job_that_signals_its_group_does_not_insist() {
    let terminal = Terminal::new();
    // A clean-up that takes its time, and ends the whole group, as many scripts have it.
    let job = r"trap : TERM; echo up >up; until [ -e go ]; do sleep 0.05; done; kill 0; sleep 0.5; kill 0; sleep 0.5; exit 7";
    terminal.type_in(&format!("$L run j -- bash -c '{job}' &\n"));
    terminal.bench.written("up");
    std::fs::write(terminal.bench.scratch.join("go"), "").expect("written");
    terminal.assert_job_ends_with(7);
    assert!(!terminal.shown().contains("a second time"), "{}", terminal.shown());
}

#[test]
fn a_nested_run_on_a_terminal_gets_a_signal_once() {
    let terminal = Terminal::new();
    terminal.type_in(&format!(
        "$L run outer -- $L run inner -- sh -c \"{}\" &\n",
        counting("TERM").replace('$', "\\$")
    ));
    terminal.pid("pid");
    terminal.type_in("kill %1\n");
    terminal.bench.written("got");
    pass(Duration::from_millis(900));
    assert_eq!(terminal.bench.scratch.read("got"), "got\n", "{}", terminal.shown());
    std::fs::write(terminal.bench.scratch.join("go"), "").expect("written");
    terminal.assert_job_ends_with(4);
}

#[test]
fn a_signal_to_all_of_two_nested_runs_reaches_the_command_once() {
    let terminal = Terminal::new();
    terminal.type_in(&format!(
        "$L run outer -- $L run inner -- sh -c \"{}\" &\n",
        counting("TERM").replace('$', "\\$")
    ));
    let inner = terminal.above(terminal.pid("pid"));
    let outer = terminal.above(inner[0].pid);
    let [inner, outer] =
        [inner, outer].map(|run| run.map(|stat| Process::open_same(&stat).expect("nobody has ended it")));
    let [_, inner_wrapper, _] = &inner;
    let [_, outer_wrapper, _] = &outer;
    // Both hear of it together, however busy the machine is.
    assert!(inner_wrapper.freeze() && outer_wrapper.freeze());
    assert!(outer.iter().chain(&inner).all(|process| process.signal(Signal::TERM)));
    for [front, _, guardian] in [&inner, &outer] {
        dealt_with(front.pid());
        dealt_with(guardian.pid());
    }
    assert!(inner_wrapper.thaw() && outer_wrapper.thaw());
    terminal.bench.written("got");
    pass(Duration::from_millis(900));
    assert_eq!(terminal.bench.scratch.read("got"), "got\n", "{}", terminal.shown());
    std::fs::write(terminal.bench.scratch.join("go"), "").expect("written");
    terminal.assert_job_ends_with(4);
}

#[test]
fn in_the_background_the_command_leaves_the_keystrokes_to_the_shell() {
    let terminal = Terminal::new();
    terminal
        .type_in("$L run --ttl 2s j -- sh -c 'echo $$ >pid; read -r line; echo got $line >line; exit 5' &\n");
    let pid = terminal.pid("pid");
    state(pid, &['T']);
    terminal.type_in("echo for-the-shell-$((1+1))\n");
    terminal.wait_for("for-the-shell-2");
    let [front, ..] = terminal.above(pid);
    state(front.pid, &['T']);
    terminal.type_in("jobs\n");
    terminal.wait_for("Stopped");
    terminal.type_in("fg\n");
    state(pid, &['S', 'R']);
    terminal.type_in("for the command\n");
    assert_eq!(terminal.bench.written("line"), "got for the command");
    terminal.assert_code(5);
}

#[test]
fn a_pipeline_and_a_script_are_the_shells() {
    let terminal = Terminal::new();
    terminal.type_in("seq 2000 | $L run j -- cat | tail -n 1 >last; echo done >>last\n");
    eventually(SOON, "the pipeline ends", || (terminal.bench.scratch.join("last").exists()).then_some(()));
    eventually(SOON, "both lines", || (terminal.bench.scratch.read("last") == "2000\ndone\n").then_some(()));
    // ^C ends the script that started it as well.
    let script = "$L run j -- sh -c 'echo $$ >pid; exec sleep 60'\necho went-on >went-on\n";
    std::fs::write(terminal.bench.scratch.join("script.sh"), script).expect("written");
    terminal.type_in("bash script.sh\n");
    terminal.pid("pid");
    terminal.type_in("\u{3}");
    terminal.prompts(3);
    terminal.assert_code(130);
    assert!(!terminal.bench.exists("went-on"), "the script went on after ^C");
    // ^Z stops the script, and fg continues it.
    std::fs::remove_file(terminal.bench.scratch.join("pid")).expect("there");
    terminal.type_in("bash script.sh\n");
    let pid = terminal.pid("pid");
    terminal.type_in("\u{1a}");
    terminal.wait_for("Stopped");
    state(pid, &['T']);
    terminal.type_in("fg\n");
    state(pid, &['S', 'R']);
    terminal.type_in("\u{3}");
    eventually(SOON, "it ends", || stat_of(pid).is_none().then_some(()));
}

#[test]
fn a_hang_up_ends_the_command_and_releases() {
    let mut terminal = Terminal::new();
    terminal.type_in("$L run --ttl 10m j -- sh -c 'echo $$ >pid; exec sleep 600'\n");
    let pid = terminal.pid("pid");
    let [front, wrapper, guardian] = terminal.above(pid);
    terminal.hang_up();
    for stat in [&front, &wrapper, &guardian] {
        eventually(SOON, "all of it ends", || {
            stat_of(stat.pid).is_none_or(|now| now.state == 'Z').then_some(())
        });
    }
    assert!(stat_of(pid).is_none_or(|stat| stat.state == 'Z'));
    terminal.bench.assert_free("j");
}

#[test]
fn without_its_front_the_command_ends_and_the_lease_is_released() {
    let terminal = Terminal::new();
    terminal.type_in("$L run --ttl 10m j -- sh -c 'echo $$ >pid; exec sleep 600'\n");
    let pid = terminal.pid("pid");
    let [front, wrapper, _] = terminal.above(pid);
    assert!(Process::open_same(&front).is_ok_and(|front| front.kill()));
    eventually(SOON, "the wrapper ends", || {
        stat_of(wrapper.pid).is_none_or(|stat| stat.state == 'Z').then_some(())
    });
    assert!(stat_of(pid).is_none_or(|stat| stat.state == 'Z'));
    terminal.wait_for("was killed: the command is killed");
    terminal.bench.assert_free("j");
}

#[test]
fn without_its_wrapper_or_guardian_the_command_ends_and_the_shell_lives() {
    for (which, code) in [(1, 137), (2, 70)] {
        let terminal = Terminal::new();
        terminal.type_in(
            "$L run --ttl 2s j -- sh -c 'echo $$ >pid; trap \"\" TERM; while :; do sleep 0.1; done'\n",
        );
        let pid = terminal.pid("pid");
        let victim = terminal.above(pid)[which].clone();
        // The wrapper's looks remember who is the command's.
        pass(Duration::from_millis(300));
        assert!(Process::open_same(&victim).is_ok_and(|victim| victim.kill()));
        eventually(SOON, "the command ends", || {
            stat_of(pid).is_none_or(|stat| stat.state == 'Z').then_some(())
        });
        terminal.prompts(2);
        terminal.assert_code(code);
    }
}

#[test]
fn a_job_that_is_frozen_whole_ends_before_its_lease() {
    let terminal = Terminal::new();
    terminal.type_in("$L run --ttl 3s j -- sh -c 'echo $$ >pid; exec sleep 600' &\n");
    let pid = terminal.pid("pid");
    let [front, wrapper, _] = terminal.above(pid);
    let command = Process::open(pid).expect("it runs");
    let end = ExitWatch::start(&command).expect("a thread");
    terminal.type_in("kill -STOP %1\n");
    state(wrapper.pid, &['T']);
    state(pid, &['T']);
    // Nobody renews any more: what the store says now is final.
    let deadline = terminal.bench.store_deadline("j");
    let ended = end.wait(SOON, "its guardian ends it before the lease is over");
    assert!(ended <= deadline, "{:?} after the lease", ended - deadline);
    // A shell sends CONT only to a job that it knows to be stopped.
    state(front.pid, &['T']);
    terminal.type_in("/bin/true; jobs\n");
    terminal.wait_for("Stopped");
    terminal.type_in("fg\n");
    terminal.wait_for("the lease \"j\" has ended");
    terminal.assert_code(76);
}

#[test]
fn a_wait_on_a_terminal_can_be_interrupted_and_put_aside() {
    let terminal = Terminal::new();
    let holder =
        terminal.bench.start(&["j", "--", "sh", "-c", "echo up >up; until [ -e free ]; do sleep 0.05; done"]);
    terminal.bench.written("up");
    terminal.type_in("$L run j -- touch ran\n");
    terminal.wait_for("waiting for \"j\"");
    terminal.type_in("\u{3}");
    terminal.wait_for("nothing is held");
    terminal.prompts(2);
    terminal.assert_code(130);
    assert!(!terminal.bench.exists("ran"));
    terminal.type_in("$L run j -- sh -c 'echo up >ran'\n");
    eventually(SOON, "it waits again", || {
        (terminal.shown().matches("waiting for \"j\"").count() >= 2).then_some(())
    });
    terminal.type_in("\u{1a}");
    terminal.wait_for("the wait for \"j\" continues in the background");
    terminal.wait_for("Stopped");
    std::fs::write(terminal.bench.scratch.join("free"), "").expect("written");
    terminal.bench.written("ran");
    terminal.type_in("fg\n");
    terminal.assert_code(0);
    drop(holder);
}

#[test]
fn where_no_shell_could_continue_it_nothing_stays_stopped() {
    let program = env!("CARGO_BIN_EXE_leasehold");
    let job = "echo $$ >pid; sleep 2; until [ -e go ]; do sleep 0.05; done";
    let terminal = Terminal::running(&[program, "run", "j", "--", "sh", "-c", job]);
    let pid = terminal.pid("pid");
    terminal.type_in("\u{1a}");
    // It is stopped by the terminal, and goes on a moment later.
    pass(Duration::from_millis(700));
    state(pid, &['S', 'R']);
    assert!(!terminal.shown().contains("fg or bg"), "{}", terminal.shown());
    std::fs::write(terminal.bench.scratch.join("go"), "").expect("written");
    eventually(SOON, "it ends", || stat_of(pid).is_none_or(|stat| stat.state == 'Z').then_some(()));
}

#[test]
fn with_die_with_parent_it_is_the_shell_that_counts() {
    let terminal = Terminal::new();
    terminal.type_in("set +m; trap '' HUP; bash -c '$L run --die-with-parent -k 300ms j -- sh -c \"echo \\$\\$ >pid; exec sleep 600\" & echo $! >front; wait'\n");
    let pid = terminal.pid("pid");
    let [front, ..] = terminal.above(pid);
    let parent = Process::open(front.ppid).expect("the inner shell");
    assert!(parent.kill());
    for pid in [pid, front.pid] {
        eventually(SOON, "it ends with its parent", || {
            stat_of(pid).is_none_or(|stat| stat.state == 'Z').then_some(())
        });
    }
    terminal.bench.assert_free("j");
}

#[test]
fn off_a_terminal_nothing_of_this_happens() {
    let bench = Bench::new();
    let ran =
        bench.ran(&["run", "--json", "j", "--", "sh", "-c", "cat /proc/self/stat; ps -o ppid= -p $PPID"]);
    assert_eq!(ran.code, 0, "{ran:?}");
    let fields: Vec<i32> = ran
        .stdout
        .rsplit_once(')')
        .expect("a stat")
        .1
        .split_whitespace()
        .skip(1)
        .filter_map(|f| f.parse().ok())
        .collect();
    assert_eq!(fields[3], 0, "no controlling terminal: {}", ran.stdout);
    assert!(field(&ran.stderr, "pid").is_some());
}

#[test]
fn ignored_signals_stay_ignored_on_a_terminal() {
    let terminal = Terminal::new();
    let job = "echo $$ >pid; until [ -e go ]; do sleep 0.05; done; exit 6";
    terminal.type_in(&format!("env --ignore-signal=HUP,INT,QUIT,TERM $L run j -- sh -c '{job}'\n"));
    let [front, wrapper, _] = terminal.above(terminal.pid("pid"));
    // Twice: a second one that counted would kill the command.
    for signal in [Signal::HUP, Signal::INT, Signal::QUIT, Signal::TERM].repeat(2) {
        assert!(Process::open_same(&front).is_ok_and(|front| front.signal(signal)));
        dealt_with(front.pid);
        dealt_with(wrapper.pid);
    }
    terminal.type_in("\u{3}");
    terminal.wait_for("^C");
    std::fs::write(terminal.bench.scratch.join("go"), "").expect("written");
    terminal.prompts(2);
    terminal.assert_code(6);
}

#[test]
fn a_command_whose_streams_are_all_redirected_keeps_the_terminal() {
    let terminal = Terminal::new();
    let job = "echo $$ >pid; read -r line </dev/tty; echo got $line >/dev/tty; exec sleep 600";
    terminal.type_in(&format!("$L run j -- sh -c '{job}' </dev/null >log 2>&1\n"));
    terminal.pid("pid");
    terminal.type_in("a password\n");
    terminal.wait_for("got a password");
    terminal.type_in("\u{1a}");
    terminal.wait_for("Stopped");
    terminal.prompts(2);
}

#[test]
fn a_command_that_is_stopped_in_raw_mode_leaves_a_usable_terminal() {
    let terminal = Terminal::new();
    terminal.type_in("$L run --max-hold 4s j -- sh -c 'stty raw -echo; echo x >raw; exec sleep 600'\n");
    terminal.bench.written("raw");
    terminal.prompts(2);
    terminal.assert_code(76);
    terminal.type_in("stty -a >all; mv all modes\n");
    let modes = terminal.bench.written("modes");
    for mode in ["isig", "icanon", "echo"] {
        assert!(modes.split_whitespace().any(|word| word == mode), "{mode} is off: {modes}");
    }
}

#[test]
fn a_stopped_job_that_loses_its_shell_is_hung_up() {
    let terminal = Terminal::new();
    terminal.type_in("$L run --ttl 10m j -- sh -c 'echo $$ >pid; exec sleep 600'\n");
    let pid = terminal.pid("pid");
    let [front, ..] = terminal.above(pid);
    terminal.type_in("\u{1a}");
    terminal.prompts(2);
    state(pid, &['T']);
    // Killed, it sends no HUP of its own.
    assert!(Process::open(front.ppid).expect("the shell").kill());
    eventually(SOON, "the job ends", || stat_of(front.pid).is_none_or(|now| now.state == 'Z').then_some(()));
    terminal.bench.assert_free("j");
}

#[test]
fn a_command_in_a_group_of_its_own_keeps_the_terminal() {
    let terminal = Terminal::new();
    let job = "echo $PPID >pid; read a; echo $a >first; read b; echo $b >second; exec sleep 600";
    terminal.type_in(&format!("$L run j -- timeout 600 sh -c '{job}'\n"));
    let pid = terminal.pid("pid");
    assert_eq!(stat_of(pid).expect("it runs").pgid, pid, "timeout(1) has left the job's group");
    terminal.is_given_to(pid);
    terminal.type_in("one\n");
    assert_eq!(terminal.bench.written("first"), "one");
    terminal.type_in("\u{1a}");
    terminal.prompts(2);
    terminal.type_in("fg\n");
    terminal.is_given_to(pid);
    terminal.type_in("two\n");
    assert_eq!(terminal.bench.written("second"), "two");
    terminal.type_in("\u{3}");
    terminal.prompts(3);
    terminal.assert_code(130);
    // In a pipeline the terminal stays with the job, and ^C is forwarded.
    terminal.type_in("$L run j -- timeout 600 sh -c 'echo $PPID >piped; exec sleep 600' | cat\n");
    let piped = terminal.pid("piped");
    terminal.type_in("\u{1a}");
    terminal.prompts(5);
    let [child] = &children_of(piped)[..] else { panic!("timeout(1) has one child") };
    state(child.pid, &['T']);
    terminal.type_in("fg\n");
    state(child.pid, &['S']);
    terminal.type_in("\u{3}");
    eventually(SOON, "it ends", || stat_of(piped).is_none().then_some(()));
}

#[test]
fn a_script_gets_the_terminal_back_from_a_command_that_was_killed() {
    let terminal = Terminal::new();
    let run = "$L run --max-hold 3s j -- bash --norc --noprofile -i";
    terminal.type_in(&format!("sh -c '{run}; echo $? >code; read line; echo $line >line'\n"));
    assert_eq!(terminal.bench.written("code"), "76");
    terminal.type_in("typed\n");
    assert_eq!(terminal.bench.written("line"), "typed");
}

#[test]
fn a_stop_does_not_cost_a_reader_its_last_lines() {
    let terminal = Terminal::new();
    let reader = "until [ -e go ]; do sleep 0.05; done; cat >out";
    terminal.type_in(&format!(
        "$L run --stop-children j -- bash -c 'exec > >({reader}); echo $$ >pid; echo last'\n"
    ));
    let pid = terminal.pid("pid");
    eventually(SOON, "the command ends", || stat_of(pid).is_none().then_some(()));
    terminal.type_in("\u{1a}");
    terminal.wait_for("^Z");
    std::fs::write(terminal.bench.scratch.join("go"), "").expect("written");
    terminal.prompts(2);
    assert_eq!(terminal.bench.scratch.read("out"), "last\n", "{}", terminal.shown());
}

#[test]
fn an_orphaned_job_that_reads_the_terminal_is_hung_up() {
    let terminal = Terminal::new();
    let job = "echo $$ >pid; until [ -e go ]; do sleep 0.05; done; read line </dev/tty";
    terminal.type_in(&format!("($L run --ttl 10m j -- sh -c '{job}' &)\n"));
    let [front, ..] = terminal.above(terminal.pid("pid"));
    terminal.prompts(2);
    std::fs::write(terminal.bench.scratch.join("go"), "").expect("written");
    eventually(SOON, "the job ends", || stat_of(front.pid).is_none_or(|now| now.state == 'Z').then_some(()));
    terminal.bench.assert_free("j");
}

#[test]
fn a_suspended_shell_that_is_hung_up_leaves_the_terminal_to_the_outer_one() {
    let terminal = Terminal::new();
    terminal.type_in("$L run j -- bash --norc --noprofile -i\n");
    terminal.prompts(2);
    terminal.type_in("echo $$ >pid; suspend\n");
    let [front, ..] = terminal.above(terminal.pid("pid"));
    terminal.prompts(3);
    terminal.type_in("kill -HUP %1\n");
    eventually(SOON, "the job ends", || stat_of(front.pid).is_none_or(|now| now.state == 'Z').then_some(()));
    terminal.is_given_to(front.ppid);
}

#[test]
fn a_wait_for_children_can_be_suspended_and_interrupted() {
    let terminal = Terminal::new();
    let job = "(while [ -e /proc/$$ ]; do sleep 0.02; done; exec sh -c 'echo $$ >pid; exec sleep 600') &";
    std::fs::write(terminal.bench.path("job"), job).expect("own directory");
    terminal.type_in("$L run j sh job\n");
    let child = terminal.pid("pid");
    let [front, wrapper, guardian] = terminal.above(child);
    dealt_with(guardian.pid);
    dealt_with(wrapper.pid);
    terminal.type_in("\x1a");
    terminal.prompts(2);
    state(child, &['T']);
    terminal.type_in("fg\n");
    terminal.is_given_to(front.pid);
    state(child, &['S']);
    terminal.type_in("\x03");
    terminal.prompts(3);
    terminal.assert_code(130);
    terminal.bench.assert_free("j");
}
