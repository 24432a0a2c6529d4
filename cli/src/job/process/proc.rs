//! `/proc`, opened once, before anything runs that could hide it.
//!
//! Everything is read below one open directory: a command that mounts over `/proc`, or unmounts it,
//! changes nothing here. A `/proc` of another pid namespace would show strangers under our numbers,
//! and none of ours: it is refused.

use std::collections::HashMap;
use std::fmt;
use std::fs::File;
use std::io::Read;

use rustix::fd::OwnedFd;
use rustix::fs::{AtFlags, Dir, FileType, Mode, OFlags, openat, readlinkat, statat};
use rustix::io::Errno;

/// The process list of this process's own pid namespace.
#[derive(Debug)]
pub(crate) struct Proc {
    root: OwnedFd,
}

/// Why `/proc` is of no use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NoProc {
    /// It cannot be read.
    Unreadable(Errno),
    /// It is the one of another pid namespace.
    Foreign,
}

impl fmt::Display for NoProc {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            NoProc::Unreadable(errno) => write!(
                f,
                "/proc is not mounted, or cannot be read ({errno}): without it a command's processes are not found, and cannot be stopped in time. Nothing was started. Mount it (mount -t proc proc /proc)"
            ),
            NoProc::Foreign => f.write_str(
                "/proc belongs to another pid namespace: a command's processes would not be found in it, and not be stopped in time. Nothing was started. Mount this namespace's own (unshare --mount-proc, or mount -t proc proc /proc)",
            ),
        }
    }
}

impl NoProc {
    /// As the guardian's report carries it.
    pub(crate) fn errno(self) -> Errno {
        match self {
            NoProc::Unreadable(errno) => errno,
            NoProc::Foreign => Errno::XDEV,
        }
    }
}

/// The flag of a process that has begun to exit (include/linux/sched.h).
const PF_EXITING: u64 = 4;

/// A process, as its `stat` file has it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Stat {
    pub(crate) parent: i32,
    pub(crate) group: i32,
    pub(crate) session: i32,
    /// The device of its controlling terminal, as `stat` has devices; 0 without one.
    pub(crate) terminal: u64,
    /// The foreground process group of that terminal.
    pub(crate) foreground: i32,
    pub(crate) started: u64,
    /// Not a zombie, or one whose other threads live on.
    pub(crate) alive: bool,
    /// On its way out: it reads nothing any more.
    pub(crate) exiting: bool,
    /// Stopped by a signal.
    pub(crate) stopped: bool,
    /// Runs, or waits for a processor or inside a system call that does not sleep for events.
    pub(crate) busy: bool,
}

/// One of the two ends of a pipe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PipeEnd {
    Read,
    Write,
}

impl Proc {
    /// Opens `/proc`.
    ///
    /// # Errors
    /// It is not there, or not this pid namespace's.
    pub(crate) fn open() -> Result<Self, NoProc> {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let root = rustix::fs::open("/proc", flags, Mode::empty()).map_err(NoProc::Unreadable)?;
        let proc = Proc { root };
        let me = rustix::process::getpid().as_raw_pid();
        let named = readlinkat(&proc.root, "self", Vec::new()).map_err(NoProc::Unreadable)?;
        if named.to_bytes() != me.to_string().as_bytes() || proc.is_of_an_outer_namespace() {
            return Err(NoProc::Foreign);
        }
        proc.stat(me).map(|_| proc).ok_or(NoProc::Unreadable(Errno::NOENT))
    }

    /// Whether a process has a number of its own in a namespace below: two of them may be equal.
    fn is_of_an_outer_namespace(&self) -> bool {
        let status = self.read("self/status").unwrap_or_default();
        let numbers = status.lines().find_map(|line| line.strip_prefix("NSpid:"));
        numbers.is_some_and(|numbers| numbers.split_ascii_whitespace().count() > 1)
    }

    fn read(&self, path: &str) -> std::io::Result<String> {
        let mut text = String::new();
        let flags = OFlags::RDONLY | OFlags::CLOEXEC;
        File::from(openat(&self.root, path, flags, Mode::empty())?).read_to_string(&mut text)?;
        Ok(text)
    }

    /// Asks for more of the processors for this session, where the kernel shares them by session.
    pub(crate) fn hurry_session(&self) {
        // Root's right, and not everywhere: without it everything goes on as it did.
        if let Ok(file) =
            openat(&self.root, "self/autogroup", OFlags::WRONLY | OFlags::CLOEXEC, Mode::empty())
        {
            let _ = rustix::io::write(file, b"-20");
        }
    }

