//! What falls to a subreaper: orphans of strangers, the dead, and what a command leaves behind.

#![cfg(feature = "sqlite")]

use std::process::{Command, Stdio};
use std::time::Duration;

use leasehold_testkit::{Proc, boot_now, children_of, eventually, needs, stat_of};
use rustix::process::Signal;

use crate::common::{self, Bench, SOON, finish, finish_started, guardian_of};

/// A shell script that finds the program as `$L`, behind `wrap`.
fn shell(bench: &Bench, wrap: &[&str], script: &str) -> Command {
    let program = bench.program();
    let words: Vec<&str> = [wrap, &["sh", "-c", script]].concat();
    let mut command = Command::new(words[0]);
    command.args(&words[1..]).env_clear().env("L", program.get_program());
    for (name, value) in program.get_envs() {
        command.env(name, value.expect("set"));
    }
    command.current_dir(bench.scratch.path()).stdin(Stdio::null());
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

#[test]
fn strangers_survive_the_death_of_the_guardian() {
    let bench = Bench::new();
    // One stranger is a child of the shell that becomes the wrapper; another one loses its parent while the command
    // runs, and falls to the wrapper then.
    let script = r#"
        sh -c 'echo $$ >stranger; exec sleep 300' &
        sh -c 'sh -c "echo \$\$ >orphan; exec sleep 300" & until [ -e up ]; do sleep 0.01; done' &
        until [ -s stranger ] && [ -s orphan ]; do sleep 0.01; done
        exec "$L" run --json --ttl 2s j -- sh -c '
            setsid sh -c "echo \$\$ >daemon; exec sleep 300" &
            env -i setsid sh -c "echo \$\$ >bare; exec sleep 300" &
            until [ -s daemon ] && [ -s bare ]; do sleep 0.01; done; echo up >up; exec sleep 300'"#;
    let mut proc = Proc::spawn(&mut shell(&bench, &[], script)).expect("it starts");
    bench.written("up");
    let pid = |name: &str| -> i32 { bench.written(name).parse().expect("a pid") };
    let (stranger, orphan, daemon, bare) = (pid("stranger"), pid("orphan"), pid("daemon"), pid("bare"));
    eventually(SOON, "the orphan falls to the wrapper", || {
        children_of(proc.pid()).iter().any(|stat| stat.pid == orphan).then_some(())
    });
    // The wrapper looks at its children each 100 ms.
    let over = boot_now() + Duration::from_millis(700);
    eventually(SOON, "some looks of the wrapper", || (boot_now() > over).then_some(()));
    let guardian = guardian_of(&proc);
    assert!(guardian.kill());
    let status = proc.wait(SOON, "it has nothing left to do");
    assert_eq!(status.code(), Some(70));
    let is_alive = |pid: i32| stat_of(pid).is_some_and(|stat| stat.state != 'Z');
    let alive = [stranger, orphan, daemon, bare].map(is_alive);
    // Strangers that nobody ended, and the tree of the command that somebody had to.
    assert_eq!(alive, [true, true, false, false], "stranger, orphan, daemon, bare");
    proc.kill_all();
    bench.assert_free("j");
}

#[test]
fn whoever_may_or_may_not_be_the_commands_is_left_alone_and_told() {
    let bench = Bench::new();
    // The stranger's parent ends while the guardian is dead and the wrapper stands still: nobody has seen where the
    // stranger came from.
    let script = r#"
        sh -c 'sh -c "echo \$\$ >stranger; exec sleep 300" & until [ -e go ]; do sleep 0.01; done' &
        until [ -s stranger ]; do sleep 0.01; done
        exec "$L" run --json j -- sh -c 'echo $$ >command; exec sleep 300'"#;
    let mut proc = Proc::spawn(&mut shell(&bench, &[], script)).expect("it starts");
    let pid = |name: &str| -> i32 { bench.written(name).parse().expect("a pid") };
    let (stranger, command) = (pid("stranger"), pid("command"));
    let guardian = guardian_of(&proc);
    // Its look after the start: from then on it knows the command as its own.
    let over = boot_now() + Duration::from_millis(1500);
    eventually(SOON, "a look of the wrapper", || (boot_now() > over).then_some(()));
    assert!(proc.freeze() && guardian.kill());
    std::fs::write(bench.scratch.join("go"), "").expect("written");
    eventually(SOON, "both fall to the wrapper", || {
        let pids: Vec<i32> = children_of(proc.pid()).iter().map(|stat| stat.pid).collect();
        (pids.contains(&stranger) && pids.contains(&command)).then_some(())
    });
    assert!(proc.thaw());
    let status = proc.wait(SOON, "it has nothing left to do");
    assert_eq!(status.code(), Some(70));
    let is_alive = |pid: i32| stat_of(pid).is_some_and(|stat| stat.state != 'Z');
    assert_eq!([stranger, command].map(is_alive), [true, false], "stranger, command");
    let mut said = String::new();
    let stderr = proc.child_mut().stderr.take().expect("piped");
    // The stranger has the other end too: line by line, to the last one.
    for line in std::io::BufRead::lines(std::io::BufReader::new(stderr)).map_while(Result::ok) {
        said = said + &line + "\n";
        if line.contains("\"event\":\"exit\"") {
            break;
        }
    }
    assert!(said.contains("\"event\":\"left_alone\"") && said.contains("\"processes\":1"), "{said}");
    assert!(said.contains("\"release\":\"not_released\""), "{said}");
    // It may be the command's: nobody is granted the name while the ttl runs.
    assert_eq!(bench.ran(&["run", "-n", "j", "--", "true"]).code, 75);
    proc.kill_all();
}

#[test]
fn the_dead_do_not_pile_up_under_a_wrapper() {
    let bench = Bench::new();
    let orphans = 1000;
    // The orphans' parents are strangers: what they leave falls to the wrapper.
    let script = format!(
        r#"sh -c 'until [ -e up ]; do sleep 0.01; done; i=0
            while [ $i -lt {orphans} ]; do (sh -c : &); i=$((i+1)); done; echo done >made' &
        exec "$L" run j -- sh -c 'echo up >up; until [ -e go ]; do sleep 0.02; done; exit 7'"#
    );
    let proc = Proc::spawn(&mut shell(&bench, &[], &script)).expect("it starts");
    bench.written("made");
    let most = eventually(SOON, "they are reaped as they come", || {
        let dead = children_of(proc.pid()).iter().filter(|stat| stat.state == 'Z').count();
        (dead == 0).then_some(dead)
    });
    assert_eq!(most, 0);
    std::fs::write(bench.scratch.join("go"), "").expect("written");
    let ran = finish_started(proc);
    assert_eq!(ran.code, 7, "the command's own status is not lost: {ran:?}");
}

#[test]
fn as_process_1_it_reaps_what_nobody_else_does() {
    needs!(Root);
    for waiting in [false, true] {
        let bench = Bench::new();
        let holder = waiting.then(|| {
            let holder = bench.start(&[
                "j",
                "--",
                "sh",
                "-c",
                "echo up >held; until [ -e free ]; do sleep 0.02; done",
            ]);
            bench.written("held");
            holder
        });
        // As a container has it: the shell that somebody executed in it leaves orphans, and 1 is the wrapper.
        let script = r#"sh -c 'i=0; while [ $i -lt 200 ]; do (sh -c : &); i=$((i+1)); done; echo done >made
            until [ -e go ]; do
                grep -ls "^State:.Z" /proc/[0-9]*/status | wc -l >zombies.new; mv zombies.new zombies; sleep 0.05
            done' &
            exec "$L" run j -- sh -c 'until [ -e go ]; do sleep 0.02; done; exit 8'"#;
        let flags = ["unshare", "--pid", "--fork", "--mount-proc", "--"];
        let proc = Proc::spawn(&mut shell(&bench, &flags, script)).expect("unshare");
        bench.written("made");
        eventually(SOON, "they are reaped as they come", || {
            std::fs::read_to_string(bench.scratch.join("zombies")).ok().filter(|text| text.trim() == "0")
        });
        std::fs::write(bench.scratch.join("free"), "").expect("written");
        if let Some(holder) = holder {
            assert_eq!(finish_started(holder).code, 0);
        }
        std::fs::write(bench.scratch.join("go"), "").expect("written");
        let ran = finish_started(proc);
        assert_eq!(ran.code, 8, "waiting: {waiting}: {ran:?}");
    }
}

#[test]
fn what_is_left_behind_is_named_when_it_is_ended() {
    let bench = Bench::new();
    let script = r#"setsid sh -c 'trap "" TERM; echo $$ >deaf; while :; do sleep 1; done' &
        setsid sleep 300 & until [ -s deaf ]; do sleep 0.01; done; exit 5"#;
    let ran = bench.ran(&["run", "j", "--", "sh", "-c", script]);
    assert_eq!(ran.code, 5, "{ran:?}");
    let deaf = bench.written("deaf");
    assert!(ran.stderr.contains("that the command left behind got SIGTERM: "), "{ran:?}");
    assert!(ran.stderr.contains("sleep ("), "{ran:?}");
    let killed = ran.stderr.lines().find(|line| line.contains("got SIGKILL")).expect("told");
    assert!(killed.contains(&format!("sh ({deaf})")), "{killed}");
    let quiet = bench.ran(&["run", "-q", "j", "--", "sh", "-c", "setsid sleep 300 & exit 0"]);
    assert!(quiet.code == 0 && quiet.stderr.contains("use --wait-for-children"), "{quiet:?}");
    let machine = bench.ran(&["run", "--json", "j", "--", "sh", "-c", "setsid sleep 300 & exit 0"]);
    assert!(
        machine.stderr.contains("\"event\":\"leftovers\"") && machine.stderr.contains("\"step\":\"stop\"")
    );
}

#[test]
fn a_reader_may_read_to_the_end() {
    // A slow reader behind the command's output: flock loses nothing of it.
    let script = r#"exec > >(while read -r line; do sleep 0.05; echo "$line" >>log; done; echo end >>log)
        for i in $(seq 20); do echo "line $i"; done; exit 3"#;
    for _ in 0..3 {
        let bench = Bench::new();
        let ran = finish(bench.program().args(["run", "--ttl", "2s", "j", "--", "bash", "-c", script]));
        assert_eq!((ran.code, ran.stderr.as_str()), (3, ""), "{ran:?}");
        let log = bench.scratch.read("log");
        assert_eq!((log.lines().count(), log.lines().last()), (21, Some("end")), "{log}");
        bench.assert_free("j");
    }
    // The usual one, often: six of 25 runs lost lines.
    let tee = "exec > >(tee -a log); for i in $(seq 200); do echo line $i; done";
    for _ in 0..25 {
        let bench = Bench::new();
        let ran = finish(bench.program().args(["run", "j", "--", "bash", "-c", tee]));
        assert_eq!(ran.code, 0, "{ran:?}");
        assert_eq!(bench.scratch.read("log").lines().count(), 200);
    }
}

#[test]
fn a_reader_may_read_to_the_end_on_any_descriptor() {
    let bench = Bench::new();
    let script = r#"exec > >(exec 3<&0 </dev/null
            while read -r line <&3; do sleep 0.05; echo "$line" >>log; done; echo end >>log)
        for i in $(seq 20); do echo "line $i"; done; exit 3"#;
    let ran = finish(bench.program().args(["run", "--ttl", "2s", "j", "--", "bash", "-c", script]));
    assert_eq!((ran.code, ran.stderr.as_str()), (3, ""), "{ran:?}");
    let log = bench.scratch.read("log");
    assert_eq!((log.lines().count(), log.lines().last()), (21, Some("end")), "{log}");
}

