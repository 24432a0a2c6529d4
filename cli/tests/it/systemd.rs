//! systemd's notification protocol, with a socket of the test in place of systemd.

#![cfg(feature = "sqlite")]

use std::os::unix::net::UnixDatagram;
use std::process::Command;
use std::time::Duration;

use leasehold_testkit::{Proc, eventually};
use rustix::process::Signal;

use crate::common::{Bench, SOON, finish, finish_started};

const PING: &str = "WATCHDOG=1";
const TIME_TO_START: &str = "EXTEND_TIMEOUT_USEC=90000000";
/// Writes the variables of the protocol into a file.
const SHOW: &str = "echo ${WATCHDOG_PID-unset} $WATCHDOG_USEC $NOTIFY_SOCKET >seen";

struct Manager(UnixDatagram);

impl Manager {
    fn new(bench: &Bench) -> Self {
        let socket = UnixDatagram::bind(bench.path("notify")).expect("a socket");
        socket.set_nonblocking(true).expect("a socket");
        Manager(socket)
    }

    fn receive(&self) -> Option<String> {
        let mut bytes = [0u8; 1024];
        let length = self.0.recv(&mut bytes).ok()?;
        Some(String::from_utf8_lossy(&bytes[..length]).into_owned())
    }

    /// Skips to the next message that has this line.
    #[track_caller]
    fn until(&self, line: &str) -> String {
        eventually(SOON, line, || self.receive().filter(|message| message.lines().any(|own| own == line)))
    }

    fn queued(&self) -> String {
        std::iter::from_fn(|| self.receive()).collect()
    }
}

/// The program in a unit with this watchdog timeout. A shell runs `setup` first, and has the program's process ID.
fn unit(bench: &Bench, setup: &str, timeout_us: &str, args: &[&str]) -> Command {
    let script = format!("export {setup}; exec \"$@\"");
    let mut command = bench.program_around(&["sh", "-c", &script, "sh", env!("CARGO_BIN_EXE_leasehold")]);
    command.args(args).env("NOTIFY_SOCKET", bench.path("notify")).env("WATCHDOG_USEC", timeout_us);
    command
}

fn hold(bench: &Bench) -> Proc {
    let holder = bench.start(&["j", "-c", "echo up >up; exec sleep 60"]);
    bench.written("up");
    holder
}

#[test]
fn a_standby_is_ready_pings_and_reloads_and_a_leader_leaves_the_pings_to_its_command() {
    let bench = Bench::new();
    let (manager, holder) = (Manager::new(&bench), hold(&bench));
    let job = format!("{SHOW}; exec sleep 60");
    let args = ["elect", "--ttl=6s", "--ignore-while-waiting=HUP", "j", "-c", &job];
    let elect = Proc::spawn(&mut unit(&bench, "WATCHDOG_PID=$$", "300000", &args)).expect("it starts");
    assert!(manager.until("READY=1").contains("STATUS=Standby for \"j\""));
    manager.until(PING);
    manager.until(PING);
    assert!(elect.signal(Signal::HUP));
    assert!(manager.until("RELOADING=1").contains("MONOTONIC_USEC="));
    manager.until("READY=1");

    assert!(holder.signal(Signal::TERM));
    assert!(manager.until(TIME_TO_START).contains("STATUS=Holding \"j\""));
    assert_eq!(bench.written("seen"), format!("unset 300000 {}", bench.path("notify")));
    // No event marks the absence of pings. This is two watchdog timeouts.
    std::thread::sleep(Duration::from_millis(600));
    assert_eq!(manager.queued(), "", "a hung command would go unnoticed");

    bench.force_release("j");
    manager.until(PING);
    manager.until(TIME_TO_START);
    assert!(elect.signal(Signal::TERM));
    assert_eq!(finish_started(elect).code, 143);
}

#[test]
fn a_run_that_need_not_wait_neither_reports_readiness_nor_starts_the_watchdog() {
    let bench = Bench::new();
    let manager = Manager::new(&bench);
    let job = format!("{SHOW}; sleep 0.3");
    let ran = finish(&mut unit(&bench, "WATCHDOG_PID=$$", "600000000", &["run", "j", "-c", &job]));
    assert_eq!(ran.code, 0, "{ran:?}");
    assert!(bench.written("seen").starts_with("unset "));
    let sent = manager.queued();
    assert!(!sent.is_empty() && sent.lines().all(|line| line == "EXTEND_TIMEOUT_USEC=600000000"), "{sent}");
}

#[test]
fn a_run_that_is_not_the_main_process_is_silent_and_keeps_the_environment() {
    let bench = Bench::new();
    let (manager, _holder) = (Manager::new(&bench), hold(&bench));
    for setup in ["WATCHDOG_PID=1", "SYSTEMD_EXEC_PID=1", "LEASEHOLD_HELD=1"] {
        let ran = finish(&mut unit(&bench, setup, "300000", &["run", "-w", "300ms", "j", "true"]));
        assert_eq!((ran.code, manager.queued().as_str()), (75, ""), "{setup}: {ran:?}");
    }
    assert_eq!(finish(&mut unit(&bench, "WATCHDOG_PID=1", "300000", &["run", "k", "-c", SHOW])).code, 0);
    assert!(bench.written("seen").starts_with("1 300000 "));
}

#[test]
fn a_missing_socket_is_a_warning() {
    let bench = Bench::new();
    let job = "until grep -q 'warning: cannot notify' said; do sleep 0.02; done";
    let mut command = unit(&bench, "WATCHDOG_PID=$$", "300000", &["run", "j", "-c", job]);
    command.stderr(std::fs::File::create(bench.path("said")).expect("a file"));
    assert_eq!(finish_started(Proc::spawn(&mut command).expect("it starts")).code, 0);
    assert_eq!(bench.written("said").matches("NOTIFY_SOCKET").count(), 1);
}