    /// The entries of a directory that are numbers.
    fn numbers(&self, path: &str) -> rustix::io::Result<Vec<i32>> {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let directory = Dir::new(openat(&self.root, path, flags, Mode::empty())?)?;
        let names = directory.flatten();
        Ok(names.filter_map(|entry| entry.file_name().to_str().ok()?.parse().ok()).collect())
    }

    /// What is known of a process; none when it is gone, or hidden from us.
    pub(crate) fn stat(&self, pid: i32) -> Option<Stat> {
        parse_stat(&self.read(&format!("{pid}/stat")).ok()?)
    }

    /// The name of a process, for people.
    pub(crate) fn name(&self, pid: i32) -> Option<String> {
        Some(self.read(&format!("{pid}/comm")).ok()?.trim_end().to_owned())
    }

    /// The signals in these lines (`ShdPnd`, `SigCgt`, …) of a process's `status`, together: bit N-1 for signal N.
    pub(crate) fn signals(&self, pid: i32, lines: &[&str]) -> Option<u64> {
        let status = self.read(&format!("{pid}/status")).ok()?;
        let mut all = 0;
        for (name, mask) in status.lines().filter_map(|line| line.split_once(':')) {
            if lines.contains(&name) {
                all |= u64::from_str_radix(mask.trim(), 16).ok()?;
            }
        }
        Some(all)
    }

    /// Whether a process was executed with all of these (`NAME=value`) in its environment, as far as we may see it.
    pub(crate) fn environment_has(&self, pid: i32, mark: &[String]) -> bool {
        let mut bytes = Vec::new();
        let flags = OFlags::RDONLY | OFlags::CLOEXEC;
        let Ok(file) = openat(&self.root, format!("{pid}/environ"), flags, Mode::empty()) else {
            return false;
        };
        if File::from(file).read_to_end(&mut bytes).is_err() {
            return false;
        }
        mark.iter().all(|variable| bytes.split(|byte| *byte == 0).any(|found| found == variable.as_bytes()))
    }

    /// The pipe or socket that a process reads on its standard input, by device and inode; none when that is anything
    /// else, or hidden from us.
    pub(crate) fn piped_input(&self, pid: i32) -> Option<(u64, u64)> {
        piped(&statat(&self.root, format!("{pid}/fd/0"), AtFlags::empty()).ok()?)
    }

    /// The pipes of which a process has this end on any descriptor, by device and inode, as far as we may see them.
    pub(crate) fn pipes(&self, pid: i32, end: PipeEnd) -> Vec<(u64, u64)> {
        let pipe = |fd: i32| {
            let stat = statat(&self.root, format!("{pid}/fd/{fd}"), AtFlags::empty()).ok()?;
            let is_pipe = FileType::from_raw_mode(stat.st_mode) == FileType::Fifo;
            (is_pipe && self.has_end(pid, fd, end)?).then_some((stat.st_dev, stat.st_ino))
        };
        self.numbers(&format!("{pid}/fd")).unwrap_or_default().into_iter().filter_map(pipe).collect()
    }

    fn has_end(&self, pid: i32, fd: i32, end: PipeEnd) -> Option<bool> {
        let info = self.read(&format!("{pid}/fdinfo/{fd}")).ok()?;
        let flags = info.lines().find_map(|line| line.strip_prefix("flags:"))?;
        // Octal. O_ACCMODE: 0 reads, 1 writes, 2 does both.
        let mode = u32::from_str_radix(flags.trim(), 8).ok()? & 3;
        Some(match end {
            PipeEnd::Read => mode != 1,
            PipeEnd::Write => mode != 0,
        })
    }

    /// The children of all threads of `pid`, zombies among them, the youngest last.
    pub(crate) fn children(&self, pid: i32) -> Vec<i32> {
        let Ok(threads) = self.numbers(&format!("{pid}/task")) else { return Vec::new() };
        let mut found = Vec::new();
        for thread in threads {
            match self.read(&format!("{pid}/task/{thread}/children")) {
                Ok(list) => found.extend(list.split_ascii_whitespace().filter_map(|p| p.parse::<i32>().ok())),
                Err(e) if e.kind() == std::io::ErrorKind::NotFound && self.has_thread(pid, thread) => {
                    // This kernel keeps no such lists.
                    return self.children_by_scan().remove(&pid).unwrap_or_default();
                }
                Err(_) => {}
            }
        }
        found
    }

    fn has_thread(&self, pid: i32, thread: i32) -> bool {
        statat(&self.root, format!("{pid}/task/{thread}"), AtFlags::empty()).is_ok()
    }

