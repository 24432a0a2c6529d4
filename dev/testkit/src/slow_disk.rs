//! A disk whose flushes take a fixed time, for child processes.

use std::cell::RefCell;
use std::io;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use crate::scratch::set_mode;
use crate::{Scratch, preload};

thread_local! {
    static OF_SERVERS: RefCell<Option<SlowDisk>> = const { RefCell::new(None) };
}

/// A preloaded library that replaces `fsync` and `fdatasync` with a sleep, and counts them.
#[derive(Debug)]
pub struct SlowDisk {
    library: PathBuf,
    flush_time: Duration,
    scratch: Scratch,
}

impl SlowDisk {
    /// Compiles the library.
    ///
    /// # Errors
    /// When there is no C compiler, or it fails.
    pub fn build(flush_time: Duration) -> io::Result<Self> {
        // PostgreSQL runs as another user.
        let scratch = Scratch::readable_by_all();
        std::fs::write(scratch.join("flushes"), "")?;
        set_mode(&scratch.join("flushes"), 0o666)?;
        let library = preload::compile(&scratch, include_str!("../preload/slow_disk.c"))?;
        Ok(SlowDisk { library, flush_time, scratch })
    }

    /// Loads the library into the program that `command` will run, and into its descendants.
    pub fn apply<'a>(&self, command: &'a mut Command) -> &'a mut Command {
        command
            .env("LD_PRELOAD", &self.library)
            .env("LEASEHOLD_FLUSH_LOG", self.scratch.join("flushes"))
            .env("LEASEHOLD_FLUSH_MS", self.flush_time.as_millis().to_string())
    }

    /// Gives a slow disk to each server that the current thread starts from now on. A Go program ignores it.
    ///
    /// # Errors
    /// As [`SlowDisk::build`].
    pub fn for_servers(flush_time: Duration) -> io::Result<()> {
        OF_SERVERS.set(Some(Self::build(flush_time)?));
        Ok(())
    }

    /// The number of flushes so far.
    pub fn flushes(&self) -> usize {
        self.scratch.read("flushes").len()
    }
}

pub(crate) fn apply_to_server(command: &mut Command) {
    OF_SERVERS.with_borrow(|disk| {
        if let Some(disk) = disk {
            disk.apply(command);
        }
    });
}
