//! Starting a server: its log, the wait until it is ready, and the check that it owns its ports.

use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::path::Path;
use std::process::{Command, ExitStatus, Stdio};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use crate::redis::StartError;
use crate::{Proc, listeners, listens};

/// How much of the log an error shows.
const LOG_LINES_SHOWN: usize = 15;

/// A killed process ends at once, unless the machine is overloaded.
const KILLED_WITHIN: Duration = Duration::from_secs(60);

/// The process of a server that tests share, and that one of them may restart.
#[derive(Debug)]
pub(crate) struct Restartable(Mutex<Proc>);

impl Restartable {
    pub(crate) fn new(proc: Proc) -> Self {
        Restartable(Mutex::new(proc))
    }

    pub(crate) fn get(&self) -> MutexGuard<'_, Proc> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn stop(&self) {
        let mut proc = self.get();
        proc.kill();
        proc.wait(KILLED_WITHIN, "it was killed");
    }
}

/// Starts a program that dies with the test process and appends its output to `log`.
pub(crate) fn spawn_logged(
    program: impl AsRef<OsStr>,
    log: &Path,
    set_up: impl FnOnce(&mut Command),
) -> io::Result<Proc> {
    let stdout = File::options().create(true).append(true).open(log)?;
    let stderr = stdout.try_clone()?;
    Proc::spawn_tied(program, |command| {
        set_up(command);
        command.stdin(Stdio::null()).stdout(stdout).stderr(stderr);
    })
}

/// Polls `probe` every `interval` until it succeeds, the server has `exited`, or `timeout` has passed.
pub(crate) fn poll_ready<T>(
    (timeout, interval): (Duration, Duration),
    log: impl Fn() -> String,
    mut exited: impl FnMut() -> Option<ExitStatus>,
    probe: impl Fn() -> io::Result<T>,
) -> Result<T, StartError> {
    let started = Instant::now();
    loop {
        if let Some(status) = exited() {
            return Err(StartError::Ended { status, log: tail(&log()) });
        }
        match probe() {
            Ok(found) => return Ok(found),
            Err(e) if started.elapsed() >= timeout => {
                return Err(StartError::NotReady { waited: timeout, last: e.to_string(), log: tail(&log()) });
            }
            Err(_) => std::thread::sleep(interval),
        }
    }
}

/// Checks in the kernel's tables that `pid` listens on `port`.
pub(crate) fn check_port(pid: i32, port: u16) -> Result<(), StartError> {
    if listens(pid, port) {
        return Ok(());
    }
    Err(StartError::NotOurs { port, pid, found: format!("processes {:?}", listeners(port)) })
}

fn tail(log: &str) -> String {
    let lines: Vec<&str> = log.lines().collect();
    lines[lines.len().saturating_sub(LOG_LINES_SHOWN)..].join("\n")
}
