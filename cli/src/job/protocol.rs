//! What wrapper and guardian say to each other: one packet a message, over a socketpair that is the
//! guardian's stdin.
//!
//! The command line travels in a memfd beside the start message, and so does the real stdin: neither
//! adds anything to the process list. Sending never blocks; a message that does not fit any more,
//! because the other side is frozen, is an error that the caller may try again.

use std::ffi::OsString;
use std::fs::File;
use std::io::{IoSlice, IoSliceMut, Read, Seek, Write};
use std::mem::MaybeUninit;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::time::Duration;

use leasehold::BootTime;
use rustix::fd::{AsFd, BorrowedFd, OwnedFd};
use rustix::fs::{MemfdFlags, memfd_create};
use rustix::io::Errno;
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage,
    SendFlags, recvmsg, sendmsg,
};
use rustix::process::Pid;

use super::process::caller::Caller;

/// Longest message.
const BYTES_MAX: usize = 512;
/// Longest text in a message.
const TEXT_MAX: usize = 400;
/// Most descriptors of a message.
const DESCRIPTORS_MAX: usize = 4;

/// How long processes that a command left behind may go on reading a pipe to its end. A line-by-line reader of a full
/// pipe (64 KiB) needs a second or two; a log shipper that never ends holds the lease for no longer than this.
pub(crate) const READ_LIMIT: Duration = Duration::from_secs(10);
/// How long what a command left behind is not touched at all: a process that was forked a moment ago has not opened its
/// input yet, and one that is through ends by itself.
pub(crate) const SETTLE: Duration = Duration::from_millis(100);
/// How long what is left of the tree has between the first signal and SIGKILL.
pub(crate) const LEFTOVER_GRACE: Duration = Duration::from_millis(300);

/// Until when the command may run: the first signal at `term_at`, SIGKILL at `kill_at`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Times {
    pub(crate) term_at: BootTime,
    pub(crate) kill_at: BootTime,
}

/// From the wrapper.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Instruction {
    /// Start the command; `signal` is the first one at the end. Carries stdin, the memfd, the deadline file, and
    /// what the command is to get as its descriptor `progress`, if that is not zero.
    Start { times: Times, signal: i32, caller: Caller, group: Option<Pid>, progress: i32 },
    /// The lease was renewed.
    Times(Times),
    /// Send this signal to the command.
    Forward(i32),
    /// The lease is lost: first signal now, SIGKILL at `kill_at`.
    Terminate { kill_at: BootTime },
    /// SIGKILL now.
    Kill,
}

/// What happens to processes that the command left behind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LeftoverAction {
    /// They are work, and are waited for.
    Wait,
    /// They have time to read their input to its end.
    Read,
    /// They got the first signal.
    Stop,
    /// They got SIGKILL.
    Kill,
}

/// From the guardian.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Report {
    /// It cannot do its work: nothing was started.
    Broken { errno: i32 },
    /// The command runs.
    Started { pid: i32 },
    /// The command could not be executed.
    Failed { errno: i32 },
    /// The time that was told is over: the first signal, or SIGKILL, went out.
    TimeOver,
    /// The command's end, which is reported next, begins a wait for its background processes.
    Waiting,
    /// The command exited with this code.
    Exited { code: i32 },
    /// The command was killed by this signal. During a wait: the signal cuts its background work short.
    Killed { signal: i32 },
    /// Nobody of its tree is left but `left` that may not be killed, or are hidden.
    Done { left: i32 },
    /// The later times were taken; this is the last moment now.
    Heard { kill_at: BootTime },
    /// The command left `count` processes behind, the first of which `who` names.
    Left { step: LeftoverAction, count: i32, who: String },
    /// The command was stopped by this signal (told on a terminal only).
    Stopped { signal: i32 },
    /// The guardian itself got this signal (told on a terminal only).
    Signalled { signal: i32 },
}

fn encode(tag: u8, numbers: &[u64]) -> Vec<u8> {
    let mut bytes = vec![tag];
    for number in numbers {
        bytes.extend_from_slice(&number.to_le_bytes());
    }
    bytes
}

/// Tag and numbers of a packet; a missing number reads as zero, which no sender of the same binary
/// produces.
fn decode(bytes: &[u8]) -> Option<(u8, impl Fn(usize) -> u64 + '_)> {
    let (&tag, rest) = bytes.split_first()?;
    let number =
        |i: usize| rest.get(i * 8..i * 8 + 8).and_then(|b| b.try_into().ok()).map_or(0, u64::from_le_bytes);
    Some((tag, number))
}