#[test]
fn who_reads_what_itself_or_its_child_writes_delays_nobody() {
    let bench = Bench::new();
    // The pipe of an event loop, and the output of a child: neither ends before its reader does.
    let script = r#"mkfifo loop
        setsid bash -c 'exec 3<>loop 4< <(exec sleep 300); echo up >up; read -r line <&4' </dev/null &
        until [ -s up ]; do sleep 0.01; done; exit 5"#;
    let ran = bench.ran(&["run", "-v", "j", "--", "bash", "-c", script]);
    assert_eq!(ran.code, 5, "{ran:?}");
    assert!(ran.stderr.contains("that the command left behind got SIGTERM: "), "{ran:?}");
    assert!(!ran.stderr.contains("may read to its end"), "{ran:?}");
}

#[test]
fn a_reader_that_never_ends_is_ended_within_the_lease() {
    let bench = Bench::new();
    // It ignores the end of its input, and TERM.
    let script = r#"exec > >(trap '' TERM; echo $BASHPID >reader; while :; do sleep 1; done)
        until [ -s reader ]; do sleep 0.01; done; cat /proc/uptime >ended; exit 3"#;
    let ran =
        finish(bench.program().args(["run", "-v", "--max-hold", "3s", "j", "--", "bash", "-c", script]));
    let returned = boot_now();
    assert!(ran.code == 76, "its lease was over before it ended: {ran:?}");
    assert!(ran.stderr.contains("may read to its end"), "{ran:?}");
    let ended = common::uptime(&bench.written("ended"));
    assert!(returned - ended < Duration::from_secs(4), "{:?}", returned - ended);
    bench.assert_free("j");
}

