//! The guardian without a process of its own: what it does with an instruction.

use std::os::fd::AsFd;

use super::*;
use crate::job::protocol::{pack, receive_report};

#[test]
fn a_command_is_not_started_after_its_time() {
    let (ours, theirs) = UnixStream::pair().expect("a pair");
    ours.set_nonblocking(true).expect("a socket");
    // For the rest of this process: what a guardian reads its instructions from is never closed by itself.
    let socket: &'static UnixStream = Box::leak(Box::new(theirs));
    let mut guardian = Guardian::idle(socket.as_fd(), false).expect("/proc is mounted");
    let now = SystemClock.now();
    let times = Times { term_at: now, kill_at: now + std::time::Duration::from_secs(1) };
    let caller = Caller::default();
    let argv = pack(&["/bin/false".into()]).expect("memory");
    let stdin = rustix::io::dup(rustix::stdio::stdin()).expect("a descriptor");
    let start = Instruction::Start { times, signal: Signal::TERM.as_raw(), caller, group: None, progress: 0 };
    guardian.obey(start, vec![stdin, argv.into()]);
    assert!(guardian.started && guardian.job.is_none(), "nothing runs, and nothing is to come");
    assert!(matches!(receive_report(&ours), Received::Message(Report::TimeOver, _)));
    assert!(matches!(receive_report(&ours), Received::Nothing));
}

#[test]
fn who_is_killed_in_a_storm_is_told_of() {
    let (ours, theirs) = UnixStream::pair().expect("a pair");
    ours.set_nonblocking(true).expect("a socket");
    let socket: &'static UnixStream = Box::leak(Box::new(theirs));
    // On a terminal it leaves the priority of its session alone, which is that of these tests.
    let mut guardian = Guardian::idle(socket.as_fd(), true).expect("/proc is mounted");
    let mut child = std::process::Command::new("sleep").arg("60").spawn().expect("sleep");
    let now = SystemClock.now();
    guardian.started = true;
    guardian.phase = Phase::Leaving { stop_at: now + SETTLE, read_until: now + READ_LIMIT };
    guardian.keep_up(true);
    let told = receive_report(&ours);
    child.kill().expect("killed");
    child.wait().expect("reaped");
    assert_eq!(guardian.phase, Phase::Killing);
    assert!(
        matches!(told, Received::Message(Report::Left { step: LeftoverAction::Kill, .. }, _)),
        "{told:?}"
    );
}