/// Process ids, signals and error numbers as the packets carry them.
fn word(number: i32) -> u64 {
    u64::from(number.cast_unsigned())
}

fn small(number: u64) -> i32 {
    (number as u32).cast_signed()
}

impl Instruction {
    fn to_bytes(self) -> Vec<u8> {
        match self {
            Instruction::Start { times, signal, caller, group, progress } => encode(
                1,
                &[
                    times.term_at.as_nanos(),
                    times.kill_at.as_nanos(),
                    word(signal),
                    u64::from(caller.blocked),
                    u64::from(caller.ignores_pipe),
                    word(group.map_or(0, Pid::as_raw_pid)),
                    word(progress),
                ],
            ),
            Instruction::Times(times) => encode(2, &[times.term_at.as_nanos(), times.kill_at.as_nanos()]),
            Instruction::Forward(signal) => encode(3, &[word(signal)]),
            Instruction::Terminate { kill_at } => encode(4, &[kill_at.as_nanos()]),
            Instruction::Kill => encode(5, &[]),
        }
    }

    fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (tag, number) = decode(bytes)?;
        let time = |i| BootTime::from_nanos(number(i));
        let times = || Times { term_at: time(0), kill_at: time(1) };
        Some(match tag {
            1 => Instruction::Start {
                times: times(),
                signal: small(number(2)),
                caller: Caller { blocked: number(3) as u32, ignores_pipe: number(4) == 1 },
                group: Pid::from_raw(small(number(5))),
                progress: small(number(6)),
            },
            2 => Instruction::Times(times()),
            3 => Instruction::Forward(small(number(0))),
            4 => Instruction::Terminate { kill_at: time(0) },
            5 => Instruction::Kill,
            _ => return None,
        })
    }
}

impl Report {
    fn to_bytes(&self) -> Vec<u8> {
        match self {
            Report::Broken { errno } => encode(1, &[word(*errno)]),
            Report::Started { pid } => encode(2, &[word(*pid)]),
            Report::Failed { errno } => encode(3, &[word(*errno)]),
            Report::TimeOver => encode(4, &[]),
            Report::Exited { code } => encode(5, &[word(*code)]),
            Report::Killed { signal } => encode(6, &[word(*signal)]),
            Report::Done { left } => encode(7, &[word(*left)]),
            Report::Heard { kill_at } => encode(8, &[kill_at.as_nanos()]),
            Report::Left { step, count, who } => {
                let step = match step {
                    LeftoverAction::Read => 0,
                    LeftoverAction::Stop => 1,
                    LeftoverAction::Kill => 2,
                    LeftoverAction::Wait => 3,
                };
                let mut bytes = encode(9, &[step, word(*count)]);
                bytes.extend_from_slice(&who.as_bytes()[..who.len().min(TEXT_MAX)]);
                bytes
            }
            Report::Stopped { signal } => encode(10, &[word(*signal)]),
            Report::Signalled { signal } => encode(11, &[word(*signal)]),
            Report::Waiting => encode(12, &[]),
        }
    }

    fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (tag, number) = decode(bytes)?;
        let first = small(number(0));
        Some(match tag {
            1 => Report::Broken { errno: first },
            2 => Report::Started { pid: first },
            3 => Report::Failed { errno: first },
            4 => Report::TimeOver,
            5 => Report::Exited { code: first },
            6 => Report::Killed { signal: first },
            7 => Report::Done { left: first },
            8 => Report::Heard { kill_at: BootTime::from_nanos(number(0)) },
            9 => Report::Left {
                step: match number(0) {
                    0 => LeftoverAction::Read,
                    1 => LeftoverAction::Stop,
                    2 => LeftoverAction::Kill,
                    _ => LeftoverAction::Wait,
                },
                count: small(number(1)),
                who: String::from_utf8_lossy(bytes.get(17..).unwrap_or_default()).into_owned(),
            },
            10 => Report::Stopped { signal: first },
            11 => Report::Signalled { signal: first },
            12 => Report::Waiting,
            _ => return None,
        })
    }
}

/// What came out of the socket.
#[derive(Debug)]
pub(crate) enum Received<T> {
    /// A message, with the descriptors that it carried.
    Message(T, Vec<OwnedFd>),
    /// Nothing for now.
    Nothing,
    /// The other side is gone.
    Closed,
}

