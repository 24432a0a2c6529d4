//! Writes the answer of a command to stdout.

use std::io::{ErrorKind, Write};

use rustix::event::{PollFd, PollFlags, Timespec, poll};

use crate::output::exit::{Ending, Exit, Failure};

/// Writes to stdout, maybe nothing. Whether anybody reads it.
pub(crate) fn write(text: impl AsRef<[u8]>) -> Result<bool, Failure> {
    let mut stdout = std::io::stdout().lock();
    match stdout.write_all(text.as_ref()).and_then(|()| stdout.flush()) {
        Ok(()) => {
            // Only what is written fails without a reader, and there may be nothing to tell for a long time.
            let at_once = Timespec { tv_sec: 0, tv_nsec: 0 };
            let mut reader = [PollFd::new(&stdout, PollFlags::empty())];
            let _ = poll(&mut reader, Some(&at_once));
            Ok(!reader[0].revents().intersects(PollFlags::ERR | PollFlags::HUP))
        }
        Err(e) if e.kind() == ErrorKind::BrokenPipe => Ok(false),
        Err(e) => Err(Failure::new(Exit::Internal, format_args!("cannot write to stdout: {e}"))),
    }
}

/// Writes to stdout. A reader that left is no failure.
pub(crate) fn print(text: impl AsRef<[u8]>) -> Result<Ending, Failure> {
    write(text).map(|_| Exit::Ok.into())
}

pub(crate) fn print_line(text: &str) -> Ending {
    print(format!("{text}\n")).unwrap_or_else(|failure| failure.ending)
}