#[test]
fn without_home_the_store_is_in_the_home_of_the_users_entry() {
    needs!(Root);
    // An entry of its own, so that nobody's home is touched.
    let bench = Bench::new();
    let home = bench.path("passwd-home");
    std::fs::create_dir(&home).expect("made");
    std::fs::write(bench.scratch.join("passwd"), format!("root:x:0:0:root:{home}:/bin/sh\n"))
        .expect("written");
    let script =
        r#"mount --bind passwd /etc/passwd && unset HOME LEASEHOLD_STORE && exec "$L" run -n j -- true"#;
    let ran = finish(&mut shell(&bench, &["unshare", "--mount", "--"], script));
    assert_eq!(ran.code, 0, "{ran:?}");
    assert!(bench.exists("passwd-home/.local/state/leasehold/leases.db"), "{ran:?}");
}

#[test]
fn a_guardian_that_dies_while_it_tidies_up_is_told_and_costs_no_code() {
    let bench = Bench::new();
    let script = r#"exec > >(trap '' TERM; echo $BASHPID >reader; while :; do sleep 0.1; done)
        until [ -s reader ]; do sleep 0.01; done; exit 3"#;
    let proc = bench.start(&["-v", "j", "--", "bash", "-c", script]);
    let reader: i32 = bench.written("reader").parse().expect("a pid");
    let guardian = guardian_of(&proc);
    eventually(SOON, "the command has ended, and its reader reads on", || {
        let children = children_of(guardian.pid());
        (children.len() == 1 && children[0].pid == reader).then_some(())
    });
    // A look of the wrapper later it knows whose the reader is; its report about the command has long come.
    let over = boot_now() + Duration::from_millis(1500);
    eventually(SOON, "a look of the wrapper", || (boot_now() > over).then_some(()));
    assert!(guardian.kill());
    let ran = finish_started(proc);
    assert_eq!(ran.code, 3, "{ran:?}");
    assert!(
        ran.stderr.contains("the command had ended by itself, and whatever it left behind was killed"),
        "{ran:?}"
    );
    assert_named_as_killed(&ran.stderr, reader);
    bench.assert_free("j");
}

