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