/// Sends an instruction, with descriptors.
pub(crate) fn send_instruction(
    socket: impl AsFd,
    instruction: Instruction,
    descriptors: &[BorrowedFd<'_>],
) -> rustix::io::Result<()> {
    let bytes = instruction.to_bytes();
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(DESCRIPTORS_MAX))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    if !descriptors.is_empty() && !control.push(SendAncillaryMessage::ScmRights(descriptors)) {
        return Err(Errno::INVAL);
    }
    send(socket, &bytes, &mut control)
}

/// Sends a report.
pub(crate) fn send_report(socket: impl AsFd, report: &Report) -> rustix::io::Result<()> {
    send(socket, &report.to_bytes(), &mut SendAncillaryBuffer::default())
}

fn send(
    socket: impl AsFd,
    bytes: &[u8],
    control: &mut SendAncillaryBuffer<'_, '_, '_>,
) -> rustix::io::Result<()> {
    let flags = SendFlags::DONTWAIT | SendFlags::NOSIGNAL;
    rustix::io::retry_on_intr(|| sendmsg(&socket, &[IoSlice::new(bytes)], control, flags)).map(drop)
}

/// Takes the next instruction.
pub(crate) fn receive_instruction(socket: impl AsFd) -> Received<Instruction> {
    receive(socket, Instruction::from_bytes)
}

/// Takes the next report.
pub(crate) fn receive_report(socket: impl AsFd) -> Received<Report> {
    receive(socket, Report::from_bytes)
}

fn receive<T>(socket: impl AsFd, parse: impl Fn(&[u8]) -> Option<T>) -> Received<T> {
    let mut bytes = [0u8; BYTES_MAX];
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(DESCRIPTORS_MAX))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    let flags = RecvFlags::DONTWAIT | RecvFlags::CMSG_CLOEXEC;
    let mut take = || {
        rustix::io::retry_on_intr(|| {
            recvmsg(&socket, &mut [IoSliceMut::new(&mut bytes)], &mut control, flags)
        })
    };
    let result = match take() {
        // The peer ended with a message of ours unread. The kernel says so once, before it gives out the messages that
        // the peer had sent: its last words.
        Err(Errno::CONNRESET) => take(),
        result => result,
    };
    match result {
        Ok(message) if message.bytes > 0 => {
            let mut descriptors = Vec::new();
            for part in control.drain() {
                if let RecvAncillaryMessage::ScmRights(rights) = part {
                    descriptors.extend(rights);
                }
            }
            match parse(&bytes[..message.bytes.min(BYTES_MAX)]) {
                Some(parsed) => Received::Message(parsed, descriptors),
                // Both sides are one binary: a message that cannot be read is a broken peer.
                None => Received::Closed,
            }
        }
        Err(Errno::AGAIN) => Received::Nothing,
        Ok(_) | Err(_) => Received::Closed,
    }
}

/// Puts a command line into a memfd.
pub(crate) fn pack(argv: &[OsString]) -> std::io::Result<File> {
    let mut file = File::from(memfd_create("leasehold-argv", MemfdFlags::CLOEXEC)?);
    let mut bytes = Vec::new();
    for word in argv {
        bytes.extend_from_slice(word.as_bytes());
        bytes.push(0);
    }
    file.write_all(&bytes)?;
    Ok(file)
}

