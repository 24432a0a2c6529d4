//! What differs between Linux and macOS outside [`crate::job`], which exists only on Linux.

#[cfg(not(unix))]
compile_error!("the leasehold CLI needs Linux or macOS; on Windows, use the library or WSL");

/// Ends this process by `signal`, as the command ended, without a core of its own.
pub(crate) fn die_of(signal: i32) {
    // The first process of a container is spared its own default signals: its code must do.
    if std::process::id() == 1 {
        return;
    }
    let no_core = rustix::process::Rlimit { current: Some(0), maximum: Some(0) };
    let _ = rustix::process::setrlimit(rustix::process::Resource::Core, no_core);
    // A core pattern that pipes to a program ignores that limit, and minds this.
    #[cfg(target_os = "linux")]
    let _ = rustix::process::set_dumpable_behavior(rustix::process::DumpableBehavior::NotDumpable);
    // An error: the signal has no default that ends a process. The caller's exit code tells it.
    let _ = signal_hook::low_level::emulate_default_handler(signal);
}

/// Replaces `secret` by asterisks in the arguments that the process list shows.
#[cfg(target_os = "linux")]
pub(crate) fn overwrite_in_arguments(secret: &[u8]) -> std::io::Result<()> {
    use std::os::unix::fs::FileExt;
    // `arg_start` is field 48 in proc_pid_stat(5). Field 2 ends with the last `)`.
    let stat = String::from_utf8_lossy(&std::fs::read("/proc/self/stat")?).into_owned();
    let start = stat.rsplit(')').next().and_then(|rest| rest.split_whitespace().nth(48 - 3)?.parse().ok());
    let start: u64 = start.filter(|start| *start != 0).ok_or(std::io::ErrorKind::Unsupported)?;
    let memory = std::fs::OpenOptions::new().write(true).open("/proc/self/mem")?;
    for (at, text) in (start..).zip(std::fs::read("/proc/self/cmdline")?.windows(secret.len())) {
        if text == secret {
            memory.write_all_at(&vec![b'*'; secret.len()], at)?;
        }
    }
    Ok(())
}

#[cfg(not(target_os = "linux"))]
pub(crate) fn overwrite_in_arguments(_secret: &[u8]) -> std::io::Result<()> {
    Err(std::io::ErrorKind::Unsupported.into())
}
