//! Replaces the `job` module on macOS, where `run` and `elect` are refused.
//!
//! Their guarantee is that no process of the command outlives the lease. It depends on a subreaper, pidfds and `/proc`: a
//! process that leaves its process group cannot be found on macOS.

pub(crate) mod args;
// `acquire` needs these two.
#[path = "process/caller.rs"]
mod caller;
#[path = "process/signals.rs"]
mod signals;

use serde_json::json;

use crate::context::connect::Target;
use crate::output::exit::{Ending, Exit};
use crate::output::report::{Reporter, Weight};
use args::RunArgs;
pub(crate) use caller::Caller;
pub(crate) use signals::Signals;

/// Refuses before the store is contacted.
pub(crate) fn run(_: Target<'_>, args: RunArgs, _: Option<behind::Behind>) -> Ending {
    let command = if args.is_election { "elect" } else { "run" };
    let message = format!(
        "`leasehold {command}` needs Linux: this system cannot guarantee that the command's processes stop before the lease ends. Nothing was started. Run it in a Linux container, or use the library"
    );
    let ending = Ending::from(Exit::Config);
    let fields = json!({ "code": ending.code(), "name": ending.name(), "message": message });
    Reporter::new(args.quiet, false, args.json).say(Weight::Error, "error", fields, &message);
    ending
}

pub(crate) mod behind {
    use std::ffi::OsString;

    /// No wrapper is ever started behind a terminal's job.
    pub(crate) enum Behind {}

    impl Behind {
        pub(crate) fn take(words: Vec<OsString>) -> std::io::Result<(Option<Self>, Vec<OsString>)> {
            Ok((None, words))
        }
    }
}

/// Orphans cannot be adopted, so a step ends with its command.
pub(crate) enum Reaper {}

impl Reaper {
    pub(crate) fn new() -> Option<Self> {
        None
    }

    pub(crate) fn wait(
        self,
        _: &std::process::Child,
        _: impl FnOnce(&str),
    ) -> std::io::Result<std::process::ExitStatus> {
        match self {}
    }
}

pub(crate) mod deadline {
    #[derive(Clone, Copy)]
    pub(crate) enum Flag {
        StopsChildren,
        Stopping,
        CutShort,
    }

    /// No process has a run around it.
    pub(crate) struct EnclosingRuns;

    impl EnclosingRuns {
        pub(crate) fn open() -> Self {
            EnclosingRuns
        }

        pub(crate) fn has(&self, _: Flag) -> bool {
            false
        }

        pub(crate) fn signals(&self) -> u64 {
            0
        }

        pub(crate) fn innermost_has(&self, _: Flag) -> bool {
            false
        }
    }

    /// No run publishes a deadline, so the store alone decides.
    pub(crate) fn has_passed(_: leasehold::Token) -> bool {
        false
    }
}
