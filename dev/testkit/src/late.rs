//! The classic scenario of fencing, with processes that are really frozen.
//!
//! A job of token 7 stops, a job of token 8 takes over and writes, and the first one goes on. It is stopped once
//! [before it sends its write](frozen_before_its_write), and once [after](frozen_with_its_write_sent). The writers are
//! programs that read from their stdin what they write, and find their token in `LEASEHOLD_TOKEN`.

use std::io::{Read, Write};
use std::process::{Command, Stdio};
use std::time::Duration;

use crate::Proc;

/// The name that the writers find in `LEASEHOLD_NAME`.
pub const NAME: &str = "reports/nightly";
/// Each does one write; a busy machine takes its time to start it.
const SOON: Duration = Duration::from_secs(60);

/// A program that writes under a token.
#[derive(Debug)]
pub struct Writer(Proc);

/// How a [`Writer`] ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ended {
    /// Whether it said that its write was accepted.
    pub accepted: bool,
    /// What it printed.
    pub said: String,
}

impl Writer {
    /// Starts `command` with this token; it writes nothing before it is [fed](Self::feed).
    ///
    /// # Panics
    /// When the program cannot be started.
    #[track_caller]
    pub fn start(mut command: Command, token: u64) -> Self {
        command.env("LEASEHOLD_NAME", NAME).env("LEASEHOLD_TOKEN", token.to_string());
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        Writer(Proc::spawn(&mut command).unwrap_or_else(|e| panic!("{command:?}: {e}")))
    }

    /// The process.
    pub fn process(&self) -> &Proc {
        &self.0
    }

    /// Gives it what it is to write.
    ///
    /// # Panics
    /// When it was fed before, or is gone.
    #[track_caller]
    pub fn feed(&mut self, text: &str) {
        let mut stdin = self.0.child_mut().stdin.take().expect("fed once");
        stdin.write_all(text.as_bytes()).expect("it reads");
    }

    /// Waits for its end.
    ///
    /// # Panics
    /// When it does not end.
    #[track_caller]
    pub fn ended(mut self) -> Ended {
        let status = self.0.wait(SOON, "a writer makes one write");
        let mut said = String::new();
        let child = self.0.child_mut();
        for stream in [
            child.stdout.take().map(|s| Box::new(s) as Box<dyn Read>),
            child.stderr.take().map(|s| Box::new(s) as Box<dyn Read>),
        ] {
            stream.expect("piped").read_to_string(&mut said).expect("text");
        }
        Ended { accepted: status.success(), said }
    }
}

/// One write from start to end, that has to be accepted.
///
/// # Panics
/// When it is not.
#[track_caller]
pub fn written(command: Command, token: u64, text: &str) {
    let mut writer = Writer::start(command, token);
    writer.feed(text);
    let ended = writer.ended();
    assert!(ended.accepted, "token {token}: {}", ended.said);
}

/// Token 7 is good, and its writer frozen before it sends the next write; token 8 writes; 7 goes on and is refused.
///
/// `content` is what the resource holds.
///
/// # Panics
/// When the resource takes the late write, or refuses another one.
#[track_caller]
pub fn frozen_before_its_write(command: impl Fn() -> Command, content: impl Fn() -> String) {
    written(command(), 7, "seven");
    assert_eq!(content(), "seven");
    let mut late = Writer::start(command(), 7);
    assert!(late.process().freeze(), "it was there to be frozen");
    written(command(), 8, "eight");
    late.feed("late");
    assert!(late.process().thaw());
    refused(late, &content);
}

/// As [`frozen_before_its_write`], but the late write is on its way already, and arrives while its writer is frozen.
///
/// `through` starts a writer whose way to the resource leads through `proxy`, which knows the write by `mark`.
///
/// # Panics
/// As [`frozen_before_its_write`].
#[cfg(feature = "proxy")]
#[track_caller]
pub fn frozen_with_its_write_sent(
    command: impl Fn() -> Command,
    (proxy, through, mark): (&crate::proxy::Proxy, impl Fn() -> Command, &str),
    content: impl Fn() -> String,
) {
    use crate::eventually;
    use crate::proxy::{Action, Direction, When};
    written(command(), 7, "seven");
    let sent = proxy.once(When::request().containing(mark), Action::Hold);
    let mut late = Writer::start(through(), 7);
    late.feed("late");
    sent.wait_hits(1, SOON);
    assert!(late.process().freeze(), "it was there to be frozen");
    written(command(), 8, "eight");
    let answered = || proxy.counts().way(Direction::ToClient).bytes;
    let before = answered();
    sent.release();
    eventually(SOON, "the resource answers the late write", || (answered() > before).then_some(()));
    assert_eq!(content(), "eight", "a write arrived late and was taken");
    assert!(late.process().thaw());
    refused(late, &content);
}

/// Waits for the end of a writer of token 7 that comes after one of token 8, and looks at what it was told.
///
/// # Panics
/// When it wrote, or believes so.
#[track_caller]
pub fn refused(late: Writer, content: impl Fn() -> String) {
    let ended = late.ended();
    println!("the late writer: {}", ended.said.trim());
    assert_eq!(content(), "eight", "the late writer wrote: {}", ended.said);
    assert!(!ended.accepted, "the late writer believes that it wrote: {}", ended.said);
    assert!(ended.said.contains("stale fencing token 7: the resource has seen 8"), "{}", ended.said);
}