    fn children_by_scan(&self) -> HashMap<i32, Vec<i32>> {
        let mut by_parent: HashMap<i32, Vec<i32>> = HashMap::new();
        for pid in self.numbers(".").unwrap_or_default() {
            if let Some(stat) = self.stat(pid) {
                by_parent.entry(stat.parent).or_default().push(pid);
            }
        }
        by_parent
    }
}

/// Device and inode of a pipe or a socket.
pub(crate) fn piped(stat: &rustix::fs::Stat) -> Option<(u64, u64)> {
    let kind = FileType::from_raw_mode(stat.st_mode);
    matches!(kind, FileType::Fifo | FileType::Socket).then_some((stat.st_dev, stat.st_ino))
}

/// Reads `/proc/PID/stat`. The name in parentheses may hold anything, parentheses among it.
fn parse_stat(text: &str) -> Option<Stat> {
    let fields: Vec<&str> = text.rsplit_once(')')?.1.split_ascii_whitespace().collect();
    let threads: u32 = fields.get(17)?.parse().ok()?;
    Some(Stat {
        parent: fields.get(1)?.parse().ok()?,
        group: fields.get(2)?.parse().ok()?,
        session: fields.get(3)?.parse().ok()?,
        terminal: device(fields.get(4)?.parse().ok()?),
        foreground: fields.get(5)?.parse().ok()?,
        started: fields.get(19)?.parse().ok()?,
        alive: !matches!(*fields.first()?, "Z" | "X" | "x") || threads > 1,
        exiting: fields.get(6)?.parse::<u64>().ok()? & PF_EXITING != 0,
        stopped: *fields.first()? == "T",
        busy: matches!(*fields.first()?, "R" | "D"),
    })
}

/// The number of a terminal in `stat` files (proc(5): minor in bits 31 to 20 and 7 to 0, major in 15 to 8) as `stat(2)`
/// gives it.
fn device(tty: i32) -> u64 {
    let tty = tty.cast_unsigned();
    rustix::fs::makedev(tty >> 8 & 0xff, tty >> 12 & 0xfff00 | tty & 0xff)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::{Command, Stdio};

    #[test]
    fn stat_lines_are_read_whatever_the_name() {
        let line = |name: &str, state: &str, threads: u32| {
            format!("7 ({name}) {state} 3 7 7 0 -1 0 0 0 0 0 0 0 0 0 20 0 {threads} 0 4242 0 0")
        };
        let stat = parse_stat(&line("a) Z 1 (b", "S", 1)).expect("readable");
        assert_eq!((stat.parent, stat.started, stat.alive), (3, 4242, true));
        assert_eq!((stat.group, stat.session, stat.stopped), (7, 7, false));
        assert!(parse_stat(&line("x", "T", 1)).expect("readable").stopped);
        assert!(!parse_stat(&line("x", "Z", 1)).expect("readable").alive);
        assert!(parse_stat(&line("x", "Z", 2)).expect("readable").alive);
        assert!(parse_stat("7 (x").is_none());
        // /dev/pts/300 (136:300).
        assert_eq!(device(0x0010_882c), rustix::fs::makedev(136, 300));
        assert_eq!(parse_stat(&line("x", "S", 1)).expect("readable").terminal, 0);
    }

    #[test]
    fn the_ends_of_a_pipe_are_told_apart() {
        let proc = Proc::open().expect("/proc is mounted");
        let me = rustix::process::getpid().as_raw_pid();
        let (reader, writer) = rustix::pipe::pipe_with(rustix::pipe::PipeFlags::CLOEXEC).expect("a pipe");
        let pipe = piped(&rustix::fs::fstat(&reader).expect("open")).expect("a pipe");
        let has = |end| proc.pipes(me, end).contains(&pipe);
        assert!(has(PipeEnd::Read) && has(PipeEnd::Write));
        drop(writer);
        assert!(has(PipeEnd::Read) && !has(PipeEnd::Write));
    }

    #[test]
    fn children_are_found_by_both_ways() {
        let proc = Proc::open().expect("/proc is mounted");
        let me = rustix::process::getpid().as_raw_pid();
        let mut child = Command::new("sleep").arg("60").stdin(Stdio::null()).spawn().expect("sleep");
        let pid = i32::try_from(child.id()).expect("a pid");
        assert!(proc.children(me).contains(&pid));
        assert!(proc.children_by_scan().get(&me).is_some_and(|list| list.contains(&pid)));
        child.kill().expect("killed");
        child.wait().expect("reaped");
    }
}