/// Takes a command line out of a memfd.
pub(crate) fn unpack(descriptor: OwnedFd) -> std::io::Result<Vec<OsString>> {
    let mut file = File::from(descriptor);
    file.rewind()?;
    let mut bytes = Vec::new();
    file.read_to_end(&mut bytes)?;
    let words = bytes.split(|&b| b == 0).map(|word| OsString::from_vec(word.to_vec()));
    let mut argv: Vec<OsString> = words.collect();
    // What follows the last terminator.
    argv.pop();
    Ok(argv)
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustix::net::{AddressFamily, SocketFlags, SocketType, socketpair};

    #[test]
    fn every_message_comes_through_and_garbage_does_not() {
        let (a, b) =
            socketpair(AddressFamily::UNIX, SocketType::SEQPACKET, SocketFlags::CLOEXEC, None).expect("two");
        let times = Times { term_at: BootTime::from_nanos(7), kill_at: BootTime::MAX };
        let caller = Caller { blocked: u32::MAX, ignores_pipe: true };
        let instructions = [
            Instruction::Start { times, signal: 15, caller, group: None, progress: 0 },
            Instruction::Start {
                times,
                signal: 64,
                caller: Caller::default(),
                group: Pid::from_raw(i32::MAX),
                progress: 255,
            },
            Instruction::Times(times),
            Instruction::Forward(28),
            Instruction::Terminate { kill_at: BootTime::from_nanos(u64::MAX - 1) },
            Instruction::Kill,
        ];
        for instruction in instructions {
            send_instruction(&a, instruction, &[]).expect("sent");
            assert!(matches!(receive_instruction(&b), Received::Message(got, _) if got == instruction));
        }
        let reports = [
            Report::Broken { errno: 1 },
            Report::Started { pid: i32::MAX },
            Report::Failed { errno: 2 },
            Report::TimeOver,
            Report::Exited { code: -1 },
            Report::Killed { signal: 64 },
            Report::Done { left: 0 },
            Report::Heard { kill_at: BootTime::from_nanos(u64::MAX - 1) },
            Report::Stopped { signal: 20 },
            Report::Signalled { signal: 15 },
            Report::Waiting,
            Report::Left { step: LeftoverAction::Wait, count: 1, who: String::new() },
            Report::Left { step: LeftoverAction::Read, count: 1, who: String::new() },
            Report::Left { step: LeftoverAction::Stop, count: 2, who: "täe (7)".to_owned() },
            Report::Left { step: LeftoverAction::Kill, count: i32::MAX, who: "x".repeat(TEXT_MAX) },
        ];
        for report in reports {
            send_report(&b, &report).expect("sent");
            assert!(matches!(receive_report(&a), Received::Message(got, _) if got == report));
        }
        assert!(matches!(receive_instruction(&b), Received::Nothing));
        send(&a, &[99, 1, 2], &mut SendAncillaryBuffer::default()).expect("sent");
        assert!(matches!(receive_instruction(&b), Received::Closed));
        drop(a);
        assert!(matches!(receive_instruction(&b), Received::Closed));
    }

    #[test]
    fn the_last_words_of_a_peer_that_left_an_order_unread_are_heard() {
        let (a, b) =
            socketpair(AddressFamily::UNIX, SocketType::SEQPACKET, SocketFlags::CLOEXEC, None).expect("two");
        send_report(&b, &Report::Exited { code: 7 }).expect("sent");
        send_report(&b, &Report::Done { left: 0 }).expect("sent");
        send_instruction(&a, Instruction::Kill, &[]).expect("sent");
        drop(b);
        assert!(matches!(receive_report(&a), Received::Message(Report::Exited { code: 7 }, _)));
        assert!(matches!(receive_report(&a), Received::Message(Report::Done { left: 0 }, _)));
        assert!(matches!(receive_report(&a), Received::Closed));
    }

    #[test]
    fn a_command_line_travels_as_it_is() {
        let (a, b) =
            socketpair(AddressFamily::UNIX, SocketType::SEQPACKET, SocketFlags::CLOEXEC, None).expect("two");
        let argv: Vec<OsString> =
            vec!["sh".into(), "".into(), OsString::from_vec(vec![0xff, b'\n']), "x".repeat(100_000).into()];
        let file = pack(&argv).expect("memfd");
        let times = Times { term_at: BootTime::ZERO, kill_at: BootTime::ZERO };
        send_instruction(
            &a,
            Instruction::Start { times, signal: 15, caller: Caller::default(), group: None, progress: 3 },
            &[file.as_fd(), a.as_fd(), b.as_fd(), file.as_fd()],
        )
        .expect("sent");
        let Received::Message(_, mut descriptors) = receive_instruction(&b) else { panic!("a message") };
        assert_eq!(descriptors.len(), DESCRIPTORS_MAX);
        assert_eq!(unpack(descriptors.remove(0)).expect("readable"), argv);
    }

    #[test]
    fn a_frozen_peer_blocks_nobody() {
        let (a, _b) =
            socketpair(AddressFamily::UNIX, SocketType::SEQPACKET, SocketFlags::CLOEXEC, None).expect("two");
        let full = (0..1_000_000).find_map(|_| send_instruction(&a, Instruction::Kill, &[]).err());
        assert_eq!(full, Some(Errno::AGAIN));
    }
}
