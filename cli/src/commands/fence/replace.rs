//! `fence --replace`: replaces a file, but only with complete output.
//!
//! The end of a pipe does not show that its writer has finished. A command's exit code does, and so the form with a
//! command is the safe one. Both forms also ask the runs around them whether the job is being stopped.

use std::ffi::OsString;
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, BorrowedFd};
use std::path::Path;
use std::process::Stdio;

use leasehold::{FencedFile, FencedFileError, LeaseName, Replacement, Token};
use rustix::event::{PollFd, PollFlags, poll};
use rustix::fs::{FileType, fstat};
use rustix::io::retry_on_intr;
use rustix::process::{Pid, Signal, kill_process};
use signal_hook::consts::{SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2};

use crate::context::child;
use crate::job::Signals;
use crate::job::deadline::{EnclosingRuns, Flag};
use crate::output::exit::{Ending, Exit, Failure, stale};

/// Replaces a file with the output of `argv`, or without one with stdin, if its mark lets the token pass.
pub(super) fn run(
    path: &Path,
    name: &LeaseName,
    token: Token,
    argv: &[OsString],
    quiet: bool,
) -> Result<Ending, Failure> {
    let place = path.display().to_string();
    let failed = |e| Failure::new(Exit::Internal, format_args!("{place} was not replaced: {e}"));
    let runs = EnclosingRuns::open();
    let signals_before = runs.signals();
    // Caught, so that the command gets them and the temporary file is removed.
    let signals =
        Signals::catch_these(&[SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2], &[]).map_err(failed)?;
    let mut new = FencedFile::new(path).begin().map_err(failure)?;
    let mut command = if argv.is_empty() { None } else { Some(child::spawn(argv, Stdio::piped())?) };
    let (stdin, stdout) = (io::stdin(), command.as_mut().and_then(|command| command.stdout.take()));
    let mut input = Some(stdout.as_ref().map_or_else(|| stdin.as_fd(), AsFd::as_fd));
    let (mut is_empty, mut buffer) = (true, vec![0; 1 << 16]);
    let mut stopped_by = None;
    // After a stop, the output is still read, so that the command's handler can print.
    while command.is_some() || (input.is_some() && stopped_by.is_none()) {
        match copy_some(input, &signals, &mut buffer, &mut new).map_err(failed)? {
            Some(0) => input = None,
            Some(_) => is_empty = false,
            None => {}
        }
        for signal in signals.take() {
            let is_stop = command.is_none() || !matches!(signal, SIGUSR1 | SIGUSR2);
            stopped_by = stopped_by.or(is_stop.then_some(signal));
            // A run that stops its processes has signalled the command too, and a second signal may cut its handler short.
            if !(is_stop && runs.has(Flag::CutShort))
                && let (Some(command), Some(signal)) = (&command, Signal::from_named_raw(signal))
            {
                let _ = kill_process(Pid::from_child(command), signal);
            }
        }
        match command.as_mut().map_or(Ok(None), |command| command.try_wait()).map_err(failed)? {
            Some(status) if status.success() || stopped_by.is_some() => command = None,
            Some(status) if quiet => return Ok(child::ending(status)),
            Some(status) => {
                let message = format_args!("{place} was not replaced: the command ended with {status}");
                return Err(Failure::new(child::ending(status), message));
            }
            None => {}
        }
    }
    if let Some(signal) = stopped_by {
        return Ok(Ending::Interrupted(signal));
    }
    // Before the checks, because it can take long.
    new.flush().map_err(failed)?;
    if let Some(&signal) = signals.take().first() {
        return Ok(Ending::Interrupted(signal));
    }
    if runs.has(Flag::Stopping) || runs.has(Flag::CutShort) {
        let why = "the job is being stopped, so its output may be incomplete";
        return stale(quiet, format_args!("{place} was not replaced: {why}"));
    }
    // A script that handles the signal may have stopped the pipe's writer.
    if runs.signals() != signals_before && is_pipe(stdin.as_fd()) {
        let why = "the job got a signal meanwhile, so the piped input may be incomplete";
        return stale(quiet, format_args!("{place} was not replaced: {why}"));
    }
    if is_empty && argv.is_empty() && path.metadata().is_ok_and(|old| old.len() > 0) {
        let why = "stdin was empty, as it is after a failed command. To allow empty output, give the command after `--`";
        let refusal = Failure::new(Exit::Failed, format_args!("{place} was not replaced: {why}"));
        return if quiet { Ok(refusal.ending) } else { Err(refusal) };
    }
    match new.commit(name, token) {
        Ok(()) => Ok(Exit::Ok.into()),
        Err(FencedFileError::Stale(e)) => {
            crate::context::history::refused(name, &e, &place);
            stale(quiet, format_args!("{place}: {e}"))
        }
        Err(e) => Err(failure(e)),
    }
}

/// Some shells build their pipelines from sockets.
fn is_pipe(input: BorrowedFd<'_>) -> bool {
    fstat(input)
        .is_ok_and(|stat| matches!(FileType::from_raw_mode(stat.st_mode), FileType::Fifo | FileType::Socket))
}

/// Waits for input, a signal or the end of a child. Returns the number of bytes copied, if `input` was ready.
fn copy_some(
    input: Option<BorrowedFd<'_>>,
    signals: &Signals,
    buffer: &mut [u8],
    new: &mut Replacement,
) -> io::Result<Option<usize>> {
    let mut ready = vec![PollFd::new(&signals.bell, PollFlags::IN)];
    ready.extend(input.map(|input| PollFd::from_borrowed_fd(input, PollFlags::IN)));
    retry_on_intr(|| poll(&mut ready, None))?;
    if !ready[0].revents().is_empty() {
        return (&signals.bell).read(buffer).map(|_| None);
    }
    let Some(input) = input else { return Ok(None) };
    let count = retry_on_intr(|| rustix::io::read(input, &mut *buffer))?;
    new.write_all(&buffer[..count]).map(|()| Some(count))
}

fn failure(error: FencedFileError) -> Failure {
    let exit = match &error {
        FencedFileError::OtherName { .. } | FencedFileError::NewerFormat(_) => Exit::Config,
        FencedFileError::NotAFile(_) => Exit::Usage,
        FencedFileError::Busy(_) => Exit::Unavailable,
        FencedFileError::OtherOwner(_) => Exit::Permission,
        _ => Exit::Internal,
    };
    Failure::new(exit, error)
}
