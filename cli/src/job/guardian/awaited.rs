//! Which processes the guardian waits for after the command, and the state of that wait.

use leasehold::BootTime;

use crate::job::args::RunArgs;
use crate::job::process::background::Work;

/// Which processes keep the lease after the command has ended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Awaited {
    /// `--stop-children`.
    Nobody,
    /// The work of a command that has succeeded. A failed one may not have got as far as ending its helpers.
    #[default]
    Work,
    /// `--wait-for-children`.
    Everybody,
}

impl Awaited {
    pub(super) const ALL: [Self; 3] = [Self::Nobody, Self::Work, Self::Everybody];

    pub(crate) fn of(args: &RunArgs) -> Self {
        match (args.stop_children, args.wait_for_children) {
            (true, _) => Self::Nobody,
            (_, true) => Self::Everybody,
            _ => Self::Work,
        }
    }

    /// In the guardian's command line.
    pub(crate) fn word(self) -> &'static str {
        match self {
            Self::Nobody => "nobody",
            Self::Work => "work",
            Self::Everybody => "everybody",
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Wait {
    pub(super) command: i32,
    /// What the last look found.
    pub(super) work: Work,
    pub(super) report_at: BootTime,
}
