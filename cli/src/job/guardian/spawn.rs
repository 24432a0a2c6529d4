//! Starts the command, as `exec` would have started it from the caller.

use std::ffi::{CString, OsString};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use nix::spawn::{PosixSpawnAttr, PosixSpawnFileActions, PosixSpawnFlags, posix_spawnp};
use nix::sys::signal::{SigSet, Signal};
use rustix::fd::{AsRawFd, OwnedFd};
use rustix::io::Errno;
use rustix::process::Pid;

use crate::job::process::caller::Caller;

/// Which process group the command joins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Group {
    /// One of its own.
    Own,
    /// One that is there already: the caller's, on a terminal.
    Of(Pid),
}

/// What the command gets beside our own stdout and stderr.
#[derive(Debug)]
pub(crate) struct Files {
    pub(crate) stdin: OwnedFd,
    /// What it shows its progress on, and the number that this has in the command.
    pub(crate) progress: Option<(OwnedFd, i32)>,
}

/// Starts `argv` with these `files`. Every other descriptor of ours but stdout and stderr is closed on execution.
///
/// # Errors
/// What `exec` says. Nothing was started then.
pub(crate) fn spawn(
    argv: &[OsString],
    files: &Files,
    caller: Caller,
    first: i32,
    group: Group,
) -> Result<Pid, Errno> {
    match exec(argv, files, caller, first, group) {
        // A script without `#!`: a shell runs it, as under flock, env and nohup.
        Err(Errno::NOEXEC) => {
            let script = found(&argv[0]).ok_or(Errno::NOEXEC)?;
            let shell = ["/bin/sh".into(), script.into_os_string()];
            let argv: Vec<OsString> = shell.into_iter().chain(argv[1..].iter().cloned()).collect();
            exec(&argv, files, caller, first, group)
        }
        done => done,
    }
}

fn exec(argv: &[OsString], files: &Files, caller: Caller, first: i32, group: Group) -> Result<Pid, Errno> {
    let arguments = argv.iter().map(|word| c_string(word.as_bytes())).collect::<Result<Vec<_>, _>>()?;
    let environment = std::env::vars_os()
        .map(|(name, value)| c_string(&[name.as_bytes(), b"=", value.as_bytes()].concat()))
        .collect::<Result<Vec<_>, _>>()?;
    let program = arguments.first().ok_or(Errno::INVAL)?;
    let started = attributes(caller, group).and_then(|attributes| {
        let mut actions = PosixSpawnFileActions::init()?;
        actions.add_dup2(files.stdin.as_raw_fd(), 0)?;
        if let Some((pipe, number)) = &files.progress {
            actions.add_dup2(pipe.as_raw_fd(), *number)?;
        }
        caller.with_mask(first, || posix_spawnp(program, &actions, &attributes, &arguments, &environment))
    });
    let pid = started.map_err(|errno| Errno::from_raw_os_error(errno as i32))?;
    Pid::from_raw(pid.as_raw()).ok_or(Errno::CHILD)
}

fn attributes(caller: Caller, group: Group) -> nix::Result<PosixSpawnAttr> {
    let mut attributes = PosixSpawnAttr::init()?;
    let mut flags = PosixSpawnFlags::POSIX_SPAWN_SETPGROUP;
    let group = match group {
        Group::Own => 0,
        Group::Of(group) => group.as_raw_pid(),
    };
    attributes.set_pgroup(nix::unistd::Pid::from_raw(group))?;
    // The runtime of Rust ignores it in us. What we catch is the default after an execution.
    if !caller.ignores_pipe {
        attributes.set_sigdefault(&SigSet::from(Signal::SIGPIPE))?;
        flags |= PosixSpawnFlags::POSIX_SPAWN_SETSIGDEF;
    }
    attributes.set_flags(flags)?;
    Ok(attributes)
}

fn c_string(bytes: &[u8]) -> Result<CString, Errno> {
    CString::new(bytes).map_err(|_| Errno::INVAL)
}

/// The file that `exec` found under this name.
fn found(name: &OsString) -> Option<PathBuf> {
    if name.as_bytes().contains(&b'/') {
        return Some(PathBuf::from(name));
    }
    let is_program = |file: &PathBuf| {
        std::fs::metadata(file).is_ok_and(|meta| meta.is_file() && meta.permissions().mode() & 0o111 != 0)
    };
    let path = std::env::var_os("PATH").unwrap_or_else(|| OsString::from_vec(b"/bin:/usr/bin".to_vec()));
    std::env::split_paths(&path).map(|dir| Path::new(&dir).join(name)).find(is_program)
}