#[track_caller]
fn assert_named_as_killed(stderr: &str, pid: i32) {
    let names_it = |line: &str| line.contains("got SIGKILL") && line.contains(&format!("({pid})"));
    assert!(stderr.lines().any(names_it), "{pid} in {stderr}");
}

#[test]
fn leftovers_that_a_second_signal_kills_are_named() {
    let bench = Bench::new();
    // The first signal ends the command. Its reader would have ten seconds then.
    let script = r#"trap 'exit 3' TERM; echo $$ >command
        exec > >(echo $BASHPID >reader; exec sleep 300); while :; do sleep 0.02; done"#;
    let proc = bench.start(&["j", "--", "bash", "-c", script]);
    let pid = |name: &str| -> i32 { bench.written(name).parse().expect("a pid") };
    let (command, reader) = (pid("command"), pid("reader"));
    assert!(proc.signal(Signal::TERM));
    eventually(SOON, "the command is reaped", || stat_of(command).is_none().then_some(()));
    common::pause_before_insisting();
    assert!(proc.signal(Signal::TERM));
    let ran = finish_started(proc);
    assert_eq!(ran.code, 3, "{ran:?}");
    assert_named_as_killed(&ran.stderr, reader);
}

#[test]
fn a_guardian_whose_wrapper_died_says_why_it_kills() {
    for (flag, why) in [("-q", "renews the lease \"j\" died"), ("--json", "\"event\":\"wrapper_lost\"")] {
        let bench = Bench::new();
        let mut proc = bench.start(&[flag, "j", "--", "sh", "-c", "echo $$ >command; exec sleep 300"]);
        let command = bench.written("command");
        assert!(proc.kill());
        proc.wait_gone(SOON, "the guardian kills the command and ends");
        let said = std::io::read_to_string(proc.child_mut().stderr.take().expect("piped")).expect("text");
        let last = said.lines().last().unwrap_or_default();
        assert!(last.contains(why) && last.contains(&format!("({command})")), "{said}");
    }
}

#[test]
fn only_a_guardian_that_stops_somebody_goes_before_others() {
    needs!(Root);
    let bench = Bench::new();
    // The guardian finds more dead orphans than it reaps in one go (512): a storm, but nobody is to be stopped.
    let script = r#"echo up >up; until [ -e frozen ]; do sleep 0.01; done
        i=0; while [ $i -lt 600 ]; do (: &); i=$((i+1)); done
        echo done >made; until [ -e reaped ]; do sleep 0.01; done
        cut -d' ' -f19 /proc/$PPID/stat >nice; cat /proc/self/autogroup >group 2>/dev/null; echo done >done"#;
    let proc = bench.start(&["j", "--", "sh", "-c", script]);
    bench.written("up");
    let guardian = guardian_of(&proc);
    assert!(guardian.freeze());
    std::fs::write(bench.scratch.join("frozen"), "").expect("written");
    bench.written("made");
    assert!(guardian.thaw());
    eventually(SOON, "the orphans are reaped", || (children_of(guardian.pid()).len() == 1).then_some(()));
    std::fs::write(bench.scratch.join("reaped"), "").expect("written");
    let ran = finish_started(proc);
    assert_eq!(ran.code, 0, "{ran:?}");
    // This test may itself be run under nice(1).
    let own = rustix::process::getpriority_process(None).expect("our own");
    assert_eq!(bench.written("nice"), own.to_string(), "the guardian's priority");
    let group = bench.scratch.read("group");
    assert!(group.is_empty() || group.trim_end().ends_with("nice 0"), "the session's priority: {group}");
}
