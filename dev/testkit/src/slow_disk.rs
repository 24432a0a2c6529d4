//! A disk whose flushes take a fixed time, for child processes.

use std::io;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use crate::{Scratch, preload};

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
        let scratch = Scratch::new();
        std::fs::write(scratch.join("flushes"), "")?;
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

    /// The number of flushes so far.
    pub fn flushes(&self) -> usize {
        self.scratch.read("flushes").len()
    }
}
